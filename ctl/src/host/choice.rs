//! Which daemon a command goes to: `-H`, `--context`, `COFFER_HOST`, `COFFER_CONTEXT`, the context that was chosen last, in
//! this order.

use super::{Host, HostError};
use crate::context::{self, Context, ContextError, ContextName, LOCAL};

const HOST_VARIABLE: &str = "COFFER_HOST";
const CONTEXT_VARIABLE: &str = "COFFER_CONTEXT";

/// What the command line and the environment say. No file is read before a command needs a daemon.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Socket(String),
    Typed(String),
    Inherited(String),
    Current,
}

/// Why a command has no daemon to go to.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChoiceError {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(
        "this command is for the daemon of the machine that it runs on, and the context in use is '{0}': \
         run it on a node of that cluster, or add '--context local' if this machine is meant"
    )]
    NotLocal(String),
}

/// A word with where it came from.
pub(crate) enum Said {
    Typed(String),
    Inherited(String),
    Nothing,
}

impl Choice {
    /// What goes first of a host and a context.
    pub(crate) fn new(host: Said, context: Said) -> Self {
        match (host, context) {
            (Said::Typed(host), _) => Self::Socket(host),
            (_, Said::Typed(name)) => Self::Typed(name),
            (Said::Inherited(host), _) => Self::Socket(host),
            (_, Said::Inherited(name)) => Self::Inherited(name),
            (Said::Nothing, Said::Nothing) => Self::Current,
        }
    }

    /// The daemon, on this machine or on another one.
    pub(crate) fn host(&self) -> Result<Host, ChoiceError> {
        match self.remote_name() {
            Some(name) => Ok(Host::of(Context::load(&ContextName::parse(&name)?)?)),
            None => Ok(self.socket()?),
        }
    }

    /// The daemon, for a command that must neither go to another machine nor be taken for one that did.
    pub(crate) fn local_host(&self) -> Result<Host, ChoiceError> {
        match self.remote_name() {
            Some(name) => Err(ChoiceError::NotLocal(name)),
            None => Ok(self.socket()?),
        }
    }

    /// The daemon of this machine, whatever context is in use.
    pub(crate) fn socket(&self) -> Result<Host, HostError> {
        match self {
            Self::Socket(host) => Host::parse(host),
            Self::Typed(_) | Self::Inherited(_) | Self::Current => Host::parse(super::DEFAULT),
        }
    }

    /// The context in use; none if a socket is named.
    pub(crate) fn context_name(&self) -> Option<String> {
        match self {
            Self::Socket(_) => None,
            Self::Typed(name) | Self::Inherited(name) => Some(name.clone()),
            Self::Current => Some(context::current()),
        }
    }

    /// The context that `--context` names.
    pub(crate) fn typed_context(&self) -> Option<&str> {
        if let Self::Typed(name) = self { Some(name) } else { None }
    }

    /// The variable that keeps further commands from going to the context that is chosen now.
    pub(crate) fn overriding_variable() -> Option<&'static str> {
        let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        [HOST_VARIABLE, CONTEXT_VARIABLE].into_iter().find(is_set)
    }

    fn remote_name(&self) -> Option<String> {
        self.context_name().filter(|name| name != LOCAL)
    }
}
