//! Errors from service commands.

/// An error from validating a service change or waiting for it to finish.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("replicas can only be used with replicated or replicated-job mode")]
    GlobalReplicas,
    #[error("replicas-max-per-node can only be used with replicated or replicated-job mode")]
    GlobalMaxPerNode,
    #[error("{0}: scale can only be used with replicated or replicated-job mode")]
    GlobalScale(String),
    #[error(
        "job {name} failed: {failed} of {desired} tasks did not complete. See 'coffer service logs {name}'; 'coffer service update --force {name}' runs it again"
    )]
    JobFailed { name: String, failed: u64, desired: u64 },
    #[error(
        "no task of {0} is stopping: remove, scale or update the service first. For a removed service, use the ID shown by 'coffer status'"
    )]
    NotStopping(String),
    #[error("cannot kill tasks on Docker Engine nodes before their grace period ends; run 'docker kill' on {}", .0.join(", "))]
    OnEngines(Vec<String>),
    /// An update or rollback was paused. The message matches Docker Swarm's.
    #[error("service {0} paused: {1}")]
    Paused(&'static str, String),
}
