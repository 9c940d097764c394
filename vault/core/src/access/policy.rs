//! A cluster's identities, groups and bindings. The `policy_change` module modifies them, and
//! `permissions` makes access decisions from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use coffer_pki::public::KeyDigest;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use super::identity::{Binding, CodeDigest, FOREVER, Identity, Login, Session};
use super::issuer::Issuer;
use super::jwt_login::JwtLogin;
use super::names::{IdentityName, IssuerName, Names};
use super::program_sessions::ProgramSessions;
use super::refusal::AccessRefusal;
use super::request::AccessRequest;
use super::role::Role;
use super::token::TokenDigest;
use super::{Author, Delegation, FormerLogin};
use crate::id::ObjectId;
use crate::state::ExpiryMap;
use crate::time::Timestamp;

/// A credential that authenticates a caller as an identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credential {
    Login(Login),
    Session(KeyDigest),
    Invitation(CodeDigest),
    Token(TokenDigest),
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Login(login) => write!(f, "login {login}"),
            Self::Session(_) => f.write_str("session"),
            Self::Invitation(_) => f.write_str("invitation"),
            Self::Token(digest) => write!(f, "token {digest}"),
        }
    }
}

/// The access policy: all identities, groups and their bindings. Clones share their structure, so
/// cloning is cheap.
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    identities: OrdMap<IdentityName, Arc<Identity>>,
    /// The user-created groups. The built-in groups are not stored.
    groups: OrdSet<IdentityName>,
    /// The bindings of each identity and group. Invariant: no list is empty, and each name exists.
    bindings: OrdMap<IdentityName, Arc<[Binding]>>,
    /// Maps each credential to its owner. Invariant: contains exactly the credentials in
    /// `identities`.
    credentials: OrdMap<Credential, Arc<Identity>>,
    /// The access requests, some of which may have expired.
    pub(super) requests: OrdMap<ObjectId, AccessRequest>,
    pub(super) index: u64,
    binding_count: usize,
    session_count: usize,
    /// The trusted JWT issuers. Invariant: includes the issuer of every JWT login.
    pub(super) issuers: OrdMap<IssuerName, Arc<Issuer>>,
    /// The sessions of programs, and all child sessions. Invariant: each session was created with a
    /// login or token that its identity still has.
    pub(super) programs: ProgramSessions,
    /// Whether the cluster is on hold, so that what has expired is dropped only at a limit.
    pub(crate) is_on_hold: bool,
    /// The authors of each identity's bindings, groups and credentials. Root is not recorded.
    pub(super) authors: OrdMap<IdentityName, Arc<BTreeMap<Delegation, Author>>>,
    pub(super) pinned_teams: OrdSet<Names>,
    pub(super) former_logins: OrdMap<Login, FormerLogin>,
}

/// Returns the policy of a new cluster, in which the socket group is a viewer. `--tls-ca` clients
/// start with no permissions.
impl Default for Policy {
    fn default() -> Self {
        let identity =
            IdentityName::parse(super::SOCKET_GROUP).expect("the built-in group name is valid");
        let role = Role::Viewer;

        let mut policy = Self::empty();
        policy.put_binding(Binding { identity, role, names: Names::all(), until: FOREVER });
        policy
    }
}

impl Policy {
    /// Creates a policy with no identities or bindings.
    pub fn empty() -> Self {
        Self {
            identities: OrdMap::new(),
            groups: OrdSet::new(),
            bindings: OrdMap::new(),
            credentials: OrdMap::new(),
            requests: OrdMap::new(),
            index: 0,
            binding_count: 0,
            session_count: 0,
            issuers: OrdMap::new(),
            programs: ProgramSessions::default(),
            is_on_hold: false,
            authors: OrdMap::new(),
            pinned_teams: OrdSet::new(),
            former_logins: OrdMap::new(),
        }
    }

    /// Looks up an identity by name.
    pub fn identity(&self, name: &str) -> Option<&Arc<Identity>> {
        self.identities.get(name)
    }

