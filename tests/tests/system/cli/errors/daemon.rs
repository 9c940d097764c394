//! Tests errors for a missing daemon, an invalid socket, and a daemon that must refuse to start.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use coffer_tests::node::is_root;
use coffer_tests::{Daemon, Node, Run, binaries, needs};

use super::UNPRIVILEGED_UID;

/// Asserts that the daemon exits during startup with `text` in its error log.
#[track_caller]
fn assert_start_fails(node: &Node, command: Command, text: &str) {
    match Daemon::try_start(node, command) {
        Ok(daemon) => panic!("the daemon started unexpectedly:\n{}", daemon.log()),
        Err(exit) => {
            assert_eq!(exit.status.code(), Some(1), "{}", exit.log);
            assert!(exit.log.contains("ERROR"), "{}", exit.log);
            assert!(exit.log.contains(text), "expected \"{text}\", got: {}", exit.log);
        }
    }
}

#[test]
fn unreachable_daemon_error_includes_socket_and_hint() {
    let node = Node::for_test();
    let start_hint = "is it running? Start it with 'systemctl start coffer' or 'cofferd', or try 'coffer dev'. For a remote cluster, see 'coffer login --help'";
    let message = |reason: &str, advice: &str| {
        format!("cannot reach cofferd at unix://{}: {reason}; {advice}", node.socket().display())
    };
    node.coffer(&["secret", "ls"]).assert_refused(&message("no such socket", start_hint));
    node.start_cluster().kill();
    node.coffer(&["secret", "ls"]).assert_refused(&message("connection refused", start_hint));
    fs::remove_file(node.socket()).unwrap();
    fs::write(node.socket(), "").unwrap();
    let socket_hint = "pass the path to cofferd's socket with -H";
    node.coffer(&["secret", "ls"]).assert_refused(&message("it is not a socket", socket_hint));
    fs::remove_file(node.socket()).unwrap();
    node.start().stop();
    node.coffer(&["secret", "ls"]).assert_refused(&message("no such socket", start_hint));
}

// Covers case 36 in docs/attacks.md.
#[test]
fn state_directory_accessible_to_others_is_rejected() {
    let node = Node::for_test();
    fs::create_dir(node.state_dir()).unwrap();
    for mode in [0o755, 0o750, 0o701, 0o720] {
        fs::set_permissions(node.state_dir(), PermissionsExt::from_mode(mode)).unwrap();
        let path = node.state_dir().display().to_string();
        let text = format!(
            "{path} can be read or written by others (mode {mode:04o}); fix it with: chmod 0700 {path}"
        );
        assert_start_fails(&node, node.cofferd(), &text);
        let actual = fs::metadata(node.state_dir()).unwrap().permissions().mode();
        assert_eq!(actual & 0o7777, mode, "the mode should be unchanged");
        assert_eq!(fs::read_dir(node.state_dir()).unwrap().count(), 0);
    }
    assert!(!node.run_dir().exists());
}

// Covers case 36 in docs/attacks.md.
#[test]
fn key_file_readable_by_others_is_rejected() {
    let node = Node::for_test();
    node.start_cluster().stop();
    let cluster = node.state_dir().join("cluster");
    for name in ["disk.key", "node", "keyring"] {
        let path = cluster.join(name);
        for mode in [0o644, 0o640, 0o606] {
            fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            let text = format!(
                "{path} can be read or written by others (mode {mode:04o}), so the secrets that it protects may have been exposed. Fix it with: chmod 0600 {path}",
                path = path.display()
            );
            assert_start_fails(&node, node.cofferd(), &text);
        }
        fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        let target = node.scratch().path(name);
        fs::rename(&path, &target).unwrap();
        std::os::unix::fs::symlink(&target, &path).unwrap();
        assert_start_fails(
            &node,
            node.cofferd(),
            &format!("{} is not a regular file", path.display()),
        );
        fs::rename(&target, &path).unwrap();
    }
    node.start().stop();
}

#[test]
fn state_path_must_be_a_directory() {
    let node = Node::for_test();
    let path = node.scratch().file("state", b"text").display().to_string();
    let text = format!("{path} is not a directory; choose another one with --state-dir");
    assert_start_fails(&node, node.cofferd(), &text);
    assert_eq!(fs::read(&path).unwrap(), b"text");
}

#[test]
fn state_directory_locked_by_another_daemon_is_rejected() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"value");
    let path = node.state_dir().display().to_string();
    let text = format!("{path} is held by another cofferd (process {})", daemon.pid());
    assert_start_fails(&node, node.cofferd(), &text);
    // The running daemon is unaffected.
    assert_eq!(node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(), "pw\n");
    daemon.stop();
}

