//! Asks the file system of secrets, again and again, whether somebody serves it: as a task would, and in a thread, for an
//! answer may never come.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::AtFlags;
use rustix::io::Errno;
use tokio::time::Instant;

/// Between two questions.
const EVERY: Duration = Duration::from_secs(5);
/// Without an answer for so long, the daemon hangs.
const SILENCE: Duration = Duration::from_secs(20);

/// When it answered last. The thread ends with this, once it is answered.
pub(super) struct Pulse(Arc<Mutex<Instant>>);

impl Pulse {
    /// Begins to ask by the root of the file system.
    pub(super) fn start(root: &OwnedFd) -> Option<Self> {
        let root = root.try_clone().ok()?;
        let last = Arc::new(Mutex::new(Instant::now()));
        let heard = Arc::downgrade(&last);
        let ask = move || {
            while heard.upgrade().is_some() {
                let last = Some(&heard).filter(|_| is_answered(&root)).and_then(Weak::upgrade);
                last.as_deref().map(set);
                std::thread::sleep(EVERY);
            }
        };
        std::thread::Builder::new().name("pulse".to_owned()).spawn(ask).ok()?;
        Some(Self(last))
    }

    /// It serves again: its time begins anew.
    pub(super) fn heard(&self) {
        set(&self.0);
    }

    /// When it will have been silent for too long.
    pub(super) fn silent_at(&self) -> Instant {
        *self.0.lock() + SILENCE
    }

    pub(super) fn is_silent(&self) -> bool {
        self.silent_at() <= Instant::now()
    }
}

/// Returns once there is an answer. An end of the connection is one, too: the daemon sees to that itself.
fn is_answered(root: &OwnedFd) -> bool {
    let ends = [Errno::NOENT, Errno::NOTCONN, Errno::CONNABORTED, Errno::NODEV];
    let answer = rustix::fs::statat(root, "pulse", AtFlags::empty());
    answer.map_or_else(|error| ends.contains(&error), |_| true)
}

fn set(last: &Mutex<Instant>) {
    *last.lock() = Instant::now();
}
