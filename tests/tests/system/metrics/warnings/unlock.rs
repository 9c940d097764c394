//! Tests the warnings about managers that cannot unlock themselves.

use coffer_tests::warnings::Warning;
use coffer_tests::{cluster, wait_until};

use super::{WatchedNode, join_all, wait_for_warning, wait_until_cleared};
use crate::unattended::unlock::{FAILS, WORKS, set_command};

#[test]
#[ignore = "slow: run .ci/run"]
fn managers_that_would_stay_locked_are_reported_everywhere() {
    let missing = "has no unlock command";
    let failing = "{name} would stay locked";
    let nodes = cluster::nodes::<2>();
    let program = set_command(&nodes[0], WORKS);
    let args = ["--unlock-command", program.to_str().unwrap(), "--unlock-test-interval", "1s"];
    let first = WatchedNode::start(&nodes[0], &args);
    let second = WatchedNode::start(&nodes[1], &[]);
    let watched = [&first, &second];
    join_all(&nodes);
    assert!(!first.reports(Warning::find(missing)), "autolock is off");
    first.node.coffer(&["cluster", "update", "--autolock=true"]).assert_success();
    let key = first.node.coffer(&["cluster", "unlock-key", "-q"]).assert_ok_trimmed();
    wait_for_warning(missing, &watched);

    second.kill();
    second.restart(&["--unlock-command", set_command(second.node, WORKS).to_str().unwrap()]);
    let locked = Warning::find("has not unlocked this manager");
    wait_until(locked.text, || second.reports(locked) && second.doctor_reports(locked));
    second.node.coffer_with_input(&["cluster", "unlock"], key.as_bytes()).assert_ok();
    wait_until_cleared(missing, &watched);
    wait_until_cleared(failing, &watched);

    set_command(first.node, FAILS);
    wait_for_warning(failing, &watched);
    let rotation = second.node.coffer(&["cluster", "unlock-key", "--rotate"]);
    assert!(
        rotation.code == Some(0) && rotation.stderr.contains("would stay locked"),
        "{rotation:?}"
    );
    set_command(first.node, WORKS);
    wait_until_cleared(failing, &watched);
}
