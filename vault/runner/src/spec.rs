//! The description of what to start and as which user. It is validated on entry, sent to the helper
//! as bytes, and validated again there. It contains no secret values, and validation has no side
//! effects.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use coffer_proto::processes as wire;
use coffer_proto::processes::launch_spec::User;
use thiserror::Error;

use super::confinement::{Confinement, Group, Setting};
use super::limits::{NAMESPACED_IDS, SPEC_BYTES_MAX};
use super::message::{self, DecodeError};

/// The caller's description of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaunchSpec {
    /// The program and its arguments; a program without a slash is looked up in the task's own
    /// PATH.
    pub command: Vec<String>,
    /// `NAME=value` pairs. If a name is repeated, the last one wins. PATH and HOME have defaults.
    pub env: Vec<String>,
    pub workdir: PathBuf,
    pub user: TaskUser,
    /// The hostname that the task sees. Defaults to the host's.
    pub hostname: Option<String>,
    /// Directories that appear empty to the task. A missing directory is an error, so that nothing
    /// is left exposed silently.
    pub hide: Vec<PathBuf>,
    /// The health check, which runs the same way as the command. Empty if there is none.
    pub test: Vec<String>,
    /// Secrets that are also passed in the command's environment, but not in the health check's.
    pub variables: Vec<SecretVariable>,
    pub confinement: Confinement,
    /// Whether the task stands in for a command in someone's shell. It then has a standard input,
    /// and its end waits until all of its output has been read.
    pub is_attached: bool,
}

/// A reference to a secret to put in a command's environment. It does not contain the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretVariable {
    pub name: String,
    /// The secret's name, for error messages.
    pub secret: String,
    /// The file's name in `/run/secrets`.
    pub file: String,
    /// Whether trailing newlines are part of the value.
    pub keeps_newlines: bool,
}

/// The user that a task runs as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskUser {
    /// A dedicated host user, never root.
    Dynamic { uid: u32, gid: u32 },
    /// Root in a user namespace that maps IDs 0 to 65,535 to host IDs starting at `base`.
    NamespacedRoot { base: u32 },
    /// The only user mapped in the daemon's own user namespace.
    Rootless,
}

/// An error from validating a task spec.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SpecError {
    #[error("command is empty")]
    NoCommand,
    #[error("command argument {0} contains a NUL byte")]
    NulInCommand(usize),
    #[error("health check argument {0} contains a NUL byte")]
    NulInHealthCheck(usize),
    #[error("environment entry {0} is not in the form NAME=value")]
    BadEnvironment(usize),
    #[error("environment secret {0} has an invalid variable name or file name")]
    BadVariable(usize),
    #[error("path {0:?} is not absolute, contains a NUL byte, or cannot be hidden")]
    BadPath(PathBuf),
    #[error("a task can only run as root inside a user namespace")]
    HostRoot,
    #[error("the user ID range starting at {base} cannot be used for a user namespace")]
    BadBase { base: u32 },
    #[error("task spec is {size} bytes, but the limit is {SPEC_BYTES_MAX}")]
    TooLarge { size: usize },
    #[error("cannot decode the task spec: {0}")]
    Unreadable(DecodeError),
}

/// A validated task spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckedSpec(LaunchSpec);

