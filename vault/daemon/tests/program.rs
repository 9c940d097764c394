//! Tests the `cofferd` binary that cargo built.

/// Returns the names of the planted bugs (`docs/notes/faults.md`), read from the file that defines
/// them.
fn bugs() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../../core/src/planted.rs").lines();
    lines.filter_map(|line| line.trim().strip_prefix("(Self::")?.split('"').nth(1))
}

#[test]
fn ordinary_build_contains_no_planted_bugs() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_cofferd")).expect("cargo built it");
    let contains = |text: &str| program.windows(text.len()).any(|part| part == text.as_bytes());
    assert!(contains("--state-dir"), "the search finds a known string");
    assert!(bugs().count() > 10, "the bug names were parsed");
    for text in bugs().chain(["COFFER_PLANTED"]) {
        assert_eq!(contains(text), cfg!(feature = "planted"), "{text}");
    }
}
