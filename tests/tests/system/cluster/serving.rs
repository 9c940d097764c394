//! Checks that any manager accepts any request, and sees every write that another has acknowledged.

use coffer_tests::Node;
use coffer_tests::cluster::{form, nodes};

#[test]
fn any_manager_accepts_writes_and_serves_fresh_reads() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    let names = |node: &Node| node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    let mut expected = String::new();
    for round in 0..10 {
        let writer = &nodes[round % 3];
        let reader = &nodes[(round + 1) % 3];
        let id = writer.create_secret(&format!("s{round}"), b"value");
        expected.push_str(&format!("s{round}\n"));
        assert_eq!(names(reader), expected);
        assert_eq!(
            reader.coffer(&["secret", "inspect", "--format", "{{.ID}}", &id]).assert_ok_trimmed(),
            id
        );
    }
    for round in 0..6 {
        let writer = &nodes[(round + 2) % 3];
        let reader = &nodes[round % 3];
        let value = format!("next-{round}");
        writer.coffer_with_input(&["secret", "rotate", "s0", "-"], value.as_bytes()).assert_ok();
        let versions = reader.coffer(&["secret", "versions", "s0", "--format", "{{.Version}}"]);
        let newest = (round + 2).to_string();
        assert!(versions.assert_ok().lines().any(|line| line.contains(&newest)), "{newest}");
    }
    nodes[1]
        .coffer(&["secret", "create", "s1", "/dev/null"])
        .code
        .expect("the command exits normally");
    let duplicate = nodes[1].coffer_with_input(&["secret", "create", "s1", "-"], b"value");
    assert!(
        duplicate.stderr.contains("already exists"),
        "a follower should forward the error: {duplicate:?}"
    );
    let removed = nodes[2].coffer(&["secret", "rm", "s1"]).assert_ok_trimmed();
    assert_eq!(removed, "s1");
    assert!(!names(&nodes[0]).contains("s1\n"));
    // Inspecting a config shows that one manager can open a value sealed by another.
    nodes[1].coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    let data = nodes[2]
        .coffer(&["config", "inspect", "--format", "{{.Spec.Data}}", "c"])
        .assert_ok_trimmed();
    assert_eq!(data, "c2hvd24=");
}

/// A call made through a follower appears in every manager's audit log.
#[test]
#[ignore = "slow: run .ci/run"]
fn forwarded_call_is_audited_on_every_manager() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    for (name, writer) in [("a", &nodes[1]), ("b", &nodes[2])] {
        let id = writer.create_secret(name, b"value");
        let is_recorded = |node: &Node| {
            let tail = node.coffer(&["audit", "tail", "--format", "json"]).stdout;
            tail.lines().any(|line| line.contains("Secrets/Create") && line.contains(&id))
        };
        for node in &nodes {
            coffer_tests::wait_until("the call is recorded", || is_recorded(node));
        }
    }
}

/// Without a majority, a manager can still serve reads from its local state. A client that passes
/// the log index it saw on one manager never gets older data from another.
#[test]
#[ignore = "slow: run .ci/run"]
fn stale_and_at_least_reads_work_without_quorum() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    nodes[0].create_secret("first", b"value");
    let index = nodes[0]
        .coffer(&["secret", "inspect", "-f", "{{.Version.Index}}", "first"])
        .assert_ok_trimmed();
    for node in &nodes {
        let run = node.coffer(&["secret", "ls", "--at-least", &index, "--format", "{{.Name}}"]);
        assert_eq!(run.assert_ok_trimmed(), "first");
    }
    daemons.drain(1..).for_each(coffer_tests::Daemon::kill);
    let survivor = &nodes[0];
    assert!(survivor.coffer(&["secret", "ls"]).stderr.contains("does not have a leader"));
    let node_id = survivor
        .coffer(&["node", "inspect", "--stale", "--format", "{{.ID}}", "self"])
        .assert_ok_trimmed();
    for args in [
        &["secret", "ls", "--stale", "--format", "{{.Name}}"][..],
        &["secret", "ls", "--at-least", &index, "--format", "{{.Name}}"],
        &["secret", "inspect", "--stale", "-f", "{{.Spec.Name}}", "first"],
    ] {
        assert_eq!(survivor.coffer(args).assert_ok_trimmed(), "first", "{args:?}");
    }
    for args in [
        &["secret", "versions", "--stale", "first"][..],
        &["config", "ls", "--stale"],
        &["node", "ls", "--stale"],
        &["node", "inspect", "--at-least", &index, &node_id],
        &["service", "ls", "--stale"],
    ] {
        assert_eq!(survivor.coffer(args).code, Some(0), "{args:?}");
    }
    let too_new = survivor.coffer(&["secret", "ls", "--at-least", "1000000"]);
    let text = "this manager is at log index";
    assert!(too_new.code == Some(1) && too_new.stderr.contains(text), "{too_new:?}");
    let conflicting = survivor.coffer(&["secret", "ls", "--stale", "--at-least", "1"]);
    assert_eq!(conflicting.code, Some(125), "{conflicting:?}");
}
