//! Reads the labels of the containers that use a volume, and signals them.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::{AsFd as _, OwnedFd};

use coffer_core::restarts::Settings;
use coffer_core::service::Signal;
use coffer_core::service::volume::OnRotation;
use coffer_memory::sys;
use coffer_os::error_chain::chain;
use coffer_runner::{Engine, InspectedContainer};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

const CONTAINER_ID_BYTES: usize = 64;
/// An image can set Compose's labels too, and the project's name is copied for each dependency.
const PROJECT_BYTES_MAX: usize = 256;
const DEPENDENCIES_MAX: usize = 256;

/// The label with which a container opts in to an action when its secrets are rotated. The value is
/// `restart` or the name of a signal.
const OPT_IN: &str = "coffer.on-rotation";

type Labels = BTreeMap<String, String>;

/// Returns the settings that a container's labels make.
pub(super) fn label_settings(labels: &Labels) -> Settings {
    let mut settings = Settings::default();

    for (name, value) in labels.iter().filter(|(name, _)| name.starts_with("coffer.")) {
        match (name.as_str(), value.as_str()) {
            (OPT_IN, "restart") => settings.on_rotation = OnRotation::Restart,
            (OPT_IN, _) if signal_of(labels).is_some() => settings.on_rotation = OnRotation::Signal,
            ("coffer.wait-for", "delivery") => settings.is_delivery_only = true,
            ("coffer.watch-for", _) if settings.set_watch_for(value) => {}
            ("coffer.env", "true" | "false") => {}
            _ => settings.mistake = format!("{name}={value}"),
        }
    }

    apply_compose_labels(labels, &mut settings);
    settings
}

/// Adds a container's Compose service and the services that it depends on.
fn apply_compose_labels(labels: &Labels, settings: &mut Settings) {
    let label = |name: &str| labels.get(&format!("com.docker.compose.{name}"));

    // Restarting a container from `docker compose run` would run its command a second time.
    if label("oneoff").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        if settings.on_rotation == OnRotation::Restart {
            settings.on_rotation = OnRotation::Nothing;
        }
        return;
    }

    let Some(project) = label("project").filter(|project| project.len() <= PROJECT_BYTES_MAX)
    else {
        return;
    };
    settings.service = label("service").map(|service| format!("{project}/{service}"));

    // Each entry of `depends_on` is `SERVICE:CONDITION:RESTART`.
    let entries = label("depends_on").into_iter().flat_map(|list| list.split(','));
    let services = entries.take(DEPENDENCIES_MAX).filter_map(|entry| entry.split(':').next());
    settings.depends_on = services.map(|service| format!("{project}/{service}")).collect();
}

pub(super) fn signal_of(labels: &Labels) -> Option<Signal> {
    Signal::parse(labels.get(OPT_IN)?).ok()
}

/// Returns whether a container has declared that it needs only its volumes' files.
pub(super) fn declines_variables(labels: &Labels) -> bool {
    labels.get("coffer.env").is_some_and(|value| value == "false")
}

/// Returns whether Podman started a container's init process through `coffer-init`. An inspection
/// does not say which program `--init-path` named.
pub(super) fn has_podman_init(pid: u32) -> bool {
    let mounts = fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();

    // The fourth and fifth fields are a mount's source and its mount point.
    String::from_utf8_lossy(&mounts).lines().any(|line| {
        let mut fields = line.split(' ').skip(3);
        fields.next().is_some_and(|source| source.contains("/coffer-init"))
            && fields.next() == Some("/run/podman-init")
    })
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

/// Finds a container's ID in a `cgroup` file: `/docker/ID`, `/system.slice/docker-ID.scope` or
/// `/machine.slice/libpod-ID.scope`. Uses the first match, because a container can choose the names of its child cgroups.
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

#[cfg(test)]
mod tests {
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

    fn settings(labels: &str) -> Settings {
        let pairs = labels.split(' ').filter_map(|label| label.split_once('='));
        label_settings(&pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn unknown_labels_and_values_are_mistakes() {
        for (label, is_mistake) in [
            ("coffer.on-rotation=restart", false),
            ("coffer.on-rotation=HUP", false),
            ("coffer.watch-for=2m", false),
            ("other.on-rotation=restrat", false),
            ("coffer.on-rotation=restrat", true),
            ("coffer.on_rotation=restart", true),
            ("coffer.watch-for=30", true),
            ("coffer.watch-for=2h", true),
        ] {
            assert_eq!(settings(label).mistake, if is_mistake { label } else { "" });
        }
    }

    #[test]
    fn one_off_container_is_not_restarted() {
        for (value, expected) in [("True", OnRotation::Nothing), ("False", OnRotation::Restart)] {
            let labels = format!("coffer.on-rotation=restart com.docker.compose.oneoff={value}");
            assert_eq!(settings(&labels).on_rotation, expected);
        }
    }

    #[test]
    fn labels_cannot_multiply_their_size() {
        for (project, expected) in [(PROJECT_BYTES_MAX, DEPENDENCIES_MAX), (20_000, 0)] {
            let labels = format!(
                "com.docker.compose.project={} com.docker.compose.depends_on={}",
                "p".repeat(project),
                "a,".repeat(5_000)
            );
            assert_eq!(settings(&labels).depends_on.len(), expected);
        }
    }

    #[test]
    fn dependencies_stay_within_the_project() {
        let settings = settings(
            "com.docker.compose.project=shop com.docker.compose.service=web \
             com.docker.compose.depends_on=db:service_healthy:true,redis:service_started:false",
        );
        assert_eq!(settings.service.unwrap(), "shop/web");
        assert_eq!(settings.depends_on, ["shop/db", "shop/redis"]);
    }
}
