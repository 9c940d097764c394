//! Finds the fields that a volume leaves out of its variables. Only the value has their names, so
//! this decrypts it.

use std::collections::BTreeMap;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::environment::fields::FieldOmission;
use coffer_core::id::ServiceId;
use coffer_core::service::{Grant, Service};
use coffer_core::state::State;
use parking_lot::Mutex;

use super::Manager;

const WARNINGS_MAX: usize = 20;

/// Whether each volume leaves out a field, as of the log index of its or its objects' last change.
#[derive(Default)]
pub(super) struct FieldFindings(Mutex<BTreeMap<ServiceId, (u64, bool)>>);

impl Manager {
    /// Describes the fields that are left out. The reasons name variables, so they are only for a
    /// caller who could get the value.
    pub fn field_warnings(
        &self,
        state: &State,
        permissions: &Permissions,
        volume: &Service,
    ) -> Vec<String> {
        if !permissions.may_see_contents(volume) {
            return Vec::new();
        }

        let mut warnings = Vec::new();
        for (Grant { name, .. }, omission) in self.omitted_fields(state, volume) {
            let mut verbs = [Verb::Use, Verb::Read].into_iter();
            let may_know = verbs.any(|verb| permissions.may(verb, Kind::Secret, name.as_str()));
            let reason = if may_know { format!(": {omission}") } else { String::new() };
            warnings.push(format!("a field of {name} is left out{reason}"));
        }

        warnings.dedup();
        warnings.truncate(WARNINGS_MAX);
        warnings
    }

    /// Returns the names of the volumes that leave out a field.
    pub fn volumes_without_fields(&self, state: &State) -> Vec<String> {
        let findings = &mut *self.metrics().field_findings.0.lock();
        let previous = std::mem::take(findings);

        let mut names = Vec::new();
        for volume in state.volumes() {
            let sources = volume.spec.task.environment.field_sources.keys();
            let indexes =
                sources.filter_map(|id| Some(state.secrets().get(*id)?.meta.version_index));
            let Some(index) = indexes.max().map(|index| index.max(volume.meta.version_index))
            else {
                continue;
            };

            let has_omissions = match previous.get(&volume.id) {
                Some((checked, has_omissions)) if *checked == index => *has_omissions,
                Some(_) | None => !self.omitted_fields(state, volume).is_empty(),
            };
            findings.insert(volume.id, (index, has_omissions));
            names.extend(has_omissions.then(|| volume.spec.name.to_string()));
        }
        names
    }

    fn omitted_fields<'a>(
        &self,
        state: &State,
        volume: &'a Service,
    ) -> Vec<(&'a Grant, FieldOmission)> {
        let contents = &volume.spec.task;

        let mut omitted = Vec::new();
        for grant in contents.grants.iter().filter(|grant| contents.takes_fields_of(grant)) {
            let version =
                state.secrets().get(grant.object).and_then(|secret| secret.resolve(&grant.version));
            let value = version
                .and_then(|version| self.open_version(grant.class, grant.object, version).ok());

            // The nodes report a value that cannot be delivered at all.
            let variables =
                value.and_then(|value| contents.field_variables(grant, value.expose()).ok());
            let omissions = variables.into_iter().flat_map(|variables| variables.omissions);
            omitted.extend(omissions.map(|omission| (grant, omission)));
        }
        omitted
    }
}
