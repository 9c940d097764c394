//! Tests log corruption. Damage must be reported with its file and offset. Only the last batch may
//! be discarded instead, if no later record proves that it was complete. Recovery must never panic,
//! return partial data or invent data.

use std::time::Instant;

use coffer_storage::log::{LogError, Record};
use coffer_tests::disk::random::SeededRng;
use coffer_tests::disk::{FaultyDisk, Image};

use crate::crash::model::{
    LogContents, LogHistory, entry, open, open_as, position_at, vote, write,
};

const BLOCK: usize = 4096;
/// The payload size, in bytes, of an entry that fills most of a disk block.
const WIDE: usize = 3600;

/// The result of opening a log.
#[derive(Debug)]
enum Verdict {
    /// The log is damaged at this file and offset.
    Refused(String, usize),
    /// Any other error, such as an unsupported version or a missing segment.
    Missing(LogError),
    Opened {
        contents: LogContents,
        is_torn: bool,
    },
}

fn verdict(image: &Image) -> Verdict {
    let disk = FaultyDisk::from(image.clone());
    match open(&disk, &mut SeededRng::new(SeededRng::seed())) {
        Ok(log) => Verdict::Opened { contents: log.contents, is_torn: log.is_torn },
        Err(LogError::Damaged { file, offset }) => Verdict::Refused(file, offset),
        Err(other) => Verdict::Missing(other),
    }
}

fn assert_refused_at(
    image: &Image,
    file: &str,
    context: &str,
    offsets: std::ops::RangeInclusive<usize>,
) {
    match verdict(image) {
        Verdict::Refused(error_file, error_offset) => {
            assert_eq!(error_file, file, "{context}");
            assert!(
                offsets.contains(&error_offset),
                "{context}: offset {error_offset}, not in {offsets:?}"
            );
        }
        other => panic!("{context}: {other:?}"),
    }
}

/// The name of the file that records the newest segment's number.
const MARK: &str = "mark";

fn segment(number: u64) -> String {
    format!("{number:016x}.seg")
}

/// Returns a copy of a disk image in which `change` has been applied to the contents of `file`.
fn altered(image: &Image, file: &str, change: impl FnOnce(&mut Vec<u8>)) -> Image {
    let mut bytes = image.get(file).expect("the file is there").to_vec();
    change(&mut bytes);
    let mut copy = image.clone();
    copy.put(file, bytes);
    copy
}

/// Writes two segments. Each starts with a file header and an `Open` record. The first then has
/// four batches, and the second has three batches and a seal.
fn two_segments(size: usize) -> LogHistory {
    let mut rng = SeededRng::new(SeededRng::seed());
    let mut history = LogHistory::begin(&mut rng);
    history.write(vec![vote(1)]);
    for index in 0..5 {
        history.write(vec![entry(index, size)]);
    }
    history.write(vec![Record::Committed(position_at(3)), entry(5, size)]);
    history.end();
    assert_eq!(history.disk.image().get(&segment(3)), None);
    history
}

/// The offset at which the last batch of the first segment ends. `END_OF_SECOND` is the same offset
/// for the second segment, whose seal record starts there.
const END_OF_FIRST: usize = 6 * BLOCK;
const END_OF_SECOND: usize = 5 * BLOCK;

// Covers case 27 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn flipped_byte_is_reported_with_file_and_block() {
    let history = two_segments(150);
    let started = Instant::now();
    let mut flips = 0;
    let image = history.disk.image();
    let mut rng = SeededRng::new(SeededRng::seed());
    for (number, end) in [(1, END_OF_FIRST), (2, END_OF_SECOND)] {
        let file = segment(number);
        let length = image.get(&file).unwrap().len();
        for offset in 0..length {
            // Test every used byte, and a sample of the unused ones.
            if offset > end + 128 && offset % 61 != 0 {
                continue;
            }
            let bit = 1 << rng.below(8);
            let flipped = altered(&image, &file, |bytes| bytes[offset] ^= bit);
            flips += 1;
            let context = format!("{file}: byte {offset} ^ {bit:#x}");
            match verdict(&flipped) {
                Verdict::Refused(error_file, error_offset) => {
                    assert!(offset < end, "{context}: refused");
                    assert_eq!(error_file, file, "{context}");
                    assert_eq!(error_offset, offset / BLOCK * BLOCK, "{context}");
                }
                Verdict::Missing(LogError::Version { .. }) => assert!((8..10).contains(&offset)),
                Verdict::Missing(other) => panic!("{context}: {other}"),
                Verdict::Opened { contents, .. } => {
                    assert!(offset >= end, "{context}: opened");
                    assert_eq!(&contents, history.last(), "{context}");
                }
            }
        }
    }
    println!("{flips} flips in {:?}", started.elapsed());
}

