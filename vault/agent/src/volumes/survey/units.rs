//! The part of a survey that concerns systemd units.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::environment::CREDENTIAL;
use coffer_core::restarts::{
    Condition, Mount, Observation, Restarts, Settings, Survey, holder_key,
};
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::HolderKind;

use crate::volumes::credentials::volume_of;
use crate::volumes::units::{self, Unit};
use crate::volumes::{Inner, Volumes};

/// Queries systemd, and adds the units that have loaded credentials, or should, to the survey.
pub(super) async fn survey(
    volumes: &Volumes,
    restarts: &Restarts,
    survey: &mut Survey,
) -> Result<(), String> {
    // Only `restarts` remembers a unit across a reboot.
    let tracked = restarts.holders().filter(|(seen, _)| seen.kind == HolderKind::Unit);
    let tracked: BTreeMap<_, _> =
        tracked.map(|(seen, _)| (&seen.name, &seen.credentials)).collect();

    let mut names: BTreeSet<_> = tracked.keys().copied().cloned().collect();
    names.extend(volumes.inner.lock().ledger.loads.keys().map(|(unit, _)| unit.clone()));
    if names.is_empty() {
        return Ok(());
    }

    let loads_before = volumes.inner.lock().ledger.loads_counted.clone();
    let result = units::show(Vec::from_iter(names.clone())).await;

    let inner = &mut *volumes.inner.lock();
    let units = result.inspect_err(|_| {
        // What they have loaded is known even so.
        let unknown = Unit {
            condition: Condition::Up,
            restarts: 0,
            invocation: String::new(),
            settings: Settings::default(),
            lasting_pid: None,
            has_podman_error: false,
        };
        survey
            .holders
            .extend(names.iter().filter_map(|name| observation(inner, name, unknown.clone(), &[])));
    })?;

    for (name, unit) in units {
        // The response from systemd may predate a load that happened in the meantime.
        let is_current = inner.ledger.loads_counted.get(&name) == loads_before.get(&name);
        let has_process = unit.condition.is_alive() && unit.condition != Condition::Cycling;
        if is_current {
            forget_earlier_runs(inner, &name, &unit);
        }

        let credentials = tracked.get(&name).map_or(&[][..], |credentials| credentials);
        survey.holders.extend(observation(inner, &name, unit, credentials));

        if is_current && !has_process {
            inner.ledger.loads.retain(|(loader, _), _| *loader != name);
            inner.ledger.starts.remove(&name);
            inner.ledger.loads_counted.remove(&name);
        }
    }
    Ok(())
}

/// Ties a unit's new loads to its present run, and drops those of earlier ones.
fn forget_earlier_runs(inner: &mut Inner, name: &str, unit: &Unit) {
    inner.ledger.loads.retain(|(loader, _), load| {
        if loader != name {
            return true;
        }

        // A unit that exits at once may be unloaded before its invocation ID is seen.
        if load.note.is_empty() && unit.invocation.is_empty() {
            load.note = coffer_os::clock::now().to_string();
        } else if load.note.is_empty() {
            load.note.clone_from(&unit.invocation);
        }
        load.note == unit.invocation
            || unit.invocation.is_empty()
            || unit.condition == Condition::Looping
    });
}

/// Describes a unit. `remembered` are the credentials that it loaded in an earlier run.
fn observation(
    inner: &Inner,
    name: &str,
    unit: Unit,
    remembered: &[String],
) -> Option<Observation> {
    let volume = volume_of(name).ok()?.to_string();
    let loads = inner.ledger.loads.iter().filter(|((loader, _), _)| loader == name);

    let mut run = unit.invocation;
    let mut credentials = Vec::new();
    let mut held = BTreeSet::new();
    let mut opened = BTreeSet::new();
    let mut has_old_variables = false;
    for ((_, credential), load) in loads {
        if run.is_empty() {
            run.clone_from(&load.note);
        }
        credentials.push(credential.clone());
        held.extend(&load.held);
        opened.extend(load.held.iter().copied().chain(load.opened.versions(&BTreeSet::new())));
        has_old_variables |= credential == CREDENTIAL
            && next_versions(inner, &volume, credential).is_some_and(|next| next != load.held);
    }

    // A running unit that has loaded nothing is about to, or no longer uses Coffer.
    let next = if credentials.is_empty() && unit.condition.is_alive() {
        &[][..]
    } else if credentials.is_empty() {
        remembered
    } else {
        &credentials
    };
    let next: Option<Vec<_>> =
        next.iter().map(|credential| next_versions(inner, &volume, credential)).collect();
    let mount = Mount {
        held: Vec::from_iter(held),
        next: next.map(|lists| Vec::from_iter(BTreeSet::from_iter(lists.concat()))),
        opened: Vec::from_iter(opened),
        has_old_variables,
        ..Mount::default()
    };

    Some(Observation {
        key: holder_key(HolderKind::Unit, name),
        kind: HolderKind::Unit,
        name: name.to_owned(),
        id: name.to_owned(),
        run,
        condition: unit.condition,
        restarts: unit.restarts,
        settings: unit.settings,
        mounts: [(volume, mount)].into(),
        credentials: if credentials.is_empty() { remembered.to_vec() } else { credentials },
        probe: None,
        has_reloaded: false,
        is_run_inherited: false,
    })
}

/// Returns the versions that a unit would get by loading a credential now.
fn next_versions(inner: &Inner, volume: &str, credential: &str) -> Option<Vec<HeldVersion>> {
    let source = inner.source(volume).filter(|_| inner.has_source(volume))?;
    if credential == CREDENTIAL {
        source.variable_versions()
    } else {
        Some(source.credential(credential)?.1)
    }
}
