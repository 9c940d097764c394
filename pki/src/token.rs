//! Join tokens in Swarm's format, `SWMTKN-1-<root digest>-<secret>`.

use ring::digest;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use crate::base36;

/// The length of a token's secret.
pub const SECRET_BYTES: usize = 16;
const DIGEST_BYTES: usize = 32;
pub(crate) const DIGEST_DIGITS: usize = 50;
pub(crate) const SECRET_DIGITS: usize = 25;
const PREFIX: &str = "SWMTKN-1-";

/// An error from parsing a join token. The message matches Swarm's and never includes the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid join token")]
pub struct TokenError;

/// The part of a token that only the cluster and the joining node know. It deliberately does not
/// implement `Debug` or `PartialEq`.
pub struct TokenSecret(Box<Zeroizing<[u8; SECRET_BYTES]>>);

impl TokenSecret {
    /// Creates a secret from random bytes.
    pub fn new(bytes: [u8; SECRET_BYTES]) -> Self {
        Self(Box::new(Zeroizing::new(bytes)))
    }

    /// Returns the bytes, for sealing.
    pub fn expose(&self) -> &[u8; SECRET_BYTES] {
        &self.0
    }

    /// Returns the SHA-256 hash of the cluster ID and the secret. The cluster stores only this hash
    /// for tokens that are displayed once.
    pub fn digest(&self, cluster: &str) -> [u8; DIGEST_BYTES] {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(b"coffer join token v1\0");
        context.update(cluster.as_bytes());
        context.update(b"\0");
        context.update(self.expose());
        context.finish().as_ref().try_into().unwrap_or_default()
    }

    /// Compares the secret with `other` in constant time. Only the length can leak.
    pub fn equals(&self, other: &[u8]) -> bool {
        self.expose().as_slice().ct_eq(other).into()
    }
}

/// The SHA-256 digest of a root bundle's exact bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootDigest(pub(crate) [u8; DIGEST_BYTES]);

impl RootDigest {
    /// Hashes a PEM root bundle.
    pub fn of(root_pem: &str) -> Self {
        let digest = digest::digest(&digest::SHA256, root_pem.as_bytes());
        Self(digest.as_ref().try_into().unwrap_or_default())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A parsed join token. It identifies the cluster's root CA and holds the secret that lets a node
/// join.
pub struct JoinToken {
    pub root: RootDigest,
    pub secret: TokenSecret,
}

impl JoinToken {
    /// Formats the token for display.
    pub fn to_text(&self) -> Zeroizing<String> {
        let secret = Zeroizing::new(base36::format(self.secret.expose(), SECRET_DIGITS));
        let root = base36::format(&self.root.0, DIGEST_DIGITS);
        let mut text = String::with_capacity(PREFIX.len().saturating_add(76));
        text.push_str(PREFIX);
        text.push_str(&root);
        text.push('-');
        text.push_str(&secret);
        Zeroizing::new(text)
    }

    /// Parses a token, which must have no surrounding text.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let rest = text.strip_prefix(PREFIX).ok_or(TokenError)?;
        let (root, secret) = rest.split_once('-').ok_or(TokenError)?;
        if root.len() != DIGEST_DIGITS || secret.len() != SECRET_DIGITS {
            return Err(TokenError);
        }
        let root = base36::parse(root).ok_or(TokenError)?;
        let secret = base36::parse(secret).ok_or(TokenError)?;
        Ok(Self { root: RootDigest(root), secret: TokenSecret::new(secret) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use static_assertions::assert_not_impl_any;

    assert_not_impl_any!(TokenSecret: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);
    assert_not_impl_any!(JoinToken: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

    const TEXT: &str =
        "SWMTKN-1-5zydke7az61rt37mo35ct5ntlxc3i7wl2b37uy66gcci33idwr-06f2xuimuzgdf5hn6jqgxq683";

    fn token() -> JoinToken {
        JoinToken { root: RootDigest::of("pem"), secret: TokenSecret::new([3; SECRET_BYTES]) }
    }

    #[test]
    fn join_token_round_trips() {
        let text = token().to_text();
        assert_eq!(text.len(), 85);
        assert_eq!(text.as_str(), TEXT);
        let parsed = JoinToken::parse(&text).unwrap();
        assert_eq!(parsed.root, token().root);
        assert_eq!(parsed.secret.expose(), &[3; SECRET_BYTES]);
        assert_eq!(parsed.root.bytes(), digest::digest(&digest::SHA256, b"pem").as_ref());
    }

    #[test]
    fn secret_equals_only_identical_bytes() {
        let secret = TokenSecret::new([3; SECRET_BYTES]);
        assert!(secret.equals(&[3; SECRET_BYTES]));
        for index in 0..SECRET_BYTES {
            let mut other = [3; SECRET_BYTES];
            other[index] ^= 0x80;
            assert!(!secret.equals(&other), "byte {index}");
        }
        assert!(!secret.equals(&[2; SECRET_BYTES]), "identical differences must not cancel out");
        for other in [&[][..], &[3; SECRET_BYTES - 1], &[3; SECRET_BYTES + 1]] {
            assert!(!secret.equals(other), "{} bytes", other.len());
        }
    }

    #[test]
    fn digest_depends_on_secret_and_cluster() {
        let digest = |n, cluster| TokenSecret::new([n; SECRET_BYTES]).digest(cluster);
        let expected = u64::from_str_radix("5871d968dfdba9d1", 16).unwrap();
        assert_eq!(digest(3, "c")[..8], expected.to_be_bytes(), "the digest must stay stable");
        assert_ne!(digest(3, "c"), digest(4, "c"));
        assert_ne!(digest(3, "c"), digest(3, "d"));
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let upper = TEXT.to_uppercase();
        let spaced = format!(" {TEXT}");
        let shorter = TEXT.strip_suffix(|_: char| true).unwrap();
        let longer = format!("{TEXT}0");
        let fips = TEXT.replacen("-1-", "-2-", 1);
        let overflow = format!("SWMTKN-1-{}-{}", "z".repeat(50), "z".repeat(25));
        for text in ["", "SWMTKN-1-", shorter, &upper, &spaced, &longer, &fips, &overflow] {
            assert!(JoinToken::parse(text).is_err(), "{text:?}");
        }
    }
}
