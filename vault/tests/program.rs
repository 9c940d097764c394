//! `cofferd` itself, as cargo built it.

/// The names of the bugs that tests plant (`docs/notes/faults.md`), from the one file that has them.
fn bugs() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("../core/src/planted.rs").lines();
    lines.filter_map(|line| line.trim().strip_prefix("(Self::")?.split('"').nth(1))
}

/// A program with debug assertions has them, and no other: `cargo test --release -p coffer-daemon --test program` looks at the one
/// that is given away.
#[test]
fn the_program_that_is_given_away_has_no_bug_built_in() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_cofferd")).expect("cargo built it");
    let holds = |text: &str| program.windows(text.len()).any(|part| part == text.as_bytes());
    assert!(holds("--state-dir"), "the search finds what is there");
    assert!(bugs().count() > 10, "the names are found");
    for text in bugs().chain(["COFFER_PLANTED"]) {
        assert_eq!(holds(text), cfg!(debug_assertions), "{text}");
    }
}
