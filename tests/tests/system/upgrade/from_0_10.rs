//! Version 0.10 cannot share a cluster with a later one, so its clusters move through a backup.

use std::fs;
use std::path::PathBuf;

use coffer_tests::{Daemon, Node, cluster, wait_until};

use super::fleet::Build;
use crate::access::people::{as_root, words};
use crate::backup::{IDENTITY, RECIPIENT};

fn start_with<'a>(build: &Build, node: &'a Node) -> Daemon<'a> {
    Daemon::start(node, node.cofferd_at(&build.cofferd()))
}

/// Follows docs/how-to/upgrades.md. `COFFER_UPGRADE_FROM` is the directory with 0.10's programs.
#[test]
#[ignore = "needs a build of 0.10: run .ci/long from-0.10"]
fn cluster_moves_from_0_10_through_a_backup() {
    let old_dir = std::env::var_os("COFFER_UPGRADE_FROM").expect("run .ci/long from-0.10");
    let old = Build::copy("old", &PathBuf::from(old_dir));
    let [manager, worker, newcomer] = &cluster::nodes();
    let start_old = |node| start_with(&old, node);
    let join_line = |token: &str| {
        format!("cluster join --token {} {}", token.trim(), manager.address().unwrap())
    };

    let old_manager = start_old(manager);
    let old_worker = start_old(worker);
    old.coffer(manager, "cluster init", "").assert_ok();
    let manager_id = old.coffer(manager, "node ls -q", "").assert_ok_trimmed();
    let old_token = old.coffer(manager, "cluster join-token -q worker", "").assert_ok();
    old.coffer(worker, &join_line(&old_token), "").assert_ok();
    old.coffer(manager, "secret create kept -", "from before").assert_ok();
    old.coffer(manager, "volume create shop --secret kept --node self", "").assert_success();
    let list_workers = "node ls -q --filter role=worker";
    let worker_id = old.coffer(manager, list_workers, "").assert_ok_trimmed();

    // A new node does not join the old cluster.
    let _newcomer = newcomer.start();
    let refused = newcomer.coffer(&words(&join_line(&old_token)));
    assert!(refused.stderr.contains("runs Coffer 0.10"), "{refused:?}");
    assert_eq!(old.coffer(manager, list_workers, "").assert_ok_trimmed(), worker_id);

    // After the new version has refused its directory, the old one still starts with it.
    old_manager.stop();
    old_worker.stop();
    for node in [manager, worker] {
        let Err(exit) = Daemon::try_start(node, node.cofferd()) else { panic!("it started") };
        assert!(exit.log.contains("was written by Coffer 0.10"), "{}", exit.log);
    }
    let old_manager = start_old(manager);
    let backup = manager.scratch().path("backup.age");
    wait_until("the old manager leads", || old.coffer(manager, "secret ls", "").code == Some(0));
    old.coffer(manager, &format!("backup save -r {RECIPIENT} {}", backup.display()), "")
        .assert_ok();
    old_manager.stop();

    fs::remove_dir_all(manager.state_dir()).unwrap();
    let _manager = manager.start();
    let key = manager.scratch().file("key.txt", IDENTITY.as_bytes());
    let restore = format!("backup restore -i {} --replace {manager_id}", key.display());
    as_root(manager, &format!("{restore} {}", backup.display()));
    as_root(manager, "backup confirm --yes");
    assert_eq!(as_root(manager, "secret read kept"), "from before");
    wait_until("the manager has its volume again", || {
        as_root(manager, "volume inspect --pretty shop").to_lowercase().contains("ready")
    });

    // An old worker does not return to the new cluster.
    let old_worker = start_old(worker);
    let refused = old.coffer(worker, &join_line(&cluster::token(manager, "worker")), "");
    assert!(refused.stderr.contains("this node runs Coffer 0.10"), "{refused:?}");
    old_worker.stop();

    // The ordinary token makes it a new node, and the guide says how to undo that.
    fs::remove_dir_all(worker.state_dir()).unwrap();
    let wrongly_joined = worker.start();
    as_root(worker, &join_line(&cluster::token(manager, "worker")));
    let wrong_id = cluster::id(worker);
    assert_ne!(wrong_id, worker_id);
    wrongly_joined.stop();

    fs::remove_dir_all(worker.state_dir()).unwrap();
    let _worker = worker.start();
    let token = as_root(manager, &format!("node reenroll -q {worker_id}"));
    as_root(worker, &join_line(&token));
    assert_eq!(cluster::id(worker), worker_id);
    wait_until("the worker has a session", || cluster::has_session(worker));

    as_root(manager, &format!("node rm --force {wrong_id}"));
    assert_eq!(as_root(manager, list_workers).trim(), worker_id);
}
