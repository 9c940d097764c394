//! The part of a survey that concerns containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use coffer_core::restarts::{Mount, Observation, Restarts, Settings, Survey, holder_key};
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{HolderKind, OnRotation};
use coffer_os::clock;
use coffer_runner::{ContainerHolder, EngineKind, InspectedContainer};
use tokio::time::timeout;

use super::{Surveyor, owned};
use crate::volumes::containers::{self, label_settings};
use crate::volumes::engines::query_error;
use crate::volumes::ledger::{Ledger, Record};
use crate::volumes::observer::{self, mounts_of};
use crate::volumes::reads::{Read, Reader};
use crate::volumes::units::Unit;
use crate::volumes::{Inner, Source, Volumes};

/// A container that still runs this long after it was told to stop has ignored the signal.
const STOP_TIME_MAX: Duration = Duration::from_mins(5);
/// The engine answers at once, unless this daemon's clock is ahead of its own.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether a container is running, or its restart policy is about to run it again.
fn has_process(container: &ContainerHolder) -> bool {
    container.is_alive() || container.state == "restarting"
}

fn key_of(container: &ContainerHolder) -> String {
    holder_key(HolderKind::Container, &container.name)
}

fn has_opted_in(container: &ContainerHolder) -> bool {
    label_settings(&container.labels).on_rotation != OnRotation::Nothing
}

impl Surveyor {
    /// Queries the engine, and adds its containers to the survey.
    pub(super) async fn refresh(
        &mut self,
        volumes: &Volumes,
        restarts: &Restarts,
        survey: &mut Survey,
    ) -> Result<(), String> {
        // Collect the opens first, so that the engine's answer covers their containers.
        observer::catch_up(volumes);
        let reads = volumes.reads.lock().waiting();
        self.note_reloads(&volumes.inner.lock(), &reads);

        // Note these before asking the engine, because its answer cannot cover any later ones.
        let mount_count = volumes.mounts.load(Relaxed);
        let launched: Vec<_> = volumes.inner.lock().ledger.launches.keys().cloned().collect();
        let units = self.query_containers(volumes, restarts, mount_count, survey).await?;

        // Update the ledger. A launch that was recorded during the queries is kept, because its
        // container may be too new to be listed.
        for removed in launched.iter().filter(|(id, _)| !self.containers.contains_key(id)) {
            volumes.inner.lock().ledger.launches.remove(removed);
        }
        self.update_ledger(volumes, &reads);
        volumes.reads.lock().finish(&reads, self.inits.values().copied().collect());

        // The observations are built from the ledger, so they come last.
        let inner = volumes.inner.lock();
        survey.holders.extend(self.observations(&inner));
        self.apply_units(&units, restarts, &inner, &mut survey.holders);
        self.reloaded.clear();
        Ok(())
    }

    /// Replaces what is known about the containers, and returns the units that may own some of
    /// them. `mount_count` is the number of mount requests so far.
    async fn query_containers(
        &mut self,
        volumes: &Volumes,
        restarts: &Restarts,
        mount_count: u64,
        survey: &mut Survey,
    ) -> Result<BTreeMap<String, Unit>, String> {
        let active_holders = restarts.holders().filter(|(_, is_active)| *is_active);
        let active: BTreeSet<_> = active_holders.map(|(seen, _)| &seen.key).collect();
        let mut listed = volumes.containers().await?;
        let inspected = self.inspect_changed(volumes, &mut listed, mount_count, &active).await?;

        // Ask after the inspections, because a request to stop precedes the exit that it explains.
        if !active.is_empty() || listed.iter().any(has_opted_in) {
            self.fetch_stop_requests(volumes, &listed).await;
        }
        let units = owned::find_owners(&mut listed, &inspected, restarts).await?;

        // Every query that can fail has succeeded, so the results can replace the previous ones.
        self.mounts = mount_count;
        self.inspected.extend(inspected);
        self.remember(listed, survey);
        self.inspect_images(volumes).await;
        Ok(units)
    }