impl CheckedSpec {
    /// Validates a spec, and returns the first problem that it finds.
    pub(super) fn parse(spec: LaunchSpec) -> Result<Self, SpecError> {
        if spec.command.first().is_none_or(String::is_empty) {
            return Err(SpecError::NoCommand);
        }
        if let Some(index) = spec.command.iter().position(|argument| argument.contains('\0')) {
            return Err(SpecError::NulInCommand(index));
        }
        if let Some(index) = spec.test.iter().position(|argument| argument.contains('\0')) {
            return Err(SpecError::NulInHealthCheck(index));
        }

        if let Some(index) = spec.env.iter().position(|entry| parse_variable(entry).is_none()) {
            return Err(SpecError::BadEnvironment(index));
        }
        if let Some(index) = spec.variables.iter().position(|secret| !is_valid_variable(secret)) {
            return Err(SpecError::BadVariable(index));
        }

        for path in &spec.hide {
            // The root directory has no file name. Mounting over it would not hide anything.
            if !is_valid_absolute_path(path) || path.file_name().is_none() {
                return Err(SpecError::BadPath(path.clone()));
            }
        }
        if !is_valid_absolute_path(&spec.workdir) {
            return Err(SpecError::BadPath(spec.workdir));
        }

        check_user(spec.user)?;

        let size = encode(&spec).len();
        if size > SPEC_BYTES_MAX {
            return Err(SpecError::TooLarge { size });
        }
        Ok(Self(spec))
    }

    pub(super) fn program(&self) -> &str {
        self.0.command.first().expect("a parsed command is not empty")
    }

    pub(super) fn arguments(&self) -> impl Iterator<Item = &str> {
        self.0.command.iter().skip(1).map(String::as_str)
    }

    /// Returns the health check's program and arguments, or nothing if there is no check.
    pub(super) fn health_check_command(&self) -> &[String] {
        &self.0.test
    }

    pub(super) fn env(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.env.iter().filter_map(|entry| parse_variable(entry))
    }

    pub(super) fn secret_variables(&self) -> &[SecretVariable] {
        &self.0.variables
    }

    pub(super) fn workdir(&self) -> &Path {
        &self.0.workdir
    }

    pub(super) fn user(&self) -> TaskUser {
        self.0.user
    }

    pub(super) fn hostname(&self) -> Option<&str> {
        self.0.hostname.as_deref()
    }

    pub(super) fn hidden_paths(&self) -> &[PathBuf] {
        &self.0.hide
    }

    pub(super) fn is_attached(&self) -> bool {
        self.0.is_attached
    }

    pub(super) fn confinement(&self) -> &Confinement {
        &self.0.confinement
    }

    /// Reads the spec from the file passed to a helper, rewinding it in case it has already been
    /// read.
    pub(super) fn read(mut file: File) -> Option<Self> {
        let max_bytes = u64::try_from(SPEC_BYTES_MAX).ok()?.saturating_add(1);
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.take(max_bytes).read_to_end(&mut bytes)).ok()?;
        Self::decode(&bytes).ok()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        encode(&self.0)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SpecError> {
        if bytes.len() > SPEC_BYTES_MAX {
            return Err(SpecError::TooLarge { size: bytes.len() });
        }
        Self::parse(decode(bytes).map_err(SpecError::Unreadable)?)
    }
}

fn parse_variable(entry: &str) -> Option<(&str, &str)> {
    entry.split_once('=').filter(|(name, _)| !name.is_empty() && !entry.contains('\0'))
}

fn is_valid_variable(SecretVariable { name, file, .. }: &SecretVariable) -> bool {
    let is_file = file.split('/').all(|part| !matches!(part, "" | "." | ".."));
    is_file && !file.contains('\0') && !name.is_empty() && !name.contains(['=', '\0'])
}

fn is_valid_absolute_path(path: &Path) -> bool {
    path.is_absolute() && !path.as_os_str().as_bytes().contains(&0)
}

/// Rejects a user that could be the host's root, and an ID range that cannot be mapped.
fn check_user(user: TaskUser) -> Result<(), SpecError> {
    match user {
        // The kernel treats `u32::MAX` as "leave unchanged".
        TaskUser::Dynamic { uid, gid } if [0, u32::MAX].iter().any(|n| [uid, gid].contains(n)) => {
            Err(SpecError::HostRoot)
        }
        TaskUser::NamespacedRoot { base }
            if base < NAMESPACED_IDS || base.checked_add(NAMESPACED_IDS).is_none() =>
        {
            Err(SpecError::BadBase { base })
        }
        TaskUser::Dynamic { .. } | TaskUser::NamespacedRoot { .. } | TaskUser::Rootless => Ok(()),
    }
}

