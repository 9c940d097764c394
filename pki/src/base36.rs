//! Fixed-width base-36 encoding of large numbers, as used in Swarm tokens.

use crate::number::saturate;

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// Writes a big-endian number with exactly `width` digits. The number must fit.
pub(crate) fn format(number: &[u8], width: usize) -> String {
    let mut number = number.to_vec();
    let mut digits = vec![b'0'; width];
    for slot in digits.iter_mut().rev() {
        let digit = divide(&mut number);
        *slot = DIGITS.get(usize::from(digit)).copied().unwrap_or(b'0');
    }
    number.fill(0);
    digits.into_iter().map(char::from).collect()
}

/// Parses digits into a big-endian number of exactly `N` bytes. Returns `None` on an invalid digit
/// or overflow.
pub(crate) fn parse<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut number = [0_u8; N];
    for byte in text.bytes() {
        let digit = DIGITS.iter().position(|digit| *digit == byte)?;
        let mut carry = u16::try_from(digit).ok()?;
        for output_byte in number.iter_mut().rev() {
            // The value is at most 255 * 36 + 255, so it cannot overflow.
            let value = u16::from(*output_byte).wrapping_mul(36).wrapping_add(carry);
            *output_byte = u8::try_from(value & 0xff).ok()?;
            carry = value.wrapping_shr(8);
        }
        if carry != 0 {
            return None;
        }
    }
    Some(number)
}

/// Divides a big-endian number by 36 in place, and returns the remainder.
fn divide(number: &mut [u8]) -> u8 {
    let mut remainder = 0_u16;
    for byte in number {
        let value = remainder.wrapping_shl(8) | u16::from(*byte);
        *byte = saturate(value.wrapping_div(36));
        remainder = value.wrapping_rem(36);
    }
    saturate(remainder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip_and_invalid_input_is_rejected() {
        for (number, text) in [([0, 0], "0000"), ([0, 35], "000z"), ([255, 255], "1ekf")] {
            assert_eq!(format(&number, 4), text);
            assert_eq!(parse::<2>(text), Some(number));
        }
        for text in ["1ekg", "zzzz", "A000", "00 0", "-"] {
            assert_eq!(parse::<2>(text), None, "{text}");
        }
    }
}
