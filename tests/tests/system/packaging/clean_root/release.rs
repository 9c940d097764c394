//! Tests a release's artifacts, which are in the directory `COFFER_DIST`, on clean systems.

use std::path::{Path, PathBuf};

use coffer_tests::binaries::source_tree;
use coffer_tests::packages::{conda, debian, debian_image};

use coffer_tests::packages::debian_root;

use super::{BUILD_LATER_VERSION, Machine, install_upgrade_and_purge};
use crate::packaging::lintian;

/// A script that copies this architecture's artifacts from `$1` into the directory that becomes the
/// machine's `/media`. Any further arguments are extra files to copy.
const COPY: &str = r#"
mkdir packages
arch=$(dpkg --print-architecture)
cp "$1"/coffer_*_"$arch".deb packages/coffer.deb
cp "$1"/coffer-*."$(uname -m)".rpm packages/coffer.rpm
cp "$1"/coffer-[0-9]*-linux-"$arch".tar.gz packages/coffer.tar.gz
cp "$1"/coffer-client-*-linux-"$arch".tar.gz packages/client.tar.gz
shift
for extra; do cp -RH "$extra" packages; done
"#;

fn dist() -> PathBuf {
    source_tree().join(std::env::var_os("COFFER_DIST").expect("COFFER_DIST should name a release"))
}

/// Boots a machine with the artifacts, the `check` script and the `extras` in `/media`.
fn boot(codename: &str, dist: &Path, extras: &[&Path]) -> Machine {
    let check = source_tree().join("tests/tests/system/packaging/clean_root/check");
    let args = [&[dist, check.as_path()], extras].concat();
    Machine::boot(&debian_root(codename, &[]), COPY, &args)
}

#[test]
#[ignore = "needs a release: run .ci/long packages"]
fn released_deb_works_on_debian_11_and_12() {
    let dist = dist();
    for codename in ["bookworm", "bullseye"] {
        let machine = Machine::boot(
            &debian_root(codename, &[]),
            &[COPY, BUILD_LATER_VERSION].concat(),
            &[dist.as_path()],
        );
        print!("Debian {}", machine.run("cat /etc/debian_version"));
        install_upgrade_and_purge(&machine);
    }
}

#[test]
#[ignore = "needs a release: run .ci/long packages"]
fn released_debs_pass_lintian() {
    lintian::assert_packages_pass(&dist());
}

#[test]
#[ignore = "needs a release: run .ci/long packages"]
fn released_rpm_is_installed_verified_and_erased() {
    let dist = dist();
    let rpm = debian_image("rpm-image", &["rpm"]);
    let machine = boot("bookworm", &dist, &[&source_tree().join("tests/golden/format-1")]);
    machine.add_programs(&rpm);
    machine.run("/media/check rpm");
}

#[test]
#[ignore = "needs a release: run .ci/long packages"]
fn released_tarballs_work_on_old_and_empty_systems() {
    let dist = dist();
    let busybox = debian("busybox", &["busybox-static"]);
    let glibc = conda("sysroot_linux-64", "2.28");
    let extras = [
        busybox.join("bin/busybox"),
        glibc.join("x86_64-conda-linux-gnu/sysroot/lib64"),
        source_tree().join("tests/vm/cluster"),
    ];
    let machine = boot("bullseye", &dist, &extras.each_ref().map(PathBuf::as_path));
    for check in ["tarball", "client", "glibc"] {
        machine.run(&format!("/media/check {check}"));
    }
}
