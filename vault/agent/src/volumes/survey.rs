//! Asks the Docker Engine and systemd which containers and units are using volumes, and keeps the
//! ledger up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_core::environment::CREDENTIAL;
use coffer_core::limits::ENGINE_RESPONSE_TIMEOUT;
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{HolderKind, OnRotation, ReportedHolder, swarm_slot};
use coffer_os::error_chain::chain;
use coffer_runner::{ContainerHolder, InspectedContainer};
use tokio::time::timeout;

use super::ledger::{Ledger, Record};
use super::observer::{self, mounts_of};
use super::reads::{Read, Reader};
use super::trial::Condition;
use super::units::{self, Unit};
use super::{Inner, Source, Volumes, containers};

/// The last known state of the containers and systemd units that use volumes.
#[derive(Default)]
pub(super) struct Survey {
    /// The containers with volumes, running or not, by ID.
    pub containers: BTreeMap<String, ContainerHolder>,
    /// Details of the containers that are running, may be starting, or are on trial.
    pub inspected: BTreeMap<String, InspectedContainer>,
    /// The init process of each running container that this daemon can see.
    inits: BTreeMap<String, u32>,
    /// Whether this daemon has ever seen one, and so shares the engine's PID namespace.
    pub sees_processes: bool,
    /// The number of mounts before the last survey of the containers.
    mounts: u64,
    pub units: BTreeMap<String, Unit>,
    /// The error from the latest query to the engine or to systemd, if it failed.
    pub engine_error: Option<String>,
    pub systemd_error: Option<String>,
}

/// A container or systemd unit that uses a volume, with the details needed to signal or restart it.
#[derive(Clone)]
pub(super) struct TrackedHolder {
    pub volume: String,
    /// The ID of the container, or the name of the unit.
    pub id: String,
    pub holder: ReportedHolder,
    /// Whether the holder is running and would get different versions if it started now.
    pub is_outdated: bool,
    /// The container's start time or the unit's invocation ID, which identifies the current run.
    pub run: String,
    pub condition: Condition,
    /// How often its own restart policy has restarted it.
    pub restarts: u64,
    /// The versions that the current run started with, if they are known.
    pub started_with: Vec<HeldVersion>,
    /// When its latest health check started, and whether it passed.
    pub probe: Option<(String, bool)>,
    pub is_removed_on_exit: bool,
}

impl TrackedHolder {
    pub(super) fn absent(volume: &str, holder: ReportedHolder) -> Self {
        Self {
            volume: volume.to_owned(),
            id: holder.name.clone(),
            holder,
            is_outdated: false,
            run: String::new(),
            condition: Condition::Stopped,
            restarts: 0,
            started_with: Vec::new(),
            probe: None,
            is_removed_on_exit: false,
        }
    }

    /// Returns the key of its trial, which stays the same when a container is created again.
    pub(super) fn key(&self) -> (String, String) {
        (self.volume.clone(), identity(self.holder.kind, &self.holder.name))
    }
}

fn identity(kind: HolderKind, name: &str) -> String {
    format!("{kind} {}", swarm_slot(name).unwrap_or(name))
}

/// Returns whether a container is running, or its restart policy is about to run it again.
fn is_holder(user: &ContainerHolder) -> bool {
    user.is_alive() || user.state == "restarting"
}

impl Survey {
    pub(super) async fn refresh(&mut self, volumes: &Arc<Volumes>) {
        if volumes.serves_docker() || !volumes.names().is_empty() {
            let result = timeout(ENGINE_RESPONSE_TIMEOUT, self.refresh_containers(volumes)).await;
            let error = result.unwrap_or_else(|_| Err("timed out".to_owned())).err();
            self.engine_error = error.map(|error| format!("cannot query Docker: {error}"));
        }
        let needs_driver = !volumes.serves_docker() && !self.containers.is_empty();
        volumes.inner.lock().needs_driver = needs_driver;
        self.systemd_error = self.refresh_units(volumes).await.err();
    }

