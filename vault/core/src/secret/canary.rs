//! Canaries: new versions that a few tasks try first. `rollout` decides how they end.

use crate::id::ObjectId;
use crate::secret::Class;
use crate::time::Timestamp;

/// The end of the canaries of objects that were rotated together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub class: Class,
    /// The objects, each with the version that was tried.
    pub targets: Vec<(ObjectId, u32)>,
    /// Set if the versions are taken back. Otherwise all tasks get them.
    pub failure: Option<Failure>,
}

/// The reason why a canary failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failure {
    /// The service that failed, or empty. Only those who may read it are shown the reason.
    pub service: String,
    pub reason: String,
}

/// The record of a canary that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CanaryOutcome {
    pub version: u32,
    pub started_at: Timestamp,
    pub ended_at: Timestamp,
    pub result: CanaryResult,
}

/// The ways in which a canary ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CanaryResult {
    /// The version became current.
    Passed,
    Failed(Failure),
    /// An operator rolled it back, or rotated again.
    Aborted,
}

impl CanaryResult {
    /// Returns the word that is shown.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed(_) => "failed",
            Self::Aborted => "aborted",
        }
    }
}
