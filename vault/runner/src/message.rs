//! Messages between processes of this node, as bytes. One that another version wrote may say more than this one knows.

use coffer_proto::bound::{self, Bounded};
use prost::Message;
use thiserror::Error;

/// Bytes that are no message, or one without what it is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("not a message of this program")]
pub struct DecodeError;

impl From<DecodeError> for std::io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Nothing, outside the tests of upgrades.
#[cfg(not(debug_assertions))]
const fn later_field() -> &'static [u8] {
    &[]
}

pub fn encode(message: &impl Message) -> Vec<u8> {
    [&message.encode_to_vec(), later_field()].concat()
}

pub fn decode<M: Message + Bounded + Default>(bytes: &[u8]) -> Result<M, DecodeError> {
    bound::decode_stored(bytes).map_err(|_| DecodeError)
}

#[cfg(test)]
mod tests {
    use coffer_proto::processes as wire;
    use coffer_proto::processes::launch_request::Asked;

    use super::*;

    #[test]
    fn what_a_later_version_says_beside_is_passed_over() {
        let message = wire::LaunchRequest { asked: Some(Asked::Probe(3)) };
        let longer = [encode(&message), vec![0xc0, 0x3e, 1]].concat();
        assert_eq!(decode(&longer), Ok(message));
        // Not even what it is about may be known.
        assert_eq!(decode(&[0xc0, 0x3e, 1]), Ok(wire::LaunchRequest { asked: None }));
        assert_eq!(decode::<wire::LaunchRequest>(&[0xc0]), Err(DecodeError));
    }
}

/// A field that no version knows yet. With `COFFER_PLANTED_FIELD` it is behind each message to other processes of this
/// node.
#[cfg(debug_assertions)]
fn later_field() -> &'static [u8] {
    static FIELD: std::sync::OnceLock<&[u8]> = std::sync::OnceLock::new();
    let is_later = || std::env::var_os("COFFER_PLANTED_FIELD").is_some();
    // Number 1,000, and 1 in it.
    FIELD.get_or_init(|| if is_later() { &[0xc0, 0x3e, 1] } else { &[] })
}
