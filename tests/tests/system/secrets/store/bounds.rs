//! Checks that exceeding a limit gives a clear error and loses no data.

use std::fs;
use std::process::Command;

use coffer_tests::{Daemon, Node, needs, wait_until};
use rustix::process::Signal;

use super::lines;

// Covers case 54 in docs/attacks.md.
#[test]
fn memory_budget_rejects_writes_but_allows_reads() {
    let node = Node::for_test();
    let mut command = node.cofferd();
    command.args(["--memory-budget", "100000"]);
    let daemon = Daemon::start(&node, command);
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("a", &[b'v'; 60_000]);
    let refused = node.coffer_with_input(&["secret", "create", "b", "-"], &[b'v'; 60_000]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.stderr.contains("100000 are allowed"), "{refused:?}");
    // Services also count toward the budget.
    let long_variable = format!("A={}", "v".repeat(60_000));
    let refused = node.coffer(&["service", "create", "-d", "-e", &long_variable, "--", "true"]);
    assert!(refused.stderr.contains("100000 are allowed"), "{refused:?}");
    // Labels on any kind of object also count toward the budget.
    let label = format!("a={}", "v".repeat(60_000));
    let id = node.coffer(&["node", "ls", "-q"]).assert_ok_trimmed();
    for command in [
        ["secret", "update", "--label-add", &label, "a"],
        ["node", "update", "--label-add", &label, &id],
    ] {
        let refused = node.coffer(&command);
        assert!(refused.stderr.contains("100000 are allowed"), "{refused:?}");
    }
    assert_eq!(lines(&node, &["secret", "ls", "-q"]).len(), 1);
    node.coffer(&["secret", "rm", "a"]).assert_ok();
    node.create_secret("b", &[b'v'; 60_000]);
    daemon.stop();
}

// Covers case 55 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn nearly_full_disk_rejects_writes_until_space_is_freed() {
    needs::root();
    let node = Node::for_test();
    let state_dir = node.state_dir();
    fs::create_dir_all(&state_dir).unwrap();
    let mount = |args: &[&str]| Command::new("mount").args(args).status().unwrap().success();
    let path = state_dir.to_str().unwrap();
    assert!(mount(&["-t", "tmpfs", "-o", "size=300m,mode=700", "tmpfs", path]));
    let daemon = node.start_cluster();
    node.create_secret("before", b"v");
    let ballast = state_dir.join("ballast");
    fs::write(&ballast, vec![1_u8; 180 << 20]).unwrap();
    let mut count = 0;
    wait_until("writes are refused", || {
        count += 1;
        let name = format!("during-{count}");
        let run = node.coffer_with_input(&["secret", "create", &name, "-"], b"v");
        run.code == Some(1) && run.stderr.contains("the disk is nearly full")
    });
    assert!(lines(&node, &["secret", "ls"]).iter().any(|line| line.contains("before")));
    fs::remove_file(&ballast).unwrap();
    wait_until("writes succeed again", || {
        node.coffer_with_input(&["secret", "create", "after", "-"], b"v").code == Some(0)
    });
    let exit = daemon.stop_with(Signal::TERM);
    assert!(exit.status.success(), "{}", exit.log);
    assert!(Command::new("umount").arg(path).status().unwrap().success());
}
