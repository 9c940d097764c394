//! Collects the opens in volumes until the next survey assigns them to containers.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;

use super::observer::mount_of;
use crate::opens::TrackedFile;
use crate::opens::lineage::Process;

/// With this many waiting, a survey is due. With twice as many, unfamiliar readers are merged.
const READS_DUE: usize = 1_024;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reader {
    /// A process and its ancestors. It is a container's program if they include its init.
    Lineage(Vec<u32>),
    /// A process that exited too soon to be inspected, and the mount that it used.
    Mount(u64),
}

#[derive(Clone)]
pub(super) struct Read {
    sequence: u64,
    pub reader: Reader,
    pub volume: String,
    pub file: Arc<TrackedFile>,
    /// An open file on the reader's mount, which keeps a restarted container from reusing its ID.
    pin: Option<Arc<OwnedFd>>,
}

/// A reader, and the device and inode of a file.
type Key = (Reader, (u64, u64));

#[derive(Default)]
pub(super) struct Reads {
    /// The init processes of the containers in the last survey.
    pub inits: BTreeSet<u32>,
    waiting: BTreeMap<Key, Read>,
    /// The reads that the last survey handled. Repeating one is no reason for another survey.
    handled: BTreeSet<Key>,
    sequence: u64,
}

impl Reads {
    /// Adds an open, and returns whether it may change a container's state.
    pub(super) fn add(
        &mut self,
        lineage: Option<Vec<Process>>,
        descriptor: BorrowedFd<'_>,
        inode: (u64, u64),
        volume: String,
        file: Arc<TrackedFile>,
    ) -> bool {
        let pids: Option<Vec<_>> =
            lineage.map(|lineage| lineage.iter().map(|process| process.pid).collect());
        let init = pids.iter().flatten().copied().find(|pid| self.inits.contains(pid));
        let (reader, is_relevant) = match (init, pids) {
            (Some(init), _) => (Reader::Lineage(vec![init]), true),
            // This is usually a health check. A new container's mount has already caused a survey.
            (None, Some(pids)) if self.waiting.len() < 2 * READS_DUE => {
                (Reader::Lineage(pids), false)
            }
            (None, _) => (Reader::Mount(mount_of(descriptor).unwrap_or(0)), true),
        };

        let is_mount = matches!(reader, Reader::Mount(_));
        let pin = if is_mount { self.pin_mount(&reader, descriptor) } else { None };

        self.sequence += 1;
        let key = (reader.clone(), inode);
        let is_news = is_relevant && !self.handled.contains(&key);
        let read = Read { sequence: self.sequence, reader, volume, file, pin };
        let is_first = self.waiting.insert(key, read).is_none();
        is_first && (is_news || self.waiting.len() == READS_DUE)
    }

    /// Returns an open file on a reader's mount. All waiting reads on one mount share it.
    fn pin_mount(&self, reader: &Reader, descriptor: BorrowedFd<'_>) -> Option<Arc<OwnedFd>> {
        let next = self.waiting.range((reader.clone(), (0, 0))..).next();
        match next {
            Some((_, read)) if read.reader == *reader && read.pin.is_some() => read.pin.clone(),
            _ => descriptor.try_clone_to_owned().ok().map(Arc::new),
        }
    }

    /// Returns the waiting reads, oldest first. They stay until `finish`, in case the survey fails.
    pub(super) fn waiting(&self) -> Vec<Read> {
        let mut reads: Vec<_> = self.waiting.values().cloned().collect();
        reads.sort_by_key(|read| read.sequence);
        reads
    }

    pub(super) fn finish(&mut self, reads: &[Read], inits: BTreeSet<u32>) {
        let last = reads.last().map_or(0, |read| read.sequence);
        self.handled = self
            .waiting
            .extract_if(.., |_, read| read.sequence <= last)
            .map(|(key, _)| key)
            .collect();
        self.inits = inits;
    }
}
