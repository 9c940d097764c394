//! Reads and writes the fields of binary records. Each reader consumes its field from the front of
//! `bytes`, and returns `None` if they end too soon.

use crate::number::saturate;

/// Reads a field of a fixed size.
pub fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// Appends a field of at most 255 bytes, with a one-byte length prefix.
pub fn put_short(bytes: &mut Vec<u8>, part: &[u8]) {
    bytes.push(saturate(part.len()));
    bytes.extend_from_slice(part);
}

/// Reads a field that `put_short` wrote.
pub fn take_short<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let [length] = take(bytes)?;
    bytes.split_off(..usize::from(length))
}
