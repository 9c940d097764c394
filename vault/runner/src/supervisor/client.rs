//! The daemon's side of its supervisor: what has to outlive this process is left with it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::messages::{Heard, Word, hear, say};
use crate::channel::Wait;

/// What is said in one moment is heard in the next.
const PATIENCE: Duration = Duration::from_millis(500);

/// The way to the supervisor, if there is one. Copies lead to the same one.
#[derive(Clone, Default)]
pub struct SupervisorClient(Option<Arc<Way>>);

struct Way {
    socket: OwnedFd,
    /// The supervisor has died. The daemon goes on alone.
    is_closed: AtomicBool,
}

/// Something that a daemon before this one left.
pub struct SavedDescriptors {
    pub key: String,
    pub note: Vec<u8>,
    pub files: Vec<OwnedFd>,
}

impl SupervisorClient {
    /// Takes over from the daemon before this one. The supervisor's socket is standard input.
    pub fn take_over() -> io::Result<(Self, Vec<SavedDescriptors>)> {
        let socket = io::stdin().as_fd().try_clone_to_owned()?;
        let mut kept = Vec::new();
        loop {
            let heard = match hear(socket.as_fd(), Wait::Yes) {
                // From another version of the daemon: what it is about cannot be taken up.
                Err(Errno::BADMSG | Errno::MSGSIZE) => continue,
                heard => heard?,
            };
            let Some(Heard { word, files }) = heard else {
                return Err(io::ErrorKind::UnexpectedEof.into());
            };
            match word {
                Word::All => {
                    let way = Way { socket, is_closed: AtomicBool::new(false) };
                    return Ok((Self(Some(Arc::new(way))), kept));
                }
                Word::Keep { key, note } => kept.push(SavedDescriptors { key, note, files }),
                Word::Forget { .. } | Word::Serving => {}
            }
        }
    }

    pub fn is_there(&self) -> bool {
        self.0.as_ref().is_some_and(|way| !way.is_closed.load(Ordering::Relaxed))
    }

    /// Leaves descriptors with the supervisor, in place of what it had under the same key.
    pub fn keep(&self, key: &str, note: &[u8], files: &[BorrowedFd<'_>]) -> io::Result<()> {
        let word = Word::Keep { key: key.to_owned(), note: note.to_vec() };
        Ok(self.say(&word, files)?)
    }

    pub fn forget(&self, key: &str) {
        self.tell(&Word::Forget { key: key.to_owned() });
    }

    /// From now on somebody answers again.
    pub fn serving(&self) {
        self.tell(&Word::Serving);
    }

    fn tell(&self, word: &Word) {
        if let Err(error) = self.say(word, &[]) {
            tracing::warn!(%error, "the supervisor does not respond: tasks will stop with this daemon");
        }
    }

    /// Waits for a moment if much is said at once. A supervisor that stands still must not hold this process up.
    fn say(&self, word: &Word, files: &[BorrowedFd<'_>]) -> Result<(), Errno> {
        let Some(way) = self.0.as_ref().filter(|_| self.is_there()) else { return Ok(()) };
        let until = Instant::now() + PATIENCE;
        loop {
            match say(way.socket.as_fd(), word, files, Wait::No) {
                Err(Errno::PIPE | Errno::CONNRESET) => {
                    way.is_closed.store(true, Ordering::Relaxed);
                    tracing::warn!("the supervisor has died: tasks will stop with this daemon");
                    return Ok(());
                }
                Err(Errno::AGAIN | Errno::TOOMANYREFS) if Instant::now() < until => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                said => return said,
            }
        }
    }
}
