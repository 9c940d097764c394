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

/// A manager and its daemon. Writer threads hold a read lock on `open` during each write, so that
/// no write is sent to a stopped manager.
struct ManagerSlot<'a> {
    node: &'a Node,
    daemon: Mutex<Option<Daemon<'a>>>,
    open: RwLock<()>,
}

fn older(node: &Node) -> Command {
    node.cofferd()
}

/// Returns the feature level that the newer version supports.
fn next_level() -> u32 {
    Level::known().0 + 1
}

fn newer(node: &Node) -> Command {
    let mut command = node.cofferd();
    command.env("COFFER_PLANTED_LEVEL", next_level().to_string());
    command
}

impl ManagerSlot<'_> {
    /// Stops the daemon and starts `program` in its place.
    fn restart_as(&self, program: fn(&Node) -> Command) {
        let _alone = self.open.write().unwrap();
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
    done: u64,
    longest: Duration,
    refused: Vec<String>,
}

fn write(places: &[ManagerSlot<'_>], by: usize, is_over: &AtomicBool) -> WriteStats {
    let mut stats = WriteStats::default();
    for round in by.. {
        if is_over.load(Ordering::Relaxed) {
            return stats;
        }
        let place = &places[round % places.len()];
        let Ok(_open) = place.open.try_read() else { continue };
        let version =
            NewVersion { reference: format!("w{by}"), value: b"next".to_vec(), expected: 0 };
        let request =
            RotateSecretsRequest { versions: vec![version], ..RotateSecretsRequest::default() };
        let wire = Wire::lazy(place.node);
        let start = Instant::now();
        match wire.call_within(WRITE_TIMEOUT, "/coffer.v1.Configs/Rotate", request.encode_to_vec())
        {
            Some(Ok(_)) => stats.done += 1,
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

/// Restarts the current leader until manager `wanted` is elected.
fn make_leader(places: &[ManagerSlot<'_>; 3], wanted: usize, program: [fn(&Node) -> Command; 3]) {
    wait_until("the chosen manager is the leader", || {
        let leads = leader(&places.each_ref().map(|place| place.node));
        if leads != wanted {
            places[leads].restart_as(program[leads]);
        }
        leads == wanted
    });
}

// Covers case 49 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn mixed_versions_interoperate_and_late_downgrade_is_refused() {
    needs::planted_bugs();
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes).into_iter();
    let places = nodes.each_ref().map(|node| ManagerSlot {
        node,
        daemon: Mutex::new(daemons.next()),
        open: RwLock::default(),
    });
    for name in ["w0", "w1", "quiet"] {
        nodes[0].coffer_reading(&["config", "create", name, "-"], b"first").assert_ok();
    }
    let is_over = AtomicBool::new(false);
    let stats = thread::scope(|scope| {
        let writers = [0, 1].map(|by| {
            let places = &places;
            let is_over = &is_over;
            scope.spawn(move || write(places, by, is_over))
        });
        let over = StopOnDrop(&is_over);
        upgrade(&places);
        drop(over);
        writers.map(|writer| writer.join().unwrap())
    });
    for WriteStats { done, longest, refused } in stats {
        println!("{done} writes, the longest took {longest:.1?}");
        assert!(refused.is_empty(), "refused: {refused:?}");
        assert!(done > 20, "{done} writes");
    }
}

fn upgrade(places: &[ManagerSlot<'_>; 3]) {
    let nodes = places.each_ref().map(|place| place.node);
    // The leader is first an older manager, and then the newer one. In both cases the new feature
    // is rejected, while everything else works.
    let first = (leader(&nodes) + 1) % 3;
    places[first].restart_as(newer);
    let known = Level::known().0;
    let next = next_level();
    let early = format!(
        "this operation requires feature level {next}, but the cluster is at level {known}"
    );
    let refused = |node: &Node| change_label(node).stderr.contains(&early);
    assert!(refused(nodes[first]));
    let mut programs: [fn(&Node) -> Command; 3] = [older; 3];
    programs[first] = newer;
    make_leader(places, first, programs);
    assert!(refused(nodes[first]));

    // Downgrade, and then upgrade all managers.
    places[first].restart_as(older);
    for place in places {
        assert_eq!(level(place.node), Some(known.into()));
        place.restart_as(newer);
    }
    for node in nodes {
        wait_until("the feature level is raised", || level(node) == Some(next.into()));
        change_label(node).assert_ok();
    }

    // From here on, a downgrade fails and changes nothing.
    let place = &places[first];
    let _alone = place.open.write().unwrap();
    place.daemon.lock().unwrap().take().expect("the daemon is running").stop();
    let Err(ended) = Daemon::try_start(place.node, older(place.node)) else {
        panic!("an older version started on a state that it does not support")
    };
    assert_eq!(ended.status.code(), Some(1), "{}", ended.log);
    let last = ended.log.lines().last().unwrap_or_default();
    let version = format!("feature level {next} of cofferd {}", env!("CARGO_PKG_VERSION"));
    assert!(last.contains(&version), "{last}");
    let daemon = Daemon::start(place.node, newer(place.node));
    change_label(place.node).assert_ok();
    daemon.stop();
}
