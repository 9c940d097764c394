//! Models a disk's contents after a power loss. Everything up to the last flushes survives, along
//! with any part of the later operations.

use super::random::SeededRng;
use super::{FaultyDisk, Image, Operation};

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;
/// The unit in which the page cache writes data back.
const PAGE: usize = 4096;
/// The maximum number of pending operations for which every subset is tried.
const ALL_SUBSETS: usize = 4;

/// The effect of a power loss on one unflushed operation.
#[derive(Clone, Copy, Debug)]
pub enum CrashOutcome {
    Kept,
    Lost,
    /// The write's data is lost, but the file was extended with zeros.
    SizeOnly,
    /// Only the first bytes of the write survive.
    Prefix(usize),
    /// Only the units whose bit is set survive. The bit pattern repeats for long writes.
    Units {
        bytes: usize,
        bits: u64,
    },
}

/// A replay of a recording, one operation at a time.
pub struct CrashReplay {
    operations: Vec<Operation>,
    position: usize,
    /// The durable contents.
    durable: Image,
    /// The contents that a reader sees.
    live: Image,
    /// Operations that may be lost, oldest first.
    pending: Vec<usize>,
}

impl CrashReplay {
    /// Starts before the first operation of a disk's recording.
    pub fn new(disk: &FaultyDisk) -> Self {
        let (durable, operations) = disk.recording();
        Self { operations, position: 0, live: durable.clone(), durable, pending: Vec::new() }
    }

    /// Returns the number of operations replayed so far.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Returns the operations that are not yet durable.
    pub fn pending(&self) -> Vec<&Operation> {
        self.pending.iter().map(|index| &self.operations[*index]).collect()
    }

    /// Replays the next operation.
    pub fn step(&mut self) -> Option<Operation> {
        let operation = self.operations.get(self.position)?.clone();
        match &operation {
            Operation::Flush { file } => self.settle(*file, true),
            Operation::Lost { file } => self.settle(*file, false),
            Operation::FlushNames { dir } => {
                let (names, rest) = self.split(|operation| is_name_in(operation, dir));
                names.iter().for_each(|index| self.durable.apply(&self.operations[*index]));
                self.pending = rest;
            }
            Operation::Mark(_) => {}
            Operation::Create { .. }
            | Operation::Write { .. }
            | Operation::Rename { .. }
            | Operation::Remove { .. } => self.pending.push(self.position),
        }
        self.live.apply(&operation);
        self.position += 1;
        Some(operation)
    }

    fn settle(&mut self, file: usize, is_durable: bool) {
        let (writes, rest) = self.split(|operation| is_write(operation, Some(file)));
        for index in writes.into_iter().filter(|_| is_durable) {
            self.durable.apply(&self.operations[index]);
        }
        self.pending = rest;
    }

    fn split(&self, predicate: impl Fn(&Operation) -> bool) -> (Vec<usize>, Vec<usize>) {
        self.pending.iter().partition(|index| predicate(&self.operations[**index]))
    }

    /// Returns the disk after a process crash at this point. Pending operations are readable but
    /// still not durable.
    pub fn disk_after_kill(&self) -> FaultyDisk {
        let pending = self.pending().into_iter().cloned().collect();
        FaultyDisk::with_pending(self.durable.clone(), pending, self.live.clone())
    }

    /// Returns the disk's contents after a power loss, given an outcome for each pending operation.
    pub fn image(&self, outcomes: &[CrashOutcome]) -> Image {
        let mut image = self.durable.clone();
        for (index, outcome) in self.pending.iter().zip(outcomes) {
            apply(&mut image, &self.operations[*index], *outcome);
        }
        image
    }

    /// Returns a random disk state that a power loss at this point could leave.
    pub fn random_image(&self, rng: &mut SeededRng) -> Image {
        let outcomes: Vec<_> = self.pending.iter().map(|_| random_outcome(rng)).collect();
        self.image(&outcomes)
    }

