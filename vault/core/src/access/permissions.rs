//! Decides whether a caller may currently perform an action (a `Verb`) on a named object. Every
//! access check goes through here. Permissions are purely additive, so the order of bindings does
//! not matter.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use coffer_pki::public::KeyDigest;

use super::identity::{Binding, FOREVER, Identity, Login, Session, SessionOrigin};
use super::names::{IdentityName, Names, SOCKET_GROUP, TLS_CA_GROUP};
use super::policy::{Credential, Policy};
use super::refusal::{AccessRefusal, RefusalKind, denied};
use super::role::{Kind, Role, Verb};
use crate::id::ObjectId;
#[cfg(any(test, feature = "planted"))]
use crate::planted::{self, Bug};
use crate::time::Timestamp;

/// A permission that an operation requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredPermission {
    pub verb: Verb,
    pub kind: Kind,
    /// Whether a message should speak of a volume, which the permissions on services cover.
    pub is_volume: bool,
    /// A name or a name pattern. For a pattern, the permission is required on every matching name.
    pub name: Arc<str>,
    /// The time until which the caller must hold the permission. Callers cannot grant access that
    /// outlasts their own.
    pub until: Timestamp,
    /// The object's ID, if the caller referred to the object by ID and so might not know its name.
    pub id: Option<ObjectId>,
    /// A description of the action for the error message. It is used when naming the missing
    /// permission would be confusing or would reveal an object that the caller may not see.
    pub action: Option<&'static str>,
}

impl RequiredPermission {
    /// Creates a requirement for a permission that the caller only needs to have at this moment.
    pub fn new(verb: Verb, kind: impl Into<Kind>, name: impl Into<Arc<str>>) -> Self {
        Self {
            verb,
            kind: kind.into(),
            is_volume: false,
            name: name.into(),
            until: Timestamp::default(),
            id: None,
            action: None,
        }
    }

    /// Creates a requirement that covers all names, or that applies to a kind of object without
    /// names, such as the cluster.
    pub fn on_all(verb: Verb, kind: Kind) -> Self {
        Self::new(verb, kind, "*")
    }

    /// Sets the description of the action to use in the error message.
    #[must_use]
    pub fn with_action(self, action: &'static str) -> Self {
        Self { action: Some(action), ..self }
    }

    /// Requires the caller to keep the permission until the given time.
    pub(super) fn lasting_until(self, until: Timestamp) -> Self {
        Self { until, ..self }
    }

    /// Returns the permission required to grant a binding. Only admins have this right. No further
    /// check is needed, because the admin role includes the permissions of every other role.
    pub fn to_grant(binding: &Binding) -> Self {
        #[cfg(any(test, feature = "planted"))]
        if planted::on(Bug::GrantOutlivesGranter) {
            return Self::new(Verb::Write, Kind::Access, binding.names.as_str());
        }
        Self::new(Verb::Write, Kind::Access, binding.names.as_str()).lasting_until(binding.until)
    }
}

/// Formats the permission as the arguments of `coffer can-i`.
impl fmt::Display for RequiredPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { verb, kind, name, .. } = self;
        match (kind.has_names(), name.contains(['*', ' '])) {
            _ if self.is_volume => write!(f, "{verb} volume/{name}"),
            (false, _) => write!(f, "{verb} {kind}"),
            (true, false) => write!(f, "{verb} {kind}/{name}"),
            (true, true) => write!(f, "{verb} '{kind}/{name}'"),
        }
    }
}

impl Binding {
    /// Returns whether the binding allows an action on the named object. The binding's expiry is
    /// ignored.
    pub fn allows(&self, verb: Verb, kind: Kind, name: &str) -> bool {
        let covers_name = || {
            if kind.has_names() {
                self.names.covers(name)
            } else {
                verb == Verb::See || self.names.is_all()
            }
        };
        covers_name() && self.role.allows(verb, kind)
    }

