//! Volumes: secrets for containers and systemd units that Coffer does not run.
//!
//! A volume has a name, grants and a placement. It is stored in the table of services, as
//! [`Mode::Volume`], and its copy on a node in the table of tasks, so that names, permissions,
//! quotas, holders and certificates work alike for both. Unlike a task, a copy has no process, is
//! updated in place, and stays on a node that is drained or down.
//!
//! Each node reports the containers and units that hold its volumes.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::environment::{Environment, FIELDS_DIR, INDEX_FILE};
use crate::id::{ObjectId, TaskId};
use crate::limits::{HELD_REPORTED_MAX, HOLDER_TEXT_BYTES_MAX, HOLDERS_REPORTED_MAX};
use crate::name::ServiceName;
use crate::service::container::is_in;
use crate::service::task::HeldVersion;
use crate::service::{CertificateGrant, Grant, Mode, Placement, ServiceSpec, SpecError, TaskSpec};
use crate::state::command::ObjectKind;

/// The name of the file that holds the workload roots.
pub const ROOTS_FILE: &str = "ca.pem";

/// The value of `VolumeReport::blind_spot` when the report was truncated.
const TOO_MANY: &str = "it has more containers and units than it can report";

const NEWER_FILES_MAX: usize = 100;
const WORKED_WITH_MAX: usize = 10;

/// Marks a volume in a list of service names, which cannot contain spaces.
pub(crate) const VOLUME_PREFIX: &str = "volume ";

/// A volume's contents, and the nodes that have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSpec {
    pub name: ServiceName,
    pub grants: Vec<Grant>,
    pub certificates: Vec<CertificateGrant>,
    /// Whether the volume contains [`ROOTS_FILE`].
    pub has_roots: bool,
    pub environment: Environment,
    pub placement: Placement,
}

/// The state of a volume on one node, from the most to the least serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyState {
    /// The node cannot build the newest files, and keeps those that it has.
    Failed,
    /// The placement no longer includes the node, which keeps its files for their holders.
    Retained,
    Down,
    Updating,
    Removing,
    Ready,
}

/// A node's report of the containers and systemd units that use its volumes, and of whether that
/// list may be incomplete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts that a node reports")]
pub struct VolumeReport {
    /// Whether the node serves volumes to a Docker Engine.
    pub serves_docker: bool,
    /// Whether the driver is off, although the engine has containers that use it.
    pub needs_driver: bool,
    /// Whether tasks get their secrets as in-memory files, in which case file opens are not
    /// audited.
    pub tasks_unaudited: bool,
    /// Whether the node is unable to audit file opens in volumes.
    pub volumes_unaudited: bool,
    /// The reason why holders may be missing or out of date. Usually empty.
    pub blind_spot: String,
    pub volumes: Vec<VolumeUse>,
    /// The files that the cluster has lost, as `VOLUME/PATH`, or as `VOLUME/*` for a whole volume.
    pub newer_files: Vec<String>,
}

/// The use of one volume on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeUse {
    pub volume: String,
    /// The versions that a holder would get if it started now. Here and in `holders`, a
    /// certificate appears under the service's ID, with a hash of its files as the version.
    pub shown: Vec<HeldVersion>,
    pub holders: Vec<ReportedHolder>,
    pub restart: Restart,
    /// Whether versions or holders were left out, because the report was too large.
    pub is_truncated: bool,
    /// Whether the restart would return to versions that this node's holders have run on.
    pub is_rollback: bool,
    /// The key of the holder that the node would restart.
    pub next: String,
    /// Whether a failing holder depends on that one.
    pub is_needed: bool,
}

