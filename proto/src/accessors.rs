//! Convenience accessors for `coffer.v1` messages.

use std::collections::BTreeMap;
use std::fmt;

use crate::{spec, v1};

/// Maps each enum variant to the word shown to users and to the clients of compatibility APIs.
macro_rules! words {
    ($name:ident { $($variant:ident: $word:literal),+ }) => {
        impl v1::$name {
            /// Returns the variant's display name.
            pub fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }

            /// Returns the variant with this display name.
            pub fn from_word(word: &str) -> Option<Self> {
                [$(Self::$variant),+].into_iter().find(|variant| variant.word() == word)
            }
        }

        impl fmt::Display for v1::$name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.word())
            }
        }
    };
}

include!("generated/words.rs");

impl v1::Secret {
    /// Returns the value's spec, or an empty spec if it has none.
    pub fn spec(&self) -> &v1::SecretSpec {
        static EMPTY: v1::SecretSpec = v1::SecretSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            template_driver: String::new(),
        };
        self.spec.as_ref().unwrap_or(&EMPTY)
    }
}

impl spec::Grant {
    /// Returns `secret` or `config`.
    pub fn class_word(&self) -> &'static str {
        if self.class == 0 { "secret" } else { "config" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_follow_the_names_of_values() {
        assert_eq!(v1::TokenStatus::UsedUp.word(), "used up");
        assert_eq!(v1::TokenStatus::from_word("good"), Some(v1::TokenStatus::Good));
        assert_eq!(v1::KvMark::Unspecified.word(), "");
        assert_eq!(format!("{:6}|", v1::CertificateKind::Root), "root  |");
    }
}
