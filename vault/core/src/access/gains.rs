//! Compares the permissions on two secret names, to show who is affected by a move or copy.

use std::collections::BTreeMap;

use super::identity::FOREVER;
use super::names::IdentityName;
use super::policy::Policy;
use super::role::{Kind, Verb};
use crate::name::SecretName;
use crate::time::Timestamp;

type Expiries<'a> = BTreeMap<(&'a IdentityName, Verb), Timestamp>;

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

        // The members of these groups are unknown, so each group stands for them.
        let groups = IdentityName::built_in().into_iter().chain(self.provider_groups().cloned());
        let identities = self.identities().map(|identity| identity.name.clone());

        let mut gains = BTreeMap::<_, Vec<_>>::new();
        for name in groups.chain(identities) {
            let mut verbs = Verb::ALL.to_vec();
            verbs.retain(|&verb| {
                self.allowed_until(&after, &name, verb, now)
                    > self.allowed_until(&before, &name, verb, now)
            });
            if !verbs.is_empty() {
                gains.entry(verbs).or_default().push(name);
            }
        }
        gains
    }

    /// Returns when `name` loses a verb that it has itself or through a group, or `now` if it does
    /// not have that verb.
    fn allowed_until(
        &self,
        expiries: &Expiries<'_>,
        name: &IdentityName,
        verb: Verb,
        now: Timestamp,
    ) -> Timestamp {
        let identity = self.identity(name.as_str());
        let holders = identity.into_iter().flat_map(|identity| &identity.groups).chain([name]);
        let latest = holders.filter_map(|holder| expiries.get(&(holder, verb)).copied()).max();
        let identity_expiry = identity.map_or(FOREVER, |identity| identity.until);
        latest.unwrap_or(now).min(identity_expiry).max(now)
    }

    /// Returns the time until which each identity's own bindings allow each verb on a secret.
    fn expiries(&self, name: &SecretName) -> Expiries<'_> {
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