    /// Like `allows`, for the action that a requirement describes.
    pub(super) fn meets(&self, required: &RequiredPermission) -> bool {
        self.allows(required.verb, required.kind, &required.name)
    }
}

/// A caller's permissions at a point in time.
#[derive(Clone, Debug, Default)]
pub struct Permissions {
    is_root: bool,
    built_in: Option<&'static str>,
    identity: Option<Arc<Identity>>,
    session: Option<Session>,
    /// The bindings of the caller and its groups. Empty if the caller is suspended or its login has
    /// expired.
    pub(super) bindings: Vec<Arc<[Binding]>>,
    now: Timestamp,
}

impl Policy {
    /// Returns the permissions of a local user who is connected to a manager's socket. If the
    /// user's identity is suspended, the user does not get the socket group's permissions either.
    pub fn permissions_of_user(&self, user: Option<Login>, now: Timestamp) -> Permissions {
        let identity = user.clone().and_then(|user| self.owner(&Credential::Login(user)));
        if identity.is_none() && user.is_some_and(|user| self.require_unblocked(&user).is_err()) {
            return Permissions::at(now);
        }

        self.with_bindings(Permissions {
            built_in: Some(SOCKET_GROUP),
            identity: identity.cloned(),
            ..Permissions::at(now)
        })
    }

    /// Returns the permissions of a client with a certificate signed by `--tls-ca`.
    pub fn permissions_of_tls_ca(&self, now: Timestamp) -> Permissions {
        self.with_bindings(Permissions { built_in: Some(TLS_CA_GROUP), ..Permissions::at(now) })
    }

    /// Returns the permissions of a remote caller that authenticated with this key.
    pub fn permissions_of_key(&self, key: &KeyDigest, now: Timestamp) -> Permissions {
        let authenticated =
            self.authenticate(key).map(|(identity, session)| (Arc::clone(identity), session));
        let (identity, session) = authenticated.unzip();
        self.with_bindings(Permissions { identity, session, ..Permissions::at(now) })
    }

    /// Returns the permissions of an identity or a group. An identity has these with any login
    /// method. For a group, they are the permissions that it gives its members.
    pub fn permissions_of_name(&self, name: &IdentityName, now: Timestamp) -> Permissions {
        let Some(identity) = self.identity(name.as_str()) else {
            return Permissions {
                bindings: Vec::from_iter(self.shared_bindings_of(name.as_str())),
                ..Permissions::at(now)
            };
        };
        self.with_bindings(Permissions {
            identity: Some(Arc::clone(identity)),
            ..Permissions::at(now)
        })
    }

    fn with_bindings(&self, permissions: Permissions) -> Permissions {
        if permissions.require_login().is_err() {
            return permissions;
        }
        let bindings =
            permissions.names().filter_map(|name| self.shared_bindings_of(name)).collect();
        Permissions { bindings, ..permissions }
    }
}

impl Permissions {
    /// Returns root's permissions, which allow everything without a binding. In contrast,
    /// `Permissions::default()` allows nothing.
    pub fn root() -> Self {
        Self { is_root: true, ..Self::default() }
    }

    fn at(now: Timestamp) -> Self {
        Self { now, ..Self::default() }
    }

    /// Returns whether the caller is root.
    pub fn is_root(&self) -> bool {
        self.is_root
    }

