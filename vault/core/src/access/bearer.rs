//! Bearer tokens, which clients of Vault's API send with every request.
//!
//! A bearer token is either an access token or the key of a program session. A child session is
//! valid only while all of its ancestors are. That is checked on each use, so revoking a parent
//! takes the same time however many children it has.

use std::fmt;
use std::sync::Arc;

use coffer_pki::access_token::AccessToken;
use coffer_pki::public::KeyDigest;

use super::identity::{FOREVER, Identity, Session, SessionOrigin, session_id};
use super::permissions::Permissions;
use super::policy::{Credential, Policy};
use super::policy_change::{IdentityChange, PolicyChange};
use super::refusal::{AccessRefusal, RefusalKind, invalid};
use super::token::TokenDigest;
use crate::limits::{PROGRAM_SESSION_NS, SESSION_NS};
use crate::time::Timestamp;

/// The maximum number of ancestors of a session. Every request looks up each of them.
const ANCESTORS_MAX: usize = 4;
/// The policy that Vault's clients expect every token to have. It grants nothing.
const DEFAULT_POLICY: &str = "default";

/// The terms under which a program session was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The session or access token that created this session. A login has no parent.
    pub parent: Option<KeyDigest>,
    pub issued_at: Timestamp,
    /// The time of the latest renewal, or `issued_at` if there was none.
    pub renewed_at: Timestamp,
    pub terms: LeaseTerms,
}

/// The lifetime of a session. A duration of zero selects the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// The initial lifetime, which is also the default for each renewal.
    pub ttl_ns: u64,
    /// The limit on the total lifetime, including renewals. By default there is none.
    pub max_ttl_ns: u64,
    pub is_renewable: bool,
}

/// A change that the holder of a session or access token makes on its own authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionChange {
    CreateChild { key: KeyDigest, parent: KeyDigest, terms: LeaseTerms },
    Renew { key: KeyDigest, ttl_ns: u64 },
    RemoveToken(TokenDigest),
}

/// Returns the key that a bearer token authenticates as, or `None` if the token is malformed. It
/// cannot be the digest of a TLS key, because no DER-encoded key starts with the token prefix.
pub fn bearer_key(token: &str) -> Option<KeyDigest> {
    AccessToken::parse(token).ok().map(|token| KeyDigest::from_bytes(token.digest()))
}

impl Lease {
    /// Returns the lease of a program's login.
    pub(super) fn for_login(ttl_ns: u64, is_extensible: bool, now: Timestamp) -> Self {
        let max_ttl_ns = if is_extensible { 0 } else { ttl_ns };
        let terms = LeaseTerms { ttl_ns, max_ttl_ns, is_renewable: true };
        Self { parent: None, issued_at: now, renewed_at: now, terms }
    }

    /// Returns the expiry for a requested lifetime. It is at most a working day away, so that
    /// abandoned sessions do not accumulate.
    fn expiry(&self, ttl_ns: u64, now: Timestamp) -> Timestamp {
        let ttl_ns = [ttl_ns, self.terms.ttl_ns].into_iter().find(|ns| *ns != 0);
        let limit = match self.terms.max_ttl_ns {
            0 => FOREVER,
            ns => self.issued_at.plus(ns),
        };
        now.plus(ttl_ns.unwrap_or(PROGRAM_SESSION_NS).min(SESSION_NS)).min(limit)
    }
}

impl Session {
    /// Returns the session's public ID. For an access token, this is the token's ID.
    pub fn id(&self) -> String {
        TokenDigest(*self.key.bytes()).to_string()
    }

    fn parent(&self) -> Option<KeyDigest> {
        self.lease?.parent
    }

    /// Returns the session with an earlier expiry. Its lease moves too, since that limits renewals.
    pub(super) fn with_earlier_expiry(&self, until: Timestamp) -> Self {
        let moved_ns = self.until.since(until);
        let lease = self.lease.map(|lease| Lease {
            issued_at: lease.issued_at.minus(moved_ns),
            renewed_at: lease.renewed_at.minus(moved_ns),
            ..lease
        });
        Self { until, lease, ..self.clone() }
    }

