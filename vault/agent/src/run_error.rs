//! Why a task does not start.

use coffer_core::secret::Class;
use coffer_core::service::{ContainerError, SpecError};
use coffer_fusefs::FileNameError;
use coffer_manager::ValueError;
use coffer_runner::{BridgeError, LaunchError, LimitError};

use super::budget::OverBudget;
use super::delivery::{DeliveryError, ReplaceError};
use super::filling::FillError;
use super::image_credentials::NoCredentials;
use super::private_images::ImageError;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error(
        "this node's daemon is rootless and has one user for its tasks: leave the service's user out"
    )]
    OneUser,
    #[error(transparent)]
    Budget(#[from] OverBudget),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Limit(#[from] LimitError),
    #[error("this node runs no images: start its daemon with --runner docker")]
    NoEngine,
    #[error("{0} not found: {1}")]
    Missing(Class, String),
    #[error("{class} {name}")]
    Value { class: Class, name: String, source: ValueError },
    #[error("{class} {name}")]
    Template { class: Class, name: String, source: FillError },
    #[error("environment and host name of the task")]
    Filling(#[from] FillError),
    #[error("the host name that a template gave is none")]
    Hostname,
    #[error(transparent)]
    Registry(#[from] NoCredentials),
    #[error(transparent)]
    Container(#[from] ContainerError),
    #[error(transparent)]
    Network(#[from] BridgeError),
    #[error(transparent)]
    Links(#[from] SpecError),
    #[error("target {0}: {1}")]
    Target(String, FileNameError),
    #[error("starting the task failed")]
    Delivery(#[from] DeliveryError),
    #[error("starting the task failed")]
    Admit(#[source] std::io::Error),
    #[error("starting the task failed")]
    Launch(#[from] LaunchError),
    #[error("starting the task failed")]
    Replace(#[source] ReplaceError),
}