/// A container or systemd unit that has a volume's secrets, and is running, or should be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts that a node reports")]
pub struct ReportedHolder {
    pub kind: HolderKind,
    pub name: String,
    /// The versions that it was last started or signaled with, or else those in its files.
    pub held: Vec<HeldVersion>,
    /// The versions that its program last opened.
    pub opened: Vec<HeldVersion>,
    pub on_rotation: OnRotation,
    /// Whether some of its opens may have been missed.
    pub is_unobserved: bool,
    /// Whether it has declared that delivery is enough.
    pub is_delivery_only: bool,
    pub proof: Proof,
    /// Its image or its unit's name. Set only with a brief or a full proof.
    pub image: String,
    /// Whether its node is going to restart it.
    pub awaits_restart: bool,
    /// The holder that must be restarted first, and a volume without which it could not start
    /// again. Both are usually empty.
    pub dependency: String,
    pub missing_volume: String,
    /// Describes a label or setting that was ignored. Usually empty.
    pub mistake: String,
    /// The path in one of its placeholders that the volume cannot fill in. Usually empty.
    pub missing_value: String,
    /// The variables in which the volume overrides its own setting, separated by commas.
    pub overridden: String,
    /// Whether its settings in the engine contain a value, which only recreating it changes.
    pub has_copies: bool,
    /// Whether it mounts a volume that is meant for variables, but started without them.
    pub lacks_variables: bool,
    /// Whether a restart would give it other variables, even if only by adding or removing one.
    pub has_old_variables: bool,
    pub failure: Option<HolderFailure>,
}

/// How far a holder has shown that it runs with new versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proof {
    /// It has not been given any lately.
    #[default]
    None,
    Pending,
    /// Enough for the next restart on its own node.
    Brief,
    /// Enough for the same program on the other nodes.
    Full,
}

/// The reason why a holder is not running properly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts that a node reports")]
pub struct HolderFailure {
    pub reason: String,
    /// Whether it has been restarted or given new versions since it last ran properly.
    pub is_blamed: bool,
    /// Whether it was already failing before it got its present versions.
    pub is_repeated: bool,
    /// Whether something is still being tried that may well end the failure.
    pub is_recovering: bool,
    /// Whether it is stopped, and its engine will not start it.
    pub is_down: bool,
    /// The versions that it last ran on, where it now has others.
    pub worked_with: Vec<HeldVersion>,
    /// Whether an operator has let the restarts go on without it, and whether one wants it to stay
    /// stopped. Only the managers set these.
    pub is_skipped: bool,
    pub is_dismissed: bool,
}

impl ReportedHolder {
    /// Describes a healthy holder that has opened nothing.
    pub fn new(
        kind: HolderKind,
        name: &str,
        held: Vec<HeldVersion>,
        on_rotation: OnRotation,
    ) -> Self {
        Self { kind, name: name.to_owned(), held, on_rotation, ..Self::default() }
    }

    /// Returns the versions of an object that it was given. If the volume no longer has the object,
    /// these are the versions that its program has opened.
    pub fn given(&self, object: ObjectId) -> &[HeldVersion] {
        match HeldVersion::of_object(&self.held, object) {
            [] => HeldVersion::of_object(&self.opened, object),
            held => held,
        }
    }

    /// Returns how many versions it adds to a report.
    pub(crate) fn version_count(&self) -> usize {
        let worked_with = self.failure.iter().flat_map(|failure| &failure.worked_with);
        self.versions().chain(worked_with).count()
    }

    fn sanitize(&mut self) {
        let Self { name, image, dependency, missing_volume, mistake, .. } = self;
        [name, image, dependency, missing_volume, mistake].into_iter().for_each(sanitize);
        [&mut self.missing_value, &mut self.overridden].into_iter().for_each(sanitize);

        if let Some(failure) = &mut self.failure {
            sanitize(&mut failure.reason);
            failure.worked_with.truncate(WORKED_WITH_MAX);
        }
    }

    /// Returns the versions that it was given or has opened, including duplicates.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &HeldVersion> {
        self.held.iter().chain(&self.opened)
    }
}

/// The kind of workload that holds a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HolderKind {
    #[default]
    Task,
    /// A volume's files on one node, regardless of whether any container or unit reads them.
    Volume,
    Container,
    Unit,
}

/// The action that a holder has opted in to for when one of its secrets is rotated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnRotation {
    #[default]
    Nothing,
    Signal,
    Restart,
}

/// A node's state in the rolling restart of a volume's holders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Restart {
    #[default]
    Idle,
    /// The node has holders to restart and is waiting for its turn.
    Wanted,
    /// The node may restart its next holder now. Only the managers set this state.
    Granted,
}

