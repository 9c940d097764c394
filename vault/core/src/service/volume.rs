//! Volumes: secrets for containers and systemd units that Coffer does not run.
//!
//! A volume is a service whose tasks hold its secrets on the nodes. Each node reports the
//! containers and units that consume them. The report belongs to the node and not to a task,
//! because consumers keep their secrets while the daemon is stopped.

use std::fmt;

use crate::id::ObjectId;
use crate::limits::{CONSUMER_TEXT_BYTES_MAX, CONSUMERS_MAX, HELD_REPORTED_MAX};
use crate::service::task::HeldVersion;
use crate::service::{ChangeError, ServiceSpec, TaskSpec};

/// Marks a service that exists only to be a volume.
pub const VOLUME_LABEL: &str = "coffer.volume";

/// The command that a volume's tasks run. It does nothing, because the tasks exist only to hold the
/// secrets.
pub const VOLUME_COMMAND: [&str; 2] = ["sleep", "infinity"];

/// The value of `VolumeReport::blind_spot` when the report was truncated.
const TOO_MANY: &str = "it has more containers and units than it can report";

/// A node's report of the containers and systemd units that use its volumes, and of whether that
/// list may be incomplete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeReport {
    /// Whether the node serves volumes to a Docker Engine.
    pub serves_docker: bool,
    /// Whether tasks get their secrets as in-memory files, in which case file opens are not
    /// audited.
    pub tasks_unaudited: bool,
    /// Whether the node is unable to audit file opens in volumes.
    pub volumes_unaudited: bool,
    /// The reason why consumers may be missing or out of date. Usually empty.
    pub blind_spot: String,
    pub volumes: Vec<VolumeUse>,
}

/// The use of one volume on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeUse {
    /// The name of the volume's service.
    pub volume: String,
    /// The versions that a consumer would get if it started now. Here and in `consumers`, a
    /// certificate appears under the service's ID, with a hash of its files as the version.
    pub shown: Vec<HeldVersion>,
    pub consumers: Vec<Consumer>,
    pub restart: Restart,
}

/// A running container or systemd unit that has a volume's secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    pub kind: HolderKind,
    pub name: String,
    pub held: Vec<HeldVersion>,
    pub on_rotation: OnRotation,
}

/// The kind of workload that holds a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HolderKind {
    Task,
    /// A volume's files on one node, regardless of whether any container or unit reads them.
    Volume,
    Container,
    Unit,
}

/// The action that a consumer has opted in to for when one of its secrets is rotated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRotation {
    Nothing,
    Signal,
    Restart,
}

/// A node's state in the rolling restart of a volume's consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Restart {
    #[default]
    Idle,
    /// The node has consumers to restart and is waiting for its turn.
    Wanted,
    /// The node may restart its consumers now. Only the managers set this state.
    Granted,
    /// Restarting a consumer with the volume's current versions failed, so the rolling restart is
    /// paused on all nodes.
    Failed(String),
}

/// An error for a volume that cannot be removed because it is, or may be, in use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeInUse {
    #[error(
        "volume {volume} is in use by {consumer} on {node}: stop the consumers listed by 'coffer volume ps {volume}', or run 'coffer volume rm --force {volume}'"
    )]
    By { volume: String, consumer: String, node: String },
    #[error(
        "volume {volume} may be in use on {node} ({reason}): try again, or run 'coffer volume rm --force {volume}'"
    )]
    Unknown { volume: String, node: String, reason: String },
}

impl ServiceSpec {
    /// Returns whether this service exists only to be a volume.
    pub fn is_volume(&self) -> bool {
        self.labels.as_map().contains_key(VOLUME_LABEL)
    }
}

/// Rejects a spec that misuses the volume label. `existing` is the spec being replaced.
///
/// The label hides a service from `service ls` and protects it from removal, so it must not be used
/// to hide a real program, and it must not be removable.
pub fn validate_volume_label(
    existing: Option<&ServiceSpec>,
    requested: &ServiceSpec,
) -> Result<(), ChangeError> {
    let TaskSpec { image, command, env, health, .. } = requested.task.as_ref();
    let is_idle =
        image.is_none() && *command == VOLUME_COMMAND && env.is_empty() && health.is_none();
    let is_relabeled =
        existing.is_some_and(|existing| existing.is_volume() != requested.is_volume());
    if is_relabeled || requested.is_volume() && !is_idle {
        return Err(ChangeError::VolumeLabel);
    }
    Ok(())
}

