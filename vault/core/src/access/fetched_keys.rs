//! When a manager asks an issuer for its keys, how long it keeps them, and where it may ask. Each manager does so for itself.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use coffer_pki::jwt::KeySet;

use super::token::Network;

/// Keys are asked for again after their `max-age`, held to these.
const FRESH_SECS_MIN: u64 = 300;
const FRESH_SECS_MAX: u64 = 86_400;
/// While the issuer is away, its last keys hold so much longer.
const GRACE_SECS: u64 = 86_400;
/// Anybody can send a token that names an unknown key.
const ASK_EVERY_SECS: u64 = 60;
/// Without any keys nobody can log in, so the issuer is asked sooner.
const ASK_EVERY_SECS_WITHOUT_KEYS: u64 = 5;

/// This machine, its link (where clouds keep their metadata), and what is no host.
const FORBIDDEN: [&str; 7] =
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/96", "fe80::/10", "ff00::/8"];
/// Not of the internet, beside all of IPv6 that is not global.
const PRIVATE: [&str; 7] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "2002::/16",
];

/// What one manager has of an issuer's keys.
#[derive(Clone, Debug, Default)]
pub struct FetchedKeys {
    keys: Option<Arc<KeySet>>,
    fetched_at_secs: u64,
    fresh_secs: u64,
    asked_at_secs: u64,
}

impl FetchedKeys {
    /// Takes what the issuer answered, with its header `Cache-Control`. Keys that it no longer has are gone.
    pub fn replace(&mut self, keys: KeySet, cache_control: &str, now_secs: u64) {
        let mut parts = cache_control.split(',');
        let said = parts.find_map(|part| part.trim().strip_prefix("max-age=")?.parse().ok());
        self.fresh_secs = said.unwrap_or(0).clamp(FRESH_SECS_MIN, FRESH_SECS_MAX);
        (self.keys, self.fetched_at_secs) = (Some(Arc::new(keys)), now_secs);
    }

    /// The keys, if they may still be used.
    pub fn usable(&self, now_secs: u64) -> Option<&Arc<KeySet>> {
        let age_secs = now_secs.abs_diff(self.fetched_at_secs);
        self.keys.as_ref().filter(|_| age_secs < self.fresh_secs.saturating_add(GRACE_SECS))
    }

    /// Whether they need not be asked for, as long as they verify.
    pub fn is_fresh(&self, now_secs: u64) -> bool {
        now_secs.abs_diff(self.fetched_at_secs) < self.fresh_secs
    }

    /// Whether the issuer may be asked now. If so, that is counted.
    pub fn take_turn(&mut self, now_secs: u64) -> bool {
        let pause_secs =
            self.usable(now_secs).map_or(ASK_EVERY_SECS_WITHOUT_KEYS, |_| ASK_EVERY_SECS);
        let may = now_secs.abs_diff(self.asked_at_secs) >= pause_secs;
        if may {
            self.asked_at_secs = now_secs;
        }
        may
    }
}

/// An address that an issuer is not asked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("{0} is a loopback, link-local or reserved address, where keys are never fetched")]
    Forbidden(IpAddr),
    #[error("{0} is a private address: if that is meant, add the issuer with --private")]
    Private(IpAddr),
}

/// The same address, if an issuer may be asked there.
pub fn dialable(address: IpAddr, allows_private: bool) -> Result<IpAddr, AddressError> {
    let is_in = |address, all: &[&str]| {
        all.iter().any(|one| Network::parse(one).expect("it is a network").contains(address))
    };
    let meant = match address.to_canonical() {
        // NAT64 leads to the address of IPv4 at its end.
        IpAddr::V6(outer) if is_in(address, &["64:ff9b::/96"]) => {
            let [.., a, b, c, d] = outer.octets();
            Ipv4Addr::new(a, b, c, d).into()
        }
        plain @ (IpAddr::V4(_) | IpAddr::V6(_)) => plain,
    };
    let is_private = is_in(meant, &PRIVATE) || meant.is_ipv6() && !is_in(meant, &["2000::/3"]);
    if is_in(meant, &FORBIDDEN) {
        Err(AddressError::Forbidden(address))
    } else if is_private && !allows_private {
        Err(AddressError::Private(address))
    } else {
        Ok(address)
    }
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
    fn keys_are_fresh_for_their_age_within_bounds_and_then_hold_for_a_day() {
        for (said, secs) in [
            ("", 300),
            ("max-age=1", 300),
            ("public, max-age=3600", 3_600),
            ("max-age=99999999", 86_400),
        ] {
            let (keys, end) = (fetched(said), NOW + secs);
            assert!(keys.is_fresh(end - 1) && !keys.is_fresh(end), "{said}");
            assert!(keys.usable(end + 86_399).is_some() && keys.usable(end + 86_400).is_none());
        }
    }

    #[test]
    fn an_issuer_is_asked_once_a_minute_at_most_and_sooner_while_there_are_no_keys() {
        for (mut keys, expected) in [(fetched(""), 2), (FetchedKeys::default(), 24)] {
            assert_eq!((NOW..NOW + 120).filter(|now| keys.take_turn(*now)).count(), expected);
        }
    }

    #[test]
    fn an_issuer_is_never_asked_on_this_machine_or_its_link_and_privately_only_if_that_is_said() {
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
                let found = [false, true]
                    .map(|private| dialable(address.parse().unwrap(), private).is_ok());
                assert_eq!(found, expected, "{address}");
            }
        }
    }
}
