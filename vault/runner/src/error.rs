//! Errors from launching a task, identified by the step that failed.

use rustix::io::Errno;
use thiserror::Error;

use super::confinement::GroupError;
use super::limits::SUBJECT_BYTES_MAX;
use super::spec::SpecError;

/// An error from starting a task. The task has been fully cleaned up when this is returned.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LaunchError {
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error("exec: {command:?}: {}", not_found_message(.command))]
    CommandNotFound { command: String },
    #[error("exec: {command:?}: not an executable file, or not accessible to the task")]
    CommandNotExecutable { command: String },
    #[error("working directory {path:?}: {errno}")]
    WorkingDirectory { path: String, errno: Errno },
    #[error("{step}: {subject}: {errno}")]
    LaunchStep { step: LaunchStep, subject: String, errno: Errno },
    #[error("cannot start the helper process: {0}")]
    Helper(Errno),
    #[error("{0}")]
    Engine(String),
    /// A secret cannot be used as an environment variable. Contains the reason.
    #[error("{0}")]
    Variable(String),
    #[error("helper process exited without responding")]
    HelperLost,
    #[error("helper process did not respond within {secs} s")]
    TimedOut { secs: u64 },
}

impl LaunchError {
    /// Returns the exit code that a shell would use: 127 for not found, 126 for not executable, and
    /// 125 otherwise.
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::CommandNotFound { .. } => 127,
            Self::CommandNotExecutable { .. } => 126,
            Self::Spec(_)
            | Self::WorkingDirectory { .. }
            | Self::LaunchStep { .. }
            | Self::Helper(_)
            | Self::Engine(_)
            | Self::Variable(_)
            | Self::HelperLost
            | Self::TimedOut { .. } => 125,
        }
    }
}

impl From<Failure> for LaunchError {
    fn from(failure: Failure) -> Self {
        let Failure { step, subject, errno } = failure;
        match (step, errno) {
            (LaunchStep::Command, Errno::NOENT | Errno::NOTDIR) => {
                Self::CommandNotFound { command: subject }
            }
            (LaunchStep::Command, Errno::ACCESS | Errno::NOEXEC | Errno::ISDIR) => {
                Self::CommandNotExecutable { command: subject }
            }
            (LaunchStep::WorkingDirectory, _) => Self::WorkingDirectory { path: subject, errno },
            (LaunchStep::Variable, _) => Self::Variable(subject),
            _ => Self::LaunchStep { step, subject, errno },
        }
    }
}

impl From<GroupError> for Failure {
    fn from(GroupError { subject, source }: GroupError) -> Self {
        Self::new(LaunchStep::Group, &subject, source)
    }
}

fn not_found_message(command: &str) -> &'static str {
    if command.contains('/') {
        "no such file, or its interpreter is missing"
    } else {
        "not found in the task's PATH"
    }
}

/// A step in launching a task, used to report where it failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum LaunchStep {
    Message,
    Descriptors,
    Namespaces,
    Init,
    Signals,
    Session,
    MountNamespace,
    Hide,
    Proc,
    Devices,
    Scratch,
    Run,
    Resolver,
    Secrets,
    UserNamespace,
    IdMap,
    User,
    Capabilities,
    WorkingDirectory,
    Command,
    HostName,
    Variable,
    Group,
    Seccomp,
}

