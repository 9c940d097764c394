//! The `coffer dev` demo. It runs each command as it is printed, and shows the real output.

use std::io;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::commands::dev::DevError;
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::POLL_EVERY;
use crate::out;

/// How long a command is repeated while its output is not there yet.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(30);

const NO_FUSE: &str =
    "\n/dev/fuse is unavailable, so the programs got files in memory. Those rotate in
the same way, but their opens are not recorded.";

enum Step {
    Say(&'static str),
    Run(&'static str),
    /// A command that must exit with 1.
    Fail(&'static str),
    /// A command that is repeated until its output has a text this many times.
    Await(&'static str, &'static str, usize),
}

use Step::{Await, Fail, Run, Say};

const STEPS: &[Step] = &[
    Say("1. Create a cluster and a secret, and start a program that reads it."),
    Run("coffer cluster init >/dev/null"),
    Run("printf 'hello from coffer' | coffer secret create first-secret -"),
    Run(r#"coffer service create -d --name first-service --secret first-secret -- sh -c '
    while sleep 0.2; do new=$(cat /run/secrets/first-secret)
      [ "$new" = "$old" ] || echo "$new"; old=$new; done'"#),
    Await("coffer service logs --no-task-ids first-service", "hello", 1),
    //
    Say("2. Rotate the secret. The program gets the new value, without a restart."),
    Run("printf 'hello again' | coffer secret rotate first-secret -"),
    Await("coffer service logs --no-task-ids first-service", "hello", 2),
    //
    Say("3. A certificate is renewed in the same way, and its program gets a signal."),
    Run(r#"coffer service create -d --name web --cert web,signal=HUP -- sh -c '
    load() { echo "loaded $(sha256sum </run/secrets/web/cert.pem | cut -c-12)"; }
    trap load HUP; load; while :; do sleep 1000 & wait; done'"#),
    Await("coffer service logs --no-task-ids web", "loaded", 1),
    Run("coffer cert renew web >/dev/null"),
    Await("coffer service logs --no-task-ids web", "loaded", 2),
    //
    Say("4. Start three replicas of an app that checks its password when it starts."),
    Run("printf right | coffer secret create password -"),
    Run(r"coffer service create -d --name api --replicas 3 --restart-delay 2s \
    --secret password --secret-update restart -- sh -c '
    grep -q right /run/secrets/password && echo serving && exec sleep 100d'"),
    Await("coffer service logs --no-task-ids api", "serving", 3),
    //
    Say("5. Rotate to a wrong value. It reaches one replica, and Coffer stops there."),
    Fail("printf wrong | coffer secret rotate --wait password -"),
    Await("coffer service ls --format '{{.Name}} {{.Replicas}}' -f name=api", "2/3", 1),
    //
    Say("6. Two replicas kept serving. Run the rollback to repair the third."),
    Run("coffer secret rollback --wait --to 1 password"),
    Await("coffer service ls --format '{{.Name}} {{.Replicas}}' -f name=api", "3/3", 1),
    //
    Say("7. See who has which version, and who opened which."),
    Run("coffer secret versions password"),
    Run("coffer audit reads password"),
];

/// Runs the demo. The commands get `home` as their home, so that they use none of the user's
/// contexts.
pub(super) async fn run(host: &Host, home: &Path, has_fuse: bool) -> Result<(), Failure> {
    for step in STEPS {
        match *step {
            Say(text) => out::line(format_args!("\n{text}"))?,
            Run(command) => show(host, home, command, 0, |_| true).await?,
            Fail(command) => show(host, home, command, 1, |_| true).await?,
            Await(command, text, count) => {
                show(host, home, command, 0, |output| output.matches(text).count() >= count)
                    .await?;
            }
        }
    }

    if !has_fuse {
        out::line(NO_FUSE)?;
    }
    Ok(())
}

/// Prints a command, repeats it until its output `is_complete`, and prints that output.
async fn show(
    host: &Host,
    home: &Path,
    command: &str,
    expected_code: i32,
    is_complete: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    out::line(format_args!("$ {command}"))?;

    let deadline = Instant::now() + OUTPUT_TIMEOUT;
    loop {
        let output = execute(host, home, command).await.map_err(Failure::startup)?;
        let text = String::from_utf8_lossy(&output.stdout);
        if !is_complete(&text) && Instant::now() < deadline {
            sleep(POLL_EVERY).await;
            continue;
        }

        text.lines().try_for_each(|line| out::line(format_args!("  {}", line.trim_end())))?;
        let is_as_expected = is_complete(&text) && output.status.code() == Some(expected_code);
        return if is_as_expected { Ok(()) } else { Err(DevError::Step.into()) };
    }
}

/// Runs a line in a shell, with its standard error redirected to its standard output.
async fn execute(host: &Host, home: &Path, line: &str) -> io::Result<Output> {
    let script = format!("exec 2>&1; program=$0; coffer() {{ \"$program\" \"$@\"; }}; {line}");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &script]).arg(std::env::current_exe()?).stdin(Stdio::null());
    shell.env_clear().env("HOME", home).env("COFFER_HOST", host.to_string());

    spawn_blocking(move || shell.output()).await?
}
