//! The part of a survey that concerns systemd units.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::environment::CREDENTIAL;
use coffer_core::restarts::{Condition, Mount, Observation, Restarts, Survey, holder_key};
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::HolderKind;

use crate::volumes::credentials::volume_of;
use crate::volumes::ledger::Record;
use crate::volumes::units::{self, Unit};
use crate::volumes::{Inner, Volumes};

/// Queries systemd, and adds the units that have loaded credentials, or should, to the survey.
pub(super) async fn survey(
    volumes: &Volumes,
    restarts: &Restarts,
    survey: &mut Survey,
) -> Result<(), String> {
    // Only `restarts` remembers a unit across a reboot.
    let mut credentials_by_unit = BTreeMap::new();
    for (seen, _) in restarts.holders().filter(|(seen, _)| seen.kind == HolderKind::Unit) {
        credentials_by_unit.insert(seen.name.clone(), seen.credentials.as_slice());
    }

    let mut names: BTreeSet<_> = credentials_by_unit.keys().cloned().collect();
    names.extend(volumes.inner.lock().ledger.loads.keys().map(|(unit, _)| unit.clone()));
    if names.is_empty() {
        return Ok(());
    }

    // The lock cannot be held during the query, so count the loads in order to notice new ones.
    let counts_before = volumes.inner.lock().ledger.loads_counted.clone();
    let result = units::show(Vec::from_iter(names.clone())).await;

    let inner = &mut *volumes.inner.lock();
    if result.is_err() {
        // Even without systemd's answer, the ledger says what the units have loaded. Add that to
        // the survey before the error is returned below.
        for name in &names {
            survey.holders.extend(observation(inner, name, Unit::unknown(), &[]));
        }
    }

    for (name, unit) in result? {
        // The response from systemd may predate a load that happened in the meantime.
        let is_response_current = inner.ledger.loads_counted.get(&name) == counts_before.get(&name);
        let has_process = unit.condition.is_alive() && unit.condition != Condition::Cycling;
        if is_response_current {
            forget_earlier_runs(inner, &name, &unit);
        }

        let remembered = credentials_by_unit.get(&name).copied().unwrap_or_default();
        survey.holders.extend(observation(inner, &name, unit, remembered));

        // A stopped unit's loads have now been described for the last time.
        if is_response_current && !has_process {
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

/// Describes a unit. `remembered` are the credentials that it loaded in an earlier run. Returns
/// `None` if no volume name can be derived from the unit's name.
fn observation(
    inner: &Inner,
    name: &str,
    unit: Unit,
    remembered: &[String],
) -> Option<Observation> {
    let volume = volume_of(name).ok()?.to_string();
    let unit_loads = inner.ledger.loads.iter().filter(|((loader, _), _)| loader == name);
    let loads: BTreeMap<_, _> =
        unit_loads.map(|((_, credential), load)| (credential.as_str(), load)).collect();

    // Once systemd has unloaded a unit, its invocation ID survives only in the notes of its loads.
    let mut runs = [&unit.invocation].into_iter().chain(loads.values().map(|load| &load.note));
    let run = runs.find(|run| !run.is_empty()).cloned().unwrap_or_default();

    let credentials = if loads.is_empty() {
        remembered.to_vec()
    } else {
        loads.keys().copied().map(str::to_owned).collect()
    };

    // A running unit that has loaded nothing is about to, or no longer uses Coffer.
    let expected: &[String] =
        if loads.is_empty() && unit.condition.is_alive() { &[] } else { &credentials };
    let mount = describe_mount(inner, &volume, &loads, expected);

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
        credentials,
        probe: None,
        has_reloaded: false,
        is_run_inherited: false,
    })
}

/// Describes which versions a unit has from its `loads`, and which it would get by loading the
/// `expected` credentials now.
fn describe_mount(
    inner: &Inner,
    volume: &str,
    loads: &BTreeMap<&str, &Record>,
    expected: &[String],
) -> Mount {
    let held: BTreeSet<_> = loads.values().flat_map(|load| &load.held).copied().collect();
    let mut opened = held.clone();
    opened.extend(loads.values().flat_map(|load| load.opened.versions(&BTreeSet::new())));

    // The unit cannot start if any of its credentials is missing.
    let next: Option<Vec<_>> =
        expected.iter().map(|credential| next_versions(inner, volume, credential)).collect();
    let has_old_variables = loads.get(CREDENTIAL).is_some_and(|load| {
        next_versions(inner, volume, CREDENTIAL).is_some_and(|next| next != load.held)
    });

    Mount {
        held: Vec::from_iter(held),
        next: next.map(|lists| Vec::from_iter(BTreeSet::from_iter(lists.concat()))),
        opened: Vec::from_iter(opened),
        has_old_variables,
        ..Mount::default()
    }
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
