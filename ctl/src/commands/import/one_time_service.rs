//! A temporary service in the source swarm that mounts secrets and sleeps while root reads them
//! from its container.
//!
//! The values never pass through the container's output, which Docker writes to disk. The container
//! itself cannot read them, because the files belong to root and its process is unprivileged.

use std::fs::File;
use std::io;
use std::time::Duration;

use coffer_core::secret::Class;
use coffer_http::percent_encode;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::engine::{Engine, EngineError, SwarmValue};
use crate::human::os_error;
use crate::limits::POLL_EVERY;
use crate::plaintext::{Plaintext, ReadError};
use crate::{platform, random};

/// The startup timeout, which allows for pulling the image.
const START_DEADLINE: Duration = Duration::from_mins(3);

/// How long the task sleeps before it exits. This ensures that the task stops even if the service
/// cannot be removed.
const SLEEP_SECS: u32 = 600;

/// The `nobody` user, which does not own any of the secrets.
const USER: &str = "65534:65534";

/// A temporary service that mounts a batch of secrets.
pub(super) struct OneTimeService<'a> {
    engine: &'a Engine,
    name: String,
    secrets: &'a [SwarmValue],
}

/// An error from reading secrets through the temporary service.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ServiceError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("the service that mounts the secrets is not running: {0}")]
    Ended(String),
    #[error(
        "the service that mounts the secrets did not start within {minutes} minutes (state: {0}); use --image to choose an image that is already on this machine",
        minutes = START_DEADLINE.as_secs() / 60
    )]
    TimedOut(String),
    #[error(
        "cannot access the container that mounts the secrets: {0}; is its Docker Engine on this machine?"
    )]
    Process(String),
}

/// The status of the service's only task.
#[derive(Debug, PartialEq, Eq)]
enum TaskStatus {
    /// Running with this PID.
    Running(u64),
    /// Still starting. The string is Docker's name for the task's state.
    Starting(String),
    /// Stopped, or unable to start without intervention.
    Ended(String),
}

impl<'a> OneTimeService<'a> {
    /// Prepares a service without creating it.
    pub(super) fn new(engine: &'a Engine, secrets: &'a [SwarmValue]) -> Self {
        Self { engine, name: format!("coffer-import-{}", random::hex::<4>()), secrets }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Creates the service on this machine. The caller must remove the service even if this fails,
    /// because Docker may have created it although the response was lost.
    pub(super) async fn create(&self, image: &str, node_id: &str) -> Result<(), ServiceError> {
        let spec = specification(&self.name, image, node_id, self.secrets);
        self.engine.send(Method::POST, "/services/create", Some(&spec)).await?;
        Ok(())
    }

    /// Waits for the task to start, and then reads the secrets in order.
    pub(super) async fn read(&self) -> Result<Vec<Result<Plaintext, ReadError>>, ServiceError> {
        let pid = self.wait_for_pid().await?;
        let root = File::open(format!("/proc/{pid}/root"))
            .map_err(|error| ServiceError::Process(os_error(&error)))?;
        let read = |secret: &SwarmValue| {
            Plaintext::read(Class::Secret, &secret.name, || open(&root, &secret.id))
        };
        Ok(self.secrets.iter().map(read).collect())
    }

    /// Removes the service and its container.
    pub(super) async fn remove(&self) -> Result<(), EngineError> {
        let path = format!("/services/{}", self.name);
        match self.engine.send(Method::DELETE, &path, None).await {
            Ok(_) | Err(EngineError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn wait_for_pid(&self) -> Result<u64, ServiceError> {
        let filters = percent_encode(&json!({"service": [self.name]}).to_string());
        let path = format!("/tasks?filters={filters}");
        let deadline = Instant::now() + START_DEADLINE;
        loop {
            match task_status(&self.engine.send(Method::GET, &path, None).await?) {
                TaskStatus::Running(pid) => return Ok(pid),
                TaskStatus::Ended(reason) => return Err(ServiceError::Ended(reason)),
                TaskStatus::Starting(state) if Instant::now() > deadline => {
                    return Err(ServiceError::TimedOut(state));
                }
                TaskStatus::Starting(_) => sleep(POLL_EVERY).await,
            }
        }
    }
}

/// Builds the service spec. Each secret's file is named after its ID. If the task's PID turns out
/// to be from another machine, the unrelated local process with that PID will have no such files,
/// so no wrong values are imported.
fn specification(name: &str, image: &str, node_id: &str, secrets: &[SwarmValue]) -> Value {
    let mount = |secret: &SwarmValue| {
        json!({
            "SecretID": secret.id,
            "SecretName": secret.name,
            "File": {"Name": secret.id, "UID": "0", "GID": "0", "Mode": 0o400},
        })
    };
    json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image,
                "Command": ["sleep", SLEEP_SECS.to_string()],
                "User": USER,
                "CapabilityDrop": ["ALL"],
                "StopSignal": "SIGKILL",
                "Secrets": secrets.iter().map(mount).collect::<Vec<_>>(),
            },
            "Placement": {"Constraints": [format!("node.id=={node_id}")]},
            "RestartPolicy": {"Condition": "none"},
            "LogDriver": {"Name": "none"},
        },
        "Mode": {"Replicated": {"Replicas": 1}},
    })
}

