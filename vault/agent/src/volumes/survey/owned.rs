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

/// The `conmon` process that monitors a container, and the unit in whose control group it runs.
struct Monitor {
    pid: i32,
    unit: String,
}

/// Returns the last observations of the containers that units own. They outlast a reboot.
fn remembered(restarts: &Restarts) -> impl Iterator<Item = &Observation> {
    let holders = restarts.holders().map(|(seen, _)| seen);
    holders.filter(|seen| seen.kind == HolderKind::Container && seen.unit().is_some())
}

/// Adds the owning unit to the name of each container that has one. Returns the state of every
/// unit that may be an owner.
///
/// The unit is taken from the control group of the container's monitor. A label would let an image
/// have any unit restarted.
pub(super) async fn find_owners(
    containers: &mut [ContainerHolder],
    inspected: &BTreeMap<String, InspectedContainer>,
    restarts: &Restarts,
) -> Result<BTreeMap<String, Unit>, String> {
    let mut previous_owners = BTreeMap::new();
    let mut unit_names = BTreeSet::new();
    for parsed in remembered(restarts).map(|seen| ContainerName::parse(&seen.name)) {
        previous_owners.insert(parsed.name, parsed.unit());
        unit_names.extend(parsed.unit().map(str::to_owned));
    }

    let mut monitors = BTreeMap::new();
    for (id, details) in inspected {
        let Some(pid) = details.state.conmon_pid.map(u32::cast_signed) else { continue };
        let Some(unit) = unit_of(pid) else { continue };
        unit_names.insert(unit.clone());
        monitors.insert(id, Monitor { pid, unit });
    }

    if unit_names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let units = units::show(Vec::from_iter(unit_names)).await?;

    for container in containers.iter_mut().filter(|listed| listed.engine == EngineKind::Podman) {
        let name = ContainerName::parse(&container.name).name;
        let previous_owner = previous_owners.get(name).copied().flatten();
        let owner = match monitors.get(&container.id) {
            Some(monitor) => monitor.owner(&units, previous_owner),
            // It is running, but its monitor is not in any unit.
            None if container.is_alive() => None,
            // A stopped container has no monitor, and keeps the owner that it had.
            None => previous_owner,
        };

        if let Some(unit) = owner {
            container.name = ContainerName { owner: Owner::Unit(unit), name }.to_string();
        }
    }
    Ok(units)
}

impl Monitor {
    /// Returns this monitor's unit, if that owns the container.
    fn owner(&self, units: &BTreeMap<String, Unit>, previous_owner: Option<&str>) -> Option<&str> {
        let name = self.unit.as_str();
        let unit = units.get(name)?;

        // A unit that is stopping may have lost its main process already.
        let was_owner = previous_owner == Some(name) && unit.condition != Condition::Up;
        let is_owner = unit.lasting_pid.is_some_and(|main| runs_container(main, self.pid));
        (is_owner || was_owner).then_some(name)
    }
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
    /// Updates `holders` with the state of the units that own containers. Such a container takes
    /// its unit's run and condition, and remains a holder while the unit is down.
    pub(super) fn apply_units(
        &mut self,
        units: &BTreeMap<String, Unit>,
        restarts: &Restarts,
        inner: &Inner,
        holders: &mut Vec<Observation>,
    ) {
        // A unit's stopped container is treated like a removed one, and is added back below.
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

        // Add the containers that are known from earlier surveys, but are not running now.
        for previous in remembered(restarts).filter(|seen| !running.contains(&seen.key)) {
            // A unit that is up without the container no longer uses the volume.
            let unit = previous.unit().and_then(|name| units.get(name));
            let Some(unit) = unit.filter(|unit| unit.condition != Condition::Up) else { continue };

            // Only the journal has the text of Podman's error. If this daemon has never seen the
            // container run, as after a boot, the likely cause is a missing volume.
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
