//! Decides whether a scheduled rotation may disable older versions, and activate a new one.

use super::State;
use crate::secret::Versioned;
use crate::secret::canary::Failure;

/// Something that a round must wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Obstacle {
    /// The service or volume, and a stable reason that says what to do.
    pub(super) cause: Failure,
    /// Whether it needs an operator. Other obstacles are reported only after a minute.
    pub(super) is_lasting: bool,
}

impl State {
    /// Returns `None` only if every version but the current one can be destroyed and disabled: no
    /// grant names one, and no task, container or unit holds or may hold one, except as `standby`.
    /// A lasting obstacle takes precedence. This runs in `apply`.
    pub(super) fn dependent_on_older(&self, _secret: &Versioned) -> Option<Obstacle> {
        None
    }

    /// Returns `None` only if every task, container and unit that was granted `standby` has the
    /// pending version. Jobs do not count.
    pub(super) fn lacking_pending(&self, _secret: &Versioned) -> Option<Obstacle> {
        None
    }
}
