//! Checks that nothing that a backup can contain is removed, renumbered or given another type.
//!
//! Each field, stored word and number is described by one line. Every line of
//! `vault/vectors/frozen.txt` must still describe this build.

mod fields;
mod values;

use std::collections::BTreeSet;
use std::fs;

use coffer_core::access::CALLS;

const LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../vectors/frozen.txt");
const SCHEMA: &str = concat!(
    include_str!("../../../../../proto/proto/coffer/v1/stored.proto"),
    include_str!("../../../../../proto/proto/coffer/v1/spec.proto"),
);

type Lines = BTreeSet<String>;

fn read_list() -> Lines {
    fs::read_to_string(LIST).unwrap().lines().map(str::to_owned).collect()
}

/// Describes this build, with `schema` as its `.proto` files.
fn describe(schema: &str, frozen: &Lines) -> Lines {
    let calls = CALLS.iter().map(|(_, number, path, _)| format!("call {number} = {path}"));
    calls.chain(fields::describe(schema)).chain(values::describe(frozen)).collect()
}

/// Returns the lines of `lines` that are not in `others`.
fn missing(lines: &Lines, others: &Lines) -> String {
    lines.difference(others).map(String::as_str).collect::<Vec<_>>().join("\n")
}

#[test]
fn contents_of_a_backup_are_frozen() {
    let frozen = read_list();
    let current = describe(SCHEMA, &frozen);

    let broken = missing(&frozen, &current);
    assert!(broken.is_empty(), "existing backups need these lines to stay true:\n{broken}");

    // The check above comes first, so that this can only add lines.
    if std::env::var_os("COFFER_WRITE_VECTORS").is_some() {
        fs::write(LIST, Vec::from_iter(current).join("\n") + "\n").unwrap();
        return;
    }

    let added = missing(&current, &frozen);
    assert!(
        added.is_empty(),
        "run COFFER_WRITE_VECTORS=1 cargo test -p coffer-raft frozen to freeze these:\n{added}"
    );
}

#[test]
fn incompatible_schema_changes_are_caught() {
    let frozen = fields::describe(SCHEMA);

    for (before, after, expected) in [
        // Removed, directly or from a message that is nested or in another file.
        ("Gap gap = 480;", "", "field SnapshotRecord 480 ="),
        ("string gift_holder = 10;", "string other = 11;", "field Link 10 ="),
        ("int64 soft = 2;", "reserved 2;", "field Ulimit 2 ="),
        // Renumbered, or swapped with a field of the same type.
        ("fixed64 until = 2;", "fixed64 until = 4;", "field Span 2 ="),
        ("soft = 2;\n  int64 hard = 3;", "soft = 3;\n  int64 hard = 2;", "field Ulimit 3 ="),
        // Given another type.
        ("fixed64 until = 2;", "uint64 until = 2;", "field Span 2 ="),
        ("Span current = 5;", "Gap current = 5;", "field Version 5 ="),
        ("map<string, uint32> tags", "map<string, string> tags", "field Secret 6 ="),
        ("repeated Span spans", "Span spans", "field Link 9 ="),
        ("optional uint64 closed_at", "uint64 closed_at", "field Case 8 ="),
        // Moved out of a `oneof`.
        ("  Party created = 7;\n  }", "}\n  Party created = 7;", "field Link 7 ="),
    ] {
        assert!(SCHEMA.contains(before), "{before}");
        let broken = missing(&frozen, &fields::describe(&SCHEMA.replace(before, after)));
        assert!(broken.contains(expected), "{before} -> {after}: {broken}");
    }
}

#[test]
fn additions_and_changes_to_commands_are_allowed() {
    let frozen = fields::describe(SCHEMA);

    for (before, after, added) in [
        ("message Hold {", "message Hold {\n bool is_new = 99;", "field Hold 99 = bool is_new"),
        ("Tick tick = 480;", "", ""),
    ] {
        assert!(SCHEMA.contains(before), "{before}");
        let current = fields::describe(&SCHEMA.replace(before, after));
        assert_eq!(missing(&frozen, &current), "", "{before}");
        assert_eq!(missing(&current, &frozen), added, "{before}");
    }
}

#[test]
fn changes_to_enum_values_are_caught() {
    let schema = SCHEMA.replace("message Hold {", "message Hold {\n Color color = 99;")
        + "enum Color {\n RED = 0;\n BLUE = 1;\n}\n";
    let frozen = fields::describe(&schema);

    for after in ["", "BLUE = 2;"] {
        let current = fields::describe(&schema.replace("BLUE = 1;", after));
        assert_eq!(missing(&frozen, &current), "field Color 1 = BLUE");
    }
}

#[test]
fn changes_to_words_and_numbers_are_caught() {
    // Each line is what a list would say if this build had since renamed or renumbered something.
    for line in [
        "value Binding.role watcher = Viewer",
        "value CaseItem.state held = Replaced",
        "value Node.availability 1 = Drain",
        "value Node.availability 99 = Retired",
        "call 9999 = /coffer.v1.Secrets/Create",
    ] {
        let mut frozen = read_list();
        frozen.insert(line.to_owned());
        assert!(missing(&frozen, &describe(SCHEMA, &frozen)).contains(line), "{line}");
    }
}
