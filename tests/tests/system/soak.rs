//! Soak tests for problems that take time to appear. Three managers accept as many writes as they
//! can, with constant snapshots and purges and with followers that pause and resume. Raft must
//! never stop on its own. openraft has an open bug here (#2116: entries can be purged before they
//! are applied). The submodules cover long-running tasks and sustained attacks.
//!
//! `COFFER_SOAK_MINUTES=60 COFFER_SOAK_TASKS=1000 .ci/long soak`

mod strangers;
mod tasks;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::cluster::{form, leader, nodes, status, voters};
use coffer_tests::messages::{
    CreateSecretsRequest, NewValue, NewVersion, RotateSecretsRequest, SecretSpec,
};
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Node, Wire, wait_until};
use prost::Message;
use rustix::process::Signal;

/// The duration of a CI run.
const SHORT: Duration = Duration::from_secs(15);
const WRITERS: usize = 16;
/// A log segment size small enough to cause constant snapshots and purges.
const SEGMENT_BYTES: u32 = 64 << 10;
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

fn soak_duration() -> Duration {
    let minutes = std::env::var("COFFER_SOAK_MINUTES").ok();
    let minutes = minutes.map(|text| text.parse::<u64>().expect("COFFER_SOAK_MINUTES is a number"));
    minutes.map_or(SHORT, |minutes| Duration::from_secs(60 * minutes).max(SHORT))
}

fn name(writer: usize) -> String {
    format!("soak-{writer}")
}

fn create(node: &Node, class: &str, writer: usize) {
    let spec = Some(SecretSpec { name: name(writer) });
    let value = NewValue { spec, value: vec![b'v'; 1_024], version_limit: 2 };
    let request = CreateSecretsRequest { values: vec![value], request_id: Vec::new() };
    let path = format!("/coffer.v1.{class}/Create");
    Wire::of(node).call(&path, request.encode_to_vec()).expect("the object is created");
}

fn write(node: &Node, class: &str, writer: usize, is_over: &AtomicBool, write_count: &AtomicU64) {
    let wire = Wire::lazy(node);
    let path = format!("/coffer.v1.{class}/Rotate");
    let version = NewVersion { reference: name(writer), value: vec![b'v'; 1_024], expected: 0 };
    let request = RotateSecretsRequest {
        versions: vec![version],
        keep_pending: false,
        label: String::new(),
        request_id: Vec::new(),
    };
    let request = request.encode_to_vec();
    while !is_over.load(Ordering::Relaxed) {
        let response = wire.call_within(WRITE_TIMEOUT, &path, request.clone());
        if response.is_some_and(|response| response.is_ok()) {
            write_count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn raft_survives_heavy_writes_snapshots_and_paused_followers() {
    let length = soak_duration();
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| node.with_log_segment_size(SEGMENT_BYTES));
    let mut daemons = form(&nodes);
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    (0..WRITERS).for_each(|writer| create(&nodes[0], "Configs", writer));
    let is_over = AtomicBool::new(false);
    let write_count = AtomicU64::new(0);
    let start = Instant::now();
    let leader_index = leader(&nodes.each_ref());
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let node = &nodes[leader_index];
            let is_over = &is_over;
            let write_count = &write_count;
            scope.spawn(move || write(node, "Configs", writer, is_over, write_count));
        }
        let is_enough = || {
            let snapshot =
                status(&nodes[leader_index]).and_then(|status| status["SnapshotIndex"].as_u64());
            write_count.load(Ordering::Relaxed) > 100 && snapshot.is_some_and(|index| index > 100)
        };
        let _stop_guard = StopOnDrop(&is_over);
        let mut round = 0;
        // A busy machine needs longer to produce enough writes and a snapshot.
        while (start.elapsed() < length
            || start.elapsed() < coffer_tests::wait::WAIT_TIMEOUT && !is_enough())
            && daemons.iter_mut().all(|daemon| !daemon.has_exited())
        {
            let paused = (leader_index + 1 + round % 2) % 3;
            // Some pauses are long enough for the entries that the follower needs to be purged.
            daemons[paused].signal(Signal::STOP);
            thread::sleep(Duration::from_millis(if round % 3 == 0 { 2_500 } else { 300 }));
            daemons[paused].signal(Signal::CONT);
            thread::sleep(Duration::from_millis(700));
            round += 1;
        }
    });
    let elapsed = start.elapsed();
    for daemon in &mut daemons {
        assert!(!daemon.has_exited(), "a manager exited:\n{}", daemon.log());
        assert!(!daemon.log().contains("stopped unexpectedly"), "{}", daemon.log());
    }
    let snapshot_index = |node| status(node).and_then(|status| status["SnapshotIndex"].as_u64());
    let write_count = write_count.into_inner();
    let snapshot = snapshot_index(&nodes[leader_index]).unwrap_or_default();
    println!("{write_count} writes in {elapsed:.0?}; the newest snapshot is at index {snapshot}");
    assert!(write_count > 100 && snapshot > 100, "{write_count} writes, snapshot at {snapshot}");
    for node in &nodes {
        wait_until("every manager serves reads", || node.coffer(&["config", "ls"]).code == Some(0));
    }
}
