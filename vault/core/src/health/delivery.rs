//! Warnings about workers that are down, rotated values that have not reached their tasks, and
//! tasks that are slow to stop.

use std::collections::BTreeSet;

use super::{Topic, Warning, first_and_list, truncated_list};
use crate::secret::Class;
use crate::state::{DeliveryProblems, HolderProblem};
use crate::words::quoted;

/// The maximum number of names listed in one warning.
const NAMES_SHOWN: usize = 10;

/// Adds the delivery warnings. A broken application must not mask a failure of the managers, so the
/// only urgent one is about a value that the store itself lacks.
pub(super) fn warn(problems: &DeliveryProblems, warnings: &mut Vec<Warning>) {
    warn_about_containers(problems, warnings);
    warn_about_variables(problems, warnings);
    warn_about_new_versions(problems, warnings);
    warn_about_restore(problems, warnings);
    warn_about_volumes(problems, warnings);
    warn_about_rotations(problems, warnings);
}

/// Warns about whatever keeps a new version from reaching all of its holders.
fn warn_about_rotations(problems: &DeliveryProblems, warnings: &mut Vec<Warning>) {
    if !problems.down_workers.is_empty() {
        let list = truncated_list(&problems.down_workers, NAMES_SHOWN);
        warnings.push(Warning::advisory(
            format!("these workers are down and cannot receive rotations: {list}"),
            "start cofferd on those nodes; if a node is gone for good, run: coffer node rm NODE",
            Topic::for_objects("workers-down", &problems.down_workers),
        ));
    }

    if let Some((class, first)) = problems.lagging.first() {
        warnings.push(Warning::advisory(
            format!("old versions are still in use: {}", format_object_list(&problems.lagging)),
            format!("see what still uses them, and why: coffer {class} versions {}", quoted(first)),
            Topic::for_objects("old-versions", names(&problems.lagging)),
        ));
    }

    if let Some((class, first)) = problems.failed_canaries.first() {
        warnings.push(Warning::advisory(
            format!("the last canary failed: {}", format_object_list(&problems.failed_canaries)),
            format!("see why: coffer {class} inspect --pretty {}; then rotate again, or destroy that version", quoted(first)),
            Topic::for_objects("canaries-failed", names(&problems.failed_canaries)),
        ));
    }

    if let Some((first, list)) = first_and_list(&problems.slow_to_stop, NAMES_SHOWN) {
        warnings.push(Warning::advisory(
            format!(
                "these services have tasks that are still running after being told to stop: {list}"
            ),
            format!(
                "wait for their stop grace period, or kill them now: coffer service kill {first}"
            ),
            Topic::for_objects("tasks-not-stopping", &problems.slow_to_stop),
        ));
    }

    if let Some((first, list)) = first_and_list(&problems.failed_restarts, NAMES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("a failure has paused the restarts after a rotation for these volumes: {list}"),
            format!(
                "they resume when it has recovered. If the new version is not the cause, or it needs a server that has not been restarted yet, go on without it: coffer volume update --skip-failing {first}"
            ),
            Topic::for_objects("restarts-paused", &problems.failed_restarts),
        ));
    }
}

/// Warns about the containers and units that hold volumes, as their nodes report them.
fn warn_about_containers(problems: &DeliveryProblems, warnings: &mut Vec<Warning>) {
    if let Some(HolderProblem { volume, stopped_name, .. }) = problems.failing_holders.first() {
        let holders = descriptions(&problems.failing_holders);
        let list = truncated_list(&holders, NAMES_SHOWN);
        let alternative = stopped_name.as_ref().map(quoted).map_or_default(|name| {
            format!(". To leave one stopped: coffer volume update --leave-stopped {name} {volume}")
        });
        warnings.push(Warning::advisory(
            format!("these containers or units are failing: {list}"),
            format!("see why: coffer volume ps {volume}; then repair them, or roll the secret back{alternative}"),
            Topic::for_objects("consumers-failing", &holders),
        ));
    }

    if !problems.unrestartable_holders.is_empty() {
        let holders = descriptions(&problems.unrestartable_holders);
        let list = truncated_list(&holders, NAMES_SHOWN);
        warnings.push(Warning::advisory(
            format!("these containers are not restarted, because they would lack a volume: {list}"),
            "create that volume again, place it on the node or turn its variables on; or recreate the container without it",
            Topic::for_objects("holders-unrestartable", &holders),
        ));
    }

    if !problems.mistyped_holders.is_empty() {
        let holders = descriptions(&problems.mistyped_holders);
        let list = truncated_list(&holders, NAMES_SHOWN);
        warnings.push(Warning::advisory(
            format!(
                "these containers or units have a label or setting that Coffer ignores: {list}"
            ),
            "correct it, and then recreate the container or run: systemctl daemon-reload",
            Topic::for_objects("holders-mistyped", &holders),
        ));
    }

    if let Some((first, reason)) = problems.blind_nodes.first() {
        let nodes: Vec<_> = problems.blind_nodes.iter().map(|(node, _)| node.clone()).collect();
        let list = truncated_list(&nodes, NAMES_SHOWN);
        warnings.push(Warning::advisory(
            format!("Coffer cannot tell whether containers and units are running on: {list}"),
            format!(
                "{first} reports: {reason}. If an engine is gone for good, turn Docker's volume driver off, or run: coffer volume setup-podman --remove"
            ),
            Topic::for_objects("holders-unknown", &nodes),
        ));
    }
}