/// An error for a volume that cannot be taken from a node because it is, or may be, in use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeInUse {
    #[error(
        "volume {volume} is in use by {holder} on {node}: stop the holders listed by 'coffer volume ps {volume}', or run 'coffer volume rm --force {volume}'"
    )]
    By { volume: String, holder: String, node: String },
    #[error(
        "volume {volume} may be in use on {node} ({reason}): try again, or run 'coffer volume rm --force {volume}'"
    )]
    Unknown { volume: String, node: String, reason: String },
    #[error(
        "this would take a volume from a node that uses it: {0}. Stop the holders first, or use --force: they then keep their files, but get no new versions or certificates"
    )]
    Displaced(String),
}

impl From<VolumeSpec> for ServiceSpec {
    fn from(
        VolumeSpec { name, grants, certificates, has_roots, environment, placement }: VolumeSpec,
    ) -> Self {
        let contents =
            TaskSpec { grants, certificates, has_roots, environment, ..TaskSpec::default() };
        Self { replicas: 0, mode: Mode::Volume, placement, ..Self::of(name, contents) }
    }
}

impl ServiceSpec {
    pub fn is_volume(&self) -> bool {
        self.mode == Mode::Volume
    }

    pub fn kind(&self) -> ObjectKind {
        if self.is_volume() { ObjectKind::Volume } else { ObjectKind::Service }
    }

    /// Returns the name as a refusal lists it, among those of services.
    pub(crate) fn listed_name(&self) -> String {
        format!("{}{}", if self.is_volume() { VOLUME_PREFIX } else { "" }, self.name)
    }

    /// Returns the paths of a volume's files, and of its certificates' directories.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        let files = self.task.grants.iter().filter_map(Grant::name_in_directory);
        let directories = self.task.certificates.iter().map(|grant| grant.target.as_str());
        files.chain(directories).chain(self.task.has_roots.then_some(ROOTS_FILE))
    }

    /// Checks that a volume holds only files, and that they fit in one directory.
    pub(super) fn validate_volume(&self) -> Result<(), SpecError> {
        let TaskSpec { grants, environment, .. } = &*self.task;
        if let Some(grant) = grants.iter().find(|grant| grant.name_in_directory().is_none()) {
            return Err(SpecError::NotAFile { name: grant.name.clone() });
        }

        if !environment.has_variables
            && let Some(grant) = grants.iter().find(|grant| grant.variable.is_some())
        {
            return Err(SpecError::NoVariables { name: grant.name.clone() });
        }
        // A tagged volume only fills in placeholders, and shows no files.
        if environment.tag.is_some() && !self.task.only_follows_one_folder() {
            return Err(SpecError::Placeholders);
        }

        let mut paths: Vec<_> = self.paths().collect();
        if paths.iter().any(|path| is_in(path, INDEX_FILE) || is_in(path, FIELDS_DIR)) {
            return Err(SpecError::ReservedTarget);
        }

        // Sorting by component puts each path directly before any that would be inside it.
        paths.sort_by(|a, b| a.split('/').cmp(b.split('/')));
        match paths.array_windows().find(|[path, next]| is_in(next, path)) {
            Some([path, _]) => Err(SpecError::PathTwice { path: (*path).to_owned() }),
            None => Ok(()),
        }
    }
}

impl TaskSpec {
    fn only_follows_one_folder(&self) -> bool {
        let has_certificates = self.has_roots || !self.certificates.is_empty();
        let has_named_files = !self.grants.iter().all(Grant::is_followed);

        let Environment { folders, has_variables, .. } = &self.environment;
        folders.len() == 1 && !has_variables && !has_certificates && !has_named_files
    }
}

impl VolumeUse {
    /// Returns whether the volume's files or any of its holders hold a version of this object.
    pub fn has(&self, object: ObjectId) -> bool {
        let consumed = self.holders.iter().flat_map(|holder| &holder.held);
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
        if self.volumes.iter().any(|usage| usage.is_truncated && is_relevant(usage)) {
            return Some(TOO_MANY);
        }
        // Every volume that is mounted or loaded is listed, unless there are too many of them.
        let applies = self.blind_spot == TOO_MANY || self.volumes.iter().any(is_relevant);
        Some(self.blind_spot.as_str()).filter(|text| applies && !text.is_empty())
    }

