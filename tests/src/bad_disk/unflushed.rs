//! An undo log of unflushed writes, used to reconstruct what the disk would hold without them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::disk::random::SeededRng;

/// The unit that a disk writes atomically.
pub(super) const SECTOR: usize = 512;

/// The undo record for one write or resize.
struct Change {
    offset: u64,
    before: Vec<u8>,
    length_before: u64,
}

/// A file's changes since its last flush, oldest first.
#[derive(Default)]
pub(super) struct Changes {
    changes: Vec<Change>,
    /// The on-disk contents of sectors whose flush failed. Readers see the newer data until a power
    /// loss.
    lost: BTreeMap<u64, Vec<u8>>,
}

impl Changes {
    /// Saves the bytes that a write is about to overwrite.
    pub(super) fn before_write(
        &mut self,
        file: &File,
        offset: u64,
        count: usize,
    ) -> io::Result<()> {
        let length_before = file.metadata()?.len();
        let mut before = read(file, offset, count)?;
        let end = offset + as_u64(count);
        // A sector that was lost in a failed flush can become durable again once it is overwritten.
        // Its undo record must contain what is really on disk, not what readers see.
        let covered: Vec<u64> = (offset.div_ceil(as_u64(SECTOR))..end / as_u64(SECTOR)).collect();
        for sector in covered {
            let Some(stored) = self.lost.remove(&sector) else { continue };
            let start = as_usize(sector * as_u64(SECTOR) - offset);
            let count = stored.len().min(before.len().saturating_sub(start));
            before[start..start + count].copy_from_slice(&stored[..count]);
        }
        self.changes.push(Change { offset, before, length_before });
        Ok(())
    }

    /// Saves the bytes that a resize is about to discard.
    pub(super) fn before_resize(&mut self, file: &File, length: u64) -> io::Result<()> {
        let length_before = file.metadata()?.len();
        let before = read(file, length, as_usize(length_before.saturating_sub(length)))?;
        self.changes.push(Change { offset: length, before, length_before });
        Ok(())
    }

    /// Marks all changes as durable. Sectors that were already lost stay lost.
    pub(super) fn mark_flushed(&mut self) {
        self.changes.clear();
    }

    /// Marks all changes as lost, after a failed flush.
    pub(super) fn mark_lost(&mut self, file: &File) -> io::Result<()> {
        let (live, stored) = self.images(file)?;
        self.changes.clear();
        for (sector, (live, stored)) in (0..).zip(live.chunks(SECTOR).zip(stored.chunks(SECTOR))) {
            if live != stored {
                self.lost.entry(sector).or_insert_with(|| stored.to_vec());
            }
        }
        Ok(())
    }

    /// Returns the file's contents with and without the changes, zero-padded to the same length.
    fn images(&self, file: &File) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let mut live = read(file, 0, as_usize(file.metadata()?.len()))?;
        let mut stored = live.clone();
        for Change { offset, before, length_before } in self.changes.iter().rev() {
            let from = as_usize(*offset);
            let length = as_usize(*length_before);
            stored.resize(length.max(from + before.len()), 0);
            stored[from..from + before.len()].copy_from_slice(before);
            stored.truncate(length);
        }
        let length = live.len().max(stored.len());
        live.resize(length, 0);
        stored.resize(length, 0);
        Ok((live, stored))
    }

    /// Simulates a power loss. Each sector, and the file's length, randomly ends up either new or
    /// old.
    pub(super) fn simulate_power_loss(&self, file: &File, rng: &mut SeededRng) -> io::Result<()> {
        let (live, stored) = self.images(file)?;
        let sectors = live.chunks(SECTOR).zip(stored.chunks(SECTOR));
        // In a third of the cases, keep either all sectors or none, as when a single write was in
        // flight.
        let keep_all = (rng.below(3) == 0).then(|| rng.next_bool());
        for (sector, (live, stored)) in (0_u64..).zip(sectors) {
            if live != stored && !keep_all.unwrap_or_else(|| rng.next_bool()) {
                file.write_all_at(stored, sector * as_u64(SECTOR))?;
            }
        }
        for (sector, stored) in &self.lost {
            file.write_all_at(stored, sector * as_u64(SECTOR))?;
        }
        if let Some(first) =
            self.changes.first().filter(|_| !keep_all.unwrap_or_else(|| rng.next_bool()))
        {
            file.set_len(first.length_before)?;
        }
        Ok(())
    }
}

fn read(file: &File, offset: u64, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    let mut filled = 0;
    while filled < count {
        match file.read_at(&mut bytes[filled..], offset + as_u64(filled))? {
            0 => break,
            bytes_read => filled += bytes_read,
        }
    }
    bytes.truncate(filled);
    Ok(bytes)
}

fn as_u64(count: usize) -> u64 {
    u64::try_from(count).expect("sizes fit in 64 bits")
}

fn as_usize(count: u64) -> usize {
    usize::try_from(count).expect("test files fit in memory")
}
