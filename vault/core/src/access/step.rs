//! Changes of who there is and what they may do: what each needs, and what it does.

use std::fmt;

use pki::public::KeyDigest;
use pki::ssh::Fingerprint;

use super::identity::{Binding, CodeDigest, Identity, Invitation, Login, Session};
use super::names::SubjectName;
use super::policy::{Credential, Policy};
use super::refusal::{AccessRefusal, RefusalKind};
use super::rights::Need;
use super::role::{Kind, Verb};
use crate::id::ObjectId;
use crate::limits::{
    BINDINGS_MAX, CHALLENGE_SECS, GROUPS_MAX, IDENTITIES_MAX, IDENTITY_GROUPS_MAX,
    IDENTITY_LOGINS_MAX, IDENTITY_SESSIONS_MAX, INVITATION_NS, SESSION_NS, SESSIONS_MAX,
    SUBJECT_BINDINGS_MAX,
};
use crate::time::Timestamp;

/// One change. All of it happens, or nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Grant(Binding),
    Revoke(Binding),
    Identity(Box<IdentityChange>),
    /// Creates the group if it is new and somebody is added.
    Group {
        name: SubjectName,
        add: Vec<SubjectName>,
        remove: Vec<SubjectName>,
    },
    /// An identity or a group, with its bindings.
    Remove(SubjectName),
    /// The manager has verified that the SSH key signed for the session's key.
    Login {
        session: KeyDigest,
        by: Fingerprint,
        code: Option<CodeDigest>,
    },
    Logout(KeyDigest),
}

/// What changes about an identity. A new one is created by an invitation, or by its first login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityChange {
    pub name: SubjectName,
    /// Its ID, if it is new.
    pub id: ObjectId,
    pub invite: Option<CodeDigest>,
    /// Given along with an invitation.
    pub grant: Option<Binding>,
    pub is_suspended: Option<bool>,
    pub until: Option<Timestamp>,
    pub add_login: Option<Login>,
    pub remove_login: Option<Login>,
}

impl IdentityChange {
    /// One that changes nothing.
    pub fn of(name: SubjectName, id: ObjectId) -> Self {
        let (invite, grant, is_suspended, until) = (None, None, None, None);
        Self { name, id, invite, grant, is_suspended, until, add_login: None, remove_login: None }
    }
}

impl Policy {
    /// The rights that a step needs. Who somebody is takes names `*`; what somebody may do is for whoever is admin over those names.
    /// Whatever lets somebody act as a subject is as good as giving all of its bindings.
    pub fn needs(&self, step: &Step, now: Timestamp) -> Vec<Need> {
        let everybody = Need::of_all(Verb::Write, Kind::Access);
        let all_of = |subject: &SubjectName| {
            let bindings = self.bindings_of(subject.as_str()).iter();
            bindings.filter(|one| now < one.until).map(Need::to_grant)
        };
        match step {
            Step::Grant(binding) => {
                let room = everybody.to("add a binding here: there are very many, and the rest of the room is for admins over '*'");
                let is_full = self.is_nearly_full(binding, now);
                [Need::to_grant(binding)].into_iter().chain(is_full.then_some(room)).collect()
            }
            Step::Revoke(binding) => {
                vec![Need::new(Verb::Write, Kind::Access, binding.names.as_str())]
            }
            Step::Identity(change) => {
                let known = self.identity(change.name.as_str());
                let is_longer =
                    change.until.zip(known).is_some_and(|(until, one)| until > one.until);
                let opens = change.invite.is_some()
                    || change.add_login.is_some()
                    || change.is_suspended == Some(false)
                    || is_longer;
                let subjects =
                    known.iter().flat_map(|one| [&one.name].into_iter().chain(&one.groups));
                let given = subjects.filter(|_| opens).flat_map(all_of);
                let given = given.chain(change.grant.iter().map(Need::to_grant));
                [everybody].into_iter().chain(given).collect()
            }
            Step::Group { name, add, .. } => {
                [everybody].into_iter().chain(all_of(name).filter(|_| !add.is_empty())).collect()
            }
            Step::Remove(_) => vec![everybody],
            // The key is the right.
            Step::Login { .. } | Step::Logout(_) => Vec::new(),
        }
    }

