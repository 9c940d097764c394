//! Changes to the access policy: which permissions each change requires, and how it is applied.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use coffer_pki::public::KeyDigest;
use coffer_pki::ssh::Fingerprint;

use super::bearer::SessionChange;
use super::identity::{
    Binding, CodeDigest, FOREVER, Identity, Invitation, Login, Session, SessionOrigin,
};
use super::issuer::Issuer;
use super::names::{IdentityName, IssuerName, Names};
use super::permissions::RequiredPermission;
use super::policy::{Credential, Policy};
use super::program_sessions::ProgramSessions;
use super::refusal::{AccessRefusal, RefusalKind, invalid};
use super::request::RequestChange;
use super::role::{Kind, Role, Verb};
use super::token::{Token, TokenDigest};
use super::trust::JwtEntry;
use crate::id::ObjectId;
use crate::limits::{
    BINDINGS_MAX, CHALLENGE_SECS, GROUPS_MAX, IDENTITIES_MAX, IDENTITY_BINDINGS_MAX,
    IDENTITY_GROUPS_MAX, IDENTITY_LOGINS_MAX, IDENTITY_SESSIONS_MAX, INVITATION_NS, SESSION_NS,
    SESSIONS_MAX,
};
use crate::time::Timestamp;

/// An atomic change to the access policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyChange {
    Grant(Binding),
    Revoke(Binding),
    Identity(Box<IdentityChange>),
    /// Changes a group's members. Adding a member creates the group if necessary.
    Group {
        name: IdentityName,
        add: Vec<IdentityName>,
        remove: Vec<IdentityName>,
    },
    /// Removes an identity or a group, along with its bindings.
    Remove(IdentityName),
    Request(RequestChange),
    Apply(Batch),
    /// Logs in with an SSH key. The manager has already verified its signature over the session
    /// key.
    Login {
        session: KeyDigest,
        by: Fingerprint,
        code: Option<CodeDigest>,
    },
    Logout(KeyDigest),
    /// Adds an issuer, or replaces the one with the same name.
    SetIssuer(Arc<Issuer>),
    /// Removes an issuer. Removing one that is still in use requires `force`.
    RemoveIssuer {
        name: IssuerName,
        force: bool,
    },
    JwtLogin(Box<JwtEntry>),
    /// Logs in with an access token. `from` is the address from which the manager received the
    /// token.
    TokenLogin {
        session: KeyDigest,
        token: TokenDigest,
        from: IpAddr,
        /// Whether renewals can extend the session until the token expires.
        is_extensible: bool,
    },
    Session(SessionChange),
}

/// A list of changes that are applied atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The value of `Policy::index` when the changes were planned.
    pub index: u64,
    pub steps: Vec<PolicyChange>,
}

/// A change to an identity. If the identity does not exist, adding an invitation, login or token
/// creates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityChange {
    pub name: IdentityName,
    /// The ID to assign if the identity is new.
    pub id: ObjectId,
    pub invite: Option<CodeDigest>,
    /// A binding to grant along with an invitation.
    pub grant: Option<Binding>,
    pub is_suspended: Option<bool>,
    pub until: Option<Timestamp>,
    pub add_login: Option<Login>,
    pub remove_login: Option<Login>,
    pub add_token: Option<Token>,
    pub remove_token: Option<TokenDigest>,
    /// Whether the ACME keys that the removed login or token created keep working.
    pub keeps_acme_keys: bool,
}

impl IdentityChange {
    /// Creates an empty change.
    pub fn new(name: IdentityName, id: ObjectId) -> Self {
        Self {
            name,
            id,
            invite: None,
            grant: None,
            is_suspended: None,
            until: None,
            add_login: None,
            remove_login: None,
            add_token: None,
            remove_token: None,
            keeps_acme_keys: false,
        }
    }

    /// Returns the invitation, login and token that the change adds.
    pub(super) fn new_credentials(&self) -> Vec<Credential> {
        let invitation = self.invite.map(Credential::Invitation);
        let login = self.add_login.clone().map(Credential::Login);
        let token = self.add_token.as_ref().map(|token| Credential::Token(token.digest));
        invitation.into_iter().chain(login).chain(token).collect()
    }

