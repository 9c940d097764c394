//! The stored form of programs' access tokens, and the networks that they may be used from.

use std::fmt;
use std::net::IpAddr;

use data_encoding::HEXLOWER;

use super::{AccessRefusal, Permissions, PolicyChange, SessionOrigin, denied};
use crate::time::Timestamp;

/// An access token, for programs that have no other way to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub digest: TokenDigest,
    pub until: Timestamp,
    /// The networks from which the token and its sessions may be used. An empty list allows any
    /// address.
    pub from: Vec<Network>,
    /// When the token was last used to log in. This is updated at most once a day.
    pub used_at: Option<Timestamp>,
}

/// A token's SHA-256 digest. Its first 12 hex digits are displayed as the token's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenDigest(pub [u8; 32]);

/// An IP network, defined by an address prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    first: IpAddr,
    prefix_bits: u32,
}

/// An error for an invalid network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address, or a CIDR network with no host bits set, such as 10.0.0.0/8")]
pub struct NetworkError;

impl Token {
    /// Returns whether the token may be used from an address.
    pub fn allows(&self, address: IpAddr) -> bool {
        self.from.is_empty() || self.from.iter().any(|network| network.contains(address))
    }

    fn is_limited_to(&self, networks: &[Network]) -> bool {
        !self.from.is_empty() && self.from.iter().all(|network| network.is_within(networks))
    }
}

impl Permissions {
    /// Returns the networks that the caller's token is limited to. An empty list means no limit.
    pub(crate) fn networks(&self) -> &[Network] {
        let Some(SessionOrigin::Token(digest)) = self.session().map(|session| &session.origin)
        else {
            return &[];
        };
        self.identity()
            .and_then(|identity| identity.token(*digest))
            .map_or(&[], |token| &token.from)
    }

    /// Rejects a change that creates a credential for more networks than the caller's own.
    pub(crate) fn require_same_networks(&self, change: &PolicyChange) -> Result<(), AccessRefusal> {
        let allowed = self.networks();
        if allowed.is_empty() || !change.allows_logins_outside(allowed) {
            return Ok(());
        }

        let networks = allowed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        Err(denied(format!(
            "your token works only from {networks}, so it cannot create a login that works from elsewhere. Create a token with --from, or log in another way"
        )))
    }
}

impl PolicyChange {
    /// Returns whether the change creates a way to log in from outside these networks.
    fn allows_logins_outside(&self, networks: &[Network]) -> bool {
        if let Self::Apply(batch) = self {
            return batch.steps.iter().any(|step| step.allows_logins_outside(networks));
        }
        let Self::Identity(change) = self else { return matches!(self, Self::SetIssuer(_)) };

        // Of all credentials, only a token can be limited to networks.
        change.invite.is_some()
            || change.add_login.is_some()
            || change.add_token.as_ref().is_some_and(|token| !token.is_limited_to(networks))
    }
}

impl Network {
    /// Parses `10.0.0.0/8`, `fd00::/8`, or a single address.
    pub fn parse(text: &str) -> Result<Self, NetworkError> {
        let (first, bits) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
        let first = first.parse::<IpAddr>().map_err(|_| NetworkError)?.to_canonical();
        let all_bits = if first.is_ipv4() { 32 } else { 128 };
        let prefix_bits = bits.map_or(Ok(all_bits), str::parse).map_err(|_| NetworkError)?;
        let is_first = left_aligned(first).unbounded_shl(prefix_bits) == 0;
        (is_first && prefix_bits <= all_bits)
            .then_some(Self { first, prefix_bits })
            .ok_or(NetworkError)
    }

    pub(crate) fn is_everything(self) -> bool {
        self.prefix_bits == 0
    }

    fn is_within(self, others: &[Self]) -> bool {
        others
            .iter()
            .any(|other| other.contains(self.first) && other.prefix_bits <= self.prefix_bits)
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }

    /// Returns whether the network contains an address.
    pub fn contains(self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let same_bits = (left_aligned(address) ^ left_aligned(self.first)).leading_zeros();
        address.is_ipv4() == self.first.is_ipv4() && same_bits >= self.prefix_bits
    }
}

fn left_aligned(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()).unbounded_shl(96),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix_bits)
    }
}

impl fmt::Display for TokenDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.12}", HEXLOWER.encode(&self.0))
    }
}

/// Formats the token for the audit log.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token {} until {}", self.digest, self.until.to_second())?;
        self.from.iter().try_for_each(|network| write!(f, " from {network}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_contains_addresses_with_its_prefix() {
        for (network, address, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("10.0.0.0/8", "a00::1", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.0", false),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("fd00::1", "fd00::2", false),
            ("fd00::/8", "fdff::2", true),
        ] {
            let contains = Network::parse(network).unwrap().contains(address.parse().unwrap());
            assert_eq!(contains, expected, "{address} in {network}");
        }
        for invalid in ["", "10.0.0.1/8", "10.0.0.0/33", "10.0.0.0/", "::/129", "host"] {
            assert_eq!(Network::parse(invalid), Err(NetworkError), "{invalid}");
        }
    }
}
