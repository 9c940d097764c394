//! The result of applying a command to the cluster state.

use coffer_core::id::ObjectId;
use coffer_core::state::command::{Outcome, RolledBack};

use super::CallError;

/// The effects of an applied command.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Changed {
    /// The log index of the change.
    pub index: u64,
    /// The objects that were created or changed.
    pub objects: Vec<ObjectId>,
    /// The new version numbers, in the same order as `objects`.
    pub numbers: Vec<u32>,
    /// The effects of a rollback, in the same order as `objects`.
    pub rolled_back: Vec<RolledBack>,
}

impl Changed {
    /// Converts the outcome of the command at `index`. A refusal becomes an error.
    pub(super) fn from_outcome(index: u64, outcome: Outcome) -> Result<Self, CallError> {
        let mut changed = Self { index, ..Self::default() };
        match outcome {
            Outcome::Done => {}
            Outcome::Created(objects) => changed.objects = objects,
            Outcome::Rotated(versions) => {
                (changed.objects, changed.numbers) = versions.into_iter().unzip();
            }
            Outcome::RolledBack(steps) => changed.rolled_back = steps,
            Outcome::Refused(refusal) => return Err(refusal.into()),
        }
        Ok(changed)
    }
}
