//! Checks that no file depends on the machine that it was written on.

use crate::tree::{assert_none, files};

#[test]
fn no_file_contains_machine_specific_paths() {
    let prefixes = [["/", "work/"].concat(), ["/", "home/"].concat()];
    let mut findings = Vec::new();
    for file in files() {
        for (number, line) in (1..).zip(file.text.lines()) {
            let is_match = prefixes.iter().any(|prefix| line.contains(prefix));
            findings.extend(is_match.then(|| format!("{}:{number}: {line}", file.path)));
        }
    }
    assert_none("machine-specific paths", findings);
}