// Covers case 30 in docs/attacks.md.
#[test]
fn truncated_segment_is_reported_at_its_end() {
    let image = two_segments(WIDE).disk.image();
    for file in [segment(1), segment(2)] {
        let length = image.get(&file).unwrap().len();
        for cut in 0..length {
            if cut > 600 && cut % BLOCK > 2 && cut % 97 != 0 {
                continue;
            }
            let truncated = altered(&image, &file, |bytes| bytes.truncate(cut));
            let expected = if cut < BLOCK { 0 } else { cut };
            assert_refused_at(&truncated, &file, &format!("cut at {cut}"), expected..=expected);
        }
    }
}

// Covers case 30 in docs/attacks.md.
#[test]
fn zeroed_tail_is_rejected_or_yields_an_earlier_state() {
    let history = two_segments(WIDE);
    let image = history.disk.image();
    for start in (0..8 * BLOCK).step_by(512) {
        let file = segment(1);
        let start = start.min(image.get(&file).unwrap().len());
        let zeroed = altered(&image, &file, |bytes| bytes[start..].fill(0));
        if start < END_OF_FIRST - 64 {
            // The zeros may start in a batch's padding, in which case the next block is the first
            // damaged one.
            let block = start / BLOCK * BLOCK;
            assert_refused_at(
                &zeroed,
                &file,
                &format!("zeros from {start}"),
                block..=block + BLOCK,
            );
        }
        let file = segment(2);
        let zeroed = altered(&image, &file, |bytes| bytes[start..].fill(0));
        match verdict(&zeroed) {
            Verdict::Refused(error_file, error_offset) => {
                assert!(start < 2 * BLOCK, "zeros from {start}: refused");
                assert_eq!(
                    (error_file, error_offset),
                    (file, start / BLOCK * BLOCK),
                    "zeros from {start}"
                );
            }
            Verdict::Opened { contents, is_torn } => {
                assert!(start >= BLOCK, "zeros from {start}: {}", contents.summary());
                assert!(
                    history.states.contains(&contents),
                    "zeros from {start}: {}",
                    contents.summary()
                );
                let in_batch = (2 * BLOCK..END_OF_SECOND).contains(&start) && start % BLOCK != 0;
                assert_eq!(is_torn, in_batch, "zeros from {start}");
            }
            Verdict::Missing(other) => panic!("zeros from {start}: {other}"),
        }
    }
}

/// Returns the file and offset of each batch that is followed by a later record.
fn covered_blocks() -> impl Iterator<Item = (String, usize)> {
    let blocks_of = |number: u64, end: usize| {
        (2..end / BLOCK).map(move |block| (segment(number), block * BLOCK))
    };
    blocks_of(1, END_OF_FIRST).chain(blocks_of(2, END_OF_SECOND))
}

// Covers cases 30, 31 in docs/attacks.md.
#[test]
fn hole_or_wrong_length_in_mid_log_is_rejected() {
    let image = two_segments(WIDE).disk.image();
    for (file, start) in covered_blocks() {
        let hole = altered(&image, &file, |bytes| bytes[start..start + BLOCK].fill(0));
        assert_refused_at(&hole, &file, &format!("hole at {start}"), start..=start);
        for length in [0, 1, (1 << 31) - 1, u32::MAX] {
            let corrupted = altered(&image, &file, |bytes| {
                bytes[start + 4..start + 8].copy_from_slice(&length.to_le_bytes());
            });
            assert_refused_at(
                &corrupted,
                &file,
                &format!("length {length} at {start}"),
                start..=start,
            );
        }
    }
}

