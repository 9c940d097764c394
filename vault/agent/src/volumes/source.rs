//! A volume's files in this daemon's memory, and their copy in the kernel.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use coffer_audit::secret_access::{OpenDetails, OpenLog};
use coffer_core::id::{ObjectId, ServiceId, TaskId};
use coffer_core::placeholder::Tag;
use coffer_core::service::task::HeldVersion;
use coffer_core::service::{Grant, TaskSpec};
use coffer_core::time::Timestamp;
use coffer_fusefs::File;
use coffer_fusefs::ram::RamFiles;
use rustix::fs::{AtFlags, Stat};

use super::fields::variable_of;
use super::observer::Queue;
use super::restored::{RestoreState, is_certified};
use crate::opens::{FileSet, TemplateInputs, TrackedFile};

/// The number of recent revisions whose files can still be identified. This is needed because opens
/// are reported with a short delay.
const REVISIONS_KNOWN: usize = 16;

/// The audit record for opening a file, and what its reader then holds.
pub(super) type ObservedFile = (OpenDetails, Option<Arc<TrackedFile>>);

/// The files of one volume.
#[derive(Clone)]
pub(crate) struct Source {
    pub task: TaskId,
    pub service: ServiceId,
    pub team: String,
    /// Set if the files only fill in placeholders, and no holder may see them.
    pub tag: Option<Tag>,
    pub files: Vec<File>,
    pub inputs: TemplateInputs,
    /// The object and name of each file that follows the `standby` label.
    pub standby_files: BTreeSet<(ObjectId, String)>,
    /// The previous files of each certificate, for a unit that was starting during a renewal.
    pub previous_certificates: Vec<File>,
    /// The log index and the time of the latest change that the files reflect.
    pub last_change: (u64, Timestamp),
    pub restore: RestoreState,
    /// Whether the files were read back from the kernel, as an earlier daemon left them.
    pub is_recovered: bool,
}

/// The in-memory files that containers mount, and that outlive the daemon.
pub(super) struct Volume {
    pub files: RamFiles,
    /// What containers mount instead, if the source has a tag.
    pub blank: Option<RamFiles>,
    pub is_empty: bool,
    /// Whether the engine has the volume. Otherwise only the next daemon reads these files.
    pub is_shared: bool,
    /// Whether opens are recorded. `None` until this daemon has tried to observe them.
    pub is_observed: Option<bool>,
    pub queue: Option<Queue>,
    device: u64,
    /// The recent revisions, newest first. Each maps a file's device and inode numbers to the audit
    /// record for opening that file.
    revisions: VecDeque<BTreeMap<(u64, u64), ObservedFile>>,
}

impl Source {
    /// Removes the files that the volume no longer has. A path or variable that was given to
    /// another secret or config keeps its contents. Returns whether anything changed.
    pub(crate) fn remove_ungranted(&mut self, spec: &TaskSpec) -> bool {
        let mut paths: BTreeSet<_> =
            spec.grants.iter().filter_map(Grant::name_in_directory).collect();
        let variable_paths = self.variable_paths(spec);
        paths.extend(self.restore.ungranted.iter().chain(&variable_paths).map(String::as_str));
        let sources = spec.environment.field_sources.keys().map(ObjectId::as_str);
        let sources: BTreeSet<_> = sources.collect();

        let count = self.files.len();
        self.files.retain(|file| {
            let is_field = variable_of(file).is_some() && sources.contains(file.object.as_str());
            is_field || paths.contains(file.name.as_str()) || is_certified(file, spec)
        });

        if let Err(error) = self.prune_index() {
            tracing::warn!(error, "cannot update a volume's list of variables");
        }
        self.files.len() < count
    }

    /// Returns whether two sources have the same files, without comparing their contents.
    pub(super) fn has_same_files(&self, other: &Self) -> bool {
        let is_same = |(a, b): (&File, &File)| {
            (&a.name, a.uid, a.gid, a.mode) == (&b.name, b.uid, b.gid, b.mode)
                && Arc::ptr_eq(&a.content, &b.content)
        };
        self.files.len() == other.files.len() && self.files.iter().zip(&other.files).all(is_same)
    }

    /// Returns the versions whose number has another value in `next`, as happens after the cluster
    /// has lost writes.
    pub(super) fn reused_numbers(&self, next: &Self) -> Vec<HeldVersion> {
        let times: BTreeMap<_, _> = next
            .files
            .iter()
            .map(|file| ((&file.object, file.version, file.inputs_hash), file.modified_ns))
            .collect();
        let reused = self.files.iter().filter(|file| {
            let time = times.get(&(&file.object, file.version, file.inputs_hash));
            !self.is_certificate(file) && time.is_some_and(|time| *time != file.modified_ns)
        });
        reused.filter_map(|file| self.version_of(file)).collect()
    }

