//! The one decision: may this caller do this verb on this name, now? Rights only add up, so order means nothing.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use coffer_pki::public::KeyDigest;

use super::identity::{Binding, FOREVER, Identity, Login, Session, Voucher};
use super::names::{Names, SOCKET_GROUP, SubjectName, TLS_CA_GROUP};
use super::policy::{Credential, Policy};
use super::refusal::{AccessRefusal, RefusalKind};
use super::role::{Kind, Role, Verb};
use crate::id::ObjectId;
#[cfg(debug_assertions)]
use crate::planted::{self, Bug};
use crate::time::Timestamp;

/// One right that something needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    pub verb: Verb,
    pub kind: Kind,
    /// One name, or names as a binding has them: then the right is needed for all of these.
    pub name: Arc<str>,
    /// The right has to last so long: nobody gives anything for longer than they have it.
    pub until: Timestamp,
    /// Set if the caller said an ID, and may not know the name.
    pub id: Option<ObjectId>,
    /// What the caller is told that it may not do, where the right itself would puzzle, or would name something hidden.
    pub why: Option<&'static str>,
}

impl Need {
    /// A right that is needed now.
    pub fn new(verb: Verb, kind: impl Into<Kind>, name: impl Into<Arc<str>>) -> Self {
        Self {
            verb,
            kind: kind.into(),
            name: name.into(),
            until: Timestamp::default(),
            id: None,
            why: None,
        }
    }

    /// A right over all names, or on a kind that has none.
    pub fn of_all(verb: Verb, kind: Kind) -> Self {
        Self::new(verb, kind, "*")
    }

    /// The same, with other words for its refusal.
    #[must_use]
    pub fn to(self, why: &'static str) -> Self {
        Self { why: Some(why), ..self }
    }

    /// What it takes to give a binding. Only an admin has it, and an admin has all that any role has over the same names.
    pub fn to_grant(binding: &Binding) -> Self {
        #[cfg(debug_assertions)]
        if planted::on(Bug::GrantOutlivesGranter) {
            return Self::new(Verb::Write, Kind::Access, binding.names.as_str());
        }
        Self {
            until: binding.until,
            ..Self::new(Verb::Write, Kind::Access, binding.names.as_str())
        }
    }
}

/// As it is typed behind `coffer can-i`.
impl fmt::Display for Need {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { verb, kind, name, .. } = self;
        match (kind.has_names(), name.ends_with('*')) {
            (false, _) => write!(out, "{verb} {kind}"),
            (true, false) => write!(out, "{verb} {kind}/{name}"),
            (true, true) => write!(out, "{verb} '{kind}/{name}'"),
        }
    }
}

impl Binding {
    /// Whether it gives a verb on a name, while it lasts.
    pub fn allows(&self, verb: Verb, kind: Kind, name: &str) -> bool {
        let fits = || {
            if kind.has_names() {
                self.names.covers(name)
            } else {
                verb == Verb::See || self.names.is_all()
            }
        };
        fits() && self.role.has(verb, kind)
    }
}

/// What one caller may do at one moment.
#[derive(Clone, Debug, Default)]
pub struct Rights {
    is_root: bool,
    built_in: Option<&'static str>,
    identity: Option<Arc<Identity>>,
    session: Option<Session>,
    /// Its own and its groups'. None if it is suspended or its login has ended.
    bindings: Vec<Arc<[Binding]>>,
    now: Timestamp,
}

impl Policy {
    /// Of a user whom a manager's socket let in. A suspended identity loses the rights of the socket's group, too.
    pub fn rights_of_user(&self, user: Option<Login>, now: Timestamp) -> Rights {
        let identity = user.and_then(|user| self.owner(&Credential::Login(user)));
        self.gathered(Rights {
            built_in: Some(SOCKET_GROUP),
            identity: identity.cloned(),
            ..Rights::at(now)
        })
    }

    /// Of a client with a certificate of `--tls-ca`.
    pub fn rights_of_tls_ca(&self, now: Timestamp) -> Rights {
        self.gathered(Rights { built_in: Some(TLS_CA_GROUP), ..Rights::at(now) })
    }

