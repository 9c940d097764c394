//! Checks that the tests named in `docs/attacks.md` and `SECURITY.md` exist and cite their case
//! numbers.

use std::collections::BTreeSet;

use crate::tree::{assert_none, read, rust_files};

/// A case number, such as `37` or `c5`.
type CaseNumber = String;

/// A row of the attack list, with its case numbers (if any) and test names.
struct Row {
    cases: Vec<CaseNumber>,
    tests: Vec<String>,
}

#[test]
fn tests_named_in_the_attack_list_exist() {
    let known = test_names();
    let named = rows().into_iter().flat_map(|row| row.tests);
    assert_none(
        "docs/attacks.md names tests that do not exist",
        named.filter(|name| !known.contains(name)).collect(),
    );
}

#[test]
fn tests_named_in_security_md_exist() {
    let known = test_names();
    let text = read("SECURITY.md");
    let named: Vec<String> = text.lines().flat_map(quoted).collect();
    assert_none(
        "SECURITY.md names tests that do not exist",
        named.into_iter().filter(|name| !known.contains(name)).collect(),
    );
}

#[test]
fn attack_tests_cite_their_case_numbers() {
    let cited_cases = cited_cases();
    let says = |name: &String, case: &CaseNumber| {
        cited_cases.iter().any(|(test, cases)| test == name && cases.contains(case))
    };
    let rows = rows().into_iter().filter(|row| !row.cases.is_empty());
    let silent = rows.flat_map(|row| {
        let tests = row.tests.into_iter();
        tests.filter(|name| !row.cases.iter().any(|case| says(name, case))).collect::<Vec<_>>()
    });
    assert_none("tests in docs/attacks.md that do not cite their case number", silent.collect());
}

#[test]
fn numbered_tests_appear_in_the_attack_list() {
    let listed: BTreeSet<String> = rows().into_iter().flat_map(|row| row.tests).collect();
    let cited_cases = cited_cases();
    assert!(cited_cases.len() > 200, "too few numbered tests were found");
    let unlisted =
        cited_cases.into_iter().map(|(name, _)| name).filter(|name| !listed.contains(name));
    assert_none(
        "tests with a case number that are missing from docs/attacks.md",
        unlisted.collect(),
    );
}

/// Returns each test with the cases that its `// Covers case` comment cites.
fn cited_cases() -> Vec<(String, Vec<CaseNumber>)> {
    let mut cited_cases = Vec::new();
    for file in rust_files() {
        let mut cases = Vec::new();
        for line in file.text.lines().map(str::trim) {
            let list = line.strip_prefix("// Covers case").and_then(|rest| rest.split_once(' '));
            let list = list.and_then(|(_, rest)| rest.strip_suffix(" in docs/attacks.md."));
            if let Some(list) = list {
                cases = list.split(", ").map(str::to_lowercase).collect();
            } else if let Some((_, rest)) = line.split_once("fn ").filter(|_| !cases.is_empty()) {
                let name = rest.split(['(', '<']).next().unwrap_or_default();
                cited_cases.push((name.to_owned(), std::mem::take(&mut cases)));
            }
        }
    }
    cited_cases
}

fn rows() -> Vec<Row> {
    let text = read("docs/attacks.md");
    let cells = text.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    cells.map(|(first, rest)| Row { cases: numbers(first), tests: quoted(rest) }).collect()
}

/// Parses a cell such as `22, 50`, `C5 to C8`, `35a` or `D3`.
fn numbers(cell: &str) -> Vec<CaseNumber> {
    let parts = cell.split(", ").flat_map(|part| {
        let (kind, part) = match part.split_at_checked(1) {
            Some(("C", rest)) => ("c", rest),
            Some(("D", rest)) => ("d", rest),
            _ => ("", part),
        };
        let (first, last) = part.split_once(" to C").unwrap_or((part, part));
        let number = |text: &str| text.trim_end_matches('a').parse::<u32>().ok();
        let (first, last) = number(first).zip(number(last)).unwrap_or((1, 0));
        (first..=last).map(move |number| format!("{kind}{number}"))
    });
    parts.collect()
}

/// Returns the backticked words that look like test names.
fn quoted(text: &str) -> Vec<String> {
    let quoted = text.split('`').skip(1).step_by(2);
    let names = quoted.filter(|name| {
        let is_name =
            name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        is_name && name.matches('_').count() > 1
    });
    names.map(str::to_owned).collect()
}

/// Returns the names of all functions in all Rust files, including tests.
fn test_names() -> BTreeSet<String> {
    let files = rust_files();
    let lines = files.iter().flat_map(|file| file.text.lines());
    let names = lines.filter_map(|line| {
        let (_, rest) = line.split_once("fn ")?;
        Some(rest.split_once(['(', '<'])?.0.to_owned())
    });
    names.collect()
}
