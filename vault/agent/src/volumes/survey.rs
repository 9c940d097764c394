//! Asks the container engines and systemd about the containers and units that use volumes, keeps
//! the ledger up to date, and describes both as a [`Survey`].

mod containers;
mod owned;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use coffer_core::limits::ENGINE_RESPONSE_TIMEOUT;
use coffer_core::restarts::{Restarts, Survey};
use coffer_core::service::volume::HolderKind;
use coffer_runner::{ContainerHolder, EngineKind, InspectedContainer, StopRequest};
use tokio::time::timeout;

use super::{Inner, Volumes};

/// The state that is carried from one survey to the next.
#[derive(Default)]
pub(super) struct Surveyor {
    /// The containers with volumes, running or not, and their details, by ID.
    pub containers: BTreeMap<String, ContainerHolder>,
    inspected: BTreeMap<String, InspectedContainer>,
    /// The variables of each image whose containers get variables from a volume.
    image_variables: BTreeMap<String, Vec<String>>,
    /// When each container was last told to stop.
    stop_requests: BTreeMap<String, StopRequest>,
    /// The containers that have been signaled, or have reopened a changed file.
    reloaded: BTreeSet<String>,
    /// The init process of each running container that this daemon can see.
    inits: BTreeMap<String, u32>,
    /// Whether this daemon has ever seen one, and so shares the engine's PID namespace.
    sees_processes: bool,
    /// The keys of the containers that units own, and that this daemon has seen running.
    seen_running: BTreeSet<String>,
    /// The number of mounts before the last survey of the containers.
    mounts: u64,
    /// The error from the latest query to the engine or to systemd, if it failed and that matters.
    pub engine_error: Option<String>,
    pub systemd_error: Option<String>,
}

impl Surveyor {
    /// Describes the volumes and their holders. A failed query is noted in `engine_error` or
    /// `systemd_error`.
    pub(super) async fn survey(&mut self, volumes: &Volumes, restarts: &Restarts) -> Survey {
        // List the files first. The report can vouch only for these, because the queries below find
        // all opens of older ones.
        let mut survey = survey_files(&volumes.inner.lock());

        self.engine_error = self.survey_engine(volumes, restarts, &mut survey).await.err();
        let mut engines = self.containers.values().map(|container| container.engine);
        let needs_driver =
            !volumes.serves_docker() && engines.any(|engine| engine == EngineKind::Docker);
        volumes.needs_driver.store(needs_driver, Relaxed);

        // Without the driver, Docker could not start a container that Coffer has stopped.
        for holder in &mut survey.holders {
            let uses_docker = self.engine_of(&holder.id) == Some(EngineKind::Docker);
            for mount in holder.mounts.values_mut() {
                mount.lacks_driver = needs_driver && uses_docker;
            }
        }

        self.systemd_error = units::survey(volumes, restarts, &mut survey).await.err();
        if self.systemd_error.is_none() {
            survey.answering.insert(HolderKind::Unit);
        }
        survey
    }

    /// Adds the containers to the survey. A failed query is an error only if there is reason to
    /// believe that containers use the volumes.
    async fn survey_engine(
        &mut self,
        volumes: &Volumes,
        restarts: &Restarts,
        survey: &mut Survey,
    ) -> Result<(), String> {
        // With the driver off and no volumes left, there is no need to ask the engine.
        let is_serving = volumes.is_docker_expected() || volumes.serves_podman();
        if !is_serving && volumes.names(EngineKind::Docker).is_empty() {
            self.containers.clear();
            volumes.inner.lock().ledger.containers.clear();
            survey.answering.insert(HolderKind::Container);
            return Ok(());
        }

        let result = timeout(ENGINE_RESPONSE_TIMEOUT, self.refresh(volumes, restarts, survey))
            .await
            .unwrap_or_else(|_| Err("cannot query the container engine: timed out".to_owned()));

        // Turning the driver off is how an operator says that the engine is gone for good.
        let has_mounts = !survey.mounted.is_empty();
        let is_engine_retired = !is_serving && !has_mounts;
        if result.is_ok() || is_engine_retired {
            survey.answering.insert(HolderKind::Container);
        }

        // A host that only runs units may have no engine at all.
        let had_containers = restarts.holders().any(|(seen, _)| seen.kind == HolderKind::Container);
        let expects_engine = has_mounts || (had_containers && is_serving);
        if expects_engine { result } else { Ok(()) }
    }
}

/// Starts a survey with the versions that each volume shows, and the volumes that are mounted.
fn survey_files(inner: &Inner) -> Survey {
    let mut survey = Survey::default();
    for name in inner.names() {
        survey.shown.insert(name.clone(), inner.visible_versions(&name));
    }
    survey.mounted = inner.ledger.shown.keys().cloned().collect();
    survey.mounted.retain(|name| inner.files.volumes.contains_key(name));
    survey
}
