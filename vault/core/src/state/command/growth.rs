//! Tracks how much memory and how many tasks a change adds, and rejects changes that exceed the
//! limits. The check runs before a command is proposed, because the state machine applies whatever
//! is in the log.

use std::sync::Arc;

use crate::access::{Kind, Names, Permissions, Verb};
use crate::id::ServiceId;
use crate::labels::Labels;
use crate::limits::{ROOT_RESERVE_DIVISOR, TASK_UNIT_BYTES, TASKS_MAX};
use crate::name::{Folded, Named};
use crate::number::saturate;
use crate::secret::expiry::ExpiryChange;
use crate::secret::{Secret, object_bytes, version_bytes};
use crate::service::{FailureAction, Service, ServiceSpec, Update};
use crate::state::State;
use crate::state::command::{
    Action, Actor, NewObject, NewVersion, NodeAction, SecretAction, ServiceAction,
};
use crate::state::table::Table;
use crate::time::Timestamp;

/// The amount of memory and the number of tasks that a change adds to the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    pub memory_bytes: u64,
    pub tasks: u64,
}

impl Growth {
    /// Returns the quota that equals `percent` of the memory budget and of the task limit.
    pub fn share(memory_budget: u64, percent: u8) -> Self {
        let percent_of = |total: u64| (total / 100).saturating_mul(percent.into());
        Self { memory_bytes: percent_of(memory_budget), tasks: percent_of(TASKS_MAX) }
    }

    /// Returns the saturating sum.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self {
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            tasks: self.tasks.saturating_add(other.tasks),
        }
    }

    /// Returns the saturating difference.
    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            tasks: self.tasks.saturating_sub(other.tasks),
        }
    }
}

/// An error for a change that exceeds a memory or task limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CapacityError {
    #[error(
        "secrets, configs and services would use {used} bytes of memory, but only {budget} are allowed: remove some, or raise --memory-budget. Deleted secrets count until they are purged"
    )]
    Memory { used: u64, budget: u64 },
    #[error(
        "the cluster would have {requested} tasks, but the limit is {max} (large tasks count as several): scale services down, or remove some"
    )]
    Tasks { requested: u64, max: u64 },
    #[error(
        "the secrets, configs and services under your prefix would use {used} bytes of memory, but the limit for the prefix is {share} bytes: remove some, or ask an operator to raise --prefix-share"
    )]
    MemoryShare { used: u64, share: u64 },
    #[error(
        "the services under your prefix would have {requested} tasks, but the limit for the prefix is {share} (large tasks count as several): scale services down, or ask an operator to raise --prefix-share"
    )]
    TaskShare { requested: u64, share: u64 },
}

impl State {
    /// Returns how much memory and how many tasks an action adds. An action that only removes or
    /// replaces something adds nothing. Only changes to services can add tasks.
    pub fn growth(&self, action: &Action) -> Growth {
        let memory_bytes = match action {
            Action::Secret(SecretAction::Create(_, objects)) => {
                objects.iter().map(|object| self.new_bytes(object)).fold(0, u64::saturating_add)
            }
            Action::Secret(SecretAction::Copy(_, copy)) => self.new_bytes(copy),
            Action::Secret(SecretAction::Batch(batch)) => {
                let sizes = batch.steps.iter().map(|step| self.growth(step).memory_bytes);
                sizes.fold(0, u64::saturating_add)
            }
            Action::Secret(SecretAction::Rename(id, name)) => {
                self.rename_bytes(*id, name).saturating_add(self.subscriber_bytes(name.as_str()))
            }
            Action::Secret(SecretAction::Rotate(_, versions)) => {
                versions.iter().map(NewVersion::memory_bytes).fold(0, u64::saturating_add)
            }
            Action::Secret(SecretAction::Update(class, update)) => {
                let old = self.of_class(*class).get(update.id).map(|object| &object.labels);
                label_growth(old, update.labels.as_ref())
                    .saturating_add(update.expiry.memory_bytes())
            }
            Action::Secret(SecretAction::Rotation(action)) => self.growth_of_rotation(action),
            Action::Secret(SecretAction::Consul(action)) => self.growth_of_keys(action),
            Action::Secret(SecretAction::Kv(action)) => self.growth_of_kv(action),
            Action::Node(NodeAction::Update(update)) => {
                label_growth(self.node(update.id).map(|node| &node.labels), update.labels.as_ref())
            }
            Action::Service(ServiceAction::Create(_, spec)) => return self.growth_of(None, spec),
            // The previous spec is retained for rollbacks, so the full size of the new spec counts
            // as growth.
            Action::Service(ServiceAction::Update(update)) => {
                return self.growth_of(Some(update.id), &update.spec);
            }
            // Both specs are stored already, so a rollback can only add tasks.
            Action::Service(ServiceAction::Rollback(id, _)) => {
                let service = self.services().get(id.object());
                let previous = service.and_then(|service| service.previous.as_deref());
                let growth = previous.map_or_default(|spec| self.growth_of(Some(*id), spec));
                return Growth { memory_bytes: 0, ..growth };
            }
            Action::Secret(_)
            | Action::Service(_)
            | Action::Node(_)
            | Action::Keys(_)
            | Action::Cluster(_)
            | Action::Cert(_)
            | Action::Acme(_)
            | Action::Access(_)
            | Action::Audit(_)
            | Action::Case(_) => 0,
        };
        Growth { memory_bytes, tasks: 0 }
    }