// Covers case 28 in docs/attacks.md.
#[test]
fn swapped_batches_are_reported_at_the_earlier_offset() {
    let image = two_segments(WIDE).disk.image();
    for (file, first) in covered_blocks() {
        let later = covered_blocks().filter(|(other, start)| *other == file && *start > first);
        for (_, second) in later {
            let swapped = altered(&image, &file, |bytes| {
                let (before, after) = bytes.split_at_mut(second);
                before[first..first + BLOCK].swap_with_slice(&mut after[..BLOCK]);
            });
            assert_refused_at(&swapped, &file, &format!("{first} for {second}"), first..=first);
        }
    }
}

// Covers cases 29, 30 in docs/attacks.md.
#[test]
fn old_batch_replayed_after_the_end_is_ignored() {
    let history = two_segments(WIDE);
    let image = history.disk.image();
    let file = segment(2);
    let other_segment = image.get(&segment(1)).unwrap().to_vec();
    for source in 1..5 {
        let same_segment = altered(&image, &file, |bytes| {
            bytes.copy_within(source * BLOCK..(source + 1) * BLOCK, END_OF_SECOND + BLOCK);
        });
        let foreign = altered(&image, &file, |bytes| {
            bytes[END_OF_SECOND + BLOCK..][..BLOCK]
                .copy_from_slice(&other_segment[source * BLOCK..][..BLOCK]);
        });
        for replayed in [same_segment, foreign] {
            match verdict(&replayed) {
                Verdict::Opened { contents, .. } => assert_eq!(&contents, history.last()),
                other => panic!("batch {source} again: {other:?}"),
            }
        }
    }
}

// Covers case 31 in docs/attacks.md.
#[test]
fn bad_length_in_unsealed_batch_drops_only_that_batch() {
    let history = two_segments(WIDE);
    let image = history.disk.image();
    let file = segment(2);
    let last = END_OF_SECOND - BLOCK;
    for length in [0_u32, (1 << 31) - 1, u32::MAX] {
        let corrupted = altered(&image, &file, |bytes| {
            bytes[END_OF_SECOND..].fill(0);
            bytes[last + 4..last + 8].copy_from_slice(&length.to_le_bytes());
        });
        match verdict(&corrupted) {
            Verdict::Opened { contents, is_torn: true } => {
                assert_eq!(contents, history.states[history.states.len() - 2], "length {length}");
            }
            other => panic!("length {length}: {other:?}"),
        }
    }
}

// Covers case 28 in docs/attacks.md.
#[test]
fn segment_from_another_node_is_rejected() {
    let image = two_segments(WIDE).disk.image();
    let disk = FaultyDisk::default();
    let mut rng = SeededRng::new(5);
    let log = open_as(&disk, "another", &mut rng).unwrap();
    for index in 0..6 {
        write(&log.writer, vec![entry(index, 3700)]);
    }
    drop(log);
    let other = disk.image();
    for file in [segment(1), segment(2)] {
        let spliced = altered(&image, &file, |bytes| {
            *bytes = other.get(&file).unwrap().to_vec();
        });
        assert_refused_at(&spliced, &file, "another node's segment", 0..=0);
        // The node's own segment is also rejected under a different number.
        let other_file = if file == segment(1) { segment(2) } else { segment(1) };
        let renamed = altered(&image, &file, |bytes| {
            *bytes = image.get(&other_file).unwrap().to_vec();
        });
        assert_refused_at(&renamed, &file, "renumbered segment", 16..=16);
    }
}

/// Rolling back the newest segment looks like an older disk, which only the cluster can detect. A
/// rollback of any other segment is detected, because the next segment records where it ended.
// Covers case 29 in docs/attacks.md.
#[test]
fn rolled_back_segment_is_rejected_unless_newest() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let mut history = LogHistory::begin(&mut rng);
    history.write(vec![vote(1), entry(0, 100)]);
    history.wait_for_seal();
    let early = history.disk.image();
    history.write(vec![entry(1, 100)]);
    let later = history.disk.image();
    history.restart(&mut rng);
    let newest = history.disk.image();
    // Test the older copy both without and with the seal that the log writes when idle.
    for end in [3 * BLOCK, 4 * BLOCK] {
        let roll_back = |bytes: &mut Vec<u8>| {
            *bytes = early.get(&segment(1)).unwrap().to_vec();
            bytes[end..].fill(0);
        };
        match verdict(&altered(&later, &segment(1), roll_back)) {
            Verdict::Opened { contents, .. } => assert_eq!(contents, history.states[1]),
            other => panic!("{other:?}"),
        }
        let rolled_back = altered(&newest, &segment(1), roll_back);
        assert_refused_at(&rolled_back, &segment(1), "an older copy", end..=end);
    }
}

