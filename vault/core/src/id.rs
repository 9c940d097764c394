//! Object IDs, which are 25 base-36 characters generated from caller-supplied entropy.

use std::fmt;

use crate::number::saturate;

/// The number of random bytes needed for one ID.
pub const ENTROPY_BYTES: usize = 17;
const LEN: usize = 25;
const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// An error for an invalid ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an ID must be 25 characters from 0-9 and a-z")]
pub struct IdError;

/// An untyped ID, which can refer to any kind of object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId([u8; LEN]);

impl ObjectId {
    /// Creates an ID with about 129 random bits. This sets the entropy's top bit and encodes the
    /// result in base 36. The first digit is dropped, because setting that bit makes it
    /// predictable, and so is the last.
    pub fn from_entropy(entropy: [u8; ENTROPY_BYTES]) -> Self {
        // The number is too large for a `u128`, so it is held in 32-bit limbs.
        let [first, rest @ ..] = entropy;
        let mut limbs = [u32::from(first | 0x80), 0, 0, 0, 0];
        let (words, _) = rest.as_chunks();
        for (limb, word) in limbs.iter_mut().skip(1).zip(words) {
            *limb = u32::from_be_bytes(*word);
        }

        // A 136-bit number with its top bit set has 27 base-36 digits.
        let mut digits = [0_u8; LEN + 2];
        for chunk in digits.rchunks_mut(5) {
            let mut remainder = saturate::<usize>(divide(&mut limbs));
            for digit in chunk.iter_mut().rev() {
                *digit = *DIGITS.get(remainder % 36).expect("there are 36 digits");
                remainder /= 36;
            }
        }

        let [_, text @ .., _] = digits;
        Self(text)
    }

    /// Parses a complete ID.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        let bytes: [u8; LEN] = text.as_bytes().try_into().map_err(|_| IdError)?;
        let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'z');
        if bytes.iter().all(is_digit) { Ok(Self(bytes)) } else { Err(IdError) }
    }

    /// Returns the ID as a string.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// Returns the ID as bytes, for use as associated data when sealing a value.
    pub fn as_bytes(&self) -> &[u8; LEN] {
        &self.0
    }

    /// A lower bound for range searches. No object has this ID.
    pub const MIN: Self = Self([b'0'; LEN]);

    /// Returns the smallest ID with this prefix.
    pub(crate) fn first_with_prefix(prefix: &str) -> Option<Self> {
        let mut text = [b'0'; LEN];
        text.get_mut(..prefix.len())?.copy_from_slice(prefix.as_bytes());
        Some(Self(text))
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Divides a big-endian number by 36^5 in place. Returns the remainder, which is five base-36
/// digits.
fn divide(number: &mut [u32; 5]) -> u64 {
    const FIVE_DIGITS: u64 = 36_u64.pow(5);
    let mut remainder = 0_u64;
    for limb in number {
        // The value is below 36^5 * 2^32, so nothing overflows and the quotient fits in a limb.
        let value = remainder.wrapping_shl(32) | u64::from(*limb);
        *limb = saturate::<u32>(value.wrapping_div(FIVE_DIGITS));
        remainder = value.wrapping_rem(FIVE_DIGITS);
    }
    remainder
}

/// Defines a typed ID for one kind of object.
macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(ObjectId);

        impl $name {
            /// See `ObjectId::from_entropy`.
            pub fn from_entropy(entropy: [u8; ENTROPY_BYTES]) -> Self {
                Self(ObjectId::from_entropy(entropy))
            }
            /// Parses a complete ID.
            pub fn parse(text: &str) -> Result<Self, IdError> {
                ObjectId::parse(text).map(Self)
            }
            /// Returns the ID as a string.
            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
            /// Returns the untyped ID.
            pub fn object(self) -> ObjectId {
                self.0
            }
        }

        impl From<ObjectId> for $name {
            fn from(id: ObjectId) -> Self {
                Self(id)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

id_type!(
    /// The ID of a cluster.
    ClusterId
);
id_type!(
    /// The ID of a node.
    NodeId
);
id_type!(
    /// The ID of a service.
    ServiceId
);
id_type!(
    /// The ID of a task.
    TaskId
);
id_type!(
    /// The ID of a join token.
    TokenId
);

/// A request ID, which is 16 random bytes chosen by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub [u8; 16]);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entropy_becomes_25_characters_of_base_36() {
        let mut ascending = [0_u8; ENTROPY_BYTES];
        for (byte, value) in ascending.iter_mut().zip(0_u8..) {
            *byte = value;
        }
        for (entropy, expected) in [
            ([0_u8; ENTROPY_BYTES], "hvy0lj3x0b883f8e30fyp2172"),
            ([0xff; ENTROPY_BYTES], "zrw1727u0mgg6ugs60vxe42e4"),
            (ascending, "hw05xdvcpbrfi4jekqvbjy4b2"),
        ] {
            let id = ObjectId::from_entropy(entropy);
            assert_eq!(id.as_str(), expected, "{entropy:?}");
            assert_eq!(ObjectId::parse(id.as_str()), Ok(id));
        }
    }

    #[test]
    fn malformed_ids_are_rejected() {
        for text in ["", "abc", "ABCDEFGHIJKLMNOPQRSTUVWXY", "0123456789abcdefghijklmn\u{e4}"] {
            assert_eq!(ObjectId::parse(text), Err(IdError), "{text}");
        }
    }

    #[test]
    fn id_conversions_and_formatting_agree() {
        let id = ObjectId::from_entropy([0; ENTROPY_BYTES]);
        let text = "hvy0lj3x0b883f8e30fyp2172";
        let node = NodeId::parse(text).unwrap();
        assert_eq!(node, NodeId::from_entropy([0; ENTROPY_BYTES]));
        assert_eq!((node.object(), NodeId::from(id)), (id, node));
        assert_eq!([id.to_string(), format!("{id:?}"), node.to_string()], [text; 3]);
        assert_eq!((node.as_str(), id.as_bytes().as_slice()), (text, text.as_bytes()));
        assert_eq!(ObjectId::MIN.as_str(), "0".repeat(25));
    }

    #[test]
    fn prefix_search_starts_at_the_smallest_matching_id() {
        for (prefix, first) in [
            ("", Some("0000000000000000000000000")),
            ("ab", Some("ab00000000000000000000000")),
            ("abcdefghijklmnopqrstuvwxy", Some("abcdefghijklmnopqrstuvwxy")),
            ("abcdefghijklmnopqrstuvwxyz", None),
        ] {
            let actual = ObjectId::first_with_prefix(prefix);
            assert_eq!(actual.as_ref().map(ObjectId::as_str), first, "{prefix}");
        }
    }
}
