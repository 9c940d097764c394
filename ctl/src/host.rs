//! The daemon to connect to (a local socket or a context's managers), and the read consistency to
//! request. This module opens no connections.

mod choice;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::context::Context;
pub(crate) use choice::{FlagValue, HostSelection};

/// The socket of the `local` context.
pub(crate) const DEFAULT: &str = "unix:///run/coffer/coffer.sock";

/// The maximum socket path length. `sun_path` holds 108 bytes, including the NUL terminator
/// (unix(7)).
pub(crate) const PATH_BYTES_MAX: usize = 107;

const SCHEME: &str = "unix://";

/// A daemon's address and a command's read consistency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    addr: DaemonAddr,
    reading: ReadConsistency,
    /// Whether the command takes `--stale`.
    may_be_stale: bool,
}

/// The address of a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DaemonAddr {
    /// The path of a Unix socket, at most `PATH_BYTES_MAX` bytes long.
    Socket(PathBuf),
    /// A saved context, which lists the addresses of remote managers.
    Context(Arc<Context>),
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReadConsistency {
    /// Includes every write acknowledged before the read.
    #[default]
    Newest,
    /// Returns the manager's local state, which may be out of date.
    Stale,
    /// Returns the manager's local state once it has caught up to this log index.
    AtLeast(u64),
}

/// An error from parsing a host URL.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostError {
    #[error(
        "invalid host '{0}': only unix:// is supported, as in {DEFAULT}; for another machine, see 'coffer login --help'"
    )]
    Scheme(String),
    #[error("invalid host '{0}': write it as a URL, unix://{0}")]
    BarePath(String),
    #[error("invalid host 'unix://': expected a socket path, as in {DEFAULT}")]
    PathMissing,
    #[error("invalid host: the socket path is {0} bytes long, but the limit is {PATH_BYTES_MAX}")]
    PathTooLong(usize),
}

impl Host {
    /// Parses `unix://PATH`. An empty string, which can come from an empty `COFFER_HOST`, selects
    /// the default socket.
    pub(crate) fn parse(text: &str) -> Result<Self, HostError> {
        let text = if text.is_empty() { DEFAULT } else { text };
        let Some(path) = text.strip_prefix(SCHEME) else {
            return Err(if text.starts_with('/') {
                HostError::BarePath(text.to_owned())
            } else {
                HostError::Scheme(text.to_owned())
            });
        };
        match path.len() {
            0 => Err(HostError::PathMissing),
            length if length > PATH_BYTES_MAX => Err(HostError::PathTooLong(length)),
            _ => Ok(Self {
                addr: DaemonAddr::Socket(path.into()),
                reading: ReadConsistency::Newest,
                may_be_stale: false,
            }),
        }
    }

    /// Returns the host for a context's managers.
    pub(crate) fn from_context(context: Context) -> Self {
        Self {
            addr: DaemonAddr::Context(Arc::new(context)),
            reading: ReadConsistency::Newest,
            may_be_stale: false,
        }
    }

    pub(crate) fn addr(&self) -> &DaemonAddr {
        &self.addr
    }

    /// Returns the socket path, which is empty for a context.
    pub(crate) fn path(&self) -> &Path {
        match &self.addr {
            DaemonAddr::Socket(path) => path,
            DaemonAddr::Context(_) => Path::new(""),
        }
    }

    /// Returns the context, if the daemon is remote.
    pub(crate) fn context(&self) -> Option<&Context> {
        match &self.addr {
            DaemonAddr::Socket(_) => None,
            DaemonAddr::Context(context) => Some(context),
        }
    }

    /// Returns a copy with the given read consistency, for commands that support `--stale`.
    pub(crate) fn with_consistency(&self, reading: impl Into<ReadConsistency>) -> Self {
        Self { addr: self.addr.clone(), reading: reading.into(), may_be_stale: true }
    }

    /// Returns the read consistency level.
    pub(crate) fn consistency(&self) -> ReadConsistency {
        self.reading
    }

    /// Returns whether to suggest `--stale` when there is no quorum.
    pub(crate) fn offers_stale(&self) -> bool {
        self.may_be_stale && self.reading != ReadConsistency::Stale
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.addr {
            DaemonAddr::Socket(path) => write!(f, "{SCHEME}{}", path.display()),
            DaemonAddr::Context(context) => write!(f, "context '{}'", context.name.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_must_be_a_unix_socket_url() {
        let long = format!("unix:///{}", "p".repeat(PATH_BYTES_MAX));
        for (text, expected) in [
            (DEFAULT, Ok("/run/coffer/coffer.sock")),
            ("unix://relative.sock", Ok("relative.sock")),
            ("unix://", Err(HostError::PathMissing)),
            ("/run/x.sock", Err(HostError::BarePath("/run/x.sock".to_owned()))),
            ("tcp://127.0.0.1:1", Err(HostError::Scheme("tcp://127.0.0.1:1".to_owned()))),
            ("", Ok("/run/coffer/coffer.sock")),
            (long.as_str(), Err(HostError::PathTooLong(PATH_BYTES_MAX + 1))),
        ] {
            let parsed = Host::parse(text);
            let path = parsed.as_ref().map(|host| host.path().to_str().unwrap());
            assert_eq!(path, expected.as_ref().copied(), "host {text:?}");
        }
    }

    #[test]
    fn host_display_round_trips() {
        assert_eq!(Host::parse(DEFAULT).unwrap().to_string(), DEFAULT);
    }
}
