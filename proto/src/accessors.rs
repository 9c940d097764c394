//! Convenience accessors for `coffer.v1` messages.

use std::collections::BTreeMap;

use crate::v1;

/// Maps each enum variant to the name shown to users and Docker clients.
macro_rules! words {
    ($($name:ident { $($variant:ident: $word:literal),+ })+) => {$(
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
    )+};
}

words! {
    NodeRole { Worker: "worker", Manager: "manager" }
    Availability { Active: "active", Pause: "pause", Drain: "drain" }
    NodeState { Unknown: "unknown", Down: "down", Ready: "ready", Disconnected: "disconnected" }
    Reachability { Unknown: "unknown", Unreachable: "unreachable", Reachable: "reachable" }
    TokenStatus { Valid: "good", Expired: "expired", UsedUp: "used up", Revoked: "revoked" }
    CertificateKind {
        Unknown: "unknown", Authority: "root", Cross: "cross", Worker: "worker", Manager: "manager"
    }
}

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