    /// Returns the memory of a new object, and of the grants to the subscribers of its folders.
    fn new_bytes(&self, object: &NewObject) -> u64 {
        object.memory_bytes().saturating_add(self.subscriber_bytes(object.name.as_str()))
    }

    /// Returns how much memory and how many tasks are added by creating or updating a service with
    /// this spec.
    fn growth_of(&self, id: Option<ServiceId>, spec: &ServiceSpec) -> Growth {
        let nodes = self.nodes().count();
        let has_folders = !spec.task.environment.folders.is_empty();
        let expanded = has_folders.then(|| self.expand(spec, &[], true).spec);
        let spec = expanded.as_ref().unwrap_or(spec);
        let existing = id.and_then(|id| self.services().get(id.object()));
        let before = existing.map_or(0, |service| tasks_of_service(service, nodes));
        let new_tasks = tasks_of(spec, nodes);
        let rollback_tasks = existing.filter(|_| rolls_back(spec)).map_or(0, |existing| {
            let current = tasks_of(&existing.spec, nodes);
            // If the update changes nothing, the rollback target is still the previous spec, so
            // count that spec as well.
            let previous = existing.previous.as_deref().filter(|_| current == new_tasks);
            current.max(previous.map_or(0, |previous| tasks_of(previous, nodes)))
        });
        let tasks = new_tasks.max(rollback_tasks).saturating_sub(before);
        Growth { memory_bytes: spec.memory_bytes(), tasks }
    }

    /// Rejects a change that would exceed the memory budget or the task limit. `in_flight` is the
    /// growth of all in-flight changes, including this one. The last 10% of each limit is reserved
    /// for root, so that no other caller can keep root from rotating a secret or running a service.
    pub fn check_capacity(
        &self,
        actor: Option<&Actor>,
        growth: Growth,
        in_flight: Growth,
        memory_budget: u64,
    ) -> Result<(), CapacityError> {
        let is_root = actor.is_some_and(|actor| self.is_root(actor.caller));
        let available = |limit: u64| {
            if is_root { limit } else { limit.saturating_sub(limit / ROOT_RESERVE_DIVISOR) }
        };
        if growth.memory_bytes > 0 {
            let used = self.total_memory_bytes().saturating_add(in_flight.memory_bytes);
            let budget = available(memory_budget);
            if used > budget {
                return Err(CapacityError::Memory { used, budget });
            }
        }
        if growth.tasks > 0 {
            let requested = self.counted_tasks().saturating_add(in_flight.tasks);
            let max = available(TASKS_MAX);
            if requested > max {
                return Err(CapacityError::Tasks { requested, max });
            }
        }
        Ok(())
    }

