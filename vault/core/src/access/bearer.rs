//! Bearer tokens, which clients of Vault's API send with every request.

use std::sync::Arc;

use coffer_pki::access_token::AccessToken;
use coffer_pki::public::KeyDigest;

use super::identity::{Identity, Session, SessionOrigin};
use super::policy::{Credential, Policy};
use super::token::TokenDigest;

/// Returns the key that a bearer token authenticates as, or `None` if the token is malformed. It
/// cannot be the digest of a TLS key, because no DER-encoded key starts with the token prefix.
pub fn bearer_key(token: &str) -> Option<KeyDigest> {
    AccessToken::parse(token).ok().map(|token| KeyDigest::from_bytes(token.digest()))
}

impl Policy {
    /// Returns the identity and session that a key authenticates as, even if the session has
    /// expired. An access token acts as its own session.
    pub(super) fn authenticate(&self, key: &KeyDigest) -> Option<(&Arc<Identity>, Session)> {
        if let Some((identity, session)) = self.session(key) {
            return Some((identity, session.clone()));
        }
        let digest = TokenDigest(*key.bytes());
        let identity = self.owner(&Credential::Token(digest))?;
        let until = identity.token(digest)?.until;
        Some((identity, Session::new(*key, SessionOrigin::Token(digest), until)))
    }
}
