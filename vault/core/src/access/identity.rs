//! Identities, their login methods, and their role bindings.

use std::collections::BTreeSet;
use std::fmt;

use coffer_pki::public::KeyDigest;
use coffer_pki::ssh::Fingerprint;

use super::bearer::Lease;
use super::jwt_login::JwtLogin;
use super::names::{IdentityName, IssuerName, Names};
use super::role::Role;
use super::token::{Token, TokenDigest};
use crate::id::{NodeId, ObjectId};
use crate::time::Timestamp;

/// The expiry time used for bindings and identities that never expire.
pub const FOREVER: Timestamp = Timestamp::from_nanos(u64::MAX);

/// A grant of a role to an identity or a group over a set of names, with an expiry time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    pub identity: IdentityName,
    pub role: Role,
    pub names: Names,
    pub until: Timestamp,
}

impl Binding {
    /// Returns whether the bindings are equal, ignoring their expiry.
    pub fn eq_ignoring_expiry(&self, other: &Self) -> bool {
        (&self.identity, self.role, &self.names) == (&other.identity, other.role, &other.names)
    }

    /// Formats the binding as the arguments of `coffer access grant`. Every audit record needs
    /// this, so it is built in one allocation.
    pub(crate) fn text(&self) -> String {
        let text =
            [self.identity.as_str(), self.role.as_str(), &self.names.to_quoted_word()].join(" ");
        if self.until == FOREVER {
            text
        } else {
            format!("{text} until {}", self.until.to_second())
        }
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

/// The identity of a person or a program that can log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// A unique ID. Unlike the name, it is never reused.
    pub id: ObjectId,
    pub name: IdentityName,
    pub groups: BTreeSet<IdentityName>,
    /// The groups that each OIDC provider reported at its latest login. No session has others.
    pub provider_groups: BTreeSet<IdentityName>,
    pub logins: BTreeSet<Login>,
    pub tokens: Vec<Token>,
    /// A person's sessions, some of which may have expired.
    pub sessions: Vec<Session>,
    pub invitation: Option<Invitation>,
    pub until: Timestamp,
    pub is_suspended: bool,
}

impl Identity {
    /// Creates an identity with no logins.
    pub fn new(id: ObjectId, name: IdentityName) -> Self {
        Self {
            id,
            name,
            groups: BTreeSet::new(),
            provider_groups: BTreeSet::new(),
            logins: BTreeSet::new(),
            tokens: Vec::new(),
            sessions: Vec::new(),
            invitation: None,
            until: FOREVER,
            is_suspended: false,
        }
    }

    /// Returns whether the identity can log in and use its permissions.
    pub fn is_active(&self, now: Timestamp) -> bool {
        !self.is_suspended && now < self.until
    }

    /// Replaces its groups at a provider. Its earlier sessions lose those that it has left.
    pub(super) fn set_provider_groups(&mut self, issuer: &IssuerName, groups: &[IdentityName]) {
        #[cfg(any(test, feature = "planted"))]
        let groups = &if crate::planted::on(crate::planted::Bug::LeftGroupRemembered) {
            self.provider_groups.iter().chain(groups).cloned().collect()
        } else {
            groups.to_vec()
        };

        self.provider_groups.retain(|group| group.issuer() != Some(issuer.as_str()));
        self.provider_groups.extend(groups.iter().cloned());

        for session in &mut self.sessions {
            session.groups.retain(|group| self.provider_groups.contains(group));
        }
    }

    /// Returns the session for a key, even if it has expired.
    pub fn session(&self, key: &KeyDigest) -> Option<&Session> {
        self.sessions.iter().find(|session| session.key == *key)
    }

    /// Returns the token with this digest, even if it has expired.
    pub fn token(&self, digest: TokenDigest) -> Option<&Token> {
        self.tokens.iter().find(|token| token.digest == digest)
    }
}

/// A method of logging in as an identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Login {
    SshKey(Fingerprint),
    /// A local Unix user ID, as reported by the kernel. It is valid only on the given manager.
    User(NodeId, u32),
    /// A JWT login. It belongs to a person if the issuer is an OIDC provider, and otherwise to a
    /// program such as a CI pipeline.
    Jwt(JwtLogin),
}

impl Login {
    /// Returns the issuer, if this is a JWT login.
    pub fn issuer(&self) -> Option<&IssuerName> {
        if let Self::Jwt(login) = self { Some(login.issuer()) } else { None }
    }
}

impl fmt::Display for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SshKey(key) => key.fmt(f),
            Self::User(node, uid) => write!(f, "{node}:{uid}"),
            Self::Jwt(login) => login.fmt(f),
        }
    }
}

/// A login session: a key that authenticates its holder as an identity for a limited time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub key: KeyDigest,
    pub origin: SessionOrigin,
    pub until: Timestamp,
    /// The groups that the OIDC provider reported at login.
    pub groups: Vec<IdentityName>,
    /// The lease, which every session has except a person's login.
    pub lease: Option<Lease>,
    /// Whether a person logged in with the device flow, which can be phished.
    pub is_by_device_flow: bool,
}

/// The credential that was used to create a session. Removing the credential revokes the session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionOrigin {
    SshKey(Fingerprint),
    Jwt(JwtLogin),
    Token(TokenDigest),
}

impl Session {
    /// Creates a session without any groups from an OIDC provider.
    pub fn new(key: KeyDigest, origin: SessionOrigin, until: Timestamp) -> Self {
        Self { key, origin, until, groups: Vec::new(), lease: None, is_by_device_flow: false }
    }
}

impl SessionOrigin {
    pub(super) fn matches_login(&self, login: &Login) -> bool {
        match self {
            Self::SshKey(key) => *login == Login::SshKey(*key),
            Self::Jwt(used) => matches!(login, Login::Jwt(other) if other == used),
            Self::Token(_) => false,
        }
    }

    pub(super) fn issuer(&self) -> Option<&IssuerName> {
        if let Self::Jwt(login) = self { Some(login.issuer()) } else { None }
    }
}

/// Formats a short description that is enough to tell an identity's sessions apart.
impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {:08x} by ", session_id(&self.key))?;
        match &self.origin {
            SessionOrigin::SshKey(key) => write!(f, "SSH key {key}"),
            SessionOrigin::Jwt(login) if self.is_by_device_flow => {
                write!(f, "device flow of {}", login.issuer())
            }
            SessionOrigin::Jwt(login) => write!(f, "JWT of {}", login.issuer()),
            SessionOrigin::Token(digest) => write!(f, "token {digest}"),
        }
    }
}

/// Returns the start of a session's key, which identifies the session in the audit log.
pub(super) fn session_id(key: &KeyDigest) -> u32 {
    let [a, b, c, d, ..] = *key.bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// A single-use invitation that lets a person link an SSH key or an OIDC account to an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invitation {
    pub code: CodeDigest,
    pub until: Timestamp,
}

/// The digest that is stored in place of an invitation code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CodeDigest(pub [u8; 32]);
