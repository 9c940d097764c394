//! Tests that rejected commands print the right error, set the exit code and write nothing to
//! standard output.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use crate::support::{Run, Scratch, coffer, install, run, run_at};

/// The UID of an unprivileged user.
const NOBODY: u32 = 65_534;

fn run_without_daemon(args: &[&str]) -> Run {
    let scratch = Scratch::new();
    run_at(&scratch.path("none.sock"), args, b"")
}

/// Asserts that each command fails to parse, prints its usage and exits with 125.
fn assert_not_parsed(table: &[(&[&str], &str)]) {
    for (args, expected) in table {
        let run = run_without_daemon(args);
        assert_eq!((run.code, run.stdout.as_str()), (Some(125), ""), "{args:?}: {run:?}");
        assert!(run.stderr.contains(expected), "{args:?}: {}", run.stderr);
        assert!(run.stderr.contains("Usage:"), "{args:?}: {}", run.stderr);
    }
}

#[test]
fn parse_errors_print_usage_and_exit_125() {
    assert_not_parsed(&[
        (&["bogus"], "unrecognized subcommand 'bogus'"),
        (&["secret", "bogus"], "unrecognized subcommand 'bogus'"),
        (&["swarm", "join-token"], "<worker|manager>"),
        (&["service", "inspect", "--pretty", "-f", "x", "web"], "cannot be used with"),
        (&["node", "inspect", "--pretty", "-f", "x", "self"], "cannot be used with"),
        (&["swarm", "rotate-keys", "x"], "unexpected argument 'x'"),
        (&["swarm", "update", "--external-ca", "url=https://ca/"], "needs a protocol= parameter"),
        (&["events", "--since", "x"], "invalid value 'x'"),
        (&["events", "--filter", "type"], "bad format of filter (expected name=value)"),
        (&["events", "--until", "x"], "invalid value 'x'"),
        (&["events", "--no-follow"], "--since <TIME|INDEX>"),
        (&["events", "x"], "unexpected argument 'x'"),
        (&["audit", "tail", "-n", "0"], "0 is not in 1.."),
        (&["audit", "tail", "x"], "unexpected argument 'x'"),
        (&["audit", "verify", "x"], "unexpected argument 'x'"),
        (&["dev", "--bogus"], "unexpected argument '--bogus'"),
        (&["volume", "create", "shop"], "--secret <SECRET>"),
        (&["volume", "rm"], "<VOLUME>..."),
    ]);
}

#[test]
fn secret_and_config_parse_errors_exit_125() {
    assert_not_parsed(&[
        (&["secret", "ls", "--bogus"], "unexpected argument '--bogus'"),
        (&["secret", "ls", "-f", "bogus"], "bad format of filter (expected name=value)"),
        (&["secret", "ls", "-f", "other"], "Usage: coffer secret ls [OPTIONS]"),
        (&["secret", "create"], "<SECRET>"),
        (&["secret", "create", "a", "b", "c"], "unexpected argument 'c'"),
        (&["secret", "create", "-l", "=x", "a"], "the key is missing"),
        (&["secret", "create", "--from-dir", "d", "a"], "cannot be used with"),
        (&["secret", "create", "--from-dir", "d", "a", "f"], "cannot be used with"),
        (&["secret", "create", "--version-limit", "0", "a", "f"], "invalid value '0'"),
        (&["secret", "create", "--generate", "7", "a"], "expected a length from 8 to 1024"),
        (&["secret", "create", "--generate=a", "b"], "expected a length from 8 to 1024"),
        (&["secret", "create", "a", "--generate", "7"], "expected a length from 8 to 1024"),
        (&["secret", "create", "a", "f", "--generate"], "cannot be used with"),
        (&["config", "create"], "<CONFIG>"),
        (&["config", "create", "a", "b", "c"], "unexpected argument 'c'"),
        (&["secret", "inspect"], "<SECRET>..."),
        (&["secret", "rm"], "<SECRET>..."),
        (&["config", "rm"], "<CONFIG>..."),
        (&["secret", "update", "a"], "--label-add <KEY=VALUE>"),
        (&["secret", "update", "--label-add", "a=b"], "<SECRET>"),
        (&["secret", "update", "--version-limit", "0", "a"], "invalid value '0'"),
    ]);
}

