//! Checks the Debian package with lintian.

use std::path::Path;

use coffer_tests::binaries::{build_init, programs, source_tree};
use coffer_tests::node::clean_command;
use coffer_tests::packages::debian_image;
use coffer_tests::{Run, Scratch, needs};

/// Lintian, and the essential packages that it uses without depending on them.
const TOOLS: &[&str] = &[
    "lintian",
    "bash",
    "coreutils",
    "dash",
    "diffutils",
    "findutils",
    "grep",
    "gzip",
    "libc-bin",
    "sed",
    "util-linux",
];

/// A script that packs the programs in `$1`, and the `coffer-init` in the current directory.
const PACK: &str = r#"
ln -s "$1/coffer" "$1/cofferd" .
"$2/packaging/deb" "$(dpkg --print-architecture)" "$PWD" PROGRAMS="$PWD" LICENSES=LICENSE
"#;

/// A script that checks the packages in the directory `$2`, inside the root file system `$1`.
const LINT: &str = r#"
mkdir -p "$1/dev"
mount --rbind /dev "$1/dev"
mount -t tmpfs none "$1/tmp"
cp "$2"/*.deb "$1/tmp"
chroot "$1" env -i PATH=/usr/bin:/bin LC_ALL=C.UTF-8 \
	sh -c 'lintian --allow-root --profile debian --fail-on error,warning /tmp/*.deb'
"#;

/// Fails if a package in the directory has an error or a warning that it does not override.
#[track_caller]
pub(super) fn assert_packages_pass(dir: &Path) {
    needs::root();
    let root = debian_image("lintian", TOOLS);
    let mut lint = clean_command(Path::new("unshare"));
    lint.args(["--mount", "sh", "-ec", LINT, "sh"]).arg(root).arg(dir);

    let run = Run::execute(&mut lint, b"");
    assert_eq!(run.code, Some(0), "{}{}", run.stdout, run.stderr);
}

#[test]
#[ignore = "needs lintian: run .ci/interop packaging"]
fn debian_package_passes_lintian() {
    let scratch = Scratch::new();
    build_init(scratch.dir());
    let mut pack = clean_command(Path::new("sh"));
    pack.args(["-ec", PACK, "sh"]).args([programs(), source_tree()]);
    Run::execute(pack.current_dir(scratch.dir()), b"").assert_success();

    assert_packages_pass(scratch.dir());
}
