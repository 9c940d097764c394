//! The copies of the unlock key that an unlock command has encrypted. Each file holds the command's
//! output unchanged, and is named after the key's version.

use std::io;

use super::dir::Dir;

const PREFIX: &str = "unlock-key.";

/// Returns the name of a version's file in the cluster directory.
pub fn name(version: u32) -> String {
    format!("{PREFIX}{version}")
}

/// Lists the names of all copies, including partly written ones.
pub fn list(dir: &dyn Dir) -> io::Result<Vec<String>> {
    Ok(dir.names()?.into_iter().filter(|name| name.starts_with(PREFIX)).collect())
}

/// Removes all copies except those of the `kept` versions, which a concurrent write may be
/// creating.
pub fn retain(dir: &dyn Dir, kept: &[u32]) -> io::Result<()> {
    for file_name in list(dir)? {
        if !kept.iter().any(|version| name(*version) == file_name.trim_end_matches(".new")) {
            // If the previous daemon was killed right after it replaced `disk.key`, a power loss
            // could still bring back the file that needs this copy.
            dir.flush()?;
            dir.remove(&file_name)?;
            dir.flush()?;
        }
    }
    Ok(())
}
