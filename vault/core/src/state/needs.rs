//! Which rights each command needs. There is no `_` arm: a new action does not compile without its need.

use std::sync::Arc;

use super::State;
use crate::access::{Kind, Need, Verb};
use crate::command::Action;
use crate::id::{ObjectId, ServiceId, TokenId};
#[cfg(debug_assertions)]
use crate::planted::{self, Bug};
use crate::service::{Grant, Service, ServiceSpec, TaskSpec};
use crate::time::Timestamp;
use crate::token::{NewToken, Purpose};
use crate::versioned::Class;

impl State {
    /// The rights that an action needs, the one on its own object first. An object that is not there needs none: the action is
    /// refused for that. What is as good as root needs `write` on the cluster besides: see `root_only`.
    pub fn needs(&self, action: &Action, now: Timestamp) -> Vec<Need> {
        let on = |verb, class, ids: &mut dyn Iterator<Item = ObjectId>| {
            ids.filter_map(|id| self.need_on_value(verb, class, id)).collect::<Vec<_>>()
        };
        match action {
            Action::Create(class, objects) => {
                let named = objects.iter().map(|one| Need::new(Verb::Write, *class, one.name.shared()));
                let has_driver = objects.iter().any(|one| one.driver.is_some());
                named.chain(has_driver.then(Need::to_ask_drivers)).collect()
            }
            Action::Update(class, update) => {
                let asks_otherwise = update.labels.is_some() && self.driver(update.id).is_some();
                let own = self.need_on_value(Verb::Write, *class, update.id);
                own.into_iter().chain(asks_otherwise.then(Need::to_ask_drivers)).collect()
            }
            Action::Rotate(class, all) => on(Verb::Write, *class, &mut all.iter().map(|one| one.id)),
            Action::Activate(class, all) => on(Verb::Write, *class, &mut all.iter().map(|one| one.0)),
            Action::Rollback(class, ids) => on(Verb::Write, *class, &mut ids.iter().copied()),
            Action::Read(all) => on(Verb::Read, Class::Secret, &mut all.iter().map(|one| one.0)),
            Action::Remove(class, id) => on(Verb::Remove, *class, &mut [*id].into_iter()),
            Action::DestroyVersion(class, one) => on(Verb::Remove, *class, &mut [one.id].into_iter()),
            Action::CreateService(_, spec) => {
                let own = Need::new(Verb::Write, Kind::Service, spec.name.as_str());
                [own].into_iter().chain(on_grants(Verb::Use, &spec.task.grants)).collect()
            }
            Action::UpdateService(update) => self.needs_to_change(update.id, |_| Some(&update.spec)),
            Action::RollbackService(id, _) => self.needs_to_change(*id, |known| known.previous.as_deref()),
            Action::RemoveService(id) => {
                Vec::from_iter(self.services.get(id.object()).map(|known| on_service(Verb::Remove, known)))
            }
            Action::UpdateNode(_) | Action::ConfirmNode(..) | Action::WantEpochAfter(_) => {
                vec![Need::of_all(Verb::Write, Kind::Node)]
            }
            Action::RemoveNode(..) => vec![Need::of_all(Verb::Remove, Kind::Node)],
            Action::RotateToken(..) => Need::to_add_workers().into(),
            Action::CreateToken(new) => needs_of_token(new, now),
            Action::RevokeToken(id) => self.needs_to_revoke(*id),
            // The ticket is the right.
            Action::RedeemTicket(_) => Vec::new(),
            Action::Access(step) => self.policy.needs(step, now),
            Action::SetApiRoot(..)
            | Action::Reenroll(..)
            | Action::SetAutolock(_)
            | Action::RotateUnlockKey(_)
            | Action::Root(_)
            | Action::Backup(_)
            // The cluster's own: nobody asks for them.
            | Action::CreateCluster(_)
            | Action::ChangeTasks(_)
            | Action::ReportTasks(..)
            | Action::UseEpoch(_)
            | Action::DropEpochsBefore(_)
            | Action::Reseal(_)
            | Action::RaiseLevel(_)
            | Action::AdmitNode(_)
            | Action::RenewNode(..)
            | Action::EndFormerKeys(..)
            | Action::PlaceManager(..)
            | Action::DescribeNode(..)
            | Action::ForceNewCluster(_)
            | Action::ReportNodes(_) => vec![Need::of_all(Verb::Write, Kind::Cluster)],
        }
    }

