//! The machine's clock and limits, and the CPU and memory usage of its processes.

use std::time::Duration;
use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Returns the monotonic time.
pub fn now_ns() -> u128 {
    let now = clock_gettime(ClockId::Monotonic);
    Duration::try_from(now).unwrap_or_default().as_nanos()
}

/// Allows as many open files as possible, because each simulated worker needs several.
pub fn raise_file_limit() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Returns a field from `/proc/PID/status`, in bytes.
pub fn memory(pid: u32, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// Returns a process's user and system CPU time, in clock ticks.
fn process_ticks(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name in parentheses can contain anything, so count fields from after it.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let fields: Vec<&str> = fields.split_whitespace().collect();
    let field = |index: usize| fields.get(index).and_then(|text| text.parse::<u64>().ok());
    field(11).unwrap_or(0) + field(12).unwrap_or(0)
}

/// The CPU time of some processes at the start of a measurement.
pub struct Meter(Vec<(u32, u64)>);

impl Meter {
    pub fn start(pids: &[u32]) -> Self {
        Self(pids.iter().map(|pid| (*pid, process_ticks(*pid))).collect())
    }

    /// Returns the CPU time that the processes have used together since the start.
    pub fn cpu_time(&self) -> Duration {
        let ticks = self.0.iter().map(|(pid, start)| process_ticks(*pid).saturating_sub(*start));
        let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
        Duration::from_secs_f64(ticks.sum::<u64>() as f64 / ticks_per_second)
    }
}