    /// Of whoever proved a key on another machine.
    pub fn rights_of_key(&self, key: &KeyDigest, now: Timestamp) -> Rights {
        let found = self.session(key).map(|(identity, one)| (Arc::clone(identity), one.clone()));
        let (identity, session) = found.unzip();
        self.gathered(Rights { identity, session, ..Rights::at(now) })
    }

    /// Of an identity however it logs in, or of a member of a group.
    pub fn rights_of_subject(&self, name: &SubjectName, now: Timestamp) -> Rights {
        let Some(identity) = self.identity(name.as_str()) else {
            return Rights {
                bindings: Vec::from_iter(self.shared_bindings_of(name.as_str())),
                ..Rights::at(now)
            };
        };
        self.gathered(Rights { identity: Some(Arc::clone(identity)), ..Rights::at(now) })
    }

    fn gathered(&self, rights: Rights) -> Rights {
        if rights.require_login().is_err() {
            return rights;
        }
        let bindings = rights.subjects().filter_map(|name| self.shared_bindings_of(name)).collect();
        Rights { bindings, ..rights }
    }
}

impl Rights {
    /// Everything, by no binding. The default is nothing.
    pub fn root() -> Self {
        Self { is_root: true, ..Self::default() }
    }

    fn at(now: Timestamp) -> Self {
        Self { now, ..Self::default() }
    }

    /// Whether these are root's.
    pub fn is_root(&self) -> bool {
        self.is_root
    }

