//! Remembers whose a login was after it has been removed, so that a case can still block it.
//!
//! Removing an identity does not end all of its logins. An account at an OIDC provider gets a new
//! identity at its next login, and a local user falls back to the permissions of the socket's
//! group.

use std::collections::BTreeSet;

use super::{
    AccessRefusal, Credential, Identity, IdentityName, Login, Policy, RefusalKind, add_authors,
};
use crate::limits::FORMER_LOGINS_MAX;
use crate::words::quoted;

/// A login that has been removed from at least one identity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormerLogin {
    /// Those identities, oldest first.
    pub owners: Vec<IdentityName>,
    /// The log index of its last removal.
    pub index: u64,
    /// Whether one of them is suspended. The login can then belong to no new identity.
    pub is_blocked: bool,
}

impl Policy {
    pub fn former_logins(&self) -> impl Iterator<Item = (&Login, &FormerLogin)> {
        self.former_logins.iter()
    }

    pub fn put_former_login(&mut self, login: Login, former: FormerLogin) {
        self.former_logins.insert(login, former);
    }

    /// Records the logins that identities have lost since `before`.
    pub(crate) fn record_former_logins(&mut self, before: &Self) {
        #[cfg(any(test, feature = "planted"))]
        if crate::planted::on(crate::planted::Bug::FormerLoginForgotten) {
            return;
        }

        for name in self.changed_names(before) {
            if let Some(old) = before.identity(name.as_str()) {
                self.record_lost_logins(&name, old);
            }
        }
        self.forget_oldest_logins();
    }

    fn record_lost_logins(&mut self, name: &IdentityName, old: &Identity) {
        let new = self.identity(name.as_str()).cloned();

        for login in &old.logins {
            if new.as_ref().is_some_and(|new| new.logins.contains(login)) {
                continue;
            }

            let former = self.former_logins.entry(login.clone()).or_default();
            if !login.identifies_one_holder() {
                former.owners.clear();
            }
            add_authors(&mut former.owners, [name]);
            former.index = self.index;
            former.is_blocked = new.as_deref().unwrap_or(old).is_suspended;
        }
    }

    /// Keeps the former logins within their limit. Blocked ones go last.
    fn forget_oldest_logins(&mut self) {
        let Some(surplus @ 1..) = self.former_logins.len().checked_sub(FORMER_LOGINS_MAX) else {
            return;
        };

        let mut logins: Vec<_> = self.former_logins.clone().into_iter().collect();
        logins.sort_by_key(|(_, former)| (former.is_blocked, former.index));
        for (login, _) in logins.iter().take(surplus) {
            self.former_logins.remove(login);
        }
    }

    /// Blocks or unblocks the logins that an identity used to have. Returns whether it had any.
    pub(super) fn block_former_logins(&mut self, name: &IdentityName, is_blocked: bool) -> bool {
        let owned = self.former_logins.iter().filter(|(_, former)| former.owners.contains(name));
        let owned: Vec<_> = owned.map(|(login, _)| login.clone()).collect();

        for login in &owned {
            self.former_logins.entry(login.clone()).or_default().is_blocked = is_blocked;
        }
        !owned.is_empty()
    }

    /// Returns the logins that an identity used to have, and that anyone could still take up.
    pub(crate) fn unblocked_logins(&self, name: &IdentityName) -> impl Iterator<Item = &Login> {
        let logins = self.former_logins.iter().filter(move |(login, former)| {
            !former.is_blocked && former.owners.contains(name) && self.owner_name(login).is_none()
        });
        logins.map(|(login, _)| login)
    }

    /// Rejects a login that belongs to no identity, and is blocked.
    pub(super) fn require_unblocked(&self, login: &Login) -> Result<(), AccessRefusal> {
        let blocked = self.former_logins.get(login).filter(|former| former.is_blocked);
        let Some(name) = blocked.and_then(|former| former.owners.last()) else { return Ok(()) };

        Err(RefusalKind::Denied.with_message(format!(
            "this login is blocked, because it belonged to {name}, who is suspended. An admin can undo that: coffer access resume {}",
            quoted(name)
        )))
    }

    /// Returns a name, and those of all other identities that the same party has logged in as.
    pub fn aliases(&self, name: &IdentityName) -> BTreeSet<IdentityName> {
        let mut names = BTreeSet::from([name.clone()]);
        loop {
            let count = names.len();
            for (login, former) in &self.former_logins {
                let owners = former.owners.iter().chain(self.owner_name(login));
                let is_shared = login.identifies_one_holder()
                    && owners.clone().any(|name| names.contains(name));
                names.extend(owners.filter(|_| is_shared).cloned());
            }

            if names.len() == count {
                return names;
            }
        }
    }

    fn owner_name(&self, login: &Login) -> Option<&IdentityName> {
        self.owner(&Credential::Login(login.clone())).map(|identity| &identity.name)
    }
}

impl Login {
    /// Returns `false` for a user ID, which a host may give to someone else later.
    fn identifies_one_holder(&self) -> bool {
        !matches!(self, Self::User(..))
    }
}
