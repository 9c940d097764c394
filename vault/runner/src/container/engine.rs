//! A client for the local Docker Engine, or for Podman. It only sends requests and contains no
//! policy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use coffer_core::limits::ENGINE_RESPONSE_TIMEOUT;
use coffer_core::service::container_name::{ContainerName, Owner};
use coffer_core::service::{Keyword, Port, Protocol};
use coffer_core::time::Timestamp;
use coffer_http::unix::{JSON, LocalError, UnixClient, percent_encode_for_docker};
use coffer_http::{HttpError, next};
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::pruner::{OVERSIZED_LABEL, Pruner};
use super::replies::{
    Event, InspectedContainer, InspectedImage, ListedContainer, ListedPort, VolumeList,
};
use crate::limits::UNPACK_MAX;

const TAR: &str = "application/x-tar";
/// The labels that Docker uses on a task's container.
pub const NODE_LABEL: &str = "com.docker.swarm.node.id";
pub const TASK_LABEL: &str = "com.docker.swarm.task.id";
/// The delay before retrying a request.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How long a container may take to stop and start, including its own grace period.
const ACTION_TIMEOUT: Duration = Duration::from_mins(5);
/// The limits for reading the description of one or all containers, without its oversized parts.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_mins(1);
const DESCRIPTION_BYTES_MAX: usize = 256 << 20;
/// How long a mount waits for Podman to deny a volume. Podman itself waits only five seconds.
const DENIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The label that marks a container run by Docker Swarm.
const SWARM_SERVICE: &str = "com.docker.swarm.service.id";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineKind {
    Docker,
    Podman,
}

/// A container that uses volumes from a given driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerHolder {
    pub engine: EngineKind,
    pub id: String,
    /// A [`ContainerName`].
    pub name: String,
    pub volumes: Vec<String>,
    /// The state reported by the engine, such as `running` or `exited`.
    pub state: String,
    pub labels: BTreeMap<String, String>,
}

impl ContainerHolder {
    /// Returns whether the container has processes, which may hold secrets.
    pub fn is_alive(&self) -> bool {
        ["running", "paused"].contains(&self.state.as_str())
    }

    pub fn belongs_to_swarm(&self) -> bool {
        self.labels.contains_key(SWARM_SERVICE)
    }

    pub fn has_oversized_labels(&self) -> bool {
        self.labels.contains_key(OVERSIZED_LABEL)
    }
}

/// The latest request to stop a container.
#[derive(Clone, Copy, Debug)]
pub struct StopRequest {
    pub at: Timestamp,
    /// Whether the engine remembers no start before it, as when it stops what its predecessor left.
    pub is_of_inherited_run: bool,
}

/// A client for the Docker Engine's API.
#[derive(Debug, Clone)]
pub struct Engine {
    pub(super) local: UnixClient,
    kind: EngineKind,
}

impl Engine {
    pub fn at(socket: PathBuf) -> Self {
        Self { local: UnixClient::at(socket), kind: EngineKind::Docker }
    }

    /// Returns a client for Podman. It is only meant for the holders of volumes.
    pub fn podman_at(socket: PathBuf) -> Self {
        Self { local: UnixClient::at(socket), kind: EngineKind::Podman }
    }

    /// Returns the process that opened the engine's socket, which may be systemd. It sends no
    /// request, so it works while the engine is starting.
    pub async fn server_pid(&self) -> Result<Option<i32>, LocalError> {
        self.local.server_pid().await
    }

    /// Extracts a tar archive into a container. The archive is a string because it contains only
    /// names and headers.
    pub(super) async fn unpack(&self, container: &str, archive: String) -> Result<(), LocalError> {
        // Without `noOverwriteDirNonDir`, a symlink in the archive could replace a directory, along
        // with everything that is mounted below it.
        let path = format!("/containers/{container}/archive?path=/&noOverwriteDirNonDir=1");
        self.local.fetch(Method::PUT, &path, (TAR, archive), UNPACK_MAX).await.map(drop)
    }

    /// Checks that the engine responds promptly.
    pub async fn ping(&self) -> Result<(), LocalError> {
        let empty_body = (JSON, String::new());
        self.local.fetch(Method::GET, "/_ping", empty_body, ENGINE_RESPONSE_TIMEOUT).await.map(drop)
    }

