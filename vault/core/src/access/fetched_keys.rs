//! Rules for fetching an issuer's keys: when to fetch, how long to cache, and which addresses are
//! allowed. Each manager fetches keys independently.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use coffer_pki::jwt::KeySet;

use super::token::Network;

/// The bounds on how long fetched keys are cached. The `max-age` in the issuer's response is
/// clamped to this range.
const FRESH_SECS_MIN: u64 = 300;
const FRESH_SECS_MAX: u64 = 86_400;
/// How long cached keys remain usable after their `max-age` if the issuer is unreachable.
const GRACE_SECS: u64 = 86_400;
/// The minimum interval between fetches. It is needed because anyone can trigger a fetch by sending
/// a token that names an unknown key.
const FETCH_INTERVAL_SECS: u64 = 60;
/// The minimum interval between fetches when no usable keys are cached. It is shorter because no
/// one can log in through the issuer until a fetch succeeds.
const FETCH_INTERVAL_SECS_WITHOUT_KEYS: u64 = 5;

/// Networks that keys are never fetched from: loopback, link-local (where clouds serve instance
/// metadata), multicast and reserved addresses.
const FORBIDDEN: [&str; 7] =
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/96", "fe80::/10", "ff00::/8"];
/// Private networks. All non-global IPv6 addresses also count as private.
const PRIVATE: [&str; 7] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "2002::/16",
];
const GLOBAL_V6: &str = "2000::/3";
const NAT64: &str = "64:ff9b::/96";

/// The top-level domains that have no public names.
const PRIVATE_DOMAINS: [&str; 6] = ["arpa", "corp", "internal", "lan", "local", "localdomain"];

/// One manager's cache of an issuer's keys.
#[derive(Clone, Debug, Default)]
pub struct FetchedKeys {
    keys: Option<Arc<KeySet>>,
    fetched_at_secs: u64,
    fresh_secs: u64,
    attempted_at_secs: u64,
}

impl FetchedKeys {
    /// Replaces the cached keys with those from the issuer's response, honoring its `Cache-Control`
    /// header. Keys that the issuer no longer lists are dropped.
    pub fn replace(&mut self, keys: KeySet, cache_control: &str, now_secs: u64) {
        let mut parts = cache_control.split(',');
        let max_age = parts.find_map(|part| part.trim().strip_prefix("max-age=")?.parse().ok());
        self.fresh_secs = max_age.unwrap_or(0).clamp(FRESH_SECS_MIN, FRESH_SECS_MAX);
        (self.keys, self.fetched_at_secs) = (Some(Arc::new(keys)), now_secs);
    }

    /// Returns the keys if they have not expired.
    pub fn usable(&self, now_secs: u64) -> Option<&Arc<KeySet>> {
        let age_secs = now_secs.abs_diff(self.fetched_at_secs);
        self.keys.as_ref().filter(|_| age_secs < self.fresh_secs.saturating_add(GRACE_SECS))
    }

    /// Returns whether the cached keys are still within their `max-age`. Such keys are refetched
    /// only if a token fails verification.
    pub fn is_fresh(&self, now_secs: u64) -> bool {
        now_secs.abs_diff(self.fetched_at_secs) < self.fresh_secs
    }

    /// Returns whether a fetch is allowed now, and records the attempt if so.
    pub fn try_begin_fetch(&mut self, now_secs: u64) -> bool {
        let pause_secs =
            self.usable(now_secs).map_or(FETCH_INTERVAL_SECS_WITHOUT_KEYS, |_| FETCH_INTERVAL_SECS);
        let is_allowed = now_secs.abs_diff(self.attempted_at_secs) >= pause_secs;
        if is_allowed {
            self.attempted_at_secs = now_secs;
        }
        is_allowed
    }
}

/// An error for an address that keys must not be fetched from.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error(
        "{0} is a loopback, link-local or reserved address; keys are never fetched from such addresses"
    )]
    Forbidden(IpAddr),
    #[error("{0} is a private address: to allow it, add the issuer with --private")]
    Private(IpAddr),
    #[error("a proxy could take {0} for its own host or for an address, so it is never contacted")]
    ForbiddenName(String),
    #[error("{0} is a private name: to allow it, add the issuer with --private")]
    PrivateName(String),
}

