//! Fills the temporary cluster with sample data, so that the console has something to show.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::sleep;

use crate::commands::dev::dev_dir::DevDir;
use crate::host::Host;
use crate::limits::POLL_EVERY;

/// The running script. It is killed on drop, so that it cannot write to a removed directory.
struct Script(Child);

/// Runs the sample script. It gets its own home directory and environment, so that it never uses or
/// changes the user's contexts.
pub(super) async fn add(host: &Host, dev_dir: &DevDir) -> io::Result<()> {
    let home = dev_dir.root().join("samples");
    fs::create_dir(&home)?;
    let log = home.join("log");

    // Let the kernel choose a free port for the API, and release it at once.
    let api_addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;

    let mut shell = Command::new("/bin/sh");
    // The script gets this program as `$0`, the socket as `$1` and the API's address as `$2`.
    shell.args(["-c", include_str!("samples.sh")]).arg(std::env::current_exe()?);
    shell.args([host.to_string(), api_addr.to_string()]);
    // In a process group of its own, the script can be killed together with its children.
    shell.current_dir(&home).process_group(0);
    shell.env_clear().env("HOME", &home).envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create_new(&log)?);

    // Poll instead of blocking, so that an interrupt can drop this future and kill the script.
    let mut script = Script(shell.spawn()?);
    let status = loop {
        match script.0.try_wait()? {
            Some(status) => break status,
            None => sleep(POLL_EVERY).await,
        }
    };

    let errors = fs::read_to_string(log)?;
    fs::remove_dir_all(home)?;
    if status.success() {
        return Ok(());
    }

    // The script stops at its first error, so its last line explains the failure.
    let reason = errors.lines().last().map_or_else(|| status.to_string(), str::to_owned);
    Err(io::Error::other(reason))
}

impl Drop for Script {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            kill_process_group(Pid::from_child(&self.0), Signal::KILL).ok();
            self.0.wait().ok();
        }
    }
}
