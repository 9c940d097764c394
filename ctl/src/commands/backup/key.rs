//! Reads backup keys and passphrases from files, standard input or a prompt into buffers that are
//! wiped on drop.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;

use zeroize::Zeroizing;

use super::{BackupError, read_error};
use crate::args::{BackupKeyArgs, SaveBackupArgs};
use crate::client::BackupKey;
use crate::exit::Failure;
use crate::limits::BACKUP_KEY_BYTES_MAX;
use crate::plaintext::{ReadError, fill};
use crate::prompt::{self, PromptError};

/// Opens a file, or standard input for `-`. Bypasses the standard library's input buffer, which is
/// never wiped.
pub(super) fn open(path: &Path) -> io::Result<File> {
    if path == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    }
}

/// Returns the recipients or passphrase to encrypt with.
pub(super) fn encryption_key(
    args: &SaveBackupArgs,
) -> Result<(Vec<String>, Zeroizing<Vec<u8>>), Failure> {
    let mut recipients = args.recipients.clone();
    if let Some(path) = &args.recipients_file {
        recipients.extend(read_recipients(path)?);
    }
    let passphrase = match &args.passphrase_file {
        Some(path) => read_passphrase(path)?,
        None if recipients.is_empty() => prompt_passphrase(prompt::ask_passphrase_twice)?,
        None => Zeroizing::new(Vec::new()),
    };
    Ok((recipients, passphrase))
}

/// Returns the age identity or passphrase that decrypts `backup`. Fails if both the key and the
/// backup would be read from standard input.
pub(super) fn decryption_key(args: &BackupKeyArgs, backup: &Path) -> Result<BackupKey, Failure> {
    let stdin = Path::new("-");
    let file = args.identity.as_deref().or(args.passphrase_file.as_deref());
    if file == Some(stdin) && backup == stdin {
        return Err(BackupError::StdinTwice.into());
    }
    let mut identity = Zeroizing::new(Vec::new());
    let mut passphrase = Zeroizing::new(Vec::new());
    match (&args.identity, &args.passphrase_file) {
        (Some(path), _) => identity = read(path)?,
        (None, Some(path)) => passphrase = read_passphrase(path)?,
        (None, None) => passphrase = prompt_passphrase(prompt::ask_passphrase)?,
    }
    Ok(BackupKey { identity, passphrase })
}

fn prompt_passphrase(
    ask: impl FnOnce() -> Result<Zeroizing<Vec<u8>>, PromptError>,
) -> Result<Zeroizing<Vec<u8>>, Failure> {
    if !io::stdin().is_terminal() {
        return Err(BackupError::NoPassphrase.into());
    }
    let passphrase = ask().map_err(ReadError::from)?;
    if passphrase.is_empty() { Err(BackupError::NoPassphrase.into()) } else { Ok(passphrase) }
}

/// Reads a passphrase file, stripping trailing newlines.
fn read_passphrase(path: &Path) -> Result<Zeroizing<Vec<u8>>, BackupError> {
    let mut bytes = read(path)?;
    while bytes.last().is_some_and(|last| b"\r\n".contains(last)) {
        bytes.pop();
    }
    if bytes.is_empty() {
        return Err(BackupError::Empty { file: path.display().to_string() });
    }
    Ok(bytes)
}

fn read_recipients(path: &Path) -> Result<Vec<String>, BackupError> {
    let file = || path.display().to_string();
    let bytes = read(path)?;
    let text = std::str::from_utf8(&bytes).map_err(|_| BackupError::NotText { file: file() })?;
    let lines = text.lines().map(str::trim);
    let recipients: Vec<String> = lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
        .collect();
    if recipients.is_empty() { Err(BackupError::Empty { file: file() }) } else { Ok(recipients) }
}

/// Reads a small file into a fixed-size buffer, since reallocating would leave copies in memory.
fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, BackupError> {
    let mut source = open(path).map_err(|error| read_error(path, &error))?;
    let mut buffer = Zeroizing::new(vec![0; BACKUP_KEY_BYTES_MAX + 1]);
    let filled = fill(&mut source, &mut buffer).map_err(|error| read_error(path, &error))?;
    let file = || path.display().to_string();
    match filled {
        0 => Err(BackupError::Empty { file: file() }),
        length if length > BACKUP_KEY_BYTES_MAX => Err(BackupError::TooLong { file: file() }),
        _ => {
            buffer.truncate(filled);
            Ok(buffer)
        }
    }
}
