//! Standard output and standard error are written here, so that a closed pipe is met in one place, and no text that somebody
//! else wrote drives the terminal. Files and pipes get every byte as it is.

use std::fmt::{self, Display};
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd as _;
use std::thread;

use coffer_pki::client::is_shown;
use rustix::event::{PollFd, PollFlags};
use tokio::sync::oneshot;

/// Writes one line to standard output.
pub(crate) fn line(text: impl Display) -> io::Result<()> {
    write(&mut io::stdout().lock(), format_args!("{text}\n"))
}

/// Writes one line of a command that changes something. It goes on if nobody reads any more: with half of what was asked for
/// done, and no word of it, everybody would be worse off.
pub(crate) fn progress(text: impl Display) -> io::Result<()> {
    match line(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Runs a command that only shows something, for as long as somebody reads it: what it waits for may never come.
pub(crate) async fn while_read<E>(shown: impl Future<Output = Result<(), E>>) -> Result<(), E> {
    tokio::select! {
        // What is there comes first.
        biased;
        shown = shown => shown,
        () = abandoned() => Ok(()),
    }
}

/// Done once nobody reads standard output any more; never for a file.
async fn abandoned() {
    let (tell, told) = oneshot::channel();
    // The runtime could wait for it itself only with a pipe that does not block, and others may write to this one.
    thread::spawn(move || {
        let stdout = io::stdout();
        // Nothing is asked for: an end is told all the same.
        let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
        if rustix::event::poll(&mut polled, None).is_ok() {
            tell.send(()).ok();
        }
    });
    if told.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Writes a text that brings its own line ends.
pub(crate) fn text(text: impl Display) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    write(&mut stdout, text)?;
    stdout.flush()
}

/// Standard output past the buffer of the standard library, which nobody would wipe. Not for a terminal.
pub(crate) fn unbuffered() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Writes a line of a task's log, to standard output or standard error.
pub(crate) fn log_line(to_stderr: bool, prefix: &str, bytes: &[u8]) -> io::Result<()> {
    let is_terminal =
        if to_stderr { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
    if !is_terminal {
        return raw_line(to_stderr, prefix, bytes);
    }
    raw_line(to_stderr, prefix, with_colours_alone(&String::from_utf8_lossy(bytes)).as_bytes())
}

/// Writes bytes as they are, and a line end, to standard output or standard error.
pub(crate) fn raw_line(to_stderr: bool, prefix: &str, bytes: &[u8]) -> io::Result<()> {
    let whole = [prefix.as_bytes(), bytes, b"\n"].concat();
    if to_stderr {
        io::stderr().lock().write_all(&whole)
    } else {
        io::stdout().lock().write_all(&whole)
    }
}

/// Writes one line to standard error. Nobody can be told when that fails.
pub(crate) fn error_line(text: impl Display) {
    write(&mut io::stderr().lock(), format_args!("{text}\n")).ok();
}

/// Writes a text to standard error without a line end, for a prompt.
pub(crate) fn prompt(text: &str) {
    let mut stderr = io::stderr().lock();
    write(&mut stderr, text).and_then(|()| stderr.flush()).ok();
}

fn write(to: &mut (impl Write + IsTerminal), text: impl Display) -> io::Result<()> {
    if to.is_terminal() {
        return fmt::write(&mut Screen(to), format_args!("{text}")).map_err(io::Error::other);
    }
    write!(to, "{text}")
}

/// A terminal: what would drive it, or turn the direction of its text, is a space there.
struct Screen<W>(W);

fn is_harmless(letter: char) -> bool {
    is_shown(letter) || matches!(letter, '\n' | '\t')
}

impl<W: Write> fmt::Write for Screen<W> {
    /// Copies nothing: it may be a key.
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let is_hidden = |letter| !is_harmless(letter);
        let write_part = |part: &str| {
            let shown = part.trim_end_matches(is_hidden);
            self.0.write_all(shown.as_bytes())?;
            if shown.len() < part.len() { self.0.write_all(b" ") } else { Ok(()) }
        };
        text.split_inclusive(is_hidden).try_for_each(write_part).map_err(|_: io::Error| fmt::Error)
    }
}

/// A line for a terminal that keeps its colours, and nothing else that drives one.
fn with_colours_alone(line: &str) -> String {
    let harmless = |letter| if is_harmless(letter) { letter } else { ' ' };
    let mut parts = line.split('\u{1b}');
    let mut shown: String = parts.next().unwrap_or_default().chars().map(harmless).collect();
    for part in parts {
        let numbers = |letter: char| letter.is_ascii_digit() || letter == ';';
        let code = part.strip_prefix('[').map(|rest| rest.trim_start_matches(numbers));
        let is_colour = code.is_some_and(|end| end.starts_with('m'));
        shown.push(if is_colour { '\u{1b}' } else { ' ' });
        shown.extend(part.chars().map(harmless));
    }
    // The next line is somebody else's.
    if shown.contains('\u{1b}') { shown + "\u{1b}[0m" } else { shown }
}

/// What would break a line, drive the terminal or turn the direction of text is shown as spaces.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|letter| if is_shown(letter) { letter } else { ' ' }).collect()
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    #[test]
    fn what_others_wrote_drives_no_terminal() {
        for (text, expected) in [
            ("a\tb\n", "a\tb\n"),
            ("\u{1b}[2Ja\u{9b}31m\r", " [2Ja 31m "),
            ("gpj\u{202e}exe", "gpj exe"),
            ("\u{e4}\u{1f600}", "\u{e4}\u{1f600}"),
        ] {
            let mut screen = Screen(Vec::new());
            screen.write_str(text).unwrap();
            assert_eq!(String::from_utf8(screen.0).unwrap(), expected, "{text:?}");
        }
    }

    #[test]
    fn a_log_keeps_its_colours_alone() {
        for (line, expected) in [
            ("a\tplain\rone", "a\tplain one"),
            ("\u{1b}[1;31mred\u{1b}[0m", "\u{1b}[1;31mred\u{1b}[0m\u{1b}[0m"),
            ("\u{1b}[2J\u{1b}]0;title\u{7}\u{1b}", " [2J ]0;title  "),
        ] {
            assert_eq!(with_colours_alone(line), expected, "{line:?}");
        }
    }
}
