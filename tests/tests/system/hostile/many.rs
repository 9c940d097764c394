//! Checks that time and memory stay bounded with many watchers, versions and secrets. The default
//! sizes are small; raise them with `COFFER_TEST_WATCHERS`, `COFFER_TEST_VERSIONS` and
//! `COFFER_TEST_SECRETS`.

use std::time::{Duration, Instant};

use coffer_core::limits::VERSIONS_KEPT_DEFAULT;
use coffer_tests::wire::{Stream, field};
use coffer_tests::{Node, Wire};

use super::{assert_still_serving, kib};

/// The limit on open calls per connection (`STREAMS_PER_CONNECTION_MAX`).
const STREAMS_MAX: usize = 1_000;
/// The memory allowed per watcher, for its queue, task and transport state.
const WATCHER_KIB_MAX: u64 = 64;

fn size(name: &str, small: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(small)
}

// Covers case 54 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn many_watchers_are_notified_in_bounded_time_and_memory() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let count = size("COFFER_TEST_WATCHERS", 1_500);
    let before = kib(&daemon, "VmRSS");
    let wires: Vec<_> = (0..count.div_ceil(STREAMS_MAX)).map(|_| Wire::of(&node)).collect();
    let watch = |wire| Wire::stream(wire, "/coffer.v1.Events/Watch", Vec::new()).unwrap();
    let places = wires.iter().flat_map(|wire| std::iter::repeat_n(wire, STREAMS_MAX));
    let mut watchers: Vec<Stream<'_>> = places.take(count).map(watch).collect();
    let start = Instant::now();
    let id = node.secret("seen-by-all", b"value");
    assert!(start.elapsed() < Duration::from_secs(10), "a write should not wait for watchers");
    for watcher in &mut watchers {
        // Skip other events. The manager may have only just published its node description.
        let mut next = || watcher.message().unwrap().expect("the stream stays open");
        while !String::from_utf8_lossy(&next()).contains(&id) {}
    }
    let taken = kib(&daemon, "VmRSS").saturating_sub(before);
    let elapsed = start.elapsed();
    println!("{count} watchers: {taken} KiB, notified in {elapsed:?}");
    assert!(elapsed < Duration::from_secs(20), "notified in {elapsed:?}");
    let allowed = WATCHER_KIB_MAX * u64::try_from(count).unwrap();
    assert!(taken < allowed, "{taken} KiB for {count} watchers");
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
    node.secret("db", b"value");
    let wire = Wire::of(&node);
    let value = vec![b'v'; 10_000];
    let rotate = field(1, &[field(1, b"db"), field(2, &value)].concat());
    let versions = size("COFFER_TEST_VERSIONS", 2_000);
    let rotate_all = |count| {
        let start = Instant::now();
        for _ in 0..count {
            wire.call("/coffer.v1.Secrets/Rotate", rotate.clone()).unwrap();
        }
        start.elapsed()
    };
    let first = rotate_all(versions / 2);
    let before = kib(&daemon, "VmRSS");
    let second = rotate_all(versions / 2);
    let grown = kib(&daemon, "VmRSS").saturating_sub(before);
    println!("{versions} versions: {first:?}, then {second:?} and {grown} KiB more");
    let kept = node.coffer(&["secret", "versions", "-q", "db"]).assert_ok();
    let expected = usize::try_from(VERSIONS_KEPT_DEFAULT).unwrap();
    assert_eq!(kept.lines().count(), expected, "{kept}");
    // Log entries and their values stay in memory until the next snapshot. This bound has to allow
    // for them, so it catches only a leak that is several times the size of the values.
    assert!(grown < 64 << 10, "{grown} KiB");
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
    let new = |number| {
        let spec = field(1, name(number).as_bytes());
        field(1, &[field(1, &spec), field(2, b"value")].concat())
    };
    let create = |from: usize| {
        let start = Instant::now();
        let batch: Vec<Vec<u8>> = (from..from + BATCH).map(new).collect();
        wire.call("/coffer.v1.Secrets/Create", batch.concat()).unwrap();
        start.elapsed()
    };
    let before = kib(&daemon, "VmRSS");
    let times: Vec<Duration> = (0..secrets / BATCH).map(|batch| create(batch * BATCH)).collect();
    let taken = kib(&daemon, "VmRSS").saturating_sub(before);
    let few = &times[..5];
    let many = &times[times.len() - 5..];
    let usual = |times: &[Duration]| {
        let mut times = times.to_vec();
        times.sort_unstable();
        times[times.len() / 2]
    };
    println!("{secrets} secrets: {taken} KiB; batches: {:?}, then {:?}", usual(few), usual(many));
    // Work proportional to the total number of secrets would take seven times as long.
    assert!(usual(many) < usual(few) * 5 + Duration::from_millis(200));
    let allowed = (16 << 10) + SECRET_KIB_MAX * u64::try_from(secrets).unwrap();
    assert!(taken < allowed, "{taken} KiB");
    let look = || {
        let start = Instant::now();
        let page = wire.call("/coffer.v1.Secrets/List", Vec::new()).unwrap();
        assert!(String::from_utf8_lossy(&page).contains(&name(99)) && page.len() < 100 << 10);
        wire.call("/coffer.v1.Secrets/Inspect", field(1, name(secrets - 1).as_bytes())).unwrap();
        start.elapsed()
    };
    let took = usual(&[(); 9].map(|()| look()));
    assert!(took < Duration::from_secs(1), "one list page and one inspect took {took:?}");
    drop(wire);
    daemon.stop();
    let daemon = node.start();
    let last = node.coffer(&["secret", "versions", "-q", &name(secrets - 1)]).assert_ok();
    assert_eq!(last.lines().count(), 1, "the secrets should survive a restart: {last}");
    daemon.stop();
}
