//! Suggests what to roll back when a holder fails.
//!
//! After a failure, Coffer pauses the restarts of the other containers and units, so the versions
//! that they use probably work. The cause may be an earlier change rather than the latest one.

use std::collections::BTreeSet;

use coffer_core::secret::Class;
use coffer_core::words::quoted;
use coffer_proto::v1;

use crate::client::Client;

/// The limit on volumes to inspect, and on other secrets and configs to look up.
const LOOKUPS_MAX: usize = 10;

/// Returns the lines to append to the error, each starting with a newline.
pub(super) async fn for_failure(client: &Client, class: Class, secret: &v1::Secret) -> String {
    let mut commands = Vec::new();
    for id in other_changed_objects(client, secret).await.iter().take(LOOKUPS_MAX) {
        for class in [Class::Secret, Class::Config] {
            if let Ok(other) = client.inspect_secret(class, id).await {
                commands.extend(rollback_command(class, &other, working_version(&other)));
                break;
            }
        }
    }
    // If no paused holder shows a working version, suggest only undoing the latest change. Going
    // back further would be a guess, and could restore a retired password.
    let is_newest = secret.versions.iter().all(|version| version.number <= secret.current);
    let previous = (commands.is_empty() && is_newest).then_some(secret.rollback_target);
    commands.extend(rollback_command(class, secret, working_version(secret).or(previous)));
    match commands.as_slice() {
        [] => format!(
            "\nAn earlier change to this {class} or another one may be the cause. To see when each one last changed, run: coffer {class} ls"
        ),
        [command] => format!("\nTo undo the likely cause, run: {command}"),
        _ => format!(
            "\nAny of these changes may be the cause. Roll back the wrong ones, and any that must match them:\n  {}",
            commands.join("\n  ")
        ),
    }
}

fn rollback_command(class: Class, object: &v1::Secret, target: Option<u32>) -> Option<String> {
    let version = target.filter(|version| (1..object.current).contains(version))?;
    Some(format!("coffer {class} rollback --wait --to {version} {}", quoted(&object.spec().name)))
}

/// Returns the newest version, up to the rollback target, that a paused holder uses.
fn working_version(secret: &v1::Secret) -> Option<u32> {
    let paused =
        secret.lagging.iter().filter(|holder| holder.has_failed && holder.state != "failing");
    let versions = paused.map(|holder| holder.version);
    versions.filter(|version| (1..=secret.rollback_target).contains(version)).max()
}

/// Returns the IDs of the other secrets and configs whose files have changed since paused holders
/// read them. Skips volumes that the caller may not inspect.
async fn other_changed_objects(client: &Client, secret: &v1::Secret) -> BTreeSet<String> {
    let failing_volumes = secret
        .holders
        .iter()
        .filter(|holder| holder.is_volume && holder.states.contains_key("failing"));
    let mut ids = BTreeSet::new();
    for holder in failing_volumes.take(LOOKUPS_MAX) {
        if let Ok(volume) = client.inspect_volume(&holder.service).await {
            ids.extend(changed_objects(&volume));
        }
    }
    ids.remove(&secret.id);
    ids
}

/// Returns the IDs of the volume's objects of which a paused holder still uses another version.
fn changed_objects(volume: &v1::Volume) -> Vec<String> {
    let Some(node) = volume.nodes.iter().find(|node| node.state == "ready") else {
        return Vec::new();
    };
    let paused =
        volume.holders.iter().filter(|holder| holder.has_failed && holder.state != "failing");
    paused
        .flat_map(|holder| &holder.held)
        .filter(|held| !node.held.contains(held) && node.held.iter().any(|file| file.id == held.id))
        .map(|held| held.id.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_versions_of_present_files_count_as_changed() {
        let versions = |list: &[(&str, u32)]| {
            let describe = |(id, version): &(&str, u32)| v1::HeldVersion {
                id: (*id).to_owned(),
                name: String::new(),
                version: *version,
            };
            list.iter().map(describe).collect()
        };
        let node = v1::VolumeNode {
            state: "ready".to_owned(),
            held: versions(&[("same", 1), ("changed", 2), ("reopened", 2)]),
            ..v1::VolumeNode::default()
        };
        let paused = v1::VolumeHolder {
            state: "stale".to_owned(),
            has_failed: true,
            held: versions(&[
                ("same", 1),
                ("changed", 1),
                ("reopened", 1),
                ("reopened", 2),
                ("removed", 1),
            ]),
            ..v1::VolumeHolder::default()
        };
        let volume =
            v1::Volume { nodes: vec![node], holders: vec![paused], ..v1::Volume::default() };
        assert_eq!(changed_objects(&volume), ["changed", "reopened"]);
    }
}
