//! The parts of the Docker Engine's responses that we use. The engine sends `null` for an empty
//! list or map.

use std::collections::BTreeMap;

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

/// The engine's description of one container.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct InspectedContainer {
    pub id: String,
    pub state: ContainerState,
    host_config: HostConfig,
    /// How often its restart policy has restarted it since it was last started on request.
    pub restart_count: u64,
    mounts: Option<Vec<MountPoint>>,
}

/// The state of a container's current or most recent run.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerState {
    pub status: String,
    pub running: bool,
    pub error: String,
    /// The start time, which distinguishes one run from the next.
    pub started_at: String,
    pid: u64,
    health: Option<Health>,
    pub exit_code: i64,
    #[serde(rename = "OOMKilled")]
    pub oom_killed: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Health {
    status: String,
    log: Option<Vec<Probe>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Probe {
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

    pub fn pid(&self) -> Option<u64> {
        Some(self.state.pid).filter(|pid| *pid != 0)
    }

    /// Returns the container's health status. A container without a health check counts as
    /// `healthy`.
    pub fn health(&self) -> &str {
        self.state.health.as_ref().map_or("healthy", |health| &health.status)
    }

    /// Returns when its latest health check started, and whether it passed.
    pub fn last_probe(&self) -> Option<(String, bool)> {
        let probe = self.state.health.as_ref()?.log.as_ref()?.last()?;
        Some((probe.start.clone(), probe.exit_code == 0))
    }

    pub fn is_removed_on_exit(&self) -> bool {
        self.host_config.auto_remove
    }

    pub fn always_restarts(&self) -> bool {
        ["always", "unless-stopped"].contains(&self.host_config.restart_policy.name.as_str())
    }
}
