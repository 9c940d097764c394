//! The states of the tasks, containers and units that hold a secret, a config or a certificate.

use std::fmt;

use coffer_pki::workload::Serial;
use ring::digest::{SHA256, digest};

use crate::id::{ObjectId, TaskId};
use crate::secret::VersionRef;
use crate::service::task::HeldVersion;
use crate::service::volume::{ReportedHolder, VolumeReport};

/// Where a holder stands, from the least to the most informative or serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HolderState {
    /// Its file is current, and it has not been seen to open it.
    Delivered,
    /// It opened the desired version.
    Opened,
    /// It opened the file before the change, and not since.
    Stale,
    /// Its file is not the desired version yet.
    Behind,
    /// It is not running properly.
    Failing,
}

/// The reason for a holder's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    Delivering,
    /// A volume has the new version, but a container may have started with the old one.
    Unconfirmed,
    Starting,
    Stopping,
    JobRunning,
    AwaitsRestart,
    /// The holder with this name is restarted first.
    AwaitsDependency(String),
    /// It is left running, because it could not start again without this volume.
    LacksVolume(String),
    /// The same, without the value that one of its placeholders names.
    LacksValue(String),
    /// It has just been restarted or signaled, or has reopened a file, and may yet fail.
    Settling,
    /// It failed with another version, and has yet to stay up with this one.
    Recovering,
    /// It is stopped for this reason, which should pass.
    Stopped(String),
    NodeDown,
    /// The cluster has lost the write that created the version.
    Lost,
    /// The node cannot render the volume, or the placement no longer includes the node.
    VolumeFrozen,
    FrozenByCase,
    UpdatePaused,
    LoadFailed,
    RestartsPaused,
    Failed(String),
    /// Nothing tells the program about a new version.
    NotNotified,
    IgnoredSignal,
    /// The engine's settings for a container contain the old value.
    Copied,
    /// It may have opened the old version during a gap in observation.
    Assumed,
    Unobserved,
    DeliveryOnly,
    /// The grant does not follow `current`.
    Exempt(VersionRef),
}

/// A node's report on what its programs hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HolderReport {
    Volumes(VolumeReport),
    /// All the versions that each of these tasks has opened. Other tasks have not changed.
    Tasks(Vec<(TaskId, Vec<HeldVersion>)>),
}

/// The managers' response to a [`HolderReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The volumes whose holders the node may restart now.
    pub restart_turns: Vec<String>,
    /// The keys of the failing holders that are not waited for, and of those that stay stopped.
    pub skipped: Vec<String>,
    pub dismissed: Vec<String>,
    /// Whether the report was not stored, and must be sent again in a second.
    pub is_deferred: bool,
}

impl HolderState {
    pub const ALL: [Self; 5] =
        [Self::Failing, Self::Behind, Self::Stale, Self::Opened, Self::Delivered];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Delivered => "delivered",
            Self::Opened => "opened",
            Self::Stale => "stale",
            Self::Behind => "behind",
            Self::Failing => "failing",
        }
    }
}

impl Cause {
    /// Returns whether Coffer has yet to deliver, restart or confirm something.
    pub fn is_pending(&self) -> bool {
        !matches!(
            self,
            Self::NotNotified
                | Self::IgnoredSignal
                | Self::Copied
                | Self::Assumed
                | Self::Unobserved
                | Self::DeliveryOnly
                | Self::Exempt(_)
        )
    }

    /// Returns whether the new version has failed, so that waiting will not help.
    pub fn has_failed(&self) -> bool {
        matches!(
            self,
            Self::Failed(_) | Self::RestartsPaused | Self::LacksVolume(_) | Self::LacksValue(_)
        )
    }

