//! Queries that report who has a right and who could grant it. They evaluate the same bindings that
//! are used to authorize calls.

use super::identity::Binding;
use super::names::SubjectName;
use super::policy::Policy;
use super::rights::RequiredRight;
use super::role::{Kind, Verb};
use crate::time::Timestamp;

/// A subject that has a particular right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RightHolder {
    /// An identity, a built-in group, or an OIDC provider's group.
    pub subject: SubjectName,
    pub binding: Binding,
    /// Whether the access is indirect: the subject cannot read the value, but can pass it to a
    /// service whose command it controls.
    pub is_by_use: bool,
}

impl Policy {
    /// Returns every subject other than root that currently has a right.
    pub fn holders<'a>(
        &'a self,
        required: &'a RequiredRight,
        now: Timestamp,
    ) -> impl Iterator<Item = RightHolder> {
        let identities = self.identities().map(|identity| identity.name.clone());
        let groups = SubjectName::built_in().into_iter().chain(self.provider_groups().cloned());
        groups.chain(identities).filter_map(move |subject| {
            let rights = self.rights_of_subject(&subject, now);
            if let Some(binding) = rights.binding_for(required).cloned() {
                return Some(RightHolder { subject, binding, is_by_use: false });
            }
            let use_right = RequiredRight { verb: Verb::Use, ..required.clone() };
            let binding =
                rights.binding_for(&use_right).filter(|_| required.verb == Verb::Read)?.clone();
            Some(RightHolder { subject, binding, is_by_use: true })
        })
    }

    /// Returns up to `limit` identities that could grant a right.
    pub fn granters(
        &self,
        required: &RequiredRight,
        now: Timestamp,
        limit: usize,
    ) -> Vec<SubjectName> {
        let names = if required.kind.has_names() { &required.name } else { "*" };
        let grant_right = RequiredRight::new(Verb::Write, Kind::Access, names);
        self.holders(&grant_right, now).map(|holder| holder.subject).take(limit).collect()
    }
}
