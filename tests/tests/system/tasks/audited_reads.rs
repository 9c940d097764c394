//! Checks that `audit reads` is complete, or reports what is missing.

use coffer_tests::{Node, Run, needs, wait_until};

fn readers(node: &Node, format: &str) -> Run {
    node.coffer(&["audit", "reads", "--format", format, "pw"])
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn reads_are_summarized_by_reader_and_version() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    for _ in 0..120 {
        node.coffer(&["secret", "read", "pw"]).assert_ok();
    }
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    let mut sudo_read = node.coffer_command(&["secret", "read", "pw"]);
    Run::execute(sudo_read.env("SUDO_UID", "65534"), b"").assert_ok();
    wait_until("all reads are counted", || {
        let lines = readers(&node, "{{.Access}} {{.Version}} {{.Times}}").stdout;
        lines.contains("read 1 120\n") && lines.contains("read 2 1\n")
    });
    let format = "{{.Call}} {{.Version}} {{.LoginUser}}.";
    let records =
        node.coffer(&["audit", "--object", "pw", "-n", "2", "--format", format]).assert_ok();
    assert!(records.contains("Rotate 2 "), "{records}");
    assert!(records.contains("Read 2 ") && !records.contains("Read 2 ."), "{records}");

    node.coffer(&["exec", "--secret", "A=pw@1", "--secret", "B=pw@2", "--", "true"]).assert_ok();
    wait_until("both versions of one call are counted", || {
        let lines = readers(&node, "{{.Access}} {{.Version}} {{.Times}}").stdout;
        lines.contains("read 1 121\n") && lines.matches("read 2 1\n").count() == 2
    });

    let create_args = ["service", "create", "-d", "--name", "blind", "--isolation", "memory"];
    node.coffer(
        &[&create_args[..], &["--secret", "source=pw,env=PW", "--", "sleep", "1000"]].concat(),
    )
    .assert_ok();
    wait_until("the blind spot is named", || {
        readers(&node, "table").stderr.contains("opens by service blind are not recorded")
    });
    assert!(
        readers(&node, "table")
            .stderr
            .contains("blind receives the value in an environment variable")
    );
    daemon.stop();
}
