//! Runs a task as a container on the local Docker Engine.
//!
//! Like a command, each container has a helper process (`cofferd launch container`). Both helpers
//! use the same protocol, so the code that tracks tasks, signals them, checks their health and
//! reads their output does not need to tell them apart. The helper never sees a secret value: it
//! only passes the file system along as a mount.

mod engine;
mod frames;
mod helper;
mod links;
mod monitor;
mod networks;
mod output;
mod plan;
mod pruner;
mod replies;
mod staging;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use engine::{
    ContainerHolder, Engine, EngineKind, NODE_LABEL, StopRequest, TASK_LABEL, filter_holders,
    parse_stop_requests,
};
pub(super) use helper::run;
pub use monitor::monitor_engine;
pub use networks::{BridgeError, NetworkPool};
pub use pruner::Pruner;
pub use replies::{ContainerState, InspectedContainer, ListedContainer};
use serde_json::Value;

use super::control::{Report, Request};
use super::driver::{self, Helper};
use super::error::LaunchError;
use super::launch::CONTAINER;
use super::limits::{CONTAINER_START_MAX, IMAGE_PULL_MAX};
use super::task::{RunningTask, TaskMounts, next_report, unexpected};
use plan::Plan;

/// The caller's description of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerSpec {
    /// The container's name. An existing container with this name is replaced.
    pub name: String,
    /// A repository, and the tag or digest of one of its images.
    pub image: (String, String),
    /// For this and the next three fields, an empty value selects the image's default.
    pub entrypoint: Vec<String>,
    pub arguments: Vec<String>,
    pub workdir: Option<PathBuf>,
    pub user: String,
    /// `NAME=value` pairs, which override the image's environment.
    pub env: Vec<String>,
    pub hostname: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// Additional settings, in the Docker Engine's JSON format.
    pub settings: Value,
    /// Absolute paths in the container, and the files that they link to.
    pub links: Vec<(String, String)>,
    /// A private staging directory for the container's files. It is created automatically.
    pub staging_dir: PathBuf,
    /// The health check command, or empty if there is none.
    pub test: Vec<String>,
    /// Whether to use the image's health check instead, if it has one.
    pub uses_image_test: bool,
}

/// A container that has been created but not started. Dropping it removes the container.
pub struct Container {
    helper: Helper,
    id: String,
    check: Value,
}

impl Container {
    /// Pulls the image if necessary and creates the container. `registry` holds the credentials
    /// that the engine presents to the registry.
    pub async fn create(
        engine: &Engine,
        spec: &ContainerSpec,
        registry: Option<String>,
        mounts: TaskMounts,
    ) -> Result<Self, LaunchError> {
        let plan = Plan::from_spec(engine, spec, mounts.configs.is_some())?;
        let plan = plan.encode(&registry.unwrap_or_default());
        let started = driver::start(Some(CONTAINER), &plan, mounts, None);
        let mut helper = started.map_err(LaunchError::Helper)?;
        match next_report(&mut helper, IMAGE_PULL_MAX).await? {
            Report::Created { container, warnings, check } => {
                if !warnings.is_empty() {
                    tracing::warn!(
                        container = spec.name,
                        warnings,
                        "the Docker Engine ignored some task options"
                    );
                }
                let check = serde_json::from_str(&check).unwrap_or_default();
                Ok(Self { helper, id: container, check })
            }
            other => Err(unexpected(other)),
        }
    }

    /// Returns the container's ID in the Docker Engine.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the image's health check in the engine's format, if it should be used.
    pub fn health_check(&self) -> &Value {
        &self.check
    }

    /// Starts the container. If it exits immediately, its init PID is reported as 0.
    pub async fn start(self) -> Result<RunningTask, LaunchError> {
        let Self { mut helper, .. } = self;
        helper.requests.send(Request::Go).await.map_err(|_| LaunchError::HelperLost)?;
        match next_report(&mut helper, CONTAINER_START_MAX).await? {
            Report::Ready { init_pid } => RunningTask::from_helper(helper, init_pid),
            other => Err(unexpected(other)),
        }
    }
}

/// Extracts the program and arguments from a Docker health check. Returns an empty list if there is
/// no check.
pub fn health_check_command(check: &Value) -> Vec<String> {
    let words = check["Test"].as_array().into_iter().flatten().filter_map(Value::as_str);
    match words.collect::<Vec<_>>()[..] {
        ["CMD", ref words @ ..] => words.iter().map(ToString::to_string).collect(),
        ["CMD-SHELL", line] => ["/bin/sh", "-c", line].map(str::to_owned).into(),
        _ => Vec::new(),
    }
}
