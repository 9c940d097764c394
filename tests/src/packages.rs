//! Programs of others that tests ask: packages of Debian, Python, npm and conda-forge, downloaded once beside what cargo
//! builds, and never installed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::{folder, plain_cargo, source_tree};
use crate::scratch::random_name;

/// Makes a small system with systemd where it is called, by the debootstrap in `$1`: of the version that this host has, whose C
/// library our programs want. Its mounts go with this process.
const ROOT: &str = r#"
. /etc/os-release
export DEBOOTSTRAP_DIR="$1/usr/share/debootstrap"
"$1/usr/sbin/debootstrap" --variant=minbase --include=systemd,dbus "$VERSION_CODENAME" "$PWD"
rm -rf var/cache/apt/* var/lib/apt/lists/*
"#;

/// Unpacks the packages in `$@` and all that they depend on, as if nothing were installed. None of their scripts is run.
const WITH_DEPENDENCIES: &str = r#"
mkdir -p debs/partial
apt-get install --yes --download-only --no-install-recommends -o Debug::NoLocking=1 -o Dir::State::status=/dev/null \
  -o Dir::Cache="$PWD/debs" -o Dir::Cache::archives="$PWD/debs" "$@"
for package in debs/*.deb; do dpkg-deb -x "$package" .; done
rm -rf debs usr/share/doc usr/share/man usr/share/locale
mkdir -p -m 1777 tmp
"#;

/// A folder with what is in these packages of Debian; `None` where they cannot be had.
pub fn debian(name: &str, packages: &[&str]) -> Option<PathBuf> {
    made(name, |draft| {
        run("apt-get", &[&["download"], packages].concat(), draft)?;
        let files = fs::read_dir(draft).ok()?.flatten().map(|file| file.file_name());
        let files: Vec<_> = files.filter_map(|name| name.into_string().ok()).collect();
        files.iter().try_for_each(|name| run("dpkg-deb", &["-x", name, "."], draft))
    })
}

/// The same with all that they depend on: the files of an image.
pub fn debian_image(name: &str, packages: &[&str]) -> Option<PathBuf> {
    let args = [&["-ec", WITH_DEPENDENCIES, "sh"], packages].concat();
    made(name, |draft| run("sh", &args, draft))
}

/// The root of a clean Debian or Ubuntu; `None` where it cannot be had. Needs root.
pub fn debian_root() -> Option<PathBuf> {
    let tool = debian("debootstrap", &["debootstrap"])?;
    let args = ["600", "unshare", "--mount", "sh", "-ec", ROOT, "sh", tool.to_str()?];
    made("clean-root", |draft| run("timeout", &args, draft))
}

/// A folder that Python finds these packages in; `None` where they cannot be had.
pub fn python(name: &str, packages: &[&str]) -> Option<PathBuf> {
    let args = [&["-m", "pip", "install", "--quiet", "--target", "."], packages].concat();
    made(name, |draft| run("python3", &args, draft))
}

/// The source of a package of Python, with its tests; `None` where it cannot be had.
pub fn python_source(package: &str, version: &str) -> Option<PathBuf> {
    let (name, wanted) = (format!("{package}-{version}"), format!("{package}=={version}"));
    made(&name, |draft| {
        let download = ["-m", "pip", "download", "--no-deps", "--no-binary", package, &wanted];
        run("python3", &download, draft)?;
        run("tar", &["--strip-components=1", "-xf", &format!("{name}.tar.gz")], draft)
    })
}

/// A folder with a package of conda-forge whose program does not mind being moved; `None` where it cannot be had, or
/// without micromamba.
pub fn conda(name: &str, package: &str) -> Option<PathBuf> {
    let args = ["create", "--yes", "--prefix", "./env", "--channel", "conda-forge", package];
    made(name, |draft| run("micromamba", &args, draft)).map(|own| own.join("env"))
}

/// A folder that Node.js finds these packages from; `None` where they cannot be had.
pub fn npm(name: &str, packages: &[&str]) -> Option<PathBuf> {
    let args = [&["install", "--silent", "--ignore-scripts", "--prefix", "."], packages].concat();
    made(name, |draft| run("npm", &args, draft))
}

/// A program of `tests/clients`, which uses libraries of crates.io that nothing else here needs; `None` where they cannot be
/// had.
pub fn crates(name: &str) -> Option<PathBuf> {
    let target = folder().parent()?.join("clients");
    let mut cargo = plain_cargo();
    cargo.args(["build", "--quiet", "--locked", "--manifest-path"]);
    cargo.arg(source_tree().join("tests/clients/Cargo.toml")).env("CARGO_TARGET_DIR", &target);
    let built = cargo.output().ok()?;
    // Without a network it says so; what does not compile is a fault of ours.
    let said = String::from_utf8_lossy(&built.stderr);
    assert!(!said.contains("could not compile"), "{said}");
    built.status.success().then(|| target.join("debug").join(name))
}

/// Made whole or not at all: tests run together.
fn made(name: &str, make: impl FnOnce(&Path) -> Option<()>) -> Option<PathBuf> {
    let own = folder().join(name);
    if own.exists() {
        return Some(own);
    }
    let draft = folder().join(random_name());
    fs::create_dir_all(&draft).ok()?;
    if make(&draft).is_some() {
        fs::rename(&draft, &own).ok();
    }
    fs::remove_dir_all(&draft).ok();
    Some(own).filter(|own| own.exists())
}

fn run(program: &str, args: &[&str], at: &Path) -> Option<()> {
    let output = Command::new(program).args(args).current_dir(at).output().ok()?;
    output.status.success().then_some(())
}