    async fn refresh_containers(&mut self, volumes: &Volumes) -> Result<(), String> {
        observer::catch_up(volumes);
        let reads = volumes.reads.lock().waiting();
        self.note_reloads(&mut volumes.inner.lock(), &reads);
        let mounts = volumes.inner.lock().mounts;
        let on_trial: BTreeSet<_> =
            volumes.inner.lock().ledger.trials.keys().map(|(_, name)| name.clone()).collect();
        let launched: Vec<_> = volumes.inner.lock().ledger.launches.keys().cloned().collect();
        let mut users = volumes.containers().await.map_err(|error| chain(&error))?;
        let mut inspected = BTreeMap::new();
        for user in &mut users {
            if user.has_bad_label() && !self.containers.contains_key(&user.id) {
                tracing::warn!(
                    container = user.name,
                    "ignoring the label coffer.on-rotation: expected 'restart' or a signal"
                );
            }
            // After a mount, a program may be running although its container is still listed as
            // created or exited. An inspection waits until its start is complete.
            let is_needed = is_holder(user)
                || mounts != self.mounts
                || on_trial.contains(&identity(HolderKind::Container, &user.name));
            if is_needed && let Ok(details) = volumes.engine.inspect(&user.id).await {
                user.state.clone_from(&details.state.status);
                inspected.insert(user.id.clone(), details);
            }
        }
        self.mounts = mounts;
        self.containers = users.into_iter().map(|user| (user.id.clone(), user)).collect();
        for removed in launched.iter().filter(|(id, _)| !self.containers.contains_key(id)) {
            volumes.inner.lock().ledger.launches.remove(removed);
        }
        self.inits = inspected
            .iter()
            .filter_map(|(id, details)| Some((id.clone(), containers::init_pid(details)?)))
            .collect();
        self.sees_processes |= !self.inits.is_empty();
        self.inspected = inspected;
        self.update_ledger(volumes, &reads);
        volumes.reads.lock().finish(&reads, self.inits.values().copied().collect());
        Ok(())
    }

    /// Puts the containers that have reopened a changed file on trial. This uses the previous
    /// survey, because the new version may have crashed them already.
    fn note_reloads(&self, inner: &mut Inner, reads: &[Read]) {
        let by_init: BTreeMap<_, _> = self.inits.iter().map(|(id, pid)| (*pid, id)).collect();
        for read in reads {
            if let Reader::Lineage(pids) = &read.reader
                && let Some(&id) = pids.iter().find_map(|pid| by_init.get(pid))
                && let Some(record) =
                    inner.ledger.containers.get(&(id.clone(), read.volume.clone()))
                && record.opened.has_other(&read.file)
            {
                let tracked = self.container(id, &read.volume, record, inner);
                let versions = inner.visible_versions(&read.volume);
                inner.ledger.trials.entry(tracked.key()).or_default().reload(&tracked, versions);
            }
        }
    }

    fn update_ledger(&self, volumes: &Volumes, reads: &[Read]) {
        let by_init: BTreeMap<_, _> = self.inits.iter().map(|(id, pid)| (*pid, id)).collect();
        let has_unidentified = reads.iter().any(|read| matches!(read.reader, Reader::Mount(_)));
        let by_mount: BTreeMap<_, _> = by_init
            .iter()
            .filter(|_| has_unidentified)
            .flat_map(|(pid, id)| mounts_of((*pid).into()).into_iter().map(|mount| (mount, *id)))
            .collect();
        let Inner { ledger, gaps, .. } = &mut *volumes.inner.lock();
        let gaps = std::mem::take(gaps);
        let users = self.containers.values().filter(|user| is_holder(user));
        let mounts = users.flat_map(|user| user.volumes.iter().map(move |volume| (user, volume)));
        let records = mounts.map(|(user, volume)| {
            let key = (user.id.clone(), volume.clone());
            let mut record = self.build_record(user, &key, ledger);
            let started_secs = self.inspected.get(&user.id).map_or(0, containers::started_secs);
            if let Some((_, files)) =
                gaps.get(volume).filter(|(end_secs, _)| started_secs <= *end_secs)
                && !ledger.launches.contains_key(&key)
            {
                record.opened.assume(files);
            }
            (key, record)
        });
        ledger.containers = records.collect();
        for read in reads {
            let id = match &read.reader {
                Reader::Lineage(pids) => pids.iter().find_map(|pid| by_init.get(pid)),
                Reader::Mount(mount) => by_mount.get(mount),
            };
            let key = id.map(|id| ((*id).clone(), read.volume.clone()));
            let Some(record) = key.and_then(|key| ledger.containers.get_mut(&key)) else {
                continue;
            };
            match read.reader {
                Reader::Lineage(_) => record.opened.record(&read.file),
                Reader::Mount(_) => record.opened.record_unidentified(&read.file),
            }
        }
    }

