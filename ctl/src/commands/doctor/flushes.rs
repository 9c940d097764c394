//! Measures disk flush latency. This runs in a child process, because a process blocked on a hung
//! disk cannot exit, and that is exactly when `coffer doctor` is needed.

use std::io::{self, BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::probe::{ProbeError, nearest_existing_path};
use crate::out;

/// The number of flushes to time.
const FLUSHES: usize = 20;
/// The number of bytes written before each flush. It matches the Raft log's smallest write.
const FLUSH_BYTES: usize = 4_096;
/// The time limit for the whole measurement.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// A flush counts as hung if it has been running for this long when the measurement times out. On a
/// disk that is merely slow, the last flush has usually only just begun.
const FLUSH_HUNG: Duration = Duration::from_secs(2);
/// The prefix that the child prints on failure, followed by an errno.
const FAILED: &str = "failed ";

/// The median and maximum flush latency, including the time spent on an unfinished flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FlushLatency {
    pub(super) median: Duration,
    pub(super) longest: Duration,
    /// Whether no flush completed, or the disk stopped responding after some did.
    pub(super) has_hung: bool,
}

/// Times flushes on the disk that holds, or would hold, the state directory.
pub(super) fn measure(state_dir: &Path) -> Result<FlushLatency, ProbeError> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["doctor", "--time-flushes", "--state-dir"]).arg(nearest_existing_path(state_dir));
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;

    // A pipe cannot be read with a timeout, so a thread forwards its lines. The thread ends with the
    // pipe, or when it sends to the dropped receiver.
    let output = BufReader::new(child.stdout.take().expect("standard output is piped"));
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });

    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let mut latencies = Vec::new();
    // The child prints a line after each flush, so the wait for a line is the time spent flushing.
    let unfinished = loop {
        let flush_start = Instant::now();
        match receiver.recv_timeout(deadline.saturating_duration_since(flush_start)) {
            Ok(line) => latencies.push(parse(&line)?),
            Err(mpsc::RecvTimeoutError::Timeout) => break Some(flush_start.elapsed()),
            Err(mpsc::RecvTimeoutError::Disconnected) => break None,
        }
    };

    if unfinished.is_none() {
        child.wait()?;
    } else {
        // Do not wait for the child, which cannot exit until the disk responds.
        child.kill()?;
    }
    Ok(summarize(latencies, unfinished))
}

/// Summarizes the completed flushes. `unfinished` is how long the next one had been running, if the
/// measurement timed out.
fn summarize(mut latencies: Vec<Duration>, unfinished: Option<Duration>) -> FlushLatency {
    let has_hung = latencies.is_empty() || unfinished.is_some_and(|elapsed| elapsed >= FLUSH_HUNG);

    latencies.extend(unfinished);
    latencies.sort_unstable();
    let median = latencies.get(latencies.len() / 2).copied().unwrap_or(FLUSH_TIMEOUT);
    FlushLatency { median, longest: latencies.last().copied().unwrap_or(FLUSH_TIMEOUT), has_hung }
}

fn parse(line: &str) -> io::Result<Duration> {
    if let Some(error) = line.strip_prefix(FAILED).and_then(|number| number.parse().ok()) {
        return Err(io::Error::from_raw_os_error(error));
    }
    line.parse().map(Duration::from_nanos).map_err(io::Error::other)
}

/// Runs in the child process and prints the duration of each flush.
pub(super) fn time_flushes(directory: &Path) -> io::Result<()> {
    let result = anonymous_file(directory).and_then(|file| {
        for _ in 0..FLUSHES {
            let start = Instant::now();
            rustix::io::write(&file, &[0; FLUSH_BYTES])?;
            rustix::fs::fdatasync(&file)?;
            // Stop if the write fails, which means that the parent has timed out and closed the
            // pipe.
            out::line(start.elapsed().as_nanos()).map_err(|_| Errno::PIPE)?;
        }
        Ok(())
    });
    result.or_else(|error| out::line(format!("{FAILED}{}", error.raw_os_error())))
}

/// Creates an anonymous temporary file. Without `O_TMPFILE` support, creates a named file and
/// unlinks it immediately.
fn anonymous_file(directory: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::WRONLY | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    match rustix::fs::open(directory, flags | OFlags::TMPFILE, mode) {
        Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::NOENT) => {}
        opened => return opened,
    }
    let path = directory.join(format!(".coffer-doctor-{}", std::process::id()));
    let file = rustix::fs::open(&path, flags | OFlags::CREATE | OFlags::EXCL, mode)?;
    rustix::fs::unlink(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_median_and_maximum_latency() {
        let ms = Duration::from_millis;
        let median_and_longest = |latencies: &[u64]| {
            let FlushLatency { median, longest, .. } =
                summarize(latencies.iter().copied().map(ms).collect(), None);
            (median, longest)
        };
        assert_eq!(median_and_longest(&[9, 1, 2]), (ms(2), ms(9)));
        assert_eq!(median_and_longest(&[]), (FLUSH_TIMEOUT, FLUSH_TIMEOUT));
        assert_eq!(parse("1500").unwrap(), Duration::from_nanos(1_500));
        assert_eq!(parse("failed 13").unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        parse("").unwrap_err();
    }

    #[test]
    fn hang_after_fast_flushes_is_reported() {
        let ms = Duration::from_millis;
        let hung = summarize(vec![ms(1); 3], Some(ms(4_997)));
        assert_eq!(hung, FlushLatency { median: ms(1), longest: ms(4_997), has_hung: true });
        assert!(!summarize(vec![ms(300); 16], Some(ms(200))).has_hung);
    }
}