    /// Returns the caller's identity, if it has one.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_deref()
    }

    /// Returns the session that the caller authenticated with.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// Returns the caller's own name, followed by the names of its groups.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let names = self
            .identity
            .iter()
            .flat_map(|identity| [&identity.name].into_iter().chain(&identity.groups));
        let from_provider = self.session.iter().flat_map(|session| &session.groups);
        names.chain(from_provider).map(IdentityName::as_str).chain(self.built_in)
    }

    /// Returns the unexpired bindings.
    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.bindings.iter().flat_map(|list| list.iter()).filter(|binding| self.now < binding.until)
    }

    /// Returns a binding that gives the caller the required permission. Root's permissions do not
    /// come from a binding.
    pub fn binding_for(&self, required: &RequiredPermission) -> Option<&Binding> {
        let identity_expiry = self.identity.as_ref().map_or(FOREVER, |identity| identity.until);
        let mut candidates =
            self.bindings().filter(|binding| binding.until.min(identity_expiry) >= required.until);
        candidates.find(|binding| binding.meets(required))
    }

    /// Returns whether the caller may perform an action on the named object.
    pub fn may(&self, verb: Verb, kind: impl Into<Kind>, name: &str) -> bool {
        let kind = kind.into();
        self.is_root || self.bindings().any(|binding| binding.allows(verb, kind, name))
    }

    /// Returns a binding that allows an action on at least one object of this kind.
    pub fn binding_for_some(&self, verb: Verb, kind: Kind) -> Option<&Binding> {
        self.bindings().find(|binding| binding.allows(verb, kind, binding.names.as_str()))
    }

    /// Returns the name patterns that match the objects of this kind that the caller may see. The
    /// patterns are sorted and do not overlap.
    pub fn visible_patterns(&self, kind: Kind) -> Vec<Names> {
        if self.is_root {
            return vec![Names::all()];
        }
        let bindings = self.bindings().filter(|binding| binding.role.allows(Verb::See, kind));
        Names::widest(bindings.map(|binding| binding.names.clone()))
    }

    /// Rejects the caller if it has no valid session, or if its identity is suspended or has
    /// expired.
    pub fn require_login(&self) -> Result<(), AccessRefusal> {
        let login_error =
            |text: &str| RefusalKind::Unauthenticated.with_message(format!("{text}: coffer login"));
        match (&self.identity, &self.session) {
            _ if self.is_root => Ok(()),
            (None, _) if self.built_in.is_none() => {
                Err(login_error("you are not logged in, or your login was revoked"))
            }
            (Some(identity), _) if !identity.is_active(self.now) => Err(identity.inactive_error()),
            (_, Some(session)) if session.until <= self.now => {
                Err(login_error(&format!("your login expired at {}", session.until.to_second())))
            }
            _ => Ok(()),
        }
    }

    /// Checks the login like `require_login`, and also rejects a session whose token is not allowed
    /// from this address.
    pub fn require_login_from(&self, address: IpAddr) -> Result<(), AccessRefusal> {
        self.require_login()?;
        let Some(SessionOrigin::Token(digest)) = self.session().map(|session| &session.origin)
        else {
            return Ok(());
        };
        let token = self.identity().and_then(|identity| identity.token(*digest));
        if token.is_some_and(|token| token.allows(address)) {
            return Ok(());
        }
        Err(denied(format!("this login may not be used from {address}")))
    }

    /// Checks that the caller has a permission. The error names the missing permission without
    /// revealing which objects exist.
    pub fn require(&self, required: &RequiredPermission) -> Result<(), AccessRefusal> {
        if self.is_root || self.binding_for(required).is_some() {
            return Ok(());
        }

        // If the login has ended, that is the real cause.
        self.require_login()?;

        if let Some(action) = required.action {
            return Err(denied(format!("{} may not {action}", self.describe_caller())));
        }
        // The explanation names the object, which a caller who only knows its ID must not learn.
        if let Some(id) = required.id
            && !self.may(Verb::See, required.kind, &required.name)
        {
            return Err(self.not_found(required.kind, id.as_str()));
        }
        Err(denied(self.explain_denial(required)))
    }

    /// Says which permission the caller lacks, and what it can do about that.
    fn explain_denial(&self, required: &RequiredPermission) -> String {
        let RequiredPermission { verb, kind, name, .. } = required;
        let caller = self.describe_caller();

        // The caller has the permission now, but not for as long as is required.
        if self.may(*verb, *kind, name) {
            let expiry = self.expiry_of(required).to_second();
            return format!(
                "{caller} may {required} only until {expiry}, and cannot grant anything that lasts \
                 longer"
            );
        }

        // The caller, such as a team's admin, has the permission over narrower names than `*`.
        let needs_all_access = *kind == Kind::Access && &**name == "*";
        if needs_all_access && self.binding_for_some(*verb, *kind).is_some() {
            return format!(
                "{caller} may {verb} access only for some names. Only root or an admin over '*' \
                 can manage identities, groups and bindings over '*'"
            );
        }

        let names = if kind.has_names() { name } else { "*" };
        let request_hint = self.request_hint_for(*verb, *kind, names);
        let command = format!("coffer can-i {required} --explain{request_hint}");
        format!("{caller} may not {required}. To see who can help: {command}")
    }

    /// Checks that the caller may perform an action on at least one object of this kind.
    pub fn require_some(&self, verb: Verb, kind: Kind) -> Result<(), AccessRefusal> {
        if self.is_root || self.binding_for_some(verb, kind).is_some() {
            return Ok(());
        }
        // Objects without names are permitted all together or not at all.
        if !kind.has_names() {
            return self.require(&RequiredPermission::on_all(verb, kind));
        }

        // If the login has ended, that is the real cause.
        self.require_login()?;

        let caller = self.describe_caller();
        Err(denied(match (verb, kind) {
            (Verb::See, Kind::Access) => format!(
                "{caller} may not view identities and their permissions. To view your own \
                 permissions, run: coffer whoami"
            ),
            (_, Kind::Access) => {
                format!("{caller} may not change permissions. Ask root or an admin")
            }
            _ => format!(
                "{caller} may not {verb} any {kind}{}. To see who can help, fill in the name and \
                 run: coffer can-i {verb} {kind}/NAME --explain{}",
                if kind == Kind::Service { " or volume" } else { "" },
                self.request_hint_for(verb, kind, "NAME")
            ),
        }))
    }

    /// Returns the error for a missing or hidden object. The two cases are deliberately
    /// indistinguishable.
    pub fn not_found(&self, kind: impl fmt::Display, reference: &str) -> AccessRefusal {
        let caller = self.describe_caller();
        RefusalKind::NotFound
            .with_message(format!("{kind} {reference} not found, or not visible to {caller}"))
    }

    /// Returns a hint on how to request access. It is empty for callers without an identity, who
    /// cannot make requests.
    fn request_hint_for(&self, verb: Verb, kind: Kind, names: &str) -> String {
        let Some(role) = Role::allowing(verb, kind).next() else { return String::new() };
        match (&self.identity, self.built_in) {
            (Some(_), _) => format!(
                ". To ask for it: coffer access request {role} '{names}' --for 1h --reason TEXT"
            ),
            (None, Some(group)) => {
                format!(". Root can grant it: coffer access grant {group} {role} '{names}'")
            }
            (None, None) => String::new(),
        }
    }

    fn expiry_of(&self, required: &RequiredPermission) -> Timestamp {
        let bindings = self.bindings().filter(|binding| binding.meets(required));
        let expiry = bindings.map(|binding| binding.until).max().unwrap_or(self.now);
        self.identity.as_ref().map_or(expiry, |identity| identity.until.min(expiry))
    }

    fn describe_caller(&self) -> String {
        match (&self.identity, self.built_in) {
            (Some(identity), _) => identity.name.to_string(),
            (None, Some(group)) => format!("the group {group}"),
            (None, None) => "this caller".to_owned(),
        }
    }
}

impl Identity {
    /// Returns the error for an identity that is suspended or has expired.
    pub(super) fn inactive_error(&self) -> AccessRefusal {
        let name = &self.name;
        denied(if self.is_suspended {
            format!("{name} is suspended. An admin can undo that: coffer access resume {name}")
        } else {
            format!("access for {name} expired at {}", self.until.to_second())
        })
    }
}
