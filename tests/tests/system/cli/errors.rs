//! Checks that invalid input produces a clear, actionable error and the right exit code, and
//! changes nothing.

mod daemon;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt;

use coffer_tests::{Node, Run, binaries, needs};

/// The ID of an unprivileged user, which does not need an account.
const UNPRIVILEGED_UID: u32 = 61_237;

const BAD_NAME: &str = "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and \
                        end character must be [a-zA-Z0-9]";
const BAD_SIZE: &str = "secret data must be larger than 0 and less than 512000 bytes";

/// Lists the cluster's secrets, services and nodes as text.
fn contents(node: &Node) -> String {
    let secrets = node.coffer(&["secret", "ls", "--format", "{{.ID}} {{.Name}}"]).assert_ok();
    let services = node.coffer(&["service", "ls", "--format", "{{.ID}} {{.Name}}"]).assert_ok();
    let nodes = node.coffer(&["node", "ls", "-q"]).assert_ok();
    format!("{secrets}{services}{nodes}")
}

// Covers case 1 in docs/attacks.md.
#[test]
fn secret_names_follow_swarm_rules() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = contents(&node);
    let too_long = "n".repeat(65);
    for name in ["a\\b", "a b", "-a", "a-", ".a", "_", "a\n", "\u{e9}", "a:b", too_long.as_str()] {
        let run = node.coffer_with_input(&["secret", "create", "--", name, "-"], b"value");
        run.assert_refused(BAD_NAME);
    }
    let run = node.coffer_with_input(&["secret", "create", "", "-"], b"value");
    run.assert_refused("name must be provided");
    assert_eq!(contents(&node), before);
    for name in ["a", "A.b_c-D9", &"n".repeat(64)] {
        node.create_secret(name, b"value");
    }
    daemon.stop();
}

// Covers case 2 in docs/attacks.md.
#[test]
fn name_conflicts_are_case_insensitive() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"value");
    let before = contents(&node);
    for name in ["db", "DB", "Db"] {
        let run = node.coffer_with_input(&["secret", "create", name, "-"], b"other");
        run.assert_refused(&format!("secret {name} already exists"));
    }
    assert_eq!(contents(&node), before);
    daemon.stop();
}

#[test]
fn value_sizes_follow_swarm_limits() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = contents(&node);
    let create = |source: &str, value: &[u8]| {
        node.coffer_with_input(&["secret", "create", "value", source], value)
    };
    create("-", b"").assert_refused("error reading from STDIN: data is empty");
    let empty = node.scratch().file("empty", b"").display().to_string();
    create(&empty, b"").assert_refused(&format!("error reading from {empty}: data is empty"));
    for size in [512_000, 600_000, 3_000_000] {
        let value = vec![b'x'; size];
        create("-", &value).assert_refused(BAD_SIZE);
        let file = node.scratch().file("large", &value).display().to_string();
        create(&file, b"").assert_refused(BAD_SIZE);
    }
    assert_eq!(contents(&node), before);
    for (name, size) in [("least", 1), ("most", 511_999)] {
        node.create_secret(name, &vec![b'x'; size]);
    }
    assert_eq!(sizes_in_a_task(&node), "1\n511999\n");
    daemon.stop();
}

/// Returns the sizes of the two secrets as a task sees them.
fn sizes_in_a_task(node: &Node) -> String {
    let script = "for f in least most; do cat /run/secrets/$f | wc -c; done; echo done";
    node.create_service("sizes", &["least", "most"], script);
    let (out, _) = node.wait_for_logs("sizes", "done");
    let numbers = out.lines().filter_map(|line| line.split_once("    | ").map(|(_, text)| text));
    numbers.filter(|text| *text != "done").map(|text| format!("{text}\n")).collect()
}

#[test]
fn unreadable_file_errors_name_the_file() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = contents(&node);
    let create = |file: &str| node.coffer(&["secret", "create", "value", file]);
    let dir = node.scratch().dir().display().to_string();
    create(&dir).assert_refused(&format!("error reading from {dir}: read {dir}: is a directory"));
    let message = "secret file is required: pass a file name, or '-' for standard input";
    node.coffer(&["secret", "create", "value"]).assert_refused(message);
    // The argument after the name is always a file, never the value.
    create("the value itself").assert_refused(
        "error reading from the value itself: open the value itself: no such file or directory\n\
         To supply the value directly, pass '-' as the file name and send the value on standard input.",
    );
    assert_eq!(contents(&node), before);
    daemon.stop();
}

#[test]
fn not_found_errors_match_swarm() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("there", b"value");
    let before = contents(&node);
    for verb in
        [&["secret", "rm"][..], &["service", "rm"], &["service", "ps"], &["service", "logs"]]
    {
        let run = node.coffer(&[verb, &["missing"]].concat());
        run.assert_refused(&format!("{} missing not found", verb[0]));
    }
    for kind in ["secret", "service"] {
        let run = node.coffer(&[kind, "inspect", "missing"]);
        let text = format!("{kind} missing not found\n");
        let expected = Run { code: Some(1), stdout: "[]\n".to_owned(), stderr: text };
        assert_eq!(run, expected);
    }
    let create_args =
        ["service", "create", "-d", "--name", "web", "--secret", "missing", "--", "true"];
    node.coffer(&create_args).assert_refused("secret not found: missing");
    assert_eq!(contents(&node), before);
    // The existing secret is removed even though the other one is missing.
    let run = node.coffer(&["secret", "rm", "missing", "there"]);
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), "there\n"), "{run:?}");
    daemon.stop();
}

