//! Decides when a node starts, restarts and signals the containers and units that hold its volumes.

pub mod docker;
mod observation;
mod order;
mod progress;

use crate::service::volume::HolderKind;
pub use observation::{Condition, Mount, Observation, Probe, Settings, Survey, holder_key};

/// A request to the engine or to systemd. Its result must be passed to [`Restarts::finish`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub verb: Verb,
    pub key: String,
    pub kind: HolderKind,
    /// The ID of the container, or the name of the unit.
    pub id: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Stops a holder and starts it again. This is safe only once the machine has been saved.
    Restart,
    Start,
    Signal,
}
