//! Tests the `cofferd` binary that cargo built.

use std::process::Command;

/// Returns the names of the planted bugs (`docs/notes/faults.md`), read from the file that defines
/// them.
fn bugs() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../../core/src/planted.rs").lines();
    lines.filter_map(|line| line.trim().strip_prefix("(Self::")?.split('"').nth(1))
}

/// Searches the binary with `grep`, because an unoptimized search takes ten seconds for each text.
fn contains(text: &str) -> bool {
    let status = Command::new("grep")
        .args(["--quiet", "--fixed-strings", "--", text, env!("CARGO_BIN_EXE_cofferd")])
        .env("LC_ALL", "C")
        .status()
        .expect("grep should be installed");

    assert!(matches!(status.code(), Some(0 | 1)), "grep failed: {status}");
    status.success()
}

#[test]
fn ordinary_build_contains_no_planted_bugs() {
    assert!(contains("--state-dir"), "the search finds a known string");
    assert!(bugs().count() > 10, "the bug names were parsed");

    for text in bugs().chain(["COFFER_PLANTED"]) {
        assert_eq!(contains(text), cfg!(feature = "planted"), "{text}");
    }
}
