//! Asks systemd about units, and restarts them.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use coffer_core::restarts::{Condition, Settings, Verb};
use coffer_core::service::volume::OnRotation;
use tokio::task::spawn_blocking;

const PROPERTIES: &str = "--property=Id,LoadState,ActiveState,SubState,InvocationID,Type,Job,Environment,\
    Result,NRestarts,Restart,ExecMainCode,ExecMainStatus,ExecMainStartTimestampMonotonic,\
    ExecMainExitTimestampMonotonic,ActiveExitTimestampMonotonic,MainPID";
/// The unit that has a job while the host shuts down.
const SHUTDOWN: &str = "shutdown.target";
/// The exit status with which systemd reports that it could not load a credential.
const NO_CREDENTIALS: &str = "243";
/// The exit statuses with which Podman reports that it could not start a container.
const PODMAN_ERRORS: [&str; 2] = ["125", "126"];
/// The unit of Podman's API.
pub(super) const PODMAN_SERVICE: &str = "podman.service";

/// The state of a unit.
#[derive(Clone, Debug)]
pub struct Unit {
    pub condition: Condition,
    /// How often its own `Restart=` has restarted it.
    pub restarts: u64,
    /// The invocation ID, which changes with each start. It is empty once systemd has unloaded it.
    pub invocation: String,
    pub settings: Settings,
    /// Its main process, unless that only serves to start others.
    pub lasting_pid: Option<i32>,
    pub has_podman_error: bool,
}

impl Unit {
    /// Returns the state to assume while systemd does not answer.
    pub(super) fn unknown() -> Self {
        Self {
            condition: Condition::Up,
            restarts: 0,
            invocation: String::new(),
            settings: Settings::default(),
            lasting_pid: None,
            has_podman_error: false,
        }
    }
}

struct Properties<'a>(BTreeMap<&'a str, &'a str>);

/// Returns the states of these units, by name.
pub(super) async fn show(names: Vec<String>) -> Result<BTreeMap<String, Unit>, String> {
    let arguments = names.iter().cloned().chain([SHUTDOWN.to_owned()]).collect();
    let output = systemctl(&["show", PROPERTIES], arguments).await?;
    parse_states(names, &output)
}

/// Parses the output of `systemctl show`: a block for each name, and then one for the shutdown.
pub fn parse_states(names: Vec<String>, output: &str) -> Result<BTreeMap<String, Unit>, String> {
    let mut blocks: Vec<_> = output.split("\n\n").map(Properties::parse).collect();

    // A shutdown stops every unit, which must not pass for an operator's decision.
    if blocks.pop().is_none_or(|shutdown| !shutdown.get("Job").is_empty()) {
        return Err("the host is shutting down".to_owned());
    }
    Ok(names.into_iter().zip(blocks.iter().map(Properties::unit)).collect())
}

/// Returns the service in whose control group a process runs.
pub(super) fn unit_of(pid: i32) -> Option<String> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    parse_unit(&groups).map(str::to_owned)
}

/// Uses the outermost service, because a unit can choose the names of its child groups.
fn parse_unit(groups: &str) -> Option<&str> {
    let of_systemd =
        groups.lines().filter(|line| line.starts_with("0::") || line.contains(":name=systemd:"));
    of_systemd.flat_map(|line| line.split('/')).find(|group| group.ends_with(".service"))
}

impl<'a> Properties<'a> {
    fn parse(block: &'a str) -> Self {
        Self(block.lines().filter_map(|line| line.split_once('=')).collect())
    }

    fn get(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or_default()
    }

    fn number(&self, name: &str) -> u64 {
        self.get(name).parse().unwrap_or(0)
    }

    fn unit(&self) -> Unit {
        let settings = self.settings();
        let is_lasting = self.get("Type") != "oneshot" && self.get("Id") != PODMAN_SERVICE;

        Unit {
            condition: self.condition(settings.on_rotation == OnRotation::Restart),
            restarts: self.number("NRestarts"),
            invocation: self.get("InvocationID").to_owned(),
            settings,
            lasting_pid: self.get("MainPID").parse().ok().filter(|_| is_lasting),
            has_podman_error: PODMAN_ERRORS.contains(&self.get("ExecMainStatus")),
        }
    }

    fn settings(&self) -> Settings {
        let mut settings = Settings {
            image: self.get("Id").to_owned(),
            has_restart_policy: self.get("Restart") != "no",
            ..Settings::default()
        };

        for entry in self.get("Environment").split(' ') {
            match entry.split_once('=').unwrap_or_default() {
                // Restarting a one-shot unit would do its work a second time.
                ("COFFER_ON_ROTATION", "restart") if self.get("Type") == "oneshot" => {}
                ("COFFER_ON_ROTATION", "restart") => settings.on_rotation = OnRotation::Restart,
                ("COFFER_WAIT_FOR", "delivery") => settings.is_delivery_only = true,
                ("COFFER_WATCH_FOR", value) if settings.set_watch_for(value) => {}
                ("COFFER_ON_ROTATION" | "COFFER_WAIT_FOR" | "COFFER_WATCH_FOR", _) => {
                    entry.clone_into(&mut settings.mistake);
                }
                _ => {}
            }
        }
        settings
    }

