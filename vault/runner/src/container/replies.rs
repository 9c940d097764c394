//! The parts of Docker's and Podman's responses that we use. An engine sends `null` for an empty
//! list or map.

use std::collections::BTreeMap;

use coffer_core::restarts::Probe;
use coffer_core::restarts::docker::ContainerFacts;
use coffer_core::time::Timestamp;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const STOP_TIMEOUT_DEFAULT_SECS: i64 = 10;

/// An entry of `/containers/json`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ListedContainer {
    pub id: String,
    pub state: String,
    pub names: Option<Vec<String>>,
    pub labels: Option<BTreeMap<String, String>>,
    pub(super) mounts: Option<Vec<Named>>,
    pub(super) ports: Option<Vec<ListedPort>>,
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
    stop_timeout: Option<i64>,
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
    /// The process that monitors a running container. This and the next field are Podman's.
    pub conmon_pid: Option<u32>,
    stopped_by_user: bool,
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
    /// Replaces the states that only Podman has with Docker's.
    #[must_use]
    pub fn translate_from_podman(mut self) -> Self {
        // Podman also sets this for a signal that the container survives.
        self.state.stopped_by_user &= self.state.status != "running";

        let will_restart =
            !self.state.stopped_by_user && self.facts(None, false).has_restart_policy();
        let has_run = self.started_at() != Timestamp::default();
        let status = match self.state.status.as_str() {
            "stopping" => "running",
            "stopped" if will_restart => "restarting",
            "stopped" => "exited",
            // After a reboot, the containers that were running look as if they had never started.
            "created" | "initialized" if has_run => "exited",
            "initialized" => "created",
            _ => return self,
        };

        status.clone_into(&mut self.state.status);
        self
    }

    pub(super) fn stop_timeout_secs(&self) -> i64 {
        self.config.stop_timeout.unwrap_or(STOP_TIMEOUT_DEFAULT_SECS)
    }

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
        // Docker uses UTC, but Podman the host's time zone.
        let time = OffsetDateTime::parse(&self.state.started_at, &Rfc3339).ok();
        let nanos = time.and_then(|time| time.unix_timestamp_nanos().try_into().ok());
        nanos.map_or_default(Timestamp::from_nanos)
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
            was_killed: self.state.stopped_by_user
                || killed_at.is_some_and(|time| time > self.started_at()),
            belongs_to_swarm,
        }
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::restarts::Condition;
    use serde_json::json;

    use super::*;

    const NEVER: &str = "0001-01-01T00:00:00Z";
    const EARLIER: &str = "2027-01-08T13:49:10.25+01:00";

    #[test]
    fn start_time_is_read_in_any_time_zone() {
        let noon = Timestamp::parse("2027-01-08T12:49:10").unwrap().plus(250_000_000);

        for (text, expected) in [
            (EARLIER, noon),
            ("2027-01-08T07:49:10.25-05:00", noon),
            ("2027-01-08T12:49:10.250000000Z", noon),
            (NEVER, Timestamp::default()),
        ] {
            let details = json!({ "State": { "StartedAt": text } });
            let details: InspectedContainer = serde_json::from_value(details).unwrap();
            assert_eq!(details.started_at(), expected, "{text}");
        }
    }

    #[test]
    fn podmans_states_mean_what_dockers_do() {
        const NO_DRIVER: &str = "volume plugin coffer (needed by volume shop) missing";

        for (status, started_at, stopped_by_user, error, expected) in [
            ("running", EARLIER, true, "", Condition::Up),
            ("stopping", EARLIER, true, "", Condition::Changing),
            ("stopped", EARLIER, false, "", Condition::Looping),
            ("stopped", EARLIER, true, "", Condition::Stopped),
            ("exited", EARLIER, true, "", Condition::Stopped),
            ("initialized", NEVER, false, "", Condition::Stopped),
            ("created", EARLIER, false, "", Condition::Inactive),
            ("created", EARLIER, false, NO_DRIVER, Condition::Stranded),
        ] {
            let state = json!({
                "Status": status, "StartedAt": started_at, "StoppedByUser": stopped_by_user,
                "Error": error, "ExitCode": 1,
            });
            let details =
                json!({ "State": state, "HostConfig": { "RestartPolicy": { "Name": "always" } } });
            let details: InspectedContainer = serde_json::from_value(details).unwrap();

            let facts = details.translate_from_podman().facts(None, false);
            assert_eq!(facts.condition(), expected, "{state}");
        }
    }
}
