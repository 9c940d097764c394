//! A service, as managers answer for it.

use coffer_core::service::{ServiceSpec, Update};
use coffer_proto::v1;

use crate::message::{self, MessageError};

/// A service, what became of it, and how its tasks do. Times are nanoseconds since 1970.
#[derive(Clone, Debug)]
pub struct Service {
    pub id: String,
    pub version_index: u64,
    pub created_at: i64,
    pub updated_at: i64,
    pub spec: ServiceSpec,
    pub previous: Option<Box<ServiceSpec>>,
    /// The last replacement of its tasks.
    pub update: Option<Update>,
    pub running_tasks: u64,
    pub desired_tasks: u64,
    /// Why no node takes another task; empty if one does.
    pub obstacle: String,
    /// How far it is, if it is a job.
    pub job: Option<v1::JobRun>,
}

impl Service {
    /// How many tasks are to run at once, as Docker counts them.
    pub fn tasks_at_once(&self) -> u64 {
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
            spec: message::spec_from(spec)?,
            previous: service.previous.map(message::spec_from).transpose()?.map(Box::new),
            update: service.update.map(message::status_from).transpose()?,
            running_tasks: service.running_tasks,
            desired_tasks: service.desired_tasks,
            obstacle: service.obstacle,
            job: service.job,
        })
    }
}