    /// Inspects the containers that may have changed since the last survey, and corrects their
    /// listed states. `mount_count` is the number of mount requests so far. `active` has the keys
    /// of the holders that are inspected even if they have no process.
    async fn inspect_changed(
        &self,
        volumes: &Volumes,
        listed: &mut [ContainerHolder],
        mount_count: u64,
        active: &BTreeSet<&String>,
    ) -> Result<BTreeMap<String, InspectedContainer>, String> {
        // After a mount, a program may be running although its container is still listed as created
        // or exited. An inspection waits until its start is complete.
        let may_have_started = mount_count != self.mounts || self.engine_error.is_some();

        let mut inspected = BTreeMap::new();
        for container in listed {
            let previous = self.inspected.get(&container.id);
            let is_idle = !has_process(container) && !active.contains(&key_of(container));
            let has_same_state = previous.is_some_and(|old| old.state.status == container.state);
            if is_idle && has_same_state && !may_have_started {
                continue;
            }

            match volumes.engine(container.engine).inspect(&container.id).await {
                Ok(details) => {
                    container.state.clone_from(&details.state.status);
                    inspected.insert(container.id.clone(), details);
                }
                // A container that is gone, or on its way out, must not fail the whole survey.
                Err(error) if error.is_not_found() => "removing".clone_into(&mut container.state),
                Err(_) if ["removing", "dead"].contains(&container.state.as_str()) => {}
                Err(error) => return Err(query_error(container.engine, &error)),
            }
        }
        Ok(inspected)
    }

    /// Learns from Docker's events which containers were told to stop, if Docker answers in time.
    async fn fetch_stop_requests(&mut self, volumes: &Volumes, listed: &[ContainerHolder]) {
        let readable = listed.iter().filter(|container| {
            container.engine == EngineKind::Docker && !container.has_oversized_labels()
        });
        let ids: Vec<_> = readable.map(|container| container.id.as_str()).collect();

        let query = volumes.docker.stop_requests(&ids, clock::now());
        if let Ok(Ok(requests)) = timeout(EVENTS_TIMEOUT, query).await {
            self.stop_requests.extend(requests);
        }
    }

    /// Replaces the list of containers, and forgets those that are gone.
    fn remember(&mut self, listed: Vec<ContainerHolder>, survey: &mut Survey) {
        for (id, details) in &self.inspected {
            let killed_at = self.stop_requests.get(id).map(|request| request.at);
            if details.facts(killed_at, false).was_killed {
                survey.killed.insert(id.clone());
            }
        }

        let existing = listed.into_iter().filter(|container| container.state != "removing");
        self.containers = existing.map(|container| (container.id.clone(), container)).collect();
        self.inspected.retain(|id, _| self.containers.contains_key(id));
        self.stop_requests.retain(|id, _| self.containers.contains_key(id));

        self.inits = self
            .inspected
            .iter()
            .filter_map(|(id, details)| Some((id.clone(), containers::init_pid(details)?)))
            .collect();
        self.sees_processes |= !self.inits.is_empty();
    }

    /// Finds the variables that containers have only from their images. A volume is meant to
    /// override those.
    async fn inspect_images(&mut self, volumes: &Volumes) {
        let mut images = BTreeMap::new();
        for (id, container) in &self.containers {
            let inner = volumes.inner.lock();
            let mut sources = container.volumes.iter().filter_map(|volume| inner.source(volume));
            if sources.any(|source| source.index_version().is_some()) {
                let details = self.inspected.get(id);
                images.extend(details.map(|details| (details.image.clone(), container.engine)));
            }
        }

        self.image_variables.retain(|image, _| images.remove(image).is_some());
        for (image, engine) in images {
            if let Ok(variables) = volumes.engine(engine).image_variables(&image).await {
                self.image_variables.insert(image, variables);
            }
        }
    }

    /// Notes the containers that have reopened a changed file. This uses the previous survey,
    /// because the new version may have crashed them already.
    fn note_reloads(&mut self, inner: &Inner, reads: &[Read]) {
        let by_init: BTreeMap<_, _> = self.inits.iter().map(|(id, pid)| (*pid, id)).collect();
        for read in reads {
            if let Reader::Lineage(pids) = &read.reader
                && let Some(&id) = pids.iter().find_map(|pid| by_init.get(pid))
                && let Some(record) =
                    inner.ledger.containers.get(&(id.clone(), read.volume.clone()))
                && record.opened.has_other(&read.file)
            {
                self.reloaded.insert(id.clone());
            }
        }
    }