// Covers case 30 in docs/attacks.md.
#[test]
fn missing_unpurged_segment_is_detected() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let mut history = LogHistory::begin(&mut rng);
    for index in 0..20 {
        history.write(vec![entry(index, 3700)]);
    }
    history.end();
    let image = history.disk.image();
    let count = image.names().iter().filter(|name| name.ends_with(".seg")).count();
    for number in 1..u64::try_from(count).unwrap() {
        let mut incomplete = image.clone();
        incomplete.take(&segment(number));
        match verdict(&incomplete) {
            Verdict::Missing(LogError::SegmentMissing { number: missing }) => {
                assert_eq!(missing, number);
            }
            Verdict::Missing(LogError::EntriesMissing { .. }) => assert_eq!(number, 1),
            other => panic!("without segment {number}: {other:?}"),
        }
    }
}

/// In the mark file, damage to the slot for the newest segment is tolerated: it may be a torn
/// write, and the segment itself still exists. Any other damage to the file is rejected.
#[test]
fn damaged_truncated_or_missing_mark_file_is_rejected() {
    let history = two_segments(WIDE);
    let image = history.disk.image();
    let length = image.get(MARK).unwrap().len();
    for offset in 0..length {
        if offset % BLOCK > 80 && offset % 61 != 0 {
            continue;
        }
        let flipped = altered(&image, MARK, |bytes| bytes[offset] ^= 1 << (offset % 8));
        match verdict(&flipped) {
            Verdict::Missing(LogError::Mark { file, offset: error_offset }) => {
                assert_eq!((file.as_str(), error_offset), (MARK, offset / BLOCK * BLOCK));
            }
            Verdict::Missing(LogError::Version { .. }) => {
                assert!((8..10).contains(&(offset % BLOCK)), "byte {offset}");
            }
            Verdict::Opened { contents, .. } => {
                assert!(offset < BLOCK, "byte {offset}: opened");
                assert_eq!(&contents, history.last(), "byte {offset}");
            }
            other => panic!("byte {offset}: {other:?}"),
        }
    }
    for cut in [0, 1, BLOCK, 2 * BLOCK - 1] {
        let truncated = altered(&image, MARK, |bytes| bytes.truncate(cut));
        assert!(
            matches!(verdict(&truncated), Verdict::Missing(LogError::Mark { .. })),
            "cut at {cut}"
        );
    }
    let mut incomplete = image.clone();
    incomplete.take(MARK);
    assert!(matches!(verdict(&incomplete), Verdict::Missing(LogError::Io { .. })));
}

#[test]
fn missing_newest_segment_is_reported_by_name() {
    let image = two_segments(WIDE).disk.image();
    let mut incomplete = image.clone();
    for number in [2, 1] {
        incomplete.take(&segment(number));
        match verdict(&incomplete) {
            Verdict::Missing(LogError::NewestMissing { file }) => assert_eq!(file, segment(2)),
            other => panic!("without segment {number}: {other:?}"),
        }
    }
}

/// The mark file is stored outside the segment directory, so that a rollback of that directory is
/// detected.
#[test]
fn mark_file_detects_rollback_of_all_segments() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let mut history = LogHistory::begin(&mut rng);
    history.write(vec![vote(1), entry(0, 100)]);
    let mut older = history.disk.image();
    history.restart(&mut rng);
    let newer = history.disk.image();
    older.put(MARK, newer.get(MARK).unwrap().to_vec());
    match verdict(&older) {
        Verdict::Missing(LogError::NewestMissing { file }) => assert_eq!(file, segment(2)),
        other => panic!("{other:?}"),
    }
}