fn task_status(tasks: &Value) -> TaskStatus {
    let status = &tasks[0]["Status"];
    let state = status["State"].as_str().unwrap_or("new");
    let error = status["Err"].as_str().filter(|error| !error.is_empty()).map(str::to_owned);
    let pid = status["ContainerStatus"]["PID"].as_u64().filter(|pid| *pid > 0);
    match (state, pid, error) {
        ("running", Some(pid), _) => TaskStatus::Running(pid),
        // The task cannot be scheduled, for example because this node is drained.
        ("pending", _, Some(error)) => TaskStatus::Ended(error),
        ("complete" | "shutdown" | "failed" | "rejected" | "remove" | "orphaned", _, error) => {
            TaskStatus::Ended(error.unwrap_or_else(|| state.to_owned()))
        }
        _ => TaskStatus::Starting(state.to_owned()),
    }
}

/// Opens a container's secret, resolving symlinks within the container's root.
fn open(root: &File, id: &str) -> io::Result<File> {
    Ok(platform::open_in_container(root, &format!("run/secrets/{id}"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_task_as_starting_running_or_stopped() {
        let task = |status: Value| task_status(&json!([{"Status": status}]));
        let starting = |state: &str| TaskStatus::Starting(state.to_owned());
        let ended = |reason: &str| TaskStatus::Ended(reason.to_owned());
        for (status, expected) in [
            (json!({"State": "running", "ContainerStatus": {"PID": 7}}), TaskStatus::Running(7)),
            (json!({"State": "running", "ContainerStatus": {"PID": 0}}), starting("running")),
            (json!({"State": "pending"}), starting("pending")),
            (json!({"State": "pending", "Err": "no suitable node"}), ended("no suitable node")),
            (json!({"State": "preparing", "Err": ""}), starting("preparing")),
            (json!({"State": "rejected", "Err": "No such image"}), ended("No such image")),
            (json!({"State": "complete"}), ended("complete")),
        ] {
            let label = status.to_string();
            assert_eq!(task(status), expected, "{label}");
        }
        assert_eq!(task_status(&json!([])), starting("new"));
    }

    #[test]
    fn service_runs_locally_without_restarts_or_logs() {
        let secret = SwarmValue {
            id: "s1".to_owned(),
            name: "db".to_owned(),
            labels: crate::client::Labels::new(),
            data: zeroize::Zeroizing::new(Vec::new()),
            blocker: None,
        };
        let spec = specification("x", "busybox", "n1", &[secret]);
        let task = &spec["TaskTemplate"];
        assert_eq!(task["LogDriver"]["Name"], "none");
        assert_eq!(task["RestartPolicy"]["Condition"], "none");
        assert_eq!(task["Placement"]["Constraints"], json!(["node.id==n1"]));
        let file = json!({"Name": "s1", "UID": "0", "GID": "0", "Mode": 256});
        let mounted = json!([{"SecretID": "s1", "SecretName": "db", "File": file}]);
        assert_eq!(task["ContainerSpec"]["Secrets"], mounted);
        assert_eq!(task["ContainerSpec"]["User"], USER);
    }
}
