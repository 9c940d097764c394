//! `coffer dev`: runs a demo on a temporary cluster, and removes the cluster afterward.

mod daemon;
mod demo;
mod dev_dir;
mod samples;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use coffer_core::words::quoted;

use crate::args::DevArgs;
use crate::client::CallError;
use crate::commands::console::Console;
use crate::exit::Failure;
use crate::host::{Host, HostError};
use crate::out;
use crate::platform::{LinuxOnly, require_linux};
use crate::signals::Signals;
use daemon::Daemon;
use dev_dir::DevDir;

/// An error from `coffer dev`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    #[error(
        "cannot find cofferd next to coffer or in PATH; build it with 'cargo build' in the source tree, or add its directory to PATH"
    )]
    NoDaemon,
    #[error("cannot create a temporary directory in {}: {reason}", .parent.display())]
    CreateDir { parent: PathBuf, reason: String },
    #[error("cannot start {}: {reason}", .binary.display())]
    Start { binary: PathBuf, reason: String },
    #[error("cofferd exited unexpectedly ({status}); its last output was:\n{last_lines}")]
    Died { status: String, last_lines: String },
    #[error(
        "cofferd did not respond within {secs} seconds: {reason}; its last output was:\n{last_lines}"
    )]
    NotReady { secs: u64, reason: String, last_lines: String },
    #[error("cofferd could not be stopped: {0}")]
    Stop(String),
    #[error(
        "the last command did not do what the demo expects; 'coffer doctor' checks this machine"
    )]
    Step,
    #[error("cannot remove {}: {reason}; delete it manually", .directory.display())]
    Cleanup { directory: PathBuf, reason: String },
    #[error(
        "the temporary directory's path is too long for a socket: {0}; set XDG_RUNTIME_DIR to a shorter one"
    )]
    Socket(HostError),
}

/// Runs the demo and always cleans up afterward.
pub(crate) async fn run(args: &DevArgs) -> Result<(), Failure> {
    require_linux(LinuxOnly::Dev)?;
    let mut signals = Signals::listen().map_err(Failure::startup)?;
    let binary = daemon::find().ok_or(DevError::NoDaemon)?;

    let dev_dir = DevDir::create()?;
    let socket = format!("unix://{}", dev_dir.socket().display());
    let host = Host::parse(&socket).map_err(DevError::Socket)?;

    // The device may exist even if this user cannot use it, so try to open it.
    let has_fuse = File::options().read(true).write(true).open("/dev/fuse").is_ok();
    let mut daemon = Daemon::start(&binary, &dev_dir, has_fuse)?;
    let root = dev_dir.root().display();
    out::line(format_args!("Starting a temporary single-node cluster in {root}"))?;

    let outcome = tokio::select! {
        // Ctrl-C also ends the command that is running, which must not count as a failure.
        biased;
        () = signals.next() => Ok(()),
        outcome = run_demo(args, &host, &dev_dir, &mut daemon, has_fuse) => outcome,
    };

    // Do all of the cleanup before reporting the first error.
    let stopped = daemon.stop().await;
    let removed = dev_dir.remove();
    outcome?;
    stopped?;
    removed?;

    Ok(out::line("\nStopped. The temporary cluster has been removed.")?)
}

/// Runs the demo and then, unless `--exit` was passed, serves the console.
async fn run_demo(
    args: &DevArgs,
    host: &Host,
    dev_dir: &DevDir,
    daemon: &mut Daemon,
    has_fuse: bool,
) -> Result<(), Failure> {
    daemon.wait_until_ready(host).await?;
    tokio::select! {
        outcome = demo::run(host, dev_dir.root(), has_fuse) => outcome?,
        died = daemon.wait_for_exit() => return Err(died.into()),
    }
    if args.exit {
        return Ok(());
    }
    out::line(next_steps(host))?;
    tokio::select! {
        served = serve_console(host, dev_dir) => served,
        died = daemon.wait_for_exit() => Err(died.into()),
    }
}

async fn serve_console(host: &Host, dev_dir: &DevDir) -> Result<(), Failure> {
    out::line("Adding sample data for the web console...")?;
    if let Err(error) = samples::add(host, dev_dir).await {
        out::error_line(format_args!("Warning: some sample data is missing: {error}"));
    }
    let console = Console::bind(host, 0).await?;
    out::line(format_args!(
        "Open this link, choose the secret db-password, and rotate it with a canary:\n\n{}\n\nThe link works once, within 60 seconds. Press Enter for a new one.",
        console.link()
    ))?;
    console.serve().await
}

fn next_steps(host: &Host) -> String {
    let path = match path_to_add() {
        Some(dir) => format!("  export PATH={}:$PATH\n", quoted(&dir)),
        None => String::new(),
    };
    format!(
        "\nThe cluster stays up until Ctrl-C. To explore it from a second terminal:\n\n{path}  export COFFER_HOST={}\n  coffer service ps first-service\n  coffer secret inspect first-secret       (shows everything but the value)\n  coffer secret versions first-secret\n  coffer secret rollback first-secret      (restores the first value)\n  coffer secret rm first-secret            (fails, because a service uses it)\n",
        quoted(host.to_string())
    )
}

/// Returns this executable's directory, unless it is already in `PATH`.
fn path_to_add() -> Option<String> {
    let dir = std::env::current_exe().ok()?.parent()?.to_owned();
    let is_listed = |path| std::env::split_paths(&path).any(|path_dir: PathBuf| path_dir == dir);
    if std::env::var_os("PATH").is_some_and(is_listed) {
        None
    } else {
        dir.to_str().map(str::to_owned)
    }
}

impl DevError {
    fn dev_dir(parent: &Path, error: &io::Error) -> Self {
        Self::CreateDir { parent: parent.to_owned(), reason: crate::human::os_error(error) }
    }

    fn not_ready(secs: u64, error: Option<CallError>, last_lines: String) -> Self {
        let reason = match error {
            Some(error) => error.to_string(),
            None => "there is no socket".to_owned(),
        };
        Self::NotReady { secs, reason, last_lines }
    }
}