/// Warns about containers whose variables are missing from a volume, or are overridden by it.
fn warn_about_variables(problems: &DeliveryProblems, warnings: &mut Vec<Warning>) {
    if !problems.holders_without_values.is_empty() {
        let holders = descriptions(&problems.holders_without_values);
        let list = truncated_list(&holders, NAMES_SHOWN);
        warnings.push(Warning::urgent(
            format!("these containers could not start again, because a value is gone: {list}"),
            "bring it back with 'coffer secret undelete', or remove its line from the app's env file and run: docker compose up -d",
            Topic::for_objects("values-missing", &holders),
        ));
    }

    if !problems.overridden_holders.is_empty() {
        let holders = descriptions(&problems.overridden_holders);
        let list = truncated_list(&holders, NAMES_SHOWN);
        warnings.push(Warning::advisory(
            format!("a volume overrides variables that these containers set themselves: {list}"),
            "remove each from the container's settings or from the folder. To keep Compose's precedence, see: coffer import compose --help",
            Topic::for_objects("variables-overridden", &holders),
        ));
    }
}

/// Lists each holder once, although it may have several volumes.
fn descriptions(holders: &[HolderProblem]) -> Vec<String> {
    let descriptions = holders.iter().map(|holder| holder.description.clone());
    Vec::from_iter(descriptions.collect::<BTreeSet<_>>())
}

/// Warns about new versions that tasks are failing with, or that nothing has tested.
fn warn_about_new_versions(problems: &DeliveryProblems, warnings: &mut Vec<Warning>) {
    if let Some((class, first)) = problems.failing_tasks.first() {
        let list = format_object_list(&problems.failing_tasks);
        warnings.push(Warning::advisory(
            format!("tasks that use these rotated values are failing: {list}"),
            format!("see which: coffer {class} versions {}", quoted(first)),
            Topic::for_objects("holders-failing", names(&problems.failing_tasks)),
        ));
    }

    if let Some((class, first)) = problems.untested_canaries.first() {
        let list = format_object_list(&problems.untested_canaries);
        warnings.push(Warning::advisory(
            format!(
                "the last canary tested nothing, and no program has opened its version: {list}"
            ),
            format!("see which programs to restart: coffer {class} versions {}", quoted(first)),
            Topic::for_objects("canaries-untested", names(&problems.untested_canaries)),
        ));
    }
}

/// Returns what is worth knowing about holders but is not a problem yet, each with a hint.
pub fn notes(problems: &DeliveryProblems) -> Vec<(String, String)> {
    let rounds = problems.waiting_rounds.iter().take(NAMES_SHOWN).map(|(name, cause)| {
        (
            format!("the scheduled rotation of {name} is waiting: {}", cause.reason),
            format!("see all its holders: coffer secret versions {}", quoted(name)),
        )
    });
    let stale = problems.stale.first().map(|(class, first)| {
        (
            format!(
                "stale programs still use an old version: {}",
                format_object_list(&problems.stale)
            ),
            format!("see which, and what to do: coffer {class} versions {}", quoted(first)),
        )
    });
    rounds.chain(stale).collect()
}

