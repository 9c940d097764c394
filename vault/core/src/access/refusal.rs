//! A no that is about rights or logins. Its text never tells what its reader may not see.

use super::names::SubjectName;

/// Why not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct AccessRefusal {
    pub kind: RefusalKind,
    pub text: String,
}

/// What the caller can do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// Log in.
    Unauthenticated,
    /// Ask for a right.
    Denied,
    /// It is not there, or hidden.
    NotFound,
    /// Ask for something else.
    Invalid,
    /// Remove something first.
    Full,
}

impl RefusalKind {
    /// A refusal of this kind.
    pub fn because(self, text: impl Into<String>) -> AccessRefusal {
        AccessRefusal { kind: self, text: text.into() }
    }
}

impl AccessRefusal {
    pub(super) fn no_subject(name: &SubjectName) -> Self {
        if let Some(issuer) = name.issuer() {
            return RefusalKind::NotFound.because(format!(
                "{name} would be a group of the OIDC provider {issuer}, and there is none. See: coffer access issuer ls"
            ));
        }
        RefusalKind::NotFound.because(format!(
            "there is no identity or group {name}. Create it first: coffer access invite {name}"
        ))
    }

    pub(super) fn no_invitation() -> Self {
        RefusalKind::Denied.because(
            "this invitation was used, has ended, or never existed. Ask for a new one: coffer access invite NAME",
        )
    }

    pub(super) fn require_room(count: usize, max: usize, what: &str) -> Result<(), Self> {
        let full = || RefusalKind::Full.because(format!("at most {max} {what}: remove some first"));
        if count < max { Ok(()) } else { Err(full()) }
    }
}
