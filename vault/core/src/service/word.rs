//! Keywords for the enum values in a spec. They match Docker's wherever Docker has one.

use super::{
    Delivery, FailureAction, KeyType, Mode, Network, Order, Per, Protocol, RestartCondition,
    SecretUpdate, Usage,
};

/// An enum whose variants each have a keyword.
pub trait Keyword: Copy + PartialEq + 'static {
    /// All variants and their keywords. Messages encode a variant as its index in this list, so new
    /// variants must go at the end.
    const ALL: &'static [(Self, &'static str)];

    /// Returns the keyword used on the command line, by Docker clients and in Compose files.
    fn word(self) -> &'static str {
        Self::ALL.iter().find(|(variant, _)| *variant == self).map_or("", |(_, word)| word)
    }

    /// Parses a keyword. This is the inverse of `word`.
    fn parse_word(text: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, word)| *word == text).map(|(variant, _)| *variant)
    }

    /// Returns the number that encodes this variant in messages.
    fn number(self) -> u32 {
        let index = Self::ALL.iter().position(|(variant, _)| *variant == self);
        index.and_then(|index| u32::try_from(index).ok()).unwrap_or(u32::MAX)
    }

    /// Decodes a variant. This is the inverse of `number`.
    fn from_number(number: u32) -> Option<Self> {
        let pair = usize::try_from(number).ok().and_then(|index| Self::ALL.get(index));
        pair.map(|(variant, _)| *variant)
    }
}

macro_rules! words {
    ($of:ty: $($word:ident $text:literal),*) => {
        impl Keyword for $of {
            const ALL: &'static [(Self, &'static str)] = &[$((Self::$word, $text)),*];
        }
    };
}

words!(RestartCondition: Never "none", OnFailure "on-failure", Always "any");
words!(FailureAction: Pause "pause", Continue "continue", Rollback "rollback");
words!(Mode: Replicated "replicated", Global "global", ReplicatedJob "replicated-job", GlobalJob "global-job");
words!(Order: StopFirst "stop-first", StartFirst "start-first");
words!(Delivery: Shared "shared", Strict "strict", Memory "memory");
words!(SecretUpdate: Live "live", Restart "restart", Pinned "pinned");
words!(Network: Runner "default", Host "host", None "none");
words!(Protocol: Tcp "tcp", Udp "udp", Sctp "sctp");
words!(Per: Service "service", Task "task");
words!(Usage: Server "server", Client "client", Both "both");
words!(KeyType: P256 "p256", P384 "p384", Ed25519 "ed25519");

impl Network {
    /// Returns the built-in engine network with this name.
    pub fn predefined(name: &str) -> Option<Self> {
        if name == "bridge" { Some(Self::Runner) } else { Self::parse_word(name) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_round_trips<T: Keyword + std::fmt::Debug>() {
        for (variant, word) in T::ALL {
            assert_eq!(T::parse_word(word), Some(*variant));
            assert_eq!(T::from_number(variant.number()), Some(*variant));
        }
        assert_eq!((T::parse_word("?"), T::from_number(99)), (None, None));
    }

    #[test]
    fn keywords_and_numbers_round_trip() {
        assert_round_trips::<RestartCondition>();
        assert_round_trips::<FailureAction>();
        assert_round_trips::<Mode>();
        assert_round_trips::<Order>();
        assert_round_trips::<Delivery>();
        assert_round_trips::<SecretUpdate>();
        assert_round_trips::<Network>();
        assert_round_trips::<Protocol>();
        assert_round_trips::<Per>();
        assert!(Usage::ALL.iter().all(|(usage, word)| usage.as_str() == *word));
        assert!(KeyType::ALL.iter().all(|(key, word)| key.as_str() == *word));
        assert_eq!((RestartCondition::OnFailure.word(), Protocol::Udp.number()), ("on-failure", 1));
    }
}
