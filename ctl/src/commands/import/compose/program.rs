//! Runs Docker Compose, which alone knows what a project's files mean.

use std::ffi::OsString;
use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;
use zeroize::Zeroizing;

use crate::exit::Failure;
use crate::platform;

type Version = [u32; 3];

/// Older versions cannot read an env file that has a NUL byte.
const VERSION_MIN: Version = [2, 29, 0];
/// These versions pass `.env` to the builder as its environment, which cannot have a NUL byte.
const CANNOT_BUILD: std::ops::Range<Version> = [2, 38, 0]..[2, 39, 3];
/// The first version in which `--no-env-resolution` works.
const LISTS_ENV_FILES: Version = [2, 40, 3];

/// The variables that find Docker and Compose themselves.
const INHERITED: [&str; 6] =
    ["PATH", "HOME", "PWD", "DOCKER_HOST", "DOCKER_CONFIG", "DOCKER_CONTEXT"];

pub(super) struct Compose {
    /// `docker compose`, or `docker-compose`.
    pub command: &'static str,
    version: Version,
    /// The variables that Compose must take from the env files, even if this shell has them too.
    hidden: Vec<String>,
}

/// The arguments of one run, and the files in memory that they name.
#[derive(Default)]
pub(super) struct Invocation {
    args: Vec<OsString>,
    files: Vec<File>,
}

impl Compose {
    /// Finds Compose as a plugin or as a program of its own, and checks that it is recent enough.
    pub(super) fn find() -> Result<Self, Failure> {
        // Podman can stand in for Docker's client, or for its engine.
        if is_podman("docker --version")
            || is_podman("docker version --format {{.Server.Components}}")
        {
            let text = "this engine is Podman, which cannot fill in placeholders: \
                        this command needs Docker Engine";
            return Err(Failure::new(text));
        }

        let minimum = VERSION_MIN.map(|number| number.to_string()).join(".");
        let advice = format!("install version {minimum} or newer");
        for command in ["docker compose", "docker-compose"] {
            let Some(text) = run(&format!("{command} version --short")) else { continue };

            // A build without a version number is assumed to be recent.
            let version = parse_version(&text).unwrap_or([u32::MAX; 3]);
            if version < VERSION_MIN {
                let found = text.trim();
                return Err(Failure::new(format!("Docker Compose {found} is too old: {advice}")));
            }
            return Ok(Self { command, version, hidden: Vec::new() });
        }
        Err(Failure::new(format!("cannot run 'docker compose': {advice}")))
    }

    pub(super) fn hide(&mut self, name: &str) {
        if !INHERITED.contains(&name) {
            self.hidden.push(name.to_owned());
        }
    }

    pub(super) fn lists_env_files(&self) -> bool {
        self.version >= LISTS_ENV_FILES
    }

    pub(super) fn require_builds(&self) -> Result<(), Failure> {
        if !CANNOT_BUILD.contains(&self.version) {
            return Ok(());
        }
        Err(Failure::new(
            "this version of Docker Compose could not build the app's images afterward: install version 2.39.3 or newer",
        ))
    }

    /// Returns the output of `docker compose config` for all profiles, or `None` if that fails. Its
    /// error is dropped, because it may quote a value.
    pub(super) fn config(&self, invocation: Invocation, flags: &[&str]) -> Option<Value> {
        let mut command = command(self.command);
        for name in &self.hidden {
            command.env_remove(name);
        }
        command.args(&invocation.args).args(["--profile", "*", "config", "--format", "json"]);

        let output = command.args(flags).output().ok().filter(|output| output.status.success())?;
        serde_json::from_slice(&Zeroizing::new(output.stdout)).ok()
    }
}

impl Invocation {
    pub(super) fn flag(&mut self, name: &str, value: impl Into<OsString>) {
        self.args.extend([name.into(), value.into()]);
    }

    /// Returns a path at which Compose can read a text. It is not on any disk.
    pub(super) fn memory_file(&mut self, text: &str) -> Result<PathBuf, Failure> {
        let mut file = platform::inherited_memory_file().map_err(Failure::startup)?;
        file.write_all(text.as_bytes()).map_err(Failure::startup)?;

        let path = format!("/dev/fd/{}", file.as_raw_fd());
        self.files.push(file);
        Ok(path.into())
    }

    pub(super) fn flag_with_text(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let path = self.memory_file(text)?;
        self.flag(name, path);
        Ok(())
    }
}

fn command(line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).stdin(Stdio::null());
    command
}

fn run(line: &str) -> Option<String> {
    let output = command(line).output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}

/// Returns whether a command's output mentions Podman.
fn is_podman(line: &str) -> bool {
    run(line).is_some_and(|output| output.to_lowercase().contains("podman"))
}

/// Parses a version such as `v2.26.1-4`.
fn parse_version(text: &str) -> Option<Version> {
    let mut numbers = text.trim_start_matches('v').split(|c: char| !c.is_ascii_digit());
    let [major, minor, patch] = [(); 3].map(|()| numbers.next()?.parse().ok());
    Some([major?, minor?, patch?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_distributions_are_parsed() {
        assert_eq!(parse_version("v2.26.1-4\n"), Some([2, 26, 1]));
        assert_eq!(parse_version("2.40.3+ds1-0ubuntu1\n"), Some([2, 40, 3]));
        assert_eq!(parse_version("dev\n"), None);
    }
}
