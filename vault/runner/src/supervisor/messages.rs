//! The messages between a supervisor and its daemon, which are small and may carry descriptors.
//! Either side may be a newer version than the other.

use std::os::fd::{BorrowedFd, OwnedFd};

use coffer_proto::processes as wire;
use coffer_proto::processes::supervisor_message::Message as WireMessage;
use rustix::io::Errno;

use crate::channel::{self, Wait};
use crate::{DecodeError, message};

/// A message in either direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SupervisorMessage {
    /// Keep these descriptors when the daemon exits. The supervisor replays this to the next
    /// daemon.
    Keep { key: String, note: Vec<u8> },
    /// Close the descriptors saved under this key.
    Forget { key: String },
    /// The daemon has started serving.
    Serving,
    /// All saved entries have been sent.
    All,
}

impl SupervisorMessage {
    pub fn encode(&self) -> Vec<u8> {
        let body = match self.clone() {
            Self::Keep { key, note } => WireMessage::Keep(wire::Keep { key, note }),
            Self::Forget { key } => WireMessage::Forget(key),
            Self::Serving => WireMessage::Serving(wire::Empty {}),
            Self::All => WireMessage::All(wire::Empty {}),
        };
        message::encode(&wire::SupervisorMessage { message: Some(body) })
    }

    /// Decodes a message. Fails for a message type that only a later version knows.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message: wire::SupervisorMessage = message::decode(bytes)?;
        let decoded = match message.message.ok_or(DecodeError)? {
            WireMessage::Keep(wire::Keep { key, note }) => Self::Keep { key, note },
            WireMessage::Forget(key) => Self::Forget { key },
            WireMessage::Serving(_) => Self::Serving,
            WireMessage::All(_) => Self::All,
        };
        Ok(decoded)
    }
}

/// Sends a message with its descriptors.
pub(crate) fn send_message(
    socket: BorrowedFd<'_>,
    message: &SupervisorMessage,
    files: &[BorrowedFd<'_>],
    wait: Wait,
) -> Result<(), Errno> {
    channel::send(socket, &message.encode(), files, wait)
}

/// A received message and its descriptors.
pub struct ReceivedMessage {
    pub message: SupervisorMessage,
    pub files: Vec<OwnedFd>,
}

/// Receives the next message, or `None` once the peer is gone.
pub(crate) fn receive_message(
    socket: BorrowedFd<'_>,
    wait: Wait,
) -> Result<Option<ReceivedMessage>, Errno> {
    let Some(datagram) = channel::receive(socket, wait)? else { return Ok(None) };
    let message = SupervisorMessage::decode(&datagram.bytes).map_err(|_| Errno::BADMSG)?;
    Ok(Some(ReceivedMessage { message, files: datagram.descriptors }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_truncated_ones_are_rejected() {
        let key = || "task-1".to_owned();
        for message in [
            SupervisorMessage::Keep { key: key(), note: vec![1, 2] },
            SupervisorMessage::Forget { key: key() },
            SupervisorMessage::Serving,
            SupervisorMessage::All,
        ] {
            let bytes = message.encode();
            assert_eq!(SupervisorMessage::decode(&bytes), Ok(message));
            assert!(
                (0..bytes.len()).all(|length| SupervisorMessage::decode(&bytes[..length]).is_err())
            );
        }
        assert_eq!(SupervisorMessage::decode(&[9]), Err(DecodeError));
    }
}