    /// Rebuilds the records of the running containers, and adds each read to its container's.
    fn update_ledger(&self, volumes: &Volumes, reads: &[Read]) {
        let by_init: BTreeMap<_, _> = self.inits.iter().map(|(id, pid)| (*pid, id)).collect();

        // Listing every container's mounts is only worth it if a read has to be identified by one.
        let mut by_mount = BTreeMap::new();
        if reads.iter().any(|read| matches!(read.reader, Reader::Mount(_))) {
            for (&pid, &id) in &by_init {
                by_mount.extend(mounts_of(pid.into()).into_iter().map(|mount| (mount, id)));
            }
        }

        let inner = &mut *volumes.inner.lock();
        self.rebuild_records(inner);

        for read in reads {
            let id = match &read.reader {
                Reader::Lineage(pids) => pids.iter().find_map(|pid| by_init.get(pid)),
                Reader::Mount(mount) => by_mount.get(mount),
            };
            let Some(&id) = id else { continue };
            let key = (id.clone(), read.volume.clone());
            let Some(record) = inner.ledger.containers.get_mut(&key) else { continue };

            // A mount identifies the container, but not whether the reader was its health check.
            match read.reader {
                Reader::Lineage(_) => record.opened.record(&read.file),
                Reader::Mount(_) => record.opened.record_unidentified(&read.file),
            }
        }
    }

    /// Replaces the ledger's containers with one record for each volume of each running container.
    fn rebuild_records(&self, Inner { ledger, opens, .. }: &mut Inner) {
        let gaps = std::mem::take(&mut opens.gaps);
        let running = self.containers.values().filter(|container| has_process(container));
        let mounts = running
            .flat_map(|container| container.volumes.iter().map(move |volume| (container, volume)));

        let mut records = BTreeMap::new();
        for (container, volume) in mounts {
            let key = (container.id.clone(), volume.clone());
            let mut record = self.build_record(container, &key, ledger);

            // A container that ran during a gap in observation may have opened any file. One whose
            // start time is unknown counts as having run then.
            let details = self.inspected.get(&container.id);
            let started_secs = details.map_or(0, |details| details.started_at().secs());
            if let Some((gap_end_secs, files)) = gaps.get(volume)
                && started_secs <= *gap_end_secs
                && !ledger.launches.contains_key(&key)
            {
                record.opened.assume(files);
            }
            records.insert(key, record);
        }
        ledger.containers = records;
    }

    /// Builds a container's ledger entry, which starts afresh with each run.
    fn build_record(
        &self,
        container: &ContainerHolder,
        key: &(String, String),
        ledger: &Ledger,
    ) -> Record {
        let existing = ledger.containers.get(key).cloned().unwrap_or_default();
        let record = match self.inspected.get(&container.id) {
            Some(details) if existing.note != details.state.started_at => Record {
                held: versions_of_container(ledger, &key.1, container, details),
                note: details.state.started_at.clone(),
                ..Record::default()
            },
            _ => existing,
        };

        let has_opted_in = has_opted_in(container) && !record.note.is_empty();
        Record { name: container.name.clone(), has_opted_in, ..record }
    }

    /// Describes the containers. Containers in the same Swarm slot share a key, which goes to the
    /// newest one that is running, or else to the newest one.
    fn observations(&self, inner: &Inner) -> Vec<Observation> {
        let inspected = self
            .containers
            .values()
            .filter_map(|container| Some((container, self.inspected.get(&container.id)?)));
        let mut ranked: Vec<_> = inspected.collect();
        ranked.sort_by_key(|(container, details)| (has_process(container), details.started_at()));
        ranked.reverse();

        let mut keys = BTreeSet::new();
        let mut observations = Vec::new();
        for (container, details) in ranked {
            let mut seen = self.observation(container, details, inner);
            let is_superseded = !keys.insert(seen.key.clone());
            if is_superseded && !has_process(container) {
                continue;
            }

            // A container that Docker Swarm is replacing still holds its versions. Report it under
            // a key of its own, but never restart it.
            if is_superseded {
                seen.key = format!("{} {}", seen.kind, seen.name);
                seen.settings.on_rotation = OnRotation::Nothing;
            }
            observations.push(seen);
        }
        observations
    }