/// Every step and its description, indexed by step number.
const STEPS: [(LaunchStep, &str); 24] = [
    (LaunchStep::Message, "talking to the helper process"),
    (LaunchStep::Descriptors, "closing inherited descriptors"),
    (LaunchStep::Namespaces, "creating PID and IPC namespaces"),
    (LaunchStep::Init, "starting the init process"),
    (LaunchStep::Signals, "resetting signals"),
    (LaunchStep::Session, "leaving the daemon's session"),
    (LaunchStep::MountNamespace, "creating a mount namespace"),
    (LaunchStep::Hide, "hiding a directory"),
    (LaunchStep::Proc, "mounting a fresh /proc"),
    (LaunchStep::Devices, "mounting fresh devices"),
    (LaunchStep::Scratch, "mounting a scratch directory"),
    (LaunchStep::Run, "mounting a fresh /run"),
    (LaunchStep::Resolver, "preserving the resolver configuration"),
    (LaunchStep::Secrets, "mounting the secrets"),
    (LaunchStep::UserNamespace, "creating a user namespace"),
    (LaunchStep::IdMap, "mapping users into the namespace"),
    (LaunchStep::User, "switching to the task's user"),
    (LaunchStep::Capabilities, "dropping capabilities"),
    (LaunchStep::WorkingDirectory, "entering the working directory"),
    (LaunchStep::Command, "starting the command"),
    (LaunchStep::HostName, "setting the host name"),
    (LaunchStep::Variable, "putting a secret into the environment"),
    (LaunchStep::Group, "creating a control group"),
    (LaunchStep::Seccomp, "filtering system calls"),
];

impl LaunchStep {
    pub(super) fn number(self) -> u8 {
        let index = STEPS.iter().position(|(step, _)| *step == self);
        index.and_then(|index| u8::try_from(index).ok()).expect("every step is in the table")
    }

    pub(super) fn from_number(number: u8) -> Option<Self> {
        STEPS.get(usize::from(number)).map(|(step, _)| *step)
    }
}

impl std::fmt::Display for LaunchStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(STEPS[usize::from(self.number())].1)
    }
}

/// A failed step, as reported by a helper process to the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) step: LaunchStep,
    /// The path, command or other object that the step was acting on.
    pub(super) subject: String,
    pub(super) errno: Errno,
}

impl Failure {
    pub(super) fn new(step: LaunchStep, subject: &str, errno: impl IntoErrno) -> Self {
        let end = subject.floor_char_boundary(SUBJECT_BYTES_MAX);
        let subject = subject.get(..end).unwrap_or_default().to_owned();
        Self { step, subject, errno: errno.into_errno() }
    }
}

/// A conversion to `Errno` from both of the error types that system calls return.
pub(super) trait IntoErrno {
    fn into_errno(self) -> Errno;
}

impl IntoErrno for Errno {
    fn into_errno(self) -> Errno {
        self
    }
}

impl IntoErrno for std::io::Error {
    fn into_errno(self) -> Errno {
        Errno::from_io_error(&self).unwrap_or(Errno::INVAL)
    }
}

/// An extension trait that tags an error with the launch step that caused it.
pub(super) trait AtStep<T> {
    fn at(self, step: LaunchStep, subject: &str) -> Result<T, Failure>;
}

impl<T, E: IntoErrno> AtStep<T> for Result<T, E> {
    fn at(self, step: LaunchStep, subject: &str) -> Result<T, Failure> {
        self.map_err(|error| Failure::new(step, subject, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_has_its_own_number() {
        for (index, (step, description)) in STEPS.into_iter().enumerate() {
            assert_eq!(usize::from(step.number()), index, "{description}");
            assert_eq!(LaunchStep::from_number(step.number()), Some(step), "{description}");
        }
        assert_eq!(LaunchStep::from_number(24), None);
    }

    #[test]
    fn exec_failures_use_shell_exit_codes() {
        let rows = [
            ("x", Errno::NOENT, 127, "exec: \"x\": not found in the task's PATH"),
            ("/x", Errno::NOENT, 127, "exec: \"/x\": no such file, or its interpreter is missing"),
            (
                "/",
                Errno::ACCESS,
                126,
                "exec: \"/\": not an executable file, or not accessible to the task",
            ),
            (
                "x",
                Errno::NOMEM,
                125,
                "starting the command: x: Cannot allocate memory (os error 12)",
            ),
        ];
        for (command, errno, code, text) in rows {
            let error = LaunchError::from(Failure::new(LaunchStep::Command, command, errno));
            assert_eq!((error.exit_code(), error.to_string().as_str()), (code, text), "{command}");
        }
    }
}