    /// Returns the remaining lifetime. It is never zero, which Vault's clients read as unlimited.
    pub fn secs_left(&self, now: Timestamp) -> u64 {
        self.until.nanos().saturating_sub(now.nanos()).div_ceil(1_000_000_000).max(1)
    }

    /// Returns the change that revokes this session or access token.
    pub fn revocation(&self) -> PolicyChange {
        if self.is_access_token() {
            PolicyChange::Session(SessionChange::RemoveToken(TokenDigest(*self.key.bytes())))
        } else {
            PolicyChange::Logout(self.key)
        }
    }

    /// Returns whether this is an access token that is being used without a login.
    pub fn is_access_token(&self) -> bool {
        self.origin == SessionOrigin::Token(TokenDigest(*self.key.bytes()))
    }
}

impl Permissions {
    /// Returns the names that represent these permissions in Vault's lists of policies.
    pub fn policies(&self) -> Vec<String> {
        let identity = self.names().next().or_else(|| self.is_root().then_some("root"));
        [DEFAULT_POLICY].into_iter().chain(identity).map(str::to_owned).collect()
    }

    /// Rejects a list of policies for a child session unless it asks for exactly these permissions.
    /// Ignoring the list would give the child more permissions than its creator intended.
    pub fn require_same_policies(&self, requested: &[String]) -> Result<(), AccessRefusal> {
        let policies = self.policies();
        let has_identity = policies.last().is_some_and(|name| requested.contains(name));
        if requested.is_empty()
            || has_identity && requested.iter().all(|name| policies.contains(name))
        {
            return Ok(());
        }
        Err(invalid(
            "a child token has exactly its parent's permissions, so 'policies' cannot change them. For a token with other permissions, run: coffer access token create NAME --role ROLE --names NAMES",
        ))
    }
}

impl Policy {
    /// Returns the identity and session that a key authenticates as, even if the session has
    /// expired. The session has the earliest expiry of everything that it depends on.
    ///
    /// Returns `None` if the key is unknown, if an ancestor has been revoked, or if the access
    /// token that the session came from has been removed or frozen.
    pub(super) fn authenticate(&self, key: &KeyDigest) -> Option<(&Arc<Identity>, Session)> {
        let (identity, mut session) = self.session_or_token(key)?;

        let mut next_ancestor = session.parent();
        for _ in 0..ANCESTORS_MAX {
            let Some(parent_key) = next_ancestor else { break };
            let (owner, parent) = self.session_or_token(&parent_key)?;
            // A parent has the same owner and origin as its child. Otherwise, an access token whose
            // digest is the key of a revoked parent could revive the child.
            if owner.id != identity.id || parent.origin != session.origin {
                return None;
            }

            next_ancestor = parent.parent();
            session.until = session.until.min(parent.until);
            // Only the login at the top of the chain stores what the OIDC provider reported.
            session.groups = parent.groups;
            session.is_by_device_flow = parent.is_by_device_flow;
        }
        if next_ancestor.is_some() {
            // The session is nested too deeply.
            return None;
        }

        if let SessionOrigin::Token(digest) = session.origin {
            if self.is_frozen(&identity.name, Credential::Token(digest)) {
                return None;
            }
            session.until = session.until.min(identity.token(digest)?.until);
        }
        session.until = session.until.min(identity.until);

        Some((identity, session))
    }

    /// Returns the login or access token that a session descends from, which may be itself.
    pub fn root_ancestor(&self, key: KeyDigest) -> KeyDigest {
        let parent_of = |key: KeyDigest| self.programs.find(&key)?.1.parent();
        (0..ANCESTORS_MAX).fold(key, |key, _| parent_of(key).unwrap_or(key))
    }

    /// Looks up a key, ignoring its ancestors. An access token acts as its own session.
    fn session_or_token(&self, key: &KeyDigest) -> Option<(&Arc<Identity>, Session)> {
        if let Some((identity, session)) = self.session(key) {
            return Some((identity, session.clone()));
        }
        let digest = TokenDigest(*key.bytes());
        let identity = self.owner(&Credential::Token(digest))?;
        Some((identity, Session::new(*key, SessionOrigin::Token(digest), FOREVER)))
    }