#[test]
fn version_command_parse_errors_exit_125() {
    assert_not_parsed(&[
        (&["secret", "rotate"], "Usage: coffer secret rotate [OPTIONS] SECRET"),
        (&["config", "rotate"], "Usage: coffer config rotate [OPTIONS] CONFIG"),
        (&["secret", "rotate", "--activate=maybe", "a", "f"], "invalid value 'maybe'"),
        (&["secret", "rotate", "--if-version", "0", "a", "f"], "invalid value '0'"),
        (&["secret", "activate"], "<SECRET[@VERSION]>..."),
        (&["config", "activate"], "<CONFIG[@VERSION]>..."),
        (&["secret", "rollback"], "<SECRET>..."),
        (&["secret", "versions"], "<SECRET>"),
        (&["secret", "versions", "a", "b"], "unexpected argument 'b'"),
        (&["secret", "destroy", "a"], "--version <N>"),
        (&["secret", "destroy", "--version", "1"], "<SECRET>"),
        (&["secret", "destroy", "--version", "0", "-f", "a"], "invalid value '0'"),
        (&["secret", "destroy", "--version", "1", "-f", "a", "b"], "unexpected argument 'b'"),
    ]);
}

#[test]
fn service_parse_errors_exit_125() {
    let with_secret = |secret| ["service", "create", "--name", "n", "--secret", secret, "true"];
    assert_not_parsed(&[
        (&["service", "create", "--name", "n"], "-- COMMAND>"),
        (&["service", "create", "--name", "n", "--replicas", "-1", "true"], "-1"),
        (&with_secret("source=a,bogus=1"), "invalid field in secret request: bogus"),
        (&with_secret("a@"), "missing version after '@' in 'a@'"),
        (
            &["service", "create", "--publish", "target=80,mode=ingress", "nginx"],
            "this cluster has no routing mesh: use mode=host to publish the port on each node",
        ),
        (
            &["service", "update", "--mount-add", "type=bind,target=/a", "web"],
            "source is required when specifying a bind mount",
        ),
        (
            &["service", "create", "--endpoint-mode", "vip", "web"],
            "--endpoint-mode is not supported: there are no virtual IPs",
        ),
        (&["secret", "create", "--driver", "vault", "db"], "--driver is not supported: pass the"),
        (&["service", "create", "--network", "container:db", "x"], "invalid network name"),
        (
            &["service", "create", "--name", "n", "--restart-delay", "5", "x"],
            "expected a duration such as 500ms, 10s, 1m30s or 2h",
        ),
        (&["service", "logs", "-n", "some", "web"], "expected a number of lines, or 'all'"),
        (&["service", "logs"], "<SERVICE>"),
    ]);
}

#[test]
fn usage_omits_flags_set_by_environment() {
    let mut command = coffer();
    command.args(["service", "rm"]).env("COFFER_HOST", "unix:///none.sock");
    let text = "error: the following required arguments were not provided:\n  <SERVICE>...\n\n\
                Usage: coffer service rm [OPTIONS] <SERVICE>...\n\n\
                For more information, try '--help'.\n";
    let expected = Run { code: Some(125), stdout: String::new(), stderr: text.to_owned() };
    assert_eq!(run(command, b""), expected);
}

#[test]
fn help_and_version_exit_successfully() {
    for (args, expected) in [
        (&["--help"][..], "Usage: coffer"),
        (&["--version"], "coffer 0."),
        (&["version"], " Version:  0."),
        (&["secret", "--help"], "List secrets"),
        (&["secret", "create", "--help"], "Examples:"),
        (&["dev", "--help"], "--exit"),
        (&["config", "rotate", "--help"], "coffer config rotate nginx ./nginx.conf"),
    ] {
        let run = run_without_daemon(args);
        assert_eq!((run.code, run.stderr.as_str()), (Some(0), ""), "{args:?}");
        assert!(run.stdout.contains(expected), "{args:?}: {}", run.stdout);
    }
}