    /// Returns whether Coffer cannot finish without an operator.
    pub fn needs_operator(&self) -> bool {
        self.has_failed()
            || matches!(
                self,
                Self::NodeDown
                    | Self::Lost
                    | Self::VolumeFrozen
                    | Self::FrozenByCase
                    | Self::UpdatePaused
                    | Self::LoadFailed
            )
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text: &str = match self {
            Self::Delivering => "the new version has not reached it yet",
            Self::Unconfirmed => "its node has not yet reported which version its containers use",
            Self::Starting => "it is starting",
            Self::Stopping => "it is stopping",
            Self::JobRunning => "it keeps this version until its job finishes",
            Self::AwaitsRestart => "it is waiting for its restart",
            Self::Settling => "Coffer is checking that it runs with the new version",
            Self::Recovering => "it failed earlier, and has not recovered yet",
            Self::NodeDown => "its node is down",
            Self::Lost => "the cluster has lost its version; the next rotation replaces it",
            Self::VolumeFrozen => "it gets no new files; see: coffer volume ls",
            Self::FrozenByCase => "it is frozen until someone adopts it; see: coffer exposure ls",
            Self::UpdatePaused => "its service's update is paused after a failure",
            Self::LoadFailed => "it could not load the new version: check its node's log",
            Self::RestartsPaused => "it is not restarted while another holder is failing",
            Self::Failed(reason) | Self::Stopped(reason) => reason,
            Self::AwaitsDependency(name) => &format!("it is restarted after {name}"),
            Self::LacksVolume(name) => &format!(
                "it is not restarted, because it could not start again without volume {name}"
            ),
            Self::LacksValue(path) => {
                &format!("it is not restarted, because its folder no longer has {path}")
            }
            Self::Copied => {
                "the engine's settings for it contain an old value, inside another variable or \
                 an argument; change them and recreate it, or see 'coffer import compose'"
            }
            Self::NotNotified => "it has not opened the new version",
            Self::IgnoredSignal => "it was notified, but has not opened the new version",
            Self::Assumed => "it may have opened the old version while cofferd was not watching",
            Self::Unobserved => "its node cannot tell whether it has opened its files",
            Self::DeliveryOnly => "only delivery counts for it",
            Self::Exempt(label @ VersionRef::Label(_)) => &format!("it follows @{label}"),
            Self::Exempt(number) => &format!("it is pinned to version {number}"),
        };
        f.write_str(text)
    }
}

impl HolderReport {
    /// Estimates the report's size, as a number of versions.
    pub fn weight(&self) -> usize {
        /// The number of versions that are as long as a holder's texts usually are.
        const TEXT: usize = 16;
        match self {
            Self::Volumes(report) => {
                let entries = report.volumes.iter().flat_map(|usage| {
                    let holders = usage.holders.iter().map(ReportedHolder::version_count);
                    holders.chain([usage.shown.len()])
                });
                let entries = entries.chain(report.newer_files.iter().map(|_| 0));
                entries
                    .map(|versions| versions.saturating_add(TEXT))
                    .fold(TEXT, usize::saturating_add)
            }
            Self::Tasks(tasks) => tasks
                .iter()
                .map(|(_, opened)| opened.len())
                .fold(tasks.len(), usize::saturating_add),
        }
    }
}

/// Returns the ID that stands for a certificate's directory in a list of opened versions.
pub fn certificate_slot(target: &str) -> ObjectId {
    let hash = digest(&SHA256, target.as_bytes());
    ObjectId::from_entropy(*hash.as_ref().first_chunk().expect("SHA-256 is longer than an ID"))
}

impl HeldVersion {
    /// Describes an opened certificate. The version is the start of its serial number.
    pub fn of_certificate(target: &str, serial: Serial) -> Self {
        let start = serial.bytes().first_chunk().copied().map_or(0, u32::from_be_bytes);
        Self::new(certificate_slot(target), start)
    }

    /// Returns the part of a sorted list that concerns one object.
    pub fn of_object(versions: &[Self], object: ObjectId) -> &[Self] {
        let start = versions.partition_point(|held| held.object < object);
        let end = versions.partition_point(|held| held.object <= object);
        versions.get(start..end).unwrap_or_default()
    }

    /// Returns the versions that a program uses: those that it was given, except where it last
    /// opened others. All three lists are sorted.
    pub fn in_use(delivered: &[Self], opened: &[Self]) -> Vec<Self> {
        let mut in_use = Vec::new();
        for files in delivered.chunk_by(|a, b| a.object == b.object) {
            let Some(first) = files.first() else { continue };
            let opened = Self::of_object(opened, first.object);
            let is_unread = |file: &Self| {
                opened.iter().any(|old| old.is_standby == file.is_standby && !files.contains(old))
            };
            in_use.extend(files.iter().filter(|file| !is_unread(file)).chain(opened));
        }
        in_use.sort_unstable();
        in_use.dedup();
        in_use
    }
}
