//! Who somebody is, how they log in, and what they are bound to.

use std::collections::BTreeSet;
use std::fmt;

use coffer_pki::public::KeyDigest;
use coffer_pki::ssh::Fingerprint;

use super::jwt_login::JwtLogin;
use super::names::{IssuerName, Names, SubjectName};
use super::role::Role;
use super::token::{Token, TokenDigest};
use crate::id::{NodeId, ObjectId};
use crate::time::Timestamp;

/// The end of what has none.
pub const FOREVER: Timestamp = Timestamp::from_nanos(u64::MAX);

/// Who has which role over which names, until when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    pub subject: SubjectName,
    pub role: Role,
    pub names: Names,
    pub until: Timestamp,
}

impl Binding {
    /// Whether it is the same binding, whatever its end.
    pub fn is(&self, other: &Self) -> bool {
        (&self.subject, self.role, &self.names) == (&other.subject, other.role, &other.names)
    }

    /// As it is typed behind `coffer access grant`. Every audit record has one, so it is made in one piece.
    pub(crate) fn text(&self) -> String {
        let text = [self.subject.as_str(), self.role.as_str(), self.names.as_str()].join(" ");
        if self.until == FOREVER {
            text
        } else {
            format!("{text} until {}", self.until.to_second())
        }
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text())
    }
}

/// A person or a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Never used again, though the name may be.
    pub id: ObjectId,
    pub name: SubjectName,
    pub groups: BTreeSet<SubjectName>,
    pub logins: BTreeSet<Login>,
    pub tokens: Vec<Token>,
    /// Those of a person; some may have ended.
    pub sessions: Vec<Session>,
    pub invitation: Option<Invitation>,
    pub until: Timestamp,
    pub is_suspended: bool,
}

impl Identity {
    /// One that cannot log in yet.
    pub fn new(id: ObjectId, name: SubjectName) -> Self {
        Self {
            id,
            name,
            groups: BTreeSet::new(),
            logins: BTreeSet::new(),
            tokens: Vec::new(),
            sessions: Vec::new(),
            invitation: None,
            until: FOREVER,
            is_suspended: false,
        }
    }

    /// Whether it may log in, and has its rights.
    pub fn is_active(&self, now: Timestamp) -> bool {
        !self.is_suspended && now < self.until
    }

    /// The session of a key, also if it has ended.
    pub fn session(&self, key: &KeyDigest) -> Option<&Session> {
        self.sessions.iter().find(|session| session.key == *key)
    }

    /// One of its tokens, also if it has ended.
    pub fn token(&self, digest: TokenDigest) -> Option<&Token> {
        self.tokens.iter().find(|token| token.digest == digest)
    }
}

/// A way to prove an identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Login {
    SshKey(Fingerprint),
    /// A user ID, by the kernel's word. It is a person on this one manager.
    User(NodeId, u32),
    /// Of a pipeline; or of a person, if the issuer is a provider of OIDC.
    Jwt(JwtLogin),
}

impl Login {
    /// Who signs for it, if it is by JWT.
    pub fn issuer(&self) -> Option<&IssuerName> {
        if let Self::Jwt(login) = self { Some(login.issuer()) } else { None }
    }
}

impl fmt::Display for Login {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SshKey(key) => key.fmt(out),
            Self::User(node, uid) => write!(out, "{node}:{uid}"),
            Self::Jwt(login) => login.fmt(out),
        }
    }
}

/// A key that stands for an identity, for a while.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub key: KeyDigest,
    pub by: Voucher,
    pub until: Timestamp,
    /// Those that a provider of OIDC told at the login.
    pub groups: Vec<SubjectName>,
}

/// What vouched for a session. When that is removed, the session ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Voucher {
    SshKey(Fingerprint),
    Jwt(JwtLogin),
    Token(TokenDigest),
}

impl Session {
    /// One without groups of its own.
    pub fn new(key: KeyDigest, by: Voucher, until: Timestamp) -> Self {
        Self { key, by, until, groups: Vec::new() }
    }
}

impl Voucher {
    pub(super) fn is(&self, login: &Login) -> bool {
        match self {
            Self::SshKey(key) => *login == Login::SshKey(*key),
            Self::Jwt(own) => matches!(login, Login::Jwt(other) if other == own),
            Self::Token(_) => false,
        }
    }

    pub(super) fn issuer(&self) -> Option<&IssuerName> {
        if let Self::Jwt(login) = self { Some(login.issuer()) } else { None }
    }
}

/// Short, but enough to tell the sessions of one identity apart.
impl fmt::Display for Session {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, ..] = *self.key.bytes();
        write!(out, "session {:08x} by ", u32::from_be_bytes([a, b, c, d]))?;
        match &self.by {
            Voucher::SshKey(key) => write!(out, "SSH key {key}"),
            Voucher::Jwt(login) => write!(out, "JWT of {}", login.issuer()),
            Voucher::Token(digest) => write!(out, "token {digest}"),
        }
    }
}

/// The right to register one SSH key, or one subject of a provider of OIDC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invitation {
    pub code: CodeDigest,
    pub until: Timestamp,
}

/// What is kept of an invitation's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CodeDigest(pub [u8; 32]);
