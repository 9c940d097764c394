//! The wording of the commands that have a counterpart in `docker swarm`.

/// Whether the user typed `coffer cluster` or its alias `coffer swarm`. The alias prints Docker's
/// exact text, so that scripts which read it keep working.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Dialect {
    Coffer,
    Docker,
}

impl Dialect {
    /// Returns the word for a cluster, which is also the name of the command.
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Coffer => "cluster",
            Self::Docker => "swarm",
        }
    }

    pub(crate) fn capitalized_noun(self) -> &'static str {
        match self {
            Self::Coffer => "Cluster",
            Self::Docker => "Swarm",
        }
    }
}
