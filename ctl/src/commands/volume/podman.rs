//! `coffer volume setup-podman`: lets this host's rootful Podman mount volumes, and Coffer query it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use coffer_core::restarts::docker::{DRIVER, PODMAN_DRIVER_SOCKET, PODMAN_SOCKET};
use coffer_http::unix::UnixClient;
use coffer_shared::private_file::WriteError;
use hyper::Method;
use serde_json::json;

use super::setup;
use crate::args::SetupArgs;
use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;

const SETTINGS: &str = "/etc/containers/containers.conf.d/coffer.conf";
const QUESTION: &str = "this changes Podman's settings";
const RESTART_NOTE: &str = "after a reboot, Podman starts only the containers of units, such as \
    Quadlet's. For those with --restart=always, run: systemctl enable podman-restart";

pub(super) async fn run(host: &Host, args: &SetupArgs) -> Result<(), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::new(
            "run this command as root. Rootless Podman cannot mount volumes, but a system unit can load them as credentials: see docs/how-to/podman.md",
        ));
    }

    let socket = host.path().with_file_name(PODMAN_DRIVER_SOCKET);
    let socket = std::path::absolute(socket).map_err(Failure::startup)?;
    if args.remove { remove(host, args, socket).await } else { add(host, args, &socket).await }
}

/// Gives Podman the volume driver unless it has it, and checks that its API answers.
async fn add(host: &Host, args: &SetupArgs, socket: &Path) -> Result<(), Failure> {
    // Fail early if Podman is not installed.
    execute("podman", &["--version"])?;
    if !socket.exists() {
        return Err(Failure::new(format_args!(
            "{} is missing: start cofferd on this host, as root and not as a dedicated manager",
            socket.display()
        )));
    }

    let settings = settings(socket);
    if !is_set_up(&settings) {
        out::line(format_args!(
            "This adds the volume driver {DRIVER} to Podman in {SETTINGS}, and enables
podman.socket, through which Coffer finds and restarts its containers. No container restarts."
        ))?;
        if args.dry_run {
            return Ok(());
        }
        confirm::proceed(host, args.yes, QUESTION)?;

        setup::write(Path::new(SETTINGS), &settings, Some(0o644))?;
        execute("systemctl", &["enable", "--now", "podman.socket"])?;
        // The API reads the settings only when it starts.
        execute("systemctl", &["try-restart", "podman.service"])?;
    }

    let api = UnixClient::at(PODMAN_SOCKET.into());
    api.call(Method::GET, "/version", None).await.map_err(|error| {
        Failure::from(error).with_note("Podman's API does not answer: see 'journalctl -u podman'.")
    })?;
    out::line(format_args!(
        "Podman has the volume driver {DRIVER}. To use a volume:
  podman volume create --driver {DRIVER} NAME
  podman run --volume NAME:/run/secrets IMAGE"
    ))?;

    if execute("systemctl", &["is-enabled", "podman-restart.service"]).is_err() {
        out::notice("note: ", RESTART_NOTE);
    }
    Ok(())
}

/// Returns whether Podman has these settings, and its API is on now and after a reboot.
fn is_set_up(settings: &str) -> bool {
    fs::read_to_string(SETTINGS).is_ok_and(|text| text == settings)
        && execute("systemctl", &["is-enabled", "podman.socket"]).is_ok()
        && Path::new(PODMAN_SOCKET).exists()
        && execute("systemctl", &["is-active", "podman.socket"]).is_ok()
}

fn settings(socket: &Path) -> String {
    // A string in JSON is also one in TOML.
    let socket = json!(socket);
    format!(
        "# Written by 'coffer volume setup-podman'.
[engine]
# After a boot, a mount waits up to 20 seconds for the volume.
volume_plugin_timeout = 30

[engine.volume_plugins]
{DRIVER} = {socket}
"
    )
}

/// Takes the volume driver away from Podman. Its volumes go first, because Podman cannot remove
/// them without the driver.
async fn remove(host: &Host, args: &SetupArgs, socket: PathBuf) -> Result<(), Failure> {
    let driver = UnixClient::at(socket);
    let listing = driver.call(Method::POST, "/VolumeDriver.List", None).await.map_err(|error| {
        Failure::from(error).with_note("Start cofferd, so that it can forget Podman's volumes.")
    })?;
    let volumes = listing["Volumes"].as_array().into_iter().flatten();
    let names: Vec<_> = volumes.filter_map(|volume| volume["Name"].as_str()).collect();

    if Path::new(SETTINGS).exists() || !names.is_empty() {
        // Podman may have been uninstalled already, while the driver still lists its volumes.
        let is_installed = execute("podman", &["--version"]).is_ok();
        if is_installed {
            refuse_used(&names)?;
        }

        out::line(format_args!(
            "This removes {SETTINGS}, and Coffer's volumes from Podman.\n\
             They stay in the cluster, and podman.socket stays enabled."
        ))?;
        if args.dry_run {
            return Ok(());
        }
        confirm::proceed(host, args.yes, QUESTION)?;

        for name in names {
            if is_installed && execute("podman", &["volume", "exists", name]).is_ok() {
                execute("podman", &["volume", "rm", name])?;
            } else {
                // Podman no longer knows this volume, so tell the driver directly.
                let body = json!({ "Name": name });
                driver.call(Method::POST, "/VolumeDriver.Remove", Some(body)).await?;
            }
        }

        // The file is already gone if only volumes were left to remove.
        if let Err(error) = fs::remove_file(SETTINGS)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(WriteError::new(Path::new(SETTINGS), &error).into());
        }
    }
    Ok(out::line(format_args!("Podman does not have the volume driver {DRIVER}."))?)
}

fn refuse_used(volumes: &[&str]) -> Result<(), Failure> {
    for volume in volumes {
        let filter = format!("--filter=volume={volume}");
        let containers = execute("podman", &["ps", "--all", "--format={{.Names}}", &filter])?;

        if !containers.trim().is_empty() {
            return Err(Failure::new(format_args!(
                "first remove the containers that use volume {volume}, or stop their units: {}",
                Vec::from_iter(containers.lines()).join(", ")
            )));
        }
    }
    Ok(())
}

/// Runs a program, and returns its output if it succeeds.
fn execute(program: &str, args: &[&str]) -> Result<String, Failure> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output =
        output.map_err(|error| Failure::new(format_args!("cannot run {program}: {error}")))?;

    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        let command = args.join(" ");
        return Err(Failure::new(format_args!("'{program} {command}' failed: {}", error.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