    fn need_on_value(&self, verb: Verb, class: Class, id: ObjectId) -> Option<Need> {
        let name = self.of_class(class).get(id)?.name.shared();
        Some(Need { id: Some(id), ..Need::new(verb, class, name) })
    }

    /// Whoever chooses what a service runs can read what it is granted: so that needs `use` on what it has now, too. Its running
    /// tasks hold those, and a rollback brings them back.
    fn needs_to_change<'a>(
        &'a self,
        id: ServiceId,
        next: impl Fn(&'a Service) -> Option<&'a ServiceSpec>,
    ) -> Vec<Need> {
        let Some(known) = self.services.get(id.object()) else { return Vec::new() };
        let mut needs = vec![on_service(Verb::Write, known)];
        if let Some(next) = next(known).filter(|next| !is_scaled_or_restarted(&known.spec, next)) {
            let (before, after) = (&known.spec.task.grants, &next.task.grants);
            #[cfg(debug_assertions)]
            if planted::on(Bug::UseOfNewGrantsAlone) {
                let new: Vec<_> =
                    after.iter().filter(|one| !before.contains(one)).cloned().collect();
                return needs.into_iter().chain(on_grants(Verb::Use, &new)).collect();
            }
            needs.extend(on_grants(Verb::Use, after).chain(on_grants(Verb::Use, before)));
        }
        needs
    }

    fn needs_to_revoke(&self, id: TokenId) -> Vec<Need> {
        match self.tokens.get(id).map(|token| &token.purpose) {
            Some(Purpose::Ticket { grants, .. }) => {
                // Who sees a ticket need not see what it grants.
                let hidden =
                    |(need, grant): (Need, &Grant)| Need { id: Some(grant.object), ..need };
                on_grants(Verb::Read, grants)
                    .zip(grants)
                    .map(hidden)
                    .chain([sees_nodes()])
                    .collect()
            }
            Some(Purpose::Join { .. }) | None => Need::to_add_workers().into(),
        }
    }
}

impl Need {
    /// A worker gets the secrets of whatever is scheduled on it, so its join token is worth all of them.
    pub fn to_add_workers() -> [Self; 2] {
        [Self::of_all(Verb::Write, Kind::Node), Self::of_all(Verb::Read, Kind::Secret)]
    }

    /// A secret's name and labels are the question to its plugin: whoever chooses them gets any value behind it.
    pub fn to_ask_drivers() -> Self {
        Self::of_all(Verb::Write, Kind::Secret)
    }
}

/// A ticket shows values on a worker's terminal, for as long as it lasts.
fn needs_of_token(new: &NewToken, now: Timestamp) -> Vec<Need> {
    let Purpose::Ticket { grants, .. } = &new.purpose else { return Need::to_add_workers().into() };
    let until = now.plus(new.ttl_secs.unwrap_or(u64::MAX).saturating_mul(1_000_000_000));
    on_grants(Verb::Read, grants).map(|need| Need { until, ..need }).chain([sees_nodes()]).collect()
}

/// So that a ticket that grants nothing needs something, too.
fn sees_nodes() -> Need {
    Need::of_all(Verb::See, Kind::Node)
}

fn on_service(verb: Verb, service: &Service) -> Need {
    Need {
        id: Some(service.id.object()),
        ..Need::new(verb, Kind::Service, service.spec.name.as_str())
    }
}

/// By the name that a grant says: one whose object has another name grants nothing.
fn on_grants(verb: Verb, grants: &[Grant]) -> impl Iterator<Item = Need> {
    grants.iter().map(move |grant| Need::new(verb, grant.class, grant.name.shared()))
}

/// Whether nothing changes but how many tasks there are, and that they start anew.
fn is_scaled_or_restarted(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let task = TaskSpec { forced: before.task.forced, ..TaskSpec::clone(&after.task) };
    *before == ServiceSpec { replicas: before.replicas, task: Arc::new(task), ..after.clone() }
}