    /// Returns the files' versions, sorted.
    pub(crate) fn held(&self) -> Vec<HeldVersion> {
        let versions = self.files.iter().filter_map(|file| self.version_of(file));
        versions.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn version_of(&self, file: &File) -> Option<HeldVersion> {
        self.file_set().version_of(file)
    }

    pub(super) fn file_set(&self) -> FileSet<'_> {
        FileSet {
            files: &self.files,
            standby: &self.standby_files,
            inputs: &self.inputs,
            service: Some(self.service),
        }
    }

    /// Returns a file and the versions it was built from.
    pub(super) fn credential(&self, id: &str) -> Option<(&File, Vec<HeldVersion>)> {
        let file = self.files.iter().find(|file| self.tag.is_none() && self.has_id(file, id))?;
        if file.inputs_hash == 0 || self.is_certificate(file) {
            return Some((file, vec![self.version_of(file)?]));
        }
        Some((file, self.file_set().track(file)?.versions))
    }

    /// Returns a file from a given version of a certificate, if the volume still has that version.
    pub(super) fn certificate_credential(
        &self,
        id: &str,
        version: u64,
    ) -> Option<(&File, Vec<HeldVersion>)> {
        let mut files = self.files.iter().chain(&self.previous_certificates);
        let file = files.find(|file| file.version == version && self.has_id(file, id))?;
        Some((file, vec![self.version_of(file)?]))
    }

    pub(super) fn is_certificate(&self, file: &File) -> bool {
        file.object == self.service.as_str()
    }

    /// Returns whether a file has this credential ID. An ID cannot contain a slash, so
    /// `web/key.pem` is loaded as `web.key.pem`.
    fn has_id(&self, file: &File, id: &str) -> bool {
        let name = file.name.as_str();
        name == id || self.is_certificate(file) && name.replace('/', ".") == id
    }

    /// Returns the audit record for opening one of the files.
    pub(super) fn open_details(&self, file: &File) -> Option<OpenDetails> {
        Some(OpenDetails::new(self.task, self.service, self.version_of(file)?))
    }

    /// Records that the audit log may be missing opens through the volume.
    pub(super) fn record_audit_gap(&self, opens: &OpenLog, reason: &str) {
        opens.record_gaps((self.task, self.service), &self.held(), reason);
    }
}

impl Volume {
    /// Wraps files that were either inherited from the previous daemon or newly created.
    pub(super) fn new(files: RamFiles) -> io::Result<Self> {
        Ok(Self {
            is_empty: files.is_empty()?,
            device: rustix::fs::fstat(files.root())?.st_dev,
            files,
            blank: None,
            is_shared: false,
            is_observed: None,
            queue: None,
            revisions: VecDeque::new(),
        })
    }

    /// Switches to `files`, and leaves no trace of the previous ones that are not among them.
    pub(super) fn replace(&self, previous: &[File], files: &[File]) -> io::Result<()> {
        self.files.replace(files)?;
        let paths: BTreeSet<_> = files.iter().map(|file| file.name.as_str()).collect();
        for file in previous.iter().filter(|file| !paths.contains(file.name.as_str())) {
            self.files.erase_replaced(&file.name);
        }
        Ok(())
    }

    /// Records opens of the current files, which are those of `source`.
    pub(super) fn observe(&mut self, source: &Source, opens: &OpenLog) {
        self.is_observed = Some(self.queue.is_some());
        if self.is_observed == Some(false) && source.tag.is_none() {
            source.record_audit_gap(opens, "this node cannot watch its volumes with fanotify");
        }
        let find_open_details = |file: &File| {
            let stat = rustix::fs::statat(self.files.root(), file.name.as_str(), AtFlags::empty());
            Some((
                key_of(&stat.ok()?),
                (source.open_details(file)?, source.file_set().track(file).map(Arc::new)),
            ))
        };
        let revision = source.files.iter().filter_map(find_open_details).collect();
        self.revisions.push_front(revision);
        self.revisions.truncate(REVISIONS_KNOWN);
    }

    pub(super) fn contains(&self, file: &Stat) -> bool {
        file.st_dev == self.device
    }

    /// Returns the audit record for an open of a file, if it belongs to a recent revision.
    pub(super) fn find_open_details(&self, file: &Stat) -> Option<&ObservedFile> {
        self.revisions.iter().find_map(|revision| revision.get(&key_of(file)))
    }
}

fn key_of(file: &Stat) -> (u64, u64) {
    (file.st_dev, file.st_ino)
}
