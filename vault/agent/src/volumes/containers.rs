//! Inspects and restarts the containers that use a volume.

use std::fs;
use std::os::fd::{AsFd as _, OwnedFd};

use coffer_core::service::Signal;
use coffer_core::time::Timestamp;
use coffer_memory::sys;
use coffer_os::error_chain::chain;
use coffer_runner::{ContainerHolder, ContainerState, Engine, InspectedContainer};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::time::{Instant, sleep};

use super::trial::{Condition, logs_command};
use super::{DRIVER, RESTART_CHECK_EVERY, RESTART_SETTLE, RESTART_TIMEOUT};

const CONTAINER_ID_BYTES: usize = 64;

pub(super) fn started_secs(container: &InspectedContainer) -> u64 {
    let whole_seconds = container.state.started_at.split('.').next().unwrap_or_default();
    Timestamp::parse(whole_seconds).map_or(0, Timestamp::secs)
}

/// Opens a pidfd for a container's init process, if this daemon can see it.
fn open_init_pidfd(container: &InspectedContainer) -> Option<OwnedFd> {
    let pid = Pid::from_raw(container.pid()?.try_into().ok()?)?;
    let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
    init_pid(container).and(Some(process))
}

/// Returns a container's init process, unless its ID was reused or is from another PID namespace.
pub(super) fn init_pid(container: &InspectedContainer) -> Option<u32> {
    let pid = container.pid()?.try_into().ok()?;
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    (parse_container_id(&groups)? == container.id).then_some(pid)
}

pub(super) fn condition(user: &ContainerHolder, container: &InspectedContainer) -> Condition {
    /// The exit codes after `SIGKILL` and `SIGTERM`, which `docker stop` sends.
    const STOPPED: [i64; 2] = [137, 143];
    let ContainerState { status, exit_code, oom_killed, error, .. } = &container.state;
    match (status.as_str(), container.health()) {
        ("running", "healthy") => Condition::Up,
        ("running", "unhealthy") => Condition::Unhealthy,
        ("restarting", _) if *exit_code != 0 => Condition::Looping,
        ("running" | "restarting" | "paused", _) => Condition::Changing,
        // After a failed start, the exit code is still that of the stop before it.
        _ if !error.is_empty() && !user.belongs_to_swarm() => Condition::Crashed,
        _ if container.always_restarts() => Condition::Stopped,
        _ if STOPPED.contains(exit_code) && !oom_killed => Condition::Stopped,
        _ if user.belongs_to_swarm() && *exit_code == 0 => Condition::Stopped,
        _ if user.belongs_to_swarm() => Condition::Replaced,
        _ if *exit_code == 0 => Condition::Finished,
        _ => Condition::Crashed,
    }
}

/// Returns whether a container should be running according to its restart policy, but is stopped
/// only because its volume could not be mounted. `was_refused` is true if this daemon has refused a
/// mount since boot.
pub(super) fn is_stranded(container: &InspectedContainer, was_refused: bool) -> bool {
    let ContainerState { status, running, error, .. } = &container.state;
    // The engine keeps a container's last error across reboots. At each boot it retries the
    // containers that have run before, so an error about not reaching this daemon must be recent.
    // An error that this daemon returned may be from before the reboot.
    let is_our_error = error.contains(super::UNAVAILABLE);
    let was_unreachable = status == "exited"
        && (error.contains(&format!("plugin \"{DRIVER}\""))
            || error.contains(&format!("{DRIVER}.sock")));
    container.always_restarts()
        && !running
        && if is_our_error { was_refused } else { was_unreachable }
}