// Covers case 1 in docs/attacks.md.
#[test]
fn service_validation_follows_swarm_rules() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"value");
    let before = contents(&node);
    let long_name = "n".repeat(64);
    for (args, text) in [
        (&["--name", "a.b"][..], "name must be valid as a DNS name component"),
        (&["--name", long_name.as_str()], "name must be 63 characters or fewer"),
    ] {
        let run = node.coffer(&[&["service", "create", "-d"], args, &["--", "true"]].concat());
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{args:?}: {run:?}");
        assert!(run.stderr.contains(text), "{args:?}: {run:?}");
    }
    for secret in ["source=pw,target=a/../b", "source=pw,target=.."] {
        let create_args =
            ["service", "create", "-d", "--name", "web", "--secret", secret, "--", "true"];
        let run = node.coffer(&create_args);
        assert!(matches!(run.code, Some(1 | 125)), "{secret}: {run:?}");
        assert!(!run.stderr.is_empty() && run.stdout.is_empty(), "{secret}: {run:?}");
    }
    let duplicate_args = ["--secret", "pw", "--secret", "source=pw,target=pw"];
    let run = node.coffer(
        &[&["service", "create", "-d", "--name", "web"], &duplicate_args[..], &["--", "true"]]
            .concat(),
    );
    run.assert_refused("duplicate secret target for pw not allowed");
    assert_eq!(contents(&node), before);
    daemon.stop();
}

#[test]
fn commands_before_init_explain_what_to_do() {
    let node = Node::for_test();
    let daemon = node.start();
    let file = node.scratch().file("value", b"value").display().to_string();
    for args in [
        &["secret", "ls"][..],
        &["secret", "create", "a", &file],
        &["secret", "rm", "a"],
        &["secret", "inspect", "a"],
        &["service", "ls"],
        &["service", "create", "-d", "--name", "web", "--", "true"],
        &["service", "rm", "web"],
        &["service", "ps", "web"],
        &["service", "logs", "web"],
        &["node", "ls"],
        &["cluster", "join-token", "worker"],
    ] {
        let run = node.coffer(args);
        let expected = "this node is not in a cluster: create one with 'coffer cluster init', or join one \
                        with 'coffer cluster join'\n";
        assert_eq!((run.code, run.stderr.as_str()), (Some(1), expected), "{args:?}: {run:?}");
        assert!(matches!(run.stdout.as_str(), "" | "[]\n"), "{args:?}: {run:?}");
    }
    let remaining = fs::read_dir(node.state_dir()).unwrap().flatten();
    let remaining: BTreeSet<_> = remaining.map(|entry| entry.file_name()).collect();
    assert_eq!(
        remaining,
        ["lock", "opens"].map(Into::into).into(),
        "expected only the lock file and the directory for open records"
    );
    daemon.stop();
}

#[test]
fn second_init_is_rejected_with_swarms_error() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"value");
    let before = contents(&node);
    for args in [&["cluster", "init"][..], &["cluster", "init", "--advertise-addr", "192.0.2.1"]] {
        node.coffer(args).assert_refused(
            "This node is already part of a cluster. Use \"coffer cluster leave\" to leave this cluster and \
             join another one.",
        );
    }
    assert_eq!(contents(&node), before);
    daemon.stop();
}

#[test]
fn init_with_invalid_address_creates_no_cluster() {
    let node = Node::for_test();
    let daemon = node.start();
    for (address, text) in [
        (
            "host",
            "advertise address must be an IP address or a network interface of this machine, with an optional port, not \"host\"",
        ),
        ("0.0.0.0", "advertise address must be reachable by other nodes, not \"0.0.0.0\""),
    ] {
        node.coffer(&["cluster", "init", "--advertise-addr", address]).assert_refused(text);
    }
    assert!(!node.state_dir().join("cluster").exists());
    node.coffer(&["cluster", "init"]).assert_ok();
    daemon.stop();
}

// Covers case 8 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn unprivileged_user_is_denied_with_a_hint() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"value");
    let (coffer, _) = binaries::install_binaries(node.scratch());
    for args in [&["secret", "ls"][..], &["secret", "rm", "pw"], &["cluster", "init"]] {
        let run = Run::execute(
            node.coffer_at(&coffer, args).uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID),
            b"",
        );
        run.assert_refused(&format!(
            "cannot reach cofferd at unix://{}: permission denied; run this as root, or join the \
             'coffer' group and log in again",
            node.socket().display()
        ));
    }
    assert_eq!(node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(), "pw\n");
    daemon.stop();
}