    /// Returns whether the change makes an identity expire later.
    pub(super) fn extends(&self, identity: &Identity) -> bool {
        self.until.is_some_and(|until| until > identity.until)
    }
}

impl Policy {
    /// Returns the permissions that a change requires. Managing identities and groups requires the
    /// admin role over `*`, while managing a binding requires the admin role over the binding's
    /// names. Any change that lets someone act as an identity counts as granting all of that
    /// identity's bindings.
    pub fn required_permissions(
        &self,
        change: &PolicyChange,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        match change {
            PolicyChange::Grant(binding) => self.permissions_to_grant(binding, now),
            PolicyChange::Revoke(binding) => {
                vec![RequiredPermission::new(Verb::Write, Kind::Access, binding.names.as_str())]
            }
            PolicyChange::Identity(change) => self.permissions_to_change_identity(change, now),
            // A new member gains all of the group's bindings.
            PolicyChange::Group { name, add, .. } if !add.is_empty() => {
                [manage_all()].into_iter().chain(self.permissions_to_act_as(name, now)).collect()
            }
            PolicyChange::Group { .. } | PolicyChange::Remove(_) => vec![manage_all()],
            // Require an admin role that never expires, because anyone who controls an issuer's
            // keys can log in as any of its current or future users.
            PolicyChange::SetIssuer(_) => {
                let change_cluster = RequiredPermission::on_all(Verb::Write, Kind::Cluster);
                vec![change_cluster, manage_all().lasting_until(FOREVER)]
            }
            PolicyChange::RemoveIssuer { .. } => {
                vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster), manage_all()]
            }
            PolicyChange::Request(request) => self.permissions_for_request(request, now),
            PolicyChange::Apply(batch) => self.permissions_for_batch(batch, now),
            // Logging in or out requires only the credential itself, not any permission.
            PolicyChange::Login { .. }
            | PolicyChange::Logout(_)
            | PolicyChange::Session(_)
            | PolicyChange::JwtLogin(_)
            | PolicyChange::TokenLogin { .. } => Vec::new(),
        }
    }

    fn permissions_to_grant(&self, binding: &Binding, now: Timestamp) -> Vec<RequiredPermission> {
        let mut required = vec![RequiredPermission::to_grant(binding)];
        if self.is_nearly_full(binding, now) {
            let action = "add another binding: the limit is almost reached, and the remaining bindings are reserved for admins over '*'";
            required.push(manage_all().with_action(action));
        }
        if binding.identity.issuer().is_some() {
            let action = "grant a role to an OIDC provider's group: that lets all its members log in, so only an admin over '*' can do it";
            required.push(manage_all().lasting_until(binding.until).with_action(action));
        }
        required
    }

    fn permissions_to_change_identity(
        &self,
        change: &IdentityChange,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        let mut required = vec![manage_all()];

        let enables_login =
            !change.new_credentials().is_empty() || change.is_suspended == Some(false);
        if let Some(identity) = self.identity(change.name.as_str())
            && (enables_login || change.extends(identity))
        {
            for name in [&identity.name].into_iter().chain(&identity.groups) {
                required.extend(self.permissions_to_act_as(name, now));
            }
        }

        required.extend(change.grant.as_ref().map(RequiredPermission::to_grant));

        // The caller must remain an admin for the token's whole lifetime, because tokens do not
        // appear in policy files and gain any permissions that their identity is granted later.
        if let Some(token) = &change.add_token {
            required.push(manage_all().lasting_until(token.until));
        }
        required
    }

    /// Returns the permissions to grant each unexpired binding of an identity or a group.
    fn permissions_to_act_as(
        &self,
        name: &IdentityName,
        now: Timestamp,
    ) -> Vec<RequiredPermission> {
        let bindings = self.bindings_of(name.as_str()).iter().filter(|binding| now < binding.until);
        bindings.map(RequiredPermission::to_grant).collect()
    }

    /// Returns whether a change takes access away and gives none, so that it can succeed only once.
    pub fn is_revocation(&self, change: &PolicyChange) -> bool {
        let PolicyChange::Identity(change) = change else {
            return matches!(
                change,
                PolicyChange::Revoke(_)
                    | PolicyChange::Remove(_)
                    | PolicyChange::Logout(_)
                    | PolicyChange::Session(SessionChange::RemoveToken(_))
            );
        };
        let suspends = change.is_suspended == Some(true)
            && self.identity(change.name.as_str()).is_some_and(|identity| !identity.is_suspended);
        (suspends || change.remove_token.is_some() || change.remove_login.is_some())
            && change.add_login.is_none()
            && change.is_suspended != Some(false)
    }

    /// Returns whether the number of bindings is within 10% of a limit. The last 10% is reserved
    /// for root and admins over `*`, so that a team's admin cannot use up all bindings.
    fn is_nearly_full(&self, binding: &Binding, now: Timestamp) -> bool {
        let is_near = |count: usize, max: usize| count >= max.saturating_sub(max / 10);
        let is_other = |other: &&Binding| now < other.until && !other.eq_ignoring_expiry(binding);
        let identity_count =
            self.bindings_of(binding.identity.as_str()).iter().filter(is_other).count();
        is_near(identity_count, IDENTITY_BINDINGS_MAX)
            || is_near(self.binding_count(), BINDINGS_MAX)
                && is_near(self.bindings().filter(is_other).count(), BINDINGS_MAX)
    }

    /// Returns the policy that results from a change. The caller's permissions must already have
    /// been checked.
    pub fn with_change(&self, step: &PolicyChange, now: Timestamp) -> Result<Self, AccessRefusal> {
        let mut next = self.clone();
        match step {
            PolicyChange::Grant(binding) => next.grant(binding, now)?,
            PolicyChange::Revoke(binding) => next.revoke(binding)?,
            PolicyChange::Identity(change) => next.change_identity(change, now)?,
            PolicyChange::Group { name, add, remove } => next.change_group(name, add, remove)?,
            PolicyChange::Remove(name) => next.remove(name)?,
            PolicyChange::Request(request) => next.change_request(request, now)?,
            PolicyChange::Apply(batch) => next.apply_batch(batch, now)?,
            PolicyChange::Login { session, by: fingerprint, code } => {
                next.log_in(*session, *fingerprint, *code, now)?;
            }
            PolicyChange::Session(change) => next.change_session(*change, now)?,
            PolicyChange::Logout(key) => next.log_out(key, now)?,
            PolicyChange::SetIssuer(issuer) => next.set_issuer(issuer)?,
            PolicyChange::RemoveIssuer { name, force } => next.remove_issuer(name, *force)?,
            PolicyChange::JwtLogin(entry) => next.log_in_with_jwt(entry, now)?,
            PolicyChange::TokenLogin { session, token, from, is_extensible } => {
                next.log_in_with_token(*session, *token, *from, *is_extensible, now)?;
            }
        }
        Ok(next)
    }

    /// Adds a binding, or replaces the expiry of an equal one.
    pub(super) fn grant(&mut self, binding: &Binding, now: Timestamp) -> Result<(), AccessRefusal> {
        let name = self.require_name(&binding.identity)?;
        if binding.until <= now {
            return Err(invalid("a binding's expiry must be in the future"));
        }

        // Neither expired bindings nor the one being replaced may count toward the limits.
        let count = self.bindings_of(name.as_str()).len();
        let cutoff = self.expiry_cutoff(now, count, IDENTITY_BINDINGS_MAX);
        self.retain_bindings(name, |other| {
            cutoff < other.until && !other.eq_ignoring_expiry(binding)
        });
        if self.binding_count() >= BINDINGS_MAX {
            self.drop_expired_bindings(now);
        }

        let count = self.bindings_of(name.as_str()).len();
        let noun = "bindings per identity or group";
        AccessRefusal::require_capacity(count, IDENTITY_BINDINGS_MAX, noun)?;
        AccessRefusal::require_capacity(self.binding_count(), BINDINGS_MAX, "bindings")?;

        self.put_binding(binding.clone());
        Ok(())
    }

    fn drop_expired_bindings(&mut self, now: Timestamp) {
        let expired = self.bindings().filter(|binding| binding.until <= now);
        for name in expired.map(|binding| binding.identity.clone()).collect::<Vec<_>>() {
            self.retain_bindings(&name, |binding| now < binding.until);
        }
    }

    /// Removes a binding, whatever its expiry.
    fn revoke(&mut self, binding: &Binding) -> Result<(), AccessRefusal> {
        let Binding { identity: name, role, names, .. } = binding;
        if self.has_binding(name, *role, names) {
            self.retain_bindings(name, |other| !other.eq_ignoring_expiry(binding));
            return Ok(());
        }

        // The user may be trying to revoke access that comes from a group.
        let identity = self.identity(name.as_str());
        let mut groups = identity.into_iter().flat_map(|identity| &identity.groups);
        let hint = match groups.find(|group| self.has_binding(group, *role, names)) {
            Some(group) => format!(
                ", but the group {group} does. To remove {name} from it, run: coffer access group rm {group} {name}"
            ),
            None => ". See: coffer access ls".to_owned(),
        };
        Err(RefusalKind::NotFound.with_message(format!(
            "{name} has no direct binding for the {role} role over '{names}'{hint}"
        )))
    }

    fn has_binding(&self, holder: &IdentityName, role: Role, names: &Names) -> bool {
        let bindings = self.bindings_of(holder.as_str());
        bindings.iter().any(|binding| binding.role == role && binding.names == *names)
    }

    /// Applies a change to an identity. Adding its first credential creates the identity.
    pub(super) fn change_identity(
        &mut self,
        change: &IdentityChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let IdentityChange { name, id, invite, grant, is_suspended, until, .. } = change;
        let adds_credential = !change.new_credentials().is_empty();

        // Suspending also blocks the logins that the identity used to have, and resuming unblocks
        // them. This works even after the identity itself has been removed.
        let has_former_logins = match is_suspended {
            Some(is_blocked) => self.block_former_logins(name, *is_blocked),
            None => false,
        };
        let mut identity = match self.identity(name.as_str()) {
            None if has_former_logins && !adds_credential => return Ok(()),
            None if adds_credential && self.is_free_name(name) => self.new_identity(*id, name)?,
            _ => self.identity_to_change(name)?,
        };

        identity.until = until.unwrap_or(identity.until);
        identity.is_suspended = is_suspended.unwrap_or(identity.is_suspended);

        // A suspension ends every session, and resuming does not bring them back.
        if identity.is_suspended {
            identity.sessions.clear();
            identity.invitation = None;
            self.programs.remove_matching(name, |_| true);
        }

        self.change_logins(&mut identity, change, now)?;
        if let Some(code) = invite {
            if !identity.is_active(now) {
                return Err(invalid(identity.inactive_error()));
            }
            identity.invitation = Some(Invitation { code: *code, until: now.plus(INVITATION_NS) });
        }
        self.require_no_person_with_token(&identity)?;
        self.put_identity(identity);

        // A binding needs an existing identity, so it comes last.
        grant.as_ref().map_or(Ok(()), |binding| self.grant(binding, now))
    }

    /// Returns a new identity if there is room for it. The caller must store it.
    pub(super) fn new_identity(
        &self,
        id: ObjectId,
        name: &IdentityName,
    ) -> Result<Identity, AccessRefusal> {
        AccessRefusal::require_capacity(self.identities().len(), IDENTITIES_MAX, "identities")?;
        Ok(Identity::new(id, name.clone()))
    }

    fn change_logins(
        &mut self,
        identity: &mut Identity,
        change: &IdentityChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let IdentityChange { name, add_login, remove_login, add_token, remove_token, .. } = change;
        let missing = |noun| {
            RefusalKind::NotFound.with_message(format!(
                "{name} has no such {noun}. See: coffer access inspect {name}"
            ))
        };
        if let Some(login) = remove_login {
            identity.logins.take(login).ok_or_else(|| missing("login"))?;
            identity.sessions.retain(|session| !session.origin.matches_login(login));
            self.programs.remove_matching(name, |session| session.origin.matches_login(login));
        }
        if let Some(digest) = *remove_token {
            identity.token(digest).ok_or_else(|| missing("token"))?;
            identity.tokens.retain(|token| token.digest != digest);
            self.programs
                .remove_matching(name, |session| session.origin == SessionOrigin::Token(digest));
        }
        add_login.iter().try_for_each(|login| self.add_login(identity, login))?;
        add_token.iter().try_for_each(|token| self.add_token(identity, token, now))
    }

    /// Gives `identity` a login, unless it already has it. The caller must store the identity.
    pub(super) fn add_login(
        &mut self,
        identity: &mut Identity,
        login: &Login,
    ) -> Result<(), AccessRefusal> {
        if let Login::Jwt(login) = login {
            self.admit_login(login)?;
            // The counterpart differs only in whether it is renewable. If the identity had both,
            // removing one would seem to succeed and leave the access in place.
            let counterpart = Login::Jwt(login.counterpart());
            if identity.logins.contains(&counterpart) {
                return Err(invalid(format!(
                    "{0} has this login with another setting for renewals. Remove it first, which \
                     ends its sessions: coffer access update {0} --rm-login '{counterpart}'",
                    identity.name
                )));
            }
        }

        match self.owner(&Credential::Login(login.clone())) {
            Some(owner) if owner.name == identity.name => Ok(()),
            Some(_) => Err(invalid(format!(
                "{login} already belongs to another identity: use a different key, user or claim"
            ))),
            None => {
                self.require_unblocked(login)?;
                let count = identity.logins.len();
                AccessRefusal::require_capacity(count, IDENTITY_LOGINS_MAX, "logins per identity")?;
                identity.logins.insert(login.clone());
                Ok(())
            }
        }
    }

    /// Removes and then adds members. Adding the first one creates the group. Only identities can
    /// be members, because groups do not nest.
    fn change_group(
        &mut self,
        name: &IdentityName,
        add: &[IdentityName],
        remove: &[IdentityName],
    ) -> Result<(), AccessRefusal> {
        if !self.has_group(name) {
            // A group is created only to receive members, and only under an available name.
            if add.is_empty() || !self.is_free_name(name) {
                return Err(wrong_name_kind(name, "a group whose members can be changed"));
            }
            AccessRefusal::require_capacity(self.groups().len(), GROUPS_MAX, "groups")?;
            self.put_group(name.clone());
        }

        for member in remove {
            let mut identity = self.identity_to_change(member)?;
            if !identity.groups.remove(name) {
                return Err(wrong_name_kind(member, &format!("in the group {name}")));
            }
            self.put_identity(identity);
        }

        for member in add {
            let mut identity = self.identity_to_change(member)?;
            // Adding an existing member again must not fail at the limit.
            let others = identity.groups.iter().filter(|group| *group != name).count();
            AccessRefusal::require_capacity(others, IDENTITY_GROUPS_MAX, "groups per identity")?;
            identity.groups.insert(name.clone());
            self.put_identity(identity);
        }

        Ok(())
    }

    /// Returns a copy of an existing identity, which the caller must store. Rejects a group's name.
    fn identity_to_change(&self, name: &IdentityName) -> Result<Identity, AccessRefusal> {
        match self.identity(name.as_str()) {
            Some(identity) => Ok(Identity::clone(identity)),
            None if self.has_name(name) => Err(wrong_name_kind(name, "an identity")),
            None => Err(AccessRefusal::unknown_name(name)),
        }
    }

    /// Removes an identity or a group, with its bindings, sessions and memberships.
    fn remove(&mut self, name: &IdentityName) -> Result<(), AccessRefusal> {
        if name.is_built_in() {
            let command = format!("coffer access revoke {name} ROLE NAMES");
            let message = format!("{name} is built in. Revoke its permissions instead: {command}");
            return Err(invalid(message));
        }
        if !self.has_name(name) {
            let message = format!("there is no identity or group {name}");
            return Err(RefusalKind::NotFound.with_message(message));
        }

        self.retain_bindings(name, |_| false);
        self.programs.remove_matching(name, |_| true);
        self.remove_identity(name);

        if self.has_group(name) {
            self.remove_group(name);
            self.change_identities(
                |identity| identity.groups.contains(name),
                |identity| identity.groups.retain(|group| group != name),
            );
        }

        Ok(())
    }

    /// Returns the identity that an SSH key logs in as. This is the invited identity if an
    /// invitation `code` is given, and otherwise the identity that owns the key.
    pub fn identity_for_ssh_key(
        &self,
        fingerprint: Fingerprint,
        code: Option<CodeDigest>,
        now: Timestamp,
    ) -> Result<&Identity, AccessRefusal> {
        let invited = self.invited_identity(code, now);
        match (invited.or_else(|| self.owner(&Credential::Login(Login::SshKey(fingerprint)))), code) {
            (Some(identity), _) if identity.is_active(now) => Ok(identity),
            (Some(identity), _) => Err(identity.inactive_error()),
            (None, Some(_)) => Err(AccessRefusal::no_invitation()),
            (None, None) => Err(RefusalKind::UnknownSshKey.with_message(format!(
                "the SSH key {fingerprint} is not registered. Choose another with --key, or ask for an invitation: coffer access invite NAME"
            ))),
        }
    }

    pub(super) fn invited_identity(
        &self,
        code: Option<CodeDigest>,
        now: Timestamp,
    ) -> Option<&Arc<Identity>> {
        let code = Credential::Invitation(code?);
        self.owner(&code)
            .filter(|identity| !self.is_frozen(&identity.name, code))
            .filter(|identity| identity.invitation.is_some_and(|invitation| now < invitation.until))
    }

    fn log_in(
        &mut self,
        key: KeyDigest,
        fingerprint: Fingerprint,
        code: Option<CodeDigest>,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        self.drop_expired_sessions(now);
        let mut identity = self.identity_for_ssh_key(fingerprint, code, now)?.clone();
        self.add_login(&mut identity, &Login::SshKey(fingerprint))?;
        let session = Session::new(key, SessionOrigin::SshKey(fingerprint), identity.until);
        self.open_session(identity, session, code, now)
    }

    /// Removes expired sessions once the session limit is reached.
    pub(super) fn drop_expired_sessions(&mut self, now: Timestamp) {
        if self.session_count() >= SESSIONS_MAX {
            self.change_identities(
                |identity| {
                    !identity.sessions.iter().all(|session| should_retain_session(session, now))
                },
                |identity| identity.sessions.retain(|session| should_retain_session(session, now)),
            );
        }
    }

    /// Opens a person's session, which lasts at most one working day. Consumes the invitation if
    /// one was used.
    pub(super) fn open_session(
        &mut self,
        mut identity: Identity,
        session: Session,
        code: Option<CodeDigest>,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        self.require_new_key(&session.key)?;
        identity.invitation =
            identity.invitation.filter(|invitation| Some(invitation.code) != code);
        let dropped_by = self.expiry_cutoff(now, identity.sessions.len(), IDENTITY_SESSIONS_MAX);
        identity.sessions.retain(|session| should_retain_session(session, dropped_by));
        if identity.sessions.len() >= IDENTITY_SESSIONS_MAX {
            identity.sessions.sort_by_key(|session| session.until);
            identity.sessions.remove(0);
        } else {
            AccessRefusal::require_capacity(self.session_count(), SESSIONS_MAX, "sessions")?;
        }
        identity
            .sessions
            .push(Session { until: now.plus(SESSION_NS).min(session.until), ..session });
        self.put_identity(identity);
        Ok(())
    }

    pub(super) fn require_new_key(&self, key: &KeyDigest) -> Result<(), AccessRefusal> {
        // Reusing the key of a revoked session would revive its children.
        if self.session(key).is_some() || self.programs.has_children(key) {
            return Err(invalid("this key was already used for a session: generate a new one"));
        }
        Ok(())
    }

    fn log_out(&mut self, key: &KeyDigest, now: Timestamp) -> Result<(), AccessRefusal> {
        // Logouts have no rate limit, so only one per session may succeed.
        self.valid_session(key, now)?;
        self.programs.remove(key);
        let Some(identity) = self.owner(&Credential::Session(*key)) else { return Ok(()) };
        let mut identity = Identity::clone(identity);
        for session in identity.sessions.iter_mut().filter(|session| session.key == *key) {
            session.until = session.until.min(now);
        }
        self.put_identity(identity);
        Ok(())
    }

    /// Revokes all sessions and invitations.
    pub(crate) fn revoke_all_sessions(&mut self) {
        self.programs = ProgramSessions::default();
        self.change_identities(
            |_| true,
            |identity| {
                // In a backup from 0.10, only the sessions have the groups of the latest login.
                let latest =
                    identity.sessions.iter().rfind(|session| session.origin.issuer().is_some());
                identity
                    .provider_groups
                    .extend(latest.iter().flat_map(|session| session.groups.clone()));

                identity.sessions.clear();
                identity.invitation = None;
            },
        );
    }
}

