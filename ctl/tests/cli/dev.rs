//! Tests for `coffer dev` with a stub `cofferd`, covering the demo, failures and cleanup.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::fake::{Fake, daemon_script};
use crate::support::{Scratch, install, run};

/// Creates a directory containing `coffer`, a runtime directory, and `script` installed as
/// `cofferd`.
fn install_programs(script: Option<&str>) -> Scratch {
    let scratch = Scratch::new();
    install(Path::new(env!("CARGO_BIN_EXE_coffer")), &scratch.path("coffer"));
    fs::create_dir(scratch.path("run")).expect("create the runtime directory");
    if let Some(script) = script {
        install(&scratch.file("script", script.as_bytes()), &scratch.path("cofferd"));
    }
    scratch
}

fn dev(scratch: &Scratch, args: &[&str]) -> Command {
    let mut command = Command::new(scratch.path("coffer"));
    command.arg("dev").args(args).env("XDG_RUNTIME_DIR", scratch.path("run"));
    command
}

fn count_leftovers(scratch: &Scratch) -> usize {
    fs::read_dir(scratch.path("run")).expect("read the runtime directory").count()
}

#[test]
fn demo_runs_to_completion_and_cleans_up() {
    let fake = Fake::start();
    let notes = Scratch::new();
    let scratch = install_programs(Some(&daemon_script(&fake.socket(), &notes.path("args"))));
    let run = run(dev(&scratch, &["--exit"]), b"");
    assert_eq!((run.code, run.stderr.as_str()), (Some(0), ""), "{}", run.stdout);
    let mut parts = vec![
        "   $ coffer cluster init\n   Cluster initialized: current node (",
        "   $ echo 'hello from coffer ",
        "first-service.1.tttttttttttt@host    | hello from coffer ",
        "\nStopped. The temporary cluster has been removed.\n",
    ];
    if fs::File::options().read(true).write(true).open("/dev/fuse").is_ok() {
        parts.extend([
            "   $ echo 'hello again from coffer ",
            "| coffer secret rotate first-secret -\n   first-secret version 2\n",
            "   $ coffer service logs --tail 2 first-service\n   \
             first-service.1.tttttttttttt@host    | hello again from coffer ",
            "@host    | (the task now sleeps)\n",
            "   $ coffer cert renew web\n",
            "web.1.tttttttttttt@host    | (the task has reloaded)\n",
        ]);
    } else {
        parts.push("(/dev/fuse is unavailable");
    }
    for part in parts {
        assert!(run.stdout.contains(part), "{part:?} in {}", run.stdout);
    }
    assert_eq!(count_leftovers(&scratch), 0);
    let daemon_args = fs::read_to_string(notes.path("args")).unwrap();
    assert!(daemon_args.contains("--listen-addr 127.0.0.1:0 --log-level warn"), "{daemon_args}");
    assert_eq!(
        daemon_args.contains("--rootless"),
        !rustix::process::geteuid().is_root(),
        "{daemon_args}"
    );
}

#[test]
fn cluster_stays_up_until_signaled() {
    let fake = Fake::start();
    let notes = Scratch::new();
    let scratch = install_programs(Some(&daemon_script(&fake.socket(), &notes.path("args"))));
    for signal in [Signal::INT, Signal::TERM] {
        let mut command = dev(&scratch, &[]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        while !line.contains("export COFFER_HOST=unix://") {
            line.clear();
            assert_ne!(
                output.read_line(&mut line).unwrap(),
                0,
                "the demo exited before printing the export line"
            );
        }
        kill_process(Pid::from_child(&child), signal).unwrap();
        let mut rest = String::new();
        output.read_to_string(&mut rest).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(0), "{signal:?}");
        assert!(rest.ends_with("Stopped. The temporary cluster has been removed.\n"), "{rest}");
        assert_eq!(count_leftovers(&scratch), 0);
        *fake.state() = crate::fake::FakeState::default();
    }
}

#[test]
fn early_daemon_exit_shows_its_output() {
    let scratch = install_programs(Some(
        "#!/bin/sh\necho user namespaces are not allowed here >&2\nexit 3\n",
    ));
    let run = run(dev(&scratch, &["--exit"]), b"");
    let expected = "cofferd exited unexpectedly (exit status: 3); its last output was:\nuser namespaces are not allowed here\n";
    assert_eq!((run.code, run.stderr.as_str()), (Some(1), expected));
    assert_eq!(count_leftovers(&scratch), 0);
}

#[test]
fn missing_daemon_error_suggests_building_it() {
    let scratch = install_programs(None);
    let mut command = dev(&scratch, &["--exit"]);
    command.env("PATH", scratch.path("run"));
    let run = run(command, b"");
    assert_eq!(run.code, Some(1));
    assert!(run.stderr.contains("build it with 'cargo build'"), "{}", run.stderr);
}