#[test]
fn bare_command_group_lists_subcommands() {
    let groups = ["secret", "config", "swarm", "node", "service"];
    let arg_lists = groups.iter().map(std::slice::from_ref).chain([&[][..]]);
    for args in arg_lists {
        let command_line = ["coffer"].iter().chain(args).copied().collect::<Vec<_>>().join(" ");
        let mut bare = coffer();
        bare.args(args);
        let mut with_host = coffer();
        with_host.args(args).env("COFFER_HOST", "unix:///none.sock");
        for command in [bare, with_host] {
            let run = run(command, b"");
            assert_eq!((run.code, run.stderr.as_str()), (Some(0), ""), "{args:?}");
            let heading = if args.is_empty() { "Common commands" } else { "Commands" };
            let usage = format!("Usage: {command_line} [OPTIONS] <COMMAND>\n\n{heading}:\n");
            assert!(run.stdout.contains(&usage), "{args:?}: {}", run.stdout);
        }
        let run = run_without_daemon(args);
        assert_eq!((run.code, run.stderr.as_str()), (Some(0), ""), "-H and {args:?}");
        assert!(run.stdout.contains(&format!("Usage: {command_line} [OPTIONS]")), "{}", run.stdout);
    }
}

/// Asserts that each command fails with the given message and exit code 1, without needing a
/// daemon.
fn assert_refused(table: &[(&[&str], &str)]) {
    for (args, expected) in table {
        let run = run_without_daemon(args);
        let expected =
            Run { code: Some(1), stdout: String::new(), stderr: format!("{expected}\n") };
        assert_eq!(run, expected, "{args:?}");
    }
}

#[test]
fn invalid_secret_values_are_rejected() {
    let scratch = Scratch::new();
    let empty_file = scratch.file("empty", b"").display().to_string();
    let large_file = scratch.file("large", &vec![b'x'; 512_000]).display().to_string();
    let dir = scratch.path("").display().to_string();
    assert_refused(&[
        (
            &["secret", "create", "a"],
            "secret file is required: pass a file name, or '-' for standard input",
        ),
        (
            &["secret", "rotate", "a"],
            "secret file is required: pass a file name, or '-' for standard input",
        ),
        (
            &["secret", "create", "a", "nofile"],
            "error reading from nofile: open nofile: no such file or directory\n\
             To supply the value directly, pass '-' as the file name and send the value on standard input.",
        ),
        (&["secret", "create", "a", "-"], "error reading from STDIN: data is empty"),
        (
            &["secret", "create", "a", &empty_file],
            &format!("error reading from {empty_file}: data is empty"),
        ),
        (
            &["secret", "rotate", "a", &dir],
            &format!("error reading from {dir}: read {dir}: is a directory"),
        ),
        (
            &["secret", "create", "a", &large_file],
            "secret data must be larger than 0 and less than 512000 bytes",
        ),
    ]);
}

#[test]
fn invalid_config_values_get_docker_errors() {
    let scratch = Scratch::new();
    let large_file = scratch.file("large", &vec![b'x'; 1_024_000]).display().to_string();
    assert_refused(&[
        (
            &["config", "create", "a"],
            "config file is required: pass a file name, or '-' for standard input",
        ),
        (
            &["config", "rotate", "a"],
            "config file is required: pass a file name, or '-' for standard input",
        ),
        (
            &["config", "create", "a", "--generate"],
            "--generate is only for secrets: 'coffer config inspect' would show the password",
        ),
        (
            &["config", "rotate", "a", "--generate"],
            "--generate is only for secrets: 'coffer config inspect' would show the password",
        ),
        (
            &["config", "create", "a", "nofile"],
            "Error reading content from \"nofile\": error reading from nofile: \
             open nofile: no such file or directory",
        ),
        (
            &["config", "rotate", "a", "-"],
            "Error reading content from \"-\": error reading from STDIN: data is empty",
        ),
        (
            &["config", "create", "a", &large_file],
            "config data must be larger than 0 and less than 1024000 bytes",
        ),
    ]);
}