    /// Returns the name prefixes whose quotas a change counts against. These are the prefixes of
    /// the bindings that allow the change. No quota applies to a caller whose permission covers all
    /// names.
    pub fn charged_prefixes(
        &self,
        permissions: &Permissions,
        action: &Action,
        now: Timestamp,
    ) -> Vec<Names> {
        // The leader proposes a round's version, but on behalf of the schedule's author.
        if let Some((secret, Some(author))) = self.round_of(action) {
            let permissions = self.policy.permissions_of_approver(Some(author), now);
            if permissions.may(Verb::Write, Kind::Secret, "*") {
                return Vec::new();
            }
            return Vec::from_iter(self.policy.team_of(secret.name.as_str()).cloned());
        }
        if permissions.bindings().all(|binding| binding.names.is_all()) {
            return Vec::new();
        }

        let mut needs = self.required_permissions(action, now);
        needs
            .retain(|need| need.verb == Verb::Write && !permissions.may(need.verb, need.kind, "*"));
        let bindings = needs.iter().filter_map(|need| permissions.binding_for(need));
        Names::widest(bindings.map(|binding| binding.names.clone()))
    }

    /// Rejects a change that would push a name prefix over its quota (`share`). `in_flight` lists
    /// the growth of all in-flight changes, including this one.
    ///
    /// The quota applies to the broadest prefix in any binding that covers `prefix`. Otherwise a
    /// team lead could multiply the quota by granting roles over narrower prefixes.
    pub fn check_prefix_share(
        &self,
        prefix: &Names,
        growth: Growth,
        in_flight: &[(Names, Growth)],
        share: Growth,
    ) -> Result<(), CapacityError> {
        let sum = |names: &Names| {
            let covered = in_flight.iter().filter(|(other, _)| names.covers(other.as_str()));
            covered.fold(Growth::default(), |sum, (_, growth)| sum.with(*growth))
        };
        let total_bytes = self.total_memory_bytes().saturating_add(sum(&Names::all()).memory_bytes);
        if growth.tasks == 0 && total_bytes <= share.memory_bytes {
            return Ok(());
        }
        let team = self.policy.team_of(prefix.as_str()).unwrap_or(prefix);
        let Growth { memory_bytes: used, tasks: requested } = self.usage_of(team).with(sum(team));
        if growth.memory_bytes > 0 && used > share.memory_bytes {
            return Err(CapacityError::MemoryShare { used, share: share.memory_bytes });
        }
        if growth.tasks > 0 && requested > share.tasks {
            return Err(CapacityError::TaskShare { requested, share: share.tasks });
        }
        Ok(())
    }

    /// Returns how much all services count toward the task limit.
    pub(crate) fn counted_tasks(&self) -> u64 {
        let nodes = self.nodes().count();
        self.services()
            .iter()
            .map(|service| tasks_of_service(service, nodes))
            .fold(0, u64::saturating_add)
    }

    fn usage_of(&self, names: &Names) -> Growth {
        let memory_bytes = self.totaled_bytes(names).unwrap_or_else(|| self.counted_bytes(names));

        let nodes = self.nodes().count();
        let services = matching_objects(self.services(), names).map(|service| Growth {
            memory_bytes: service.memory_bytes(),
            tasks: tasks_of_service(service, nodes),
        });
        services.fold(Growth { memory_bytes, tasks: 0 }, Growth::with)
    }

    /// Returns the memory of the secrets, deleted secrets and configs that match a pattern, if it
    /// has running totals.
    pub(in crate::state) fn totaled_bytes(&self, names: &Names) -> Option<u64> {
        [&self.secrets.by_prefix, &self.configs.by_prefix, &self.trash.by_prefix]
            .into_iter()
            .try_fold(0_u64, |sum, totals| Some(sum.saturating_add(totals.memory_bytes(names)?)))
    }

    /// Like `totaled_bytes`, but visits every object. This is for a single name, or a prefix that
    /// is too long to have a total.
    pub(in crate::state) fn counted_bytes(&self, names: &Names) -> u64 {
        let values =
            matching_objects(self.secrets(), names).chain(matching_objects(self.configs(), names));
        let deleted = self.trash.matching(names.clone(), None).map(|deleted| &deleted.secret);
        let values = values.map(AsRef::as_ref).chain(deleted);
        values.map(Secret::memory_bytes).fold(0, u64::saturating_add)
    }
}

