//! Locates the `coffer` and `cofferd` binaries under test.
//!
//! Cargo links both for this package under other names (see `Cargo.toml`). To test other binaries,
//! such as a release's, set `COFFER_PROGRAMS` to the absolute path of their directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::scratch::{Scratch, random_name};

/// Returns the path of the CLI.
pub fn coffer() -> PathBuf {
    programs().join("coffer")
}

/// Returns the path of the daemon.
pub fn cofferd() -> PathBuf {
    programs().join("cofferd")
}

/// Returns the directory with the binaries under test.
pub fn programs() -> &'static Path {
    static PROGRAMS: LazyLock<PathBuf> = LazyLock::new(|| {
        std::env::var_os("COFFER_PROGRAMS").map_or_else(link_programs, PathBuf::from)
    });
    &PROGRAMS
}

/// Gives the binaries their real names, in a directory of their own. These are hard links, because
/// `coffer dev` looks for `cofferd` next to its own resolved path.
fn link_programs() -> PathBuf {
    let dir = profile_dir().join("under-test");
    fs::create_dir_all(&dir).expect("the target directory should be writable");
    for name in ["coffer", "cofferd"] {
        let binary = profile_dir().join(format!("{name}-under-test"));
        let link = dir.join(name);
        let inode = |path: &Path| fs::metadata(path).map(|metadata| metadata.ino()).ok();
        if inode(&link).is_none() || inode(&link) != inode(&binary) {
            // Replace the link atomically, because other test processes may be doing the same.
            let temp_link = dir.join(random_name());
            fs::hard_link(&binary, &temp_link).expect("cargo should have built the binary");
            fs::rename(&temp_link, &link).expect("the target directory should be writable");
            // A rename between two links to the same file leaves both.
            fs::remove_file(&temp_link).ok();
        }
    }
    dir
}

/// Copies both binaries to a location where any user can run them.
pub fn install_binaries(scratch: &Scratch) -> (PathBuf, PathBuf) {
    (install(&coffer(), scratch), install(&cofferd(), scratch))
}

/// Compiles `coffer-init` into a directory. Cargo cannot link just one test binary statically.
pub fn build_init(dir: &Path) -> PathBuf {
    let program = dir.join("coffer-init");
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition=2024", "-Ctarget-feature=+crt-static", "ctl/init/src/main.rs", "-o"]);
    let status = rustc.arg(&program).current_dir(source_tree()).status();
    assert!(status.expect("rustc should be available").success(), "cannot build coffer-init");
    program
}

/// Copies a binary using a child process. If this process opened the copy itself, a process spawned
/// by another test could inherit the descriptor, and a file that is open for writing cannot be
/// executed.
pub fn install(program: &Path, scratch: &Scratch) -> PathBuf {
    let copy = scratch.path(program.file_name().unwrap().to_str().unwrap());
    let status = Command::new("install").args(["-m", "755"]).arg(program).arg(&copy).status();
    assert!(
        status.expect("the install command should be available").success(),
        "cannot copy {}",
        program.display()
    );
    copy
}

/// Returns the root of the source tree.
pub fn source_tree() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("this package is a subdirectory of the source tree")
}

/// Returns cargo's target directory.
pub fn target_dir() -> PathBuf {
    profile_dir().parent().expect("the profile directory has a parent").to_owned()
}

fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("the test executable should have a path");
    // The path is target/PROFILE/build/PACKAGE/HASH/out/TEST.
    test.ancestors().nth(5).expect("the test should be in cargo's target directory").to_owned()
}
