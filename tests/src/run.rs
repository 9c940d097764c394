//! Runs a program to completion and checks its output.

use std::io::Write;
use std::process::{Child, Command, Stdio};

/// A finished program's exit code and output.
#[derive(Debug, PartialEq, Eq)]
pub struct Run {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Run {
    /// Runs a command to completion with `input` on standard input. The notices that `coffer`
    /// prints about slow responses are removed, since any response may be slow on a busy machine or
    /// during an election.
    pub fn execute(command: &mut Command, input: &[u8]) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program should start");
        let mut stdin = child.stdin.take().expect("standard input is a pipe");
        // A program that ignores its input may already have exited.
        stdin.write_all(input).ok();
        drop(stdin);
        Self::wait_for_child(child)
    }

    /// Like `execute`, for a program that is already running.
    pub fn wait_for_child(child: Child) -> Self {
        let output = child.wait_with_output().expect("the program should be waitable");
        let to_string = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let stdout = to_string(output.stdout);
        let stderr = strip_notices(&to_string(output.stderr));
        Self { code: output.status.code(), stdout, stderr }
    }

    /// Asserts that the program succeeded with nothing on standard error, and returns its standard
    /// output.
    #[track_caller]
    pub fn assert_ok(self) -> String {
        assert_eq!((self.code, self.stderr.as_str()), (Some(0), ""), "{self:?}");
        self.stdout
    }

    /// Like `assert_ok`, but trims trailing whitespace.
    #[track_caller]
    pub fn assert_ok_trimmed(self) -> String {
        self.assert_ok().trim_end().to_owned()
    }

    /// Asserts that the program exited with 0, ignoring any progress output.
    #[track_caller]
    pub fn assert_success(self) {
        assert_eq!(self.code, Some(0), "{self:?}");
    }

    /// Asserts that the program failed with exactly this error line and printed no result.
    #[track_caller]
    pub fn assert_refused(self, text: &str) {
        let expected = Self { code: Some(1), stdout: String::new(), stderr: format!("{text}\n") };
        assert_eq!(self, expected);
    }
}

/// Removes the notices that only a slow machine prints, and the one that follows every `secret rm`.
fn strip_notices(stderr: &str) -> String {
    let prefixes = [
        "waiting for the managers to elect a leader",
        "waiting for the daemon to respond\n",
        "in progress on ",
        "You can undo this for ",
    ];
    let is_notice = |line: &str| prefixes.iter().any(|prefix| line.starts_with(prefix));
    stderr.split_inclusive('\n').filter(|line| !is_notice(line)).collect()
}
