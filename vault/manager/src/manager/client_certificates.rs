//! What this manager knows of the certificates of Docker's API over TLS: the keys that managers serve it with, which let no
//! client in, and the clients whose certificates do not say what they are for.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use coffer_core::health::ApiFacts;
use coffer_pki::client::Holder;
use coffer_pki::public::{KEY_DIGEST_BYTES, KeyDigest};
use parking_lot::Mutex;

/// Keys of this manager that are remembered, and as many of all others: certificates are renewed once a month, say.
const SERVER_KEYS_MAX: usize = 64;
/// Clients that are remembered for `coffer status`.
const WITHOUT_PURPOSE_MAX: usize = 16;
/// How long after its last moment here a client is still warned of.
const WARNED_OF_FOR: Duration = Duration::from_hours(24);

/// All that is known, since this start.
#[derive(Default)]
pub struct Clients(Mutex<Known>);

#[derive(Default)]
struct Known {
    own: VecDeque<KeyDigest>,
    others: VecDeque<KeyDigest>,
    without_purpose: VecDeque<(Holder, Instant)>,
    trouble: Option<String>,
    port: Option<ApiPort>,
    brought_issuer: Option<String>,
}

/// Where `--api-addr` is served.
#[derive(Clone, Debug)]
pub struct ApiPort {
    pub addr: SocketAddr,
    /// Of `--api-name`.
    pub names: Vec<String>,
}

impl ApiPort {
    /// What people may call this manager, the best first. `node_addr` is where other nodes reach it.
    pub fn names(&self, node_addr: &str) -> Vec<String> {
        let addrs = [Some(self.addr), node_addr.parse().ok()].into_iter().flatten();
        let mut ips: Vec<_> =
            addrs.map(|addr| addr.ip()).filter(|ip| !ip.is_unspecified()).collect();
        ips.dedup();
        self.names.iter().cloned().chain(ips.iter().map(ToString::to_string)).collect()
    }

    /// `HOST:PORT` for an invitation.
    pub fn addr_for_people(&self, node_addr: &str) -> String {
        let (host, port) =
            (self.names(node_addr).into_iter().next().unwrap_or_default(), self.addr.port());
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// Puts one behind all others, and lets the oldest go.
fn keep<T>(all: &mut VecDeque<T>, one: T, max: usize, is_same: impl Fn(&T) -> bool) {
    all.retain(|known| !is_same(known));
    all.push_back(one);
    if all.len() > max {
        all.pop_front();
    }
}

impl Clients {
    /// This daemon serves people there.
    pub fn serves_at(&self, port: ApiPort) {
        self.0.lock().port = Some(port);
    }

    /// Where it does, if it does.
    pub fn port(&self) -> Option<ApiPort> {
        self.0.lock().port.clone()
    }

    /// The last certificate of `--tls-cert`, in PEM: a Docker client that trusts it believes this manager.
    pub fn set_brought_issuer(&self, pem: Option<String>) {
        self.0.lock().brought_issuer = pem;
    }

    /// That certificate, if there is one.
    pub fn brought_issuer(&self) -> Option<String> {
        self.0.lock().brought_issuer.clone()
    }

    /// This manager serves with this key from now on.
    pub fn serves_with(&self, key: KeyDigest) {
        keep(&mut self.0.lock().own, key, SERVER_KEYS_MAX, |known| *known == key);
    }

    /// The keys that it serves with, and has served with: other managers are told.
    pub fn served_keys(&self) -> Vec<Vec<u8>> {
        self.0.lock().own.iter().map(|key| key.bytes().to_vec()).collect()
    }

    /// Another manager says that it serves with these.
    pub fn heard(&self, served: &[Vec<u8>]) {
        let mut known = self.0.lock();
        for key in served.iter().take(SERVER_KEYS_MAX) {
            if let Ok(key) = <[u8; KEY_DIGEST_BYTES]>::try_from(key.as_slice()) {
                let key = KeyDigest::from_bytes(key);
                keep(&mut known.others, key, SERVER_KEYS_MAX, |known| *known == key);
            }
        }
    }

    /// Whether a manager serves with this key.
    pub fn is_servers(&self, key: &KeyDigest) -> bool {
        let known = self.0.lock();
        known.own.contains(key) || known.others.contains(key)
    }

    /// A client is here whose certificate does not say what it is for.
    pub fn came_without_purpose(&self, holder: &Holder) {
        let one = (holder.clone(), Instant::now());
        let is_same = |known: &(Holder, Instant)| known.0 == *holder;
        keep(&mut self.0.lock().without_purpose, one, WITHOUT_PURPOSE_MAX, is_same);
    }

    /// What is wrong with the files now, if anything is. Whether that is news.
    pub fn set_trouble(&self, trouble: Option<String>) -> bool {
        let mut known = self.0.lock();
        let is_news = known.trouble != trouble;
        known.trouble = trouble;
        is_news
    }

    /// What `coffer status` warns of.
    pub fn facts(&self) -> ApiFacts {
        let known = self.0.lock();
        let lately =
            known.without_purpose.iter().rev().filter(|(_, at)| at.elapsed() < WARNED_OF_FOR);
        let shown = |(holder, _): &(Holder, Instant)| {
            format!("{} (serial number {})", holder.name(), holder.serial_text()).trim().to_owned()
        };
        ApiFacts { without_purpose: lately.map(shown).collect(), trouble: known.trouble.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> KeyDigest {
        KeyDigest::from_bytes([n; KEY_DIGEST_BYTES])
    }

    #[test]
    fn keys_that_a_manager_serves_with_are_known_by_its_own_word_and_by_others() {
        let (one, other) = (Clients::default(), Clients::default());
        one.serves_with(key(1));
        one.serves_with(key(2));
        other.serves_with(key(3));
        other.heard(&one.served_keys());
        other.heard(&[vec![4; 7]]);
        assert!([1, 2, 3].into_iter().all(|n| other.is_servers(&key(n))));
        // What was heard is not told on: a key that nobody serves with any more is forgotten at last.
        assert_eq!(other.served_keys(), [key(3).bytes().to_vec()]);
        for n in 10..=u8::MAX {
            other.heard(&[key(1).bytes().to_vec(), key(n).bytes().to_vec()]);
        }
        assert!(other.is_servers(&key(1)) && !other.is_servers(&key(2)));
        assert_eq!(other.0.lock().others.len(), SERVER_KEYS_MAX);
    }

    #[test]
    fn a_client_is_warned_of_once_however_often_it_comes() {
        let clients = Clients::default();
        for _ in 0..3 {
            clients.came_without_purpose(&Holder::new("laptop", &[0x4a]));
        }
        assert_eq!(clients.facts().without_purpose, ["laptop (serial number 4A)"]);
        for n in 0..u8::MAX {
            clients.came_without_purpose(&Holder::new("", &[n]));
        }
        assert_eq!(clients.facts().without_purpose.len(), WITHOUT_PURPOSE_MAX);
    }
}
