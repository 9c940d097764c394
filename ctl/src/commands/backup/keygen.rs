//! `coffer backup keygen`: a key pair for backups. `cofferd` makes it, as it knows the format, and writes the private key straight
//! into its file: it never passes here.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::{Command, Stdio};

use super::BackupError;
use super::target::Target;
use crate::commands::dev::find_daemon;
use crate::exit::Failure;
use crate::human::os_error;
use crate::out;

/// Has a pair made, and prints the public key: to standard error if the private one goes to standard output.
pub(super) fn keygen(path: &Path) -> Result<(), Failure> {
    if path == Path::new("-") && io::stdout().is_terminal() {
        return Err(BackupError::KeyOnTerminal.into());
    }
    let daemon = find_daemon().ok_or(BackupError::NoDaemon)?;
    let target = Target::create(path)?;
    let mut command = Command::new(daemon);
    command.arg("keygen").stdin(Stdio::null()).stdout(target.stdio()?).stderr(Stdio::piped());
    let made = command.output().map_err(|error| BackupError::NoKey(os_error(&error)))?;
    let said = String::from_utf8_lossy(&made.stderr);
    let said = said.trim();
    if !made.status.success() {
        return Err(BackupError::NoKey(said.to_owned()).into());
    }
    let is_stdout = target.is_stdout();
    let name = target.finish()?;
    if is_stdout {
        out::error_line(said);
        return Ok(());
    }
    out::line(said)?;
    out::error_line(format_args!(
        "The private key is in {name}. Keep it away from the cluster, in two places: nothing else opens the backups."
    ));
    Ok(())
}
