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
    let no_volume = |_| {
        format!("mount a volume at {VOLUME} that was created with 'coffer volume create --env'")
    };
    // Resolve the link once, so that all values belong to the same change.
    let revision = Path::new(VOLUME).join("..data").canonicalize().map_err(no_volume)?;
    let index = fs::read_to_string(revision.join(INDEX_FILE)).map_err(no_volume)?;
    for (name, path) in index.lines().filter_map(|line| line.split_once('=')) {
        let value = fs::read_to_string(revision.join(path));
        command
            .env(name, value.map_err(|error| format!("cannot read the variable {name}: {error}"))?);
    }
    Ok(command)
}
