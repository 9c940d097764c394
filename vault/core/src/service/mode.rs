//! How many tasks a service has, and whether they are meant to end.

/// Swarm's modes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// As many tasks as it has replicas, for ever.
    #[default]
    Replicated,
    /// One task on each node that fits, for ever.
    Global,
    /// As many tasks as it has replicas, each until it has completed.
    ReplicatedJob,
    /// One task on each node that fits, until it has completed.
    GlobalJob,
}

impl Mode {
    pub fn of(is_global: bool, is_job: bool) -> Self {
        match (is_global, is_job) {
            (false, false) => Self::Replicated,
            (true, false) => Self::Global,
            (false, true) => Self::ReplicatedJob,
            (true, true) => Self::GlobalJob,
        }
    }

    /// Whether its tasks go by nodes; the number of replicas means nothing then.
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }

    /// Whether a task that completed is not started again, until the service is updated.
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob | Self::GlobalJob)
    }
}
