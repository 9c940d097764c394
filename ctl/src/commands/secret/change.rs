//! Subcommands that modify existing objects: `rm`, `activate`, `rollback`, `destroy` and `update`.
//!
//! On success, each subcommand prints the names or IDs that the user passed.

use std::io::IsTerminal as _;
use std::num::{NonZeroU8, NonZeroU32};
use std::time::Duration;

use coffer_core::secret::Class;
use coffer_proto::{ErrorReason, api, v1};

use super::wait::{self, Goal};
use super::{SecretError, confirm, expiry, schedule};
use crate::args::{ChangeArgs, WaitFor};
use crate::client::{CallError, Client, Labels, MetadataChange, RollbackStep};
use crate::commands::for_each;
use crate::exit::Failure;
use crate::grant;
use crate::host::Host;
use crate::out;

/// Removes the objects, reporting any errors at the end.
pub(super) async fn remove(
    host: &Host,
    class: Class,
    references: &[String],
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for_each::run_and_print(references, async |reference| {
        client.remove_secret(class, reference).await
    })
    .await
}

/// Atomically activates one version of each object, or starts a canary.
pub(super) async fn activate(
    host: &Host,
    class: Class,
    targets: &[String],
    force: bool,
    canary: Option<NonZeroU8>,
    goal: Goal,
    timeout_ns: u64,
) -> Result<(), Failure> {
    let parsed: Vec<_> =
        targets.iter().map(|target| parse_target(target)).collect::<Result<_, _>>()?;
    let client = Client::connect(host).await?;
    let canary_size = canary.map_or(0, NonZeroU8::get).into();
    client.activate_versions(class, parsed.clone(), canary_size, force).await?;
    targets.iter().try_for_each(out::line)?;

    let mut versions = Vec::new();
    for (name, _) in parsed.iter().filter(|_| goal.canary || goal.holders.is_some()) {
        let secret = client.inspect_secret(class, name).await?;
        let canary = secret.canary.filter(|_| goal.canary);
        versions.push((name.as_str(), canary.map_or(secret.current, |canary| canary.version)));
    }
    let timeout = Duration::from_nanos(timeout_ns);
    Ok(Box::pin(wait::until(&client, class, &versions, goal, timeout)).await?)
}

/// Parses `NAME` or `NAME@VERSION`.
fn parse_target(text: &str) -> Result<(String, String), SecretError> {
    match grant::split_version(text) {
        None => Ok((text.to_owned(), String::new())),
        Some((_, "")) => Err(SecretError::VersionMissing(text.to_owned())),
        Some((name, version)) => Ok((name.to_owned(), version.to_owned())),
    }
}

/// Atomically rolls back each object, by aborting its canary or activating its previous version.
/// `to` holds the versions that the user named with `--to`, if any.
pub(super) async fn roll_back(
    host: &Host,
    class: Class,
    references: &[String],
    to: Vec<u32>,
    force: bool,
    wait: Option<WaitFor>,
    timeout_ns: u64,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let can_prompt = to.is_empty() && std::io::stdin().is_terminal();
    let steps = match client.rollback_secrets(class, references, to, force).await {
        // The managers require explicit versions if repeating the command could roll back twice.
        // On a terminal, let the user confirm the versions instead of failing.
        Err(error @ CallError::Refused { reason: Some(ErrorReason::VersionNeeded), .. })
            if can_prompt =>
        {
            let confirmed =
                confirm_targets(host, &client, class, references).await?.ok_or(error)?;
            client.rollback_secrets(class, references, confirmed, force).await?
        }
        result => result?,
    };

    let mut versions = Vec::new();
    for (name, RollbackStep { from, to, was_canary }) in references.iter().zip(steps) {
        if from == to {
            out::line(format_args!("{name}: v{to} is already current"))?;
        } else {
            let remark = if was_canary { " (canary aborted)" } else { "" };
            out::line(format_args!("{name}: v{from} -> v{to}{remark}"))?;
        }
        versions.push((name.as_str(), to));
    }

    let goal = Goal { canary: false, holders: wait };
    Ok(wait::until(&client, class, &versions, goal, Duration::from_nanos(timeout_ns)).await?)
}

/// Names the version that each object would go back to, and asks whether to go on. Returns `None`
/// if one has no such version.
async fn confirm_targets(
    host: &Host,
    client: &Client,
    class: Class,
    references: &[String],
) -> Result<Option<Vec<u32>>, Failure> {
    let mut targets = Vec::new();
    let mut steps = Vec::new();
    for name in references {
        let secret = client.inspect_secret(class, name).await?;
        if secret.rollback_target == 0 {
            return Ok(None);
        }
        targets.push(secret.rollback_target);
        steps.push(format!("{name} from v{} to v{}", secret.current, secret.rollback_target));
    }

    let steps = steps.join(", and ");
    confirm::ask(host, &format!("The last change was already a rollback.\nRoll back {steps}?"))?;
    Ok(Some(targets))
}

