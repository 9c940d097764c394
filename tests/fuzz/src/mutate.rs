//! Mutates known inputs using a reproducible random sequence.

use coffer_tests::disk::random::SeededRng;

/// Boundary values that tend to break length and count handling.
const BOUNDARY_VALUES: [u32; 8] = [0, 1, 15, 16, 0x7fff_ffff, 0x8000_0000, 0xffff_fffe, u32::MAX];
/// The maximum size of a mutated input.
const BYTES_MAX: usize = 96 << 10;

/// Mutates a random input, sometimes splicing in parts of others.
pub fn mutant(inputs: &[Vec<u8>], rng: &mut SeededRng) -> Vec<u8> {
    let mut bytes = inputs[rng.below(inputs.len())].clone();
    for _ in 0..1 + rng.below(4) {
        apply_mutation(&mut bytes, inputs, rng);
    }
    bytes.truncate(BYTES_MAX);
    bytes
}

fn apply_mutation(bytes: &mut Vec<u8>, inputs: &[Vec<u8>], rng: &mut SeededRng) {
    let length = bytes.len();
    // Favor the start of the input, since headers drive most parsing decisions.
    let span = if rng.next_bool() { length.min(128) } else { length };
    let offset = rng.below(span + 1);
    match rng.below(9) {
        0 if offset < length => bytes[offset] ^= 1 << rng.below(8),
        1 if offset < length => bytes[offset] = rng.bytes::<1>()[0],
        2 if offset + 4 <= length => {
            let value = BOUNDARY_VALUES[rng.below(BOUNDARY_VALUES.len())];
            bytes[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
        }
        3 => bytes.truncate(offset),
        4 => bytes.extend_from_slice(&vec![rng.bytes::<1>()[0]; rng.below(5000)]),
        5 => bytes.insert(offset, rng.bytes::<1>()[0]),
        6 if length > 0 => {
            let from = rng.below(length);
            let part = bytes[from..(from + rng.below(5000)).min(length)].to_vec();
            let end = (offset + part.len()).min(length);
            bytes[offset..end].copy_from_slice(&part[..end - offset]);
        }
        7 if offset < length => {
            let end = (offset + rng.below(5000)).min(length);
            bytes[offset..end].fill(0);
        }
        _ => {
            let other = &inputs[rng.below(inputs.len())];
            let from = rng.below(other.len() + 1);
            bytes.truncate(offset);
            bytes.extend_from_slice(&other[from..]);
        }
    }
}
