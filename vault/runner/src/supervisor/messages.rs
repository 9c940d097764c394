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

/// How a word is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// A message.
    #[default]
    Message,
    /// A tag and lengths, as holders of December 2026 and before have it: systemd keeps them over an upgrade.
    Tagged,
}

/// The first byte of each tagged word. No message begins so.
const TAGS: std::ops::RangeInclusive<u8> = 1..=4;

impl Word {
    pub fn encode(&self, form: Form) -> Vec<u8> {
        let said = match (form, self.clone()) {
            (Form::Message, Self::Keep { key, note }) => Said::Keep(wire::Keep { key, note }),
            (Form::Message, Self::Forget { key }) => Said::Forget(key),
            (Form::Message, Self::Serving) => Said::Serving(wire::Nothing {}),
            (Form::Message, Self::All) => Said::All(wire::Nothing {}),
            (Form::Tagged, Self::Keep { key, note }) => return tagged(1, &[key.as_bytes(), &note]),
            (Form::Tagged, Self::Forget { key }) => return tagged(2, &[key.as_bytes()]),
            (Form::Tagged, Self::Serving) => return tagged(3, &[]),
            (Form::Tagged, Self::All) => return tagged(4, &[]),
        };
        message::encode(&wire::SupervisorMessage { said: Some(said) })
    }

    /// Reads a word of either form. One that only a later version knows is none.
    pub fn decode(bytes: &[u8]) -> Result<(Self, Form), DecodeError> {
        if let Some((tag, rest)) = bytes.split_first().filter(|(tag, _)| TAGS.contains(tag)) {
            return Ok((untagged(*tag, rest).ok_or(DecodeError)?, Form::Tagged));
        }
        let message: wire::SupervisorMessage = message::decode(bytes)?;
        let word = match message.said.ok_or(DecodeError)? {
            Said::Keep(wire::Keep { key, note }) => Self::Keep { key, note },
            Said::Forget(key) => Self::Forget { key },
            Said::Serving(_) => Self::Serving,
            Said::All(_) => Self::All,
        };
        Ok((word, Form::Message))
    }
}

/// Each part behind its length.
fn tagged(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let part = |part: &&[u8]| {
        let length = u32::try_from(part.len()).expect("it fits one datagram");
        [&length.to_le_bytes()[..], part].concat()
    };
    std::iter::once(tag).chain(parts.iter().flat_map(part)).collect()
}

fn untagged(tag: u8, mut bytes: &[u8]) -> Option<Word> {
    let mut part = || {
        let (length, rest) = bytes.split_first_chunk()?;
        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        let (part, rest) = rest.split_at_checked(length)?;
        bytes = rest;
        Some(part.to_vec())
    };
    Some(match tag {
        1 => Word::Keep { key: String::from_utf8(part()?).ok()?, note: part()? },
        2 => Word::Forget { key: String::from_utf8(part()?).ok()? },
        3 => Word::Serving,
        _ => Word::All,
    })
}

/// Says a word with its descriptors.
pub(crate) fn say(
    socket: BorrowedFd<'_>,
    (word, form): (&Word, Form),
    files: &[BorrowedFd<'_>],
    wait: Wait,
) -> Result<(), Errno> {
    channel::send(socket, &word.encode(form), files, wait)
}

/// What was heard, with its descriptors.
pub struct Heard {
    pub word: Word,
    pub form: Form,
    pub files: Vec<OwnedFd>,
}

/// Hears the next one; nothing once the other side is gone.
pub(crate) fn hear(socket: BorrowedFd<'_>, wait: Wait) -> Result<Option<Heard>, Errno> {
    let Some(message) = channel::receive(socket, wait)? else { return Ok(None) };
    let (word, form) = Word::decode(&message.bytes).map_err(|_| Errno::BADMSG)?;
    Ok(Some(Heard { word, form, files: message.descriptors }))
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
            for form in [Form::Message, Form::Tagged] {
                assert_eq!(Word::decode(&word.encode(form)), Ok((word.clone(), form)));
            }
            let bytes = word.encode(Form::Tagged);
            for length in 0..bytes.len() {
                assert!(Word::decode(&bytes[..length]).is_err(), "{word:?} {length}");
            }
        }
        assert_eq!(Word::decode(&[9]), Err(DecodeError));
        // As the first holders said it.
        let kept = Word::Keep { key: "a".to_owned(), note: vec![7] };
        assert_eq!(kept.encode(Form::Tagged), [1, 1, 0, 0, 0, b'a', 1, 0, 0, 0, 7]);
    }
}