/// Flags that skip the safety checks when destroying a version.
pub(super) struct DestroyOptions {
    /// Skip the confirmation prompt.
    pub(super) yes: bool,
    /// Destroy the version even if tasks are using it.
    pub(super) force: bool,
}

/// Destroys one version's value, after confirmation.
pub(super) async fn destroy(
    host: &Host,
    class: Class,
    reference: &str,
    version: NonZeroU32,
    options: DestroyOptions,
) -> Result<(), Failure> {
    if !options.yes {
        let question = format!(
            "WARNING! Version {version} of {class} {reference} will be permanently destroyed.\nAre you sure you want to continue?"
        );
        confirm::ask(host, &question)?;
    }
    Client::connect(host).await?.destroy_version(class, reference, version, options.force).await?;
    Ok(out::line(reference)?)
}

/// Updates an object's labels and settings.
pub(super) async fn update(host: &Host, class: Class, args: ChangeArgs) -> Result<(), Failure> {
    let ChangeArgs { labels_add, labels_rm, version_limit, reference, .. } = args;
    let changes_schedule = args.rotate_off || !args.schedule.is_empty();
    if changes_schedule && !class.is_secret() {
        return Err(SecretError::ScheduledConfig.into());
    }

    let client = Client::connect(host).await?;
    let labels = if labels_add.is_empty() && labels_rm.is_empty() {
        None
    } else {
        // Sending the version index makes the update fail if there is a concurrent change.
        let secret = client.inspect_secret(class, &reference).await?;
        let current = secret.spec().labels.clone();
        let updated = apply_label_changes(class, current, labels_add, &labels_rm)?;
        Some((updated, secret.version_index))
    };

    let expiry = expiry::change(&client, args.expiry).await?;
    if labels.is_some() || version_limit.is_some() || expiry.is_some() {
        let change = MetadataChange { labels, expiry, version_limit };
        client.update_secret(class, &reference, change).await?;
    }

    // The schedule has its own requests, so it is not changed atomically with the above.
    if args.rotate_off {
        let request = v1::ScheduledSecretRequest { reference: reference.clone(), force: false };
        client.call(api::secrets::UNSCHEDULE, request).await?;
    } else if !args.schedule.is_empty() {
        client.call(api::secrets::SCHEDULE, schedule::request(&reference, &args.schedule)).await?;
    }

    Ok(out::line(reference)?)
}

/// Returns the updated labels. Removals are applied before additions, so a key can be both removed
/// and added.
fn apply_label_changes(
    class: Class,
    mut labels: Labels,
    add: Vec<(String, String)>,
    remove: &[String],
) -> Result<Labels, SecretError> {
    for key in remove {
        if labels.remove(key).is_none() {
            return Err(SecretError::NoLabel { class, key: key.clone() });
        }
    }
    labels.extend(add);
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_version_after_at_sign() {
        let target = |name: &str, version: &str| Ok((name.to_owned(), version.to_owned()));
        for (text, expected) in [
            ("a", target("a", "")),
            ("a@3", target("a", "3")),
            ("a@blue", target("a", "blue")),
            ("a@3@4", target("a", "3@4")),
            ("a@", Err(SecretError::VersionMissing("a@".to_owned()))),
        ] {
            assert_eq!(parse_target(text), expected, "{text}");
        }
    }

    #[test]
    fn label_removals_apply_before_additions() {
        let labels = |pairs: &[(&str, &str)]| -> Labels {
            pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        let missing =
            |key: &str| Err(SecretError::NoLabel { class: Class::Secret, key: key.to_owned() });
        for (add, remove, expected) in [
            (&[][..], &[][..], Ok(labels(&[("a", "1"), ("b", "2")]))),
            (&[("c", "3")], &["a"], Ok(labels(&[("b", "2"), ("c", "3")]))),
            (&[("a", "9")], &[], Ok(labels(&[("a", "9"), ("b", "2")]))),
            (&[("a", "9")], &["a"], Ok(labels(&[("a", "9"), ("b", "2")]))),
            (&[("c", "3")], &["c"], missing("c")),
            (&[], &["a", "a"], missing("a")),
        ] {
            let before = labels(&[("a", "1"), ("b", "2")]);
            let remove: Vec<_> = remove.iter().map(|key| (*key).to_owned()).collect();
            let after = apply_label_changes(
                Class::Secret,
                before,
                labels(add).into_iter().collect(),
                &remove,
            );
            assert_eq!(after, expected, "add {add:?}, remove {remove:?}");
        }
    }
}
