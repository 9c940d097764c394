//! Creates, redeems, revokes and prunes join tokens other than the two default ones.

use std::sync::Arc;

use imbl::OrdMap;
use subtle::ConstantTimeEq as _;

use crate::cluster::join_token::{JoinTokenStatus, NewToken, Token, TokenDigest};
use crate::id::TokenId;
use crate::limits::{TOKENS_KEPT_SECS, TOKENS_MAX};
use crate::node::Role;
use crate::state::command::{ObjectKind, Outcome, Refusal};
use crate::state::event::EventAction;
use crate::state::table::LookupError;
use crate::state::{ActionResult, Stamp, State, not_found};
use crate::time::Timestamp;

/// All retained tokens, keyed by ID.
#[derive(Clone, Debug, Default)]
pub struct JoinTokens(OrdMap<TokenId, Arc<Token>>);

impl JoinTokens {
    pub fn get(&self, id: TokenId) -> Option<&Arc<Token>> {
        self.0.get(&id)
    }

    /// Returns all tokens, ordered by ID.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.0.values()
    }

    /// Finds a token by the digest of its secret. The comparison is constant-time, so the running
    /// time reveals only the number of tokens.
    pub fn with_digest(&self, digest: &TokenDigest) -> Option<&Arc<Token>> {
        let mut found = None;
        for token in self.0.values() {
            if bool::from(token.digest.0.ct_eq(&digest.0)) {
                found = Some(token);
            }
        }
        found
    }

    /// Finds a token by its ID or a unique ID prefix.
    pub fn find(&self, reference: &str) -> Result<&Arc<Token>, LookupError> {
        let has_prefix = |token: &&Arc<Token>| token.id.as_str().starts_with(reference);
        let mut matches = self.0.values().filter(has_prefix);
        match (matches.next().filter(|_| !reference.is_empty()), matches.count()) {
            (None, _) => Err(LookupError::NotFound),
            (Some(token), 0) => Ok(token),
            (Some(_), others) => Err(LookupError::Ambiguous(others.saturating_add(1))),
        }
    }

    pub(in crate::state) fn insert(&mut self, token: Token) {
        self.0.insert(token.id, Arc::new(token));
    }

    /// Prunes tokens that became invalid long ago. If the table is still full, also evicts the
    /// oldest invalid token.
    fn make_room(&mut self, now: Timestamp, trusted: Timestamp) -> Result<(), Refusal> {
        let invalid = self.0.values().filter_map(|token| Some((token.ended_at(now)?, token.id)));
        let mut invalid: Vec<_> = invalid.collect();
        invalid.sort_unstable();
        let is_stale = |ended_at: &Timestamp| {
            ended_at.secs().saturating_add(TOKENS_KEPT_SECS) <= trusted.secs()
        };
        for (ended_at, id) in invalid {
            if !is_stale(&ended_at) && self.0.len() < TOKENS_MAX {
                break;
            }
            self.0.remove(&id);
        }
        (self.0.len() < TOKENS_MAX).ok_or(Refusal::TooManyTokens { max: TOKENS_MAX })
    }

    /// Revokes all join tokens, or only those for one role. This is used after the departure of a
    /// node that may have known them.
    pub(in crate::state) fn revoke_all(&mut self, now: Timestamp, role: Option<Role>) {
        let is_exposed = |token: &&Arc<Token>| {
            token.revoked_at.is_none() && role.is_none_or(|role| token.role == role)
        };
        let exposed: Vec<_> = self.0.values().filter(is_exposed).cloned().collect();
        for token in exposed {
            self.insert(Token { revoked_at: Some(now), ..Token::clone(&token) });
        }
    }

    /// Counts one use of a token, provided that it is still valid.
    pub(in crate::state) fn spend(
        &mut self,
        id: TokenId,
        role: Role,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        let token = self.0.get(&id).filter(|token| token.role == role);
        let token = token.ok_or_else(|| not_found(ObjectKind::Token, id.object()))?;
        let status = token.status(now);
        if status != JoinTokenStatus::Valid {
            return Err(Refusal::TokenInvalid { id, status });
        }
        let uses = token.uses.saturating_add(1);
        self.insert(Token { uses, used_at: Some(now), ..Token::clone(token) });
        Ok(())
    }
}

impl State {
    /// Returns the join tokens other than the default ones.
    pub fn tokens(&self) -> &JoinTokens {
        &self.tokens
    }

    pub(in crate::state) fn create_token(
        &mut self,
        stamp: &mut Stamp,
        new: NewToken,
    ) -> ActionResult {
        let NewToken { id, role, digest, ttl_secs, uses_max, returning } = new;
        let is_taken = self.tokens.get(id).is_some() || self.tokens.with_digest(&digest).is_some();
        if is_taken {
            return Err(Refusal::NameTaken { kind: ObjectKind::Token, name: id.to_string() });
        }
        if let Some(node) = returning
            && !self.is_member(node)
        {
            return Err(not_found(ObjectKind::Node, node.object()));
        }
        self.tokens.make_room(stamp.at, self.trusted_time(stamp.at))?;
        self.tokens.insert(Token {
            id,
            role,
            digest,
            created_at: stamp.at,
            expires_at: ttl_secs.map(|secs| stamp.at.plus_secs(secs)),
            uses_max,
            uses: 0,
            used_at: None,
            revoked_at: None,
            author: stamp.caller.clone(),
            returning,
        });
        stamp.record_event(ObjectKind::Token, EventAction::Create, id.object(), role_name(role));
        Ok(Outcome::Created(vec![id.object()]))
    }

    /// Revokes a token. This is idempotent.
    pub(in crate::state) fn revoke_token(
        &mut self,
        stamp: &mut Stamp,
        id: TokenId,
    ) -> ActionResult {
        let token = self.tokens.get(id).ok_or_else(|| not_found(ObjectKind::Token, id.object()))?;
        if token.revoked_at.is_none() {
            let revoked = Token { revoked_at: Some(stamp.at), ..Token::clone(token) };
            let name = role_name(revoked.role);
            stamp.record_event(ObjectKind::Token, EventAction::Update, id.object(), name);
            self.tokens.insert(revoked);
        }
        Ok(Outcome::Done)
    }
}

/// Returns the role name used in a token's events.
fn role_name(role: Role) -> &'static str {
    match role {
        Role::Worker => "worker",
        Role::Manager => "manager",
    }
}
