//! Checks of what a test needs from the machine. A test that cannot run fails: it never returns
//! early, because it would then be counted as passed.
//!
//! Plain `cargo test` must work without root, the network or extra programs. A test that needs one
//! of them has an `#[ignore]` attribute, which names the script that runs it (CONTRIBUTING.md).

use std::fs::File;
use std::process::Command;

use crate::node::is_root;
use crate::programs::find_on_host;

/// Returns whether the harness was told to run ignored tests.
pub fn runs_ignored_tests() -> bool {
    std::env::args().any(|arg| arg == "--ignored" || arg == "--include-ignored")
}

/// Fails a test that plain `cargo test` would run, even on a machine that has `requirement`.
#[track_caller]
pub fn ignored_by_default(requirement: &str) {
    assert!(
        runs_ignored_tests(),
        "`cargo test` cannot rely on {requirement}; move this test to a later tier, for example with\n\
         #[ignore = \"needs {requirement}: run .ci/run\"]"
    );
}

#[track_caller]
pub fn root() {
    ignored_by_default("root");
    assert!(is_root(), "this test needs root");
}

/// Checks for programs on the host. `.ci/sandbox` adds the common ones if they are missing.
#[track_caller]
pub fn programs(names: &[&str]) {
    for name in names {
        ignored_by_default(name);
        assert!(find_on_host(name).is_some(), "this test needs {name}");
    }
}

/// Returns whether daemons started by this user deliver secrets through FUSE rather than as files
/// in memory.
pub fn has_fuse() -> bool {
    File::options().read(true).write(true).open("/dev/fuse").is_ok()
}

/// Checks for FUSE. In the first tier, `build.rs` lets a test be ignored where that is unavailable.
#[track_caller]
pub fn fuse() {
    assert!(has_fuse(), "this test needs FUSE: {}", env!("FUSE_ADVICE"));
}

/// Checks that a user can create user namespaces. `as_user` makes a command run as that user.
#[track_caller]
pub fn user_namespaces(as_user: impl FnOnce(&mut Command)) {
    let mut command = Command::new("unshare");
    as_user(command.args(["--user", "--map-root-user", "--mount", "true"]));
    assert!(
        command.output().is_ok_and(|output| output.status.success()),
        "without root, cofferd needs user namespaces. Allow them with one of these sysctls: \
         kernel.apparmor_restrict_unprivileged_userns=0 (Ubuntu), \
         kernel.unprivileged_userns_clone=1, user.max_user_namespaces=10000"
    );
}

/// Checks that this user can start a daemon.
#[track_caller]
pub fn daemon() {
    if !is_root() {
        user_namespaces(|_| {});
    }
}

/// Checks that this build has the planted bugs (`docs/notes/faults.md`).
#[track_caller]
pub fn planted_bugs() {
    if !cfg!(feature = "planted") {
        panic!(
            "this test needs planted bugs: run .ci/run, or pass --features coffer-tests/planted"
        );
    }
}
