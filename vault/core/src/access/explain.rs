//! Queries that report who has a permission and who could grant it. They evaluate the same bindings
//! that are used to authorize calls.

use super::identity::Binding;
use super::names::IdentityName;
use super::permissions::RequiredPermission;
use super::policy::Policy;
use super::role::{Kind, Verb};
use crate::time::Timestamp;

/// An identity or a group that has a particular permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermissionHolder {
    /// An identity, a built-in group, or an OIDC provider's group.
    pub identity: IdentityName,
    pub binding: Binding,
    /// Whether the access is indirect: the identity cannot read the value, but can pass it to a
    /// service whose command it controls.
    pub is_by_use: bool,
}

impl Policy {
    /// Returns every identity and group other than root that currently has a permission.
    pub fn holders<'a>(
        &'a self,
        required: &'a RequiredPermission,
        now: Timestamp,
    ) -> impl Iterator<Item = PermissionHolder> {
        let identities = self.identities().map(|identity| identity.name.clone());
        let groups = IdentityName::built_in().into_iter().chain(self.provider_groups().cloned());
        groups.chain(identities).filter_map(move |identity_name| {
            let permissions = self.permissions_of_name(&identity_name, now);
            if let Some(binding) = permissions.binding_for(required).cloned() {
                return Some(PermissionHolder {
                    identity: identity_name,
                    binding,
                    is_by_use: false,
                });
            }
            let use_permission = RequiredPermission { verb: Verb::Use, ..required.clone() };
            let binding = permissions
                .binding_for(&use_permission)
                .filter(|_| required.verb == Verb::Read)?
                .clone();
            Some(PermissionHolder { identity: identity_name, binding, is_by_use: true })
        })
    }

    /// Returns up to `limit` identities that could grant a permission.
    pub fn granters(
        &self,
        required: &RequiredPermission,
        now: Timestamp,
        limit: usize,
    ) -> Vec<IdentityName> {
        let names = if required.kind.has_names() { &required.name } else { "*" };
        let grant_permission = RequiredPermission::new(Verb::Write, Kind::Access, names);
        self.holders(&grant_permission, now).map(|holder| holder.identity).take(limit).collect()
    }
}
