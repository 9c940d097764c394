//! Tests the checkers on valid and invalid histories.

use super::history::{Call, CallKind, CallResult};
use super::order::violations;
use super::wgl::{Verdict, check_linearizable};

fn write(start: u64, end: u64, value: u64, version: u32, index: u64) -> Call {
    let result = Some(CallResult { version, index });
    Call { client: 0, manager: 0, key: 0, start, end, kind: CallKind::Write { value, result } }
}

fn unanswered_write(start: u64, value: u64) -> Call {
    let kind = CallKind::Write { value, result: None };
    Call { client: 1, manager: 0, key: 0, start, end: u64::MAX, kind }
}

fn read(start: u64, end: u64, value: u64, version: u32, index: u64) -> Call {
    let kind = CallKind::Read { value, result: CallResult { version, index } };
    Call { client: 2, manager: 0, key: 0, start, end, kind }
}

fn assert_valid(calls: &[Call]) {
    assert_eq!(violations(calls), Vec::<String>::new());
    assert_eq!(check_linearizable(calls), Verdict::Linearizable);
}

/// Asserts that the version-based checker reports a violation containing `word`. The search-based
/// checker must find a violation if and only if `is_seen_without_versions` is set.
fn assert_violation(calls: &[Call], word: &str, is_seen_without_versions: bool) {
    let messages = violations(calls);
    assert!(
        messages.iter().any(|message| message.contains(word)),
        "expected {word:?}: {messages:?}"
    );
    assert_eq!(check_linearizable(calls) == Verdict::NotLinearizable, is_seen_without_versions);
}

#[test]
fn valid_histories_are_accepted() {
    let first = write(0, 10, 1, 1, 5);
    assert_valid(&[first, read(20, 30, 1, 1, 6)]);
    // Two concurrent writes ordered by their versions, and a read that may see either.
    assert_valid(&[first, write(20, 90, 2, 3, 9), write(20, 80, 3, 2, 8), read(30, 70, 3, 2, 8)]);
    // A write with an unknown outcome may be seen late or never.
    assert_valid(&[first, unanswered_write(20, 2), read(30, 40, 1, 1, 6)]);
    assert_valid(&[first, unanswered_write(20, 2), read(30, 40, 1, 1, 6), read(50, 60, 2, 2, 9)]);
    assert_valid(&[
        first,
        unanswered_write(20, 2),
        unanswered_write(21, 4),
        write(30, 40, 3, 3, 9),
        read(50, 60, 3, 3, 9),
    ]);
}

#[test]
fn a_stale_read_is_found() {
    let first = write(0, 10, 1, 1, 5);
    assert_violation(&[first, write(20, 30, 2, 2, 7), read(40, 50, 1, 1, 6)], "stale", true);
    // The stale read is found even if its index is recent.
    assert_violation(&[first, write(20, 30, 2, 2, 7), read(40, 50, 1, 1, 9)], "old version", true);
    // A read returns the new value, and a later read returns the old one.
    let second = write(20, 90, 2, 2, 7);
    assert_violation(
        &[first, second, read(30, 40, 2, 2, 7), read(50, 60, 1, 1, 7)],
        "old version",
        true,
    );
}

#[test]
fn a_lost_write_is_found() {
    let calls = [write(0, 10, 1, 1, 5), write(20, 30, 2, 2, 7), read(40, 50, 1, 1, 8)];
    assert_violation(&calls, "old version", true);
    // Another write reuses the version number.
    let calls = [write(0, 10, 1, 1, 5), write(20, 30, 2, 2, 7), write(40, 50, 3, 2, 9)];
    assert_violation(&calls, "version 2 of key 0 is 2 and 3", false);
}

#[test]
fn write_applied_twice_is_found() {
    let calls = [write(0, 10, 1, 1, 5), write(20, 30, 2, 2, 7), read(40, 50, 2, 3, 8)];
    assert_violation(&calls, "doubled", false);
}

#[test]
fn a_skipped_version_is_found() {
    let calls = [write(0, 10, 1, 1, 5), write(20, 30, 2, 3, 7)];
    assert_violation(&calls, "versions that nobody wrote", false);
}

#[test]
fn read_of_an_unwritten_value_is_found() {
    let calls = [write(0, 10, 1, 1, 5), read(20, 30, 7, 2, 7)];
    assert_violation(&calls, "nobody wrote 7", true);
    let calls = [write(0, 10, 1, 1, 5), read(20, 30, 2, 2, 7), write(40, 50, 2, 2, 7)];
    assert_violation(&calls, "read before it was written", true);
}
