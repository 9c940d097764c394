//! Who somebody is, how they log in, and what they are bound to.

use std::collections::BTreeSet;
use std::fmt;

use pki::public::KeyDigest;
use pki::ssh::Fingerprint;

use super::names::{Names, SubjectName};
use super::role::Role;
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
}

/// As it is typed behind `coffer access grant`.
impl fmt::Display for Binding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} {}", self.subject, self.role, self.names)?;
        if self.until == FOREVER {
            Ok(())
        } else {
            write!(out, " until {}", self.until.to_second())
        }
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
    /// Some may have ended.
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
}

/// A way to prove an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Login {
    SshKey(Fingerprint),
    /// A user ID, by the kernel's word. It is a person on this one manager.
    User(NodeId, u32),
}

impl fmt::Display for Login {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SshKey(key) => key.fmt(out),
            Self::User(node, uid) => write!(out, "{node}:{uid}"),
        }
    }
}

/// A key that stands for an identity, for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    pub key: KeyDigest,
    /// The SSH key that vouched for it.
    pub by: Fingerprint,
    pub until: Timestamp,
}

/// Short, but enough to tell the sessions of one identity apart.
impl fmt::Display for Session {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, ..] = *self.key.bytes();
        write!(out, "session {:08x} by SSH key {}", u32::from_be_bytes([a, b, c, d]), self.by)
    }
}

/// The right to register one SSH key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invitation {
    pub code: CodeDigest,
    pub until: Timestamp,
}

/// What is kept of an invitation's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CodeDigest(pub [u8; 32]);
