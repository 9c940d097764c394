//! Third-party programs for tests, from Debian, PyPI, npm and conda-forge. They are downloaded once
//! into `target/downloads` and never installed. `tests/downloads` pins the versions from Debian and
//! PyPI, and the callers name the others.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::{source_tree, target_dir};
use crate::node::clean_command;
use crate::{Daemon, Node, needs};

/// The path at which tasks see an image's files. They cannot use the original path, because the
/// checkout may be in `/tmp` and each task has a private `/tmp`. This directory exists on every
/// Debian system.
pub const MOUNT_POINT: &str = "/usr/games";

/// The date after which npm ignores new versions, which pins indirect dependencies.
const NPM_DATE: &str = "2027-01-07";

/// A script that builds a minimal system with systemd, using the debootstrap in `$1`. `$2` names
/// the release, and `$3` its packages. Its mounts disappear when it exits.
const ROOT: &str = r#"
export DEBOOTSTRAP_DIR="$1/usr/share/debootstrap"
timeout 600 unshare --mount "$1/usr/sbin/debootstrap" --variant=minbase --include="$3" "$2" "$PWD"
rm -rf var/cache/apt/* var/lib/apt/lists/*
"#;

/// A script that unpacks the packages in `$@`, without running their maintainer scripts.
const PACKAGES: &str = r#"
"$PINS/apt" "$DOWNLOADS" download "$@"
for package in *.deb; do dpkg-deb -x "$package" .; done
rm -rf debs *.deb
"#;

/// Like `PACKAGES`, but adds all dependencies as if nothing were installed. It leaves out names
/// that start with a word in `$1`.
const WITH_DEPENDENCIES: &str = r#"
omitted=$1
shift
"$PINS/apt" "$DOWNLOADS" install --download-only --no-install-recommends -oDir::State::status=/dev/null "$@"
for name in $omitted; do rm -f debs/$name*; done
for package in debs/*.deb; do dpkg-deb -x "$package" .; done
rm -rf debs usr/share/doc usr/share/man usr/share/locale
mkdir -p -m 1777 tmp
"#;

/// A script that unpacks the source distribution of version `$2` of the Python package `$1`.
const PYTHON_SOURCE: &str = r#"
python3 -m pip download --no-deps --no-binary "$1" "$1==$2"
tar --strip-components=1 -xf "$1-$2.tar.gz"
"#;

/// A script that unpacks the files below `$2` from the Python package `$1`.
const PYTHON_PART: &str = r#"
python3 -m pip download --no-deps "$1"
python3 - *.whl "$2" <<'END'
import sys, zipfile
wheel = zipfile.ZipFile(sys.argv[1])
wheel.extractall(members=[name for name in wheel.namelist() if name.startswith(sys.argv[2])])
END
rm *.whl
"#;

/// Returns a directory with these Debian packages unpacked.
pub fn debian(name: &str, packages: &[&str]) -> PathBuf {
    cached_dir(name, PACKAGES, packages, &debian_pins(packages))
}

/// Like `debian`, but includes all dependencies, so that the result can serve as an image.
pub fn debian_image(name: &str, packages: &[&str]) -> PathBuf {
    cached_dir(name, WITH_DEPENDENCIES, &[&[""], packages].concat(), &debian_pins(packages))
}

/// Like `debian_image`, for a headless program that runs on the host with `LD_LIBRARY_PATH`. It
/// omits libc, which must match the host's loader, and large packages that only a desktop needs.
pub fn debian_program(name: &str, packages: &[&str]) -> PathBuf {
    let omitted = "libc6 libllvm libz3 libgl1-mesa-dri adwaita perl libperl systemd";
    cached_dir(name, WITH_DEPENDENCIES, &[&[omitted], packages].concat(), &debian_pins(packages))
}

/// Starts the daemon in a private mount namespace, with `root` mounted at `MOUNT_POINT`.
pub fn start_with_mount<'a>(node: &'a Node, root: &str) -> Daemon<'a> {
    needs::root();
    let cofferd = node.cofferd();
    let mut command = clean_command(Path::new("unshare"));
    let script = format!(r#"mount --bind "$0" {MOUNT_POINT} && exec "$@""#);
    command.args(["--mount", "sh", "-c", &script, root]);
    command.arg(cofferd.get_program()).args(cofferd.get_args());
    Daemon::start(node, command)
}

/// Returns a clean root file system of this Debian release, with systemd and these packages.
pub fn debian_root(codename: &str, packages: &[&str]) -> PathBuf {
    needs::root();
    let tool = debian("debootstrap", &["debootstrap"]);
    let packages = [&["systemd", "dbus"], packages].concat().join(",");
    cached_dir(
        &format!("root-{codename}"),
        ROOT,
        &[tool.to_str().unwrap(), codename, &packages],
        "",
    )
}

/// Returns a directory from which Python can import the packages that are listed in
/// `tests/downloads/python/NAME.txt`.
pub fn python(name: &str) -> PathBuf {
    needs::programs(&["python3"]);
    let script = r#"python3 -m pip install --no-deps --target . --requirement "$PINS/$1""#;
    let list = format!("python/{name}.txt");
    cached_dir(name, script, &[&list], &read_pins(&list))
}

/// Returns a Python package's source, including its tests.
pub fn python_source(package: &str, version: &str) -> PathBuf {
    needs::programs(&["python3"]);
    cached_dir(&format!("{package}-source"), PYTHON_SOURCE, &[package, version], "")
}

/// Unpacks only the files below `part` from a large Python package.
pub fn python_part(name: &str, package: &str, part: &str) -> PathBuf {
    needs::programs(&["python3"]);
    cached_dir(name, PYTHON_PART, &[package, part], "")
}

/// Returns a directory with a relocatable conda-forge package.
pub fn conda(name: &str, version: &str) -> PathBuf {
    needs::programs(&["micromamba"]);
    // micromamba always writes to the home directory.
    let script = r#"HOME=$MAMBA_ROOT_PREFIX micromamba create -y -p ./env -c conda-forge "$1=$2""#;
    cached_dir(name, script, &[name, version], "").join("env")
}

/// Returns a directory from which Node.js can load these packages.
pub fn npm(name: &str, packages: &[&str]) -> PathBuf {
    needs::programs(&["node", "npm"]);
    let script = format!(r#"npm install --ignore-scripts --before {NPM_DATE} --prefix . "$@""#);
    cached_dir(name, &script, packages, "")
}

/// Returns the path of a program from `tests/clients`, which the scripts in `.ci` build.
pub fn rust_client(name: &str) -> PathBuf {
    needs::ignored_by_default(name);
    let program = target_dir().join("clients/debug").join(name);
    assert!(program.exists(), "build this client first: tests/clients/build {name}");
    program
}

/// Returns the directory that holds all downloads.
pub fn downloads() -> PathBuf {
    target_dir().join("downloads")
}

/// Returns a command that can reach the network, even inside `.ci/sandbox`.
pub fn command_with_network(program: &Path) -> Command {
    let Ok(namespace) = std::env::var("COFFER_HOST_NETWORK") else { return Command::new(program) };
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={namespace}")).arg(program);
    command
}

/// Returns a directory that `script` has filled. The directory's name includes a hash of its
/// inputs, so that changing a version downloads it again.
fn cached_dir(name: &str, script: &str, args: &[&str], pins: &str) -> PathBuf {
    needs::ignored_by_default(name);
    let mut hasher = DefaultHasher::new();
    (script, args, pins).hash(&mut hasher);
    let dir = downloads().join(format!("{name}-{:04x}", hasher.finish() >> 48));

    fs::create_dir_all(downloads()).unwrap();
    // Tests that need the same download wait for the first of them, even in other processes.
    let lock = File::create(downloads().join(format!("{name}.lock"))).unwrap();
    lock.lock().unwrap();

    if !dir.exists() {
        let partial_dir = downloads().join(format!("{name}.partial"));
        fs::remove_dir_all(&partial_dir).ok();
        fs::create_dir(&partial_dir).unwrap();

        let mut shell = command_with_network(Path::new("sh"));
        shell.args(["-ec", script, "sh"]).args(args).current_dir(&partial_dir);
        shell.env("PINS", source_tree().join("tests/downloads")).env("DOWNLOADS", downloads());
        // Keep the package managers' caches out of the home directory.
        for variable in ["PIP_CACHE_DIR", "npm_config_cache", "MAMBA_ROOT_PREFIX", "XDG_CACHE_HOME"]
        {
            shell.env(variable, downloads().join("cache"));
        }

        let output = shell.output().unwrap();
        let log = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "cannot download {name}:\n{log}");
        fs::rename(&partial_dir, &dir).unwrap();
    }

    dir
}

fn debian_pins(packages: &[&str]) -> String {
    let is_listed =
        |line: &&str| line.split_once('=').is_some_and(|(name, _)| packages.contains(&name));
    read_pins("debian.txt").lines().filter(is_listed).collect()
}

fn read_pins(file: &str) -> String {
    let path = source_tree().join("tests/downloads").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
