//! Checks that every warning and alert has a row in `tests/src/warnings.rs` that names an existing
//! test.

use std::collections::BTreeSet;

use coffer_tests::warnings::{ALERTS, FINDINGS, WARNINGS};

use crate::tree::{assert_none, read, rust_files};

#[test]
fn every_warning_has_a_row_with_a_test() {
    let files = rust_files().into_iter().filter(|file| {
        file.path.starts_with("vault/core/src/health") && !file.path.contains("tests")
    });
    let source: String = files.map(|file| file.text).collect();
    let stale_rows = WARNINGS.iter().filter(|row| !source.contains(row.text));
    assert_none(
        "rows without a warning in health.rs",
        stale_rows.map(|row| row.text.to_owned()).collect(),
    );
    // Each part runs from one call of a constructor to the next.
    let parts = source.split("Warning::urgent(").flat_map(|part| part.split("Warning::advisory("));
    let warnings: Vec<_> = parts.skip(1).collect();
    assert!(warnings.len() > 15, "too few warnings were found");
    let unlisted =
        warnings.iter().filter(|warning| !WARNINGS.iter().any(|row| warning.contains(row.text)));
    assert_none(
        "warnings in health.rs without a row in tests/src/warnings.rs",
        unlisted.filter_map(|warning| Some(warning.split('"').nth(1)?.to_owned())).collect(),
    );
}

#[test]
fn every_alert_has_a_row() {
    let text = read("docs/alerts.yml");
    let alerts: BTreeSet<_> =
        text.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    let warning_alerts = WARNINGS.iter().flat_map(|row| row.alerts).copied();
    let rows: BTreeSet<_> = warning_alerts.chain(ALERTS.iter().map(|(name, _)| *name)).collect();
    assert_eq!(alerts, rows);
}

/// `coffer doctor` often builds a message before it creates the finding, so this test compares only
/// the number of findings and rows.
#[test]
fn every_doctor_finding_has_a_row() {
    let source = read("ctl/src/commands/doctor/findings.rs");
    let source = source.split("#[cfg(test)]").next().unwrap_or_default();
    for (call, is_bad) in [("Finding::bad(", true), ("Finding::poor(", false)] {
        let rows = FINDINGS.iter().filter(|row| row.is_bad == is_bad).count();
        assert_eq!(source.matches(call).count(), rows, "{call}");
    }
    let stale_rows = FINDINGS.iter().filter(|row| !source.contains(row.text));
    assert_none("rows without a finding", stale_rows.map(|row| row.text.to_owned()).collect());
}

#[test]
fn every_warning_row_names_an_existing_test() {
    let files = rust_files();
    let tests =
        WARNINGS.iter().map(|row| row.tested_by).chain(ALERTS.iter().map(|(_, test)| *test));
    let tests = tests.chain(FINDINGS.iter().map(|row| row.tested_by));
    let exists = |test: &str| {
        let signature = format!("fn {test}()");
        files.iter().any(|file| file.text.contains(&signature))
    };
    let missing = tests.filter(|test| !exists(test)).map(str::to_owned);
    assert_none("tests that do not exist", missing.collect());
}
