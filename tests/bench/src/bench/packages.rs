//! Downloads Debian packages and unpacks them into a directory, without installing or starting
//! anything.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs a command to completion, passing its standard error through.
pub fn run(command: &mut Command) -> io::Result<()> {
    let status = command.stdout(Stdio::null()).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("{command:?}: {status}"))) }
}

/// Downloads packages into a directory and unpacks them there.
pub fn unpack(names: &[&str], into: &Path) -> io::Result<()> {
    run(Command::new("apt-get").arg("download").args(names).current_dir(into))?;
    for entry in std::fs::read_dir(into)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "deb") {
            run(Command::new("dpkg").arg("-x").arg(&path).arg(into))?;
        }
    }
    Ok(())
}
