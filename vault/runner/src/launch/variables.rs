//! Puts secrets in a command's environment. They are read from the task's own files, as the task's
//! user, just before the command starts, so they never pass through a message, an argument or
//! another environment.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

use coffer_core::number::saturate;
use rustix::io::Errno;
use thiserror::Error;
use zeroize::Zeroizing;

use super::mounts::SECRETS;
use crate::error::{Failure, IntoErrno, LaunchStep};
use crate::spec::SecretVariable;

/// The kernel's limit for one variable (32 pages), including the name, the `=` and the trailing
/// NUL.
const VARIABLE_BYTES_MAX: usize = 128 << 10;

/// The reason that a secret cannot be used as an environment variable.
#[derive(Debug, PartialEq, Eq, Error)]
enum VariableError {
    #[error("its file cannot be read: {0}")]
    Unreadable(Errno),
    #[error("it contains a NUL byte")]
    Nul,
    #[error("it is not valid UTF-8")]
    NotUtf8,
    #[error("its name and value together must be smaller than {} KiB", VARIABLE_BYTES_MAX >> 10)]
    TooLong,
}

/// Adds the secrets to a command's environment.
pub(super) fn add(command: &mut Command, variables: &[SecretVariable]) -> Result<(), Failure> {
    for SecretVariable { name, secret, file, keeps_newlines } in variables {
        let added = read(file).and_then(|bytes| {
            let trimmed = parse_value(name, &bytes)?.as_bytes();
            command.env(name, OsStr::from_bytes(if *keeps_newlines { &bytes } else { trimmed }));
            Ok(())
        });
        added.map_err(|error| {
            let text = format!("secret {secret} cannot be an environment variable: {error}");
            Failure::new(LaunchStep::Variable, &text, Errno::INVAL)
        })?;
    }
    Ok(())
}

/// Reads a secret file, up to the maximum size of a variable.
fn read(file: &str) -> Result<Zeroizing<Vec<u8>>, VariableError> {
    let max_bytes = saturate::<u64>(VARIABLE_BYTES_MAX);
    let mut bytes = Zeroizing::new(Vec::with_capacity(VARIABLE_BYTES_MAX));
    let opened = File::open(Path::new(SECRETS).join(file));
    let result = opened.and_then(|file| file.take(max_bytes).read_to_end(&mut bytes));
    result.map_err(|error| VariableError::Unreadable(error.into_errno()))?;
    Ok(bytes)
}

/// Validates a value and strips trailing newlines, as `$(cat FILE)` does. Such newlines are usually
/// accidental.
fn parse_value<'a>(name: &str, bytes: &'a [u8]) -> Result<&'a str, VariableError> {
    if name.len() + bytes.len() + 2 > VARIABLE_BYTES_MAX {
        return Err(VariableError::TooLong);
    }
    if bytes.contains(&0) {
        return Err(VariableError::Nul);
    }
    let text = std::str::from_utf8(bytes).map_err(|_| VariableError::NotUtf8)?;
    Ok(text.trim_end_matches('\n'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_is_validated_and_trailing_newlines_are_stripped() {
        let longest = "x".repeat(VARIABLE_BYTES_MAX - 4);
        let too_long = format!("{longest}\n");
        for (bytes, expected) in [
            (&b"word"[..], Ok("word")),
            (b"", Ok("")),
            (b"word\n", Ok("word")),
            (b"word\r\n\n", Ok("word\r")),
            (b"\n two\nlines \n", Ok("\n two\nlines ")),
            ("\u{fc}".as_bytes(), Ok("\u{fc}")),
            (b"\xfc", Err(VariableError::NotUtf8)),
            (b"a\0b", Err(VariableError::Nul)),
            (b"\xfc\0", Err(VariableError::Nul)),
            (longest.as_bytes(), Ok(longest.as_str())),
            (too_long.as_bytes(), Err(VariableError::TooLong)),
        ] {
            let prefix = &bytes[..bytes.len().min(20)];
            assert!(parse_value("DB", bytes) == expected, "{prefix:?}");
        }
    }
}
