//! A node's view of its containers and units, in the same terms for every engine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::service::container_name::ContainerName;
use crate::service::task::HeldVersion;
use crate::service::volume::{HolderKind, OnRotation, swarm_slot};
use crate::time::parse_duration;

/// Limits how long one holder's label can delay the other nodes.
const WATCH_FOR_MAX: Duration = Duration::from_hours(1);

/// One look at a node's volumes and holders.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The kinds of holder whose engine has answered. Of the others, only the mounts are known.
    pub answering: BTreeSet<HolderKind>,
    /// Running or not, with at most one for each key.
    pub holders: Vec<Observation>,
    /// The IDs of the containers that were told to stop, including those that no longer exist.
    pub killed: BTreeSet<String>,
    /// The versions in each volume that has files on this node.
    pub shown: BTreeMap<String, Vec<HeldVersion>>,
    /// The volumes that the engine has mounted, and in which a container may be starting.
    pub mounted: BTreeSet<String>,
}

/// One container or unit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Observation {
    pub key: String,
    pub kind: HolderKind,
    pub name: String,
    /// The ID of the container, or the name of the unit.
    pub id: String,
    /// Changes with each start. It is empty if the engine has forgotten the last one.
    pub run: String,
    pub condition: Condition,
    /// How often its own restart policy has restarted it.
    pub restarts: u64,
    pub settings: Settings,
    /// By volume.
    pub mounts: BTreeMap<String, Mount>,
    /// The credentials that a unit loads.
    pub credentials: Vec<String>,
    #[serde(skip)]
    pub probe: Option<Probe>,
    /// Whether it was signaled, or has reopened a changed file, since the last survey.
    #[serde(skip)]
    pub has_reloaded: bool,
    /// Whether the run that was stopped may have begun under an earlier engine. If so, the request
    /// to stop it may be the engine's own.
    #[serde(skip)]
    pub is_run_inherited: bool,
}

/// A holder's use of one volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Mount {
    /// The versions that it was last started or signaled with.
    pub held: Vec<HeldVersion>,
    /// The versions that it would get if it started now, or `None` if it could not start.
    #[serde(skip)]
    pub next: Option<Vec<HeldVersion>>,
    /// Whether its engine could not mount the volume again, because Coffer's driver is off.
    #[serde(skip)]
    pub lacks_driver: bool,
    /// Whether its last start failed because Coffer did not provide this or another of its volumes.
    #[serde(skip)]
    pub was_refused: bool,
    /// The team that owns the volume.
    pub team: String,
    /// Whether it gets only the values that its placeholders name.
    pub is_partial: bool,
    /// The versions whose values are in the engine's settings for it. It has them until it is
    /// recreated.
    pub copied: Vec<HeldVersion>,
    /// This and the remaining fields are reported as they are.
    pub opened: Vec<HeldVersion>,
    pub is_unobserved: bool,
    pub lacks_variables: bool,
    pub has_old_variables: bool,
    pub missing_value: String,
    pub overridden: String,
}

/// A container's labels and options, or a unit's settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Settings {
    pub on_rotation: OnRotation,
    pub is_delivery_only: bool,
    /// How long it must stay up before a change leaves its node, if it has said so.
    pub watch_for: Option<Duration>,
    /// Describes a setting of Coffer's that was ignored. Usually empty.
    pub mistake: String,
    /// The same for all holders that run the same program.
    pub image: String,
    pub has_health_check: bool,
    pub has_restart_policy: bool,
    /// Whether it was started with `--rm`, so that a crash leaves no container behind.
    pub is_removed_on_exit: bool,
    /// Whether Docker Swarm replaces it after a stop. Coffer never starts such a container.
    pub is_replaced: bool,
    /// Its Compose service, and those that it depends on, each as `PROJECT/SERVICE`.
    pub service: Option<String>,
    pub depends_on: Vec<String>,
    /// The key of the container whose network it shares.
    pub network_owner: Option<String>,
}

/// The latest health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub started_at: String,
    pub has_passed: bool,
}

/// A holder's state according to its engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Condition {
    Up,
    /// It runs, but is not ready yet.
    Starting,
    Unhealthy,
    /// It is paused, or has been told to stop.
    Changing,
    /// It exited with an error, and its own restart policy will start it again.
    Looping,
    /// The same, without an error.
    Cycling,
    /// It exited, and Docker Swarm will replace it.
    Replaced,
    /// It exited with an error, and no request to stop it is known.
    Crashed,
    /// The same, without an error.
    Finished,
    /// The engine would have started it, but could not get a volume from Coffer.
    Stranded,
    /// Its last start failed in some other way.
    StartFailed,
    /// It was stopped on request, or never started.
    Stopped,
    /// It is not running, probably on request, but its engine no longer knows.
    Inactive,
    /// It exited by itself, and `--rm` has removed it.
    Vanished,
    Removed,
}