    /// Describes one container and its use of each of its volumes.
    fn observation(
        &self,
        container: &ContainerHolder,
        details: &InspectedContainer,
        inner: &Inner,
    ) -> Observation {
        // A request to stop no longer counts once the container has evidently ignored it.
        let stop_request = self.stop_requests.get(&container.id);
        let killed_at = stop_request.map(|request| request.at).filter(|time| {
            !container.is_alive() || clock::between(*time, clock::now()) < STOP_TIME_MAX
        });
        let facts = details.facts(killed_at, container.belongs_to_swarm());

        // A container that shares another's network refers to it by name or by a prefix of its ID.
        let network_owner = details.network_owner().and_then(|owner| {
            let mut others = self.containers.values();
            others.find(|other| other.name == owner || other.id.starts_with(owner))
        });
        let settings = Settings {
            image: details.image.clone(),
            has_health_check: !facts.health.is_empty(),
            has_restart_policy: facts.has_restart_policy(),
            is_removed_on_exit: details.is_removed_on_exit(),
            is_replaced: facts.belongs_to_swarm,
            network_owner: network_owner.map(key_of),
            ..label_settings(&container.labels)
        };

        let was_refused = facts.lacked_volume();
        let mounts = container.volumes.iter().map(|volume| {
            let mount = self.describe_mount(container, details, volume, inner);
            (volume.clone(), Mount { was_refused, ..mount })
        });
        Observation {
            key: key_of(container),
            kind: HolderKind::Container,
            name: container.name.clone(),
            id: container.id.clone(),
            run: details.state.started_at.clone(),
            condition: facts.condition(),
            restarts: details.restart_count,
            settings,
            mounts: mounts.collect(),
            credentials: Vec::new(),
            probe: details.last_probe().filter(|_| container.state == "running"),
            has_reloaded: self.reloaded.contains(&container.id),
            // Podman does not record who stopped a container, so it may have been Podman's own unit
            // at a shutdown.
            is_run_inherited: container.engine == EngineKind::Podman
                || stop_request.is_some_and(|request| request.is_of_inherited_run),
        }
    }

    /// Describes which of a volume's versions a container has, and which a restart would give it.
    fn describe_mount(
        &self,
        container: &ContainerHolder,
        details: &InspectedContainer,
        volume: &str,
        inner: &Inner,
    ) -> Mount {
        let key = (container.id.clone(), volume.to_owned());
        let launch = inner.ledger.launches.get(&key);
        let record = inner.ledger.containers.get(&key);
        let source = inner.source(volume);

        let held = match record {
            Some(record) => record.held.clone(),
            None => versions_of_container(&inner.ledger, volume, container, details),
        };
        if let Some(source) = source.filter(|source| source.tag.is_some()) {
            return source.placeholder_mount(details, launch, held);
        }

        // The runtime refuses to start a container whose volume no longer has its variables. That
        // includes one that started with placeholders, since the volume has no tag now.
        let variable_list = source.and_then(Source::index_version);
        let has_variables = variable_list.is_some();
        let has_lost_variables = container.is_alive()
            && launch.is_some_and(|launch| !has_variables || !launch.references.is_empty());
        let can_start = inner.has(volume) && !has_lost_variables;
        let next = if can_start { Some(inner.visible_versions(volume)) } else { None };

        // Only a running container has a record, and the rest describes its run.
        let team = source.map_or_default(|source| source.team.clone());
        let mut mount = Mount { held, next, team, ..Mount::default() };
        let Some(record) = record else { return mount };

        mount.opened = opened_versions(record, launch, source);
        mount.is_unobserved =
            record.opened.has_assumptions() || !self.observes_opens(container, volume, inner);

        let gets_variables = launch.is_some() || self.has_coffer_init(container, details);
        if !gets_variables {
            mount.lacks_variables =
                has_variables && !containers::declines_variables(&container.labels);
            return mount;
        }

        // The variables are old if the run did not begin with the current list of variables.
        let at_start = &launch.unwrap_or(record).held;
        mount.has_old_variables =
            variable_list.is_some_and(|list| !at_start.is_empty() && !at_start.contains(&list));
        if let Some((source, from_image)) = source.zip(self.image_variables.get(&details.image)) {
            (mount.overridden, mount.copied) = source.compare_with(details, from_image);
        }
        mount
    }

