//! The distinction between secrets and configs.

use std::fmt;

/// The kind of a versioned object: a secret, or a non-sensitive config.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Secret,
    Config,
}

impl Class {
    /// Returns whether only tasks may read the values.
    pub fn is_secret(self) -> bool {
        self == Self::Secret
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Secret => "secret",
            Self::Config => "config",
        })
    }
}
