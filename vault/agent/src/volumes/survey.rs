//! Asks the Docker Engine and systemd which containers and units are using volumes, and keeps the
//! ledger up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_core::limits::ENGINE_RESPONSE_TIMEOUT;
use coffer_core::service::volume::{Consumer, HolderKind, OnRotation};
use coffer_os::error_chain::chain;
use coffer_runner::{InspectedContainer, VolumeUser};
use tokio::time::timeout;

use super::ledger::{Ledger, Record};
use super::units::{self, Unit};
use super::{Inner, Volumes};

/// The last known state of the containers and systemd units that use volumes.
#[derive(Default)]
pub(super) struct Survey {
    /// The containers with volumes, running or not, by ID.
    pub containers: BTreeMap<String, VolumeUser>,
    /// Details of the running containers that opted in to a signal or a restart on rotation.
    pub inspected: BTreeMap<String, InspectedContainer>,
    pub units: BTreeMap<String, Unit>,
    /// The error from the latest query to the engine or to systemd, if it failed.
    pub engine_error: Option<String>,
    pub systemd_error: Option<String>,
}

/// A container or systemd unit that uses a volume, with the details needed to signal or restart it.
#[derive(Clone)]
pub(super) struct TrackedConsumer {
    pub volume: String,
    /// The ID of the container, or the name of the unit.
    pub id: String,
    pub consumer: Consumer,
    /// Whether the consumer is running and would get different versions if it started now.
    pub is_outdated: bool,
    /// The container's start time or the unit's invocation ID, which identifies the current run.
    /// Empty unless the consumer is up and healthy.
    pub healthy_run: String,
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
        let users = volumes.containers().await.map_err(|error| chain(&error))?;
        let mut inspected = BTreeMap::new();
        for user in users.iter().filter(|user| user.is_alive()) {
            if user.has_bad_label()
                && !self.containers.get(&user.id).is_some_and(VolumeUser::is_alive)
            {
                tracing::warn!(
                    container = user.name,
                    "ignoring the label coffer.on-rotation: expected 'restart' or a signal"
                );
            }
            if user.on_rotation() != OnRotation::Nothing {
                let details = volumes.engine.inspect(&user.id).await;
                inspected.extend(details.ok().map(|details| (user.id.clone(), details)));
            }
        }
        self.containers = users.into_iter().map(|user| (user.id.clone(), user)).collect();
        self.inspected = inspected;
        let ledger = &mut volumes.inner.lock().ledger;
        let live_users = self.containers.values().filter(|user| user.is_alive());
        let mounts =
            live_users.flat_map(|user| user.volumes.iter().map(move |volume| (user, volume)));
        let records = mounts.map(|(user, volume)| {
            let key = (user.id.clone(), volume.clone());
            let record = self.build_record(user, &key, ledger);
            (key, record)
        });
        ledger.containers = records.collect();
        Ok(())
    }

    /// Builds a container's ledger entry. If the container opted in to an action on rotation, it is
    /// assumed to use the versions it started with until it is signaled or restarted.
    fn build_record(&self, user: &VolumeUser, key: &(String, String), ledger: &Ledger) -> Record {
        let name = user.name.clone();
        let existing = ledger.containers.get(key);
        let Some(details) = self.inspected.get(&user.id) else {
            return Record { name, ..existing.cloned().unwrap_or_default() };
        };
        let versions_at_start = || {
            ledger
                .shown
                .get(&key.1)
                .map(|versions| versions.at(super::containers::started_secs(details)).to_vec())
        };
        let held = existing
            .filter(|existing| existing.note == details.state.started_at)
            .map(|existing| existing.held.clone());
        Record {
            name,
            held: held.or_else(versions_at_start).unwrap_or_default(),
            note: details.state.started_at.clone(),
        }
    }

    async fn refresh_units(&mut self, volumes: &Volumes) -> Result<(), String> {
        let (names, loads_before) = {
            let inner = volumes.inner.lock();
            let names: BTreeSet<String> =
                inner.ledger.loads.keys().map(|(unit, _)| unit.clone()).collect();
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
            !unit.is_stopped && load.note == unit.invocation
        });
        let loaded_units: BTreeSet<&String> =
            inner.ledger.loads.keys().map(|(unit, _)| unit).collect();
        inner.loads_counted.retain(|unit, _| loaded_units.contains(unit));
        inner.ledger.starts.retain(|unit, _| loaded_units.contains(unit));
        Ok(())
    }

    /// Returns all consumers listed in the ledger.
    pub(super) fn consumers(&self, inner: &Inner) -> Vec<TrackedConsumer> {
        let containers = inner.ledger.containers.iter();
        let mut consumers: Vec<_> =
            containers.map(|(key, record)| self.container(key, record, inner)).collect();
        for ((name, credential), load) in &inner.ledger.loads {
            if consumers.last().is_none_or(|last| last.id != *name) {
                consumers.push(self.unit(name, &load.name));
            }
            let Some(tracked) = consumers.last_mut() else { continue };
            tracked.consumer.held.extend(&load.held);
            tracked.consumer.held.sort_unstable();
            tracked.consumer.held.dedup();
            // A unit is outdated only if its credential still exists, because it could not start
            // again without the credential.
            let next = inner.source(&load.name).and_then(|source| source.credential(credential));
            tracked.is_outdated |=
                !tracked.healthy_run.is_empty() && next.is_some_and(|(_, held)| held != load.held);
        }
        consumers
    }

    fn container(
        &self,
        (id, volume): &(String, String),
        record: &Record,
        inner: &Inner,
    ) -> TrackedConsumer {
        let current = inner.ledger.shown.get(volume).map_or(&[][..], |versions| &versions.now);
        let user = self.containers.get(id);
        let details = self.inspected.get(id);
        let has_opted_in = !record.note.is_empty();
        let held = if has_opted_in { record.held.clone() } else { current.to_vec() };
        let is_running = user.is_some_and(|user| user.state == "running");
        let healthy = details.filter(|details| details.health() == "healthy");
        let on_rotation = user.map_or(OnRotation::Nothing, VolumeUser::on_rotation);
        TrackedConsumer {
            volume: volume.clone(),
            id: id.clone(),
            is_outdated: is_running && !current.is_empty() && held != current,
            healthy_run: healthy
                .map(|details| details.state.started_at.clone())
                .unwrap_or_default(),
            consumer: Consumer {
                kind: HolderKind::Container,
                name: record.name.clone(),
                held,
                on_rotation,
            },
        }
    }

    fn unit(&self, name: &str, volume: &str) -> TrackedConsumer {
        let unit = self.units.get(name).cloned().unwrap_or_default();
        let on_rotation =
            if unit.wants_restart { OnRotation::Restart } else { OnRotation::Nothing };
        TrackedConsumer {
            volume: volume.to_owned(),
            id: name.to_owned(),
            consumer: Consumer {
                kind: HolderKind::Unit,
                name: name.to_owned(),
                held: Vec::new(),
                on_rotation,
            },
            is_outdated: false,
            healthy_run: if unit.is_active { unit.invocation } else { String::new() },
        }
    }
}
