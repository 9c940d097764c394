//! The unlock key, which protects the managers' disks while autolock is on. It uses Swarm's text
//! format: `SWMKEY-1-` followed by 32 bytes in unpadded base64.

use subtle::{Choice, ConditionallySelectable as _, ConstantTimeEq as _};
use zeroize::{Zeroize, Zeroizing};

/// The length of an unlock key in bytes.
pub const KEY_BYTES: usize = 32;
const PREFIX: &[u8] = b"SWMKEY-1-";
/// The number of characters after the prefix: 32 bytes in unpadded base64.
const DIGITS: usize = 43;
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// An unlock key. It deliberately does not implement `Debug`, `Clone` or `PartialEq`.
pub struct UnlockKey(Box<Zeroizing<[u8; KEY_BYTES]>>);

/// An error for a malformed unlock key. The message matches Swarm's and does not say which part is
/// wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid key string")]
pub struct KeyTextError;

impl UnlockKey {
    /// Creates a key from a copy of the bytes.
    pub fn new(bytes: &[u8; KEY_BYTES]) -> Self {
        let mut key = Box::new(Zeroizing::new([0; KEY_BYTES]));
        key.copy_from_slice(bytes);
        Self(key)
    }

    /// Parses a key. Surrounding whitespace is ignored, since copying and pasting often adds it.
    pub fn parse(text: &str) -> Result<Self, KeyTextError> {
        let digits = text.trim().as_bytes().strip_prefix(PREFIX).ok_or(KeyTextError)?;
        if digits.len() != DIGITS {
            return Err(KeyTextError);
        }

        // This decodes by hand, so that no table is indexed with a secret digit and no copy of the
        // key is left behind. Each digit adds six bits to `pending`, until they fill a byte.
        let mut key = Box::new(Zeroizing::new([0; KEY_BYTES]));
        let mut pending = 0_u32;
        let mut pending_bits = 0_u32;
        let mut key_bytes = key.iter_mut();
        for digit in digits {
            pending = (pending << 6) | decode_digit(*digit).ok_or(KeyTextError)?;
            pending_bits = pending_bits.saturating_add(6);
            if pending_bits >= 8 {
                pending_bits = pending_bits.saturating_sub(8);
                let byte = key_bytes.next().ok_or(KeyTextError)?;
                *byte = u8::try_from((pending >> pending_bits) & 0xff).map_err(|_| KeyTextError)?;
                pending &= (1_u32 << pending_bits).wrapping_sub(1);
            }
        }

        // The last digit has two spare bits. Require them to be zero, so that each key has only one
        // encoding.
        let is_exact = pending == 0;
        pending.zeroize();
        if is_exact { Ok(Self(key)) } else { Err(KeyTextError) }
    }

    /// Encodes the key as text.
    pub fn to_text(&self) -> Zeroizing<String> {
        // Allocate the full size up front, because reallocating would leave copies behind.
        let mut text = Zeroizing::new(String::with_capacity(64));
        text.push_str("SWMKEY-1-");
        let mut pending = 0_u32;
        let mut pending_bits = 0_u32;
        for byte in self.0.iter() {
            pending = (pending << 8) | u32::from(*byte);
            pending_bits = pending_bits.saturating_add(8);
            while pending_bits >= 6 {
                pending_bits = pending_bits.saturating_sub(6);
                text.push(encode_digit(pending >> pending_bits));
            }
        }
        text.push(encode_digit(pending << 6_u32.saturating_sub(pending_bits)));
        pending.zeroize();
        text
    }

    pub fn expose(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    /// Compares the key with `other` in constant time. Only the length affects the timing.
    pub fn equals(&self, other: &[u8]) -> bool {
        self.0.as_slice().ct_eq(other).into()
    }
}

/// Decodes a base64 digit in constant time by always scanning the whole alphabet.
fn decode_digit(digit: u8) -> Option<u32> {
    let mut value = 0;
    let mut is_known = Choice::from(0);
    for (candidate, number) in ALPHABET.iter().zip(0_u32..) {
        let is_same = candidate.ct_eq(&digit);
        value.conditional_assign(&number, is_same);
        is_known |= is_same;
    }
    bool::from(is_known).then_some(value)
}

/// Returns the base64 digit for the low six bits.
fn encode_digit(value: u32) -> char {
    let mut digit = 0_u8;
    for (candidate, number) in ALPHABET.iter().zip(0_u32..) {
        digit.conditional_assign(candidate, number.ct_eq(&(value & 0x3f)));
    }
    char::from(digit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use static_assertions::assert_not_impl_any;

    assert_not_impl_any!(UnlockKey: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

    #[test]
    fn key_text_round_trips() {
        let ascending: [u8; 32] = std::array::from_fn(|i| u8::try_from(i).unwrap());
        for (bytes, text) in [
            ([0; 32], "SWMKEY-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"),
            ([0xff; 32], "SWMKEY-1-//////////////////////////////////////////8"),
            (ascending, "SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"),
        ] {
            assert_eq!(UnlockKey::new(&bytes).to_text().as_str(), text);
            let parsed = UnlockKey::parse(&format!(" {text}\n")).ok().unwrap();
            assert_eq!(parsed.expose(), &bytes);
        }
    }

    // Covers case 34 in docs/attacks.md.
    #[test]
    fn malformed_keys_all_give_the_same_error() {
        let key = UnlockKey::new(&[7; 32]).to_text();
        let huge = "A".repeat(10 << 20);
        let short = key.trim_end_matches('c');
        let long = format!("{}A", key.as_str());
        let padded = format!("{}=", key.as_str());
        let lower = key.to_lowercase();
        // Build a non-canonical encoding of the same bytes. It is invalid because its last two bits
        // are not zero.
        let non_canonical = key.replace("Bwc", "Bwd");
        for text in
            ["", " ", "SWMKEY-1-", "SWMKEY-2-", "SWMTKN-1-a-b", short, &long, &padded, &lower]
                .into_iter()
                .chain([non_canonical.as_str(), &huge])
        {
            assert_eq!(UnlockKey::parse(text).err(), Some(KeyTextError));
        }
        assert_eq!(KeyTextError.to_string(), "invalid key string");
    }

    // Covers case 34 in docs/attacks.md.
    #[test]
    fn keys_are_equal_only_if_all_bytes_match() {
        let key = UnlockKey::new(&[7; 32]);
        assert!(key.equals(&[7; 32]));
        for index in 0..KEY_BYTES {
            let mut other = [7; 32];
            other[index] ^= 1;
            assert!(!key.equals(&other), "byte {index}");
        }
        // Identical differences must not cancel each other out.
        let mut other = [7; 32];
        (other[0], other[31]) = (6, 6);
        assert!(!key.equals(&other));
        assert!(!key.equals(&[7; 31]) && !key.equals(&[]));
    }
}