/// Returns the name under which a holder is tracked. It stays the same when a container is created
/// again, or Docker Swarm replaces it.
pub fn holder_key(kind: HolderKind, name: &str) -> String {
    format!("{kind} {}", swarm_slot(name).unwrap_or(name))
}

impl Settings {
    /// Parses a duration such as `2m`, and returns whether it is valid.
    pub fn set_watch_for(&mut self, text: &str) -> bool {
        let duration = parse_duration(text).map(Duration::from_nanos);
        self.watch_for = duration.filter(|duration| *duration <= WATCH_FOR_MAX);
        self.watch_for.is_some()
    }
}

impl Condition {
    /// Returns whether it has a process that has not been found unhealthy.
    pub(super) fn is_running(self) -> bool {
        matches!(self, Self::Up | Self::Starting)
    }

    /// Returns whether it has a process, or its restart policy is about to give it one.
    pub fn is_alive(self) -> bool {
        self.is_running()
            || matches!(self, Self::Unhealthy | Self::Changing | Self::Looping | Self::Cycling)
    }

    /// Returns whether its latest run began, and no one has asked to end it.
    pub(super) fn has_started(self) -> bool {
        self.is_alive() && self != Self::Changing
            || matches!(self, Self::Replaced | Self::Crashed | Self::Finished)
    }
}

impl Mount {
    /// Returns those of a volume's versions that this holder can get.
    pub(super) fn share_of(&self, shown: &[HeldVersion]) -> Vec<HeldVersion> {
        if !self.is_partial {
            return shown.to_vec();
        }

        let named = self.held.iter().chain(self.next.iter().flatten());
        let objects: BTreeSet<_> = named.map(|held| held.object).collect();
        shown.iter().filter(|held| objects.contains(&held.object)).copied().collect()
    }

    /// Keeps the copies that the same container was seen to have. The node cannot find a value that
    /// has been replaced.
    pub(super) fn remember_copies(&mut self, previous: &Self) {
        let found: BTreeSet<_> = self.copied.iter().map(|held| held.object).collect();
        self.copied.extend(previous.copied.iter().filter(|held| !found.contains(&held.object)));
        self.copied.sort_unstable();
    }

    /// Returns whether a start would give the holder other versions. An empty volume is no reason
    /// for a restart.
    pub(super) fn is_outdated(&self) -> bool {
        self.next.as_ref().is_some_and(|next| !next.is_empty() && *next != self.held)
    }
}

impl Observation {
    /// Returns the systemd unit that it is, or through which it is started and stopped.
    pub fn unit(&self) -> Option<&str> {
        if self.kind == HolderKind::Unit {
            return Some(&self.name);
        }
        ContainerName::parse(&self.name).unit()
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.mounts.values().any(Mount::is_outdated)
    }

    pub(super) fn shares_team_with(&self, other: &Self) -> bool {
        self.mounts.values().any(|ours| other.mounts.values().any(|mount| mount.team == ours.team))
    }

    /// Returns a volume without which it could not start.
    pub(super) fn missing_volume(&self) -> Option<&str> {
        let mut mounts = self.mounts.iter();
        let (name, _) = mounts.find(|(_, mount)| mount.next.is_none() || mount.lacks_driver)?;
        Some(name)
    }

    /// Records that it has been given the newest files.
    pub(super) fn catch_up(&mut self) {
        for mount in self.mounts.values_mut() {
            if let Some(next) = &mount.next {
                mount.held.clone_from(next);
            }
        }
    }

    /// Takes in the loads of a unit about which systemd cannot be asked.
    pub(super) fn update_mounts(&mut self, seen: Self) {
        self.mounts.extend(seen.mounts.into_iter().filter(|(_, mount)| !mount.held.is_empty()));
    }

    /// Describes this holder once a survey no longer has it.
    pub(super) fn gone(&self, survey: &Survey) -> Self {
        let mut gone = Self { probe: None, has_reloaded: false, ..self.clone() };
        for (volume, mount) in &mut gone.mounts {
            mount.next = survey.shown.get(volume).map(|shown| mount.share_of(shown));
        }

        let was_stopped = survey.killed.contains(&self.id)
            || matches!(self.condition, Condition::Stopped | Condition::Removed);
        let has_vanished = self.condition == Condition::Vanished
            || self.settings.is_removed_on_exit && !was_stopped;
        gone.condition = if has_vanished { Condition::Vanished } else { Condition::Removed };
        gone
    }

    /// Returns the command that shows its output, or that of its replacements in a Swarm.
    pub(super) fn logs_command(&self) -> String {
        let name = &self.name;
        match swarm_slot(name).and_then(|slot| slot.rsplit_once('.')) {
            _ if self.kind == HolderKind::Unit => format!("journalctl -u {name}"),
            Some((service, _)) => format!("docker service logs {service}"),
            None => ContainerName::parse(name).command("logs"),
        }
    }
}