fn matching_objects<'a, T: Named>(
    table: &'a Table<T>,
    names: &'a Names,
) -> impl Iterator<Item = &'a Arc<T>> {
    let entries = table.named_from(&Folded::of(names.prefix()), None);
    entries.take_while(|(name, _)| names.covers(name.as_str())).map(|(_, object)| object)
}

/// Returns how much larger the `new` labels are than the `old` ones that they replace.
pub(in crate::state) fn label_growth(old: Option<&Labels>, new: Option<&Labels>) -> u64 {
    new.map_or(0, Labels::memory_bytes).saturating_sub(old.map_or(0, Labels::memory_bytes))
}

fn rolls_back(spec: &ServiceSpec) -> bool {
    spec.update.on_failure == FailureAction::Rollback
}

/// Returns how much a service counts toward the task limit. An automatic rollback bypasses the
/// limit check, so capacity for the previous spec stays reserved until the update finishes.
fn tasks_of_service(service: &Service, nodes: usize) -> u64 {
    let may_roll_back =
        rolls_back(&service.spec) && service.update.as_ref().is_some_and(Update::is_in_progress);
    let previous = service.previous.as_deref().filter(|_| may_roll_back);
    tasks_of(&service.spec, nodes).max(previous.map_or(0, |previous| tasks_of(previous, nodes)))
}

/// Returns how much a spec counts toward the task limit. A global service has one task per node.
///
/// A large task counts as several, because its node receives the whole spec and a version of every
/// granted object. A service without tasks counts as one, because the scheduler still has to
/// process it.
fn tasks_of(spec: &ServiceSpec, nodes: usize) -> u64 {
    let tasks = if spec.is_global() { saturate::<u64>(nodes) } else { spec.replicas };
    // The names of grants are left out, because a rename changes them without this check.
    let names: usize = spec.task.grants.iter().map(|grant| grant.name.as_str().len()).sum();
    let bytes = spec.memory_bytes().saturating_sub(u64::try_from(names).unwrap_or(0));
    tasks.max(1).saturating_mul(bytes.div_ceil(TASK_UNIT_BYTES))
}

impl NewObject {
    fn memory_bytes(&self) -> u64 {
        object_bytes(&self.name, &self.labels)
            .saturating_add(version_bytes(&self.sealed, &self.form))
            .saturating_add(self.expiry.memory_bytes())
    }
}

