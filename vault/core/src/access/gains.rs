//! Compares the permissions on two secret names, to show who is affected by a move or copy.

use std::collections::BTreeMap;

use super::identity::FOREVER;
use super::names::IdentityName;
use super::policy::Policy;
use super::role::{Kind, Verb};
use crate::name::SecretName;
use crate::time::Timestamp;

impl Policy {
    /// Returns the identities that have permissions on `to` which they lack on `from`, or have
    /// there for a shorter time, grouped by those permissions. Suspended identities are treated as
    /// active.
    pub fn gains(
        &self,
        from: &SecretName,
        to: &SecretName,
        now: Timestamp,
    ) -> BTreeMap<Vec<Verb>, Vec<IdentityName>> {
        let before = self.expiries(from);
        let after = self.expiries(to);

        let mut gains = BTreeMap::<_, Vec<_>>::new();
        let groups = IdentityName::built_in().into_iter().chain(self.provider_groups().cloned());
        for identity_name in groups.chain(self.identities().map(|identity| identity.name.clone())) {
            let identity = self.identity(identity_name.as_str());
            let expiry = |expiries: &BTreeMap<(&IdentityName, Verb), Timestamp>, verb| {
                let names = identity
                    .into_iter()
                    .flat_map(|identity| &identity.groups)
                    .chain([&identity_name]);
                let last = names.filter_map(|name| expiries.get(&(name, verb)).copied()).max();
                last.unwrap_or(now)
                    .min(identity.map_or(FOREVER, |identity| identity.until))
                    .max(now)
            };

            let is_gained = |verb: &Verb| expiry(&after, *verb) > expiry(&before, *verb);
            let verbs: Vec<_> = Verb::ALL.iter().copied().filter(is_gained).collect();
            if !verbs.is_empty() {
                gains.entry(verbs).or_default().push(identity_name);
            }
        }

        gains
    }

    /// Returns the time until which each identity's own bindings allow each verb on a secret.
    fn expiries(&self, name: &SecretName) -> BTreeMap<(&IdentityName, Verb), Timestamp> {
        let mut expiries = BTreeMap::new();
        for binding in self.bindings().filter(|binding| binding.names.covers(name.as_str())) {
            for verb in Verb::ALL.iter().filter(|verb| binding.role.allows(**verb, Kind::Secret)) {
                let until = expiries.entry((&binding.identity, *verb)).or_insert(binding.until);
                *until = binding.until.max(*until);
            }
        }
        expiries
    }
}
