//! The daemon's only source of randomness, which comes from the kernel.

use ring::rand::{SecureRandom, SystemRandom};

/// Returns `N` random bytes.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fill(&mut bytes);
    bytes
}

/// Fills a buffer with random bytes.
pub fn fill(bytes: &mut [u8]) {
    // Without randomness the daemon cannot seal values or generate IDs, so it cannot continue.
    SystemRandom::new().fill(bytes).expect("the kernel's random source works");
}

/// Returns the random source for signatures.
pub fn source() -> SystemRandom {
    SystemRandom::new()
}