impl VolumeUse {
    /// Returns whether the volume's files or any of its consumers hold a version of this object.
    pub fn has(&self, object: ObjectId) -> bool {
        let consumed = self.consumers.iter().flat_map(|consumer| &consumer.held);
        self.shown.iter().chain(consumed).any(|held| held.object == object)
    }

    /// Returns whether the volume's files held a different version of this object when the node
    /// last reported.
    pub(crate) fn predates(&self, held: HeldVersion) -> bool {
        self.shown.iter().any(|version| version.object == held.object)
            && !self.shown.contains(&held)
    }
}

impl VolumeReport {
    /// Looks up a volume's entry by name.
    pub fn volume(&self, name: &str) -> Option<&VolumeUse> {
        self.volumes.iter().find(|usage| usage.volume == name)
    }

    /// Returns the reason that the report may be incomplete, if this could affect a volume for
    /// which `is_relevant` returns true.
    pub fn incomplete_reason(&self, is_relevant: impl Fn(&VolumeUse) -> bool) -> Option<&str> {
        // Every volume that is mounted or loaded is listed, unless the report was truncated.
        let applies = self.blind_spot == TOO_MANY || self.volumes.iter().any(is_relevant);
        Some(self.blind_spot.as_str()).filter(|text| applies && !text.is_empty())
    }

    /// Returns the versions held by all consumers, including duplicates.
    pub fn held(&self) -> impl Iterator<Item = &HeldVersion> {
        self.volumes.iter().flat_map(|usage| &usage.consumers).flat_map(|consumer| &consumer.held)
    }

    /// Truncates the report to its limits and makes its strings safe to print to a terminal.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        let mut entries = 0_usize;
        let mut versions = 0_usize;
        let mut is_truncated = false;
        let mut try_add = |held: &[HeldVersion]| {
            (entries, versions) = (entries.saturating_add(1), versions.saturating_add(held.len()));
            is_truncated |= entries > CONSUMERS_MAX || versions > HELD_REPORTED_MAX;
            !is_truncated
        };
        self.volumes.retain_mut(|usage| {
            let is_kept = try_add(&usage.shown);
            usage.consumers.retain(|consumer| try_add(&consumer.held));
            is_kept
        });
        if is_truncated {
            TOO_MANY.clone_into(&mut self.blind_spot);
        }
        sanitize(&mut self.blind_spot);
        for usage in &mut self.volumes {
            sanitize(&mut usage.volume);
            usage.consumers.iter_mut().for_each(|consumer| sanitize(&mut consumer.name));
            if let Restart::Failed(reason) = &mut usage.restart {
                sanitize(reason);
            }
        }
        self
    }
}

fn sanitize(text: &mut String) {
    let printable = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
    *text = text.chars().take(CONSUMER_TEXT_BYTES_MAX).map(printable).collect();
}

impl fmt::Display for HolderKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Task => "task",
            Self::Volume => "volume",
            Self::Container => "container",
            Self::Unit => "unit",
        })
    }
}

impl fmt::Display for OnRotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "nothing",
            Self::Signal => "signal",
            Self::Restart => "restart",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_report_is_truncated_and_flagged() {
        let kind = HolderKind::Unit;
        let on_rotation = OnRotation::Nothing;
        let consumer = Consumer { kind, name: "a\u{1b}".repeat(999), held: vec![], on_rotation };
        let usage = VolumeUse { consumers: vec![consumer; CONSUMERS_MAX], ..VolumeUse::default() };
        let report = VolumeReport { volumes: vec![usage; 2], ..VolumeReport::default() }.bounded();
        let [usage] = &report.volumes[..] else { panic!("{}", report.volumes.len()) };
        assert_eq!(usage.consumers.len(), CONSUMERS_MAX - 1);
        assert_eq!(usage.consumers[0].name, "a ".repeat(CONSUMER_TEXT_BYTES_MAX / 2));
        assert!(report.blind_spot.contains("more containers and units"));
        assert_eq!(report.clone().bounded(), report);
    }
}
