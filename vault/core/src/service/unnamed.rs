//! Generates Docker-style names for services that were created without one.

const ADJECTIVES: [&str; 16] = [
    "brave", "bright", "calm", "clever", "eager", "fair", "gentle", "happy", "keen", "kind",
    "lucky", "proud", "quiet", "swift", "warm", "wise",
];
const ANIMALS: [&str; 16] = [
    "badger", "beaver", "crane", "falcon", "finch", "fox", "hare", "heron", "lynx", "marten",
    "otter", "owl", "raven", "seal", "stork", "wren",
];

/// Builds a name such as `calm-otter-1f3a` from random bytes.
pub fn random_service_name(entropy: [u8; 4]) -> String {
    let [adjective, animal, high, low] = entropy;
    let word = |words: [&'static str; 16], byte: u8| words.into_iter().cycle().nth(byte.into());
    let adjective = word(ADJECTIVES, adjective).unwrap_or_default();
    let animal = word(ANIMALS, animal).unwrap_or_default();
    format!("{adjective}-{animal}-{high:02x}{low:02x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::ServiceName;

    #[test]
    fn generated_names_are_always_valid() {
        assert_eq!(random_service_name([2, 26, 0x1f, 0x3a]), "calm-otter-1f3a");
        for byte in 0..=u8::MAX {
            ServiceName::parse(&random_service_name([byte; 4])).unwrap();
        }
    }
}