/// Returns the permission of an admin over `*`.
fn manage_all() -> RequiredPermission {
    RequiredPermission::on_all(Verb::Write, Kind::Access)
}

/// Returns whether a session must stay in the policy. An expired session is kept for as long as its
/// login request could be replayed, so that the replay is rejected.
fn should_retain_session(session: &Session, now: Timestamp) -> bool {
    now < session.until.plus(CHALLENGE_SECS * 1_000_000_000)
}

fn wrong_name_kind(name: &IdentityName, expected: &str) -> AccessRefusal {
    invalid(format!("{name} is not {expected}"))
}

/// Formats the change for the audit log.
impl fmt::Display for PolicyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Grant(binding) => write!(f, "grant {binding}"),
            Self::Revoke(Binding { identity, role, names, .. }) => {
                write!(f, "revoke {identity} {role} {}", names.to_quoted_word())
            }
            Self::Identity(change) => change.fmt(f),
            Self::Group { name, add, remove } => {
                write!(f, "group {name}")?;
                add.iter().try_for_each(|member| write!(f, " +{member}"))?;
                remove.iter().try_for_each(|member| write!(f, " -{member}"))
            }
            Self::Remove(name) => write!(f, "remove {name}"),
            Self::Request(change) => change.fmt(f),
            Self::Apply(batch) => batch.fmt(f),
            Self::Session(change) => change.fmt(f),
            Self::Logout(_) => f.write_str("logout"),
            Self::SetIssuer(issuer) => issuer.fmt(f),
            Self::RemoveIssuer { name, .. } => write!(f, "remove issuer {name}"),
            Self::Login { code: Some(_), .. } => f.write_str("login by invitation"),
            Self::JwtLogin(entry) if entry.code.is_some() => f.write_str("login by invitation"),
            Self::Login { code: None, .. } | Self::JwtLogin(_) | Self::TokenLogin { .. } => {
                f.write_str("login")
            }
        }
    }
}

/// Formats the parts that are set, for the audit log.
impl fmt::Display for IdentityChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every field is named, so that a new one cannot be left out of the log by mistake.
        let Self {
            name,
            id: _,
            invite,
            grant,
            is_suspended,
            until,
            add_login,
            remove_login,
            add_token,
            remove_token,
            keeps_acme_keys,
        } = self;

        let parts = [
            invite.map(|_| format!("invite {name}")),
            grant.as_ref().map(|binding| format!("grant {binding}")),
            is_suspended.map(|is_suspended| {
                format!("{} {name}", if is_suspended { "suspend" } else { "resume" })
            }),
            until.map(|until| match until {
                FOREVER => format!("{name} never expires"),
                until => format!("{name} expires at {}", until.to_second()),
            }),
            add_login.as_ref().map(|login| format!("{name} logs in with {login}")),
            remove_login.as_ref().map(|login| format!("{name} no longer logs in with {login}")),
            add_token.as_ref().map(|token| format!("{name} logs in with {token}")),
            remove_token.map(|token| format!("{name} no longer logs in with token {token}")),
            keeps_acme_keys.then(|| "its ACME keys are kept".to_owned()),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
