//! The runner of images: one task as a container of the local Docker Engine.
//!
//! As behind a command stands a helper process behind each container (`cofferd launch container`). It speaks as that of a
//! command does, so that whatever holds tasks, signals them, asks how they are and reads what they write need not know
//! what they are. It never sees a value: the file system with them passes through its hands as a mount.

mod engine;
mod frames;
mod helper;
mod links;
mod networks;
mod output;
mod place;
mod plan;
mod replies;
mod silence;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use engine::{Engine, NODE_LABEL, TASK_LABEL, VolumeUser};
pub(super) use helper::run;
pub use networks::{BridgeError, NetworkPool};
pub use replies::{ContainerState, Inspected};
use serde_json::Value;
pub use silence::watch_silence;

use super::control::{Report, Request};
use super::driver::{self, Helper};
use super::error::LaunchError;
use super::launch::CONTAINER;
use super::limits::{CONTAINER_START_MAX, IMAGE_PULL_MAX};
use super::task::{RunningTask, TaskMounts, answer, unexpected};
use plan::Plan;

/// A container as the caller describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerSpec {
    /// What it is called; one that is called so already is replaced.
    pub name: String,
    /// A repository, and the tag or digest of one of its images.
    pub image: (String, String),
    /// Where these are empty, the image says it.
    pub entrypoint: Vec<String>,
    pub arguments: Vec<String>,
    pub workdir: Option<PathBuf>,
    pub user: String,
    /// `NAME=value` each, over those of the image.
    pub env: Vec<String>,
    pub hostname: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// More of its description, in the engine's words.
    pub settings: Value,
    /// Absolute paths in the container, and the files behind them.
    pub links: Vec<(String, String)>,
    /// A directory for its files on their way, that nobody else uses. It is made.
    pub way: PathBuf,
    /// What tells whether it is well; empty if nobody asks.
    pub test: Vec<String>,
    /// Asked instead is what its image says, if it says something.
    pub uses_own_test: bool,
}

/// A container that was made, and not started. Dropped, it is removed.
pub struct Container {
    helper: Helper,
    id: String,
    check: Value,
}

impl Container {
    /// Fetches its image if that is not there, and makes it. `registry` is what the engine shows to a registry.
    pub async fn make(
        engine: &Engine,
        spec: &ContainerSpec,
        registry: Option<String>,
        mounts: TaskMounts,
    ) -> Result<Self, LaunchError> {
        let plan = Plan::of(engine, spec, mounts.configs.is_some())?;
        let plan = plan.encode(&registry.unwrap_or_default());
        let started = driver::start(Some(CONTAINER), &plan, mounts);
        let mut helper = started.map_err(LaunchError::Helper)?;
        match answer(&mut helper, IMAGE_PULL_MAX).await? {
            Report::Made { container, warnings, check } => {
                if !warnings.is_empty() {
                    tracing::warn!(
                        container = spec.name,
                        warnings,
                        "the Docker Engine ignored some options of a task"
                    );
                }
                let check = serde_json::from_str(&check).unwrap_or_default();
                Ok(Self { helper, id: container, check })
            }
            other => Err(unexpected(other)),
        }
    }

    /// What the engine knows it by.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The check of its image, as the engine says it, if that is to be used.
    pub fn check(&self) -> &Value {
        &self.check
    }

    /// Starts it. The first process of a container that is over at once has the number 0.
    pub async fn start(self) -> Result<RunningTask, LaunchError> {
        let Self { mut helper, .. } = self;
        helper.requests.send(Request::Go).await.map_err(|_| LaunchError::HelperLost)?;
        match answer(&mut helper, CONTAINER_START_MAX).await? {
            Report::Ready { init_pid } => RunningTask::of(helper, init_pid),
            other => Err(unexpected(other)),
        }
    }
}

/// Program and arguments of a check in Docker's form; empty if there is none.
pub fn test_of(check: &Value) -> Vec<String> {
    let words = check["Test"].as_array().into_iter().flatten().filter_map(Value::as_str);
    match words.collect::<Vec<_>>()[..] {
        ["CMD", ref words @ ..] => words.iter().map(ToString::to_string).collect(),
        ["CMD-SHELL", line] => ["/bin/sh", "-c", line].map(str::to_owned).into(),
        _ => Vec::new(),
    }
}
