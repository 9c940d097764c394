//! Runs two versions in one cluster: the current one, and one that supports the next feature level.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use coffer_core::feature::Level;
use coffer_tests::cluster::{form, leader, nodes, status};
use coffer_tests::messages::{NewVersion, RotateSecretsRequest};
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Daemon, Node, Wire, needs, wait_until};
use prost::Message;

/// The time limit for a write, even while managers are restarting.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// A manager and its daemon. Writer threads hold a read lock on `restart_lock` during each write,
/// so that no write is sent to a stopped manager.
struct ManagerSlot<'a> {
    node: &'a Node,
    daemon: Mutex<Option<Daemon<'a>>>,
    restart_lock: RwLock<()>,
}

fn older_daemon_command(node: &Node) -> Command {
    node.cofferd()
}

/// Returns the feature level that the newer version supports.
fn next_level() -> u32 {
    Level::max_supported().0 + 1
}

fn newer_daemon_command(node: &Node) -> Command {
    let mut command = node.cofferd();
    command.env("COFFER_PLANTED_LEVEL", next_level().to_string());
    command
}

impl ManagerSlot<'_> {
    /// Stops the daemon and starts `program` in its place.
    fn restart_as(&self, program: fn(&Node) -> Command) {
        let _guard = self.restart_lock.write().unwrap();
        let mut daemon = self.daemon.lock().unwrap();
        daemon.take().expect("the daemon is running").stop();
        *daemon = Some(Daemon::start(self.node, program(self.node)));
        drop(daemon);
        wait_until("the manager serves reads", || {
            self.node.coffer(&["config", "ls"]).code == Some(0)
        });
    }
}

/// Statistics for one writer thread: its successful writes, longest latency and errors.
#[derive(Default)]
struct WriteStats {
    succeeded: u64,
    longest: Duration,
    refused: Vec<String>,
}

fn write(slots: &[ManagerSlot<'_>], writer_id: usize, is_over: &AtomicBool) -> WriteStats {
    let mut stats = WriteStats::default();
    for round in writer_id.. {
        if is_over.load(Ordering::Relaxed) {
            return stats;
        }

        let slot = &slots[round % slots.len()];
        let Ok(_guard) = slot.restart_lock.try_read() else { continue };
        let version =
            NewVersion { reference: format!("w{writer_id}"), value: b"next".to_vec(), expected: 0 };
        let request =
            RotateSecretsRequest { versions: vec![version], ..RotateSecretsRequest::default() };

        let wire = Wire::lazy(slot.node);
        let start = Instant::now();
        match wire.call_within(WRITE_TIMEOUT, "/coffer.v1.Configs/Rotate", request.encode_to_vec())
        {
            Some(Ok(_)) => stats.succeeded += 1,
            Some(Err(status)) => stats.refused.push(format!("{status:?}")),
            None => stats.refused.push("no answer".to_owned()),
        }
        stats.longest = stats.longest.max(start.elapsed());
    }
    stats
}

fn level(node: &Node) -> Option<u64> {
    status(node)?["FeatureLevel"].as_u64()
}

/// Changes a label. The simulated newer version treats this as a feature that needs the next
/// feature level. The call is never sent to the older version, which would accept it as an ordinary
/// change.
fn change_label(node: &Node) -> coffer_tests::Run {
    node.coffer(&["config", "update", "--label-add", "by=hand", "quiet"])
}

/// Restarts the current leader until manager `target` is elected.
fn make_leader(slots: &[ManagerSlot<'_>; 3], target: usize, programs: [fn(&Node) -> Command; 3]) {
    wait_until("the chosen manager is the leader", || {
        let current = leader(&slots.each_ref().map(|slot| slot.node));
        if current != target {
            slots[current].restart_as(programs[current]);
        }
        current == target
    });
}

// Covers case 49 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn mixed_versions_interoperate_and_late_downgrade_is_refused() {
    needs::planted_bugs();
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes).into_iter();
    let slots = nodes.each_ref().map(|node| ManagerSlot {
        node,
        daemon: Mutex::new(daemons.next()),
        restart_lock: RwLock::default(),
    });
    for name in ["w0", "w1", "quiet"] {
        nodes[0].coffer_with_input(&["config", "create", name, "-"], b"first").assert_ok();
    }
    let is_over = AtomicBool::new(false);
    let stats = thread::scope(|scope| {
        let writers = [0, 1].map(|writer_id| {
            let slots = &slots;
            let is_over = &is_over;
            scope.spawn(move || write(slots, writer_id, is_over))
        });
        let stop_guard = StopOnDrop(&is_over);
        upgrade(&slots);
        drop(stop_guard);
        writers.map(|writer| writer.join().unwrap())
    });
    for WriteStats { succeeded, longest, refused } in stats {
        println!("{succeeded} writes, the longest took {longest:.1?}");
        assert!(refused.is_empty(), "refused: {refused:?}");
        assert!(succeeded > 20, "{succeeded} writes");
    }
}

fn upgrade(slots: &[ManagerSlot<'_>; 3]) {
    let nodes = slots.each_ref().map(|slot| slot.node);
    // The leader is first an older manager, and then the newer one. In both cases the new feature
    // is rejected, while everything else works.
    let first = (leader(&nodes) + 1) % 3;
    slots[first].restart_as(newer_daemon_command);
    let current = Level::max_supported().0;
    let next = next_level();
    let expected = format!(
        "this operation requires feature level {next}, but the cluster is at level {current}"
    );
    let is_refused = |node: &Node| change_label(node).stderr.contains(&expected);
    assert!(is_refused(nodes[first]));
    let mut programs: [fn(&Node) -> Command; 3] = [older_daemon_command; 3];
    programs[first] = newer_daemon_command;
    make_leader(slots, first, programs);
    assert!(is_refused(nodes[first]));

    // Downgrade, and then upgrade all managers.
    slots[first].restart_as(older_daemon_command);
    for slot in slots {
        assert_eq!(level(slot.node), Some(current.into()));
        slot.restart_as(newer_daemon_command);
    }
    for node in nodes {
        wait_until("the feature level is raised", || level(node) == Some(next.into()));
        change_label(node).assert_ok();
    }

    // From here on, a downgrade fails and changes nothing.
    let slot = &slots[first];
    let _guard = slot.restart_lock.write().unwrap();
    slot.daemon.lock().unwrap().take().expect("the daemon is running").stop();
    let Err(exit) = Daemon::try_start(slot.node, older_daemon_command(slot.node)) else {
        panic!("an older version started on a state that it does not support")
    };
    assert_eq!(exit.status.code(), Some(1), "{}", exit.log);
    let last_line = exit.log.lines().last().unwrap_or_default();
    let version = format!("feature level {next} of cofferd {}", env!("CARGO_PKG_VERSION"));
    assert!(last_line.contains(&version), "{last_line}");
    let daemon = Daemon::start(slot.node, newer_daemon_command(slot.node));
    change_label(slot.node).assert_ok();
    daemon.stop();
}
