//! Object lookup and listing, filtered by what the caller may see. Hidden objects behave as if they
//! did not exist, and never make a reference ambiguous.

use std::sync::Arc;

use super::RefusalKind;
use crate::access::{Kind, Permissions, Verb};
use crate::health::HealthFacts;
use crate::name::{Folded, Named};
use crate::secret::canary::Failure;
use crate::secret::{Class, Secret};
use crate::service::Service;
use crate::state::command::{ObjectKind, Refusal};
use crate::state::event::Event;
use crate::state::table::{LookupError, Table};
use crate::state::{CertificateProblems, DeliveryProblems, State};

impl From<ObjectKind> for Kind {
    fn from(kind: ObjectKind) -> Self {
        match kind {
            ObjectKind::Secret => Self::Secret,
            ObjectKind::Config => Self::Config,
            ObjectKind::Service | ObjectKind::Volume => Self::Service,
            ObjectKind::Node => Self::Node,
            ObjectKind::Cluster | ObjectKind::Token => Self::Cluster,
        }
    }
}

impl Permissions {
    /// Finds a secret or config by name or ID, considering only those that the caller may see.
    pub fn find_secret<'a>(
        &self,
        state: &'a State,
        class: Class,
        reference: &str,
    ) -> Result<&'a Arc<Secret>, Refusal> {
        self.find(class, state.of_class(class), reference)
    }

    /// Finds a service by name or ID, considering only those that the caller may see.
    pub fn find_service<'a>(
        &self,
        state: &'a State,
        reference: &str,
    ) -> Result<&'a Arc<Service>, Refusal> {
        self.find_of_kind(ObjectKind::Service, state, reference)
    }

    pub fn find_volume<'a>(
        &self,
        state: &'a State,
        reference: &str,
    ) -> Result<&'a Arc<Service>, Refusal> {
        self.find_of_kind(ObjectKind::Volume, state, reference)
    }

    pub fn find_service_or_volume<'a>(
        &self,
        state: &'a State,
        reference: &str,
    ) -> Result<&'a Arc<Service>, Refusal> {
        self.find(ObjectKind::Service, state.services(), reference)
    }

    fn find_of_kind<'a>(
        &self,
        kind: ObjectKind,
        state: &'a State,
        reference: &str,
    ) -> Result<&'a Arc<Service>, Refusal> {
        let found = self.find(kind, state.services(), reference)?;
        let actual = found.spec.kind();
        if actual == kind {
            return Ok(found);
        }
        let text =
            format!("{} is a {actual}, not a {kind}: use 'coffer {actual}'", found.spec.name);
        Err(RefusalKind::NotFound.with_message(text).into())
    }

    fn find<'a, T: Named>(
        &self,
        kind: impl Into<ObjectKind>,
        table: &'a Table<T>,
        reference: &str,
    ) -> Result<&'a Arc<T>, Refusal> {
        let kind = kind.into();
        let is_visible =
            |object: &T| self.is_root() || self.may(Verb::See, kind, object.folded().as_str());
        table.find_among(reference, is_visible).map_err(|error| match error {
            LookupError::NotFound if !self.may(Verb::See, kind, "*") => {
                self.not_found(kind, reference).into()
            }
            LookupError::NotFound | LookupError::Ambiguous(_) => {
                Refusal::lookup(kind, reference, error)
            }
        })
    }

    /// Lists the objects that the caller may see and whose names sort after `after`, in name order.
    /// Only the visible name ranges are scanned, so hidden objects are never visited.
    pub fn list<'a, T: Named>(
        &self,
        kind: impl Into<Kind>,
        table: &'a Table<T>,
        after: Option<&'a Folded>,
    ) -> impl Iterator<Item = &'a Arc<T>> {
        self.visible_patterns(kind.into()).into_iter().flat_map(move |names| {
            let entries = table.named_from(&Folded::of(names.prefix()), after);
            entries
                .take_while(move |(name, _)| names.covers(name.as_str()))
                .map(|(_, object)| object)
        })
    }

    /// Like `list`, but scans only the names that start with `prefix`.
    pub fn list_under<'a, T: Named>(
        &self,
        kind: impl Into<Kind>,
        table: &'a Table<T>,
        prefix: &'a Folded,
        after: Option<&'a Folded>,
    ) -> impl Iterator<Item = &'a Arc<T>> {
        self.visible_patterns(kind.into()).into_iter().flat_map(move |names| {
            table
                .named_from(prefix.max(&Folded::of(names.prefix())), after)
                .take_while(move |(name, _)| {
                    name.starts_with(prefix) && names.covers(name.as_str())
                })
                .map(|(_, object)| object)
        })
    }

    /// Returns the number of objects that the caller may see.
    pub fn count<T: Named>(&self, kind: Kind, table: &Table<T>) -> usize {
        if self.may(Verb::See, kind, "*") {
            table.len()
        } else {
            self.list(kind, table, None).count()
        }
    }

    /// Removes objects that the caller may not see from the warnings of `coffer status`.
    pub fn filter_health_facts(&self, state: &State, facts: &mut HealthFacts) {
        // The exposure facts were gathered with root's permissions, so gather them again.
        if !self.is_root() {
            facts.exposure = state.exposure_facts(self, facts.time.now);
        }

        facts.stored_certificates.retain(|stored| self.may(Verb::See, stored.class, &stored.name));
        for secrets in [&mut facts.expiry.expired, &mut facts.expiry.expiring] {
            secrets.retain(|secret| self.may(Verb::See, Kind::Secret, &secret.name));
        }

        if !self.may(Verb::Read, Kind::Secret, "*") {
            // Round the memory usage up to a whole MiB, because an exact byte count would reveal
            // the length of each new value.
            let rounded = facts.memory_used.next_multiple_of(1 << 20);
            // Rounding must not push the usage beyond the budget. Usage that is already beyond it
            // is reported as it is.
            facts.memory_used = rounded.min(facts.memory_used.max(facts.memory_budget));
        }

        if !self.may(Verb::Read, Kind::Audit, "*") {
            facts.full_limits.clear();
            facts.slowed_callers.clear();
        }

        for rounds in [&mut facts.rotations, &mut facts.delivery.waiting_rounds] {
            rounds.retain(|(name, _)| self.may(Verb::See, Kind::Secret, name.as_str()));
            for (_, failure) in rounds {
                failure.reason = self.visible_reason(failure).to_owned();
            }
        }
        for names in [&mut facts.services.crashing, &mut facts.services.short] {
            names.retain(|name| self.may(Verb::See, Kind::Service, name));
        }

        self.filter_certificate_problems(&mut facts.certificates);
        self.filter_delivery_problems(state, &mut facts.delivery);
    }

    fn filter_certificate_problems(&self, problems: &mut CertificateProblems) {
        problems.failing.retain(|name| self.may(Verb::See, Kind::Service, name));
        problems.unloaded.retain(|name| self.may(Verb::See, Kind::Service, name));
        problems.cut_off.retain(|(name, _)| self.may(Verb::See, Kind::Service, name));
        problems.overdue.retain(|(scope, _)| self.may(Verb::See, Kind::Cert, scope));
        problems.revoked_keys.retain(|(scope, _)| self.may(Verb::See, Kind::Cert, scope));
        problems.restored_keys.retain(|(scope, _)| self.may(Verb::See, Kind::Cert, scope));
    }

    /// Removes the problems of services, volumes and secrets that the caller may not see.
    fn filter_delivery_problems(&self, state: &State, delivery: &mut DeliveryProblems) {
        for holders in [
            &mut delivery.failing_holders,
            &mut delivery.mistyped_holders,
            &mut delivery.unrestartable_holders,
        ] {
            holders.retain(|holder| self.may(Verb::See, Kind::Service, &holder.volume));
        }

        // These descriptions name secrets, so they need the same permissions as the volume's files.
        for holders in [&mut delivery.holders_without_values, &mut delivery.overridden_holders] {
            holders.retain(|holder| {
                let volume = state.service_named(&holder.volume);
                volume.is_some_and(|volume| self.may_see_contents(volume))
            });
        }

        // A file's name usually reveals its secret's. The cluster may have lost that secret, so
        // there is no name to check, and the caller must be allowed to see all secrets.
        delivery.newer_files.retain(|(volume, _)| {
            self.may(Verb::Read, Kind::Service, volume) && self.may(Verb::See, Kind::Secret, "*")
        });
        delivery.volume_errors.retain(|(volume, _)| self.may(Verb::Read, Kind::Service, volume));

        for names in [
            &mut delivery.failed_restarts,
            &mut delivery.slow_to_stop,
            &mut delivery.unplaced_volumes,
            &mut delivery.failed_volumes,
            &mut delivery.retained_volumes,
            &mut delivery.incomplete_volumes,
            &mut delivery.incomplete_services,
            &mut delivery.unused_variables,
        ] {
            names.retain(|name| self.may(Verb::See, Kind::Service, name));
        }

        for objects in [
            &mut delivery.lagging,
            &mut delivery.failed_canaries,
            &mut delivery.untested_canaries,
            &mut delivery.stale,
            &mut delivery.failing_tasks,
        ] {
            objects.retain(|(class, name)| self.may(Verb::See, *class, name));
        }
    }

    /// Returns the reason for a failure if the caller may read the service that caused it, because
    /// it may quote a command or a health check's output.
    pub fn visible_reason<'a>(&self, failure: &'a Failure) -> &'a str {
        if failure.service.is_empty() || self.may(Verb::Read, Kind::Service, &failure.service) {
            &failure.reason
        } else {
            "the cause is in a service that you may not read"
        }
    }

    /// Returns whether the caller may see a volume's files and errors, which name its secrets.
    pub fn may_see_contents(&self, volume: &Service) -> bool {
        let mut folders = volume.spec.task.environment.folders.iter();
        self.may(Verb::Read, Kind::Service, volume.spec.name.as_str())
            && folders.all(|folder| self.may(Verb::See, Kind::Secret, &format!("{folder}*")))
            && volume
                .spec
                .task
                .grants
                .iter()
                .all(|grant| self.may(Verb::See, grant.class, grant.name.as_str()))
    }

    /// Returns whether the caller may see an event.
    pub fn may_see_event(&self, event: &Event) -> bool {
        self.may(Verb::See, event.kind, &event.name)
    }
}
