//! All writes to standard output and standard error. This module handles closed pipes, and keeps
//! untrusted text from controlling the terminal. Output to files and pipes is not filtered.

use std::fmt::{self, Display};
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd as _;
use std::thread;

use coffer_pki::client::is_printable;
use console::Term;
use rustix::event::{PollFd, PollFlags};
use serde::Serialize;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use crate::page::{Page, Tone};
use crate::progress;

/// Large enough that the buffer never grows, which would leave a copy of a token in freed memory.
const JSON_BUFFER_BYTES: usize = 4_096;

/// Writes one line to standard output.
pub(crate) fn line(text: impl Display) -> io::Result<()> {
    write(&mut io::stdout(), format_args!("{text}\n"))
}

/// Writes a small value as one line of JSON. The buffer is wiped, so the value may contain a token.
pub(crate) fn json(value: &impl Serialize) -> io::Result<()> {
    let mut buffer = Zeroizing::new(Vec::with_capacity(JSON_BUFFER_BYTES));
    serde_json::to_writer(&mut *buffer, value)?;
    line(String::from_utf8_lossy(&buffer))
}

/// Writes one line of output from a command that changes the cluster. A closed pipe is ignored,
/// because exiting at that point would silently leave the change half done.
pub(crate) fn progress(text: impl Display) -> io::Result<()> {
    match line(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Runs a read-only command until it finishes or the reader of standard output goes away. Without
/// this, a command that follows an idle stream would not notice the closed pipe until its next
/// write.
pub(crate) async fn until_stdout_closes<E>(
    command: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    tokio::select! {
        // Print the available output before checking for a closed pipe.
        biased;
        result = command => result,
        () = stdout_closed() => Ok(()),
    }
}

/// Completes when the reader of standard output closes it. Never completes for a file.
async fn stdout_closed() {
    let (sender, closed) = oneshot::channel();
    // Poll from a separate thread. The async runtime would need to make the pipe non-blocking,
    // which would affect other processes that share it.
    thread::spawn(move || {
        let stdout = io::stdout();
        // `poll` reports a hangup even if no events are requested.
        let mut poll_fds = [PollFd::new(&stdout, PollFlags::empty())];
        let is_ready = rustix::event::poll(&mut poll_fds, None).is_ok();
        // macOS cannot poll some devices, and reports them as invalid although they are open.
        if is_ready && !poll_fds[0].revents().contains(PollFlags::NVAL) {
            sender.send(()).ok();
        }
    });
    if closed.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Writes text to standard output without adding a newline.
pub(crate) fn text(text: impl Display) -> io::Result<()> {
    let mut stdout = io::stdout();
    write(&mut stdout, text)?;
    stdout.flush()
}

/// Writes a page without filtering it. `Page` has already removed control characters from its text.
pub(crate) fn page(writer: &mut impl Write, page: &Page) -> io::Result<()> {
    progress::suspend(|| writer.write_all(page.as_str().as_bytes()))
}

/// Writes an error message to standard error. On a terminal, its first line is red.
pub(crate) fn failure(text: &str) {
    let mut headline = Page::for_stream(&Term::stderr());
    if headline.width().is_none() {
        return error_line(text);
    }
    let mut lines = text.lines();
    headline.line(Tone::Bad, lines.next().unwrap_or_default());
    page(&mut io::stderr(), &headline).ok();
    lines.for_each(error_line);
}

/// Returns standard output without the standard library's buffer, which is never wiped. Control
/// characters are not filtered, so do not use it for a terminal.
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
    raw_line(to_stderr, prefix, keep_only_colors(&String::from_utf8_lossy(bytes)).as_bytes())
}

/// Writes unfiltered bytes and a newline to standard output or standard error.
pub(crate) fn raw_line(to_stderr: bool, prefix: &str, bytes: &[u8]) -> io::Result<()> {
    let line = [prefix.as_bytes(), bytes, b"\n"].concat();
    if to_stderr {
        io::stderr().lock().write_all(&line)
    } else {
        io::stdout().lock().write_all(&line)
    }
}

/// Writes one line to standard error. A failure is ignored, since it cannot be reported.
pub(crate) fn error_line(text: impl Display) {
    write(&mut io::stderr(), format_args!("{text}\n")).ok();
}

/// Writes a label and its text to standard error. On a terminal, the text wraps.
pub(crate) fn notice(label: &str, text: &str) {
    let mut notice = Page::for_stream(&Term::stderr());
    notice.entry(Tone::Plain, label, text);
    page(&mut io::stderr(), &notice).ok();
}

/// Writes a prompt to standard error, without a newline.
pub(crate) fn prompt(text: &str) {
    let mut stderr = io::stderr();
    write(&mut stderr, text).and_then(|()| stderr.flush()).ok();
}

/// Writes text, replacing control characters if `writer` is a terminal. The caller must not hold
/// the stream's lock: the progress display's thread takes its own lock and then the stream's, so
/// that could deadlock.
fn write(writer: &mut (impl Write + IsTerminal), text: impl Display) -> io::Result<()> {
    if writer.is_terminal() {
        let print = || fmt::write(&mut SanitizingWriter(writer), format_args!("{text}"));
        return progress::suspend(print).map_err(io::Error::other);
    }
    write!(writer, "{text}")
}

/// A terminal writer that replaces control and text-direction characters with spaces.
struct SanitizingWriter<W>(W);

fn is_harmless(c: char) -> bool {
    is_printable(c) || matches!(c, '\n' | '\t')
}

impl<W: Write> fmt::Write for SanitizingWriter<W> {
    /// Writes the text without copying it, because it may be a secret key and a copy would not be
    /// wiped.
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let is_hidden = |c| !is_harmless(c);
        let write_part = |part: &str| {
            let visible = part.trim_end_matches(is_hidden);
            self.0.write_all(visible.as_bytes())?;
            if visible.len() < part.len() { self.0.write_all(b" ") } else { Ok(()) }
        };
        text.split_inclusive(is_hidden).try_for_each(write_part).map_err(|_: io::Error| fmt::Error)
    }
}

/// Removes a line's control sequences, except those that set colors.
fn keep_only_colors(line: &str) -> String {
    let sanitize = |c| if is_harmless(c) { c } else { ' ' };
    let mut parts = line.split('\u{1b}');
    let mut output: String = parts.next().unwrap_or_default().chars().map(sanitize).collect();
    for part in parts {
        let is_parameter = |c: char| c.is_ascii_digit() || c == ';';
        let code = part.strip_prefix('[').map(|rest| rest.trim_start_matches(is_parameter));
        let is_color = code.is_some_and(|rest| rest.starts_with('m'));
        output.push(if is_color { '\u{1b}' } else { ' ' });
        output.extend(part.chars().map(sanitize));
    }
    // Reset the colors, since the next line may come from another task.
    if output.contains('\u{1b}') { output + "\u{1b}[0m" } else { output }
}

/// Replaces line breaks, control characters and text-direction characters with spaces.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if is_printable(c) { c } else { ' ' }).collect()
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    #[test]
    fn untrusted_text_cannot_control_the_terminal() {
        for (text, expected) in [
            ("a\tb\n", "a\tb\n"),
            ("\u{1b}[2Ja\u{9b}31m\r", " [2Ja 31m "),
            ("gpj\u{202e}exe", "gpj exe"),
            ("\u{e4}\u{1f600}", "\u{e4}\u{1f600}"),
        ] {
            let mut screen = SanitizingWriter(Vec::new());
            screen.write_str(text).unwrap();
            assert_eq!(String::from_utf8(screen.0).unwrap(), expected, "{text:?}");
        }
    }

    #[test]
    fn logs_keep_only_color_sequences() {
        for (line, expected) in [
            ("a\tplain\rone", "a\tplain one"),
            ("\u{1b}[1;31mred\u{1b}[0m", "\u{1b}[1;31mred\u{1b}[0m\u{1b}[0m"),
            ("\u{1b}[2J\u{1b}]0;title\u{7}\u{1b}", " [2J ]0;title  "),
        ] {
            assert_eq!(keep_only_colors(line), expected, "{line:?}");
        }
    }
}
