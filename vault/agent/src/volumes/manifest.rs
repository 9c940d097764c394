//! Describes a volume's files, so that the next daemon can read them back from the kernel. This
//! node may have the only copy: a template may be broken, or the volume placed elsewhere.

use std::fs;
use std::io::Read as _;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use coffer_core::id::{ObjectId, ServiceId, TaskId};
use coffer_core::placeholder::Tag;
use coffer_core::time::Timestamp;
use coffer_fusefs::{File, FileName};
use coffer_memory::Guarded;
use rustix::fs::{Mode, OFlags, openat};
use serde::{Deserialize, Serialize};

use super::{RestoreState, Source};
use crate::opens::TemplateInputs;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    task: String,
    volume: String,
    #[serde(default)]
    team: String,
    tag: Option<Tag>,
    last_change: (u64, u64),
    files: Vec<Entry>,
    restore: RestoreState,
    inputs: TemplateInputs,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    name: String,
    object: String,
    version: u64,
    inputs_hash: u64,
    modified_ns: i64,
    is_standby: bool,
}

impl Manifest {
    pub(super) fn of(source: &Source) -> Self {
        let to_entry = |file: &File| Entry {
            name: file.name.as_str().to_owned(),
            object: file.object.clone(),
            version: file.version,
            inputs_hash: file.inputs_hash,
            modified_ns: file.modified_ns,
            is_standby: source.version_of(file).is_some_and(|held| held.is_standby),
        };
        let (index, time) = source.last_change;
        Self {
            task: source.task.to_string(),
            volume: source.service.to_string(),
            team: source.team.clone(),
            tag: source.tag.clone(),
            last_change: (index, time.nanos()),
            restore: source.restore.clone(),
            inputs: source.inputs.clone(),
            files: source.files.iter().map(to_entry).collect(),
        }
    }

    /// Reads the files below `root`. The manifest may be one change behind them, so missing files
    /// are skipped.
    pub(super) fn read_files(&self, root: BorrowedFd<'_>) -> Option<Source> {
        let standby = self.files.iter().filter(|entry| entry.is_standby);
        let standby = standby
            .filter_map(|entry| Some((ObjectId::parse(&entry.object).ok()?, entry.name.clone())));
        let (index, nanos) = self.last_change;
        Some(Source {
            task: TaskId::parse(&self.task).ok()?,
            service: ServiceId::parse(&self.volume).ok()?,
            team: self.team.clone(),
            tag: self.tag.clone(),
            files: self.files.iter().filter_map(|entry| entry.read(root)).collect(),
            standby_files: standby.collect(),
            previous_certificates: Vec::new(),
            is_recovered: true,
            restore: self.restore.clone(),
            inputs: self.inputs.clone(),
            last_change: (index, Timestamp::from_nanos(nanos)),
        })
    }
}

impl Entry {
    /// Reads this file into guarded memory. Returns `None` if it is missing or cannot be read.
    fn read(&self, root: BorrowedFd<'_>) -> Option<File> {
        let name = FileName::parse(&self.name).ok()?;

        // Without `NONBLOCK`, the open would wait for any process that has a lease on the file.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let mut file = fs::File::from(openat(root, name.as_str(), flags, Mode::empty()).ok()?);
        let metadata = file.metadata().ok()?;

        // The closure cannot return an error, so it leaves its result in `read_result`.
        let length = metadata.len().try_into().ok()?;
        let mut read_result = Ok(());
        let content =
            Guarded::filled(length, |buffer| read_result = file.read_exact(buffer)).ok()?;
        read_result.ok()?;

        Some(File {
            name,
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode() & 0o777,
            object: self.object.clone(),
            version: self.version,
            inputs_hash: self.inputs_hash,
            modified_ns: self.modified_ns,
            content: Arc::new(content),
        })
    }
}