/// The node port is typically in use when the host is already a Docker Swarm manager.
#[test]
fn port_conflict_names_the_process_and_suggests_a_fix() {
    let node = Node::for_test().with_address();
    let address = node.address().expect("the node has an address").to_owned();
    // Only root can see which process owns a socket.
    let holder =
        if is_root() { format!("(process {})", std::process::id()) } else { String::new() };
    let listener = TcpListener::bind(&address).unwrap();
    let daemon = node.start();
    let run = node.coffer(&["cluster", "init"]);
    for part in [format!("{address} is already in use").as_str(), &holder, "--listen-addr"] {
        assert!(run.code == Some(1) && run.stderr.contains(part), "{part}: {run:?}");
    }
    drop(listener);
    node.coffer(&["cluster", "init"]).assert_ok();
    daemon.stop();
    let _listener = TcpListener::bind(&address).unwrap();
    assert_start_fails(&node, node.cofferd(), &format!("{address} is already in use"));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn state_directory_owned_by_another_user_is_rejected() {
    needs::root();
    let node = Node::for_test();
    fs::create_dir(node.state_dir()).unwrap();
    fs::set_permissions(node.state_dir(), PermissionsExt::from_mode(0o700)).unwrap();
    std::os::unix::fs::chown(node.state_dir(), Some(UNPRIVILEGED_UID), None).unwrap();
    let path = node.state_dir().display().to_string();
    let text = format!("{path} belongs to user {UNPRIVILEGED_UID}, but this daemon runs as user 0");
    assert_start_fails(&node, node.cofferd(), &text);
}

/// Runs as an unprivileged user, or as the current user if that is not root.
#[test]
fn unprivileged_daemon_suggests_rootless_mode() {
    let scratch = coffer_tests::Scratch::new();
    let (_, cofferd) = binaries::install_binaries(&scratch);
    let mut command = coffer_tests::node::clean_command(&cofferd);
    if is_root() {
        command.uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID);
    }
    let state = scratch.path("state");
    let run = scratch.path("run");
    command.arg("--state-dir").arg(&state).arg("--run-dir").arg(&run);
    let Run { code, stdout, stderr } = Run::execute(&mut command, b"");
    assert_eq!((code, stdout.as_str()), (Some(1), ""), "{stderr}");
    assert!(stderr.contains("cofferd must run as root or be started with --rootless"), "{stderr}");
    assert!(!state.exists() && !run.exists());
}

#[test]
fn invalid_command_line_exits_with_125() {
    for (args, text) in [
        (&["--bogus"][..], "unexpected argument '--bogus'"),
        (&["bogus"], "unexpected argument 'bogus'"),
        (&["--listen-addr", "nowhere"], "--listen-addr"),
        (&["--listen-addr", "127.0.0.1"], "--listen-addr"),
        (&["--advertise-addr", "host:1"], "--advertise-addr"),
        (&["--log-format", "xml"], "[possible values: text, json]"),
        (&["--log-level", "loud"], "[possible values: error, warn, info, debug, trace]"),
        (&["--state-dir"], "--state-dir <DIR>"),
    ] {
        let run =
            Run::execute(coffer_tests::node::clean_command(&binaries::cofferd()).args(args), b"");
        assert_eq!((run.code, run.stdout.as_str()), (Some(125), ""), "{args:?}: {run:?}");
        assert!(run.stderr.contains(text), "{args:?}: {run:?}");
    }
    for (args, text) in [
        (&["secret", "ls", "--bogus"][..], "unexpected argument '--bogus'"),
        (&["bogus"], "unrecognized subcommand 'bogus'"),
        (&["service", "create", "--name", "n", "--replicas", "some", "true"], "--replicas <N>"),
    ] {
        let run =
            Run::execute(coffer_tests::node::clean_command(&binaries::coffer()).args(args), b"");
        assert_eq!((run.code, run.stdout.as_str()), (Some(125), ""), "{args:?}: {run:?}");
        assert!(run.stderr.contains(text), "{args:?}: {run:?}");
    }
}

#[test]
fn invalid_environment_variable_exits_with_125() {
    let mut command = coffer_tests::node::clean_command(&binaries::cofferd());
    let run = Run::execute(command.env("COFFERD_LOG_LEVEL", "loud"), b"");
    assert_eq!(run.code, Some(125), "{run:?}");
    assert!(run.stderr.contains("--log-level"), "{run:?}");
}