    /// So that a team's lead cannot keep root from granting.
    fn is_nearly_full(&self, binding: &Binding, now: Timestamp) -> bool {
        let is_near = |count: usize, max: usize| count >= max.saturating_sub(max / 10);
        let is_other = |one: &&Binding| now < one.until && !one.is(binding);
        let own = self.bindings_of(binding.subject.as_str()).iter().filter(is_other).count();
        is_near(own, SUBJECT_BINDINGS_MAX)
            || is_near(self.binding_count(), BINDINGS_MAX)
                && is_near(self.bindings().filter(is_other).count(), BINDINGS_MAX)
    }

    /// The policy after a step. Whether its author may take it is judged before.
    pub fn after(&self, step: &Step, now: Timestamp) -> Result<Self, AccessRefusal> {
        let mut next = self.clone();
        match step {
            Step::Grant(binding) => next.grant(binding, now)?,
            Step::Revoke(binding) => next.revoke(binding)?,
            Step::Identity(change) => next.change_identity(change, now)?,
            Step::Group { name, add, remove } => next.change_group(name, add, remove)?,
            Step::Remove(name) => next.remove(name)?,
            Step::Login { session, by, code } => next.log_in(*session, *by, *code, now)?,
            Step::Logout(key) => next.log_out(key, now),
        }
        Ok(next)
    }

    fn grant(&mut self, binding: &Binding, now: Timestamp) -> Result<(), AccessRefusal> {
        let subject = self.subject(&binding.subject)?;
        if binding.until <= now {
            return Err(
                RefusalKind::Invalid.because("the end of a binding has to lie in the future")
            );
        }
        self.retain_bindings(subject, |other| now < other.until && !other.is(binding));
        if self.binding_count() >= BINDINGS_MAX {
            let ended =
                self.bindings().filter(|one| one.until <= now).map(|one| one.subject.clone());
            for subject in ended.collect::<Vec<_>>() {
                self.retain_bindings(&subject, |one| now < one.until);
            }
        }
        let own = self.bindings_of(subject.as_str()).len();
        AccessRefusal::require_room(
            own,
            SUBJECT_BINDINGS_MAX,
            "bindings of one identity or group",
        )?;
        AccessRefusal::require_room(self.binding_count(), BINDINGS_MAX, "bindings")?;
        self.put_binding(binding.clone());
        Ok(())
    }

    fn revoke(&mut self, binding: &Binding) -> Result<(), AccessRefusal> {
        let Binding { subject, role, names, .. } = binding;
        if !self.bindings_of(subject.as_str()).iter().any(|one| one.is(binding)) {
            let mut groups =
                self.identity(subject.as_str()).into_iter().flat_map(|one| &one.groups);
            let is_bound = |group: &&SubjectName| {
                self.bindings_of(group.as_str())
                    .iter()
                    .any(|one| (one.role, &one.names) == (*role, names))
            };
            let cure = groups.find(is_bound).map_or_else(
                || ". See: coffer access ls".to_owned(),
                |group| format!(", but the group {group} has. To take {subject} out of it: coffer access group rm {group} {subject}"),
            );
            return Err(RefusalKind::NotFound
                .because(format!("{subject} has no binding as {role} over '{names}'{cure}")));
        }
        self.retain_bindings(subject, |one| !one.is(binding));
        Ok(())
    }

