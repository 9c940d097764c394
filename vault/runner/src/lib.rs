//! The runners. A command is started in mount, PID and IPC namespaces of its own, as
//! a user of its own, with `/run/secrets` and nothing else of the host's `/run`, and ends all of it
//! together. It decides nothing about which task runs, and restarts nothing. It reads no secret, but for
//! those that a command finds in its environment.
//!
//! Three processes stand behind a task: this daemon, a helper (`cofferd launch`), and the first
//! process of the task's PID namespace. Each ends when the one above it does, however that one
//! ended.

pub mod channel;
mod confinement;
mod container;
mod control;
mod driver;
mod error;
pub mod launch;
mod limits;
mod line;
pub mod message;
pub mod output;
mod seccomp;
mod spec;
pub mod supervisor;
mod task;

pub use confinement::{Confinement, Confiner, Group, LimitError};
pub use container::{
    BridgeError, Container, ContainerSpec, ContainerState, Engine, Inspected, NODE_LABEL,
    NetworkPool, TASK_LABEL, VolumeUser, test_of, watch_silence,
};
pub use error::{LaunchError, Step};
pub use limits::IMAGE_PULL_MAX;
pub use message::DecodeError;
pub use spec::{LaunchSpec, SecretVariable, SpecError, TaskUser};
pub use task::{
    Prepared, Probed, Prober, RunningTask, StopError, StopHandle, TaskExit, TaskMounts, TaskOutput,
    Ties, launch,
};
