//! What a supervisor and its daemon say to each other: small messages beside descriptors. A newer daemon may run under an
//! older supervisor, and the other way round.

use std::os::fd::{BorrowedFd, OwnedFd};

use coffer_proto::processes as wire;
use coffer_proto::processes::supervisor_message::Said;
use rustix::io::Errno;

use crate::channel::{self, Wait};
use crate::{DecodeError, message};

/// A word, either way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word {
    /// These descriptors stay when the daemon goes. Said again by the supervisor to the next one.
    Keep { key: String, note: Vec<u8> },
    /// They are needed no more.
    Forget { key: String },
    /// The daemon serves.
    Serving,
    /// That was all that was kept.
    All,
}

impl Word {
    pub fn encode(&self) -> Vec<u8> {
        let said = match self.clone() {
            Self::Keep { key, note } => Said::Keep(wire::Keep { key, note }),
            Self::Forget { key } => Said::Forget(key),
            Self::Serving => Said::Serving(wire::Nothing {}),
            Self::All => Said::All(wire::Nothing {}),
        };
        message::encode(&wire::SupervisorMessage { said: Some(said) })
    }

    /// Reads a word. One that only a later version knows is none.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message: wire::SupervisorMessage = message::decode(bytes)?;
        let word = match message.said.ok_or(DecodeError)? {
            Said::Keep(wire::Keep { key, note }) => Self::Keep { key, note },
            Said::Forget(key) => Self::Forget { key },
            Said::Serving(_) => Self::Serving,
            Said::All(_) => Self::All,
        };
        Ok(word)
    }
}

/// Says a word with its descriptors.
pub(crate) fn say(
    socket: BorrowedFd<'_>,
    word: &Word,
    files: &[BorrowedFd<'_>],
    wait: Wait,
) -> Result<(), Errno> {
    channel::send(socket, &word.encode(), files, wait)
}

/// What was heard, with its descriptors.
pub struct Heard {
    pub word: Word,
    pub files: Vec<OwnedFd>,
}

/// Hears the next one; nothing once the other side is gone.
pub(crate) fn hear(socket: BorrowedFd<'_>, wait: Wait) -> Result<Option<Heard>, Errno> {
    let Some(message) = channel::receive(socket, wait)? else { return Ok(None) };
    let word = Word::decode(&message.bytes).map_err(|_| Errno::BADMSG)?;
    Ok(Some(Heard { word, files: message.descriptors }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_read_as_they_were_said_and_cut_ones_are_refused() {
        let key = || "task-1".to_owned();
        for word in [
            Word::Keep { key: key(), note: vec![1, 2] },
            Word::Forget { key: key() },
            Word::Serving,
            Word::All,
        ] {
            let bytes = word.encode();
            assert_eq!(Word::decode(&bytes), Ok(word));
            assert!((0..bytes.len()).all(|length| Word::decode(&bytes[..length]).is_err()));
        }
        assert_eq!(Word::decode(&[9]), Err(DecodeError));
    }
}
