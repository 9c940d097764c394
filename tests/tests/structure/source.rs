//! Checks that no file depends on the machine that it was written on.

use crate::tree::{assert_none, files};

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