    /// Returns the identity that owns a credential, even if the credential has expired.
    pub fn owner(&self, credential: &Credential) -> Option<&Arc<Identity>> {
        self.credentials.get(credential)
    }

    /// Returns the identity and session for a key, even if the session has expired.
    pub fn session(&self, key: &KeyDigest) -> Option<(&Arc<Identity>, &Session)> {
        if let Some((name, session)) = self.programs.find(key) {
            return Some((self.identities.get(name)?, session));
        }
        let identity = self.owner(&Credential::Session(*key))?;
        Some((identity, identity.session(key)?))
    }

    /// Returns whether a key belongs to a program's session.
    pub fn is_program(&self, key: &KeyDigest) -> bool {
        self.programs.find(key).is_some()
    }

    /// Returns the number of unexpired sessions that an identity has.
    pub fn sessions_of(&self, identity: &Identity, now: Timestamp) -> usize {
        let personal = identity.sessions.iter().filter(|session| now < session.until).count();
        let programs =
            self.programs.keys_of(&identity.name).filter_map(|key| self.authenticate(key));
        personal.saturating_add(programs.filter(|(_, session)| now < session.until).count())
    }

    /// Returns all program sessions, each with its identity.
    pub fn program_sessions(&self) -> impl Iterator<Item = (&Arc<Identity>, &Session)> {
        self.programs
            .all()
            .filter_map(|(name, session)| Some((self.identities.get(name)?, session)))
    }

    /// Adds a program session.
    pub fn put_program_session(&mut self, identity: IdentityName, session: Session) {
        self.programs.insert(identity, session);
    }

