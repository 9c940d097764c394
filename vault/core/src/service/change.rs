//! What is refused of a service before it becomes a command: who asks for it, or how, decides.

use super::{Follow, Service, ServiceSpec};
use crate::name::SecretName;
use crate::secret::{Class, VersionRef};

/// Why somebody does not get a service as it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error(
        "{class} {name} would stay with version {version}, where it was pinned: take it anew with --{class}-rm {name} --{class}-add {name}"
    )]
    StaysPinned { class: Class, name: SecretName, version: VersionRef },
    #[error("a job cannot become an endless service: remove it, and create the service")]
    EndlessJob,
    #[error(
        "the label coffer.volume is reserved for volumes, which run no program of their own: use 'coffer volume create', 'update' or 'rm'"
    )]
    VolumeLabel,
}

/// Refuses to make a job endless. A client that knows no jobs asks for just that with each update.
pub fn refuse_endless_job(known: &Service, wanted: &ServiceSpec) -> Result<(), ChangeError> {
    if known.spec.is_job() && !wanted.is_job() { Err(ChangeError::EndlessJob) } else { Ok(()) }
}

/// What only root may do of a change, if anything: root alone gives tasks what is as good as root, such as a user of the
/// host, whose groups may be `disk` or `shadow`, or its files. `known` is the service as it is, `wanted` what it is to be.
pub fn needs_root(known: Option<&Service>, wanted: Option<&ServiceSpec>) -> Option<String> {
    // A rollback, by hand or by the managers, brings the previous one back.
    let rights = |service: &Service| {
        let previous = || service.previous.as_deref().and_then(rights_of);
        rights_of(&service.spec).or_else(previous)
    };
    if let Some((service, rights)) = known.and_then(|known| Some((known, rights(known)?))) {
        let name = &service.spec.name;
        return Some(format!(
            "change service {name}: its tasks {rights}, or did before its last change. Repeat this as root, or create another service without that"
        ));
    }
    let rights = wanted.and_then(rights_of)?;
    Some(format!(
        "let tasks {rights}: that can be as good as root there. Repeat this as root, or leave it out"
    ))
}

/// What of a service's tasks is as good as root.
fn rights_of(spec: &ServiceSpec) -> Option<&'static str> {
    let user = spec.task.user.map(|_| "run as a user of their node");
    user.or_else(|| spec.task.image.as_ref().and_then(|image| image.options.of_root()))
}

/// Refuses to let tasks follow new versions again while their grants still name the numbers of pinned ones.
pub fn refuse_stale_pins(known: &Service, wanted: &ServiceSpec) -> Result<(), ChangeError> {
    let (before, after) = (&known.spec.task, &wanted.task);
    if before.follow != Follow::Pinned || after.follow == Follow::Pinned {
        return Ok(());
    }
    let mut stale = after.grants.iter().filter(|grant| before.grants.contains(grant));
    match stale.find(|grant| matches!(grant.version, VersionRef::Number(_))) {
        Some(grant) => {
            let (class, name, version) = (grant.class, grant.name.clone(), grant.version.clone());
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
    use crate::service::tests::{grant, granting, image, spec, with};
    use crate::service::{Grant, Network, RunAs};
    use crate::time::Timestamp;

    fn service(spec: &ServiceSpec, previous: Option<&ServiceSpec>) -> Service {
        let at = Timestamp::default();
        let meta = Meta { version_index: 1, created_at: at, updated_at: at };
        let first = Service::first(ServiceId::from_entropy([1; 17]), meta, spec.clone());
        Service { previous: previous.cloned().map(Arc::new), ..first }
    }

    #[test]
    fn only_root_sets_the_ulimits_that_reach_the_host() {
        use crate::service::{ContainerOptions, Ulimit};
        for name in ["rtprio", "nice", "memlock", "nofile"] {
            let ulimits = vec![Ulimit { name: name.to_owned(), soft: 1, hard: 1 }];
            let options = ContainerOptions { ulimits, ..ContainerOptions::default() };
            assert_eq!(options.of_root().is_some(), name != "nofile", "{name}");
        }
    }

    #[test]
    fn root_alone_gives_tasks_what_is_as_good_as_root() {
        let plain = spec("web");
        let disk = with(spec("web"), |task| task.user = Some(RunAs { uid: 1000, gid: 6 }));
        let user = Some("let tasks run as a user of their node: ");
        let of_host =
            Some("change service web: its tasks run as a user of their node, or did before");
        let network = with(image(), |task| {
            task.image.as_mut().unwrap().options.network = Network::Host;
        });
        for (step, (known, wanted, expected)) in [
            (None, Some(&plain), None),
            (None, Some(&image()), None),
            (None, Some(&network), Some("let tasks have the network of their node: ")),
            (None, Some(&disk), user),
            (Some(service(&plain, None)), Some(&disk), user),
            (Some(service(&plain, Some(&plain))), None, None),
            (Some(service(&disk, None)), Some(&plain), of_host),
            (Some(service(&disk, None)), Some(&disk), of_host),
            (Some(service(&plain, Some(&disk))), None, of_host),
        ]
        .into_iter()
        .enumerate()
        {
            let what = needs_root(known.as_ref(), wanted);
            let is_expected = match (&what, expected) {
                (Some(what), Some(start)) => what.starts_with(start),
                (what, expected) => what.is_none() && expected.is_none(),
            };
            assert!(is_expected, "step {step}: {what:?}");
        }
    }

    #[test]
    fn what_was_pinned_is_taken_anew_before_it_follows_again() {
        let follows = grant(ObjectId::from_entropy([5; 17]), "a", "x");
        let pinned = Grant { version: VersionRef::Number(3), ..follows.clone() };
        let of = |grant: &Grant, follow| {
            with(granting("web", vec![grant.clone()]), |task| task.follow = follow)
        };
        let known = service(&of(&pinned, Follow::Pinned), None);
        let live = Follow::default();
        let refused = refuse_stale_pins(&known, &of(&pinned, live)).unwrap_err().to_string();
        let text = "secret a would stay with version 3, where it was pinned: take it anew with --secret-rm a --secret-add a";
        assert_eq!(refused, text);
        for wanted in [of(&follows, live), of(&pinned, Follow::Pinned)] {
            assert_eq!(refuse_stale_pins(&known, &wanted), Ok(()));
        }
        let known = service(&of(&pinned, live), None);
        assert_eq!(refuse_stale_pins(&known, &of(&pinned, Follow::Restart)), Ok(()));
    }
}
