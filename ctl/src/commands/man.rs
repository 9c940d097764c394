//! `coffer man`: manual pages, for `make install` and those who make packages.

use std::fs;
use std::path::Path;

use crate::exit::Failure;
use crate::{args, man};

/// Writes a file for each command into a directory that is there.
pub(crate) fn write(directory: &Path) -> Result<(), Failure> {
    for (name, text) in man::pages(args::command()) {
        let path = directory.join(name);
        fs::write(&path, text).map_err(|error| {
            Failure::new(format_args!("cannot write {}: {error}", path.display()))
        })?;
    }
    Ok(())
}
