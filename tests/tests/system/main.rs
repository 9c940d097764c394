//! Tests of whole programs and of their disks. They are one program: cargo runs one after the other, and would wait with idle
//! cores for the last slow test of each. `cargo test -p coffer-tests --test system cluster::` runs one part.

mod access;
mod attacks;
mod backup;
mod bad_input;
mod canary;
mod cluster;
mod crash;
mod damage;
mod end_to_end;
mod engine;
mod faults;
mod golden;
mod hostile;
mod kernels;
mod lock;
mod metrics;
mod operations;
mod planted;
mod soak;
mod store;

/// Whether daemons that this user starts deliver through FUSE, rather than as files in memory.
fn has_fuse() -> bool {
    std::fs::File::options().read(true).write(true).open("/dev/fuse").is_ok()
}

/// Whether this user can list a daemon's descriptors. Reports a skip if not.
fn can_inspect_daemons() -> bool {
    let is_root = coffer_tests::node::is_root();
    if !is_root {
        coffer_tests::skipped("needs root: the daemon hides its descriptors from its own user");
    }
    is_root
}
