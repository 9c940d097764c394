//! Checks on a service change that run before it becomes a command, because they depend on the
//! caller or on how the change was requested.

use super::{Follow, Service, ServiceSpec};
use crate::name::SecretName;
use crate::secret::{Class, VersionRef};

/// An error for a rejected service change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error(
        "{class} {name} would stay pinned to version {version}: grant it again with --{class}-rm {name} --{class}-add {name}"
    )]
    StaysPinned { class: Class, name: SecretName, version: VersionRef },
    #[error("a job cannot become a long-running service: remove the job and create a new service")]
    EndlessJob,
}

/// Rejects turning a job into a long-running service. A client that does not know about jobs would
/// otherwise do this by accident with every update.
pub fn refuse_job_to_service(
    existing: &Service,
    requested: &ServiceSpec,
) -> Result<(), ChangeError> {
    if existing.spec.is_job() && !requested.is_job() {
        Err(ChangeError::EndlessJob)
    } else {
        Ok(())
    }
}

/// Describes the part of a change that requires root, if any. Only root may give tasks
/// root-equivalent access, such as host files or a host user, whose groups could include `disk` or
/// `shadow`. `existing` is the existing service and `requested` is the requested spec.
pub fn describe_root_only_change(
    existing: Option<&Service>,
    requested: Option<&ServiceSpec>,
) -> Option<String> {
    // Check the previous spec too, because a manual or automatic rollback restores it.
    let permissions = |service: &Service| {
        let previous = || service.previous.as_deref().and_then(describe_root_access);
        describe_root_access(&service.spec).or_else(previous)
    };
    if let Some((service, permissions)) =
        existing.and_then(|existing| Some((existing, permissions(existing)?)))
    {
        let name = &service.spec.name;
        return Some(format!(
            "change service {name}: its tasks {permissions}, or did before its last change. Retry as root, or create a new service without that option"
        ));
    }
    let permissions = requested.and_then(describe_root_access)?;
    Some(format!(
        "let tasks {permissions}: this can give them root access to the node. Retry as root, or omit the option"
    ))
}

/// Describes the root-equivalent access that a service's tasks have, if any.
fn describe_root_access(spec: &ServiceSpec) -> Option<&'static str> {
    let user = spec.task.user.map(|_| "run as a host user");
    user.or_else(|| spec.task.image.as_ref().and_then(|image| image.options.root_only_option()))
}

/// Rejects unpinning a service while its grants still refer to the pinned version numbers.
pub fn refuse_stale_pins(existing: &Service, requested: &ServiceSpec) -> Result<(), ChangeError> {
    let before = &existing.spec.task;
    let after = &requested.task;
    if before.follow != Follow::Pinned || after.follow == Follow::Pinned {
        return Ok(());
    }
    let mut stale = after.grants.iter().filter(|grant| before.grants.contains(grant));
    match stale.find(|grant| matches!(grant.version, VersionRef::Number(_))) {
        Some(grant) => {
            let class = grant.class;
            let name = grant.name.clone();
            let version = grant.version.clone();
            Err(ChangeError::StaysPinned { class, name, version })
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::id::{ObjectId, ServiceId};
    use crate::secret::Meta;
    use crate::service::tests::{grant, image, spec, spec_with_grants, with};
    use crate::service::{Grant, Network, RunAs};
    use crate::time::Timestamp;

    fn service(spec: &ServiceSpec, previous: Option<&ServiceSpec>) -> Service {
        let timestamp = Timestamp::default();
        let meta = Meta { version_index: 1, created_at: timestamp, updated_at: timestamp };
        let first = Service::first(ServiceId::from_entropy([1; 17]), meta, spec.clone());
        Service { previous: previous.cloned().map(Arc::new), ..first }
    }

    #[test]
    fn ulimits_that_affect_the_host_require_root() {
        use crate::service::{ContainerOptions, Ulimit};
        for name in ["rtprio", "nice", "memlock", "nofile"] {
            let ulimits = vec![Ulimit { name: name.to_owned(), soft: 1, hard: 1 }];
            let options = ContainerOptions { ulimits, ..ContainerOptions::default() };
            assert_eq!(options.root_only_option().is_some(), name != "nofile", "{name}");
        }
    }

    #[test]
    fn root_equivalent_options_require_root() {
        let plain = spec("web");
        let disk = with(spec("web"), |task| task.user = Some(RunAs { uid: 1000, gid: 6 }));
        let user_error = Some("let tasks run as a host user: ");
        let change_error = Some("change service web: its tasks run as a host user, or did before");
        let network = with(image(), |task| {
            task.image.as_mut().unwrap().options.network = Network::Host;
        });
        for (step, (existing, requested, expected)) in [
            (None, Some(&plain), None),
            (None, Some(&image()), None),
            (None, Some(&network), Some("let tasks use the host network: ")),
            (None, Some(&disk), user_error),
            (Some(service(&plain, None)), Some(&disk), user_error),
            (Some(service(&plain, Some(&plain))), None, None),
            (Some(service(&disk, None)), Some(&plain), change_error),
            (Some(service(&disk, None)), Some(&disk), change_error),
            (Some(service(&plain, Some(&disk))), None, change_error),
        ]
        .into_iter()
        .enumerate()
        {
            let reason = describe_root_only_change(existing.as_ref(), requested);
            let is_expected = match (&reason, expected) {
                (Some(reason), Some(start)) => reason.starts_with(start),
                (reason, expected) => reason.is_none() && expected.is_none(),
            };
            assert!(is_expected, "step {step}: {reason:?}");
        }
    }

    #[test]
    fn unpinning_requires_granting_the_secret_again() {
        let following = grant(ObjectId::from_entropy([5; 17]), "a", "x");
        let pinned = Grant { version: VersionRef::Number(3), ..following.clone() };
        let spec_with = |grant: &Grant, follow| {
            with(spec_with_grants("web", vec![grant.clone()]), |task| task.follow = follow)
        };
        let existing = service(&spec_with(&pinned, Follow::Pinned), None);
        let live = Follow::default();
        let message =
            refuse_stale_pins(&existing, &spec_with(&pinned, live)).unwrap_err().to_string();
        let expected = "secret a would stay pinned to version 3: grant it again with --secret-rm a --secret-add a";
        assert_eq!(message, expected);
        for requested in [spec_with(&following, live), spec_with(&pinned, Follow::Pinned)] {
            assert_eq!(refuse_stale_pins(&existing, &requested), Ok(()));
        }
        let existing = service(&spec_with(&pinned, live), None);
        assert_eq!(refuse_stale_pins(&existing, &spec_with(&pinned, Follow::Restart)), Ok(()));
    }
}
