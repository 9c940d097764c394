//! Interprets Docker's description of a container. Podman's is first put into the same terms.
//!
//! An exit code does not say why a container stopped: an app may exit with any code when it is told
//! to stop, and a failed start leaves the code of the stop before it. `vault/vectors/docker` has
//! what real engines report in each situation.

use serde::{Deserialize, Serialize};

use super::Condition;

/// The driver name that container engines use.
pub const DRIVER: &str = "coffer";
/// The socket in the run directory on which Podman reaches the driver.
pub const PODMAN_DRIVER_SOCKET: &str = "podman-driver.sock";
/// The socket of rootful Podman's API, which `podman.socket` provides.
pub const PODMAN_SOCKET: &str = "/run/podman/podman.sock";
/// Text included in every error for an unavailable volume. The engine stores only the text of an
/// error with the container, so this is the one way to recognize the failure later.
pub const UNAVAILABLE: &str = "is not available on this node";

/// The parts of an inspection, and of the engine's events, that determine a container's condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerFacts {
    pub status: String,
    pub exit_code: i64,
    /// Why its last start failed. A successful start clears it.
    pub error: String,
    /// Empty without a health check.
    pub health: String,
    pub restart_policy: String,
    /// Whether the engine remembers a request to stop its latest run.
    pub was_killed: bool,
    pub belongs_to_swarm: bool,
}

impl ContainerFacts {
    pub fn has_restart_policy(&self) -> bool {
        !["", "no"].contains(&self.restart_policy.as_str())
    }

    pub fn condition(&self) -> Condition {
        match (self.status.as_str(), self.health.as_str()) {
            ("running", _) if self.was_killed => Condition::Changing,
            ("running", "starting") => Condition::Starting,
            ("running", "unhealthy") => Condition::Unhealthy,
            ("running", _) => Condition::Up,
            ("paused", _) => Condition::Changing,
            ("restarting", _) if self.exit_code == 0 => Condition::Cycling,
            ("restarting", _) => Condition::Looping,
            _ => self.reason_for_stop(),
        }
    }

    fn reason_for_stop(&self) -> Condition {
        let was_stopped = self.was_killed || self.status == "created";
        let always_restarts = ["always", "unless-stopped"].contains(&self.restart_policy.as_str());

        if was_stopped && self.error.is_empty() {
            Condition::Stopped
        } else if self.belongs_to_swarm {
            Condition::Replaced
        } else if self.lacked_volume() && self.has_restart_policy() {
            Condition::Stranded
        } else if !self.error.is_empty() {
            Condition::StartFailed
        } else if always_restarts {
            // Only a request keeps such a container down, but it may have been Coffer's own.
            Condition::Inactive
        } else if self.exit_code == 0 {
            Condition::Finished
        } else {
            Condition::Crashed
        }
    }

    /// Returns whether its start failed because Coffer refused a volume, or did not answer.
    pub fn lacked_volume(&self) -> bool {
        let from_docker = [format!("plugin \"{DRIVER}\""), format!("{DRIVER}.sock")];
        let from_podman = [format!("plugin {DRIVER} "), format!("plugin {DRIVER}:")];

        let mut texts = from_docker.iter().chain(&from_podman);
        self.error.contains(UNAVAILABLE) || texts.any(|text| self.error.contains(text))
    }
}
