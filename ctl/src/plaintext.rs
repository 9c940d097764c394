//! Plaintext values, read from a file, standard input, a prompt or the cluster into a single buffer
//! that is wiped on drop.
//!
//! Values are never accepted on the command line. Configs are not sensitive, but are handled the
//! same way.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::Path;

use coffer_core::keys::seal;
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::secret::password;
use zeroize::Zeroizing;

use crate::human::os_error;
use crate::limits::{ECHOED_BYTES_MAX, READ_LIMIT_FACTOR, value_bytes_max};
use crate::prompt::{self, PromptError};
use crate::{out, random};

/// The bytes of a value. Deliberately does not implement `Debug`, `Clone` or `PartialEq`.
pub(crate) struct Plaintext(Zeroizing<Vec<u8>>);

/// An error from reading a value. Messages match Docker's where possible.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{0} file is required: pass a file name, or '-' for standard input")]
    FileMissing(Class),
    #[error("error reading from {file}: open {file}: {reason}")]
    Open { file: String, reason: String },
    #[error(
        "{0}\nTo supply the value directly, pass '-' as the file name and send the value on standard input."
    )]
    NoSuchFile(Box<Self>),
    #[error("error reading from {file}: read {file}: {reason}")]
    Read { file: String, reason: String },
    #[error("error reading from {0}: data is empty")]
    Empty(String),
    #[error("Error reading content from \"{file}\": {error}")]
    Config { file: String, error: Box<Self> },
    #[error("{0} data must be larger than 0 and less than {end} bytes", end = value_bytes_max(*.0) + 1)]
    TooLarge(Class),
    #[error(transparent)]
    Prompt(#[from] PromptError),
}

impl Plaintext {
    /// Reads a value from a file, or from standard input for `-`. Without a file, prompts for a
    /// secret on the terminal, and fails for a config or if there is no terminal.
    pub(crate) fn read_or_prompt(
        class: Class,
        name: &str,
        file: Option<&Path>,
    ) -> Result<Self, ReadError> {
        let Some(path) = file else {
            return match class {
                Class::Secret if io::stdin().is_terminal() => {
                    Self::from_bytes(class, "the terminal", prompt::ask_twice(name)?)
                }
                Class::Secret | Class::Config => Err(ReadError::FileMissing(class)),
            };
        };

        let file_name = path.display().to_string();
        let result = if path == Path::new("-") {
            Self::read(class, "STDIN", stdin)
        } else {
            Self::read(class, &file_name, || File::open(path))
        };

        // Docker rejects empty secrets. A name that is a path is our extension, and allows them.
        let may_be_empty = class.is_secret() && name.contains('/');
        if may_be_empty && matches!(result, Err(ReadError::Empty(_))) {
            out::error_line(format_args!("warning: the value of {name} is empty"));
            return Ok(Self::none());
        }

        // Docker words these errors differently for secrets and for configs.
        result.map_err(|error| match (class, &error) {
            (Class::Secret, ReadError::Open { .. }) if !path.exists() => {
                ReadError::NoSuchFile(Box::new(error))
            }
            (Class::Secret, _) | (_, ReadError::TooLarge(_)) => error,
            (Class::Config, _) => ReadError::Config { file: file_name, error: Box::new(error) },
        })
    }

    /// Reads a value from the file that `open` returns. `name` identifies the file in errors.
    pub(crate) fn read(
        class: Class,
        name: &str,
        open: impl FnOnce() -> io::Result<File>,
    ) -> Result<Self, ReadError> {
        let file = name.to_owned();
        let source = match open() {
            Ok(source) => source,
            Err(error) => return Err(ReadError::Open { file, reason: os_error(&error) }),
        };
        // Size the buffer from the file's reported size, which is usually right. The extra byte
        // lets the read detect the end of the file without growing the buffer.
        let size_hint = source.metadata().map_or(0, |metadata| metadata.len().saturating_add(1));
        let bytes_max = READ_LIMIT_FACTOR * (value_bytes_max(class) + 1);
        match read_bounded(source, saturate::<usize>(size_hint), bytes_max) {
            Ok(bytes) => Self::from_bytes(class, name, bytes),
            Err(error) => Err(ReadError::Read { file, reason: os_error(&error) }),
        }
    }

    /// Wraps a value, unless it is empty or too large. `name` identifies its source in errors.
    pub(crate) fn from_bytes(
        class: Class,
        name: &str,
        bytes: Zeroizing<Vec<u8>>,
    ) -> Result<Self, ReadError> {
        match bytes.len() {
            0 => Err(ReadError::Empty(name.to_owned())),
            length if length > value_bytes_max(class) => Err(ReadError::TooLarge(class)),
            _ => Ok(Self(bytes)),
        }
    }

