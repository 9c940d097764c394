//! Random passwords for programs. They are never typed by hand, so they can be long and purely
//! alphanumeric.

use zeroize::Zeroizing;

const CHARACTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

/// Generates a password of `length` characters. The buffer never grows, since reallocating would
/// leave copies in memory.
pub fn generate(length: usize, mut fill_random: impl FnMut(&mut [u8; 64])) -> Zeroizing<Vec<u8>> {
    let mut password = Zeroizing::new(Vec::<u8>::with_capacity(length));
    let mut random_bytes = Zeroizing::new([0_u8; 64]);
    while password.len() < length {
        fill_random(&mut random_bytes);
        let missing = length.saturating_sub(password.len());
        password.extend(random_bytes.iter().filter_map(|byte| character(*byte)).take(missing));
    }
    password
}

/// Maps a random byte to a character. Rejects the highest byte values to avoid modulo bias.
fn character(byte: u8) -> Option<u8> {
    CHARACTERS.get(usize::from(byte / 4)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_are_uniformly_distributed() {
        let mut actual: Vec<u8> = (0..=u8::MAX).filter_map(character).collect();
        let mut expected = CHARACTERS.repeat(4);
        actual.sort_unstable();
        expected.sort_unstable();
        assert_eq!(actual, expected);
    }

    #[test]
    fn passwords_are_unique_and_have_requested_length() {
        let mut bytes = (0..=250).cycle();
        let mut generate =
            |length| generate(length, |buffer| buffer.fill_with(|| bytes.next().unwrap()));
        for length in [8, 32, 1_024] {
            let password = generate(length);
            assert_eq!(password.len(), length);
            assert!(password.iter().all(u8::is_ascii_alphanumeric), "{length} characters");
            assert!(*password != *generate(length), "{length} characters");
        }
    }
}
