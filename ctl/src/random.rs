//! Random bytes from the kernel, for passwords, session keys, request IDs and unguessable names.

use data_encoding::HEXLOWER;
use ring::rand::{SecureRandom as _, SystemRandom};

/// Returns `N` random bytes.
pub(crate) fn bytes<const N: usize>() -> [u8; N] {
    let mut buffer = [0; N];
    fill(&mut buffer);
    buffer
}

/// Returns a random ID, by which the managers recognize a request that is repeated.
pub(crate) fn request_id() -> Vec<u8> {
    bytes::<16>().to_vec()
}

/// Fills `buffer` with random bytes in place, so that the caller can wipe them.
pub(crate) fn fill<const N: usize>(buffer: &mut [u8; N]) {
    source().fill(buffer).expect("the kernel provides random bytes");
}

/// Returns the random source for key generation and signing.
pub(crate) fn source() -> SystemRandom {
    SystemRandom::new()
}

/// Returns `N` random bytes as a hex string.
pub(crate) fn hex<const N: usize>() -> String {
    HEXLOWER.encode(&bytes::<N>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_random_values_differ() {
        assert_ne!(bytes::<16>(), bytes::<16>());
        assert_eq!(hex::<8>().len(), 16);
    }
}
