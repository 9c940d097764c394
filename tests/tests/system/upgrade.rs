//! Upgrades three managers and a worker under load, as docs/how-to/upgrades.md describes.
//!
//! `COFFER_UPGRADE_FROM` is the absolute path of a directory with the older `coffer` and `cofferd`.
//! Without it, a copy of this build is used as the older one, and the load is lighter.

mod fleet;
mod from_0_10;
mod load;

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::thread;

use coffer_tests::scratch::random_name;
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Daemon, Node, binaries, cluster, needs, wait_for, wait_until};

use crate::access::people::words;
use crate::backup::{IDENTITY, RECIPIENT};
use fleet::{Build, Fleet, KillDaemonsOnDrop, MANAGERS, WORKER};
use load::Load;

#[test]
#[ignore = "needs root: run .ci/run"]
fn rolling_upgrade_loses_no_read_task_or_write() {
    needs::root();
    needs::fuse();
    let nodes = cluster::nodes::<4>();
    let reader = load::reader();
    let old_dir = std::env::var_os("COFFER_UPGRADE_FROM").map(PathBuf::from);
    let is_long = old_dir.is_some();
    let old = Build::copy("old", &old_dir.unwrap_or_else(|| binaries::programs().to_owned()));
    let new = Build::copy("new", binaries::programs());
    if is_long {
        let comparison =
            Command::new("cmp").arg("-s").args([old.cofferd(), new.cofferd()]).status();
        assert!(!comparison.unwrap().success(), "COFFER_UPGRADE_FROM contains this build");
    }
    let nodes = nodes.map(|node| old.provision(node));
    let _orphans = KillDaemonsOnDrop(&nodes);
    let mut fleet = Fleet::form(&nodes, &old);
    let load = Load::prepare(&fleet, &reader, is_long);

    let is_over = AtomicBool::new(false);
    let backup = thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        load.start(scope, [&old, &new], &is_over);
        load.wait_for_progress();
        let backup = Backup::save(&nodes[0], &old);
        run_rolling_upgrade(&mut fleet, &load, [&old, &new]);
        backup
    });
    load.check(&fleet);

    // The supervisors still run the old build, and must accept the new daemons' tasks.
    let create_args = words("service create -d --name later --mode global --secret kept -- sh -c");
    let script = "cat /run/secrets/kept; echo; exec sleep 1000";
    nodes[0].coffer(&[&create_args[..], &[script]].concat()).assert_ok();
    wait_until("a new task reads its secret on every node", || {
        let logs = nodes[0].coffer(&words("service logs later")).stdout;
        logs.matches("from before").count() == nodes.len()
    });
    fleet.stop();
    backup.assert_restores(&new);
}

/// Upgrades every node. One manager and the worker are also downgraded along the way.
fn run_rolling_upgrade<'a>(fleet: &mut Fleet<'a>, load: &Load<'_>, builds: [&'a Build; 2]) {
    let [old, new] = builds;
    let follower = (fleet.elect(old) + 1) % MANAGERS;
    fleet.reload(follower, new);
    assert_serves(fleet, load, old, builds);

    fleet.reload(fleet.elect(old), new);
    assert_serves(fleet, load, new, builds);

    // The old build must read the log and the snapshot that the new one wrote as the leader.
    fleet.reload(fleet.elect(new), old);
    assert_serves(fleet, load, old, builds);

    for index in 0..MANAGERS {
        if !fleet.runs(index, new) {
            fleet.reload(index, new);
            load.wait_for_progress();
        }
    }
    fleet.stall_follower();
    for build in [new, old, new] {
        fleet.reload(WORKER, build);
        load.wait_for_progress();
    }
    assert_serves(fleet, load, new, builds);
}

/// Asserts that the cluster serves the load and both clients while `leader_build` runs on the
/// leader.
fn assert_serves(
    fleet: &Fleet<'_>,
    load: &Load<'_>,
    leader_build: &Build,
    [old, new]: [&Build; 2],
) {
    // A busy machine can cause an election, and then the round says nothing about this leader.
    let leader = wait_for("one leader serves a whole round", || {
        let leader = fleet.elect(leader_build);
        load.wait_for_progress();
        (cluster::leader(&fleet.managers()) == leader).then_some(leader)
    });
    for manager in fleet.managers() {
        for (writer, reader) in [(old, new), (new, old)] {
            let name = random_name();
            writer.coffer(manager, &format!("secret create {name} -"), &name).assert_ok();
            assert_eq!(
                reader.coffer(manager, &format!("secret read {name}"), "").assert_ok_trimmed(),
                name
            );
        }
    }
    fleet.rotate_data_key();
    println!("node {leader} served as the leader with {leader_build}");
}

/// A backup file, and the names of configs that it must contain.
struct Backup {
    path: PathBuf,
    configs: String,
}

impl Backup {
    const LIST: &str = "config ls --format {{.Name}}";

    fn save(node: &Node, build: &Build) -> Self {
        build.coffer(node, "secret create kept -", "from before").assert_ok();
        let configs = build.coffer(node, Self::LIST, "").assert_ok();
        let path = node.scratch().path("backup.age");
        let command = format!("backup save -r {RECIPIENT} {}", path.display());
        build.coffer(node, &command, "").assert_ok();
        Self { path, configs }
    }

    fn assert_restores(&self, build: &Build) {
        let node = build.provision(Node::for_test());
        let _orphans = KillDaemonsOnDrop(std::slice::from_ref(&node));
        let supervisor = Daemon::start(&node, node.supervisor());
        let key = node.scratch().file("key.txt", IDENTITY.as_bytes());
        let run = |line: &str| build.coffer(&node, line, "").assert_ok();
        run(&format!("backup restore -i {} {}", key.display(), self.path.display()));
        assert_eq!(run("secret read kept"), "from before");
        let configs = run(Self::LIST);
        assert_eq!(self.configs.lines().find(|name| !configs.contains(name)), None);
        let task = load::Task::wait_for_reader(&supervisor);
        let value = run("secret read a");
        wait_until("the restored service reads its secret", || task.round() == value.parse().ok());
        supervisor.stop();
    }
}
