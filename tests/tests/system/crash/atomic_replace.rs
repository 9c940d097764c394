//! Tests atomic replacement of key files and snapshots. After a crash, either the old or the new
//! file must exist.

use std::sync::Arc;

use coffer_core::id::ClusterId;
use coffer_storage::dir::{Dir, replace};
use coffer_storage::keyring::Keyring;
use coffer_storage::snapshot::{SnapshotWriter, read_records};
use coffer_tests::disk::power::CrashReplay;
use coffer_tests::disk::random::SeededRng;
use coffer_tests::disk::{FaultyDisk, Image, Operation};

const NAME: &str = "file";

/// Simulates a power loss at every step of replacing `old` with `new`, and again after the
/// replacement is retried. `read` returns the file's contents.
fn check_every_crash_point<T: PartialEq + std::fmt::Debug>(
    old: T,
    new: T,
    put: impl Fn(&FaultyDisk, &T),
    read: impl Fn(&Image) -> T,
) {
    let mut rng = SeededRng::new(SeededRng::seed());
    let mut states = 0;

    let disk = FaultyDisk::default();
    put(&disk, &old);
    disk.mark(0);
    put(&disk, &new);
    disk.mark(1);

    let mut outage = CrashReplay::new(&disk);
    let mut is_old = false;
    let mut is_new = false;
    while let Some(operation) = outage.step() {
        is_old |= matches!(operation, Operation::Mark(0));
        is_new |= matches!(operation, Operation::Mark(1));

        for image in outage.images(&mut rng, 20).iter().filter(|_| is_old) {
            let contents = read(image);
            assert!(
                contents == new || !is_new && contents == old,
                "after {operation:?}: {contents:?}"
            );

            let retry_disk = FaultyDisk::from(image.clone());
            put(&retry_disk, &new);
            let mut second_outage = CrashReplay::new(&retry_disk);
            while second_outage.step().is_some() {}
            assert_eq!(read(&second_outage.image(&[])), new, "after {operation:?}");
            states += 1;
        }

        if is_old {
            let killed = outage.disk_after_kill();
            put(&killed, &new);
            let mut second_outage = CrashReplay::new(&killed);
            while second_outage.step().is_some() {}
            assert_eq!(read(&second_outage.image(&[])), new, "killed after {operation:?}");
        }
    }

    println!("{states} states");
}

// Covers case 33 in docs/attacks.md.
#[test]
fn file_replacement_is_atomic_under_power_loss() {
    let put = |disk: &FaultyDisk, bytes: &Vec<u8>| replace(disk, NAME, bytes).unwrap();
    let read = |image: &Image| image.get(NAME).unwrap_or_default().to_vec();
    check_every_crash_point(vec![1; 3000], vec![2; 9000], put, read);
    check_every_crash_point(vec![1; 9000], vec![2; 100], put, read);
}

fn snapshot(disk: &FaultyDisk, records: &Vec<Vec<u8>>) {
    let ring = Keyring::with_first_key(|key| key.fill(3)).unwrap();
    let cluster = ClusterId::from_entropy([1; 17]);
    let dir: Arc<dyn Dir> = Arc::new(disk.clone());
    let salt = [u8::try_from(records.len()).unwrap(); 32];
    let mut writer = SnapshotWriter::create(dir, NAME, ring.newest(), cluster, salt).unwrap();
    for record in records {
        writer.push(record).unwrap();
    }
    writer.finish().unwrap();
}

fn read_snapshot_records(image: &Image) -> Vec<Vec<u8>> {
    let ring = Keyring::with_first_key(|key| key.fill(3)).unwrap();
    let cluster = ClusterId::from_entropy([1; 17]);
    let mut records = Vec::new();
    let collect_record = |record: &[u8]| {
        records.push(record.to_vec());
        Some(())
    };
    let bytes = image.get(NAME).expect("the old or the new snapshot exists");
    read_records(NAME, bytes, &ring, cluster, collect_record).unwrap();
    records
}

#[test]
fn snapshot_replacement_is_atomic_under_power_loss() {
    let old = vec![b"one".to_vec(), vec![7; 2000]];
    // The new snapshot spans two chunks, and must be stored completely or not at all.
    let new = vec![vec![8; 140_000], b"two".to_vec(), vec![9; 3000]];
    check_every_crash_point(old, new, snapshot, read_snapshot_records);
}
