//! Asks systemd about units, and restarts them.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::trial::Condition;
use super::{RESTART_CHECK_EVERY, RESTART_SETTLE, RESTART_TIMEOUT};

/// The `Environment=` entry with which a unit opts in to restarts.
const OPT_IN: &str = "COFFER_ON_ROTATION=restart";
const DELIVERY_ONLY: &str = "COFFER_WAIT_FOR=delivery";
const PROPERTIES: &str =
    "--property=Id,ActiveState,SubState,InvocationID,Type,Job,Environment,Result,NRestarts";

/// The state of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of a unit")]
pub(super) struct Unit {
    pub condition: Condition,
    /// How often its own `Restart=` has restarted it.
    pub restarts: u64,
    /// Whether the unit has no process that could hold a credential.
    pub is_stopped: bool,
    pub is_delivery_only: bool,
    /// The invocation ID, which changes with each start.
    pub invocation: String,
    pub has_job: bool,
    pub wants_restart: bool,
}

/// Returns the states of these units, by name.
pub(super) async fn show(units: Vec<String>) -> Result<BTreeMap<String, Unit>, String> {
    Ok(parse(&systemctl(&["show", PROPERTIES], units).await?))
}

fn parse(output: &str) -> BTreeMap<String, Unit> {
    let parse_unit = |block: &str| {
        let properties: BTreeMap<_, _> =
            block.lines().filter_map(|line| line.split_once('=')).collect();
        let get = |name| properties.get(name).copied().unwrap_or_default();
        let has_variable = |setting| get("Environment").split(' ').any(|entry| entry == setting);
        let unit = Unit {
            condition: match get("ActiveState") {
                "active" => Condition::Up,
                "failed" => Condition::Crashed,
                "inactive" => Condition::Finished,
                _ if get("SubState").starts_with("auto-restart") && get("Result") != "success" => {
                    Condition::Looping
                }
                _ => Condition::Changing,
            },
            restarts: get("NRestarts").parse().unwrap_or(0),
            is_stopped: ["inactive", "failed"].contains(&get("ActiveState"))
                || get("SubState").starts_with("auto-restart"),
            is_delivery_only: has_variable(DELIVERY_ONLY),
            invocation: get("InvocationID").to_owned(),
            has_job: !get("Job").is_empty(),
            // Restarting a one-shot unit would do its work a second time.
            wants_restart: has_variable(OPT_IN) && get("Type") != "oneshot",
        };
        (get("Id").to_owned(), unit)
    };
    output.split("\n\n").map(parse_unit).collect()
}

async fn state(name: &str) -> Result<Unit, String> {
    let unit = show(vec![name.to_owned()]).await?.remove(name);
    unit.ok_or_else(|| "systemd has no such unit".to_owned())
}

/// Restarts a unit if it is running, and waits until it has stayed up for a while.
pub(super) async fn restart(name: String) -> Result<(), String> {
    run_job("try-restart", name).await
}

/// Restarts a failing unit, whether or not it is running.
pub(super) async fn revive(name: String) -> Result<(), String> {
    // It may have hit its start rate limit. This fails if systemd has unloaded the unit.
    systemctl(&["reset-failed"], vec![name.clone()]).await.ok();
    run_job("restart", name).await
}

async fn run_job(verb: &str, name: String) -> Result<(), String> {
    let old_invocation = state(&name).await?.invocation;
    systemctl(&[verb, "--no-block"], vec![name.clone()]).await?;
    let deadline = Instant::now() + RESTART_TIMEOUT;
    let mut started = None;
    while Instant::now() < deadline {
        let unit = state(&name).await?;
        match &started {
            // The unit was not running, so there was nothing to restart.
            None if !unit.has_job
                && verb == "try-restart"
                && unit.condition == Condition::Finished
                && ["", &old_invocation].contains(&unit.invocation.as_str()) =>
            {
                return Ok(());
            }
            None if unit.has_job => {}
            None if unit.condition == Condition::Up => {
                started = Some((unit.invocation, Instant::now()));
            }
            None if !unit.is_stopped => {}
            Some((invocation, since)) if !unit.is_stopped && unit.invocation == *invocation => {
                if since.elapsed() >= RESTART_SETTLE {
                    return Ok(());
                }
            }
            None | Some(_) => return Err(format!("it exited; see: journalctl -u {name}")),
        }
        sleep(RESTART_CHECK_EVERY).await;
    }
    Err(format!("it did not start within {} s", RESTART_TIMEOUT.as_secs()))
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
            let units = parse(&format!("Id=other\n\n{properties}\nId=shop.service\n"));
            assert_eq!(units["shop.service"].wants_restart, expected, "{properties}");
        }
    }
}
