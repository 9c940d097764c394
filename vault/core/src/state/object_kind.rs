//! The kinds of objects.

use std::fmt;

use crate::secret::class::Class;

/// The kind of object that an error or event refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    Secret,
    Service,
    Config,
    Node,
    Cluster,
    Token,
    Volume,
}

impl From<Class> for ObjectKind {
    fn from(class: Class) -> Self {
        match class {
            Class::Secret => Self::Secret,
            Class::Config => Self::Config,
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Secret => "secret",
            Self::Service => "service",
            Self::Config => "config",
            Self::Node => "node",
            Self::Cluster => "swarm",
            Self::Token => "token",
            Self::Volume => "volume",
        })
    }
}
