//! Encoding of messages between processes on this node. Messages from another version may contain
//! unknown fields.

use coffer_proto::bound::{self, Bounded};
use prost::Message;
use thiserror::Error;

/// An error for a message that is malformed or lacks a required field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("invalid message")]
pub struct DecodeError;

impl From<DecodeError> for std::io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Returns an empty slice. Only the feature `planted` can append an unknown field, which the
/// upgrade tests use.
#[cfg(not(feature = "planted"))]
const fn later_field() -> &'static [u8] {
    &[]
}

pub fn encode(message: &impl Message) -> Vec<u8> {
    [&message.encode_to_vec(), later_field()].concat()
}

pub fn decode<M: Message + Bounded + Default>(bytes: &[u8]) -> Result<M, DecodeError> {
    bound::decode_stored(bytes).map_err(|_| DecodeError)
}

/// Returns a field that no version defines, if `COFFER_PLANTED_FIELD` is set. It is appended to
/// every message sent to other processes on this node.
#[cfg(feature = "planted")]
fn later_field() -> &'static [u8] {
    static FIELD: std::sync::OnceLock<&[u8]> = std::sync::OnceLock::new();
    let is_planted = || std::env::var_os("COFFER_PLANTED_FIELD").is_some();
    // Field number 1,000, with the value 1.
    FIELD.get_or_init(|| if is_planted() { &[0xc0, 0x3e, 1] } else { &[] })
}

#[cfg(test)]
mod tests {
    use coffer_proto::processes as wire;
    use coffer_proto::processes::launch_request::Request;

    use super::*;

    #[test]
    fn unknown_fields_are_ignored() {
        let message = wire::LaunchRequest { request: Some(Request::Probe(3)) };
        let extended = [encode(&message), vec![0xc0, 0x3e, 1]].concat();
        assert_eq!(decode(&extended), Ok(message));
        // The request type itself may be unknown.
        assert_eq!(decode(&[0xc0, 0x3e, 1]), Ok(wire::LaunchRequest { request: None }));
        assert_eq!(decode::<wire::LaunchRequest>(&[0xc0]), Err(DecodeError));
    }
}