impl NewVersion {
    fn memory_bytes(&self) -> u64 {
        version_bytes(&self.sealed, &self.form)
            .saturating_add(ExpiryChange::of_date(self.expires).memory_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Caller;
    use crate::id::{NodeId, ObjectId};
    use crate::name::ServiceName;
    use crate::secret::Class;
    use crate::service::tests::{grant, spec, spec_with_grants};
    use crate::state::command::{NodeUpdate, UpdateObject, UpdateService};
    use crate::state::tests::{at, cluster, create_secret};

    const LONG: u64 = 10_000;

    fn labels(bytes: u64) -> Labels {
        let value = "v".repeat(usize::try_from(bytes).unwrap());
        Labels::parse([("k".to_owned(), value)].into()).unwrap()
    }

    fn service() -> ServiceId {
        ServiceId::from_entropy([8; 17])
    }

    /// Returns actions that each carry `bytes` bytes of labels.
    fn changes(bytes: u64) -> [Action; 4] {
        let labels = || Some(labels(bytes));
        let web = || Box::new(ServiceSpec { labels: labels().unwrap(), ..spec("web") });
        let id = ObjectId::from_entropy([5; 17]);
        let node = NodeId::from_entropy([2; 17]);
        let object = UpdateObject {
            id,
            expected: None,
            labels: labels(),
            limit: None,
            expiry: ExpiryChange::default(),
        };
        let expected = None;
        let role = None;
        let availability = None;
        let node = NodeUpdate { id: node, expected, role, availability, labels: labels() };
        let scaled = Box::new(ServiceSpec { replicas: 2, ..*web() });
        let update = UpdateService { id: service(), expected: None, spec: scaled };
        [
            Action::Secret(SecretAction::Update(Class::Secret, object)),
            Action::Node(NodeAction::Update(node)),
            Action::Service(ServiceAction::Create(service(), web())),
            Action::Service(ServiceAction::Update(update)),
        ]
    }

    #[test]
    fn predicted_growth_matches_actual_growth() {
        let mut state = cluster();
        state.run(2, at(11, create_secret(5, "a")));
        for (index, action) in (3..).zip(changes(LONG)) {
            let before = state.total_memory_bytes();
            let growth = state.growth(&action);
            assert!(growth.memory_bytes >= LONG, "{growth:?}");
            state.run(index, at(12, action));
            let added = state.total_memory_bytes() - before;
            assert_eq!(added, growth.memory_bytes, "entry {index}");
        }
        let [object, node, ..] = changes(LONG / 2);
        assert_eq!([object, node].map(|action| state.growth(&action)), [Growth::default(); 2]);
        let with_grant =
            spec_with_grants("web", vec![grant(ObjectId::from_entropy([5; 17]), "a", "x")]);
        assert!(with_grant.memory_bytes() > spec("web").memory_bytes());
    }

    #[test]
    fn last_tenth_of_memory_is_reserved_for_root() {
        let state = cluster();
        let used = state.total_memory_bytes();
        let actor = |caller| Some(Actor { caller: Some(caller), ..Actor::CLUSTER });
        let growth = |memory_bytes| Growth { memory_bytes, tasks: 0 };
        for (actor, max) in
            [(actor(Caller::Root), 1_000), (actor(Caller::Operator), 900), (None, 900)]
        {
            let check =
                |bytes| state.check_capacity(actor.as_ref(), growth(bytes), growth(bytes), 1_000);
            assert_eq!(check(max - used), Ok(()), "{actor:?}");
            let refused = CapacityError::Memory { used: max + 1, budget: max };
            assert_eq!(check(max - used + 1), Err(refused), "{actor:?}");
        }
        let zero = Growth::default();
        let large = Growth { memory_bytes: 9_999, tasks: 9 };
        assert_eq!(state.check_capacity(None, zero, large, 1_000), Ok(()));
        assert_eq!(large.with(large).saturating_sub(large), large);
    }
    #[test]
    fn total_task_count_is_limited() {
        let mut state = cluster();
        let web_spec = |replicas| Box::new(ServiceSpec { replicas, ..spec("web") });
        let create = |n: u8, name: &str, replicas| {
            let name = ServiceName::parse(name).unwrap();
            let spec = Box::new(ServiceSpec { name, ..*web_spec(replicas) });
            Action::Service(ServiceAction::Create(ServiceId::from_entropy([n; 17]), spec))
        };
        let scale = |replicas| {
            Action::Service(ServiceAction::Update(UpdateService {
                id: service(),
                expected: None,
                spec: web_spec(replicas),
            }))
        };
        let root = Actor { caller: Some(Caller::Root), ..Actor::CLUSTER };
        let check = |state: &State, actor: Option<&Actor>, action: &Action| {
            let growth = state.growth(action);
            state.check_capacity(actor, growth, growth, u64::MAX)
        };
        let max = TASKS_MAX - TASKS_MAX / ROOT_RESERVE_DIVISOR;
        state.run(2, at(11, create(8, "web", 10)));
        state.run(3, at(11, create(9, "api", max - 20)));
        let refused = Err(CapacityError::Tasks { requested: max + 1, max });
        for (action, expected) in [
            (create(10, "db", 10), Ok(())),
            (create(10, "db", 11), refused),
            (scale(20), Ok(())),
            (scale(21), refused),
            (scale(0), Ok(())),
        ] {
            assert_eq!(check(&state, None, &action), expected, "{action:?}");
            assert_eq!(check(&state, Some(&root), &action), Ok(()), "{action:?}");
        }
        // A rollback cannot bypass the limit.
        state.run(4, at(12, scale(0)));
        state.run(5, at(12, create(10, "db", 11)));
        let rollback = Action::Service(ServiceAction::Rollback(service(), None));
        assert_eq!(check(&state, None, &rollback), refused);
        state.run(
            6,
            at(12, Action::Service(ServiceAction::Remove(ServiceId::from_entropy([10; 17])))),
        );
        assert_eq!(check(&state, None, &rollback), Ok(()));
    }
}