/// Warns about workers and files that do not match the backup that the cluster was restored from.
fn warn_about_restore(problems: &DeliveryProblems, warnings: &mut Vec<Warning>) {
    if !problems.dormant_workers.is_empty() {
        let list = truncated_list(&problems.dormant_workers, NAMES_SHOWN);
        let hint = if problems.is_restore_confirmed {
            "on each, run the command that 'coffer node reenroll NODE' prints, or 'coffer cluster join-token worker' if it still has its old state directory; if one is gone, run: coffer node rm NODE"
        } else {
            "check that they all still belong to the cluster: coffer backup confirm"
        };
        warnings.push(Warning::advisory(
            format!("these workers have not returned since the restore: {list}"),
            hint,
            Topic::for_objects("workers-dormant", &problems.dormant_workers),
        ));
    }

    if let Some((first, list)) = first_and_list(&problems.claimed_twice, NAMES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("a second machine has the key of these restored nodes: {list}"),
            format!("unless a join was interrupted, treat their secrets as stolen; give the real machine a new token: coffer node reenroll {first}"),
            Topic::for_objects("nodes-claimed-twice", &problems.claimed_twice),
        ));
    }

    if !problems.newer_files.is_empty() {
        let files: Vec<_> = problems.newer_files.iter().map(|(_, file)| file.clone()).collect();
        let list = truncated_list(&files, NAMES_SHOWN);
        warnings.push(Warning::advisory(
            format!("these files are newer than the cluster's, and would not survive a reboot: {list}"),
            "write their secrets again, and create or place again any volume shown as NAME/*; or go back to the backup's versions: coffer backup accept",
            Topic::for_objects("files-newer", &files),
        ));
    }
}

/// Warns about volumes that are misplaced, outdated or incomplete.
fn warn_about_volumes(problems: &DeliveryProblems, warnings: &mut Vec<Warning>) {
    if let Some((first, list)) = first_and_list(&problems.unplaced_volumes, NAMES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("these volumes are placed on no node: {list}"),
            format!("label or confirm a node so that it matches, or run: coffer volume update --node NODE {first}"),
            Topic::for_objects("volumes-unplaced", &problems.unplaced_volumes),
        ));
    }

    if let Some((first, list)) = first_and_list(&problems.failed_volumes, NAMES_SHOWN) {
        // The error is missing if the caller may not read the volume.
        let reported = problems.volume_errors.iter().find(|(volume, _)| volume == first);
        let error = reported.map_or_default(|(_, error)| format!(". {error}"));
        warnings.push(Warning::advisory(
            format!("these volumes cannot be updated, and would not survive a reboot: {list}"),
            format!("see why: coffer volume inspect --pretty {first}; until then, the files stay as they were{error}"),
            Topic::for_objects("volumes-failed", &problems.failed_volumes),
        ));
    }

    if let Some((first, list)) = first_and_list(&problems.retained_volumes, NAMES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("nodes outside their placement still hold these volumes: {list}"),
            format!("remove the holders there (coffer volume ps {first}), or take the files away: coffer volume evict {first} NODE"),
            Topic::for_objects("volumes-retained", &problems.retained_volumes),
        ));
    }

    for (kind, names) in
        [("volume", &problems.incomplete_volumes), ("service", &problems.incomplete_services)]
    {
        let Some((first, list)) = first_and_list(names, NAMES_SHOWN) else { continue };
        warnings.push(Warning::advisory(
            format!("these {kind}s do not get everything in their folders or fields: {list}"),
            format!("see what is missing, and why: coffer {kind} inspect --pretty {first}"),
            Topic::for_objects(&format!("{kind}s-incomplete"), names),
        ));
    }

    if let Some((first, list)) = first_and_list(&problems.unused_variables, NAMES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("containers started without the variables of these volumes: {list}"),
            format!("see which, and what to add: coffer volume ps {first}"),
            Topic::for_objects("variables-missing", &problems.unused_variables),
        ));
    }

    warnings.extend(driver_warning(&problems.driverless_nodes));
}

/// Warns about nodes whose containers need the volume driver, if there are any.
pub fn driver_warning(nodes: &[String]) -> Option<Warning> {
    let list = truncated_list(nodes, NAMES_SHOWN);
    (!nodes.is_empty()).then(|| {
        Warning::advisory(
            format!("containers cannot start, because the volume driver is off on: {list}"),
            "add COFFERD_VOLUMES=1 to /etc/default/coffer there, and run: systemctl restart coffer (with autolock, a manager then needs its unlock key)",
            Topic::for_objects("volume-driver-off", nodes),
        )
    })
}

fn format_object_list(objects: &[(Class, String)]) -> String {
    truncated_list(&names(objects), NAMES_SHOWN)
}

fn names(objects: &[(Class, String)]) -> Vec<String> {
    objects.iter().map(|(class, name)| format!("{class} {name}")).collect()
}
