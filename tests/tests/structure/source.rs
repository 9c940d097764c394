//! Checks the length, header and contents of every file.

use crate::tree::{File, assert_none, files, read, read_if_exists, rust_files};

/// The maximum number of lines in a source file, excluding its tests.
const FILE_LINES_MAX: usize = 600;
const ARCHITECTURE_LINES_MAX: usize = 120;

#[test]
fn files_are_short() {
    let length = |file: File| (file.product_lines().count(), file.path);
    let long = rust_files().into_iter().map(length).filter(|(lines, _)| *lines > FILE_LINES_MAX);
    let long = long.map(|(lines, path)| format!("{path}: {lines} lines")).collect();
    assert_none("files have at most 600 lines before their tests", long);
}

#[test]
fn files_start_with_a_module_comment() {
    let silent = rust_files().into_iter().filter(|file| !file.text.starts_with("//!"));
    assert_none("files start with `//!`", silent.map(|file| file.path).collect());
}

#[test]
fn source_is_ascii() {
    let odd = rust_files().into_iter().filter_map(|file| {
        let line = (1..).zip(file.text.lines()).find(|(_, line)| !line.is_ascii())?.0;
        Some(format!("{}:{line}", file.path))
    });
    assert_none("source is ASCII", odd.collect());
}

#[test]
fn todos_cite_an_issue() {
    // The word is split in two so that the test does not flag this line.
    let word = concat!("TO", "DO");
    let mut loose = Vec::new();
    for file in rust_files() {
        for (number, line) in (1..).zip(file.text.lines()) {
            let rests = line.match_indices(word).map(|(at, _)| &line[at + word.len()..]);
            loose.extend(
                rests.filter(|rest| !names_issue(rest)).map(|_| format!("{}:{number}", file.path)),
            );
        }
    }
    assert_none("to-do markers must cite an issue number, as in (#12)", loose);
}

fn names_issue(rest: &str) -> bool {
    let number = rest.strip_prefix("(#").and_then(|rest| rest.split_once(')'));
    number.is_some_and(|(digits, _)| {
        !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
    })
}

#[test]
fn no_file_contains_machine_specific_paths() {
    let places = [["/", "work/"].concat(), ["/", "home/"].concat()];
    let mut named = Vec::new();
    for file in files() {
        for (number, line) in (1..).zip(file.text.lines()) {
            let found = places.iter().any(|place| line.contains(place));
            named.extend(found.then(|| format!("{}:{number}: {line}", file.path)));
        }
    }
    assert_none("machine-specific paths", named);
}

#[test]
fn architecture_document_is_short() {
    let lines = read_if_exists("ARCHITECTURE.md").map_or(0, |text| text.lines().count());
    assert!(lines <= ARCHITECTURE_LINES_MAX, "ARCHITECTURE.md has {lines} lines");
}

/// CI allows only the listed tests to be skipped. Each entry must name a real test and give a
/// reason.
#[test]
fn skippable_tests_exist_and_have_reasons() {
    let list = read("tests/skips.allowed");
    let all = rust_files();
    let is_test = |name: &str| all.iter().any(|file| file.text.contains(&format!("fn {name}()")));
    let mut wrong = Vec::new();
    let mut has_reason = false;
    for line in list.lines().filter(|line| !line.is_empty()) {
        if line.starts_with("# ") {
            has_reason = true;
        } else {
            let is_fine = has_reason && is_test(line);
            wrong.extend((!is_fine).then(|| line.to_owned()));
            has_reason = false;
        }
    }
    assert_none("tests/skips.allowed", wrong);
}
