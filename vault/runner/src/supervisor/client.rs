//! The daemon's client for its supervisor, which holds the resources that must outlive this
//! process.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::messages::{SupervisorMessage, receive_message, send_message};
use crate::channel::Wait;

/// How long to retry sending. A healthy supervisor reads messages almost immediately.
const SEND_TIMEOUT: Duration = Duration::from_millis(500);

/// The connection to the supervisor, if there is one. Clones share the connection.
#[derive(Clone, Default)]
pub struct SupervisorClient(Option<Arc<Connection>>);

struct Connection {
    socket: OwnedFd,
    /// Set when the supervisor has died. The daemon continues without it.
    is_closed: AtomicBool,
}

/// Descriptors saved by a previous daemon.
pub struct SavedDescriptors {
    pub key: String,
    pub note: Vec<u8>,
    pub files: Vec<OwnedFd>,
}

impl SupervisorClient {
    /// Receives the descriptors that the previous daemon saved. Standard input is the supervisor's
    /// socket.
    pub fn take_over() -> io::Result<(Self, Vec<SavedDescriptors>)> {
        let socket = io::stdin().as_fd().try_clone_to_owned()?;
        let mut saved = Vec::new();
        loop {
            let received = match receive_message(socket.as_fd(), Wait::Yes) {
                // Skip entries from another daemon version that cannot be decoded.
                Err(Errno::BADMSG | Errno::MSGSIZE) => continue,
                result => result?.ok_or(io::ErrorKind::UnexpectedEof)?,
            };

            match received.message {
                SupervisorMessage::All => {
                    let connection = Connection { socket, is_closed: AtomicBool::new(false) };
                    return Ok((Self(Some(Arc::new(connection))), saved));
                }
                SupervisorMessage::Keep { key, note } => {
                    saved.push(SavedDescriptors { key, note, files: received.files });
                }
                SupervisorMessage::Forget { .. } | SupervisorMessage::Serving => {}
            }
        }
    }

    pub fn is_connected(&self) -> bool {
        self.0.as_ref().is_some_and(|connection| !connection.is_closed.load(Ordering::Relaxed))
    }

    /// Saves descriptors with the supervisor, replacing any with the same key.
    pub fn save_descriptors(
        &self,
        key: &str,
        note: &[u8],
        files: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let message = SupervisorMessage::Keep { key: key.to_owned(), note: note.to_vec() };
        Ok(self.send(&message, files)?)
    }

    pub fn remove_descriptors(&self, key: &str) {
        self.notify(&SupervisorMessage::Forget { key: key.to_owned() });
    }

    /// Notifies the supervisor that this daemon is serving.
    pub fn notify_serving(&self) {
        self.notify(&SupervisorMessage::Serving);
    }

    fn notify(&self, message: &SupervisorMessage) {
        if let Err(error) = self.send(message, &[]) {
            tracing::warn!(%error, "the supervisor is not responding: tasks will stop with this daemon");
        }
    }

    /// Sends a message, retrying briefly if the socket is full. A stalled supervisor must not block
    /// this process.
    fn send(&self, message: &SupervisorMessage, files: &[BorrowedFd<'_>]) -> Result<(), Errno> {
        let Some(connection) = self.0.as_ref().filter(|_| self.is_connected()) else {
            return Ok(());
        };
        let deadline = Instant::now() + SEND_TIMEOUT;
        loop {
            match send_message(connection.socket.as_fd(), message, files, Wait::No) {
                Err(Errno::PIPE | Errno::CONNRESET) => {
                    connection.is_closed.store(true, Ordering::Relaxed);
                    tracing::warn!("the supervisor has died: tasks will stop with this daemon");
                    return Ok(());
                }
                Err(Errno::AGAIN | Errno::TOOMANYREFS) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                result => return result,
            }
        }
    }
}
