//! Helpers for inspecting the host's processes and waiting on them.

use std::fs;
use std::time::{Duration, Instant};

use coffer_tests::wait::WAIT_TIMEOUT;

/// Polls until a condition holds.
pub(crate) async fn poll_until(description: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{description}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Returns the other processes whose command line contains `text`.
pub(crate) fn processes_with(text: &str) -> Vec<u32> {
    let current_pid = std::process::id();
    let pids = fs::read_dir("/proc").unwrap().flatten();
    pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            *pid != current_pid && String::from_utf8_lossy(&line).contains(text)
        })
        .collect()
}

/// Counts this process's unreaped children.
pub(crate) fn child_count() -> usize {
    let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
    // A thread may exit while we read.
    let lists =
        tasks.map(|task| fs::read_to_string(task.path().join("children")).unwrap_or_default());
    lists.map(|list| list.split_whitespace().count()).sum()
}

pub(crate) fn descriptor_count() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

pub(crate) fn is_alive(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    // A zombie counts as dead.
    !status.is_empty() && !field(&status, "State").starts_with('Z')
}

pub(crate) fn parent_of(pid: u32) -> u32 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    field(&status, "PPid").parse().unwrap()
}

pub(crate) fn field<'a>(status: &'a str, name: &str) -> &'a str {
    let line = status.lines().find(|line| line.starts_with(&format!("{name}:"))).unwrap();
    line.split_once(':').unwrap().1.trim()
}

pub(crate) fn kill(pid: u32) {
    let pid = rustix::process::Pid::from_raw(pid.cast_signed()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap();
}
