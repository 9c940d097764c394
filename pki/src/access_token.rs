//! Access tokens for programs that have no other way to log in. A token is `coffer_`, 30 random
//! base-62 characters, and their 6-character CRC-32. The prefix and checksum let secret scanners
//! find tokens and rule out lookalikes.

use ring::digest::{SHA256, digest};
use zeroize::Zeroizing;

const PREFIX: &str = "coffer_";
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The number of random characters in a token. Together they provide 178 bits of entropy.
const RANDOM_DIGITS: usize = 30;
const CHECK_DIGITS: usize = 6;
const TOKEN_BYTES: usize = 43;
/// The number of random bytes needed for a token. Using four bytes per character makes the modulo
/// bias negligible.
pub const ENTROPY_BYTES: usize = 120;

/// An access token. It deliberately does not implement `Debug`, `Clone` or `PartialEq`.
pub struct AccessToken(Zeroizing<String>);

/// An error from parsing a token. The message never includes the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid or mistyped token: expected the 43 characters printed by 'coffer access token create'"
)]
pub struct AccessTokenError;

impl AccessToken {
    /// Generates a token from random bytes.
    pub fn new(entropy: &[u8; ENTROPY_BYTES]) -> Self {
        let mut text = Zeroizing::new(String::with_capacity(TOKEN_BYTES));
        text.push_str(PREFIX);
        text.extend(entropy.as_chunks().0.iter().map(|chunk| digit(u32::from_le_bytes(*chunk))));
        let checksum = check_digits(text.get(PREFIX.len()..).unwrap_or_default());
        text.push_str(&checksum);
        Self(text)
    }

    /// Parses a token, which must have no surrounding text.
    pub fn parse(text: &str) -> Result<Self, AccessTokenError> {
        let parts = text.strip_prefix(PREFIX).and_then(|rest| rest.split_at_checked(RANDOM_DIGITS));
        let valid_parts = parts.filter(|(random, checksum)| {
            random.bytes().all(|byte| DIGITS.contains(&byte)) && *checksum == check_digits(random)
        });
        valid_parts.map(|_| Self(Zeroizing::new(text.to_owned()))).ok_or(AccessTokenError)
    }

    /// Returns the token's text, for sending it or displaying it once.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the hash that the cluster stores. Tokens cannot be guessed, so a fast hash is
    /// enough.
    pub fn digest(&self) -> [u8; 32] {
        digest(&SHA256, self.0.as_bytes()).as_ref().try_into().unwrap_or_default()
    }
}

fn digit(number: u32) -> char {
    let index = usize::try_from(number % 62).unwrap_or_default();
    DIGITS.get(index).copied().map_or('0', char::from)
}

fn check_digits(random: &str) -> String {
    let lowest_first = std::iter::successors(Some(crc32(random)), |rest| Some(rest / 62));
    let digits: Vec<char> = lowest_first.take(CHECK_DIGITS).map(digit).collect();
    digits.into_iter().rev().collect()
}

/// Computes the same CRC-32 as zlib.
fn crc32(text: &str) -> u32 {
    let shift = |crc: u32, _| crc.wrapping_shr(1) ^ (crc & 1).wrapping_mul(0xedb8_8320);
    !text.bytes().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(byte), shift))
}

#[cfg(test)]
mod tests {
    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(AccessToken: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

    #[test]
    fn token_round_trips_and_detects_typos() {
        assert_eq!(crc32("123456789"), 0xcbf4_3926);
        let token = AccessToken::new(&std::array::from_fn(|index| u8::try_from(index).unwrap()));
        let text = token.expose();
        assert_eq!(text.len(), TOKEN_BYTES);
        assert_eq!(AccessToken::parse(text).unwrap().digest(), token.digest());
        for index in 0..TOKEN_BYTES {
            let mut mistyped = text.as_bytes().to_vec();
            mistyped[index] = if mistyped[index] == b'a' { b'b' } else { b'a' };
            assert!(AccessToken::parse(str::from_utf8(&mistyped).unwrap()).is_err(), "{index}");
        }
        for invalid in ["", PREFIX, &format!("{text}0"), text.get(..TOKEN_BYTES - 1).unwrap()] {
            assert!(AccessToken::parse(invalid).is_err());
        }
    }
}
