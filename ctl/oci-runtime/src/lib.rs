//! `coffer oci-runtime RUN_DIR ARG...`: the container runtime that Docker knows as `coffer`. It adds
//! the variables of a container's volumes, fills in its placeholders, and then becomes runc.
//!
//! It runs as root on the host, so it trusts only the sources of the mounts, which an image cannot
//! choose. It opens nothing inside the container.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use coffer_core::environment::SOCKET;
use coffer_core::name::ServiceName;
use coffer_core::placeholder;
use coffer_core::restarts::docker::UNAVAILABLE;
use coffer_shared::private_file;
use coffer_shared::variables::{decode_variables, variable_name};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

const CONFIG: &str = "config.json";
/// The file in the bundle that holds the environment as Docker knows it.
const ORIGINAL: &str = "coffer-original-env.json";
/// The file in the bundle that holds the values of the container's placeholders, by reference.
const VALUES: &str = "coffer-values.json";
/// The options before runc's command that take a value.
const GLOBAL_OPTIONS: [&str; 5] = ["--root", "--log", "--log-format", "--criu", "--rootless"];
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a daemon that is reloading, and how often to try.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);

type Values = BTreeMap<String, String>;

/// Replaces this process with runc. If that fails, logs the error for the engine, and returns it.
pub fn exec(args: &[OsString]) -> String {
    // Unlike a limit on core dumps, this is not inherited by the container.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).ok();
    let message = format!("coffer: {}", become_runc(args));
    // The engine shows the user only what it finds in runc's log.
    if let Some(path) = option(args, "--log") {
        let log = File::options().create(true).append(true).open(path);
        log.and_then(|mut log| writeln!(log, "{}", json!({ "level": "error", "msg": message })))
            .ok();
    }
    message
}

/// Prepares the container or process that `args` start, and runs runc. Returns only on failure.
/// The first argument is the daemon's run directory, and the rest are for runc.
fn become_runc(args: &[OsString]) -> io::Error {
    let Some((run_dir, args)) = args.split_first() else {
        return io::Error::other("only Docker runs this command; see 'coffer volume setup-docker'");
    };

    let mut args = args.to_vec();
    let mut process_file = None;
    match runc_command(&args) {
        Some("create" | "run") => {
            if let Err(error) = prepare_container(Path::new(run_dir), &args) {
                return error;
            }
        }
        // If this fails, run the process as it is. Only a creation may fail because of Coffer.
        Some("exec") => process_file = prepare_process(&args).ok(),
        _ => {}
    }

    // Replace the value of `--process` with our in-memory copy, whose descriptor runc inherits.
    if let Some(file) = &process_file
        && let Some(path) = args.iter_mut().skip_while(|word| *word != "--process").nth(1)
    {
        *path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
    }

    let error = Command::new("runc").args(args).exec();
    io::Error::other(format!("cannot run runc: {error}"))
}

fn runc_command(args: &[OsString]) -> Option<&str> {
    let mut words = args.iter().map(|word| word.to_str().unwrap_or_default());
    loop {
        let word = words.next()?;
        if GLOBAL_OPTIONS.contains(&word) {
            words.next();
        } else if !word.starts_with('-') {
            return Some(word);
        }
    }
}

fn option<'a>(args: &'a [OsString], name: &str) -> Option<&'a Path> {
    args.iter().skip_while(|word| *word != name).nth(1).map(Path::new)
}

