//! Secrets and configs: what both are, and what only one is.

use std::fmt;

/// A secret, or the same that is not secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Secret,
    Config,
}

impl Class {
    /// Whether nobody but tasks reads its values.
    pub fn is_secret(self) -> bool {
        self == Self::Secret
    }
}

impl fmt::Display for Class {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Secret => "secret",
            Self::Config => "config",
        })
    }
}