    /// Returns an issuer's logins in order, each with the identity that owns it. It starts with
    /// those whose first claim has this name and value.
    pub(super) fn logins_from<'a>(
        &'a self,
        issuer: &'a IssuerName,
        name: &str,
        value: &str,
    ) -> impl Iterator<Item = (&'a JwtLogin, &'a IdentityName)> + use<'a> {
        let lower_bound = Credential::Login(Login::Jwt(JwtLogin::lower_bound(issuer, name, value)));
        self.credentials.range(lower_bound..).map_while(move |(credential, identity)| {
            let Credential::Login(Login::Jwt(login)) = credential else { return None };
            (login.issuer() == issuer).then_some((login, &identity.name))
        })
    }

    /// Looks up an issuer by name.
    pub fn issuer(&self, name: &IssuerName) -> Option<&Arc<Issuer>> {
        self.issuers.get(name)
    }

    /// Returns all issuers, ordered by name.
    pub fn issuers(&self) -> impl ExactSizeIterator<Item = &Arc<Issuer>> {
        self.issuers.values()
    }

    /// Adds an issuer, or replaces the one with the same name.
    pub fn put_issuer(&mut self, issuer: Arc<Issuer>) {
        self.issuers.insert(issuer.name.clone(), issuer);
    }

    /// Returns the OIDC provider groups that have bindings, ordered by name. Their members are not
    /// stored in the policy.
    pub fn provider_groups(&self) -> impl Iterator<Item = &IdentityName> {
        self.bindings.keys().filter(|name| name.issuer().is_some())
    }

    /// Returns those of an issuer's groups that have bindings.
    pub(super) fn groups_of_issuer(
        &self,
        issuer: &IssuerName,
    ) -> impl Iterator<Item = &IdentityName> {
        self.provider_groups().filter(move |group| group.issuer() == Some(issuer.as_str()))
    }

    /// Returns all identities, ordered by name.
    pub fn identities(&self) -> impl ExactSizeIterator<Item = &Arc<Identity>> {
        self.identities.values()
    }

    /// Returns the user-created groups, ordered by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = &IdentityName> {
        self.groups.iter()
    }

    /// Returns whether a user-created group has this name.
    pub fn has_group(&self, name: &IdentityName) -> bool {
        self.groups.contains(name)
    }

    /// Returns whether an identity or a group has this name.
    pub fn has_name(&self, name: &IdentityName) -> bool {
        if let Some(issuer) = name.issuer() {
            return IssuerName::parse(issuer).is_ok_and(|issuer| self.is_for_people(&issuer));
        }
        name.is_built_in() || self.has_group(name) || self.identities.contains_key(name)
    }

    /// Returns whether a new identity or group could take this name. It cannot take one that has
    /// the form of an OIDC provider's group.
    pub(super) fn is_free_name(&self, name: &IdentityName) -> bool {
        !self.has_name(name) && name.issuer().is_none()
    }

    /// Returns `name` if an identity or a group has it, and an error otherwise.
    pub fn require_name<'a>(
        &self,
        name: &'a IdentityName,
    ) -> Result<&'a IdentityName, AccessRefusal> {
        if self.has_name(name) { Ok(name) } else { Err(AccessRefusal::unknown_name(name)) }
    }

    /// Returns the identity and group names that sort after `after`, in order.
    pub fn names_after(&self, after: &str) -> Vec<IdentityName> {
        let range = (Excluded(after), Unbounded);
        let identities = self.identities.range::<_, str>(range).map(|(name, _)| name);
        let mut names: Vec<_> =
            identities.chain(self.groups.range::<_, str>(range)).cloned().collect();
        names.extend(IdentityName::built_in().into_iter().filter(|name| name.as_str() > after));
        names.extend(self.provider_groups().filter(|name| name.as_str() > after).cloned());
        names.sort();
        names
    }

    /// Returns the identities that this name's bindings apply to.
    pub fn members<'a>(
        &'a self,
        name: &'a IdentityName,
    ) -> impl Iterator<Item = &'a Arc<Identity>> {
        self.identities()
            .filter(move |identity| identity.name == *name || identity.groups.contains(name))
    }

    /// Returns all bindings, including expired ones, ordered by identity.
    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.bindings.values().flat_map(|bindings| bindings.iter())
    }

    /// Returns an identity's direct bindings, excluding those of its groups.
    pub fn bindings_of(&self, identity: &str) -> &[Binding] {
        self.bindings.get(identity).map_or(&[], |bindings| bindings)
    }

    pub(super) fn shared_bindings_of(&self, identity: &str) -> Option<Arc<[Binding]>> {
        self.bindings.get(identity).cloned()
    }

    pub(super) fn binding_count(&self) -> usize {
        self.binding_count
    }

    pub(super) fn session_count(&self) -> usize {
        self.session_count
    }

    /// Adds a binding, or replaces one that differs only in its expiry.
    pub fn put_binding(&mut self, binding: Binding) {
        let identity = binding.identity.clone();
        let others = self
            .bindings_of(identity.as_str())
            .iter()
            .filter(|other| !other.eq_ignoring_expiry(&binding));
        let mut bindings: Vec<_> = others.cloned().collect();
        bindings.push(binding);
        self.set_bindings(&identity, bindings);
    }

    pub(crate) fn retain_bindings(
        &mut self,
        identity: &IdentityName,
        keep: impl Fn(&Binding) -> bool,
    ) {
        let retained =
            self.bindings_of(identity.as_str()).iter().filter(|binding| keep(binding)).cloned();
        self.set_bindings(identity, retained.collect());
    }

    fn set_bindings(&mut self, identity: &IdentityName, bindings: Vec<Binding>) {
        let old_count = self.bindings.remove(identity).map_or(0, |old| old.len());
        self.binding_count =
            self.binding_count.saturating_sub(old_count).saturating_add(bindings.len());
        if !bindings.is_empty() {
            self.bindings.insert(identity.clone(), bindings.into());
        }
    }

    /// Adds a group.
    pub fn put_group(&mut self, name: IdentityName) {
        self.groups.insert(name);
    }

    pub(super) fn remove_group(&mut self, name: &IdentityName) {
        self.groups.remove(name);
    }

    /// Adds an identity, or replaces the one with the same name.
    pub fn put_identity(&mut self, identity: Identity) {
        self.remove_identity(&identity.name);
        let identity = Arc::new(identity);
        self.credentials.extend(
            credentials_of(&identity).map(|credential| (credential, Arc::clone(&identity))),
        );
        self.session_count = self.session_count.saturating_add(identity.sessions.len());
        self.identities.insert(identity.name.clone(), identity);
    }

    pub(super) fn remove_identity(&mut self, name: &IdentityName) {
        let Some(identity) = self.identities.remove(name) else { return };
        for credential in credentials_of(&identity) {
            self.credentials.remove(&credential);
        }
        self.session_count = self.session_count.saturating_sub(identity.sessions.len());
    }

    /// Returns the time by which something must have expired to be dropped from a list that has
    /// `count` of at most `max` items.
    pub(super) fn expiry_cutoff(&self, now: Timestamp, count: usize, max: usize) -> Timestamp {
        if self.is_on_hold && count < max { Timestamp::default() } else { now }
    }

    /// Passes the expiry of each credential, binding and request through `map`, which must not
    /// return a later time.
    pub(crate) fn map_expiries(&mut self, map: &mut ExpiryMap<'_>) {
        // Iterate over a clone, which is cheap, so that the policy can change meanwhile.
        let before = self.clone();

        for identity in before.identities() {
            let mut changed = Identity::clone(identity);
            let name = &identity.name;
            changed.until = map(changed.until, format_args!("identity {name}"));
            for token in &mut changed.tokens {
                token.until = map(token.until, format_args!("token {} of {name}", token.digest));
            }
            for session in &mut changed.sessions {
                session.until = map(session.until, format_args!("{name}'s {session}"));
            }
            if let Some(invitation) = &mut changed.invitation {
                invitation.until = map(invitation.until, format_args!("invitation for {name}"));
            }
            if changed != **identity {
                self.put_identity(changed);
            }
        }

        for (name, session) in before.programs.all() {
            let until = map(session.until, format_args!("{name}'s {session}"));
            if until != session.until {
                self.programs.insert(name.clone(), session.with_earlier_expiry(until));
            }
        }

        for binding in before.bindings() {
            let Binding { identity, role, names, .. } = binding;
            let until = map(binding.until, format_args!("{identity} as {role} over '{names}'"));
            if until != binding.until {
                self.put_binding(Binding { until, ..binding.clone() });
            }
        }

        for request in before.requests() {
            let until = map(request.until, format_args!("access request {}", request.id));
            self.put_request(AccessRequest { until, ..request.clone() });
        }
    }

    /// Returns the identities and groups that differ from those in `before`. This is cheap for a
    /// recent clone.
    pub(crate) fn changed_names(&self, before: &Self) -> BTreeSet<IdentityName> {
        changed_keys(&before.identities, &self.identities)
            .chain(changed_keys(&before.bindings, &self.bindings))
            .chain(changed_keys(&before.authors, &self.authors))
            .collect()
    }

    /// Applies `change` to each identity that matches the predicate.
    pub(super) fn change_identities(
        &mut self,
        predicate: impl Fn(&Identity) -> bool,
        change: impl Fn(&mut Identity),
    ) {
        let matching = self
            .identities()
            .filter(|identity| predicate(identity))
            .map(|identity| Identity::clone(identity));
        for mut identity in matching.collect::<Vec<_>>() {
            change(&mut identity);
            self.put_identity(identity);
        }
    }
}

fn changed_keys<V: PartialEq>(
    before: &OrdMap<IdentityName, V>,
    after: &OrdMap<IdentityName, V>,
) -> impl Iterator<Item = IdentityName> {
    before.diff(after).map(|change| match change {
        DiffItem::Add(name, _)
        | DiffItem::Remove(name, _)
        | DiffItem::Update { new: (name, _), .. } => name.clone(),
    })
}

fn credentials_of(identity: &Identity) -> impl Iterator<Item = Credential> {
    let logins = identity.logins.iter().cloned().map(Credential::Login);
    let tokens = identity.tokens.iter().map(|token| Credential::Token(token.digest));
    let sessions = identity.sessions.iter().map(|session| Credential::Session(session.key));
    logins
        .chain(tokens)
        .chain(sessions)
        .chain(identity.invitation.map(|invitation| Credential::Invitation(invitation.code)))
}
