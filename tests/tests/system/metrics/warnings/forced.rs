//! Tests forcing a new cluster while most managers are still running. The managers that are left
//! behind must not be advised to force another one.

use coffer_tests::Run;
use coffer_tests::cluster::{id, join, leader, nodes, token};
use rustix::process::Signal;

use super::{form_cluster, wait_for_warning, wait_until_cleared};

#[test]
#[ignore = "slow: run .ci/run"]
fn managers_left_behind_warn_and_refuse_forced_recovery() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let leader_index = leader(&nodes.each_ref());
    let forced = &managers[(leader_index + 1) % 3];
    let others = [&managers[leader_index], &managers[(leader_index + 2) % 3]];
    let force_args = ["cluster", "init", "--force-new-cluster"];

    // The command is rejected while the others have a leader.
    for args in [&force_args[..], &[&force_args[..], &["--yes"]].concat()] {
        let run = forced.node.coffer(args);
        assert!(run.code == Some(1) && run.stderr.contains("the cluster is not lost"), "{run:?}");
    }
    others.iter().for_each(|manager| manager.signal(Signal::STOP));
    forced.node.coffer(&[&force_args[..], &["--yes"]].concat()).assert_ok();
    others.iter().for_each(|manager| manager.signal(Signal::CONT));
    wait_for_warning("there are two clusters with this ID", &others);

    others[0].kill();
    wait_for_warning("the other managers continued without this one", &[others[1]]);
    let stranded = others[1].node;
    let doctor = stranded.coffer(&["doctor", "--format", "json"]).stdout;
    assert!(doctor.contains("the other managers continued without this one"), "{doctor}");
    let assert_refused = |run: Run| {
        let text = "a new cluster has already been forced without this manager";
        assert!(run.code == Some(1) && run.stderr.contains(text), "{run:?}");
        assert!(run.stderr.contains("coffer cluster leave --force"), "{run:?}");
    };
    assert_refused(stranded.coffer(&force_args));
    assert_refused(stranded.coffer(&[&force_args[..], &["--yes"]].concat()));

    // The same holds after the manager's record is removed.
    forced.node.coffer(&["node", "rm", &id(stranded)]).assert_ok();
    others[1].kill();
    others[1].restart(&[]);
    wait_for_warning("the other managers continued without this one", &[others[1]]);
    assert_refused(stranded.coffer(&[&force_args[..], &["--yes"]].concat()));
    let log = others[1].daemon.borrow().as_ref().expect("the daemon is running").log();
    assert!(log.contains("this cluster was recovered without this manager"), "{log}");

    // The warning persists even when no other manager responds.
    forced.stop();
    wait_for_warning("the other managers continued without this one", &[others[1]]);
    let run = stranded.coffer(&force_args);
    assert!(run.stdout.contains("unreachable") && run.stderr.contains("pass --yes"), "{run:?}");
    forced.restart(&[]);

    // Apply the suggested fix.
    stranded.coffer(&["cluster", "leave", "--force"]).assert_ok();
    join(stranded, forced.node, &token(forced.node, "manager")).assert_ok();
    wait_until_cleared("the other managers continued without this one", &[forced, others[1]]);
    wait_until_cleared("changes fail", &[forced, others[1]]);
}
