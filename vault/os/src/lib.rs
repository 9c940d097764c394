//! The operating system layer: clock, randomness, disk, service manager and sockets, with hooks
//! that let a simulation replace them.

pub mod address;
pub mod clock;
pub mod completion;
pub mod counters;
pub mod cpu_share;
pub mod disk_space;
pub mod entropy;
pub mod error_chain;
pub mod fail_stop;
pub mod filter;
pub mod host_port;
pub mod login_user;
pub mod oom;
pub mod per_key;
pub mod poll_limiter;
pub mod port_holder;
pub mod rootless;
pub mod sandbox;
pub mod side_runtime;
pub mod simulation;
pub mod state_dir;
pub mod systemd;
pub mod throttle;

use coffer_core::limits::HOST_BYTES_MAX;
use coffer_core::node::connection_slots;

/// Returns the UID that per-user limits are charged to. All UIDs in one of this host's subordinate
/// ranges count as a single user.
pub fn accounting_uid(uid: u32) -> u32 {
    let ranges = std::fs::read_to_string("/etc/subuid").unwrap_or_default();
    connection_slots::accounting_uid(&ranges, uid)
}

/// Returns the hostname, sanitized because the kernel allows arbitrary bytes.
pub fn hostname() -> String {
    if let Some(simulation) = simulation::simulation() {
        return simulation.hostname();
    }
    let uname = rustix::system::uname();
    let sanitize = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte) } else { '-' };
    let name: String =
        uname.nodename().to_bytes().iter().take(HOST_BYTES_MAX).map(sanitize).collect();
    if name.is_empty() { "localhost".to_owned() } else { name }
}
