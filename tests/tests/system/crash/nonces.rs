//! Checks that no nonce is reused across restarts, kills, power losses, or disk copies that run
//! side by side.

use std::collections::BTreeMap;

use coffer_tests::disk::power::CrashReplay;
use coffer_tests::disk::random::SeededRng;
use coffer_tests::disk::{FaultyDisk, Operation};

use crate::crash::model::{entry, open, run_workload, write};

const SEGMENT_HEAD: usize = 4096;

/// The ciphertext seen for each combination of salt and counter.
#[derive(Default)]
struct SeenCiphertexts(BTreeMap<(Vec<u8>, u64), Vec<u8>>);

impl SeenCiphertexts {
    /// Records the salt, counter and ciphertext of each batch that was written to a disk.
    fn record_disk(&mut self, disk: &FaultyDisk) {
        let (base, operations) = disk.recording();
        let mut salts = BTreeMap::new();
        for name in base.names() {
            let bytes = base.get(&name).unwrap_or_default();
            if bytes.starts_with(b"COFFLOG1") {
                salts.insert(base.file(&name), bytes[32..64].to_vec());
            }
        }
        for operation in operations {
            let Operation::Write { file, offset, bytes } = operation else { continue };
            if offset == 0 && bytes.starts_with(b"COFFLOG1") {
                salts.insert(Some(file), bytes[32..64].to_vec());
                self.record(&bytes[32..64], 0, &bytes[..SEGMENT_HEAD]);
                self.record_batch(&bytes[32..64], &bytes[SEGMENT_HEAD..]);
            } else if let Some(salt) = salts.get(&Some(file)) {
                self.record_batch(&salt.clone(), &bytes);
            }
        }
    }

    fn record_batch(&mut self, salt: &[u8], bytes: &[u8]) {
        if bytes.starts_with(b"CBT1") {
            let counter = u64::from_le_bytes(bytes[8..16].try_into().unwrap());
            self.record(salt, counter, bytes);
        }
    }

    fn record(&mut self, salt: &[u8], counter: u64, bytes: &[u8]) {
        let existing = self.0.entry((salt.to_vec(), counter)).or_insert_with(|| bytes.to_vec());
        assert!(existing == bytes, "counter {counter} was reused within a segment");
    }
}

// Covers case 32 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn batch_nonces_are_unique_across_kills_and_disk_copies() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let history = run_workload(&mut rng, 45);
    let mut sealed = SeenCiphertexts::default();
    sealed.record_disk(&history.disk);
    let mut outage = CrashReplay::new(&history.disk);
    let mut copies = 0;
    while outage.step().is_some() {
        let images = outage.images(&mut rng, 1);
        let image = images[rng.below(images.len())].clone();
        // Copies of the same disk continue independently, and each is restarted once more.
        for disk in
            [outage.disk_after_kill(), FaultyDisk::from(image.clone()), FaultyDisk::from(image)]
        {
            for _ in 0..2 {
                let log = open(&disk, &mut rng).unwrap();
                write(&log.writer, vec![entry(log.contents.next_index(), 1 + rng.below(5000))]);
            }
            sealed.record_disk(&disk);
            copies += 1;
        }
    }
    println!("{} batches, {copies} copies of a disk", sealed.0.len());
}

// Covers case 32 in docs/attacks.md.
#[test]
fn nonce_check_detects_reuse() {
    let result = std::panic::catch_unwind(|| {
        let mut sealed = SeenCiphertexts::default();
        sealed.record(&[1], 2, b"one");
        sealed.record(&[1], 2, b"one");
        sealed.record(&[1], 2, b"two");
    });
    assert!(result.is_err());
}
