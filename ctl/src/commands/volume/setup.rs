//! `coffer volume setup-docker`: registers the container runtime with this host's engine.
//!
//! The engine needs a container's runtime even to stop it. So it is given a script beside its own
//! settings, which stays when Coffer is uninstalled.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use coffer_core::environment::{RUNTIME, SOCKET};
use coffer_core::words::quoted;
use coffer_http::unix::{LocalError, UnixClient};
use coffer_shared::private_file::WriteError;
use hyper::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Map, Value, json};
use tokio::time::{sleep, timeout};

use crate::args::SetupDockerArgs;
use crate::commands::secret::confirm;
use crate::environment::lookup_env;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::out;

/// The first argument with which `coffer` acts as the runtime.
pub(crate) const RUNTIME_COMMAND: &str = "oci-runtime";
pub(crate) const DRIVER_HINT: &str = "add COFFERD_VOLUMES=1 to /etc/default/coffer, and run 'systemctl restart coffer' (with autolock, a manager then needs its unlock key)";
const EARLIER_ENTRY_WARNING: &str =
    "stop the containers that use the earlier entry first, or Docker may lose track of them";
const SCRIPT: &str = "coffer-runtime";
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The engine's settings as they are now.
struct Setup {
    /// The real path of the settings file.
    path: PathBuf,
    settings: Value,
    script_path: PathBuf,
    /// The program that the running engine uses as the runtime.
    registered: Option<PathBuf>,
}

/// Gets a resource from the engine that Compose would use.
pub(crate) async fn ask_engine(path: &str) -> Result<Value, LocalError> {
    let host = lookup_env("DOCKER_HOST").unwrap_or_default();
    let socket = host.strip_prefix("unix://").unwrap_or("/var/run/docker.sock");
    UnixClient::at(socket.into()).call(Method::GET, path, None).await
}

/// Returns the program that the running engine has registered as the runtime.
pub(crate) async fn registered_program() -> Result<Option<PathBuf>, LocalError> {
    Ok(ask_engine("/info").await?["Runtimes"][RUNTIME]["path"].as_str().map(PathBuf::from))
}

pub(crate) async fn run(host: &Host, args: &SetupDockerArgs) -> Result<(), Failure> {
    let config_file = std::path::absolute(&args.engine.config_file).map_err(Failure::startup)?;
    let script_path = config_file.with_file_name(SCRIPT);
    let path = config_file.canonicalize().unwrap_or(config_file);
    let settings = read_settings(&path)?;
    if args.setup.remove && settings["default-runtime"] == RUNTIME {
        return Err(Failure::new(format_args!(
            "Docker would not start without its default runtime: first remove \"default-runtime\" from {}",
            path.display()
        )));
    }

    let registered = registered_program().await.map_err(|error| {
        Failure::from(error).with_note("Start Docker, and run this command as root.")
    })?;

    let setup = Setup { path, settings, script_path, registered };
    if args.setup.remove { remove(host, args, setup).await } else { add(host, args, setup).await }
}

/// Takes the runtime away from the engine, if its file or its running process has it.
async fn remove(host: &Host, args: &SetupDockerArgs, setup: Setup) -> Result<(), Failure> {
    let Setup { path, settings, script_path, registered } = setup;
    if registered.is_some() || !settings["runtimes"][RUNTIME].is_null() {
        out::line(format_args!(
            "This removes \"{RUNTIME}\" from \"runtimes\" in {}.\nContainers that use it keep running, but cannot start again: see 'coffer export compose'.\nThey need {} until they are removed, so that file stays.",
            path.display(),
            script_path.display()
        ))?;
        if args.setup.dry_run {
            return Ok(());
        }
        change_engine(host, args, &path, settings, None).await?;
    }
    Ok(out::line(format_args!("Docker does not have the runtime {RUNTIME}."))?)
}

/// Gives the engine the runtime, unless its file, its process and the script are all up to date.
async fn add(host: &Host, args: &SetupDockerArgs, setup: Setup) -> Result<(), Failure> {
    let Setup { path, settings, script_path, registered } = setup;
    let program = std::env::current_exe().map_err(Failure::startup)?;
    let run_dir = host.path().parent().unwrap_or_else(|| Path::new("/"));
    warn_if_replaceable(&program, &script_path);

    let script = script(&program, run_dir);
    let entry = json!({ "path": script_path });
    let is_current = settings["runtimes"][RUNTIME] == entry
        && registered.as_ref() == Some(&script_path)
        && fs::read_to_string(&script_path).is_ok_and(|text| text == script);
    if !is_current {
        out::line(format_args!(
            "This writes a short script that runs {}, and adds it to \"runtimes\" in {}:
  \"{RUNTIME}\": {entry}
The engine then reloads its settings. Its default runtime stays, and no container restarts.",
            program.display(),
            path.display()
        ))?;

        // The new entry has no `runtimeArgs`, so it replaces one that ran a different command line.
        if !settings["runtimes"][RUNTIME]["runtimeArgs"].is_null() {
            out::notice("warning: ", EARLIER_ENTRY_WARNING);
        }
        if args.setup.dry_run {
            return Ok(());
        }
        change_engine(host, args, &path, settings, Some((&script_path, &script))).await?;
    }

    out::line(format_args!("Docker has the runtime {RUNTIME}."))?;
    if !run_dir.join(SOCKET).exists() {
        let text = format!("cofferd does not serve volumes to Docker yet: {DRIVER_HINT}");
        out::notice("warning: ", &text);
    }
    Ok(())
}

