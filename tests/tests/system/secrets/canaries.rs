//! Tests canary rotations, in which a few tasks get a new version first.

use coffer_tests::{Node, needs, wait_until};

#[test]
#[ignore = "needs root: run .ci/run"]
fn passing_canary_is_promoted_and_failing_canary_rolled_back() {
    needs::root();
    needs::fuse();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let script = "while :; do now=$(cat /run/secrets/pw); [ \"$now\" = bad ] && exit 3; \
         [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; sleep 0.02; done";
    let create_args = ["service", "create", "-d", "--name", "web", "--replicas", "3"];
    let rest = ["--update-monitor", "6s", "--secret", "pw", "--", "sh", "-c", script];
    node.coffer(&[&create_args[..], &rest].concat()).assert_ok();
    let count_reads = |value: &str| {
        let logs = node.coffer(&["service", "logs", "web"]).assert_ok();
        logs.matches(&format!("reads {value}")).count()
    };
    wait_until("all tasks read the first version", || count_reads("one") == 3);
    let labels = || {
        node.coffer(&["secret", "versions", "--format", "{{.Version}} {{.Labels}}", "pw"])
            .assert_ok()
    };

    node.coffer_with_input(&["secret", "rotate", "--canary", "1", "--detach", "pw", "-"], b"two")
        .assert_ok();
    wait_until("the canary reads the new version", || count_reads("two") == 1);
    assert_eq!(labels(), "2 pending,canary=1\n1 current\n");
    wait_until("all tasks read the new version", || count_reads("two") == 3);
    assert_eq!(labels(), "2 current\n1 previous\n");

    let run = node.coffer_with_input(&["secret", "rotate", "--canary", "1", "pw", "-"], b"bad");
    assert_eq!(run.code, Some(1), "{run:?}");
    assert_eq!(labels(), "3 pending\n2 current\n1 previous\n");
    for report in [&run.stderr, &node.coffer(&["secret", "inspect", "pw"]).assert_ok()] {
        assert!(report.contains("non-zero exit (3)"), "{report}");
    }
    // Events and the audit log omit the reason, which is only for callers who may read the service.
    let events = node.coffer(&["events", "--since", "0", "--no-follow"]).assert_ok();
    assert!(events.contains("canary.new=v3 failed"), "{events}");
    wait_until("the failure is audited", || {
        node.coffer(&["audit"]).assert_ok().contains("canary v3 failed")
    });
    assert!(node.coffer(&["status"]).assert_ok().contains("the last canary failed: secret pw"));
    wait_until("the failed task is replaced", || count_reads("two") == 4);
    let tasks = node.coffer(&["service", "ps", "web"]).assert_ok();
    assert_eq!(tasks.matches("non-zero exit (3)").count(), 1, "{tasks}");

    let args = ["secret", "rotate", "--canary", "1", "--wait=opened", "pw", "-"];
    assert_eq!(node.coffer_with_input(&args, b"four").code, Some(0));
    let holders = node.coffer(&["secret", "versions", "--format", "{{.Holders}}", "pw"]);
    assert!(holders.assert_ok().starts_with("3\n0\n"));
    assert!(!node.coffer(&["status"]).assert_ok().contains("canary"));
    daemon.stop();
    node.assert_nothing_runs();
}
