//! Parses and resolves the addresses that people type, which may have a host name and no port.
//!
//! A name only helps a node to find a manager. The cluster stores IP addresses, so that consensus
//! never depends on DNS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io, thread};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::address::socket_address;

/// Long enough for the system's resolver to try a second name server, which it does after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// The pauses after a failed and after a successful lookup in the background.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// DNS's limit for one label. It also keeps a misplaced join token from reaching a name server.
const LABEL_BYTES_MAX: usize = 63;

/// An IP address or a host name, with a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostPort {
    Ip(SocketAddr),
    Name(String, u16),
}

/// An error for an address that is malformed, or whose name cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostPortError {
    #[error(
        "expected a host name or an IP address, with an optional port, such as manager1, 10.0.0.1:2377 or [fd00::1]:2377"
    )]
    Syntax,
    #[error(
        "cannot resolve the host name {name}: {reason}. Check the name and this machine's DNS settings, or use an IP address"
    )]
    Lookup { name: String, reason: String },
}

/// The latest IP addresses of some hosts. Reading them never waits for DNS.
#[derive(Clone, Default)]
pub struct ResolvedHosts(Arc<Mutex<AddressesByHost>>);

type AddressesByHost = BTreeMap<HostPort, Vec<SocketAddr>>;

impl HostPort {
    /// Parses `HOST` or `HOST:PORT`. An IPv6 address needs brackets only if it has a port.
    pub fn parse(text: &str, default_port: u16) -> Result<Self, HostPortError> {
        if let Some(addr) = socket_address(text, default_port) {
            return Ok(Self::Ip(addr));
        }

        let (name, port) = match text.split_once(':') {
            Some((name, port)) => (name, port.parse().map_err(|_| HostPortError::Syntax)?),
            None => (text, default_port),
        };
        if !name.strip_suffix('.').unwrap_or(name).split('.').all(is_label) {
            return Err(HostPortError::Syntax);
        }
        Ok(Self::Name(name.to_owned(), port))
    }

    pub fn port(&self) -> u16 {
        match self {
            Self::Ip(addr) => addr.port(),
            Self::Name(_, port) => *port,
        }
    }

    /// Returns all of the host's addresses, of which there is at least one.
    pub async fn resolve(&self) -> Result<Vec<SocketAddr>, HostPortError> {
        let (name, port) = match self {
            Self::Ip(addr) => return Ok(vec![*addr]),
            Self::Name(name, port) => (name.clone(), *port),
        };

        let query = (name.clone(), port);
        let result = look_up(LOOKUP_TIMEOUT, move || Ok(query.to_socket_addrs()?.collect())).await;
        result.map_err(|error| HostPortError::Lookup { name, reason: error.to_string() })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(addr) => addr.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

impl ResolvedHosts {
    /// Resolves the names in the background until the last clone is dropped. IP addresses are
    /// available at once.
    pub fn start(hosts: impl IntoIterator<Item = HostPort>) -> Self {
        let resolved = Self::default();
        for host in hosts {
            if let HostPort::Ip(addr) = host {
                resolved.0.lock().insert(host, vec![addr]);
            } else {
                tokio::spawn(keep_resolving(host, Arc::downgrade(&resolved.0)));
            }
        }
        resolved
    }

    /// Returns the addresses that are known so far, each as `IP:PORT`.
    pub fn addresses(&self) -> BTreeSet<String> {
        self.0.lock().values().flatten().map(ToString::to_string).collect()
    }
}

fn is_label(label: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Runs a lookup on a thread of its own. A lookup cannot be canceled, so on one of the runtime's
/// threads it would delay the daemon's exit.
async fn look_up(
    time_limit: Duration,
    lookup: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().spawn(move || sender.send(lookup()).ok())?;

    let Ok(Ok(result)) = timeout(time_limit, receiver).await else {
        return Err(io::Error::other(format!("no response within {} s", time_limit.as_secs())));
    };
    let addrs = result?;
    if addrs.is_empty() { Err(io::Error::other("it has no address")) } else { Ok(addrs) }
}

/// Follows a name's addresses. After a failed lookup, the previous ones stay in use.
async fn keep_resolving(host: HostPort, addresses: Weak<Mutex<AddressesByHost>>) {
    let mut has_warned = false;
    while let Some(addresses) = addresses.upgrade() {
        match host.resolve().await {
            Ok(addrs) => {
                addresses.lock().insert(host.clone(), addrs);
                has_warned = false;
                sleep(REFRESH_INTERVAL).await;
            }
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("{error}");
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_port_are_both_optional() {
        let token = format!("SWMTKN-1-{}-{}", "a".repeat(50), "b".repeat(25));
        for (text, expected) in [
            ("manager1", Some("manager1:7")),
            ("manager_1.example.com.:99", Some("manager_1.example.com.:99")),
            ("10.0.0.1", Some("10.0.0.1:7")),
            ("10.0.0.1:99", Some("10.0.0.1:99")),
            ("fd00::1", Some("[fd00::1]:7")),
            ("fd00::1:99", Some("[fd00::1:99]:7")),
            ("[fd00::1]", Some("[fd00::1]:7")),
            ("[fd00::1]:99", Some("[fd00::1]:99")),
            ("", None),
            (":99", None),
            ("manager1:", None),
            ("manager1:65536", None),
            ("[manager1]", None),
            ("tcp://manager1:99", None),
            (&token, None),
        ] {
            let parsed = HostPort::parse(text, 7).ok().map(|host| host.to_string());
            assert_eq!(parsed.as_deref(), expected, "{text}");
        }
    }

    #[tokio::test]
    async fn lookup_that_hangs_times_out() {
        let (_sender, receiver) = std::sync::mpsc::channel();
        let hanging = move || receiver.recv().map_err(io::Error::other);
        let error = look_up(Duration::from_millis(1), hanging).await.unwrap_err();
        assert!(error.to_string().starts_with("no response within"), "{error}");
    }
}