#[test]
fn ambiguous_version_changes_are_rejected() {
    assert_refused(&[
        (
            &["secret", "rotate", "a", "f", "g"],
            "expected one secret and its file, or NAME=FILE for each secret to rotate",
        ),
        (&["secret", "rotate", "a=f", "g"], "'g' is not of the form NAME=FILE"),
        (&["secret", "rotate", "a=", "b=f"], "'a=' is not of the form NAME=FILE"),
        (
            &["config", "rotate", "a=-", "b=-"],
            "'-' was passed 2 times, but standard input can supply only one value",
        ),
        (
            &["secret", "rotate", "--if-version", "7", "a=f", "b=f"],
            "--if-version works with only one secret, because each has its own version index",
        ),
        (
            &["secret", "activate", "a", "b@"],
            "missing version after '@' in 'b@'; omit the '@' to activate the pending version",
        ),
        (
            &["config", "destroy", "--version", "1", "a"],
            "destroying a version requires confirmation, but standard input is not a terminal; pass --yes to confirm",
        ),
    ]);
}

#[test]
fn invalid_formats_and_filters_are_rejected() {
    let template_error = "template parsing error: 'end' is missing";
    assert_refused(&[
        (
            &["secret", "inspect", "--pretty", "-f", "{{.ID}}", "a"],
            "cannot supply extra formatting options to the pretty template",
        ),
        (&["secret", "ls", "--format", "{{if .ID}}x"], template_error),
        (&["config", "versions", "--format", "{{if .ID}}x", "a"], template_error),
        (&["events", "--format", "{{if .ID}}x"], template_error),
        (
            &["audit", "--since", "1h", "--until", "2h"],
            "--until is before --since, so no record can match",
        ),
        (
            &["audit", "tail", "--format", "{{"],
            "template parsing error: '{{' is not closed by '}}'",
        ),
        (&["events", "--filter", "bogus=1"], "invalid filter 'bogus'; use type= or event="),
        (
            &["events", "--filter", "event=delete"],
            "invalid filter 'event=delete'; use create, update, remove",
        ),
    ]);
}

#[test]
fn invalid_swarm_and_service_options_are_rejected() {
    let secrets = ["--secret", "a", "--secret", "src=b,target=a"];
    assert_refused(&[
        (&["swarm", "join-token", "bogus"], "unknown role bogus"),
        (
            &["swarm", "ca", "--rotate", "--external-ca", "protocol=cfssl,url=https://ca/"],
            "rotating to an external CA requires the `--ca-cert` flag to specify the external CA's cert - to add an external CA with the current root CA certificate, use the `update` command instead",
        ),
        (
            &["swarm", "ca", "--rotate", "--external-ca", "none"],
            "'none' is only valid on its own, as in: coffer cluster update --external-ca none",
        ),
        (
            &["swarm", "init", "--external-ca", "protocol=cfssl,url=https://ca/"],
            "an external CA for a new cluster needs its root certificate: specify cacert=FILE exactly once",
        ),
        (
            &[&["service", "create", "--name", "n"][..], &secrets, &["x"]].concat(),
            "duplicate secret target for b not allowed",
        ),
    ]);
}

