//! Records who gave each identity its access, so that removing that person can list what remains.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::RequiredPermission;
use super::{
    AccessRequest, Binding, CodeDigest, Credential, FOREVER, IdentityChange, IdentityName, Login,
    Names, Permissions, Policy, PolicyChange, RequestChange, Role, Verdict,
};
use crate::limits::{AUTHORS_MAX, SPONSORS_MAX};
use crate::time::Timestamp;

/// A caller other than root who has created something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Author {
    /// The identity or built-in group.
    pub name: IdentityName,
    /// The login or access token that it used.
    pub credential: Option<Credential>,
    /// Whether it was an admin over `*` at the time.
    pub is_cluster_admin: bool,
    /// Those who gave it its own access, directly or through others. Any of them may control it.
    pub sponsors: Arc<[IdentityName]>,
    /// Whether a case has stopped the token or invitation that this author created.
    pub is_frozen: bool,
}

impl Author {
    /// Returns its name, followed by those of its sponsors.
    pub(crate) fn names(&self) -> impl Iterator<Item = &IdentityName> {
        [&self.name].into_iter().chain(&*self.sponsors)
    }

    /// Returns whether `name` is this author or one of its sponsors.
    fn involves(&self, name: &IdentityName) -> bool {
        self.names().any(|other| other == name)
    }
}

/// Adds names to a list of authors. At the limit, the oldest after the first gives way.
pub(crate) fn add_authors<'a>(
    authors: &mut Vec<IdentityName>,
    names: impl IntoIterator<Item = &'a IdentityName>,
) {
    for name in names {
        if !authors.contains(name) {
            authors.push(name.clone());
        }
        if authors.len() > AUTHORS_MAX {
            authors.remove(1);
        }
    }
}

/// Access that an admin has given to an identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Delegation {
    Binding(Role, Names),
    Group(IdentityName),
    Credential(Credential),
    /// The end of a suspension, or a later expiry.
    Reinstatement,
}

impl From<&Binding> for Delegation {
    fn from(binding: &Binding) -> Self {
        Self::Binding(binding.role, binding.names.clone())
    }
}

impl Policy {
    /// Returns the recorded authors, including some whose delegation has since been removed.
    pub fn authors(&self) -> impl Iterator<Item = (&IdentityName, &Delegation, &Author)> {
        self.authors.iter().flat_map(|(identity, authors)| {
            authors.iter().map(move |(delegation, author)| (identity, delegation, author))
        })
    }

    pub fn put_author(&mut self, identity: IdentityName, delegation: Delegation, author: Author) {
        Arc::make_mut(self.authors.entry(identity).or_default()).insert(delegation, author);
    }

    pub(crate) fn authors_of(
        &self,
        identity: &IdentityName,
    ) -> impl Iterator<Item = (&Delegation, &Author)> {
        self.authors.get(identity).into_iter().flat_map(|authors| authors.iter())
    }

    pub fn is_frozen(&self, owner: &IdentityName, credential: Credential) -> bool {
        self.author_of(owner, &Delegation::Credential(credential))
            .is_some_and(|author| author.is_frozen)
    }

    pub(crate) fn author_of(
        &self,
        identity: &IdentityName,
        delegation: &Delegation,
    ) -> Option<&Author> {
        self.authors.get(identity)?.get(delegation)
    }

    /// Returns the authors of a caller's access, with their sponsors. The earliest in each chain
    /// come first, so that a long chain of puppets cannot push out its origin.
    pub(crate) fn sponsors_of(
        &self,
        permissions: &Permissions,
        needs: &[RequiredPermission],
    ) -> Arc<[IdentityName]> {
        // A lead can give a binding to anyone, and must not become the sponsor of all their work.
        let useful =
            permissions.bindings().filter(|binding| needs.iter().any(|need| binding.meets(need)));
        let granters =
            useful.filter_map(|binding| self.author_of(&binding.identity, &binding.into()));
        let all = permissions
            .names()
            .filter_map(|name| self.authors.get(name))
            .flat_map(|authors| authors.values());
        let authors = all.filter(|author| author.is_cluster_admin).chain(granters);
        let names = authors.flat_map(|author| author.sponsors.iter().chain([&author.name]));
        let mut seen = BTreeSet::new();
        names.filter(|name| seen.insert(*name)).take(SPONSORS_MAX).cloned().collect()
    }

    /// Returns whether a caller would have these permissions without anything that `other` gave it.
    pub(crate) fn is_independent_of(
        &self,
        other: &IdentityName,
        permissions: &Permissions,
        needs: &[RequiredPermission],
    ) -> bool {
        // Anyone may be behind a built-in group.
        let Some(caller) = permissions.identity() else { return false };
        if caller.name == *other || self.has_login_from(&caller.name, other) {
            return false;
        }

        let mut independent = Vec::new();
        for binding in permissions.bindings() {
            let granter = self.author_of(&binding.identity, &binding.into());
            let membership = Delegation::Group(binding.identity.clone());
            let recruiter = self.author_of(&caller.name, &membership);
            if !granter.into_iter().chain(recruiter).any(|author| author.involves(other)) {
                independent.push(binding);
            }
        }

        needs.iter().all(|need| independent.iter().any(|binding| binding.meets(need)))
    }

    /// Returns whether `other` gave an identity a way to log in that still works.
    fn has_login_from(&self, identity: &IdentityName, other: &IdentityName) -> bool {
        self.authors_of(identity).any(|(delegation, author)| {
            matches!(delegation, Delegation::Credential(_) | Delegation::Reinstatement)
                && author.involves(other)
                && !author.is_frozen
                && self.delegation_expiry(identity, delegation).is_some()
        })
    }

