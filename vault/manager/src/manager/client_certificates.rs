//! Tracks the certificates used for the Docker API over TLS. It records the managers' server keys,
//! which must never be accepted from a client, and the clients whose certificates do not specify an
//! extended key usage.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use coffer_core::health::ApiFacts;
use coffer_pki::client::ClientName;
use coffer_pki::public::{KEY_DIGEST_BYTES, KeyDigest};
use parking_lot::Mutex;

/// The maximum number of server keys remembered for this manager. The same limit applies to all
/// other managers combined. It assumes that certificates are renewed about once a month.
const SERVER_KEYS_MAX: usize = 64;
/// The maximum number of clients without an extended key usage that `coffer status` lists.
const WITHOUT_PURPOSE_MAX: usize = 16;
/// How long `coffer status` keeps warning about a client after its last connection.
const WARNING_DURATION: Duration = Duration::from_hours(24);

/// The API certificate information collected since startup.
#[derive(Default)]
pub struct Clients(Mutex<ClientsState>);

#[derive(Default)]
struct ClientsState {
    local_keys: VecDeque<KeyDigest>,
    peer_keys: VecDeque<KeyDigest>,
    without_purpose: VecDeque<(ClientName, Instant)>,
    problem: Option<String>,
    status: PortStatus,
    custom_issuer: Option<String>,
}

/// The result of applying the API port's settings on this node.
#[derive(Clone, Debug, Default)]
pub struct PortStatus {
    /// The `State::api_revision` that was applied.
    pub revision: u64,
    pub port: Option<ApiPort>,
    pub listen_problem: Option<String>,
    /// The error from loading the certificate and key from secrets, if any.
    pub pair_problem: Option<String>,
    /// The port of Consul's API, which has the same names and certificate.
    pub consul: Option<ApiPort>,
    pub is_consul_plain: bool,
    pub consul_problem: Option<String>,
    pub dns_problem: Option<String>,
}

impl PortStatus {
    /// Returns the names for this manager's certificate, or `None` if no port is open.
    pub fn certificate_names(&self, node_addr: &str) -> Option<Vec<String>> {
        let lists = self.port.iter().chain(&self.consul).map(|port| port.names(node_addr));
        lists.reduce(|first, mut second| {
            second.retain(|name| !first.contains(name));
            [first, second].concat()
        })
    }

    /// Returns the error from opening the port for Consul's API or DNS, if any.
    pub fn discovery_problem(&self) -> Option<String> {
        self.consul_problem.as_ref().or(self.dns_problem.as_ref()).cloned()
    }
}

/// The address and names of the API port.
#[derive(Clone, Debug)]
pub struct ApiPort {
    pub addr: SocketAddr,
    /// The values of `--api-name`: this daemon's, then the cluster's.
    pub names: Vec<String>,
}

impl ApiPort {
    /// Returns the names under which clients can reach this manager, best first. `node_addr` is the
    /// address that other nodes use.
    pub fn names(&self, node_addr: &str) -> Vec<String> {
        let addrs = [Some(self.addr), node_addr.parse().ok()].into_iter().flatten();
        let mut ips: Vec<_> =
            addrs.map(|addr| addr.ip()).filter(|ip| !ip.is_unspecified()).collect();
        ips.dedup();
        self.names.iter().cloned().chain(ips.iter().map(ToString::to_string)).collect()
    }