    /// Who the caller is, if that is known.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_deref()
    }

    /// The session that the caller came by.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// The caller's own name first, then those of its groups.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        let own = self.identity.iter().flat_map(|one| [&one.name].into_iter().chain(&one.groups));
        let told = self.session.iter().flat_map(|session| &session.groups);
        own.chain(told).map(SubjectName::as_str).chain(self.built_in)
    }

    /// The bindings that hold now.
    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.bindings.iter().flat_map(|some| some.iter()).filter(|one| self.now < one.until)
    }

    /// A binding that meets a need. Root needs none.
    pub fn binding_for(&self, need: &Need) -> Option<&Binding> {
        let own_end = self.identity.as_ref().map_or(FOREVER, |identity| identity.until);
        let mut lasting = self.bindings().filter(|one| one.until.min(own_end) >= need.until);
        lasting.find(|one| one.allows(need.verb, need.kind, &need.name))
    }

    /// Whether the caller may do a verb on a name.
    pub fn may(&self, verb: Verb, kind: impl Into<Kind>, name: &str) -> bool {
        let kind = kind.into();
        self.is_root || self.bindings().any(|one| one.allows(verb, kind, name))
    }

    /// A binding by which the caller may do a verb on any name at all.
    pub fn binding_for_some(&self, verb: Verb, kind: Kind) -> Option<&Binding> {
        self.bindings().find(|one| one.allows(verb, kind, one.names.as_str()))
    }

    /// The names of a kind that the caller may see: in order, and none of them twice.
    pub fn visible(&self, kind: Kind) -> Vec<Names> {
        if self.is_root {
            return vec![Names::all()];
        }
        let seeing = self.bindings().filter(|one| one.role.has(Verb::See, kind));
        Names::widest(seeing.map(|one| one.names.clone()))
    }

    /// Refuses a key that is no session, and an identity that is suspended or has ended.
    pub fn require_login(&self) -> Result<(), AccessRefusal> {
        let again =
            |text: &str| RefusalKind::Unauthenticated.because(format!("{text}: coffer login"));
        match (&self.identity, &self.session) {
            _ if self.is_root => Ok(()),
            (None, _) if self.built_in.is_none() => {
                Err(again("you are not logged in, or your login was ended"))
            }
            (Some(identity), _) if !identity.is_active(self.now) => Err(identity.inactive()),
            (_, Some(session)) if session.until <= self.now => {
                Err(again(&format!("your login ended at {}", session.until.to_second())))
            }
            _ => Ok(()),
        }
    }

    /// The same, and a session whose token may not be used from this address.
    pub fn require_login_from(&self, address: IpAddr) -> Result<(), AccessRefusal> {
        self.require_login()?;
        let Some(Voucher::Token(digest)) = self.session().map(|one| &one.by) else { return Ok(()) };
        if self.identity().and_then(|one| one.token(*digest)).is_some_and(|it| it.allows(address)) {
            return Ok(());
        }
        Err(RefusalKind::Denied.because(format!("this login may not be used from {address}")))
    }

    /// Refuses unless a need is met. It says which right is missing, and nothing of what exists.
    pub fn require(&self, need: &Need) -> Result<(), AccessRefusal> {
        if self.is_root || self.binding_for(need).is_some() {
            return Ok(());
        }
        self.require_login()?;
        let (Need { verb, kind, name, id, why, .. }, caller) = (need, self.caller());
        if let Some(why) = why {
            return Err(RefusalKind::Denied.because(format!("{caller} may not {why}")));
        }
        if let Some(id) = id.filter(|_| !self.may(Verb::See, *kind, name)) {
            return Err(self.not_found(*kind, id.as_str()));
        }
        Err(RefusalKind::Denied.because(if self.may(*verb, *kind, name) {
            let end = self.end_of(need).to_second();
            format!(
                "{caller} may {need} only until {end}, and cannot give anything that lasts longer"
            )
        } else if (*kind, &**name) == (Kind::Access, "*") && self.binding_for_some(*verb, *kind).is_some() {
            format!(
                "{caller} may {verb} access within some names only. People, groups and bindings over '*' are for root and for admins over '*': ask one of them"
            )
        } else {
            let names = if kind.has_names() { name } else { "*" };
            let asking = self.how_to_ask(*verb, *kind, names);
            format!("{caller} may not {need}. To see who can help: coffer can-i {need} --explain{asking}")
        }))
    }

    /// Refuses a caller who has a verb on no name at all.
    pub fn require_some(&self, verb: Verb, kind: Kind) -> Result<(), AccessRefusal> {
        if self.is_root || self.binding_for_some(verb, kind).is_some() {
            return Ok(());
        }
        if !kind.has_names() {
            return self.require(&Need::of_all(verb, kind));
        }
        self.require_login()?;
        let caller = self.caller();
        Err(RefusalKind::Denied.because(match (verb, kind) {
            (Verb::See, Kind::Access) => format!("{caller} may not see people and their rights. For your own: coffer whoami"),
            (_, Kind::Access) => format!("{caller} may not change rights. Ask root, or an admin"),
            _ => format!(
                "{caller} may not {verb} any {kind}. To see who can help, put its name into: coffer can-i {verb} {kind}/NAME --explain{}",
                self.how_to_ask(verb, kind, "NAME")
            ),
        }))
    }

    /// The one answer for what is not there and what is hidden.
    pub fn not_found(&self, kind: Kind, reference: &str) -> AccessRefusal {
        let caller = self.caller();
        RefusalKind::NotFound.because(format!("{kind} {reference} not found, or not for {caller}"))
    }

    /// Only an identity can ask.
    fn how_to_ask(&self, verb: Verb, kind: Kind, names: &str) -> String {
        let role = Role::with(verb, kind).next().filter(|_| self.identity.is_some());
        role.map_or_else(String::new, |role| {
            format!(
                ". To ask for it: coffer access request {role} '{names}' --for 1h --reason TEXT"
            )
        })
    }

    fn end_of(&self, need: &Need) -> Timestamp {
        let allowing = self.bindings().filter(|one| one.allows(need.verb, need.kind, &need.name));
        let end = allowing.map(|one| one.until).max().unwrap_or(self.now);
        self.identity.as_ref().map_or(end, |identity| identity.until.min(end))
    }

    fn caller(&self) -> String {
        match (&self.identity, self.built_in) {
            (Some(identity), _) => identity.name.to_string(),
            (None, Some(group)) => format!("the group {group}"),
            (None, None) => "this caller".to_owned(),
        }
    }
}

impl Identity {
    /// What it is told while it is not active.
    pub(super) fn inactive(&self) -> AccessRefusal {
        let name = &self.name;
        RefusalKind::Denied.because(if self.is_suspended {
            format!("{name} is suspended. An admin can undo that: coffer access resume {name}")
        } else {
            format!("the access of {name} ended at {}", self.until.to_second())
        })
    }
}
