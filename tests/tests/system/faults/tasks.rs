//! Rotates secrets continuously while daemons, supervisors and whole nodes die and hosts are
//! partitioned. No task may see a secret that it was not granted, a partial rotation, or an older
//! version after a newer one.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use coffer_tests::disk::random::SeededRng;
use coffer_tests::hosts::Hosts;
use coffer_tests::reader::{self, parse_reader_output};
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Daemon, Node, cluster, supervisor, wait_until};
use rustix::process::Signal;

const SHORT: Duration = Duration::from_secs(20);
const KINDS: usize = 5;
/// The maximum duration of a fault, and of the pause after it.
const FAULT_DURATION_MS: usize = 2_500;

/// Three hosts, each with a supervised daemon.
struct SupervisedCluster<'a> {
    hosts: &'a Hosts,
    nodes: &'a [Node],
    daemons: Vec<Option<Daemon<'a>>>,
}

impl SupervisedCluster<'_> {
    fn start(&mut self, index: usize) {
        let node = &self.nodes[index];
        self.daemons[index] = None;
        self.daemons[index] = Some(Daemon::start(node, node.supervisor()));
    }

    /// Injects one fault, clears it again, and returns a description of the fault.
    fn inject_fault(&mut self, rng: &mut SeededRng) -> String {
        let kind = rng.below(KINDS);
        let index = rng.below(self.nodes.len());
        let duration =
            Duration::from_millis(u64::try_from(300 + rng.below(FAULT_DURATION_MS)).unwrap());
        match kind {
            0 => {
                let daemon = supervisor::wait_for_daemon(&self.nodes[index]);
                // Ignore errors, because the daemon may have just been replaced.
                daemon.signal(Signal::KILL).ok();
                format!("the daemon of {index} is killed")
            }
            1 => {
                let daemon = supervisor::wait_for_daemon(&self.nodes[index]);
                daemon.signal(Signal::STOP).ok();
                sleep(duration);
                daemon.signal(Signal::CONT).ok();
                format!("the daemon of {index} is frozen for {duration:?}")
            }
            2 => {
                self.hosts.set_disconnected(index, true);
                sleep(duration);
                self.hosts.set_disconnected(index, false);
                format!("{index} is cut off for {duration:?}")
            }
            3 => {
                self.kill_supervisor(index);
                supervisor::kill_orphan(&self.nodes[index]);
                sleep(duration);
                self.start(index);
                format!("{index} loses power for {duration:?}")
            }
            _ => {
                // The daemon runs without its supervisor for a while.
                self.kill_supervisor(index);
                sleep(duration);
                supervisor::kill_orphan(&self.nodes[index]);
                self.start(index);
                format!("the supervisor of {index} is killed, and its daemon {duration:?} later")
            }
        }
    }

    fn kill_supervisor(&self, index: usize) {
        let supervisor = self.daemons[index].as_ref();
        supervisor.inspect(|supervisor| supervisor.signal(Signal::KILL));
    }
}

impl Drop for SupervisedCluster<'_> {
    /// Kills orphaned daemons, which would otherwise run forever.
    fn drop(&mut self) {
        for (node, daemon) in self.nodes.iter().zip(&mut self.daemons) {
            if let Some(daemon) = daemon.take() {
                daemon.signal(Signal::KILL);
                supervisor::kill_orphan(node);
            }
        }
    }
}

/// Creates a directory that every task can see and write to.
fn create_shared_dir() -> PathBuf {
    let target_dir = coffer_tests::binaries::target_dir();
    // Tasks have private temporary directories, so they cannot see a build directory that is inside
    // one of the host's.
    let is_hidden =
        ["/tmp", "/var/tmp", "/dev/shm"].iter().any(|temp_dir| target_dir.starts_with(temp_dir));
    let parent = if is_hidden { Path::new("/var/cache") } else { &target_dir };
    let dir = parent.join(coffer_tests::scratch::random_name());
    fs::create_dir_all(&dir).unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o1777)).unwrap();
    dir
}

/// Rotates both secrets together until `is_over` is set.
fn rotate(nodes: &[Node], dir: &Path, is_over: &AtomicBool, rotations: &AtomicUsize) {
    for round in 1.. {
        if is_over.load(Ordering::Relaxed) {
            return;
        }
        let value = format!("v{round}");
        let manager = &nodes[round % nodes.len()];
        let file = dir.join("value");
        fs::write(&file, &value).unwrap();
        let file = file.display();
        if manager.coffer(&["secret", "rotate", &format!("a={file}"), &format!("b={file}")]).code
            == Some(0)
        {
            rotations.store(round, Ordering::Relaxed);
        }
        sleep(Duration::from_millis(20));
    }
}

