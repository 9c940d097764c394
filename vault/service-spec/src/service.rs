//! A service as returned by the managers' API.

use coffer_core::service::{ServiceSpec, Update};
use coffer_proto::v1;

use crate::message::{self, MessageError};

/// A service with its update status and task counts. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct Service {
    pub id: String,
    pub version_index: u64,
    pub created_at: i64,
    pub updated_at: i64,
    pub spec: ServiceSpec,
    pub previous: Option<Box<ServiceSpec>>,
    /// The status of the most recent update.
    pub update: Option<Update>,
    pub running_tasks: u64,
    pub desired_tasks: u64,
    /// The reason that no node can accept another task, or empty if one can.
    pub blocker: String,
    /// The ways in which it differs from its folders.
    pub warnings: Vec<String>,
    /// The job's progress, if the service is a job.
    pub job: Option<v1::JobRun>,
}

impl Service {
    /// Returns the desired number of concurrent tasks, as Docker counts it.
    pub fn concurrent_tasks(&self) -> u64 {
        match self.job {
            None => self.desired_tasks,
            Some(job) if self.spec.is_global() => self.desired_tasks.saturating_sub(job.completed),
            Some(_) => self.spec.concurrency(),
        }
    }
}

impl TryFrom<v1::Service> for Service {
    type Error = MessageError;

    fn try_from(service: v1::Service) -> Result<Self, MessageError> {
        let spec = service.spec.ok_or(MessageError::Range { field: "the specification" })?;
        Ok(Self {
            id: service.id,
            version_index: service.version_index,
            created_at: service.created_at,
            updated_at: service.updated_at,
            spec: message::decode_spec(spec)?,
            previous: service.previous.map(message::decode_spec).transpose()?.map(Box::new),
            update: service.update.map(message::decode_status).transpose()?,
            running_tasks: service.running_tasks,
            desired_tasks: service.desired_tasks,
            blocker: service.blocker,
            warnings: service.warnings,
            job: service.job,
        })
    }
}