    /// Builds a container's ledger entry, which starts afresh with each run.
    fn build_record(
        &self,
        user: &ContainerHolder,
        key: &(String, String),
        ledger: &Ledger,
    ) -> Record {
        let existing = ledger.containers.get(key).cloned().unwrap_or_default();
        let record = match self.inspected.get(&user.id) {
            Some(details) if existing.note != details.state.started_at => Record {
                held: versions_at_start(ledger, &key.1, details),
                note: details.state.started_at.clone(),
                ..Record::default()
            },
            _ => existing,
        };
        let has_opted_in = user.on_rotation() != OnRotation::Nothing && !record.note.is_empty();
        Record { name: user.name.clone(), has_opted_in, ..record }
    }

    async fn refresh_units(&mut self, volumes: &Volumes) -> Result<(), String> {
        let (names, loads_before) = {
            let inner = volumes.inner.lock();
            let on_trial =
                inner.ledger.trials.keys().filter_map(|(_, name)| name.strip_prefix("unit "));
            let loaded = inner.ledger.loads.keys().map(|(unit, _)| unit.as_str());
            let names: BTreeSet<_> = loaded.chain(on_trial).map(str::to_owned).collect();
            (names, inner.loads_counted.clone())
        };
        if names.is_empty() {
            return Ok(());
        }
        self.units = units::show(names.into_iter().collect()).await?;
        let inner = &mut *volumes.inner.lock();
        inner.ledger.loads.retain(|(name, _), load| {
            // The response from systemd may predate a load that happened in the meantime.
            let is_unchanged = inner.loads_counted.get(name) == loads_before.get(name);
            let Some(unit) = self.units.get(name).filter(|_| is_unchanged) else { return true };
            if load.note.is_empty() {
                load.note.clone_from(&unit.invocation);
            }
            unit.condition == Condition::Looping || !unit.is_stopped && load.note == unit.invocation
        });
        let loaded_units: BTreeSet<&String> =
            inner.ledger.loads.keys().map(|(unit, _)| unit).collect();
        inner.loads_counted.retain(|unit, _| loaded_units.contains(unit));
        inner.ledger.starts.retain(|unit, _| loaded_units.contains(unit));
        Ok(())
    }

    /// Returns all holders listed in the ledger.
    pub(super) fn holders(&self, inner: &Inner) -> Vec<TrackedHolder> {
        let containers = inner.ledger.containers.iter();
        let mut holders: Vec<_> = containers
            .map(|((id, volume), record)| self.container(id, volume, record, inner))
            .collect();
        for ((name, credential), load) in &inner.ledger.loads {
            if holders.last().is_none_or(|last| last.id != *name) {
                holders.push(self.unit(name, &load.name));
            }
            let Some(tracked) = holders.last_mut() else { continue };
            let ReportedHolder { held, opened, .. } = &mut tracked.holder;
            opened.extend(load.opened.versions(&BTreeSet::new()));
            for versions in [held, opened, &mut tracked.started_with] {
                versions.extend(&load.held);
                versions.sort_unstable();
                versions.dedup();
            }
            // A unit is outdated only if its credential still exists, because it could not start
            // again without the credential.
            let next = inner.source(&load.name).and_then(|source| {
                let variables = (credential == CREDENTIAL).then(|| source.variable_versions());
                variables.flatten().or_else(|| Some(source.credential(credential)?.1))
            });
            let has_changed = next.is_some_and(|held| held != load.held);
            tracked.is_outdated |= has_changed && tracked.condition == Condition::Up;
            tracked.holder.has_old_variables |= has_changed && credential == CREDENTIAL;
        }
        holders
    }

    /// Describes a holder that is on trial, but not in the ledger because it is not running.
    pub(super) fn stopped(
        &self,
        (volume, name): &(String, String),
        inner: &Inner,
    ) -> TrackedHolder {
        if let Some(unit) = name.strip_prefix("unit ") {
            return self.unit(unit, volume);
        }
        let matching = self.containers.values().filter(|user| {
            user.volumes.contains(volume) && identity(HolderKind::Container, &user.name) == *name
        });
        let newest =
            matching.max_by_key(|user| self.inspected.get(&user.id).map(containers::started_secs));
        let Some(user) = newest else {
            // It may be about to be created again, so it still holds back the others.
            let name = name.trim_start_matches("container ");
            return TrackedHolder::absent(
                volume,
                ReportedHolder::new(HolderKind::Container, name, Vec::new(), OnRotation::Restart),
            );
        };
        self.container(
            &user.id,
            volume,
            &Record { name: user.name.clone(), ..Record::default() },
            inner,
        )
    }

