//! Tests forcing a new cluster while most managers are still running. The managers that are left
//! behind must not be advised to force another one.

use coffer_tests::Run;
use coffer_tests::cluster::{id, join, leader, nodes, token};
use rustix::process::Signal;

use super::{form, wait_for_warning, wait_until_cleared};

#[test]
#[ignore = "slow: run .ci/run"]
fn managers_left_behind_warn_and_refuse_forced_recovery() {
    let nodes = nodes::<3>();
    let all = form(&nodes, &[]);
    let leads = leader(&nodes.each_ref());
    let forced = &all[(leads + 1) % 3];
    let left = [&all[leads], &all[(leads + 2) % 3]];
    let force = ["cluster", "init", "--force-new-cluster"];

    // The command is rejected while the others have a leader.
    for args in [&force[..], &[&force[..], &["--yes"]].concat()] {
        let run = forced.node.coffer(args);
        assert!(run.code == Some(1) && run.stderr.contains("the cluster is not lost"), "{run:?}");
    }
    left.iter().for_each(|one| one.signal(Signal::STOP));
    forced.node.coffer(&[&force[..], &["--yes"]].concat()).assert_ok();
    left.iter().for_each(|one| one.signal(Signal::CONT));
    wait_for_warning("there are two clusters with this ID", &left);

    left[0].kill();
    wait_for_warning("the other managers continued without this one", &[left[1]]);
    let behind = left[1].node;
    let doctor = behind.coffer(&["doctor", "--format", "json"]).stdout;
    assert!(doctor.contains("the other managers continued without this one"), "{doctor}");
    let refused = |run: Run| {
        let text = "a new cluster has already been forced without this manager";
        assert!(run.code == Some(1) && run.stderr.contains(text), "{run:?}");
        assert!(run.stderr.contains("coffer cluster leave --force"), "{run:?}");
    };
    refused(behind.coffer(&force));
    refused(behind.coffer(&[&force[..], &["--yes"]].concat()));

    // The same holds after the manager's record is removed.
    forced.node.coffer(&["node", "rm", &id(behind)]).assert_ok();
    left[1].kill();
    left[1].restart(&[]);
    wait_for_warning("the other managers continued without this one", &[left[1]]);
    refused(behind.coffer(&[&force[..], &["--yes"]].concat()));
    let log = left[1].daemon.borrow().as_ref().expect("the daemon is running").log();
    assert!(log.contains("this cluster was recovered without this manager"), "{log}");

    // The warning persists even when no other manager responds.
    forced.end();
    wait_for_warning("the other managers continued without this one", &[left[1]]);
    let alone = behind.coffer(&force);
    assert!(
        alone.stdout.contains("unreachable") && alone.stderr.contains("pass --yes"),
        "{alone:?}"
    );
    forced.restart(&[]);

    // Apply the suggested fix.
    behind.coffer(&["cluster", "leave", "--force"]).assert_ok();
    join(behind, forced.node, &token(forced.node, "manager")).assert_ok();
    wait_until_cleared("the other managers continued without this one", &[forced, left[1]]);
    wait_until_cleared("changes fail", &[forced, left[1]]);
}
