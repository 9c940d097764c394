//! Canaries: new versions that a few tasks try first. The `rollout` module decides whether they
//! pass or fail.

use crate::id::ObjectId;
use crate::secret::Class;
use crate::time::Timestamp;

/// The decision that ends the canaries of objects that were rotated together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub class: Class,
    /// The objects, each with the version that was tried.
    pub targets: Vec<(ObjectId, u32)>,
    /// Set if the versions are rolled back. Otherwise they are rolled out to all tasks.
    pub failure: Option<Failure>,
}

/// The reason why a canary failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Failure {
    /// The name of the service that failed, or empty if no service caused the failure. The reason
    /// is only shown to callers who may read this service.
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

/// The possible results of a canary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CanaryResult {
    /// The version became current.
    Passed,
    /// No program opened the version. It became current only if a schedule ran the canary.
    Untested,
    Failed(Failure),
    /// An operator rolled the canary back, or started another rotation.
    Aborted,
}

impl CanaryResult {
    /// Returns the result's display name.
    pub fn display_name(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Untested => "untested",
            Self::Failed(_) => "failed",
            Self::Aborted => "aborted",
        }
    }
}