    /// Sends a signal to a container's init process. A container that has exited cannot be
    /// signaled.
    pub async fn signal(&self, container: &str, signal: i32) -> Result<(), LocalError> {
        let path = format!("/containers/{container}/kill?signal={signal}");
        self.local.call(Method::POST, &path, None).await.map(drop)
    }

    /// Pulls an image. The engine reports progress as JSON lines, and stops after a line with an
    /// error.
    pub async fn pull(
        &self,
        repository: &str,
        tag: &str,
        registry: &str,
    ) -> Result<(), LocalError> {
        let repository = percent_encode_for_docker(repository);
        let tag = percent_encode_for_docker(tag);
        let path = format!("/images/create?fromImage={repository}&tag={tag}");
        let header = (!registry.is_empty()).then_some(("X-Registry-Auth", registry));
        let empty_body = (JSON, String::new());
        let mut response = self.local.open_with(Method::POST, &path, empty_body, header).await?;
        let mut line = Vec::new();
        while let Some(data) = next(&mut response).await? {
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                check_progress_line(&mut line)?;
            }
            line.truncate(crate::limits::SPEC_BYTES_MAX);
        }
        Ok(())
    }

    /// Asks the registry for an image's manifest, bypassing the engine's cache.
    pub async fn fetch_manifest(
        &self,
        repository: &str,
        tag: &str,
        registry: &str,
    ) -> Result<(), LocalError> {
        let path = format!("/distribution/{}/json", image_name(repository, tag));
        let header = (!registry.is_empty()).then_some(("X-Registry-Auth", registry));
        self.local.open_with(Method::GET, &path, (JSON, String::new()), header).await.map(drop)
    }

    /// Returns the ID of a local image, without the `sha256:` prefix.
    pub async fn image_id(
        &self,
        repository: &str,
        tag: &str,
    ) -> Result<Option<String>, LocalError> {
        let path = format!("/images/{}/json", image_name(repository, tag));
        let image = match self.local.call(Method::GET, &path, None).await {
            Err(error) if error.is_not_found() => return Ok(None),
            image => image?,
        };
        let id = image["Id"].as_str().and_then(|id| id.rsplit(':').next());
        Ok(Some(id.ok_or(LocalError::Missing("an image ID"))?.to_owned()))
    }

    /// Returns the host ports that a running container publishes.
    pub async fn ports(&self, container: &str) -> Result<Vec<Port>, LocalError> {
        let listed = self.list("", json!({"id": [container]})).await?.into_iter().next();
        let ports = listed.and_then(|container| container.ports).unwrap_or_default();
        Ok(ports.into_iter().filter_map(published_port).collect())
    }

    async fn list(
        &self,
        options: &str,
        filters: Value,
    ) -> Result<Vec<ListedContainer>, LocalError> {
        let path = format!(
            "/containers/json?{options}filters={}",
            percent_encode_for_docker(&filters.to_string())
        );
        Ok(self.describe::<Option<_>>(&path).await?.unwrap_or_default())
    }

    /// Reads a description of containers, whose images may have made parts of it arbitrarily large.
    async fn describe<T: DeserializeOwned>(&self, path: &str) -> Result<T, LocalError> {
        let result = timeout(DESCRIPTION_TIMEOUT, self.read_pruned(path)).await;
        let json = result.map_err(|_| LocalError::Timeout(DESCRIPTION_TIMEOUT))??;
        Ok(serde_json::from_slice(&json)?)
    }

    async fn read_pruned(&self, path: &str) -> Result<Vec<u8>, LocalError> {
        let mut response = self.local.open(Method::GET, path, (JSON, String::new())).await?;

        let mut pruner = Pruner::default();
        while let Some(data) = next(&mut response).await? {
            pruner.push(&data);
            if pruner.output.len() > DESCRIPTION_BYTES_MAX {
                return Err(HttpError::TooLarge(DESCRIPTION_BYTES_MAX).into());
            }
        }
        Ok(pruner.output)
    }

    /// Kills a container, and removes it with its anonymous volumes.
    pub async fn remove(&self, container: &str) -> Result<(), LocalError> {
        let path = format!("/containers/{container}?force=1&v=1");
        match self.local.call(Method::DELETE, &path, None).await {
            // Another client may already be removing it.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            removed => removed.map(drop),
        }
    }

    /// Returns the engine's description of a container.
    pub async fn inspect(&self, container: &str) -> Result<InspectedContainer, LocalError> {
        if self.kind == EngineKind::Docker {
            return self.describe(&format!("/containers/{container}/json")).await;
        }

        // Only Podman's own API says whether a container was stopped on request.
        let details = self.describe(&format!("/v4.0.0/libpod/containers/{container}/json")).await;
        details.map(InspectedContainer::translate_from_podman)
    }

    /// Returns whether Podman denies that it has a volume. The answer takes none of its locks.
    pub async fn lacks_volume(&self, name: &str) -> bool {
        let path = format!("/v4.0.0/libpod/volumes/{name}/exists");
        let result = self.local.fetch(Method::GET, &path, (JSON, String::new()), DENIAL_TIMEOUT);
        result.await.is_err_and(|error| error.is_not_found())
    }

    /// Returns the variables that an image sets, as `NAME=VALUE`.
    pub async fn image_variables(&self, id: &str) -> Result<Vec<String>, LocalError> {
        let image: InspectedImage = self.describe(&format!("/images/{id}/json")).await?;
        Ok(image.config.and_then(|config| config.env).unwrap_or_default())
    }

    /// Starts, stops or restarts a container, depending on `verb`, and waits until the engine has
    /// finished.
    pub async fn run_action(&self, container: &str, verb: &str) -> Result<(), LocalError> {
        let mut path = format!("/containers/{container}/{verb}");
        if self.kind == EngineKind::Podman && verb == "restart" {
            // Without a timeout, Podman kills the container at once.
            path = format!("{path}?t={}", self.inspect(container).await?.stop_timeout_secs());
        }

        match self.local.fetch(Method::POST, &path, (JSON, String::new()), ACTION_TIMEOUT).await {
            // The container is already in the requested state.
            Err(LocalError::Refused { status: StatusCode::NOT_MODIFIED, .. }) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns when these containers were last told to stop, as far as the engine remembers. It
    /// keeps a few hundred events, and none across a restart.
    pub async fn stop_requests(
        &self,
        containers: &[&str],
        now: Timestamp,
    ) -> Result<BTreeMap<String, StopRequest>, LocalError> {
        // Each event repeats its container's labels, so ask for no others. A short ID is enough.
        let ids: Vec<_> = containers.iter().map(|id| id.get(..12).unwrap_or(id)).collect();
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }

        // A stop begins with a `kill` event, but only if there is a process. `until` makes the
        // engine end its response instead of waiting for more events.
        let events = ["start", "kill", "stop"];
        let filters = json!({"type": ["container"], "event": events, "container": ids}).to_string();
        let path = format!(
            "/events?since=1&until={}.{:09}&filters={}",
            now.secs(),
            now.nanos() % 1_000_000_000,
            percent_encode_for_docker(&filters)
        );
        let empty_body = (JSON, String::new());
        let body =
            self.local.fetch(Method::GET, &path, empty_body, ENGINE_RESPONSE_TIMEOUT).await?;

        Ok(parse_stop_requests(&body))
    }

    /// Returns the names of a driver's volumes.
    pub async fn list_volumes(&self, driver: &str) -> Result<Vec<String>, LocalError> {
        let filters = json!({"driver": [driver]}).to_string();
        let path = format!("/volumes?filters={}", percent_encode_for_docker(&filters));
        let listing: VolumeList = self.local.call_as(Method::GET, &path, None).await?;
        Ok(listing.volumes.into_iter().flatten().map(|volume| volume.name).collect())
    }

    /// Returns the containers, running or not, that use any of these volumes through a driver.
    pub async fn list_holders(
        &self,
        driver: &str,
        names: &[String],
    ) -> Result<Vec<ContainerHolder>, LocalError> {
        let names = BTreeSet::from_iter(names);
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let containers = self.list("all=1&", json!({"volume": names})).await?;
        Ok(filter_holders(self.kind, containers, driver))
    }

    /// Removes a node's orphaned task containers.
    pub async fn sweep(
        &self,
        node_id: &str,
        is_active: impl Fn(&str) -> bool,
    ) -> Result<(), LocalError> {
        let filters = json!({"label": [format!("{NODE_LABEL}={node_id}")]});
        let mut outcome = Ok(());
        for ListedContainer { id, labels, .. } in self.list("all=1&", filters).await? {
            let task = labels
                .as_ref()
                .and_then(|labels| labels.get(TASK_LABEL))
                .map_or("", String::as_str);
            if !is_active(task) {
                tracing::warn!(task, "removing an orphaned container");
                // Keep going if one removal fails.
                outcome = self.remove(&id).await.and(outcome);
            }
        }
        outcome
    }
}