/// Checks a host that a proxy will resolve, so that its addresses are unknown. Any name may still
/// lead to a metadata service, but that gets only a TLS hello: it has no certificate for the name.
pub fn require_proxiable(host: &str, allows_private: bool) -> Result<(), AddressError> {
    if let Ok(address) = host.parse() {
        return require_dialable(address, allows_private).map(drop);
    }
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    let (rest, last_label) = name.rsplit_once('.').unwrap_or(("", &name));
    // Resolvers read names such as `2852039166` and `0xa9fea9fe` as addresses.
    if last_label == "localhost" || !last_label.starts_with(|c: char| c.is_ascii_alphabetic()) {
        Err(AddressError::ForbiddenName(name))
    } else if !allows_private && (rest.is_empty() || PRIVATE_DOMAINS.contains(&last_label)) {
        Err(AddressError::PrivateName(name))
    } else {
        Ok(())
    }
}

/// Returns the address if keys may be fetched from it.
pub fn require_dialable(address: IpAddr, allows_private: bool) -> Result<IpAddr, AddressError> {
    let target = match address.to_canonical() {
        // A NAT64 address routes to the IPv4 address in its last four bytes.
        IpAddr::V6(outer) if is_in(address, &[NAT64]) => {
            let [.., a, b, c, d] = outer.octets();
            Ipv4Addr::new(a, b, c, d).into()
        }
        plain @ (IpAddr::V4(_) | IpAddr::V6(_)) => plain,
    };

    if is_in(target, &FORBIDDEN) {
        return Err(AddressError::Forbidden(address));
    }

    let is_local_v6 = target.is_ipv6() && !is_in(target, &[GLOBAL_V6]);
    let is_private = is_local_v6 || is_in(target, &PRIVATE);
    if is_private && !allows_private { Err(AddressError::Private(address)) } else { Ok(address) }
}

fn is_in(address: IpAddr, networks: &[&str]) -> bool {
    networks.iter().any(|network| {
        Network::parse(network).expect("the built-in networks are valid").contains(address)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    fn fetched(cache_control: &str) -> FetchedKeys {
        let zero = "A".repeat(43);
        let keys =
            format!(r#"{{"keys":[{{"kty":"EC","crv":"P-256","x":"{zero}","y":"{zero}"}}]}}"#);
        let mut fetched = FetchedKeys::default();
        fetched.replace(KeySet::parse(keys.as_bytes()).unwrap(), cache_control, NOW);
        fetched
    }

    #[test]
    fn keys_expire_a_day_after_their_clamped_max_age() {
        for (cache_control, secs) in [
            ("", 300),
            ("max-age=1", 300),
            ("public, max-age=3600", 3_600),
            ("max-age=99999999", 86_400),
        ] {
            let keys = fetched(cache_control);
            let end = NOW + secs;
            assert!(keys.is_fresh(end - 1) && !keys.is_fresh(end), "{cache_control}");
            assert!(keys.usable(end + 86_399).is_some() && keys.usable(end + 86_400).is_none());
        }
    }

    #[test]
    fn fetches_are_rate_limited() {
        for (mut keys, expected) in [(fetched(""), 2), (FetchedKeys::default(), 24)] {
            assert_eq!((NOW..NOW + 120).filter(|now| keys.try_begin_fetch(*now)).count(), expected);
        }
    }

    #[test]
    fn proxy_is_not_asked_for_local_names_or_disguised_addresses() {
        for (hosts, expected) in [
            ("accounts.google.com 140.82.112.21", [true, true]),
            ("metadata metadata.google.internal. git.CORP 10.0.0.1", [false, true]),
            ("169.254.169.254 2852039166 0xa9fea9fe 169.254.43518 a.localhost.", [false, false]),
        ] {
            for host in hosts.split(' ') {
                let actual = [false, true].map(|private| require_proxiable(host, private).is_ok());
                assert_eq!(actual, expected, "{host}");
            }
        }
    }

    #[test]
    fn local_addresses_are_forbidden_and_private_ones_opt_in() {
        for (addresses, expected) in [
            ("140.82.112.21 2606:50c0::1 64:ff9b::8c52:7015", [true, true]),
            (
                "10.0.0.1 172.31.0.1 192.168.0.1 100.100.100.200 fd00::1 ::ffff:10.0.0.1",
                [false, true],
            ),
            ("127.0.0.1 0.0.0.0 169.254.169.254 255.255.255.255 :: ::1 fe80::1", [false, false]),
            ("::ffff:127.0.0.1 64:ff9b::a9fe:a9fe", [false, false]),
        ] {
            for address in addresses.split(' ') {
                let actual = [false, true]
                    .map(|private| require_dialable(address.parse().unwrap(), private).is_ok());
                assert_eq!(actual, expected, "{address}");
            }
        }
    }
}