/// Finds a container's ID in a `cgroup` file: `/docker/ID` or `/system.slice/docker-ID.scope`. Uses
/// the first match, because a container can choose the names of its child cgroups.
pub(super) fn parse_container_id(groups: &str) -> Option<&str> {
    let is_id = |word: &&str| {
        word.len() == CONTAINER_ID_BYTES && word.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    groups.split(['/', '-', '.', '\n']).find(is_id)
}

/// Signals a container's init process.
///
/// Going through the engine is a last resort: after sending any signal, the engine treats the
/// container as manually stopped and no longer starts it after a crash or a reboot. It is needed
/// only if this daemon cannot see the engine's processes.
pub(super) async fn signal(
    engine: &Engine,
    id: &str,
    signal: Signal,
    sees_processes: bool,
) -> Result<(), String> {
    let details = engine.inspect(id).await.map_err(|error| chain(&error))?;
    let number = signal.number().into();
    match open_init_pidfd(&details) {
        Some(process) => {
            sys::signal_process(process.as_fd(), number).map_err(|error| error.to_string())
        }
        None if sees_processes => Err("it has just exited".to_owned()),
        None => engine.signal(id, number).await.map_err(|error| chain(&error)),
    }
}

/// Restarts a container, and waits until it is healthy and has stayed up for a while. Returns the
/// ID and start time of the running container.
pub(super) async fn restart(
    engine: &Engine,
    user: ContainerHolder,
) -> Result<(String, String), String> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    let id = if user.belongs_to_swarm() {
        replace(engine, &user, deadline).await?
    } else {
        engine.run_action(&user.id, "restart").await.map_err(|error| chain(&error))?;
        user.id
    };
    let inspect = async || engine.inspect(&id).await.map_err(|error| chain(&error));
    let initial = inspect().await?;
    let start = Instant::now();
    while Instant::now() < deadline {
        let current = inspect().await?;
        if current.state.status != "running" || current.state.started_at != initial.state.started_at
        {
            return Err(format!("it exited; see: {}", logs_command(&user.name)));
        }
        match current.health() {
            "unhealthy" => return Err("it is unhealthy".to_owned()),
            "healthy" if start.elapsed() >= RESTART_SETTLE => {
                return Ok((id.clone(), current.state.started_at));
            }
            _ => sleep(RESTART_CHECK_EVERY).await,
        }
    }
    Err(format!("it was not healthy within {} s", RESTART_TIMEOUT.as_secs()))
}

/// Stops a Docker Swarm container, and returns the ID of its replacement. Restarting it would leave
/// both containers running.
async fn replace(
    engine: &Engine,
    user: &ContainerHolder,
    deadline: Instant,
) -> Result<String, String> {
    let list =
        async || engine.list_holders(DRIVER, &user.volumes).await.map_err(|error| chain(&error));
    let existing_ids: Vec<String> =
        list().await?.into_iter().map(|container| container.id).collect();
    engine.run_action(&user.id, "stop").await.map_err(|error| chain(&error))?;
    let is_replacement = |container: &ContainerHolder| {
        container.swarm_service() == user.swarm_service()
            && container.state != "created"
            && !existing_ids.contains(&container.id)
    };
    while Instant::now() < deadline {
        if let Some(replacement) = list().await?.into_iter().find(is_replacement) {
            return Ok(replacement.id);
        }
        sleep(RESTART_CHECK_EVERY).await;
    }
    Err("Docker Swarm did not start a replacement on this node".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_cannot_pose_as_another() {
        let id = "a".repeat(64);
        let other_id = "b".repeat(64);
        for groups in [
            format!("0::/docker/{id}/{other_id}\n"),
            format!("0::/system.slice/docker-{id}.scope\n"),
        ] {
            assert_eq!(parse_container_id(&groups), Some(id.as_str()));
        }
        assert_eq!(parse_container_id("0::/user.slice\n"), None);
    }

    #[test]
    fn failed_start_is_not_a_manual_stop() {
        let user = ContainerHolder {
            id: "1".into(),
            name: "web".into(),
            volumes: Vec::new(),
            state: "exited".into(),
            labels: [].into(),
        };
        for (error, expected) in [("", Condition::Stopped), ("no volume", Condition::Crashed)] {
            let container = serde_json::from_value(json!({
                "State": {"Status": "exited", "ExitCode": 143, "Error": error},
                "HostConfig": {"RestartPolicy": {"Name": "unless-stopped"}},
            }));
            assert_eq!(condition(&user, &container.unwrap()), expected, "{error}");
        }
    }

    #[test]
    fn only_containers_with_failed_volume_mounts_are_started_again() {
        let our_error =
            format!("VolumeDriver.Mount: volume shop {}: locked", super::super::UNAVAILABLE);
        let no_plugin_error = "error looking up volume plugin coffer: plugin \"coffer\" not found";
        for (status, policy, error, was_refused, expected) in [
            ("exited", "always", our_error.as_str(), true, true),
            ("exited", "unless-stopped", no_plugin_error, false, true),
            ("exited", "unless-stopped", &our_error, false, false),
            ("exited", "unless-stopped", "", true, false),
            ("exited", "on-failure", &our_error, true, false),
            ("exited", "always", "port is already allocated", true, false),
            ("created", "always", no_plugin_error, false, false),
        ] {
            let container = serde_json::from_value(json!({
                "State": {"Status": status, "Running": false, "Error": error},
                "HostConfig": {"RestartPolicy": {"Name": policy}},
            }));
            assert_eq!(
                is_stranded(&container.unwrap(), was_refused),
                expected,
                "{status} {policy} {error}"
            );
        }
    }
}