    /// Takes ownership of a buffer from a decoded response.
    pub(crate) fn from_response(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Returns the plaintext bytes.
    pub(crate) fn expose(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the value looks like `echo` output, which is one short line of text with a
    /// trailing newline.
    pub(crate) fn looks_like_echo(&self) -> bool {
        let line = self.0.strip_suffix(b"\n").filter(|line| line.len() <= ECHOED_BYTES_MAX);
        let text = line.and_then(|line| std::str::from_utf8(line).ok());
        text.is_some_and(|text| !text.contains(char::is_control))
    }

    /// Removes one trailing newline, if present.
    pub(crate) fn trim_newline(&mut self) {
        if self.0.ends_with(b"\n") {
            self.0.pop();
        }
    }

    /// Moves the bytes out for use in a request. The caller is responsible for wiping them.
    pub(crate) fn danger_into_bytes(mut self) -> Vec<u8> {
        std::mem::take(&mut *self.0)
    }

    /// Returns an empty placeholder for a value that is not needed.
    pub(crate) fn none() -> Self {
        Self(Zeroizing::new(Vec::new()))
    }

    /// Generates a random password of `length` characters.
    pub(crate) fn generated(length: usize) -> Self {
        Self(password::generate(length, random::fill))
    }

    #[cfg(test)]
    pub(crate) fn sample(text: &str) -> Self {
        Self(Zeroizing::new(text.as_bytes().to_vec()))
    }
}

impl From<seal::Plaintext> for Plaintext {
    fn from(value: seal::Plaintext) -> Self {
        Self(Zeroizing::new(value.expose().to_vec()))
    }
}

/// Reads up to `bytes_max` bytes from a file or `-` into a buffer that is wiped on drop.
pub(crate) fn read_file(path: &Path, bytes_max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let source = if path == Path::new("-") { stdin()? } else { File::open(path)? };
    let size_hint = source.metadata()?.len().saturating_add(1);
    read_bounded(source, saturate::<usize>(size_hint), bytes_max)
}

/// Opens standard input, bypassing the standard library's buffer, which is never wiped.
fn stdin() -> io::Result<File> {
    io::stdin().as_fd().try_clone_to_owned().map(File::from)
}

/// Reads up to `bytes_max` bytes, starting with a buffer of `size_hint` bytes. If that is too
/// small, the data is copied to a larger buffer and the first one is wiped, because reallocating
/// would leave an unwiped copy in memory.
fn read_bounded(
    mut source: impl Read,
    size_hint: usize,
    bytes_max: usize,
) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut buffer = Zeroizing::new(vec![0; size_hint.min(bytes_max)]);
    let mut filled = fill(&mut source, &mut buffer)?;
    if filled == buffer.len() && filled < bytes_max {
        let mut larger = Zeroizing::new(vec![0; bytes_max]);
        let (start, rest) = larger.split_at_mut(filled);
        start.copy_from_slice(&buffer);
        filled += fill(&mut source, rest)?;
        buffer = larger;
    }
    buffer.truncate(filled);
    Ok(buffer)
}

/// Reads until end of input or until `buffer` is full, and returns the number of bytes read.
pub(crate) fn fill(source: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match source.read(rest) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use std::fmt::{Debug, Display};

    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(Plaintext: Debug, Display, Clone, PartialEq);

    fn source(length: usize) -> impl Read {
        io::repeat(7).take(u64::try_from(length).unwrap())
    }

    #[test]
    fn empty_and_oversized_values_are_rejected() {
        for class in [Class::Secret, Class::Config] {
            let limit = value_bytes_max(class);
            for (length, expected) in [
                (0, Err(ReadError::Empty("F".to_owned()))),
                (1, Ok(1)),
                (limit, Ok(limit)),
                (limit + 1, Err(ReadError::TooLarge(class))),
            ] {
                let bytes = read_bounded(source(length), 0, 2 * limit).unwrap();
                let sized = Plaintext::from_bytes(class, "F", bytes);
                let sized = sized.map(|value| value.danger_into_bytes().len());
                assert_eq!(sized, expected, "{length} bytes of a {class}");
            }
        }
    }

    #[test]
    fn file_is_fully_read_despite_wrong_size_hint() {
        for (length, size_hint) in
            [(0, 0), (0, 1), (5, 0), (5, 3), (5, 5), (5, 6), (5, 100), (9, 10)]
        {
            let bytes = read_bounded(source(length), size_hint, 10).unwrap();
            assert_eq!(bytes.len(), length, "{length} bytes with size hint {size_hint}");
            assert!(
                bytes.iter().all(|byte| *byte == 7),
                "{length} bytes with size hint {size_hint}"
            );
        }
    }

    #[test]
    fn endless_input_stops_at_limit() {
        for size_hint in [0, 3, 10, usize::MAX] {
            assert_eq!(
                read_bounded(io::repeat(7), size_hint, 10).unwrap().len(),
                10,
                "size hint {size_hint}"
            );
        }
    }

    #[test]
    fn detects_echo_output() {
        let longest = format!("{}\n", "x".repeat(ECHOED_BYTES_MAX));
        let longer = format!("x{longest}");
        for (value, expected) in [
            ("correct horse\n", true),
            ("\u{e4}\n", true),
            ("\n", true),
            (longest.as_str(), true),
            (longer.as_str(), false),
            ("correct horse", false),
            ("correct horse\n\n", false),
            ("correct\nhorse\n", false),
            ("\0\n", false),
            ("", false),
        ] {
            assert_eq!(Plaintext::sample(value).looks_like_echo(), expected, "{value:?}");
        }
    }

    #[test]
    fn trims_only_one_newline() {
        for (value, expected) in [("a\n", "a"), ("a\n\n", "a\n"), ("a", "a"), ("\n", ""), ("", "")]
        {
            let mut plaintext = Plaintext::sample(value);
            plaintext.trim_newline();
            assert_eq!(plaintext.danger_into_bytes(), expected.as_bytes(), "{value:?}");
        }
    }

    #[test]
    fn size_error_includes_limit() {
        for (class, expected) in [
            (Class::Secret, "secret data must be larger than 0 and less than 512000 bytes"),
            (Class::Config, "config data must be larger than 0 and less than 1024000 bytes"),
        ] {
            assert_eq!(ReadError::TooLarge(class).to_string(), expected);
        }
    }
}