    /// Returns the versions held by all holders, including duplicates.
    pub fn held(&self) -> impl Iterator<Item = &HeldVersion> {
        self.volumes.iter().flat_map(|usage| &usage.holders).flat_map(ReportedHolder::versions)
    }

    /// Truncates the report to its limits and makes its strings safe to print to a terminal.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.truncate_volumes();
        self.newer_files.truncate(NEWER_FILES_MAX);

        sanitize(&mut self.blind_spot);
        self.newer_files.iter_mut().for_each(sanitize);
        for usage in &mut self.volumes {
            sanitize(&mut usage.volume);
            sanitize(&mut usage.next);
            usage.holders.iter_mut().for_each(ReportedHolder::sanitize);
        }
        self
    }

    /// Drops the volumes, holders and versions that exceed the limits, and records that it did.
    fn truncate_volumes(&mut self) {
        if self.volumes.len() > HOLDERS_REPORTED_MAX {
            self.volumes.truncate(HOLDERS_REPORTED_MAX);
            TOO_MANY.clone_into(&mut self.blind_spot);
        }

        // Small volumes take their share first, so that a large one cannot crowd them out.
        let mut by_size: Vec<_> = self.volumes.iter_mut().collect();
        by_size.sort_by_cached_key(|usage| {
            // Holders are limited too, so each weighs at least an equal share of the versions.
            let min_size = HELD_REPORTED_MAX / HOLDERS_REPORTED_MAX;
            let sizes = usage.holders.iter().map(|holder| holder.held.len().max(min_size));
            sizes.fold(usage.shown.len(), usize::saturating_add)
        });

        let mut capacity = Capacity { holders: HOLDERS_REPORTED_MAX, versions: HELD_REPORTED_MAX };
        for usage in by_size {
            if !capacity.try_take(Capacity { holders: 0, versions: usage.shown.len() }) {
                usage.shown.clear();
                usage.is_truncated = true;
            }

            let holder_count = usage.holders.len();
            usage.holders.retain(|holder| {
                let versions = holder.held.len().max(holder.opened.len());
                capacity.try_take(Capacity { holders: 1, versions })
            });
            usage.is_truncated |= usage.holders.len() < holder_count;
        }
    }
}

/// An amount of space in a report.
struct Capacity {
    holders: usize,
    versions: usize,
}

impl Capacity {
    /// Deducts `needed` if it fits, and returns whether it did.
    fn try_take(&mut self, needed: Self) -> bool {
        let Some(holders) = self.holders.checked_sub(needed.holders) else { return false };
        let Some(versions) = self.versions.checked_sub(needed.versions) else { return false };
        *self = Self { holders, versions };
        true
    }
}

/// Returns the name of a Docker Swarm container without its task ID, which changes on replacement.
pub fn swarm_slot(name: &str) -> Option<&str> {
    let (slot, task) = name.rsplit_once('.')?;
    // A global service's slot is `SERVICE.NODE`, and a node's ID looks like a task's.
    (slot.contains('.') && TaskId::parse(task).is_ok()).then_some(slot)
}

fn sanitize(text: &mut String) {
    let printable = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
    *text = text.chars().take(HOLDER_TEXT_BYTES_MAX).map(printable).collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_report_is_truncated_and_flagged() {
        let kind = HolderKind::Unit;
        let on_rotation = OnRotation::Nothing;
        let holder = ReportedHolder::new(kind, &"a\u{1b}".repeat(999), vec![], on_rotation);
        let usage =
            VolumeUse { holders: vec![holder; HOLDERS_REPORTED_MAX], ..VolumeUse::default() };
        let report = VolumeReport { volumes: vec![usage; 2], ..VolumeReport::default() }.bounded();
        let [usage, truncated] = &report.volumes[..] else { panic!("{}", report.volumes.len()) };
        assert_eq!(usage.holders.len(), HOLDERS_REPORTED_MAX);
        assert_eq!(usage.holders[0].name, "a ".repeat(HOLDER_TEXT_BYTES_MAX / 2));
        assert!(!usage.is_truncated && truncated.is_truncated && truncated.holders.is_empty());
        assert_eq!(report.clone().bounded(), report);
    }
}
