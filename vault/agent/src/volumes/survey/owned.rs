//! The part of a survey that concerns the Podman containers that systemd units own.
//!
//! Such a unit fails if its container is restarted behind its back, and usually removes the
//! container when it stops. So the container says what the holder has, and the unit how it is doing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use coffer_core::restarts::{Condition, Observation, Restarts};
use coffer_core::service::container_name::{ContainerName, Owner};
use coffer_core::service::volume::HolderKind;
use coffer_os::clock;
use coffer_runner::{ContainerHolder, EngineKind, InspectedContainer};

use super::Surveyor;
use crate::volumes::Inner;
use crate::volumes::engines::program_name;
use crate::volumes::units::{self, Unit, unit_of};

const SHELLS: [&str; 3] = ["sh", "dash", "bash"];

/// Returns the last observations of the containers that units own. They outlast a reboot.
fn remembered(restarts: &Restarts) -> impl Iterator<Item = &Observation> {
    let holders = restarts.holders().map(|(seen, _)| seen);
    holders.filter(|seen| seen.kind == HolderKind::Container && seen.unit().is_some())
}

/// Renames the containers that units own, and returns the states of those units.
///
/// The unit is taken from the control group of the container's monitor. A label would let an image
/// have any unit restarted.
pub(super) async fn find_owners(
    containers: &mut [ContainerHolder],
    inspected: &BTreeMap<String, InspectedContainer>,
    restarts: &Restarts,
) -> Result<BTreeMap<String, Unit>, String> {
    let mut previous = BTreeMap::new();
    let mut names = BTreeSet::new();
    for name in remembered(restarts).map(|seen| ContainerName::parse(&seen.name)) {
        previous.insert(name.name, name.unit());
        names.extend(name.unit().map(str::to_owned));
    }

    let mut groups = BTreeMap::new();
    for (id, details) in inspected {
        let Some(monitor) = details.state.conmon_pid.map(u32::cast_signed) else { continue };
        groups.extend(unit_of(monitor).map(|unit| (id, (unit, monitor))));
    }

    names.extend(groups.values().map(|(unit, _)| unit.clone()));
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let units = units::show(Vec::from_iter(names)).await?;

    for container in
        containers.iter_mut().filter(|container| container.engine == EngineKind::Podman)
    {
        let name = ContainerName::parse(&container.name).name;
        let previous = previous.get(name).copied().flatten();

        let owner = match groups.get(&container.id) {
            Some((group, monitor)) => units.get(group).and_then(|unit| {
                // A unit that is stopping may have lost its main process already.
                let was_owner = previous == Some(group) && unit.condition != Condition::Up;
                let is_owner = unit.lasting_pid.is_some_and(|main| runs_container(main, *monitor));
                (is_owner || was_owner).then_some(group.as_str())
            }),
            None => previous.filter(|_| !container.is_alive()),
        };

        if let Some(unit) = owner {
            container.name = ContainerName { owner: Owner::Unit(unit), name }.to_string();
        }
    }
    Ok(units)
}

/// Returns whether a unit's main process ends with the container that has this monitor.
///
/// That is not so if the unit merely started the container, as cron's may have. Nor is it for a
/// container that is older than the process, which a restart of the unit would leave as it is.
fn runs_container(main: i32, monitor: i32) -> bool {
    let is_attached =
        ["conmon", "podman"].contains(&program_name(main).as_str()) || is_wrapper_script(main);
    is_attached && start_time(main) <= start_time(monitor)
}

/// Returns whether a process is a shell that is waiting for Podman.
fn is_wrapper_script(pid: i32) -> bool {
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let is_shell = SHELLS.iter().any(|shell| program.ends_with(shell));

    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let children = children.unwrap_or_default();
    let mut children = children.split_whitespace().filter_map(|child| child.parse().ok());
    is_shell && children.any(|child| program_name(child) == "podman")
}

/// Returns when a process started, in clock ticks since the boot.
fn start_time(pid: i32) -> Option<u64> {
    // It is the 20th field after the program's name, which may contain anything.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()
}

impl Surveyor {
    /// Gives the containers that units own the runs and conditions of those units, and adds the
    /// ones that do not exist at the moment.
    pub(super) fn apply_units(
        &mut self,
        units: &BTreeMap<String, Unit>,
        restarts: &Restarts,
        inner: &Inner,
        holders: &mut Vec<Observation>,
    ) {
        holders.retain(|seen| {
            let container = self.containers.get(&seen.id);
            seen.unit().is_none() || container.is_some_and(ContainerHolder::is_alive)
        });

        let mut running = BTreeSet::new();
        for seen in &mut *holders {
            if let Some(unit) = seen.unit().and_then(|name| units.get(name)) {
                take_state(seen, unit);
                running.insert(seen.key.clone());
            }
        }

        self.seen_running.retain(|key| remembered(restarts).any(|seen| seen.key == *key));
        for previous in remembered(restarts).filter(|seen| !running.contains(&seen.key)) {
            // A unit that is up without the container no longer uses the volume.
            let unit = previous.unit().and_then(|name| units.get(name));
            let Some(unit) = unit.filter(|unit| unit.condition != Condition::Up) else { continue };

            // Only the journal has Podman's error. Since a boot, the likely one is a missing volume.
            let mut seen = without_container(previous, unit, inner);
            let has_failed = unit.condition == Condition::Crashed && unit.has_podman_error;
            if has_failed && !self.seen_running.contains(&seen.key) {
                seen.condition = Condition::Stranded;
            }
            holders.push(seen);
        }
        self.seen_running.extend(running);
    }
}

fn take_state(seen: &mut Observation, unit: &Unit) {
    // A running container knows more, because it may have a health check.
    if unit.condition != Condition::Up {
        seen.condition = unit.condition;
    }

    seen.run.clone_from(&unit.invocation);
    seen.restarts = unit.restarts;
    seen.is_run_inherited = false;
    seen.settings.has_restart_policy = unit.settings.has_restart_policy;
    seen.settings.is_removed_on_exit = false;
}

/// Describes a holder whose unit has removed its container, or has yet to create it.
fn without_container(previous: &Observation, unit: &Unit, inner: &Inner) -> Observation {
    let mut seen = Observation { probe: None, has_reloaded: false, ..previous.clone() };
    take_state(&mut seen, unit);

    let is_new_run = !seen.run.is_empty() && seen.run != previous.run;
    for (volume, mount) in &mut seen.mounts {
        mount.next = inner.has(volume).then(|| inner.visible_versions(volume));

        // The run began a moment ago, since every change of the files causes a survey.
        if let Some(versions) = inner.ledger.shown.get(volume).filter(|_| is_new_run) {
            mount.held = versions.of_run(&seen.key, &seen.run, clock::now().secs()).to_vec();
            mount.opened.clear();
        }
    }
    seen
}
