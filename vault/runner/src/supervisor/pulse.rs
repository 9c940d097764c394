//! Periodically probes the secrets file system, as a task would, to check that it is being served.
//! The probe has its own thread because it may block forever.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::AtFlags;
use rustix::io::Errno;
use tokio::time::Instant;

/// The interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The daemon is considered hung after this long without a response.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

/// The time of the last response. Dropping this stops the thread once its current probe returns.
pub(super) struct LivenessProbe(Arc<Mutex<Instant>>);

impl LivenessProbe {
    /// Starts probing through the file system's root descriptor.
    pub(super) fn start(root: &OwnedFd) -> Option<Self> {
        let root = root.try_clone().ok()?;
        let last_response = Arc::new(Mutex::new(Instant::now()));
        let weak = Arc::downgrade(&last_response);
        let probe_loop = move || {
            while weak.upgrade().is_some() {
                let last_response = probe_file_system(&root).then(|| weak.upgrade()).flatten();
                last_response.as_deref().map(record_response);
                std::thread::sleep(PROBE_INTERVAL);
            }
        };
        std::thread::Builder::new().name("pulse".to_owned()).spawn(probe_loop).ok()?;
        Some(Self(last_response))
    }

    /// Resets the timer, because a daemon is serving again.
    pub(super) fn reset(&self) {
        record_response(&self.0);
    }

    /// Returns the time at which the daemon will be considered hung.
    pub(super) fn hang_deadline(&self) -> Instant {
        *self.0.lock() + HANG_TIMEOUT
    }

    pub(super) fn is_hung(&self) -> bool {
        self.hang_deadline() <= Instant::now()
    }
}

/// Blocks until the file system responds. A closed connection counts as a response, because the
/// daemon handles that case itself.
fn probe_file_system(root: &OwnedFd) -> bool {
    let expected_errors = [Errno::NOENT, Errno::NOTCONN, Errno::CONNABORTED, Errno::NODEV];
    let result = rustix::fs::statat(root, "pulse", AtFlags::empty());
    result.map_or_else(|error| expected_errors.contains(&error), |_| true)
}

fn record_response(last_response: &Mutex<Instant>) {
    *last_response.lock() = Instant::now();
}
