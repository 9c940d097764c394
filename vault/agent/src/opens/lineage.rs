//! Tells a program's own processes from health checks and `docker exec`, by their ancestors.

use std::fs;

/// A process with more ancestors than this counts as unidentified.
const DEPTH_MAX: usize = 32;
/// The ID that a task's command has in its own PID namespace, as the first child of its init.
const COMMAND_PID: u32 = 2;

pub(crate) struct Process {
    pub pid: u32,
    parent: u32,
    group: u32,
    session: u32,
    /// The ID in its own PID namespace.
    inner_pid: u32,
}

impl Process {
    fn of_thread(tid: u32) -> Option<Self> {
        let status = fs::read(format!("/proc/{tid}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let values = |name| {
            Some(status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace())
        };
        let first = |name| values(name)?.next()?.parse().ok();
        Some(Self {
            // These are 0 if the process was reaped while the file was being read.
            pid: first("Tgid:").filter(|pid| *pid != 0)?,
            parent: first("PPid:")?,
            group: first("NSpgid:")?,
            session: first("NSsid:")?,
            inner_pid: values("NStgid:")?.next_back()?.parse().ok()?,
        })
    }

    /// Returns whether a task's init started this process as a health check or a reload command.
    /// Those get a process group of their own, whereas a daemon also starts its own session.
    pub(super) fn is_side_command_of(&self, init: u32) -> bool {
        self.parent == init
            && self.session == init
            && self.group == self.pid
            && self.inner_pid != COMMAND_PID
    }
}

/// Returns a thread's process and its ancestors, up to the first that `is_init`, if any. Returns
/// `None` if one of them has exited.
pub(crate) fn of(mut tid: u32, is_init: impl Fn(u32) -> bool) -> Option<Vec<Process>> {
    let mut lineage = Vec::new();
    while lineage.len() < DEPTH_MAX {
        let process = Process::of_thread(tid)?;
        let is_last = is_init(process.pid) || process.parent <= 1;
        tid = process.parent;
        lineage.push(process);
        if is_last {
            return Some(lineage);
        }
    }
    None
}
