//! The token of a program that has no other way to log in: `coffer_`, 30 random characters of base 62, and 6 of their CRC-32. By
//! these a scanner finds one, and tells it from text that only looks so.

use ring::digest::{SHA256, digest};
use zeroize::Zeroizing;

const PREFIX: &str = "coffer_";
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// 178 bits.
const RANDOM_DIGITS: usize = 30;
const CHECK_DIGITS: usize = 6;
const TOKEN_BYTES: usize = 43;
/// Four for each digit, so that no digit is noticeably likelier than another.
pub const ENTROPY_BYTES: usize = 120;

/// A token. Has no Debug, Clone or comparison, on purpose.
pub struct AccessToken(Zeroizing<String>);

/// Text that is no token. It is not repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a token, or a part of it is wrong: expected the 43 characters that 'coffer access token create' printed"
)]
pub struct AccessTokenError;

impl AccessToken {
    /// Makes one of random bytes.
    pub fn new(entropy: &[u8; ENTROPY_BYTES]) -> Self {
        let mut text = Zeroizing::new(String::with_capacity(TOKEN_BYTES));
        text.push_str(PREFIX);
        text.extend(entropy.as_chunks().0.iter().map(|four| digit(u32::from_le_bytes(*four))));
        let check = check_digits(text.get(PREFIX.len()..).unwrap_or_default());
        text.push_str(&check);
        Self(text)
    }

    /// Takes a token's exact text.
    pub fn parse(text: &str) -> Result<Self, AccessTokenError> {
        let parts = text.strip_prefix(PREFIX).and_then(|rest| rest.split_at_checked(RANDOM_DIGITS));
        let whole = parts.filter(|(random, check)| {
            random.bytes().all(|byte| DIGITS.contains(&byte)) && *check == check_digits(random)
        });
        whole.map(|_| Self(Zeroizing::new(text.to_owned()))).ok_or(AccessTokenError)
    }

    /// Its text, to be shown once or sent.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// What a cluster keeps of it. There is nothing to guess, so the hash need not be slow.
    pub fn digest(&self) -> [u8; 32] {
        digest(&SHA256, self.0.as_bytes()).as_ref().try_into().unwrap_or_default()
    }
}

fn digit(number: u32) -> char {
    let at = usize::try_from(number % 62).unwrap_or_default();
    DIGITS.get(at).copied().map_or('0', char::from)
}

fn check_digits(random: &str) -> String {
    let lowest_first = std::iter::successors(Some(crc32(random)), |rest| Some(rest / 62));
    let digits: Vec<char> = lowest_first.take(CHECK_DIGITS).map(digit).collect();
    digits.into_iter().rev().collect()
}

/// As zlib's.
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
    fn a_token_reads_as_it_was_made_and_not_with_any_character_changed() {
        assert_eq!(crc32("123456789"), 0xcbf4_3926);
        let made = AccessToken::new(&std::array::from_fn(|at| u8::try_from(at).unwrap()));
        let text = made.expose();
        assert_eq!(text.len(), TOKEN_BYTES);
        assert_eq!(AccessToken::parse(text).unwrap().digest(), made.digest());
        for at in 0..TOKEN_BYTES {
            let mut wrong = text.as_bytes().to_vec();
            wrong[at] = if wrong[at] == b'a' { b'b' } else { b'a' };
            assert!(AccessToken::parse(str::from_utf8(&wrong).unwrap()).is_err(), "{at}");
        }
        for wrong in ["", PREFIX, &format!("{text}0"), text.get(..TOKEN_BYTES - 1).unwrap()] {
            assert!(AccessToken::parse(wrong).is_err());
        }
    }
}