fn form_cluster<'a>(hosts: &'a Hosts, nodes: &'a [Node]) -> SupervisedCluster<'a> {
    let mut supervised =
        SupervisedCluster { hosts, nodes, daemons: nodes.iter().map(|_| None).collect() };
    (0..nodes.len()).for_each(|i| supervised.start(i));
    let (first, others) = nodes.split_first().unwrap();
    first.coffer(&["cluster", "init"]).assert_ok();
    let token = cluster::token(first, "manager");
    others.iter().for_each(|node| drop(cluster::join(node, first, &token).assert_ok_trimmed()));
    wait_until("all managers are voters", || cluster::voters(first) == nodes.len());
    supervised
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn tasks_never_read_stale_torn_or_foreign_secrets() {
    let hosts = Hosts::for_test(3);
    let dir = create_shared_dir();
    let log = dir.join("log");
    let reader = reader::command(log.to_str());
    let nodes: Vec<Node> = (0..3).map(|i| Node::for_test().on_host(&hosts, i)).collect();
    let length = super::fault_duration(SHORT);
    let seed = SeededRng::seed();
    println!(
        "reproduce with: COFFER_SEED={seed} cargo test -p coffer-tests --test system faults::tasks -- --ignored --nocapture"
    );
    let mut supervised = form_cluster(&hosts, &nodes);
    let mut rng = SeededRng::new(seed);
    let first = &nodes[0];
    for name in ["a", "b", "c"] {
        first.create_secret(name, b"v0");
    }
    fs::write(&log, "").unwrap();
    fs::set_permissions(&log, fs::Permissions::from_mode(0o666)).unwrap();
    let create_args = ["service", "create", "-d", "--mode", "global", "--restart-delay", "100ms"];
    let web_args = ["--name", "web", "--secret", "a", "--secret", "b", "--env"];
    let reader: Vec<_> = reader.iter().map(String::as_str).collect();
    let args = [&create_args[..], &web_args, &["TASK={{.Task.ID}}", "--"], &reader].concat();
    wait_until("the cluster supports templates", || first.coffer(&args).code == Some(0));
    let other_args = ["--name", "other", "--secret", "c", "--", "sleep", "1000000"];
    first.coffer(&[&create_args[..], &other_args].concat()).assert_ok();
    let output = || parse_reader_output(&fs::read_to_string(&log).unwrap());
    let readers_of =
        |value: &str| output().0.iter().filter(|reading| reading.value == value).count();
    wait_until("all tasks read the first value", || readers_of("v0") >= 3);
    let is_over = AtomicBool::new(false);
    let rotations = AtomicUsize::new(0);
    let start = Instant::now();
    thread::scope(|scope| {
        let _stop_guard = StopOnDrop(&is_over);
        scope.spawn(|| rotate(&nodes, &dir, &is_over, &rotations));
        while start.elapsed() < length {
            let description = supervised.inject_fault(&mut rng);
            println!("{:>6} ms: {description}", start.elapsed().as_millis());
            sleep(Duration::from_millis(u64::try_from(rng.below(FAULT_DURATION_MS)).unwrap()));
        }
    });
    let last_file = dir.join("last");
    fs::write(&last_file, "last").unwrap();
    let assignments = ["a", "b"].map(|name| format!("{name}={}", last_file.display()));
    wait_until("the final rotation succeeds", || {
        first.coffer(&["secret", "rotate", &assignments[0], &assignments[1]]).code == Some(0)
    });
    wait_until("all tasks read the final value", || readers_of("last") >= 3);
    let (readings, faults) = output();
    // Readers whose supervisor died get errors until they are stopped.
    let (failed, violations): (Vec<_>, Vec<_>) =
        faults.into_iter().partition(|line| line.split(' ').nth(1) == Some("failed"));
    println!(
        "seed {seed}: {} rotations, {} changes seen, {} reads failed after a supervisor died",
        rotations.into_inner(),
        readings.len(),
        failed.len()
    );
    assert_eq!(violations, Vec::<String>::new(), "seed {seed}");
    for daemon in supervised.daemons.iter_mut().rev().filter_map(Option::take) {
        daemon.stop();
    }
    fs::remove_dir_all(&dir).ok();
}
