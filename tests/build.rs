//! Sets `cfg(no_fuse)` if this user cannot open `/dev/fuse`. The harness decides at compile time
//! which tests to ignore, and a test that cannot run must not be counted as passed.

use std::fs::File;

const ADVICE: &str = "run 'sudo modprobe fuse && sudo chmod 666 /dev/fuse', or start this \
                      container with '--device /dev/fuse'";

fn main() {
    println!("cargo::rustc-check-cfg=cfg(no_fuse)");
    println!("cargo::rustc-env=FUSE_ADVICE={ADVICE}");
    if let Err(error) = File::options().read(true).write(true).open("/dev/fuse") {
        println!("cargo::rustc-cfg=no_fuse");
        println!(
            "cargo::warning=the tests that need FUSE will be ignored, because /dev/fuse cannot be \
             opened: {error}. To enable them, {ADVICE}."
        );
        // Cargo cannot watch permissions. A missing file makes it run this script every time.
        println!("cargo::rerun-if-changed=/dev/fuse/missing");
    } else {
        println!("cargo::rerun-if-changed=build.rs");
    }
}