    /// Returns whether this daemon sees a container's opens of a volume's files.
    fn observes_opens(&self, container: &ContainerHolder, volume: &str, inner: &Inner) -> bool {
        let volume = inner.files.volumes.get(volume);
        let is_watched = volume.is_some_and(|volume| volume.is_observed == Some(true));
        is_watched && self.inits.contains_key(&container.id)
    }

    /// Returns whether a container starts through `coffer-init`. For Podman, that is assumed unless
    /// this daemon can see the container's init process.
    fn has_coffer_init(&self, container: &ContainerHolder, details: &InspectedContainer) -> bool {
        match container.engine {
            EngineKind::Docker => details.has_own_init(),
            EngineKind::Podman => {
                self.inits.get(&container.id).is_none_or(|pid| containers::has_podman_init(*pid))
            }
        }
    }

    pub(in crate::volumes) fn belongs_to_swarm(&self, id: &str) -> bool {
        self.containers.get(id).is_some_and(ContainerHolder::belongs_to_swarm)
    }

    pub(in crate::volumes) fn engine_of(&self, id: &str) -> Option<EngineKind> {
        self.containers.get(id).map(|container| container.engine)
    }

    /// Notes that a container's next run has the files that its volumes have now, or later ones.
    pub(in crate::volumes) fn expect_start(
        &self,
        volumes: &Volumes,
        restarts: &Restarts,
        key: &str,
        id: &str,
    ) {
        let mut holders = restarts.holders().map(|(seen, _)| seen);
        let holder = holders.find(|seen| seen.key == key && seen.kind == HolderKind::Container);
        let Some(holder) = holder else { return };

        // A unit removes its container when it stops.
        let run = self.inspected.get(id).map_or_default(|details| details.state.started_at.clone());

        let shown = &mut volumes.inner.lock().ledger.shown;
        for volume in holder.mounts.keys() {
            if let Some(versions) = shown.get_mut(volume) {
                versions.restarted.insert(key.to_owned(), run.clone());
            }
        }
    }

    /// Sends a container the signal that it has asked for. It then holds the present files.
    pub(in crate::volumes) async fn signal(
        &mut self,
        volumes: &Volumes,
        id: &str,
    ) -> Result<(), String> {
        let container = self.containers.get(id).ok_or("it is gone")?;
        let signal =
            containers::signal_of(&container.labels).ok_or("it has asked for no signal")?;

        let mut given = Vec::new();
        for volume in &container.volumes {
            given.push((
                (id.to_owned(), volume.clone()),
                volumes.inner.lock().visible_versions(volume),
            ));
        }
        containers::signal(volumes.engine(container.engine), id, signal, self.sees_processes)
            .await?;

        let records = &mut volumes.inner.lock().ledger.containers;
        for (key, versions) in given {
            if let Some(record) = records.get_mut(&key) {
                record.held = versions;
            }
        }
        self.reloaded.insert(id.to_owned());
        Ok(())
    }
}

/// Returns the versions that a container has opened, or has received as variables.
fn opened_versions(
    record: &Record,
    launch: Option<&Record>,
    source: Option<&Source>,
) -> Vec<HeldVersion> {
    // The current versions matter only for assumed opens, and are expensive to find.
    let mut current = BTreeSet::new();
    if let Some(source) = source
        && record.opened.has_assumptions()
    {
        current.extend(source.file_set().track_all().into_iter().flat_map(|file| file.versions));
    }

    let mut opened = BTreeSet::from_iter(record.opened.versions(&current));
    if let Some(launch) = launch {
        opened.extend(launch.opened.versions(&BTreeSet::new()));
    }
    Vec::from_iter(opened)
}

/// Returns the versions that a container's latest run began with.
fn versions_of_container(
    ledger: &Ledger,
    volume: &str,
    container: &ContainerHolder,
    details: &InspectedContainer,
) -> Vec<HeldVersion> {
    if let Some(launch) = ledger.launches.get(&(container.id.clone(), volume.to_owned())) {
        return launch.held.clone();
    }

    ledger.shown.get(volume).map_or_default(|versions| {
        let run = &details.state.started_at;
        versions.of_run(&key_of(container), run, details.started_at().secs()).to_vec()
    })
}