fn warn_if_replaceable(program: &Path, script_path: &Path) {
    let mut paths = program.ancestors().chain(script_path.ancestors());
    if let Some(path) = paths.find(|path| is_open_to_others(path)) {
        let text = format!(
            "the engine runs this program as root, but another user can replace it through {}: install Coffer first",
            path.display()
        );
        out::notice("warning: ", &text);
    }
}

fn script(program: &Path, run_dir: &Path) -> String {
    let program = quoted(program.display());
    let run_dir = quoted(run_dir.display());
    format!(
        r#"#!/bin/sh
# Docker's runtime "{RUNTIME}", written by 'coffer volume setup-docker'.
[ ! -x {program} ] || exec {program} {RUNTIME_COMMAND} {run_dir} "$@"

# Coffer is not installed. Docker can still stop and remove containers, but must not start any.
case " $* " in *" create "* | *" run "*) echo "coffer is not installed" >&2 && exit 1 ;; esac
exec runc "$@"
"#
    )
}

/// Asks, and then gives the engine a script as its runtime, or takes the runtime away.
async fn change_engine(
    host: &Host,
    args: &SetupDockerArgs,
    path: &Path,
    mut settings: Value,
    script: Option<(&Path, &str)>,
) -> Result<(), Failure> {
    let pid_file = &args.engine.pid_file;
    let engine = engine_process(pid_file).ok_or_else(|| {
        let file = pid_file.display();
        Failure::new(format_args!("{file} does not name a running dockerd; pass --pid-file"))
    })?;
    confirm::proceed(host, args.setup.yes, "this changes Docker's settings")?;

    // An empty table stays, because a reload ignores a setting that is missing.
    let mut runtimes = settings["runtimes"].as_object().cloned().unwrap_or_default();
    runtimes.shift_remove(RUNTIME);
    if let Some((script_path, text)) = script {
        write(script_path, text, Some(0o755))?;
        runtimes.insert(RUNTIME.to_owned(), json!({ "path": script_path }));
    }
    settings["runtimes"] = runtimes.into();

    write(path, &format!("{settings:#}\n"), None)?;
    reload(engine, script.map(|(path, _)| path)).await
}

/// Returns whether a user other than root can change a file, or replace a directory's entries.
fn is_open_to_others(path: &Path) -> bool {
    let Ok(file) = path.metadata() else { return false };
    let is_sticky = file.is_dir() && file.mode() & 0o1000 != 0;
    file.uid() != 0 || (file.mode() & 0o022 != 0 && !is_sticky)
}

fn read_settings(path: &Path) -> Result<Value, Failure> {
    let unreadable =
        |reason: String| Failure::new(format_args!("cannot read {}: {reason}", path.display()));
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        result => result.map_err(|error| unreadable(os_error(&error)))?,
    };
    let text = if text.trim().is_empty() { "{}" } else { &text };
    let settings: Map<_, _> =
        serde_json::from_str(text).map_err(|error| unreadable(error.to_string()))?;
    if settings.get("runtimes").is_some_and(|runtimes| !runtimes.is_object()) {
        return Err(unreadable("\"runtimes\" is not an object".to_owned()));
    }
    Ok(settings.into())
}

/// Replaces a file atomically, because the engine would not work with half of it.
pub(super) fn write(path: &Path, text: &str, mode: Option<u32>) -> Result<(), WriteError> {
    let temp_path = path.with_added_extension("new");
    let result = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| {
        // The copy carries over the permissions.
        fs::copy(path, &temp_path).ok();
        fs::write(&temp_path, text)?;
        if let Some(mode) = mode {
            fs::set_permissions(&temp_path, fs::Permissions::from_mode(mode))?;
        }

        fs::File::open(&temp_path)?.sync_all()?;
        fs::rename(&temp_path, path)
    });
    result.map_err(|error| WriteError::new(path, &error))
}

fn engine_process(pid_file: &Path) -> Option<Pid> {
    let pid: i32 = fs::read_to_string(pid_file).ok()?.trim().parse().ok()?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Pid::from_raw(pid).filter(|_| name.starts_with("dockerd"))
}

async fn reload(engine: Pid, program: Option<&Path>) -> Result<(), Failure> {
    kill_process(engine, Signal::HUP)
        .map_err(|error| Failure::new(format_args!("cannot reload Docker: {error}")))?;
    let registered = async {
        while !registered_program().await.is_ok_and(|registered| registered.as_deref() == program) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(RELOAD_TIMEOUT, registered).await.map_err(|_| {
        Failure::new("the settings were saved, but Docker has not loaded them. Before it next restarts, check 'journalctl -u docker'; it may use another --config-file, or --add-runtime")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root: run .ci/run"]
    fn writable_program_or_directory_is_open_to_others() {
        let dir = coffer_testkit::temp_dir();
        let program = dir.path().join("coffer");
        fs::write(&program, "").unwrap();

        for (path, mode, expected) in [
            (&*program, 0o755, false),
            (&program, 0o775, true),
            (&program, 0o1757, true),
            (dir.path(), 0o777, true),
            (dir.path(), 0o1777, false),
        ] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_open_to_others(path), expected, "{mode:o}");
        }
    }
}
