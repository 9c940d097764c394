//! Applies changes to registered service instances.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::access::{AccessRefusal, Kind, RefusalKind, RequiredPermission, Verb};
use crate::audit::ClusterAction;
use crate::catalog::registration::{
    CHECKS_PER_IDENTITY_MAX, CheckReport, INSTANCES_MAX, INSTANCES_PER_IDENTITY_MAX, Registration,
    RegistrationAction, Registrations,
};
use crate::id::ObjectId;
use crate::name::Folded;
use crate::state::command::Outcome;
use crate::state::{ActionResult, Stamp, State};

impl State {
    pub fn registrations(&self) -> &Registrations {
        &self.registrations
    }

    /// Returns the ports that probes must avoid: the cluster's, and those of this daemon's flags.
    /// They apply to every address, because a node may have more addresses than it advertises.
    pub fn reserved_ports(&self, local_ports: &[u16]) -> BTreeSet<u16> {
        let nodes = self.nodes().filter_map(|node| node.addr.parse::<SocketAddr>().ok());
        let settings = self.cluster().into_iter().map(|cluster| &cluster.settings);
        let listeners = settings.flat_map(|settings| settings.api.ports());
        nodes.map(|addr| addr.port()).chain(listeners).chain(local_ports.iter().copied()).collect()
    }

    /// Rejects a registration that conflicts with the state or exceeds a limit.
    pub fn require_registrable(&self, new: &Registration) -> Result<(), AccessRefusal> {
        // A registration outlasts its owner's session, so the groups of that session do not count.
        let purpose = "register with a permission that it has only through an OIDC provider's \
            group. Grant the role to the identity itself";
        let permissions = new.owner.permissions(&self.policy, self.clock);
        permissions.require(&to_register(new).with_action(purpose))?;

        let name = new.spec.service.as_str();
        if self.services.by_name(&Folded::of(name)).is_some() {
            let text = format!("{name} is one of Coffer's services: register under another name");
            return Err(RefusalKind::Invalid.with_message(text));
        }

        // Check the owner's instances as they would be after the registration.
        let replaced = self.registrations.replaced_by(new).map(|old| old.serial);
        let mut owned: Vec<_> =
            self.registrations.of_owner(new.owner.id).map(Arc::as_ref).collect();
        owned.retain(|instance| Some(instance.serial) != replaced);
        owned.push(new);

        // Check IDs must be unique among the owner's instances on one agent.
        let on_agent = owned.iter().filter(|instance| instance.agent == new.agent);
        let mut ids = BTreeSet::new();
        for check in on_agent.flat_map(|instance| &instance.spec.checks) {
            if !ids.insert(&check.id) {
                let text =
                    format!("check ID {:?} is already in use: choose another CheckID", check.id);
                return Err(RefusalKind::Invalid.with_message(text));
            }
        }

        let checks = owned.iter().map(|instance| instance.spec.checks.len()).sum();
        require_at_most(INSTANCES_PER_IDENTITY_MAX, owned.len(), "instances per identity")?;
        require_at_most(CHECKS_PER_IDENTITY_MAX, checks, "checks per identity")?;

        let added = usize::from(replaced.is_none());
        let total = self.registrations.len().saturating_add(added);
        require_at_most(INSTANCES_MAX, total, "registered instances")
    }

    pub(in crate::state) fn needs_of_registration(
        &self,
        action: &RegistrationAction,
    ) -> Vec<RequiredPermission> {
        match action {
            RegistrationAction::Register(new) => vec![to_register(new)],
            RegistrationAction::Deregister(serial) => {
                Vec::from_iter(self.registrations.get(*serial).map(|old| to_register(old)))
            }
            RegistrationAction::Report(_) => {
                vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster)]
            }
        }
    }

    pub(in crate::state) fn act_on_registration(
        &mut self,
        stamp: &mut Stamp,
        action: RegistrationAction,
    ) -> ActionResult {
        match action {
            RegistrationAction::Register(mut new) => {
                self.require_registrable(&new)?;
                if let Some(old) = self.registrations.replaced_by(&new).cloned() {
                    self.registrations.remove(old.serial);
                    new.spec = new.spec.with_statuses_of(&old.spec);
                }
                stamp.audit(format!("registered {new}"));
                self.registrations.insert(*new);
                self.catalog_index = stamp.index;
            }
            RegistrationAction::Deregister(serial) => self.deregister(stamp, &[serial]),
            RegistrationAction::Report(report) => self.record_checks(stamp, report),
        }
        Ok(Outcome::Done)
    }

    /// Removes the instances that have a new service's name, so that they get none of its traffic.
    pub(in crate::state) fn deregister_name(&mut self, stamp: &mut Stamp, name: &str) {
        let instances = self.registrations.named(&Folded::of(name));
        let serials: Vec<_> = instances.map(|instance| instance.serial).collect();
        self.deregister(stamp, &serials);
    }

    fn deregister(&mut self, stamp: &mut Stamp, serials: &[ObjectId]) {
        let mut removed = serials.iter().filter_map(|serial| self.registrations.remove(*serial));
        let Some(first) = removed.next() else { return };
        stamp.audit_kind = Some(ClusterAction::Deregistration);
        stamp.audit(match removed.count() {
            0 => format!("deregistered {first}"),
            count => format!("deregistered {first}, and {count} more"),
        });
        self.catalog_index = stamp.index;
    }

    fn record_checks(&mut self, stamp: &mut Stamp, report: CheckReport) {
        for (serial, statuses) in report.changed {
            let Some(old) = self.registrations.get(serial) else { continue };
            let mut new = Registration::clone(old);
            for (check, status) in new.spec.checks.iter_mut().zip(statuses) {
                check.status = status;
            }
            self.registrations.insert(new);
            self.catalog_index = stamp.index;
        }
        self.deregister(stamp, &report.expired);
    }
}

fn to_register(instance: &Registration) -> RequiredPermission {
    RequiredPermission::new(Verb::Register, Kind::Service, instance.spec.service.as_str())
}

fn require_at_most(max: usize, count: usize, noun: &str) -> Result<(), AccessRefusal> {
    if count > max {
        let text = format!("at most {max} {noun} are allowed: deregister some first");
        return Err(RefusalKind::Full.with_message(text));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
