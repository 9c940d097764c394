//! Reads system-wide and per-process CPU and memory usage from `/proc`.

use std::fs;
use std::time::Duration;

/// Returns a field from `/proc/PID/status`, in bytes.
pub fn memory(pid: u32, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// Returns a process's user and system CPU time, in clock ticks.
fn process_ticks(process: &str) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    // The name in parentheses can contain anything, so count fields from after it.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let fields: Vec<&str> = fields.split_whitespace().collect();
    let field = |index: usize| fields.get(index).and_then(|text| text.parse::<u64>().ok());
    field(11).unwrap_or(0) + field(12).unwrap_or(0)
}

/// Returns the busy and total ticks across all CPUs.
fn machine_ticks() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let first_line = stat.lines().next().unwrap_or_default();
    let fields: Vec<u64> =
        first_line.split_whitespace().filter_map(|text| text.parse().ok()).collect();
    // The fields are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is
    // included in the first two.
    let total: u64 = fields.iter().take(8).sum();
    let idle = fields.get(3).unwrap_or(&0) + fields.get(4).unwrap_or(&0);
    (total - idle, total)
}

/// The CPU counters at the start of a measurement.
pub struct Meter {
    servers: Vec<(u32, u64)>,
    client_ticks: u64,
    busy: u64,
    total: u64,
}

/// The CPU usage since a `Meter` was started.
#[derive(Clone, Debug, Default)]
pub struct CpuUsage {
    /// CPU time of each server.
    pub servers: Vec<Duration>,
    /// CPU time of this process.
    pub client: Duration,
    /// The fraction of total CPU used by unrelated processes, from 0 to 1.
    pub other_cpu: f64,
}

impl Meter {
    pub fn start(servers: &[u32]) -> Self {
        let servers = servers.iter().map(|pid| (*pid, process_ticks(&pid.to_string()))).collect();
        let (busy, total) = machine_ticks();
        Self { servers, client_ticks: process_ticks("self"), busy, total }
    }

    pub fn usage(&self) -> CpuUsage {
        let (busy, total) = machine_ticks();
        let current_ticks = |pid: &u32| process_ticks(&pid.to_string());
        let servers: Vec<u64> = self
            .servers
            .iter()
            .map(|(pid, start_ticks)| current_ticks(pid).saturating_sub(*start_ticks))
            .collect();
        let client_ticks = process_ticks("self").saturating_sub(self.client_ticks);
        let bench_ticks = client_ticks + servers.iter().sum::<u64>();
        let other_ticks = (busy - self.busy).saturating_sub(bench_ticks);
        let tick_secs = 1.0 / rustix::param::clock_ticks_per_second() as f64;
        let to_duration = |ticks: u64| Duration::from_secs_f64(ticks as f64 * tick_secs);
        CpuUsage {
            servers: servers.into_iter().map(to_duration).collect(),
            client: to_duration(client_ticks),
            other_cpu: other_ticks as f64 / (total - self.total).max(1) as f64,
        }
    }
}
