//! Prompts for secrets with echo disabled, and restores the terminal afterward.

use std::io::{self, Read, Stdin};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use zeroize::{Zeroize, Zeroizing};

use crate::limits::PROMPT_BYTES_MAX;
use crate::out;

/// An error from a prompt.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PromptError {
    #[error("interrupted; nothing was changed")]
    Interrupted,
    #[error("the values do not match; nothing was changed")]
    Different,
    #[error("typed values are limited to {PROMPT_BYTES_MAX} bytes; use a file instead")]
    TooLong,
    #[error("cannot read from the terminal: {0}; specify a file, or '-' for standard input")]
    Terminal(String),
}

/// Prompts for a secret twice, since a typo in hidden input would go unnoticed.
pub(crate) fn ask_twice(secret: &str) -> Result<Zeroizing<Vec<u8>>, PromptError> {
    let terminal = NoEchoTerminal::enter()?;
    let first = ask(&terminal, &format!("Enter a value for secret {secret} (hidden): "))?;
    if first.is_empty() {
        return Ok(first);
    }
    let second = ask(&terminal, "Confirm the value: ")?;
    if first == second { Ok(first) } else { Err(PromptError::Different) }
}

/// Prompts once for hidden input. Use this for input that is validated later, so that a typo is
/// caught without a second prompt.
pub(crate) fn ask_once(text: &str) -> Result<Zeroizing<Vec<u8>>, PromptError> {
    ask(&NoEchoTerminal::enter()?, text)
}

/// Prompts twice for a new backup's passphrase, since a typo would make the backup unrecoverable.
pub(crate) fn ask_passphrase_twice() -> Result<Zeroizing<Vec<u8>>, PromptError> {
    let terminal = NoEchoTerminal::enter()?;
    let first = ask(&terminal, "Enter the backup passphrase (hidden): ")?;
    if first.is_empty() {
        return Ok(first);
    }
    let second = ask(&terminal, "Confirm the passphrase: ")?;
    if first == second { Ok(first) } else { Err(PromptError::Different) }
}

/// Prompts for an existing backup's passphrase.
pub(crate) fn ask_passphrase() -> Result<Zeroizing<Vec<u8>>, PromptError> {
    ask(&NoEchoTerminal::enter()?, "Enter the backup passphrase (hidden): ")
}

fn ask(terminal: &NoEchoTerminal, text: &str) -> Result<Zeroizing<Vec<u8>>, PromptError> {
    out::prompt(text);
    let line = read_line(RawStdin(&terminal.stdin));
    out::prompt("\n");
    line
}

/// A reader for standard input that bypasses the standard library's buffer, which is never wiped.
struct RawStdin<'a>(&'a Stdin);

impl Read for RawStdin<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(self.0, buffer)?)
    }
}

/// A terminal with echo, line editing and signal keys disabled. `read_line` handles Ctrl-C itself,
/// because SIGINT would kill the process and leave echo turned off.
struct NoEchoTerminal {
    stdin: Stdin,
    before: Termios,
}

impl NoEchoTerminal {
    fn enter() -> Result<Self, PromptError> {
        let stdin = io::stdin();
        let to_error = |error: rustix::io::Errno| PromptError::Terminal(error.to_string());
        let before = tcgetattr(&stdin).map_err(to_error)?;
        let mut settings = before.clone();
        settings.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        tcsetattr(&stdin, OptionalActions::Flush, &settings).map_err(to_error)?;
        Ok(Self { stdin, before })
    }
}

impl Drop for NoEchoTerminal {
    /// Restores the terminal and discards pending input, so that the shell does not run the rest of
    /// a paste.
    fn drop(&mut self) {
        tcsetattr(&self.stdin, OptionalActions::Flush, &self.before).ok();
    }
}

const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const CTRL_U: u8 = 21;
const BACKSPACE: u8 = 8;
const DELETE: u8 = 127;

/// Reads one line, without its newline. The buffer never grows, since reallocating would leave
/// copies in memory.
fn read_line(mut keys: impl Read) -> Result<Zeroizing<Vec<u8>>, PromptError> {
    let mut line = Zeroizing::new(Vec::with_capacity(PROMPT_BYTES_MAX));
    let mut key = Zeroizing::new([0]);
    loop {
        let count = match keys.read(&mut key[..]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(PromptError::Terminal(error.to_string())),
            Ok(count) => count,
        };
        match key[0] {
            _ if count == 0 => return Ok(line),
            b'\r' | b'\n' | CTRL_D => return Ok(line),
            CTRL_C => return Err(PromptError::Interrupted),
            CTRL_U => line.zeroize(),
            BACKSPACE | DELETE => erase_char(&mut line),
            _ if line.len() == PROMPT_BYTES_MAX => return Err(PromptError::TooLong),
            byte => line.push(byte),
        }
    }
}

/// Erases the last UTF-8 character, which may be several bytes.
fn erase_char(line: &mut Vec<u8>) {
    let is_continuation = |byte: u8| byte & 0b1100_0000 == 0b1000_0000;
    while line.pop().is_some_and(is_continuation) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editing_keys_are_applied() {
        for (input, expected) in [
            (&b"abc\nrest"[..], Ok(&b"abc"[..])),
            (b"abc\r", Ok(b"abc")),
            (b"abc", Ok(b"abc")),
            (b"ab\x04c", Ok(b"ab")),
            (b"\n", Ok(b"")),
            (b"abx\x7fc\n", Ok(b"abc")),
            (b"a\xc3\xa4\x08b\n", Ok(b"ab")),
            (b"\x7f\x7fa\n", Ok(b"a")),
            (b"wrong\x15right\n", Ok(b"right")),
            (b"ab\x03c\n", Err(PromptError::Interrupted)),
        ] {
            let line = read_line(input);
            let bytes = line.as_ref().map(|line| line.as_slice());
            assert_eq!(bytes, expected.as_ref().map(|line| *line), "typed {input:?}");
        }
    }

    #[test]
    fn overlong_line_is_rejected() {
        let limit = u64::try_from(PROMPT_BYTES_MAX).unwrap();
        let line = read_line(io::repeat(b'x').take(limit)).unwrap();
        assert_eq!(line.len(), PROMPT_BYTES_MAX);
        assert_eq!(read_line(io::repeat(b'x')).err(), Some(PromptError::TooLong));
    }
}
