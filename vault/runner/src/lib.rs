//! The task runners. A command runs in its own mount, PID and IPC namespaces, as its own user, with
//! `/run/secrets` in place of the host's `/run`. All of its processes are stopped together. This
//! crate does not decide which tasks run and does not restart them. It only reads the secrets that
//! go into a command's environment.
//!
//! Three processes manage each task: the daemon, a helper (`cofferd launch`), and the init process
//! of the task's PID namespace. Each exits when its parent does, whatever the cause.

mod async_channel;
pub mod channel;
mod confinement;
mod container;
mod control;
mod driver;
mod error;
pub mod launch;
mod limits;
pub mod message;
mod notification;
pub mod output;
mod seccomp;
mod spec;
pub mod supervisor;
mod task;

pub use confinement::{Confinement, Confiner, Group, LimitError};
pub use container::{
    BridgeError, Container, ContainerHolder, ContainerSpec, ContainerState, Engine, EngineKind,
    InspectedContainer, ListedContainer, NODE_LABEL, NetworkPool, Pruner, StopRequest, TASK_LABEL,
    filter_holders, health_check_command, monitor_engine, parse_stop_requests,
};
pub use error::{LaunchError, LaunchStep};
pub use limits::IMAGE_PULL_MAX;
pub use message::DecodeError;
pub use notification::Notification;
pub use spec::{LaunchSpec, SecretVariable, SpecError, TaskUser};
pub use task::{
    PreparedTask, ProbeOutcome, Prober, RunningTask, StopError, StopHandle, TaskDescriptors,
    TaskExit, TaskMounts, TaskOutput, launch,
};
