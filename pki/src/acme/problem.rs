//! The errors that ACME reports to its clients.

use super::Identifier;

/// The reason that an ACME request was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct Problem {
    pub kind: ProblemKind,
    pub detail: String,
    /// The rejected identifiers of an order.
    pub subproblems: Vec<(Identifier, Self)>,
    /// The ID of the account that already has a key.
    pub account: Option<String>,
}

macro_rules! kinds {
    ($($kind:ident = $name:literal, $status:literal;)*) => {
        /// An ACME error type together with its HTTP status.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemKind { $($kind,)* }

        impl ProblemKind {
            /// Returns the last part of the error's URN, and the HTTP status.
            pub fn parts(self) -> (&'static str, u32) {
                match self { $(Self::$kind => ($name, $status),)* }
            }
        }
    };
}

kinds! {
    AccountDoesNotExist = "accountDoesNotExist", 400;
    AlreadyReplaced = "alreadyReplaced", 409;
    AlreadyRevoked = "alreadyRevoked", 400;
    BadCsr = "badCSR", 400;
    BadNonce = "badNonce", 400;
    BadPublicKey = "badPublicKey", 400;
    BadRevocationReason = "badRevocationReason", 400;
    BadSignatureAlgorithm = "badSignatureAlgorithm", 400;
    Deactivated = "unauthorized", 401;
    ExternalAccountRequired = "externalAccountRequired", 403;
    InvalidContact = "invalidContact", 400;
    InvalidProfile = "invalidProfile", 400;
    KeyInUse = "malformed", 409;
    Malformed = "malformed", 400;
    NotFound = "malformed", 404;
    OrderNotReady = "orderNotReady", 403;
    RateLimited = "rateLimited", 429;
    RejectedIdentifier = "rejectedIdentifier", 400;
    Unauthorized = "unauthorized", 403;
    UnsupportedContact = "unsupportedContact", 400;
    UnsupportedIdentifier = "unsupportedIdentifier", 400;
}

impl ProblemKind {
    pub fn with_detail(self, detail: impl Into<String>) -> Problem {
        Problem { kind: self, detail: detail.into(), subproblems: Vec::new(), account: None }
    }
}

impl Problem {
    /// Returns the error for a resource that is missing or belongs to another account.
    pub fn not_found() -> Self {
        ProblemKind::NotFound.with_detail("this resource does not exist, or has expired")
    }

    /// Returns the error for an unusable nonce. acme.sh retries only if it finds these words.
    pub fn bad_nonce() -> Self {
        ProblemKind::BadNonce
            .with_detail("JWS has an invalid anti-replay nonce: retry with a new one")
    }

    /// Returns the error for every invalid external account binding, so that it does not reveal
    /// which keys exist.
    pub fn bad_binding() -> Self {
        ProblemKind::Unauthorized.with_detail(
            "the external account binding is invalid, or its key accepts no more accounts. Check the key ID and the HMAC key, and see: coffer cert acme ls",
        )
    }
}
