//! Decides when a node starts, restarts and signals the containers and units that hold its volumes.

pub mod docker;
mod observation;

pub use observation::{Condition, Mount, Observation, Probe, Settings, Survey, holder_key};