fn encode(spec: &LaunchSpec) -> Vec<u8> {
    let user = match spec.user {
        TaskUser::Dynamic { uid, gid } => User::Dynamic(wire::RunAs { uid, gid }),
        TaskUser::NamespacedRoot { base } => User::NamespacedRoot(base),
        TaskUser::Rootless => User::Rootless(wire::Empty {}),
    };

    let variables = spec.variables.iter().map(|variable| {
        let SecretVariable { name, secret, file, keeps_newlines } = variable.clone();
        wire::SecretVariable { name, secret, file, keeps_newlines }
    });

    message::encode(&wire::LaunchSpec {
        command: spec.command.clone(),
        env: spec.env.clone(),
        workdir: path_bytes(&spec.workdir),
        user: Some(user),
        hide: spec.hide.iter().map(|path| path_bytes(path)).collect(),
        test: spec.test.clone(),
        hostname: spec.hostname.clone(),
        variables: variables.collect(),
        is_attached: spec.is_attached,
        has_seccomp: spec.confinement.has_seccomp,
        groups: spec.confinement.groups.iter().cloned().map(encode_group).collect(),
    })
}

fn encode_group(group: Group) -> wire::ControlGroup {
    let setting = |Setting { file, value }| wire::GroupSetting { file, value };
    wire::ControlGroup {
        path: group.path.into_os_string().into_encoded_bytes(),
        is_v2: group.is_v2,
        of_all: group.parent_settings.into_iter().map(setting).collect(),
        of_task: group.task_settings.into_iter().map(setting).collect(),
        closed_ports: group.closed_ports.into_iter().map(u32::from).collect(),
        reserved_ports: group.reserved_ports.into_iter().map(u32::from).collect(),
    }
}

fn decode_group(message: wire::ControlGroup) -> Result<Group, DecodeError> {
    let setting = |wire::GroupSetting { file, value }| Setting { file, value };
    let to_ports = |numbers: Vec<u32>| {
        numbers.into_iter().map(u16::try_from).collect::<Result<_, _>>().map_err(|_| DecodeError)
    };
    Ok(Group {
        path: path_from_bytes(&message.path),
        is_v2: message.is_v2,
        parent_settings: message.of_all.into_iter().map(setting).collect(),
        task_settings: message.of_task.into_iter().map(setting).collect(),
        closed_ports: to_ports(message.closed_ports)?,
        reserved_ports: to_ports(message.reserved_ports)?,
    })
}

fn decode(bytes: &[u8]) -> Result<LaunchSpec, DecodeError> {
    let message: wire::LaunchSpec = message::decode(bytes)?;
    let variables = message.variables.into_iter().map(|variable| {
        let wire::SecretVariable { name, secret, file, keeps_newlines } = variable;
        SecretVariable { name, secret, file, keeps_newlines }
    });

    Ok(LaunchSpec {
        command: message.command,
        env: message.env,
        workdir: path_from_bytes(&message.workdir),
        user: match message.user.ok_or(DecodeError)? {
            User::Dynamic(wire::RunAs { uid, gid }) => TaskUser::Dynamic { uid, gid },
            User::NamespacedRoot(base) => TaskUser::NamespacedRoot { base },
            User::Rootless(_) => TaskUser::Rootless,
        },
        hide: message.hide.iter().map(|bytes| path_from_bytes(bytes)).collect(),
        test: message.test,
        hostname: message.hostname,
        is_attached: message.is_attached,
        variables: variables.collect(),
        confinement: Confinement {
            has_seccomp: message.has_seccomp,
            groups: message.groups.into_iter().map(decode_group).collect::<Result<_, _>>()?,
        },
    })
}

fn path_bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}

fn path_from_bytes(bytes: &[u8]) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(bytes))
}

#[cfg(test)]
mod tests;