    fn container(&self, id: &str, volume: &str, record: &Record, inner: &Inner) -> TrackedHolder {
        let current = inner.ledger.shown.get(volume).map_or(&[][..], |versions| &versions.now);
        let user = self.containers.get(id);
        let details = self.inspected.get(id);
        let held = if record.has_opted_in { record.held.clone() } else { current.to_vec() };
        let is_running = user.is_some_and(|user| user.state == "running");
        let on_rotation = user.map_or(OnRotation::Nothing, ContainerHolder::on_rotation);
        // A paused container gets its signal when it resumes.
        let is_signal_queued = on_rotation == OnRotation::Signal && self.inits.contains_key(id);
        let has_assumptions = record.opened.has_assumptions();
        let source = inner.source(volume).filter(|_| has_assumptions).into_iter();
        let openable =
            source.flat_map(|source| source.file_set().track_all()).flat_map(|file| file.versions);
        let is_observed =
            inner.volumes.get(volume).is_some_and(|volume| volume.is_observed == Some(true))
                && self.inits.contains_key(id);
        let launch = inner.ledger.launches.get(&(id.to_owned(), volume.to_owned()));
        let mut opened = BTreeSet::from_iter(record.opened.versions(&openable.collect()));
        opened
            .extend(launch.into_iter().flat_map(|launch| launch.opened.versions(&BTreeSet::new())));
        let index = inner.source(volume).and_then(Source::index_version);
        let has_variables =
            launch.is_some() || details.is_some_and(InspectedContainer::has_own_init);
        let lacks_variables = !has_variables
            && index.is_some()
            && details.and(user).is_some_and(|user| !user.declines_variables());
        let at_start = launch.map_or(&record.held, |launch| &launch.held);
        let has_old_variables = has_variables
            && index.is_some_and(|index| !at_start.is_empty() && !at_start.contains(&index));
        TrackedHolder {
            volume: volume.to_owned(),
            id: id.to_owned(),
            is_outdated: (is_running || is_signal_queued) && !current.is_empty() && held != current,
            run: details.map(|details| details.state.started_at.clone()).unwrap_or_default(),
            condition: user.zip(details).map_or(Condition::Changing, |(user, details)| {
                containers::condition(user, details)
            }),
            probe: details.filter(|_| is_running).and_then(InspectedContainer::last_probe),
            is_removed_on_exit: details.is_some_and(InspectedContainer::is_removed_on_exit),
            restarts: details.map_or(0, |details| details.restart_count),
            started_with: details
                .map(|details| versions_at_start(&inner.ledger, volume, details))
                .unwrap_or_default(),
            holder: ReportedHolder {
                opened: Vec::from_iter(opened),
                lacks_variables,
                has_old_variables,
                is_unobserved: has_assumptions || !is_observed,
                is_delivery_only: user.is_some_and(ContainerHolder::is_delivery_only),
                ..ReportedHolder::new(HolderKind::Container, &record.name, held, on_rotation)
            },
        }
    }

    fn unit(&self, name: &str, volume: &str) -> TrackedHolder {
        let unit = self.units.get(name).cloned().unwrap_or_default();
        let on_rotation =
            if unit.wants_restart { OnRotation::Restart } else { OnRotation::Nothing };
        let holder = ReportedHolder {
            is_delivery_only: unit.is_delivery_only,
            ..ReportedHolder::new(HolderKind::Unit, name, Vec::new(), on_rotation)
        };
        TrackedHolder {
            run: unit.invocation,
            condition: unit.condition,
            restarts: unit.restarts,
            ..TrackedHolder::absent(volume, holder)
        }
    }
}

fn versions_at_start(
    ledger: &Ledger,
    volume: &str,
    container: &InspectedContainer,
) -> Vec<HeldVersion> {
    if let Some(launch) = ledger.launches.get(&(container.id.clone(), volume.to_owned())) {
        return launch.held.clone();
    }
    let started_secs = containers::started_secs(container);
    ledger.shown.get(volume).map(|versions| versions.at(started_secs).to_vec()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacements_of_a_swarm_container_share_its_slot() {
        assert_eq!(
            identity(HolderKind::Container, "web.1.0k3v9a7zq1x8m2c5b4n6d0f1g"),
            "container web.1"
        );
        assert_eq!(identity(HolderKind::Unit, "shop.service"), "unit shop.service");
    }
}
