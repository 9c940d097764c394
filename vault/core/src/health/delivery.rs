//! Warnings about workers that are down, rotated values that have not reached their tasks, and
//! tasks that are slow to stop.

use super::{Topic, Warning, first_of, warning};
use crate::secret::Class;
use crate::state::DeliveryTroubles;
use crate::words::quoted;

/// The maximum number of names listed in one warning.
const NAMES_SHOWN: usize = 10;

/// Adds the delivery warnings. None is urgent, because a broken application must not mask a failure
/// of the managers.
pub(super) fn warn(troubles: &DeliveryTroubles, all: &mut Vec<Warning>) {
    if !troubles.down_workers.is_empty() {
        let named = first_of(&troubles.down_workers, NAMES_SHOWN);
        all.push(warning(
            false,
            format!("these workers are down and cannot receive rotations: {named}"),
            "start cofferd on those nodes; if a node is gone for good, run: coffer node rm NODE",
            Topic::listing("workers-down", &troubles.down_workers),
        ));
    }
    if let Some((class, first)) = troubles.lagging.first() {
        all.push(warning(
            false,
            format!("old versions are still in use: {}", objects(&troubles.lagging)),
            format!("see what still uses them, and why: coffer {class} versions {}", quoted(first)),
            Topic::listing("old-versions", names(&troubles.lagging)),
        ));
    }
    if let Some((class, first)) = troubles.failed_canaries.first() {
        all.push(warning(
            false,
            format!("the last canary failed: {}", objects(&troubles.failed_canaries)),
            format!("see why: coffer {class} inspect --pretty {}; then rotate again, or destroy that version", quoted(first)),
            Topic::listing("canaries-failed", names(&troubles.failed_canaries)),
        ));
    }
    if let Some(first) = troubles.slow_to_stop.first() {
        let named = first_of(&troubles.slow_to_stop, NAMES_SHOWN);
        all.push(warning(
            false,
            format!(
                "these services have tasks that are still running after being told to stop: {named}"
            ),
            format!(
                "wait for their stop grace period, or kill them now: coffer service kill {first}"
            ),
            Topic::listing("tasks-not-stopping", &troubles.slow_to_stop),
        ));
    }
    if let Some(first) = troubles.failed_restarts.first() {
        let named = first_of(&troubles.failed_restarts, NAMES_SHOWN);
        all.push(warning(
            false,
            format!("a failure has paused the restarts after a rotation for these volumes: {named}"),
            format!(
                "see what failed: coffer volume ps {first}; then restart the failed container or unit, or roll the secret back"
            ),
            Topic::listing("restarts-paused", &troubles.failed_restarts),
        ));
    }
}

fn objects(all: &[(Class, String)]) -> String {
    first_of(&names(all), NAMES_SHOWN)
}

fn names(all: &[(Class, String)]) -> Vec<String> {
    all.iter().map(|(class, name)| format!("{class} {name}")).collect()
}
