//! Suggests what to roll back when a holder fails.
//!
//! After a failure, Coffer pauses the restarts of the other containers and units, so their versions
//! are known to work. The latest change may not be the cause: it can follow an earlier, wrong one.

use std::collections::BTreeMap;

use coffer_core::secret::Class;
use coffer_core::words::quoted;
use coffer_proto::v1;

use crate::client::Client;

/// The maximum number of volumes to inspect, and of other objects to suggest.
const LOOKUPS_MAX: usize = 10;

/// Returns the lines to append to the error, each starting with a newline.
pub(super) async fn for_failure(client: &Client, class: Class, secret: &v1::Secret) -> String {
    let mut commands = Vec::new();
    for (id, version) in other_working_versions(client, secret).await.iter().take(LOOKUPS_MAX) {
        for class in [Class::Secret, Class::Config] {
            if let Ok(other) = client.inspect_secret(class, id).await {
                commands.extend(rollback_command(class, &other, *version));
                break;
            }
        }
    }
    // Without evidence, suggest only undoing this change. Going back further would be a guess, and
    // could restore a retired password.
    let is_newest = secret.versions.iter().all(|version| version.number <= secret.current);
    let target = working_version(secret).or(is_newest.then_some(secret.rollback_target));
    commands.extend(target.and_then(|version| rollback_command(class, secret, version)));
    match commands.as_slice() {
        [] => "\nA change to another secret may be the cause. To see when each one last changed, run: coffer secret ls".to_owned(),
        [command] => format!("\nTo go back, run: {command}"),
        _ => format!(
            "\nSeveral changes may be the cause. To undo one, run its command:\n  {}",
            commands.join("\n  ")
        ),
    }
}

fn rollback_command(class: Class, object: &v1::Secret, version: u32) -> Option<String> {
    let name = quoted(&object.spec().name);
    (1..object.current)
        .contains(&version)
        .then(|| format!("coffer {class} rollback --wait --to {version} {name}"))
}

/// Returns the version of this object in the holders whose restarts are paused.
fn working_version(secret: &v1::Secret) -> Option<u32> {
    let paused =
        secret.lagging.iter().filter(|holder| holder.has_failed && holder.state != "failing");
    let versions = paused.map(|holder| holder.version);
    versions.filter(|version| (1..=secret.rollback_target).contains(version)).max()
}

/// Returns the versions of other objects, by ID, that paused holders use and their volume no longer
/// has. Skips the volumes that the caller may not inspect.
async fn other_working_versions(client: &Client, secret: &v1::Secret) -> BTreeMap<String, u32> {
    let failing_volumes = secret
        .holders
        .iter()
        .filter(|holder| holder.is_volume && holder.states.contains_key("failing"));
    let mut versions = BTreeMap::<_, u32>::new();
    for holder in failing_volumes.take(LOOKUPS_MAX) {
        let Ok(volume) = client.inspect_volume(&holder.service).await else { continue };
        let Some(ready_node) = volume.nodes.iter().find(|node| node.state == "ready") else {
            continue;
        };
        let paused = volume
            .consumers
            .iter()
            .filter(|consumer| consumer.has_failed && consumer.state != "failing");
        for held in paused.flat_map(|consumer| &consumer.held) {
            if held.id != secret.id && !ready_node.held.contains(held) {
                let newest = versions.entry(held.id.clone()).or_default();
                *newest = held.version.max(*newest);
            }
        }
    }
    versions
}
