//! `coffer backup keygen`. `cofferd` implements the key format, so it generates the pair and writes
//! the private key directly to the file. This process never sees the private key.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::{Command, Stdio};

use super::BackupError;
use super::target::Target;
use crate::commands::dev::find_daemon;
use crate::exit::Failure;
use crate::human::os_error;
use crate::out;

/// Generates a key pair and prints the public key. If the private key goes to standard output, the
/// public key goes to standard error.
pub(super) fn keygen(path: &Path) -> Result<(), Failure> {
    if path == Path::new("-") && io::stdout().is_terminal() {
        return Err(BackupError::KeyOnTerminal.into());
    }
    let daemon = find_daemon().ok_or(BackupError::NoDaemon)?;
    let target = Target::create(path)?;
    let mut command = Command::new(daemon);
    command.arg("keygen").stdin(Stdio::null()).stdout(target.stdio()?).stderr(Stdio::piped());
    let made = command.output().map_err(|error| BackupError::NoKey(os_error(&error)))?;
    let daemon_output = String::from_utf8_lossy(&made.stderr);
    let daemon_output = daemon_output.trim();
    if !made.status.success() {
        return Err(BackupError::NoKey(daemon_output.to_owned()).into());
    }
    let is_stdout = target.is_stdout();
    let name = target.finish()?;
    if is_stdout {
        out::error_line(daemon_output);
        return Ok(());
    }
    out::line(daemon_output)?;
    out::error_line(format_args!(
        "The private key is in {name}. Keep two copies outside the cluster; backups cannot be decrypted without it."
    ));
    Ok(())
}
