//! Keeps granted files intact: no change may remove a granted field, switch a granted value between
//! raw bytes and a JSON object, or leave a grant without a version.

use std::collections::{BTreeMap, BTreeSet};

use crate::secret::fields::{FieldName, Form};
use crate::secret::{Class, Secret, Version, VersionLabel, VersionRef};
use crate::service::{Grant, Service, TaskSpec};
use crate::state::command::Refusal;
use crate::state::{State, invalid};

/// The reason that a grant cannot be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
enum Breakage<'a> {
    #[error("it would have no readable version")]
    NoVersion,
    #[error("version {0} is raw bytes instead of a JSON object (see --json)")]
    Raw(u32),
    #[error("version {0} is a JSON object instead of raw bytes")]
    Object(u32),
    #[error("version {0} has no field \"{1}\"")]
    NoField(u32, &'a FieldName),
}

impl State {
    /// Rejects a change to a secret or config that would break the file of a service or volume.
    pub(in crate::state) fn protect_grants(
        &self,
        class: Class,
        before: &Secret,
        after: &Secret,
    ) -> Result<(), Refusal> {
        let mut broken = BTreeMap::<_, BTreeSet<_>>::new();
        for service in self.services_granted(before.id) {
            if let Some(reason) = self.breakage_of_service(service, before, after) {
                broken.entry(reason).or_default().insert(service.spec.listed_name());
            }
        }
        let Some((reason, services)) = broken.pop_first() else { return Ok(()) };
        let name = before.name.clone();
        let reason = reason.to_string();
        let services = services.into_iter().collect();
        Err(Refusal::BreaksGrants { kind: class.into(), name, reason, services })
    }

    /// Checks a service's current spec, and the older ones that its tasks still run.
    fn breakage_of_service<'a>(
        &self,
        service: &'a Service,
        before: &Secret,
        after: &Secret,
    ) -> Option<Breakage<'a>> {
        let check_spec = |spec: &'a TaskSpec| {
            let mut grants = spec.grants.iter().filter(|grant| grant.object == before.id);
            grants.find_map(|grant| breakage(grant, before, after))
        };
        let is_running = |index| self.tasks.live(service.id).any(|task| task.spec_index == index);
        let mut old_specs = service.earlier_specs.iter();
        check_spec(&service.spec.task).or_else(|| {
            old_specs.find_map(|(index, spec)| check_spec(spec).filter(|_| is_running(*index)))
        })
    }
}

/// Rejects a grant that its version, or the version of a running canary, cannot serve.
pub(in crate::state) fn require_servable(grant: &Grant, object: &Secret) -> Result<(), Refusal> {
    let Some(reason) = breakage(grant, object, object) else { return Ok(()) };
    let class = grant.class;
    let name = &object.name;
    let text =
        format!("cannot grant {class} '{name}': {reason}. Check the grant's field and version");
    Err(invalid(text))
}

/// Rejects a template that is a JSON object, because rendering it could produce invalid JSON.
pub(in crate::state) fn refuse_object_template(
    is_template: bool,
    form: &Form,
) -> Result<(), Refusal> {
    if is_template && form.is_object() {
        return Err(invalid("a template cannot have fields: store it as raw text"));
    }
    Ok(())
}

fn breakage<'a>(grant: &'a Grant, before: &Secret, after: &Secret) -> Option<Breakage<'a>> {
    let follows = |label| grant.version == VersionRef::Label(label);
    let old = before.resolve(&grant.version);
    let Some(new) = after.resolve(&grant.version) else {
        // Activating the pending version removes its label, and tasks keep what they have.
        return (old.is_some() && !follows(VersionLabel::pending())).then_some(Breakage::NoVersion);
    };

    // A grant of `current` may also get the version that a canary is testing.
    let canary = after.pending().filter(|_| after.canary > 0 && follows(VersionLabel::current()));
    let needs_object = grant.field.is_some() || old.unwrap_or(new).form.is_object();
    [new].into_iter().chain(canary).find_map(|Version { number, form, .. }| match &grant.field {
        _ if needs_object && !form.is_object() => Some(Breakage::Raw(*number)),
        _ if !needs_object && form.is_object() => Some(Breakage::Object(*number)),
        Some(field) if !form.has(after.id, field) => Some(Breakage::NoField(*number, field)),
        Some(_) | None => None,
    })
}