    /// Returns disk states that a power loss at this point could leave: every subset of the pending
    /// operations (if there are few), `random_count` random states, and each way of tearing the
    /// last write.
    pub fn images(&self, rng: &mut SeededRng, random_count: usize) -> Vec<Image> {
        let count = self.pending.len();
        let mut images = Vec::new();
        if count <= ALL_SUBSETS {
            for subset in 0_u32..1 << count {
                let outcomes: Vec<_> =
                    (0..count).map(|index| subset_outcome(subset, index)).collect();
                images.push(self.image(&outcomes));
            }
        } else {
            images.push(self.image(&vec![CrashOutcome::Kept; count]));
            images.push(self.image(&vec![CrashOutcome::Lost; count]));
        }

        for _ in 0..random_count.min(count * random_count) {
            let outcomes: Vec<_> = (0..count).map(|_| random_outcome(rng)).collect();
            images.push(self.image(&outcomes));
        }

        let last = self.pending.iter().rposition(|index| is_write(&self.operations[*index], None));
        if let Some(last) = last {
            for torn in self.torn_outcomes(self.pending[last], rng) {
                let mut outcomes: Vec<_> = (0..count).map(|_| random_outcome(rng)).collect();
                outcomes[last] = torn;
                images.push(self.image(&outcomes));
            }
        }

        images
    }

    fn torn_outcomes(&self, operation: usize, rng: &mut SeededRng) -> Vec<CrashOutcome> {
        let Operation::Write { bytes, .. } = &self.operations[operation] else {
            return Vec::new();
        };
        let step = if bytes.len() <= 3 * PAGE { SECTOR } else { PAGE };
        let mut outcomes: Vec<_> =
            (0..bytes.len()).step_by(step).map(CrashOutcome::Prefix).collect();
        for unit in [SECTOR, PAGE] {
            outcomes.push(CrashOutcome::Units { bytes: unit, bits: rng.next_u64() });
            // Also try losing only the first unit, and losing only the last one.
            outcomes.push(CrashOutcome::Units { bytes: unit, bits: !1 });
            let last = bytes.len().div_ceil(unit).saturating_sub(1);
            outcomes.push(CrashOutcome::Units { bytes: unit, bits: !(1 << (last % 64)) });
        }
        outcomes.push(CrashOutcome::SizeOnly);
        outcomes
    }
}

fn is_write(operation: &Operation, target: Option<usize>) -> bool {
    matches!(operation, Operation::Write { file, .. } if target.is_none_or(|target| target == *file))
}

/// Returns whether the operation changes an entry directly in `dir`.
fn is_name_in(operation: &Operation, dir: &str) -> bool {
    let (Operation::Create { name, .. }
    | Operation::Remove { name, .. }
    | Operation::Rename { to: name, .. }) = operation
    else {
        return false;
    };
    name.strip_prefix(dir).is_some_and(|rest| !rest.contains('/'))
}

fn subset_outcome(subset: u32, index: usize) -> CrashOutcome {
    if subset >> index & 1 == 1 { CrashOutcome::Kept } else { CrashOutcome::Lost }
}

fn random_outcome(rng: &mut SeededRng) -> CrashOutcome {
    match rng.below(8) {
        0..3 => CrashOutcome::Kept,
        3..6 => CrashOutcome::Lost,
        6 => CrashOutcome::SizeOnly,
        _ => CrashOutcome::Units { bytes: SECTOR, bits: rng.next_u64() },
    }
}

fn apply(image: &mut Image, operation: &Operation, outcome: CrashOutcome) {
    let Operation::Write { file, offset, bytes } = operation else {
        // Directory operations are atomic.
        if !matches!(outcome, CrashOutcome::Lost) {
            image.apply(operation);
        }
        return;
    };

    if matches!(outcome, CrashOutcome::Kept) {
        return image.write(*file, *offset, bytes);
    }

    let survives = |position: usize| match outcome {
        CrashOutcome::Kept => true,
        CrashOutcome::Lost | CrashOutcome::SizeOnly => false,
        CrashOutcome::Prefix(length) => position < length,
        CrashOutcome::Units { bytes, bits } => bits >> (position / bytes % 64) & 1 == 1,
    };
    for (index, sector) in bytes.chunks(SECTOR).enumerate() {
        if survives(index * SECTOR) {
            image.write(*file, offset + index * SECTOR, sector);
        }
    }

    if matches!(outcome, CrashOutcome::SizeOnly) {
        image.extend(*file, offset + bytes.len());
    }
}