    /// Returns when a delegation expires, or `None` if the identity no longer has it.
    pub(crate) fn delegation_expiry(
        &self,
        identity_name: &IdentityName,
        delegation: &Delegation,
    ) -> Option<Timestamp> {
        // A group has bindings too, so only the other delegations need an identity.
        let identity = self.identity(identity_name.as_str());
        match delegation {
            Delegation::Binding(role, names) => {
                let mut bindings = self.bindings_of(identity_name.as_str()).iter();
                let binding = bindings.find(|held| held.role == *role && held.names == *names)?;
                Some(binding.until)
            }
            Delegation::Reinstatement if identity?.is_suspended => None,
            Delegation::Reinstatement => Some(identity?.until),
            Delegation::Group(group) => identity?.groups.contains(group).then_some(FOREVER),
            Delegation::Credential(Credential::Login(login)) => {
                identity?.logins.contains(login).then_some(FOREVER)
            }
            Delegation::Credential(Credential::Token(digest)) => {
                Some(identity?.token(*digest)?.until)
            }
            Delegation::Credential(Credential::Session(key)) => Some(identity?.session(key)?.until),
            Delegation::Credential(Credential::Invitation(code)) => {
                Some(identity?.invitation.filter(|invitation| invitation.code == *code)?.until)
            }
        }
    }

    /// Records the author of `change`, which has turned `before` into this policy. A removal also
    /// forgets the authors of whatever the removed identity or group had been given.
    pub(crate) fn record_author(
        &mut self,
        before: &Self,
        change: &PolicyChange,
        author: Option<&Author>,
    ) {
        match change {
            PolicyChange::Grant(binding) => self.record_grant(before, binding, author),
            PolicyChange::Revoke(binding) => self.update_teams(before, &binding.names, author),
            PolicyChange::Identity(change) => self.record_identity_change(before, change, author),
            PolicyChange::Group { name, add, .. } => {
                for member in add {
                    self.set_author(member, Delegation::Group(name.clone()), author);
                }
            }
            PolicyChange::Request(RequestChange::Close(id, decision))
                if decision.verdict == Verdict::Approved =>
            {
                // An approval changes nothing if the requester already had a longer binding.
                if let Some(AccessRequest { grant, .. }) = before.requests.get(id)
                    && self.bindings_of(grant.identity.as_str())
                        != before.bindings_of(grant.identity.as_str())
                {
                    // Only the role and the names are recorded, so the time does not matter.
                    self.record_grant(before, &grant.binding(Timestamp::default()), author);
                }
            }
            PolicyChange::Apply(batch) => {
                batch.steps.iter().for_each(|step| self.record_author(before, step, author));
            }
            PolicyChange::Remove(name) => {
                self.authors.remove(name);
                for binding in before.bindings_of(name.as_str()) {
                    self.update_teams(before, &binding.names, author);
                }
            }
            PolicyChange::RemoveIssuer { name, .. } => {
                for group in before.groups_of_issuer(name) {
                    self.authors.remove(group);
                }
            }
            PolicyChange::Login { by, code, .. } => {
                self.record_inviter(before, *code, Login::SshKey(*by));
            }
            PolicyChange::JwtLogin(entry) => {
                self.record_inviter(before, entry.code, Login::Jwt(entry.login.clone()));
            }
            // These changes delegate nothing to an identity.
            PolicyChange::Request(_)
            | PolicyChange::Logout(_)
            | PolicyChange::SetIssuer(_)
            | PolicyChange::TokenLogin { .. }
            | PolicyChange::Session(_) => {}
        }
    }

    fn record_identity_change(
        &mut self,
        before: &Self,
        change: &IdentityChange,
        author: Option<&Author>,
    ) {
        for credential in change.new_credentials() {
            self.set_author(&change.name, Delegation::Credential(credential), author);
        }

        if let Some(previous) = before.identity(change.name.as_str()) {
            let is_resumed = previous.is_suspended && change.is_suspended == Some(false);
            if is_resumed || change.extends(previous) {
                self.set_author(&change.name, Delegation::Reinstatement, author);
            }
        }

        if let Some(binding) = &change.grant {
            self.record_grant(before, binding, author);
        }
    }

    fn record_grant(&mut self, before: &Self, binding: &Binding, author: Option<&Author>) {
        self.set_author(&binding.identity, binding.into(), author);
        self.update_teams(before, &binding.names, author);
    }

    /// Attributes a new login to the author of its invitation, who may have used it themselves.
    fn record_inviter(&mut self, before: &Self, code: Option<CodeDigest>, login: Login) {
        if let Some(invitation) = code.map(Credential::Invitation)
            && let Some(identity) = before.owner(&invitation)
            && !identity.logins.contains(&login)
        {
            let inviter = before.author_of(&identity.name, &Delegation::Credential(invitation));
            let delegation = Delegation::Credential(Credential::Login(login));
            self.set_author(&identity.name, delegation, inviter);
        }
    }

    /// Replaces a delegation's author, and forgets those of the identity's removed delegations.
    pub(crate) fn set_author(
        &mut self,
        identity: &IdentityName,
        delegation: Delegation,
        author: Option<&Author>,
    ) {
        let mut authors = Arc::unwrap_or_clone(self.authors.remove(identity).unwrap_or_default());
        authors.retain(|other, _| {
            *other != delegation && self.delegation_expiry(identity, other).is_some()
        });
        authors.extend(author.map(|author| (delegation, author.clone())));
        if !authors.is_empty() {
            self.authors.insert(identity.clone(), Arc::new(authors));
        }
    }
}