    fn condition(&self, has_opted_in: bool) -> Condition {
        let is_waiting_to_restart = self.get("SubState").starts_with("auto-restart");
        let has_succeeded = self.get("Result") == "success";
        let lacked_credentials = !has_succeeded && self.get("ExecMainStatus") == NO_CREDENTIALS;
        // A code of 1 means that the process exited, rather than being killed.
        let has_finished = self.number("ExecMainCode") == 1 && self.number("ExecMainStatus") == 0;

        match self.get("ActiveState") {
            "active" | "reloading" if self.get("Job").is_empty() => Condition::Up,
            "activating" if !is_waiting_to_restart => Condition::Starting,
            "activating" | "failed" if lacked_credentials && has_opted_in => Condition::Stranded,
            "activating" if has_succeeded => Condition::Cycling,
            "activating" => Condition::Looping,
            "inactive" if self.get("LoadState") != "loaded" => Condition::Removed,
            "failed" | "inactive" if self.was_stopped() => Condition::Stopped,
            "failed" => Condition::Crashed,
            "inactive" if has_finished => Condition::Finished,
            "inactive" => Condition::Inactive,
            _ => Condition::Changing,
        }
    }

    /// Returns whether it was stopped on request. It then stopped being active before its program
    /// exited, with whatever code.
    fn was_stopped(&self) -> bool {
        let run = self.number("ExecMainStartTimestampMonotonic")
            ..self.number("ExecMainExitTimestampMonotonic");
        run.contains(&self.number("ActiveExitTimestampMonotonic"))
            && !["watchdog", "oom-kill"].contains(&self.get("Result"))
    }
}

/// Asks systemd to start or restart a unit, and does not wait for the result.
pub(super) async fn run(verb: Verb, name: String) -> Result<(), String> {
    // It may have hit its start rate limit. This fails if systemd has unloaded the unit.
    systemctl(&["reset-failed"], vec![name.clone()]).await.ok();

    let command = if verb == Verb::Start { "start" } else { "restart" };
    systemctl(&[command, "--no-block"], vec![name]).await.map(drop)
}

/// Runs `systemctl`, which applies its own timeout to calls to systemd.
async fn systemctl(args: &[&str], units: Vec<String>) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    command.args(args).arg("--").args(units).env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    let output =
        spawn_blocking(move || command.output()).await.map_err(|error| error.to_string())?;
    let output = output.map_err(|error| format!("cannot run systemctl: {error}"))?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!("systemctl failed: {}", error.lines().next().unwrap_or_default()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_opted_in_long_running_units_are_restarted() {
        for (properties, expected) in [
            ("Type=exec\nEnvironment=A=1 COFFER_ON_ROTATION=restart", true),
            ("Type=oneshot\nEnvironment=COFFER_ON_ROTATION=restart", false),
            ("Type=exec\nEnvironment=NO_COFFER_ON_ROTATION=restart", false),
            ("Type=exec\nEnvironment=", false),
        ] {
            let on_rotation = Properties::parse(properties).settings().on_rotation;
            assert_eq!(on_rotation == OnRotation::Restart, expected, "{properties}");
        }
    }

    #[test]
    fn unit_is_the_outermost_service_in_systemds_hierarchy() {
        for (groups, expected) in [
            ("0::/system.slice/web.service/runtime\n", Some("web.service")),
            ("0::/system.slice/web.service/ssh.service\n", Some("web.service")),
            (
                "4:memory:/ci.service\n1:name=systemd:/system.slice/a@1.service\n",
                Some("a@1.service"),
            ),
            ("0::/machine.slice/libpod-conmon-2e7b.scope\n", None),
        ] {
            assert_eq!(parse_unit(groups), expected, "{groups}");
        }
    }

    #[test]
    fn mistyped_value_is_reported() {
        let settings =
            Properties::parse("Environment=COFFER_HOST=a COFFER_ON_ROTATION=yes").settings();
        assert_eq!(settings.mistake, "COFFER_ON_ROTATION=yes");
    }

    #[test]
    fn stop_and_crash_differ_only_in_their_timing() {
        for (active_until, expected) in [(20, Condition::Stopped), (40, Condition::Crashed)] {
            let properties = format!(
                "ActiveState=failed\nResult=exit-code\nExecMainStatus=143\n\
                 ExecMainStartTimestampMonotonic=10\nExecMainExitTimestampMonotonic=30\n\
                 ActiveExitTimestampMonotonic={active_until}"
            );
            assert_eq!(Properties::parse(&properties).condition(true), expected);
        }
    }
}
