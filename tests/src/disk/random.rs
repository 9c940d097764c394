//! A small seeded random number generator for reproducible tests.

/// The default seed, which `COFFER_SEED` overrides.
const SEED: u64 = 0x5eed_c0ff_e72e_0001;

/// An xorshift generator.
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator. The seed must not be zero.
    pub fn new(seed: u64) -> Self {
        assert_ne!(seed, 0, "an xorshift seed must not be zero");
        Self(seed)
    }

    /// Returns the seed from `COFFER_SEED`, or the fixed default.
    pub fn seed() -> u64 {
        let configured = std::env::var("COFFER_SEED").ok();
        configured.map_or(SEED, |text| text.parse().expect("COFFER_SEED must be a number"))
    }

    /// Returns the next random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// Returns a number less than `bound`, which must not be zero.
    pub fn below(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).unwrap();
        usize::try_from(self.next_u64() % bound).unwrap()
    }

    /// Returns a random boolean.
    pub fn next_bool(&mut self) -> bool {
        self.next_u64() & 1 == 1
    }

    /// Returns random bytes for a key, salt or nonce.
    pub fn bytes<const N: usize>(&mut self) -> [u8; N] {
        std::array::from_fn(|_| self.next_u64().to_le_bytes()[0])
    }
}