    /// Returns the `HOST:PORT` to put in an invitation.
    pub fn invitation_addr(&self, node_addr: &str) -> String {
        let host = self.names(node_addr).into_iter().next().unwrap_or_default();
        let port = self.addr.port();
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// Moves or adds an item to the back of the queue, evicting the oldest if the queue is full.
fn push_bounded<T>(queue: &mut VecDeque<T>, newest: T, max: usize, is_same: impl Fn(&T) -> bool) {
    queue.retain(|existing| !is_same(existing));
    queue.push_back(newest);
    if queue.len() > max {
        queue.pop_front();
    }
}

impl Clients {
    pub fn set_port_status(&self, status: PortStatus) {
        self.0.lock().status = status;
    }

    pub fn port_status(&self) -> PortStatus {
        self.0.lock().status.clone()
    }

    /// Returns where this daemon serves the API, if it does.
    pub fn port(&self) -> Option<ApiPort> {
        self.0.lock().status.port.clone()
    }

    /// Records the last PEM certificate in an operator's chain. A Docker client that trusts this
    /// certificate will trust this manager.
    pub fn set_custom_issuer(&self, pem: Option<String>) {
        self.0.lock().custom_issuer = pem;
    }

    /// Returns the last certificate in an operator's chain, if any.
    pub fn custom_issuer(&self) -> Option<String> {
        self.0.lock().custom_issuer.clone()
    }

    /// Records this manager's new server key.
    pub fn record_own_key(&self, key: KeyDigest) {
        push_bounded(&mut self.0.lock().local_keys, key, SERVER_KEYS_MAX, |existing| {
            *existing == key
        });
    }

    /// Returns this manager's current and past server keys, which are sent to the other managers.
    pub fn served_keys(&self) -> Vec<Vec<u8>> {
        self.0.lock().local_keys.iter().map(|key| key.bytes().to_vec()).collect()
    }

    /// Records the server keys reported by another manager.
    pub fn record_peer_keys(&self, served: &[Vec<u8>]) {
        let mut state = self.0.lock();
        for key in served.iter().take(SERVER_KEYS_MAX) {
            let Ok(key) = <[u8; KEY_DIGEST_BYTES]>::try_from(key.as_slice()) else { continue };
            let key = KeyDigest::from_bytes(key);
            push_bounded(&mut state.peer_keys, key, SERVER_KEYS_MAX, |existing| *existing == key);
        }
    }

    /// Returns whether this is any manager's server key.
    pub fn is_server_key(&self, key: &KeyDigest) -> bool {
        let state = self.0.lock();
        state.local_keys.contains(key) || state.peer_keys.contains(key)
    }

    /// Records a client whose certificate does not specify an extended key usage.
    pub fn record_missing_key_usage(&self, name: &ClientName) {
        let client = (name.clone(), Instant::now());
        let is_same = |existing: &(ClientName, Instant)| existing.0 == *name;
        push_bounded(&mut self.0.lock().without_purpose, client, WITHOUT_PURPOSE_MAX, is_same);
    }

    /// Records the current problem with the TLS files, if any, and returns whether it changed.
    pub fn set_tls_problem(&self, problem: Option<String>) -> bool {
        let mut state = self.0.lock();
        let has_changed = state.problem != problem;
        state.problem = problem;
        has_changed
    }

    /// Returns the data for `coffer status` warnings.
    pub fn facts(&self) -> ApiFacts {
        let state = self.0.lock();
        let recent = state
            .without_purpose
            .iter()
            .rev()
            .filter(|(_, time)| time.elapsed() < WARNING_DURATION);
        let describe = |(name, _): &(ClientName, Instant)| {
            format!("{} (serial number {})", name.name(), name.serial_text()).trim().to_owned()
        };
        ApiFacts {
            without_purpose: recent.map(describe).collect(),
            tls_problem: state.problem.clone(),
            listen_problem: state.status.listen_problem.clone(),
            discovery_problem: state.status.discovery_problem(),
            pair_problem: state.status.pair_problem.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> KeyDigest {
        KeyDigest::from_bytes([n; KEY_DIGEST_BYTES])
    }

    #[test]
    fn own_and_peer_server_keys_are_recognized() {
        let first = Clients::default();
        let second = Clients::default();
        first.record_own_key(key(1));
        first.record_own_key(key(2));
        second.record_own_key(key(3));
        second.record_peer_keys(&first.served_keys());
        second.record_peer_keys(&[vec![4; 7]]);
        assert!([1, 2, 3].into_iter().all(|n| second.is_server_key(&key(n))));
        // Peers' keys are not forwarded, so a key that is no longer in use is eventually evicted.
        assert_eq!(second.served_keys(), [key(3).bytes().to_vec()]);
        for n in 10..=u8::MAX {
            second.record_peer_keys(&[key(1).bytes().to_vec(), key(n).bytes().to_vec()]);
        }
        assert!(second.is_server_key(&key(1)) && !second.is_server_key(&key(2)));
        assert_eq!(second.0.lock().peer_keys.len(), SERVER_KEYS_MAX);
    }

    #[test]
    fn repeat_client_is_listed_once() {
        let clients = Clients::default();
        for _ in 0..3 {
            clients.record_missing_key_usage(&ClientName::new("laptop", &[0x4a]));
        }
        assert_eq!(clients.facts().without_purpose, ["laptop (serial number 4A)"]);
        for n in 0..u8::MAX {
            clients.record_missing_key_usage(&ClientName::new("", &[n]));
        }
        assert_eq!(clients.facts().without_purpose.len(), WITHOUT_PURPOSE_MAX);
    }
}
