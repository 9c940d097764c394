//! Finds the process that holds a port that the daemon needs. Only root can see other users'
//! processes.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use coffer_core::node::listeners::conflicting_inodes;

/// Returns the PID and name of the process listening on `addr`.
pub fn port_holder(addr: SocketAddr) -> Option<(u32, String)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let tables = tables.map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets = tables.iter().flat_map(|table| conflicting_inodes(table, addr));
    let sockets: Vec<PathBuf> = sockets.map(|inode| format!("socket:[{inode}]").into()).collect();
    let holds_socket = |pid: &u32| {
        let fds = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let mut links = fds.filter_map(|entry| fs::read_link(entry.path()).ok());
        links.any(|link| sockets.contains(&link))
    };
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let pid = pids.find(holds_socket)?;
    Some((pid, fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim().to_owned()))
}
