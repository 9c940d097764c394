//! The parts of the Docker Engine's responses that we use. The engine sends `null` for an empty
//! list or map.

use std::collections::BTreeMap;

use coffer_core::restarts::Probe;
use coffer_core::restarts::docker::ContainerFacts;
use coffer_core::time::Timestamp;
use serde::Deserialize;

/// An entry of `/containers/json`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedContainer {
    pub id: String,
    pub state: String,
    pub names: Option<Vec<String>>,
    pub labels: Option<BTreeMap<String, String>>,
    pub mounts: Option<Vec<Named>>,
    pub ports: Option<Vec<ListedPort>>,
}

/// A mount, a volume, or a restart policy.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Named {
    pub name: String,
    pub driver: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ListedPort {
    pub r#type: String,
    pub private_port: u16,
    pub public_port: Option<u16>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct VolumeList {
    pub volumes: Option<Vec<Named>>,
}

/// An entry of `/events`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Event {
    pub action: String,
    pub actor: EventActor,
    #[serde(rename = "timeNano")]
    pub time_ns: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct EventActor {
    #[serde(rename = "ID")]
    pub id: String,
    pub attributes: BTreeMap<String, String>,
}

/// The engine's description of one container.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct InspectedContainer {
    pub id: String,
    /// The ID of its image.
    pub image: String,
    pub state: ContainerState,
    host_config: HostConfig,
    /// How often its restart policy has restarted it since it was last started on request.
    pub restart_count: u64,
    mounts: Option<Vec<MountPoint>>,
    path: String,
    args: Option<Vec<String>>,
    config: Config,
}

/// The engine's description of an image.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct InspectedImage {
    pub config: Option<Config>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Config {
    pub env: Option<Vec<String>>,
}

/// The state of a container's current or most recent run.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerState {
    pub status: String,
    pub error: String,
    /// The start time, which distinguishes one run from the next.
    pub started_at: String,
    pid: u64,
    health: Option<Health>,
    pub exit_code: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Health {
    status: String,
    log: Option<Vec<HealthLogEntry>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HealthLogEntry {
    start: String,
    exit_code: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    restart_policy: Named,
    auto_remove: bool,
    init: Option<bool>,
    pid_mode: String,
    network_mode: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct MountPoint {
    destination: String,
}

impl InspectedContainer {
    /// Returns whether it starts through a program that it mounts in place of Docker's init.
    pub fn has_own_init(&self) -> bool {
        self.host_config.init == Some(true)
            && self.host_config.pid_mode.is_empty()
            && self.mounts.iter().flatten().any(|mount| mount.destination == "/sbin/docker-init")
    }

    /// Returns the variables that the engine has for it, as `NAME=VALUE`.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.config.env.iter().flatten().map(String::as_str)
    }

    /// Returns its program and arguments.
    pub fn command(&self) -> impl Iterator<Item = &str> {
        [&self.path].into_iter().chain(self.args.iter().flatten()).map(String::as_str)
    }

    pub fn settings(&self) -> impl Iterator<Item = &str> {
        self.variables().chain(self.command())
    }

    pub fn pid(&self) -> Option<u64> {
        Some(self.state.pid).filter(|pid| *pid != 0)
    }

    pub fn last_probe(&self) -> Option<Probe> {
        let entry = self.state.health.as_ref()?.log.as_ref()?.last()?;
        Some(Probe { started_at: entry.start.clone(), has_passed: entry.exit_code == 0 })
    }

    /// Returns when its current or most recent run began.
    pub fn started_at(&self) -> Timestamp {
        let text = self.state.started_at.trim_end_matches('Z');
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let nanos = format!("{fraction:0<9}").parse().unwrap_or(0);
        Timestamp::parse(whole).unwrap_or_default().plus(nanos)
    }

    /// Returns the ID or name of the container whose network it shares.
    pub fn network_owner(&self) -> Option<&str> {
        self.host_config.network_mode.strip_prefix("container:")
    }

    pub fn is_removed_on_exit(&self) -> bool {
        self.host_config.auto_remove
    }

    /// Returns what its condition depends on. `killed_at` is the last request to stop it.
    pub fn facts(&self, killed_at: Option<Timestamp>, belongs_to_swarm: bool) -> ContainerFacts {
        let ContainerState { status, exit_code, error, health, .. } = &self.state;
        ContainerFacts {
            status: status.clone(),
            exit_code: *exit_code,
            error: error.clone(),
            health: health.as_ref().map_or_default(|health| health.status.clone()),
            restart_policy: self.host_config.restart_policy.name.clone(),
            was_killed: killed_at.is_some_and(|time| time > self.started_at()),
            belongs_to_swarm,
        }
    }
}