    pub(super) fn change_session(
        &mut self,
        change: SessionChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        match change {
            SessionChange::CreateChild { key, parent, terms } => {
                self.create_child(key, parent, terms, now)
            }
            SessionChange::Renew { key, ttl_ns } => self.renew(key, ttl_ns, now),
            SessionChange::RemoveToken(digest) => self.remove_token(digest, now),
        }
    }

    fn remove_token(&mut self, digest: TokenDigest, now: Timestamp) -> Result<(), AccessRefusal> {
        // This also works while the identity is suspended, since resuming it would revive the
        // token.
        let already_revoked =
            || RefusalKind::Unauthenticated.with_message("this token was already revoked");
        let identity = self.owner(&Credential::Token(digest)).ok_or_else(already_revoked)?;
        let unchanged = IdentityChange::new(identity.name.clone(), identity.id);
        self.change_identity(&IdentityChange { remove_token: Some(digest), ..unchanged }, now)
    }

    fn create_child(
        &mut self,
        key: KeyDigest,
        parent: KeyDigest,
        terms: LeaseTerms,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        self.require_new_key(&key)?;
        let (identity, Session { origin, .. }) = self.valid_session(&parent, now)?;
        let mut lease = Lease { parent: Some(parent), issued_at: now, renewed_at: now, terms };
        let until = lease.expiry(0, now);
        lease.terms.ttl_ns = until.nanos().saturating_sub(now.nanos());
        self.make_room_for_program(now);
        let child = Session { lease: Some(lease), ..Session::new(key, origin, until) };
        self.programs.insert(identity.name.clone(), child);
        match (self.authenticate(&parent), self.authenticate(&key)) {
            (_, Some(_)) => Ok(()),
            (Some(_), None) => Err(invalid(format!(
                "child tokens can be nested at most {ANCESTORS_MAX} deep: create this one from an earlier token"
            ))),
            // Making room would evict an ancestor.
            (None, None) => Err(RefusalKind::Full.with_message(format!(
                "{} has too many sessions: revoke some first",
                identity.name
            ))),
        }
    }

    fn renew(&mut self, key: KeyDigest, ttl_ns: u64, now: Timestamp) -> Result<(), AccessRefusal> {
        let (identity, Session { origin, lease, .. }) = self.valid_session(&key, now)?;
        let renewable = lease.filter(|lease| lease.terms.is_renewable);
        let renewable = renewable.ok_or_else(|| invalid("lease is not renewable"))?;
        // An issuer's lifetime for sessions also limits each renewal.
        let is_jwt_login = origin.issuer().is_some()
            && renewable.parent.is_none()
            && renewable.terms.max_ttl_ns == 0;
        let ttl_ns = if is_jwt_login { ttl_ns.min(renewable.terms.ttl_ns) } else { ttl_ns };
        let until = renewable.expiry(ttl_ns, now);
        let lease = lease.map(|lease| Lease { renewed_at: now, ..lease });
        let renewed = Session { lease, ..Session::new(key, origin, until) };
        self.programs.insert(identity.name.clone(), renewed);
        Ok(())
    }

    pub(super) fn valid_session(
        &self,
        key: &KeyDigest,
        now: Timestamp,
    ) -> Result<(Arc<Identity>, Session), AccessRefusal> {
        match self.authenticate(key) {
            Some((identity, session)) if identity.is_active(now) && now < session.until => {
                Ok((Arc::clone(identity), session))
            }
            _ => Err(RefusalKind::Unauthenticated
                .with_message("this token has expired or was revoked: log in again")),
        }
    }
}

/// Formats the change for the audit log, whose record already names the caller's session.
impl fmt::Display for SessionChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateChild { key, .. } => write!(f, "create session {:08x}", session_id(key)),
            Self::Renew { .. } => f.write_str("renew session"),
            Self::RemoveToken(digest) => write!(f, "remove token {digest}"),
        }
    }
}
