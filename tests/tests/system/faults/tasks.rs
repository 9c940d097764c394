//! Tasks that read while daemons, supervisors and whole nodes die and hosts are cut off, and secrets rotate all the time: no task
//! sees what it was not granted, half of a rotation, or an older version after a newer one.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use coffer_tests::disk::chance::Chance;
use coffer_tests::hosts::Hosts;
use coffer_tests::reader::{self, heard};
use coffer_tests::wait::Over;
use coffer_tests::{Daemon, Node, cluster, supervisor, wait_until};
use rustix::process::Signal;

const SHORT: Duration = Duration::from_secs(20);
const KINDS: usize = 5;
/// How long a fault lasts at most, and the pause behind it.
const LASTS_MS: usize = 2_500;

/// Three hosts with a daemon below a supervisor on each.
struct Ground<'a> {
    hosts: &'a Hosts,
    nodes: &'a [Node],
    daemons: Vec<Option<Daemon<'a>>>,
}

impl Ground<'_> {
    fn start(&mut self, at: usize) {
        let node = &self.nodes[at];
        self.daemons[at] = None;
        self.daemons[at] = Some(Daemon::start(node, node.supervisor()));
    }

    /// One fault, and its mend.
    fn suffer(&mut self, chance: &mut Chance) -> String {
        let (kind, at) = (chance.below(KINDS), chance.below(self.nodes.len()));
        let lasts = Duration::from_millis(u64::try_from(300 + chance.below(LASTS_MS)).unwrap());
        match kind {
            0 => {
                let daemon = supervisor::daemon(&self.nodes[at]);
                // It may have been replaced in this very moment.
                daemon.signal(Signal::KILL).ok();
                format!("the daemon of {at} is killed")
            }
            1 => {
                let daemon = supervisor::daemon(&self.nodes[at]);
                daemon.signal(Signal::STOP).ok();
                sleep(lasts);
                daemon.signal(Signal::CONT).ok();
                format!("the daemon of {at} is frozen for {lasts:?}")
            }
            2 => {
                self.hosts.cut(at, true);
                sleep(lasts);
                self.hosts.cut(at, false);
                format!("{at} is cut off for {lasts:?}")
            }
            3 => {
                self.kill_holder(at);
                supervisor::kill_orphan(&self.nodes[at]);
                sleep(lasts);
                self.start(at);
                format!("{at} loses its power for {lasts:?}")
            }
            _ => {
                // The daemon goes on without it, for a while.
                self.kill_holder(at);
                sleep(lasts);
                supervisor::kill_orphan(&self.nodes[at]);
                self.start(at);
                format!("the supervisor of {at} is killed, and its daemon {lasts:?} later")
            }
        }
    }

    fn kill_holder(&self, at: usize) {
        let supervisor = self.daemons[at].as_ref();
        supervisor.inspect(|supervisor| supervisor.signal(Signal::KILL));
    }
}

impl Drop for Ground<'_> {
    /// A daemon whose supervisor is gone would go on for ever.
    fn drop(&mut self) {
        for (node, daemon) in self.nodes.iter().zip(&mut self.daemons) {
            if let Some(daemon) = daemon.take() {
                daemon.signal(Signal::KILL);
                supervisor::kill_orphan(node);
            }
        }
    }
}

/// A folder that every task can write into, and sees.
fn open_folder() -> PathBuf {
    let built = coffer_tests::binaries::folder();
    // A task has scratch folders of its own: what is built in the host's is hidden from it.
    let is_hidden = ["/tmp", "/var/tmp", "/dev/shm"].iter().any(|own| built.starts_with(own));
    let parent = if is_hidden { Path::new("/var/cache") } else { built };
    let folder = parent.join(coffer_tests::scratch::random_name());
    fs::create_dir_all(&folder).unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o1777)).unwrap();
    folder
}

/// Gives both secrets one new value after the other.
fn rotate(nodes: &[Node], folder: &Path, is_over: &AtomicBool, done: &AtomicUsize) {
    for round in 1.. {
        if is_over.load(Ordering::Relaxed) {
            return;
        }
        let (value, by) = (format!("v{round}"), &nodes[round % nodes.len()]);
        let file = folder.join("value");
        fs::write(&file, &value).unwrap();
        let file = file.display();
        if by.coffer(&["secret", "rotate", &format!("a={file}"), &format!("b={file}")]).code
            == Some(0)
        {
            done.store(round, Ordering::Relaxed);
        }
        sleep(Duration::from_millis(20));
    }
}

