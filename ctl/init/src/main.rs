//! `coffer-init -- COMMAND`: runs a command with the variables of the volume at `/run/secrets`.
//!
//! A Swarm service cannot choose a runtime, so it mounts this program in place of Docker's init. It
//! runs in any image, so it is linked statically and has no dependencies.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::{env, fs};

const VOLUME: &str = "/run/secrets";
/// The same as `environment::INDEX_FILE` in the core.
const INDEX_FILE: &str = ".coffer-variables";
const ATTEMPTS: usize = 10;

fn main() -> ExitCode {
    let error = match command() {
        Ok(mut command) => {
            let error = command.exec();
            format!("cannot run {}: {error}", command.get_program().display())
        }
        Err(error) => error,
    };
    writeln!(io::stderr(), "coffer-init: {error}").ok();
    ExitCode::FAILURE
}

fn command() -> Result<Command, String> {
    let mut args = env::args_os().skip(1).skip_while(|word| word == "--");
    let mut command = Command::new(args.next().ok_or("usage: coffer-init -- COMMAND [ARG...]")?);
    command.args(args);
    command.envs(read_variables()?);
    Ok(command)
}

/// Reads all values from the same revision of the volume.
fn read_variables() -> Result<Vec<(String, String)>, String> {
    let current_revision = || Path::new(VOLUME).join("..data").canonicalize().ok();
    for _ in 0..ATTEMPTS {
        let revision = current_revision();
        let variables = read_revision(revision.as_deref().unwrap_or_else(|| Path::new(VOLUME)));
        // The files of a revision are removed once the next one is current.
        if current_revision() == revision {
            return variables;
        }
    }
    Err(format!("the volume at {VOLUME} keeps changing"))
}

fn read_revision(dir: &Path) -> Result<Vec<(String, String)>, String> {
    let index = fs::read_to_string(dir.join(INDEX_FILE)).map_err(|_| {
        format!("mount a volume at {VOLUME} that was created with 'coffer volume create --env'")
    })?;
    let read = |(name, path): (&str, &str)| match fs::read_to_string(dir.join(path)) {
        Ok(value) => Ok((name.to_owned(), value)),
        Err(error) => Err(format!("cannot read the variable {name}: {error}")),
    };
    index.lines().filter_map(|line| line.split_once('=')).map(read).collect()
}
