//! Join tokens other than the two default ones. Each is stored as a digest, and can have an expiry,
//! a use limit, or both.

use std::fmt;

use crate::access::Author;
use crate::id::{NodeId, TokenId};
use crate::node::Role;
use crate::time::Timestamp;

/// The length of a token digest in bytes.
pub const TOKEN_DIGEST_BYTES: usize = 32;

/// The digest of a token's secret. The secret has 128 random bits, so it cannot be brute-forced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenDigest(pub [u8; TOKEN_DIGEST_BYTES]);

/// The parameters of a new join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewToken {
    pub id: TokenId,
    pub role: Role,
    pub digest: TokenDigest,
    /// The lifetime, counted from the log entry's timestamp. If unset, the token is valid until
    /// revoked.
    pub ttl_secs: Option<u64>,
    /// How many nodes may join with the token. Unlimited if unset.
    pub uses_max: Option<u32>,
    /// The existing node that may rejoin with this token, or `None` if it is for new nodes.
    pub returning: Option<NodeId>,
}

/// A stored join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub id: TokenId,
    pub role: Role,
    pub digest: TokenDigest,
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    pub uses_max: Option<u32>,
    pub uses: u32,
    /// When the token was last used.
    pub used_at: Option<Timestamp>,
    pub revoked_at: Option<Timestamp>,
    /// The existing node that may rejoin with this token, or `None` if it is for new nodes.
    pub returning: Option<NodeId>,
    /// `None` for root.
    pub author: Option<Author>,
}

/// Whether a join token can still be used, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinTokenStatus {
    Valid,
    Expired,
    UsedUp,
    Revoked,
}

impl JoinTokenStatus {
    /// Every status, with its on-disk number.
    pub const NUMBERS: [(Self, u32); 4] =
        [(Self::Valid, 0), (Self::Expired, 1), (Self::UsedUp, 2), (Self::Revoked, 3)];
}

impl fmt::Display for JoinTokenStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Valid => "good",
            Self::Expired => "expired",
            Self::UsedUp => "used up",
            Self::Revoked => "revoked",
        })
    }
}

impl Token {
    /// Returns the token's status at cluster time `now`. The expiry time itself counts as expired.
    pub fn status(&self, now: Timestamp) -> JoinTokenStatus {
        if self.revoked_at.is_some() {
            JoinTokenStatus::Revoked
        } else if self.uses_max.is_some_and(|max| self.uses >= max) {
            JoinTokenStatus::UsedUp
        } else if self.expires_at.is_some_and(|end| end <= now) {
            JoinTokenStatus::Expired
        } else {
            JoinTokenStatus::Valid
        }
    }

    /// Returns when the token became invalid, or `None` if it is still valid.
    pub(crate) fn ended_at(&self, now: Timestamp) -> Option<Timestamp> {
        match self.status(now) {
            JoinTokenStatus::Valid => None,
            JoinTokenStatus::Expired => self.expires_at,
            JoinTokenStatus::UsedUp => self.used_at,
            JoinTokenStatus::Revoked => self.revoked_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_valid_until_expired_used_up_or_revoked() {
        let at = Timestamp::from_nanos;
        let valid = Token {
            author: None,
            id: TokenId::from_entropy([1; 17]),
            role: Role::Worker,
            digest: TokenDigest([1; 32]),
            created_at: at(10),
            expires_at: Some(at(100)),
            uses_max: Some(2),
            uses: 1,
            used_at: Some(at(50)),
            revoked_at: None,
            returning: None,
        };
        let unlimited = Token { expires_at: None, uses_max: None, uses: u32::MAX, ..valid.clone() };
        let used = Token { uses: 2, ..valid.clone() };
        let revoked = Token { revoked_at: Some(at(70)), ..used.clone() };
        for (token, now, status, ended_at) in [
            (&valid, 99, JoinTokenStatus::Valid, None),
            (&valid, 100, JoinTokenStatus::Expired, Some(100)),
            (&unlimited, u64::MAX, JoinTokenStatus::Valid, None),
            (&used, 60, JoinTokenStatus::UsedUp, Some(50)),
            (&revoked, 60, JoinTokenStatus::Revoked, Some(70)),
        ] {
            assert_eq!(token.status(at(now)), status, "{now}");
            assert_eq!(token.ended_at(at(now)), ended_at.map(at), "{now}");
        }
        let labels = JoinTokenStatus::NUMBERS.map(|(status, _)| status.to_string());
        assert_eq!(labels, ["good", "expired", "used up", "revoked"]);
    }
}
