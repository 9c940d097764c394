//! Where the daemon listens, and how new its answers have to be: a socket of this machine, or a context. Connects to nothing.

mod choice;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::context::Context;
pub(crate) use choice::{Choice, Said};

/// The socket of the context `local`.
pub(crate) const DEFAULT: &str = "unix:///run/coffer/coffer.sock";

/// Bytes of a socket path: `sun_path` has 108 with its closing zero (unix(7)).
pub(crate) const PATH_BYTES_MAX: usize = 107;

const SCHEME: &str = "unix://";

/// Where a daemon is, and how a command reads there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    place: Place,
    reading: Reading,
    /// Whether the command takes `--stale`.
    may_be_stale: bool,
}

/// How a daemon is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// A Unix socket's path, short enough for the kernel.
    Socket(PathBuf),
    /// Managers on other machines.
    Context(Arc<Context>),
}

/// How new an answer has to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reading {
    /// As everybody acknowledged it before.
    #[default]
    Newest,
    /// As this manager knows it.
    Stale,
    /// As it was at this index of the log, or later.
    AtLeast(u64),
}

/// Why a host is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostError {
    #[error(
        "invalid host '{0}': only unix:// is supported, as in {DEFAULT}; for another machine, see 'coffer login --help'"
    )]
    Scheme(String),
    #[error("invalid host '{0}': write it as a URL, unix://{0}")]
    BarePath(String),
    #[error("invalid host 'unix://': the path of the socket is missing, as in {DEFAULT}")]
    PathMissing,
    #[error(
        "invalid host: the path of the socket has {0} bytes, a Unix socket allows {PATH_BYTES_MAX}"
    )]
    PathTooLong(usize),
}

impl Host {
    /// Reads `unix://PATH`. An empty text is as good as none, as an empty variable is.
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
                place: Place::Socket(path.into()),
                reading: Reading::Newest,
                may_be_stale: false,
            }),
        }
    }

    /// The managers of a context.
    pub(crate) fn of(context: Context) -> Self {
        Self {
            place: Place::Context(Arc::new(context)),
            reading: Reading::Newest,
            may_be_stale: false,
        }
    }

    pub(crate) fn place(&self) -> &Place {
        &self.place
    }

    /// The socket's path; empty for a context.
    pub(crate) fn path(&self) -> &Path {
        match &self.place {
            Place::Socket(path) => path,
            Place::Context(_) => Path::new(""),
        }
    }

    /// The context, if the daemon is on another machine.
    pub(crate) fn context(&self) -> Option<&Context> {
        match &self.place {
            Place::Socket(_) => None,
            Place::Context(context) => Some(context),
        }
    }

    /// The same, for a command that may say how new its answer has to be.
    pub(crate) fn reading(&self, reading: impl Into<Reading>) -> Self {
        Self { place: self.place.clone(), reading: reading.into(), may_be_stale: true }
    }

    /// How new answers have to be.
    pub(crate) fn freshness(&self) -> Reading {
        self.reading
    }

    /// Whether `--stale` would help this command without a majority.
    pub(crate) fn offers_stale(&self) -> bool {
        self.may_be_stale && self.reading != Reading::Stale
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Place::Socket(path) => write!(out, "{SCHEME}{}", path.display()),
            Place::Context(context) => write!(out, "context '{}'", context.name.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_the_url_of_a_unix_socket() {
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
    fn a_host_is_shown_as_it_is_typed() {
        assert_eq!(Host::parse(DEFAULT).unwrap().to_string(), DEFAULT);
    }
}