fn form<'a>(hosts: &'a Hosts, nodes: &'a [Node]) -> Ground<'a> {
    let mut ground = Ground { hosts, nodes, daemons: nodes.iter().map(|_| None).collect() };
    (0..nodes.len()).for_each(|at| ground.start(at));
    let (first, others) = nodes.split_first().unwrap();
    first.coffer(&["swarm", "init"]).said();
    let token = cluster::token(first, "manager");
    others.iter().for_each(|node| drop(cluster::join(node, first, &token).word()));
    wait_until("all of them vote", || cluster::voters(first) == nodes.len());
    ground
}

#[test]
fn tasks_read_nothing_older_torn_or_of_others_whatever_happens() {
    let Some(hosts) = Hosts::for_test(3) else { return };
    let folder = open_folder();
    let log = folder.join("log");
    let Some(reader) = reader::command(log.to_str()) else { return };
    let nodes: Option<Vec<_>> =
        (0..3).map(|at| Some(Node::for_test()?.on_host(&hosts, at))).collect();
    let Some(nodes) = nodes else { return };
    let (length, seed) = (super::length(SHORT), Chance::seed());
    println!(
        "again with: COFFER_SEED={seed} cargo test -p coffer-tests --test system faults::tasks -- --nocapture"
    );
    let (mut ground, mut chance) = (form(&hosts, &nodes), Chance::new(seed));
    let first = &nodes[0];
    for name in ["a", "b", "c"] {
        first.secret(name, b"v0");
    }
    fs::write(&log, "").unwrap();
    fs::set_permissions(&log, fs::Permissions::from_mode(0o666)).unwrap();
    let create = ["service", "create", "-d", "--mode", "global", "--restart-delay", "100ms"];
    let web = ["--name", "web", "--secret", "a", "--secret", "b", "--env"];
    let reader: Vec<_> = reader.iter().map(String::as_str).collect();
    let all = [&create[..], &web, &["TASK={{.Task.ID}}", "--"], &reader].concat();
    wait_until("the cluster knows templates", || first.coffer(&all).code == Some(0));
    let other = ["--name", "other", "--secret", "c", "--", "sleep", "1000000"];
    first.coffer(&[&create[..], &other].concat()).said();
    let said = || heard(&fs::read_to_string(&log).unwrap());
    let reached = |value: &str| said().0.iter().filter(|seen| seen.value == value).count();
    wait_until("all read", || reached("v0") >= 3);
    let (is_over, done, start) = (AtomicBool::new(false), AtomicUsize::new(0), Instant::now());
    thread::scope(|scope| {
        let _over = Over(&is_over);
        scope.spawn(|| rotate(&nodes, &folder, &is_over, &done));
        while start.elapsed() < length {
            let word = ground.suffer(&mut chance);
            println!("{:>6} ms: {word}", start.elapsed().as_millis());
            sleep(Duration::from_millis(u64::try_from(chance.below(LASTS_MS)).unwrap()));
        }
    });
    let last = folder.join("last");
    fs::write(&last, "last").unwrap();
    let both = ["a", "b"].map(|name| format!("{name}={}", last.display()));
    wait_until("it can be rotated", || {
        first.coffer(&["secret", "rotate", &both[0], &both[1]]).code == Some(0)
    });
    wait_until("all read the last one", || reached("last") >= 3);
    let (seen, faults) = said();
    // Readers whose supervisor died get errors until they are ended.
    let (failed, wrong): (Vec<_>, Vec<_>) =
        faults.into_iter().partition(|line| line.split(' ').nth(1) == Some("failed"));
    println!(
        "seed {seed}: {} rotations, {} changes seen, {} reads that failed with their supervisor",
        done.into_inner(),
        seen.len(),
        failed.len()
    );
    assert_eq!(wrong, Vec::<String>::new(), "seed {seed}");
    for daemon in ground.daemons.iter_mut().rev().filter_map(Option::take) {
        daemon.end();
    }
    fs::remove_dir_all(&folder).ok();
}