#[test]
fn invalid_host_urls_are_rejected() {
    let long_url = format!("unix:///{}", "p".repeat(200));
    for (host, expected) in [
        (
            "tcp://127.0.0.1:2375",
            "invalid host 'tcp://127.0.0.1:2375': only unix:// is supported, as in \
             unix:///run/coffer/coffer.sock; for another machine, see 'coffer login --help'",
        ),
        ("/a.sock", "invalid host '/a.sock': write it as a URL, unix:///a.sock"),
        (&long_url, "invalid host: the socket path is 201 bytes long, but the limit is 107"),
    ] {
        for use_flag in [true, false] {
            let mut command = coffer();
            command.args(["secret", "ls"]);
            if use_flag {
                command.args(["-H", host]);
            } else {
                command.env("COFFER_HOST", host);
            }
            let run = run(command, b"");
            assert_eq!((run.code, run.stderr), (Some(1), format!("{expected}\n")), "{host}");
        }
    }
}

#[test]
fn unreachable_daemon_error_includes_hint() {
    let scratch = Scratch::new();
    let dead_socket = scratch.path("dead.sock");
    drop(UnixListener::bind(&dead_socket).unwrap());
    let plain_file = scratch.file("plain.sock", b"text");
    let missing_socket = scratch.path("none.sock");
    let start_hint = "is it running? Start it with 'systemctl start coffer' or 'cofferd', or try 'coffer dev'. For a remote cluster, see 'coffer login --help'";
    let path_hint = "pass the path to cofferd's socket with -H";
    for (socket, reason, advice) in [
        (&dead_socket, "connection refused", start_hint),
        (&missing_socket, "no such socket", start_hint),
        (&plain_file, "it is not a socket", path_hint),
    ] {
        let run = run_at(socket, &["secret", "ls"], b"");
        let text =
            format!("cannot reach cofferd at unix://{}: {reason}; {advice}\n", socket.display());
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{reason}");
        assert_eq!(run.stderr, text);
    }
}

#[test]
fn socket_permission_error_includes_hint() {
    let scratch = Scratch::new();
    let socket = scratch.path("closed.sock");
    let _listener = UnixListener::bind(&socket).unwrap();
    fs::set_permissions(&socket, PermissionsExt::from_mode(0o000)).unwrap();
    // Root bypasses permissions, so run as `nobody`, using a copy of the binary that this user can
    // execute.
    let copy = scratch.path("coffer");
    install(Path::new(env!("CARGO_BIN_EXE_coffer")), &copy);
    let mut command = Command::new(copy);
    command.args(["swarm", "init", "-H"]).arg(format!("unix://{}", socket.display()));
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let run = run(command, b"");
    let text = format!(
        "cannot reach cofferd at unix://{}: permission denied; run this as root, or join the 'coffer' group and log in again\n",
        socket.display()
    );
    assert_eq!(run, Run { code: Some(1), stdout: String::new(), stderr: text });
}

#[test]
fn non_grpc_listener_is_reported() {
    let scratch = Scratch::new();
    for (name, greeting) in [
        ("http.sock", &b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"[..]),
        ("noise.sock", &[0xff; 64]),
    ] {
        let socket = scratch.path(name);
        let listener = UnixListener::bind(&socket).unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(greeting).unwrap();
            // Keep the connection open until the client closes it.
            std::io::copy(&mut stream, &mut std::io::sink()).ok();
        });
        let run = run_at(&socket, &["secret", "ls"], b"");
        server.join().unwrap();
        assert_invalid_response(&run, &socket);
    }
}

fn assert_invalid_response(run: &Run, socket: &Path) {
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""));
    let prefix = format!("no valid response from unix://{}: ", socket.display());
    assert!(run.stderr.starts_with(&prefix), "{}", run.stderr);
    let suffix = "; make sure this is cofferd's socket, and check its log\n";
    assert!(run.stderr.ends_with(suffix), "{}", run.stderr);
}

#[test]
fn closed_connection_is_reported() {
    let scratch = Scratch::new();
    let socket = scratch.path("short.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let server = thread::spawn(move || drop(listener.accept().unwrap()));
    let run = run_at(&socket, &["secret", "ls"], b"");
    server.join().unwrap();
    assert_invalid_response(&run, &socket);
}
