//! Tests for `coffer dev` with a stub `cofferd`, covering its failures and cleanup.

use std::fs;
use std::path::Path;
use std::process::Command;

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
