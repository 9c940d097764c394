//! Tests the release scripts with stand-in programs, and the workflows.

use std::path::Path;

use coffer_tests::binaries::source_tree;
use coffer_tests::node::clean_command;
use coffer_tests::{Run, Scratch, needs, packages};

#[test]
#[ignore = "needs rpm: run .ci/run"]
fn release_files_are_complete_signed_and_installable() {
    needs::root();
    needs::programs(&["dpkg-deb", "make", "python3", "ssh-keygen"]);
    let tools = packages::debian_program("rpm-tools", &["rpm", "busybox-static"]);
    let scratch = Scratch::new();
    let mut bash = clean_command(Path::new("bash"));
    bash.arg(source_tree().join("tests/tests/system/packaging/release/check"));
    let run = Run::execute(bash.arg(source_tree()).arg(tools).current_dir(scratch.dir()), b"");
    assert_eq!(run.code, Some(0), "{}{}", run.stdout, run.stderr);
}

#[test]
#[ignore = "needs actionlint: run .ci/interop packaging"]
fn workflows_pass_actionlint() {
    let tools = packages::conda("actionlint", "1.7.12");
    let mut lint = clean_command(&tools.join("bin/actionlint"));
    let workflows = std::fs::read_dir(source_tree().join(".github/workflows")).unwrap();
    lint.args(workflows.map(|entry| entry.unwrap().path()));
    Run::execute(lint.current_dir(source_tree()), b"").assert_success();
}
