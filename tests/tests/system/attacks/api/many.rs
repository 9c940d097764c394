//! Checks that time and memory stay bounded with many watchers, versions and secrets. The default
//! sizes are small; raise them with `COFFER_TEST_WATCHERS`, `COFFER_TEST_VERSIONS` and
//! `COFFER_TEST_SECRETS`.

use std::time::{Duration, Instant};

use coffer_core::limits::VERSIONS_KEPT_DEFAULT;
use coffer_tests::wire::{Stream, field};
use coffer_tests::{Node, Wire};

use super::{assert_still_serving, proc_status_kib};

/// The limit on open calls per connection (`STREAMS_PER_CONNECTION_MAX`).
const STREAMS_MAX: usize = 1_000;
/// The memory allowed per watcher, for its queue, task and transport state.
const WATCHER_KIB_MAX: u64 = 64;

fn size(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

// Covers case 54 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn many_watchers_are_notified_in_bounded_time_and_memory() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let count = size("COFFER_TEST_WATCHERS", 1_500);
    let before = proc_status_kib(&daemon, "VmRSS");
    let wires: Vec<_> = (0..count.div_ceil(STREAMS_MAX)).map(|_| Wire::of(&node)).collect();
    let watch = |wire| Wire::stream(wire, "/coffer.v1.Events/Watch", Vec::new()).unwrap();
    let slots = wires.iter().flat_map(|wire| std::iter::repeat_n(wire, STREAMS_MAX));
    let mut watchers: Vec<Stream<'_>> = slots.take(count).map(watch).collect();
    let start = Instant::now();
    let id = node.create_secret("seen-by-all", b"value");
    assert!(start.elapsed() < Duration::from_secs(10), "a write should not wait for watchers");
    for watcher in &mut watchers {
        // Skip other events. The manager may have only just published its node description.
        let mut next_message = || watcher.message().unwrap().expect("the stream stays open");
        while !String::from_utf8_lossy(&next_message()).contains(&id) {}
    }
    let growth_kib = proc_status_kib(&daemon, "VmRSS").saturating_sub(before);
    let elapsed = start.elapsed();
    println!("{count} watchers: {growth_kib} KiB, notified in {elapsed:?}");
    assert!(elapsed < Duration::from_secs(20), "notified in {elapsed:?}");
    let limit_kib = WATCHER_KIB_MAX * u64::try_from(count).unwrap();
    assert!(growth_kib < limit_kib, "{growth_kib} KiB for {count} watchers");
    drop(watchers);
    drop(wires);
    assert_still_serving(&node, &daemon, "after");
    daemon.stop();
}

// Covers case 54 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn thousands_of_rotations_keep_only_the_newest_versions() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"value");
    let wire = Wire::of(&node);
    let value = vec![b'v'; 10_000];
    let request = field(1, &[field(1, b"db"), field(2, &value)].concat());
    let versions = size("COFFER_TEST_VERSIONS", 2_000);
    let time_rotations = |count| {
        let start = Instant::now();
        for _ in 0..count {
            wire.call("/coffer.v1.Secrets/Rotate", request.clone()).unwrap();
        }
        start.elapsed()
    };
    let first = time_rotations(versions / 2);
    let before = proc_status_kib(&daemon, "VmRSS");
    let second = time_rotations(versions / 2);
    let growth_kib = proc_status_kib(&daemon, "VmRSS").saturating_sub(before);
    println!("{versions} versions: {first:?}, then {second:?} and {growth_kib} KiB more");
    let listing = node.coffer(&["secret", "versions", "-q", "db"]).assert_ok();
    let expected = usize::try_from(VERSIONS_KEPT_DEFAULT).unwrap();
    assert_eq!(listing.lines().count(), expected, "{listing}");
    // Log entries and their values stay in memory until the next snapshot. This bound has to allow
    // for them, so it catches only a leak that is several times the size of the values.
    assert!(growth_kib < 64 << 10, "{growth_kib} KiB");
    daemon.stop();
}

/// The number of secrets per request.
const BATCH: usize = 1_000;
/// The memory allowed per tiny secret, for the object, its map entries, its event and the recent
/// log.
const SECRET_KIB_MAX: u64 = 2;

// Covers case 54 in docs/attacks.md.
#[test]
fn cost_per_secret_stays_constant_as_the_store_grows() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let wire = Wire::of(&node);
    let secrets = size("COFFER_TEST_SECRETS", 20_000);
    let name = |number: usize| format!("s{number:07}");
    let new_value = |number| {
        let spec = field(1, name(number).as_bytes());
        field(1, &[field(1, &spec), field(2, b"value")].concat())
    };
    let create = |from: usize| {
        let start = Instant::now();
        let batch: Vec<Vec<u8>> = (from..from + BATCH).map(new_value).collect();
        wire.call("/coffer.v1.Secrets/Create", batch.concat()).unwrap();
        start.elapsed()
    };
    let before = proc_status_kib(&daemon, "VmRSS");
    let times: Vec<Duration> = (0..secrets / BATCH).map(|batch| create(batch * BATCH)).collect();
    let growth_kib = proc_status_kib(&daemon, "VmRSS").saturating_sub(before);
    let early_times = &times[..5];
    let late_times = &times[times.len() - 5..];
    let median = |times: &[Duration]| {
        let mut times = times.to_vec();
        times.sort_unstable();
        times[times.len() / 2]
    };
    println!(
        "{secrets} secrets: {growth_kib} KiB; batches: {:?}, then {:?}",
        median(early_times),
        median(late_times)
    );
    // Work proportional to the total number of secrets would take seven times as long.
    assert!(median(late_times) < median(early_times) * 5 + Duration::from_millis(200));
    let limit_kib = (16 << 10) + SECRET_KIB_MAX * u64::try_from(secrets).unwrap();
    assert!(growth_kib < limit_kib, "{growth_kib} KiB");
    let time_lookup = || {
        let start = Instant::now();
        let page = wire.call("/coffer.v1.Secrets/List", Vec::new()).unwrap();
        assert!(String::from_utf8_lossy(&page).contains(&name(99)) && page.len() < 100 << 10);
        wire.call("/coffer.v1.Secrets/Inspect", field(1, name(secrets - 1).as_bytes())).unwrap();
        start.elapsed()
    };
    let elapsed = median(&[(); 9].map(|()| time_lookup()));
    assert!(elapsed < Duration::from_secs(1), "one list page and one inspect took {elapsed:?}");
    drop(wire);
    daemon.stop();
    let daemon = node.start();
    let versions = node.coffer(&["secret", "versions", "-q", &name(secrets - 1)]).assert_ok();
    assert_eq!(versions.lines().count(), 1, "the secrets should survive a restart: {versions}");
    daemon.stop();
}
