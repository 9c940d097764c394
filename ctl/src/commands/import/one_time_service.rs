//! A service of the old swarm that mounts secrets and sleeps, while root reads them out of its container.
//!
//! They never go through its output: a Docker Engine writes that to its disk. Nobody in the container can read them: its process
//! is not root, and they are root's.

use std::fs::File;
use std::io;
use std::time::Duration;

use coffer_core::secret::Class;
use coffer_http::quoted;
use hyper::{Method, StatusCode};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::engine::{Engine, EngineError, Listed};
use crate::chance;
use crate::human::os_error;
use crate::limits::POLL_EVERY;
use crate::plaintext::{Plaintext, ReadError};

/// It may have to fetch its image first.
const START_DEADLINE: Duration = Duration::from_mins(3);

/// If nobody can remove it, it ends by itself.
const SLEEPS_SECS: u32 = 600;

/// Nobody: no user of the container owns a secret.
const USER: &str = "65534:65534";

/// Such a service.
pub(super) struct OneTimeService<'a> {
    engine: &'a Engine,
    name: String,
    secrets: &'a [Listed],
}

/// Why its secrets cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ServiceError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("the service that mounts the secrets does not run: {0}")]
    Ended(String),
    #[error(
        "the service that mounts the secrets does not run after {minutes} minutes: it is {0}; \
         name an image that this machine has with --image",
        minutes = START_DEADLINE.as_secs() / 60
    )]
    Late(String),
    #[error(
        "cannot look into the container that has the secrets: {0}; is its Docker Engine on this machine?"
    )]
    Process(String),
}

/// How its only task stands.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// By the number of its process.
    Runs(u64),
    /// In its own word.
    Comes(String),
    /// It will not run any more, or not without help.
    Ended(String),
}

impl<'a> OneTimeService<'a> {
    /// Not made yet.
    pub(super) fn of(engine: &'a Engine, secrets: &'a [Listed]) -> Self {
        Self { engine, name: format!("coffer-import-{}", chance::hex::<4>()), secrets }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Makes it, to run on this machine. It must be removed whatever comes of this: the answer alone may be lost.
    pub(super) async fn create(&self, image: &str, node_id: &str) -> Result<(), ServiceError> {
        let spec = specification(&self.name, image, node_id, self.secrets);
        self.engine.ask(Method::POST, "/services/create", Some(&spec)).await?;
        Ok(())
    }

    /// Waits for it, and reads all secrets, in their order.
    pub(super) async fn read(&self) -> Result<Vec<Result<Plaintext, ReadError>>, ServiceError> {
        let process = self.process().await?;
        let root = File::open(format!("/proc/{process}/root"))
            .map_err(|error| ServiceError::Process(os_error(&error)))?;
        let read = |secret: &Listed| {
            Plaintext::read(Class::Secret, &secret.name, || open(&root, &secret.id))
        };
        Ok(self.secrets.iter().map(read).collect())
    }

    /// Removes it, and with it its container.
    pub(super) async fn remove(&self) -> Result<(), EngineError> {
        let path = format!("/services/{}", self.name);
        match self.engine.ask(Method::DELETE, &path, None).await {
            Ok(_) | Err(EngineError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn process(&self) -> Result<u64, ServiceError> {
        let filters = quoted(&json!({"service": [self.name]}).to_string());
        let path = format!("/tasks?filters={filters}");
        let late = Instant::now() + START_DEADLINE;
        loop {
            match standing(&self.engine.ask(Method::GET, &path, None).await?) {
                Standing::Runs(process) => return Ok(process),
                Standing::Ended(reason) => return Err(ServiceError::Ended(reason)),
                Standing::Comes(state) if Instant::now() > late => {
                    return Err(ServiceError::Late(state));
                }
                Standing::Comes(_) => sleep(POLL_EVERY).await,
            }
        }
    }
}

/// Secrets are mounted under their IDs: if the process is another one, by a number of another machine, it has no such file.
fn specification(name: &str, image: &str, node_id: &str, secrets: &[Listed]) -> Value {
    let mount = |secret: &Listed| {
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
                "Command": ["sleep", SLEEPS_SECS.to_string()],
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

fn standing(tasks: &Value) -> Standing {
    let status = &tasks[0]["Status"];
    let state = status["State"].as_str().unwrap_or("new");
    let error = status["Err"].as_str().filter(|error| !error.is_empty()).map(str::to_owned);
    let process = status["ContainerStatus"]["PID"].as_u64().filter(|process| *process > 0);
    match (state, process, error) {
        ("running", Some(process), _) => Standing::Runs(process),
        // No node may run it: this machine is drained, for example.
        ("pending", _, Some(error)) => Standing::Ended(error),
        ("complete" | "shutdown" | "failed" | "rejected" | "remove" | "orphaned", _, error) => {
            Standing::Ended(error.unwrap_or_else(|| state.to_owned()))
        }
        _ => Standing::Comes(state.to_owned()),
    }
}

/// Opens a secret of a container, whose own links lead nowhere else.
fn open(root: &File, id: &str) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let path = format!("run/secrets/{id}");
    Ok(openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT)?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_waited_for_until_it_runs_or_cannot() {
        let task = |status: Value| standing(&json!([{"Status": status}]));
        let comes = |state: &str| Standing::Comes(state.to_owned());
        let ended = |reason: &str| Standing::Ended(reason.to_owned());
        for (status, expected) in [
            (json!({"State": "running", "ContainerStatus": {"PID": 7}}), Standing::Runs(7)),
            (json!({"State": "running", "ContainerStatus": {"PID": 0}}), comes("running")),
            (json!({"State": "pending"}), comes("pending")),
            (json!({"State": "pending", "Err": "no suitable node"}), ended("no suitable node")),
            (json!({"State": "preparing", "Err": ""}), comes("preparing")),
            (json!({"State": "rejected", "Err": "No such image"}), ended("No such image")),
            (json!({"State": "complete"}), ended("complete")),
        ] {
            let shown = status.to_string();
            assert_eq!(task(status), expected, "{shown}");
        }
        assert_eq!(standing(&json!([])), comes("new"));
    }

    #[test]
    fn the_service_runs_here_once_and_writes_no_log() {
        let secret = Listed {
            id: "s1".to_owned(),
            name: "db".to_owned(),
            labels: crate::client::Labels::new(),
            data: zeroize::Zeroizing::new(Vec::new()),
            obstacle: None,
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