    fn change_identity(
        &mut self,
        change: &IdentityChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let IdentityChange {
            name,
            id,
            invite,
            grant,
            is_suspended,
            until,
            add_login,
            remove_login,
        } = change;
        let mut identity = match self.identity(name.as_str()) {
            Some(known) => Identity::clone(known),
            None if self.has_subject(name) => return Err(is_not(name, "an identity")),
            None if invite.is_none() && add_login.is_none() => {
                return Err(AccessRefusal::no_subject(name));
            }
            None => {
                AccessRefusal::require_room(self.identities().len(), IDENTITIES_MAX, "identities")?;
                Identity::new(*id, name.clone())
            }
        };
        identity.until = until.unwrap_or(identity.until);
        identity.is_suspended = is_suspended.unwrap_or(identity.is_suspended);
        if identity.is_suspended {
            (identity.sessions, identity.invitation) = (Vec::new(), None);
        }
        if let Some(login) = remove_login {
            if !identity.logins.remove(login) {
                let text = format!("{name} has no such login. See: coffer access inspect {name}");
                return Err(RefusalKind::NotFound.because(text));
            }
            identity.sessions.retain(|session| Login::SshKey(session.by) != *login);
        }
        if let Some(login) = add_login {
            self.add_login(&mut identity, *login)?;
        }
        if let Some(code) = invite {
            if !identity.is_active(now) {
                return Err(AccessRefusal { kind: RefusalKind::Invalid, ..identity.inactive() });
            }
            identity.invitation = Some(Invitation { code: *code, until: now.plus(INVITATION_NS) });
        }
        self.put_identity(identity);
        grant.as_ref().map_or(Ok(()), |binding| self.grant(binding, now))
    }

    fn add_login(&self, identity: &mut Identity, login: Login) -> Result<(), AccessRefusal> {
        match self.owner(&Credential::Login(login)) {
            Some(owner) if owner.name == identity.name => Ok(()),
            Some(_) => Err(RefusalKind::Invalid.because(format!(
                "{login} is the login of another identity already: use another key or user"
            ))),
            None => {
                let count = identity.logins.len();
                AccessRefusal::require_room(count, IDENTITY_LOGINS_MAX, "logins of one identity")?;
                identity.logins.insert(login);
                Ok(())
            }
        }
    }

    fn change_group(
        &mut self,
        name: &SubjectName,
        add: &[SubjectName],
        remove: &[SubjectName],
    ) -> Result<(), AccessRefusal> {
        if !self.has_group(name) {
            if self.has_subject(name) || add.is_empty() {
                return Err(is_not(name, "a group whose members can be changed"));
            }
            AccessRefusal::require_room(self.groups().len(), GROUPS_MAX, "groups")?;
            self.put_group(name.clone());
        }
        for member in remove {
            let mut identity = self.member(member)?;
            if !identity.groups.remove(name) {
                return Err(is_not(member, &format!("in the group {name}")));
            }
            self.put_identity(identity);
        }
        for member in add {
            let mut identity = self.member(member)?;
            let others = identity.groups.iter().filter(|group| *group != name).count();
            AccessRefusal::require_room(others, IDENTITY_GROUPS_MAX, "groups of one identity")?;
            identity.groups.insert(name.clone());
            self.put_identity(identity);
        }
        Ok(())
    }

    /// Groups hold identities, and no groups.
    fn member(&self, name: &SubjectName) -> Result<Identity, AccessRefusal> {
        match self.identity(name.as_str()) {
            Some(identity) => Ok(Identity::clone(identity)),
            None if self.has_subject(name) => Err(is_not(name, "an identity")),
            None => Err(AccessRefusal::no_subject(name)),
        }
    }

    fn remove(&mut self, name: &SubjectName) -> Result<(), AccessRefusal> {
        if name.is_built_in() {
            return Err(RefusalKind::Invalid.because(format!(
                "{name} is built in. Take its rights away instead: coffer access revoke {name} ROLE NAMES"
            )));
        }
        if !self.has_subject(name) {
            return Err(
                RefusalKind::NotFound.because(format!("there is no identity or group {name}"))
            );
        }
        self.retain_bindings(name, |_| false);
        self.remove_identity(name);
        self.remove_group(name);
        self.change_identities(
            |one| one.groups.contains(name),
            |one| one.groups.retain(|group| group != name),
        );
        Ok(())
    }