fn read_json(path: &Path) -> io::Result<Value> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn entries(env: &Value) -> impl Iterator<Item = &str> {
    env.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Rewrites a container's `config.json` with its volumes' variables and its placeholders' values.
fn prepare_container(run_dir: &Path, args: &[OsString]) -> io::Result<()> {
    let bundle = option(args, "--bundle").unwrap_or_else(|| Path::new("."));
    if !private_file::is_in_memory(bundle) {
        return Err(io::Error::other(format!(
            "the engine keeps this container's settings in {}, which is not a tmpfs, so the \
             variables would be written to disk",
            bundle.display()
        )));
    }

    // The container's ID is runc's last argument.
    let id = args.last().and_then(|id| id.to_str()).unwrap_or_default();
    let mut config = read_json(&bundle.join(CONFIG))?;

    let process = &config["process"];
    let texts = entries(&process["env"]).chain(entries(&process["args"]));
    let references: BTreeSet<_> = texts.flat_map(placeholder::references).collect();

    // The daemon returns the placeholders' values and the variables in one map. A placeholder's
    // reference always contains a colon, and a variable's name never does.
    let (values, variables): (Values, Values) = fetch_all(run_dir, id, &config, &references)?
        .into_iter()
        .partition(|(name, _)| name.contains(':'));
    if let Some(unknown) = references.iter().find(|reference| !values.contains_key(**reference)) {
        let (_, name) = placeholder::split(unknown);
        return Err(io::Error::other(format!(
            "the placeholder for {name:?} belongs to no volume of this container: run \
             'coffer import compose' in the app's directory"
        )));
    }

    fill_in(&mut config["process"], &values);

    // The volumes' variables replace those of the same name.
    let original = config["process"]["env"].take();
    let kept = entries(&original).filter(|entry| !variables.contains_key(variable_name(entry)));
    let added = variables.iter().map(|(name, value)| format!("{name}={value}"));
    config["process"]["env"] = kept.map(str::to_owned).chain(added).collect();

    // `prepare_process` needs the first two files, to give later processes the same values.
    for (name, json) in [(ORIGINAL, original), (VALUES, json!(values)), (CONFIG, config)] {
        private_file::replace(&bundle.join(name), json.to_string().as_bytes())
            .map_err(io::Error::other)?;
    }
    Ok(())
}

/// Fills in the placeholders in a process's variables and arguments.
fn fill_in(process: &mut Value, values: &Values) {
    // A whole command line in place of the program is a common mistake, and runc's error would quote
    // it, with its values.
    let program = entries(&process["args"]).next().unwrap_or_default();
    let is_command_line = program.contains(' ') && placeholder::references(program).count() > 0;
    let keys = if is_command_line { &["env"][..] } else { &["env", "args"] };

    for &key in keys {
        let texts = entries(&process[key]).map(|text| {
            placeholder::fill(text, |reference| values.get(reference).map(String::as_str))
        });
        process[key] = texts.collect();
    }
}

/// Returns the variables of all of a container's volumes, and the values of its placeholders.
fn fetch_all(
    run_dir: &Path,
    id: &str,
    config: &Value,
    references: &BTreeSet<&str>,
) -> io::Result<Values> {
    // This stays `None` if no volume provides variables.
    let mut all: Option<Values> = None;
    for volume in mounted_volumes(run_dir, config).values() {
        let mut words = vec![id, volume.as_str()];
        words.extend(references);
        let response = fetch(run_dir, &words.join(" ")).map_err(|error| {
            let text = format!("volume {volume} {UNAVAILABLE}: cofferd does not respond ({error})");
            io::Error::other(text)
        })?;
        if let Some(more) = decode_variables(&response).map_err(io::Error::other)? {
            all.get_or_insert_default().extend(more);
        }
    }

    all.ok_or_else(|| {
        io::Error::other("this container mounts no volume that is meant for variables: see 'coffer volume update --env', or remove 'runtime: coffer'")
    })
}

/// Returns the Coffer volumes that a container mounts, by their destination.
fn mounted_volumes<'a>(run_dir: &Path, config: &'a Value) -> BTreeMap<&'a str, ServiceName> {
    let volumes_dir = run_dir.join("volumes/shown");
    let volumes = config["mounts"].as_array().into_iter().flatten().filter_map(|mount| {
        let name = Path::new(mount["source"].as_str()?).strip_prefix(&volumes_dir).ok()?;
        Some((mount["destination"].as_str()?, ServiceName::parse(name.to_str()?).ok()?))
    });
    volumes.collect()
}

/// Asks the daemon for a volume's variables. The engine would not try again, so this does.
fn fetch(run_dir: &Path, request: &str) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    loop {
        match fetch_once(run_dir, request) {
            Err(_) if Instant::now() < deadline => thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
}

fn fetch_once(run_dir: &Path, request: &str) -> io::Result<Vec<u8>> {
    let mut stream = UnixStream::connect(run_dir.join(SOCKET))?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;

    // A daemon that exits closes the connection before the end of its response.
    if serde_json::from_slice::<IgnoredAny>(&response).is_err() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(response)
}

/// Gives a health check or `docker exec` the values that the container started with. The engine
/// passes the process in a file on disk, so the result is a file in memory.
fn prepare_process(args: &[OsString]) -> io::Result<File> {
    let paths = option(args, "--log").and_then(Path::parent).zip(option(args, "--process"));
    let (bundle, path) = paths.ok_or(io::ErrorKind::InvalidInput)?;
    let original = read_json(&bundle.join(ORIGINAL))?;
    let config = read_json(&bundle.join(CONFIG))?;
    let mut process = read_json(path)?;
    let values = fs::read(bundle.join(VALUES)).unwrap_or_default();
    fill_in(&mut process, &serde_json::from_slice(&values).unwrap_or_default());

    let requested = process["env"].take();
    let is_new = |entry: &&str| entries(&original).all(|old| old != *entry);
    // A variable that was passed to `docker exec` comes last, and so wins.
    let overrides = entries(&config["process"]["env"]).chain(entries(&requested)).filter(is_new);
    let merged: BTreeMap<_, _> =
        entries(&requested).chain(overrides).map(|entry| (variable_name(entry), entry)).collect();
    process["env"] = merged.into_values().collect();
    let mut file = File::from(memfd_create("process", MemfdFlags::empty())?);
    file.write_all(process.to_string().as_bytes())?;
    Ok(file)
}
