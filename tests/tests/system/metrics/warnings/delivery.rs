//! Tests the warnings for an unresponsive worker whose task still holds an old secret version.

use coffer_tests::{cluster, wait_until};

use super::{WatchedNode, wait_for_warning};

#[test]
#[ignore = "slow: run .ci/run"]
fn dead_worker_and_its_secret_holders_are_reported() {
    let [manager, worker] = cluster::nodes();
    let watched = WatchedNode::start(&manager, &[]);
    manager.coffer(&["cluster", "init"]).assert_ok();
    let daemon = worker.start();
    cluster::add_worker(&worker, &manager);
    manager.create_secret("pw", b"one");
    let create_args = ["service", "create", "--name", "web", "--mode", "global", "--secret", "pw"];
    manager.coffer(&[&create_args[..], &["--", "sleep", "1000"]].concat()).assert_ok();
    daemon.signal(rustix::process::Signal::STOP);

    let args = ["secret", "rotate", "--wait", "--timeout", "2s", "pw", "-"];
    let run = manager.coffer_with_input(&args, b"two");
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("task web on ") && run.stderr.contains("(behind, v1)"), "{run:?}");
    wait_for_warning("these workers are down", &[&watched]);
    wait_for_warning("old versions are still in use", &[&watched]);

    daemon.signal(rustix::process::Signal::CONT);
    wait_until("both warnings clear", || {
        let warnings = watched.warnings();
        !warnings.iter().any(|(text, _)| text.contains("are down") || text.contains("old versions"))
    });
    daemon.stop();
    watched.stop();
}
