//! Authentication and authorization errors. Their messages never reveal anything that the caller
//! may not see.

use std::fmt::Display;

use super::names::IdentityName;

/// An authentication or authorization error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct AccessRefusal {
    pub kind: RefusalKind,
    pub text: String,
}

/// The category of an access error, which determines what the caller can do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The caller needs to log in.
    Unauthenticated,
    /// The caller lacks a required permission.
    Denied,
    /// The object does not exist or is hidden from the caller.
    NotFound,
    /// The request is invalid.
    Invalid,
    /// A limit has been reached, so something must be removed first.
    Full,
    /// An object has changed since the caller read it.
    Conflict,
    /// No identity has the SSH key that signed a login.
    UnknownSshKey,
    /// A certificate profile does not allow the request.
    OutsideProfile,
}

impl RefusalKind {
    /// Creates an error of this kind with the given message.
    pub fn with_message(self, text: impl Into<String>) -> AccessRefusal {
        AccessRefusal { kind: self, text: text.into() }
    }
}

/// Creates an error of the kind [`RefusalKind::Invalid`].
pub(crate) fn invalid(message: impl Display) -> AccessRefusal {
    RefusalKind::Invalid.with_message(message.to_string())
}

/// Creates an error of the kind [`RefusalKind::Denied`].
pub(crate) fn denied(message: impl Display) -> AccessRefusal {
    RefusalKind::Denied.with_message(message.to_string())
}

impl AccessRefusal {
    pub(super) fn unknown_name(name: &IdentityName) -> Self {
        if let Some(issuer) = name.issuer() {
            return RefusalKind::NotFound.with_message(format!(
                "{name} refers to the OIDC provider {issuer}, which does not exist. See: coffer access issuer ls"
            ));
        }
        RefusalKind::NotFound.with_message(format!(
            "there is no identity or group {name}. Create it first: coffer access invite {name}"
        ))
    }

    pub(super) fn no_invitation() -> Self {
        denied(
            "this invitation was already used, has expired, or never existed. Ask for a new one: coffer access invite NAME",
        )
    }

    pub(super) fn require_capacity(count: usize, max: usize, noun: &str) -> Result<(), Self> {
        if count < max {
            return Ok(());
        }
        let message = format!("at most {max} {noun} are allowed: remove some first");
        Err(RefusalKind::Full.with_message(message))
    }
}