    /// Whom an SSH key logs in as: the one who was invited with the code, or else the one whose key it is.
    pub fn who_logs_in(
        &self,
        by: Fingerprint,
        code: Option<CodeDigest>,
        now: Timestamp,
    ) -> Result<&Identity, AccessRefusal> {
        let invited = code.and_then(|code| self.owner(&Credential::Invitation(code)));
        let invited = invited.filter(|one| one.invitation.is_some_and(|open| now < open.until));
        match (invited.or_else(|| self.owner(&Credential::Login(Login::SshKey(by)))), code) {
            (Some(identity), _) if identity.is_active(now) => Ok(identity),
            (Some(identity), _) => Err(identity.inactive()),
            (None, Some(_)) => Err(RefusalKind::Denied.because(
                "this invitation was used, has ended, or never existed. Ask for a new one: coffer access invite NAME",
            )),
            (None, None) => Err(RefusalKind::Denied.because(format!(
                "the SSH key {by} is not known here. Choose another with --key, or ask for an invitation: coffer access invite NAME"
            ))),
        }
    }

    fn log_in(
        &mut self,
        key: KeyDigest,
        by: Fingerprint,
        code: Option<CodeDigest>,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        // The key of one that has ended is known for as long as its login could be sent again.
        let is_kept = |session: &Session| now < session.until.plus(CHALLENGE_SECS * 1_000_000_000);
        if self.session_count() >= SESSIONS_MAX {
            self.change_identities(
                |one| !one.sessions.iter().all(is_kept),
                |one| one.sessions.retain(is_kept),
            );
        }
        let mut identity = self.who_logs_in(by, code, now)?.clone();
        if self.owner(&Credential::Session(key)).is_some() {
            return Err(
                RefusalKind::Invalid.because("this key was a session already: make a new one")
            );
        }
        self.add_login(&mut identity, Login::SshKey(by))?;
        identity.invitation = identity.invitation.filter(|open| Some(open.code) != code);
        identity.sessions.retain(is_kept);
        if identity.sessions.len() >= IDENTITY_SESSIONS_MAX {
            identity.sessions.sort_by_key(|session| session.until);
            identity.sessions.remove(0);
        } else {
            AccessRefusal::require_room(self.session_count(), SESSIONS_MAX, "sessions")?;
        }
        let until = now.plus(SESSION_NS).min(identity.until);
        identity.sessions.push(Session { key, by, until });
        self.put_identity(identity);
        Ok(())
    }

    fn log_out(&mut self, key: &KeyDigest, now: Timestamp) {
        let Some(identity) = self.owner(&Credential::Session(*key)) else { return };
        let mut identity = Identity::clone(identity);
        for session in identity.sessions.iter_mut().filter(|session| session.key == *key) {
            session.until = session.until.min(now);
        }
        self.put_identity(identity);
    }

    /// Ends every session and every invitation.
    pub(crate) fn log_all_out(&mut self) {
        self.change_identities(|_| true, |one| (one.sessions, one.invitation) = (Vec::new(), None));
    }
}

fn is_not(name: &SubjectName, what: &str) -> AccessRefusal {
    RefusalKind::Invalid.because(format!("{name} is not {what}"))
}

/// As the audit keeps it.
impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Grant(binding) => write!(out, "grant {binding}"),
            Self::Revoke(Binding { subject, role, names, .. }) => {
                write!(out, "revoke {subject} {role} {names}")
            }
            Self::Identity(change) => change.fmt(out),
            Self::Group { name, add, remove } => {
                write!(out, "group {name}")?;
                add.iter().try_for_each(|member| write!(out, " +{member}"))?;
                remove.iter().try_for_each(|member| write!(out, " -{member}"))
            }
            Self::Remove(name) => write!(out, "remove {name}"),
            Self::Login { code: Some(_), .. } => out.write_str("login by invitation"),
            Self::Login { code: None, .. } => out.write_str("login"),
            Self::Logout(_) => out.write_str("logout"),
        }
    }
}

impl fmt::Display for IdentityChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, id: _, invite, grant, is_suspended, until, add_login, remove_login } =
            self;
        let parts = [
            invite.map(|_| format!("invite {name}")),
            grant.as_ref().map(|binding| format!("grant {binding}")),
            is_suspended.map(|is| format!("{} {name}", if is { "suspend" } else { "resume" })),
            until.map(|until| match until {
                super::identity::FOREVER => format!("{name} has no end"),
                until => format!("{name} ends at {}", until.to_second()),
            }),
            add_login.map(|login| format!("{name} logs in by {login}")),
            remove_login.map(|login| format!("{name} no longer logs in by {login}")),
        ];
        out.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
