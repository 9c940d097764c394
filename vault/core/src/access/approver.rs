//! Who approved something that gives access later, and which permissions that person has now.
//!
//! A followed folder, an automatic rollback, a schedule and a canary each store an [`Approver`], and
//! ask [`Policy::permissions_of_approver`] whenever they are about to act.

use std::fmt;

use super::{Identity, IdentityName, Login, Permissions, Policy, SOCKET_GROUP};
use crate::id::ObjectId;
use crate::time::Timestamp;

/// A caller other than root who approved something.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Approver {
    /// An identity or a built-in group. A schedule from 0.10 may name any group.
    pub name: IdentityName,
    /// The identity's ID, which stands for all of its credentials. Replacing a token thus ends
    /// nothing, and a later identity with the same name inherits nothing. Without an ID, as in a
    /// backup from 0.10, the name decides.
    pub id: Option<ObjectId>,
}

impl Approver {
    /// Parses the result of `to_stored`.
    pub fn parse_stored(text: &str) -> Option<Self> {
        let (name, id) = match text.split_once('#') {
            Some((name, id)) => (name, Some(ObjectId::parse(id).ok()?)),
            None => (text, None),
        };
        Some(Self { name: IdentityName::parse(name).ok()?, id })
    }

    /// Returns `NAME#ID`, or only the name.
    pub fn to_stored(&self) -> String {
        self.id.map_or_else(|| self.name.to_string(), |id| format!("{}#{id}", self.name))
    }
}

impl fmt::Display for Approver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

impl Permissions {
    /// Returns the caller as an approver, or `None` for root.
    pub(crate) fn approver(&self) -> Option<Approver> {
        let name = IdentityName::parse(self.names().next()?).ok()?;
        Some(Approver { name, id: self.identity().map(|identity| identity.id) })
    }
}

impl Identity {
    /// Returns the groups that one of its logins would bring.
    fn login_groups(&self) -> impl Iterator<Item = &str> {
        let has_login = |group: &&IdentityName| {
            let mut issuers = self.logins.iter().filter_map(Login::issuer);
            issuers.any(|issuer| group.issuer() == Some(issuer.as_str()))
        };
        let from_provider = self.provider_groups.iter().filter(has_login).map(IdentityName::as_str);

        let is_local = self.logins.iter().any(|login| matches!(login, Login::User(..)));
        from_provider.chain(is_local.then_some(SOCKET_GROUP))
    }
}

impl Policy {
    /// Returns the permissions that an approver has now. `None` stands for root.
    pub fn permissions_of_approver(
        &self,
        approver: Option<&Approver>,
        now: Timestamp,
    ) -> Permissions {
        let Some(Approver { name, id }) = approver else { return Permissions::root() };

        let identity = self.identity(name.as_str());
        if id.is_some() && *id != identity.map(|identity| identity.id) {
            return Permissions::default();
        }

        let mut permissions = self.permissions_of_name(name, now);
        if let Some(identity) = identity.filter(|identity| identity.is_active(now)) {
            let bindings = identity.login_groups().filter_map(|name| self.shared_bindings_of(name));
            permissions.bindings.extend(bindings);
        }
        permissions
    }
}
