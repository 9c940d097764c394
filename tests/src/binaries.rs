//! The programs under test: `coffer` and `cofferd`, as cargo built them.
//!
//! Cargo builds no binary of another package for a test (only the unstable "artifact dependencies"
//! would). So they are looked for beside the test executable, where `cargo build` puts them, and
//! `cargo test --workspace`, since both packages have tests of their programs. If one is missing, or
//! older than a source, cargo is run once for this process, in the same profile and the same target
//! directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

use crate::scratch::Scratch;

/// What to do where cargo cannot be run, as by a user who may not write to the target directory.
const ADVICE: &str =
    "run 'cargo build' first: the programs are missing or stale, and cargo fails here";

/// The command line.
pub fn coffer() -> PathBuf {
    folder().join("coffer")
}

/// The daemon.
pub fn cofferd() -> PathBuf {
    folder().join("cofferd")
}

/// Copies both to where every user may start them.
pub fn installed(scratch: &Scratch) -> (PathBuf, PathBuf) {
    (install(&coffer(), scratch), install(&cofferd(), scratch))
}

/// Another process writes the copy: a descriptor of ours could be inherited by what another test
/// starts just then, and a file that is open for writing cannot be run.
fn install(program: &Path, scratch: &Scratch) -> PathBuf {
    let copy = scratch.path(program.file_name().unwrap().to_str().unwrap());
    let status = Command::new("install").args(["-m", "755"]).arg(program).arg(&copy).status();
    assert!(status.expect("install is there").success(), "{} is copied", program.display());
    copy
}

/// The root of the source tree.
pub fn source_tree() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this package is a folder of the tree")
}

/// Where cargo puts programs.
pub fn folder() -> &'static Path {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| {
        let own = std::env::current_exe().expect("this program has a path");
        // target/<profile>/deps/<this program>
        let folder = own.ancestors().nth(2).expect("cargo put it there").to_owned();
        if !["coffer", "cofferd"].iter().all(|name| is_fresh(&folder.join(name))) {
            build(&folder);
        }
        folder
    })
}

/// What the programs are made from, and their packages' own tests.
const SOURCES: [&str; 7] = ["Cargo.lock", "Cargo.toml", "ctl", "fusefs", "pki", "proto", "vault"];

/// Whether a program is there and newer than every source.
fn is_fresh(program: &Path) -> bool {
    let built = changed(program);
    let mut open: Vec<PathBuf> = SOURCES.iter().map(|name| source_tree().join(name)).collect();
    while let Some(path) = open.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => open.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) if changed(&path) > built => return false,
            Err(_) => {}
        }
    }
    built.is_some()
}

fn changed(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|found| found.modified()).ok()
}

/// Cargo without what the outer cargo told this test about its own package: build scripts watch some of those
/// names and would all run again.
pub(crate) fn plain_cargo() -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    let told =
        ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_EXE_", "CARGO_CRATE_", "CARGO_PRIMARY_"];
    for (name, _) in std::env::vars_os() {
        if told.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs cargo.
fn build(folder: &Path) {
    let mut command = plain_cargo();
    match folder.file_name().and_then(|name| name.to_str()) {
        // These two tests need the programs. `cargo build` would compile everything again in the
        // `dev` profile, and leave an unoptimized daemon that is too slow for the tests.
        Some("debug") | None => {
            command.args(["test", "--workspace", "--no-run", "--test=cli", "--test=program"])
        }
        Some(profile) => command.args(["build", "--bins", "--profile", profile]),
    };
    command.arg("--locked");
    command.env("CARGO_TARGET_DIR", folder.parent().expect("a profile has a parent"));
    match command.current_dir(source_tree()).output() {
        // Cargo leaves a program as it is when a source was touched that is not in it.
        Ok(output) if output.status.success() => {
            Command::new("touch")
                .args([folder.join("coffer"), folder.join("cofferd")])
                .status()
                .ok();
        }
        Ok(output) => panic!("{ADVICE}: {}", String::from_utf8_lossy(&output.stderr)),
        Err(error) => panic!("{ADVICE}: {error}"),
    }
}
