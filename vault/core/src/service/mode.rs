//! Service modes, which determine how many tasks a service has and whether they run to completion.

/// A service mode, as in Swarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// One long-running task per replica.
    #[default]
    Replicated,
    /// One long-running task on each eligible node.
    Global,
    /// One task per replica, each run to completion.
    ReplicatedJob,
    /// One task on each eligible node, run to completion.
    GlobalJob,
    /// One copy of the files on each eligible node, and no process. See [`super::volume`].
    Volume,
}

impl Mode {
    pub fn from_flags(is_global: bool, is_job: bool) -> Self {
        match (is_global, is_job) {
            (false, false) => Self::Replicated,
            (true, false) => Self::Global,
            (false, true) => Self::ReplicatedJob,
            (true, true) => Self::GlobalJob,
        }
    }

    /// Returns whether there is one task per node, in which case the replica count is ignored.
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob | Self::Volume)
    }

    /// Returns whether this is a job, whose completed tasks are not rerun until the service is
    /// updated.
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob | Self::GlobalJob)
    }
}
