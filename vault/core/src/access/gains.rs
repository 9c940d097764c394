//! Compares the permissions on two secret names, to show who is affected by a move or copy.

use std::collections::BTreeMap;

use super::identity::FOREVER;
use super::names::SubjectName;
use super::policy::Policy;
use super::role::{Kind, Verb};
use crate::name::SecretName;
use crate::time::Timestamp;

impl Policy {
    /// Returns the subjects that have permissions on `to` which they lack on `from`, or have there for a
    /// shorter time, grouped by those permissions. Suspended identities are treated as active.
    pub fn gains(
        &self,
        from: &SecretName,
        to: &SecretName,
        now: Timestamp,
    ) -> BTreeMap<Vec<Verb>, Vec<SubjectName>> {
        let before = self.expiries(from);
        let after = self.expiries(to);

        let mut gains = BTreeMap::<_, Vec<_>>::new();
        let groups = SubjectName::built_in().into_iter().chain(self.provider_groups().cloned());
        for subject in groups.chain(self.identities().map(|identity| identity.name.clone())) {
            let identity = self.identity(subject.as_str());
            let expiry = |expiries: &BTreeMap<(&SubjectName, Verb), Timestamp>, verb| {
                let names =
                    identity.into_iter().flat_map(|identity| &identity.groups).chain([&subject]);
                let last = names.filter_map(|name| expiries.get(&(name, verb)).copied()).max();
                last.unwrap_or(now)
                    .min(identity.map_or(FOREVER, |identity| identity.until))
                    .max(now)
            };

            let is_gained = |verb: &Verb| expiry(&after, *verb) > expiry(&before, *verb);
            let verbs: Vec<_> = Verb::ALL.iter().copied().filter(is_gained).collect();
            if !verbs.is_empty() {
                gains.entry(verbs).or_default().push(subject);
            }
        }

        gains
    }

    /// Returns the time until which each subject's own bindings allow each verb on a secret.
    fn expiries(&self, name: &SecretName) -> BTreeMap<(&SubjectName, Verb), Timestamp> {
        let mut expiries = BTreeMap::new();
        for binding in self.bindings().filter(|binding| binding.names.covers(name.as_str())) {
            for verb in Verb::ALL.iter().filter(|verb| binding.role.allows(**verb, Kind::Secret)) {
                let until = expiries.entry((&binding.subject, *verb)).or_insert(binding.until);
                *until = binding.until.max(*until);
            }
        }
        expiries
    }
}
