//! Selects the daemon for a command. The order of precedence is `-H`, `--context`, `COFFER_HOST`,
//! `COFFER_CONTEXT`, and then the current context.

use super::{Host, HostError};
use crate::context::{self, Context, ContextError, ContextName, LOCAL};

const HOST_VARIABLE: &str = "COFFER_HOST";
const CONTEXT_VARIABLE: &str = "COFFER_CONTEXT";

/// The daemon selected by flags and the environment. No file is read until a command needs a
/// daemon.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HostSelection {
    Socket(String),
    FromFlag(String),
    FromEnv(String),
    Current,
}

/// An error from selecting a daemon.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SelectionError {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(
        "this command only works with the local daemon, but the current context is '{0}': run it on a node of that cluster, or add '--context local' to use this machine"
    )]
    NotLocal(String),
}

/// A flag's value, and whether it came from the command line or from an environment variable.
pub(crate) enum FlagValue {
    FromFlag(String),
    FromEnv(String),
    Unset,
}

impl HostSelection {
    /// Chooses between a host and a context by precedence.
    pub(crate) fn new(host: FlagValue, context: FlagValue) -> Self {
        match (host, context) {
            (FlagValue::FromFlag(host), _) => Self::Socket(host),
            (_, FlagValue::FromFlag(name)) => Self::FromFlag(name),
            (FlagValue::FromEnv(host), _) => Self::Socket(host),
            (_, FlagValue::FromEnv(name)) => Self::FromEnv(name),
            (FlagValue::Unset, FlagValue::Unset) => Self::Current,
        }
    }

    /// Returns the selected daemon, local or remote.
    pub(crate) fn host(&self) -> Result<Host, SelectionError> {
        match self.remote_name() {
            Some(name) => Ok(Host::from_context(Context::load(&ContextName::parse(&name)?)?)),
            None => Ok(self.socket()?),
        }
    }

    /// Returns the daemon for a local-only command. Fails if a remote context is selected, since
    /// the user probably meant that cluster.
    pub(crate) fn local_host(&self) -> Result<Host, SelectionError> {
        match self.remote_name() {
            Some(name) => Err(SelectionError::NotLocal(name)),
            None => Ok(self.socket()?),
        }
    }

    /// Returns the local daemon, regardless of the context.
    pub(crate) fn socket(&self) -> Result<Host, HostError> {
        match self {
            Self::Socket(host) => Host::parse(host),
            Self::FromFlag(_) | Self::FromEnv(_) | Self::Current => Host::parse(super::DEFAULT),
        }
    }

    /// Returns the selected context's name, or `None` if a socket was specified.
    pub(crate) fn context_name(&self) -> Option<String> {
        match self {
            Self::Socket(_) => None,
            Self::FromFlag(name) | Self::FromEnv(name) => Some(name.clone()),
            Self::Current => Some(context::current()),
        }
    }

    /// Returns the value of `--context`, if it was passed.
    pub(crate) fn context_flag(&self) -> Option<&str> {
        if let Self::FromFlag(name) = self { Some(name) } else { None }
    }

    /// Returns the environment variable that overrides the current context, if one is set.
    pub(crate) fn overriding_variable() -> Option<&'static str> {
        let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        [HOST_VARIABLE, CONTEXT_VARIABLE].into_iter().find(is_set)
    }

    fn remote_name(&self) -> Option<String> {
        self.context_name().filter(|name| name != LOCAL)
    }
}
