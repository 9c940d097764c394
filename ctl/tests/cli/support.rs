//! Helpers for running `coffer` and creating temporary directories.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The exit code and output of a command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Returns a `coffer` command with a clean environment.
pub(crate) fn coffer() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_coffer"));
    command.env_remove("COFFER_HOST").env_remove("XDG_RUNTIME_DIR");
    // Keep tests away from the developer's own contexts.
    command.env_remove("COFFER_CONTEXT").env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// Runs `command` to completion with `input` on standard input.
pub(crate) fn run(mut command: Command, input: &[u8]) -> Run {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("spawn the command");
    let mut stdin = child.stdin.take().expect("standard input is a pipe");
    // Ignore write errors, since a command that does not read its input may have exited already.
    stdin.write_all(input).ok();
    drop(stdin);
    let output = child.wait_with_output().expect("wait for the command");
    let to_text = |bytes| String::from_utf8(bytes).expect("the output should be UTF-8");
    Run {
        code: output.status.code(),
        stdout: to_text(output.stdout),
        stderr: to_text(output.stderr),
    }
}

/// Runs `coffer -H unix://SOCKET ARGS`.
pub(crate) fn run_at(socket: &Path, args: &[&str], input: &[u8]) -> Run {
    let mut command = coffer();
    command.arg("-H").arg(format!("unix://{}", socket.display())).args(args);
    run(command, input)
}

/// Copies an executable using a separate process. If this process opened the file for writing, a
/// child spawned by another test could inherit the descriptor, and executing the file would then
/// fail with `ETXTBSY`.
pub(crate) fn install(from: &Path, to: &Path) {
    let status = Command::new("install").arg("-m").arg("755").arg(from).arg(to).status();
    assert!(status.expect("run install").success(), "cannot copy {}", from.display());
}

/// A temporary directory that is removed recursively on drop.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("coffer-cli-{}-{count}", std::process::id()));
        std::fs::create_dir(&path).expect("create the directory");
        Self(path)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Writes a file and returns its path.
    pub(crate) fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.path(name);
        std::fs::write(&path, content).expect("write the file");
        path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).ok();
    }
}