/// Converts a listed port, unless it is only exposed or has an unknown protocol.
fn published_port(port: ListedPort) -> Option<Port> {
    let protocol = Protocol::parse_word(&port.r#type)?;
    Some(Port { protocol, target: port.private_port, published: port.public_port?, is_mesh: false })
}

/// Selects the containers that use a driver's volumes.
pub fn filter_holders(
    engine: EngineKind,
    containers: Vec<ListedContainer>,
    driver: &str,
) -> Vec<ContainerHolder> {
    let owner = if engine == EngineKind::Podman { Owner::Podman } else { Owner::Docker };

    let mut holders = Vec::new();
    for ListedContainer { id, state, names, labels, mounts, .. } in containers {
        // A link from another container appears as a second name, prefixed with that container's
        // name.
        let mut names = names.iter().flatten().filter_map(|name| name.strip_prefix('/'));
        let Some(name) = names.find(|name| !name.contains('/')) else { continue };
        let name = ContainerName { owner, name }.to_string();

        let mounts = mounts.into_iter().flatten().filter(|mount| mount.driver == driver);
        let volumes: Vec<_> = mounts.map(|mount| mount.name).collect();
        if !volumes.is_empty() {
            let labels = labels.unwrap_or_default();
            holders.push(ContainerHolder { engine, id, name, volumes, state, labels });
        }
    }
    holders
}

/// Finds each container's latest request to stop in a stream of events, oldest first.
pub fn parse_stop_requests(body: &[u8]) -> BTreeMap<String, StopRequest> {
    /// `SIGHUP`, `SIGUSR1` and `SIGUSR2`, with which people ask for a reload.
    const RELOADS: [&str; 3] = ["1", "10", "12"];

    let mut started = BTreeSet::new();
    let mut requests = BTreeMap::new();
    let events = serde_json::Deserializer::from_slice(body).into_iter();
    for Event { action, actor, time_ns } in events.map_while(Result::ok) {
        let signal = actor.attributes.get("signal");
        let is_reload = signal.is_some_and(|signal| RELOADS.contains(&signal.as_str()));
        if action == "start" {
            started.insert(actor.id);
        } else if !is_reload {
            let at = Timestamp::from_nanos(time_ns);
            let is_of_inherited_run = !started.contains(&actor.id);
            requests.insert(actor.id, StopRequest { at, is_of_inherited_run });
        }
    }
    requests
}

/// Checks one line of an image pull's progress output, and fails if the line reports an error. A
/// complete line is cleared from the buffer, and an incomplete one is left there.
fn check_progress_line(line: &mut Vec<u8>) -> Result<(), LocalError> {
    if !line.ends_with(b"\n") {
        return Ok(());
    }
    let progress = serde_json::from_slice::<Value>(&std::mem::take(line)).unwrap_or_default();
    let status = StatusCode::BAD_GATEWAY;
    progress["error"]
        .as_str()
        .map_or(Ok(()), |text| Err(LocalError::Refused { status, text: text.to_owned() }))
}

/// Joins a repository with a tag or a digest.
pub(super) fn image_name(repository: &str, tag: &str) -> String {
    let separator = if tag.contains(':') { '@' } else { ':' };
    format!("{repository}{separator}{tag}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_are_found_by_volume_driver() {
        let coffer_volume = json!({"Type": "volume", "Name": "shop", "Driver": "coffer"});
        let local_volume = json!({"Type": "volume", "Name": "data", "Driver": "local"});
        let bind = json!({"Type": "bind", "Source": "/srv"});
        let containers = json!([
            {"Id": "1", "State": "running", "Names": ["/db/web", "/web.1.x"], "Mounts": [bind, local_volume, coffer_volume]},
            {"Id": "2", "State": "running", "Names": ["/none"], "Mounts": [bind, local_volume]},
            {"Id": "3", "State": "exited", "Names": ["/api"], "Mounts": [coffer_volume]},
        ]);
        let containers = serde_json::from_value(containers).unwrap();
        let holders = filter_holders(EngineKind::Docker, containers, "coffer");
        let actual: Vec<_> =
            holders.iter().map(|user| (user.name.as_str(), user.volumes.concat())).collect();
        assert_eq!(actual, [("web.1.x", "shop".to_owned()), ("api", "shop".to_owned())]);
    }
}
