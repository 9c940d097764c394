//! Estimates how long a command takes to store and to apply.
//!
//! Commands are applied sequentially, so an expensive command delays all later ones. The estimate
//! limits how much work one caller may have queued, and decides which commands are applied on a
//! separate thread. It never affects a command's outcome.

use crate::access::PolicyChange;
use crate::acme::{AcmeAction, ClientStep};
use crate::catalog::registration::INSTANCES_PER_IDENTITY_MAX;
use crate::consul_kv::KeyAction;
use crate::id::ObjectId;
use crate::kv::KvAction;
use crate::number::saturate;
use crate::secret::fields::Form;
use crate::secret::version_bytes;
use crate::state::State;
use crate::state::command::{Action, ClusterAction, NodeAction, SecretAction, ServiceAction};
use crate::workload::CertAction;

/// The maximum cost. One unit is roughly the cost of creating a small secret.
pub const COST_MAX: u16 = 256;
const BYTES_PER_UNIT: u64 = 4 << 10;
/// The number of task visits or value lookups that count as one unit of cost.
const ITEMS_PER_UNIT: usize = 16;
/// The cost of visiting one service. It is high because a service may have a thousand grants.
const UNITS_PER_SERVICE: usize = 4;
/// The cost of reading the folders of one volume or service again.
const UNITS_PER_SUBSCRIBER: usize = 64;

impl State {
    /// Returns the cost of an action, which is at least 1 and is capped at [`COST_MAX`]. One unit
    /// is roughly the cost of creating a small secret.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other actions are cheap or root-only")]
    pub fn cost(&self, action: &Action) -> u16 {
        // These two are lazy, because most actions need neither.
        let growth_cost = || saturate::<usize>(self.growth(action).memory_bytes / BYTES_PER_UNIT);
        let values_cost = || sum(action.objects().into_iter().map(|id| self.cost_of_value(id)));

        let units = match action {
            Action::Secret(SecretAction::Create(_, objects)) => {
                objects.len().saturating_add(growth_cost())
            }
            Action::Secret(SecretAction::Kv(KvAction::Mark(_, _, numbers))) => {
                values_cost().saturating_mul(numbers.len())
            }
            // Labels are written to the log in full, even if they add no memory.
            Action::Secret(SecretAction::Kv(KvAction::Configure(_, _, Some(labels)))) => {
                saturate::<usize>(labels.memory_bytes() / BYTES_PER_UNIT)
            }
            Action::Secret(SecretAction::Rotate(..) | SecretAction::Kv(_)) => {
                values_cost().saturating_add(growth_cost())
            }
            Action::Secret(
                SecretAction::Activate(..)
                | SecretAction::Rollback(..)
                | SecretAction::Remove(..)
                | SecretAction::Purge(_)
                | SecretAction::DestroyVersion(..)
                | SecretAction::EndCanary(_),
            ) => values_cost(),
            Action::Secret(SecretAction::Read(versions)) => versions.len() / ITEMS_PER_UNIT,
            Action::Secret(SecretAction::Trash(change)) => change.ids.len(),
            Action::Secret(SecretAction::Consul(action)) => self.cost_of_keys(action),
            Action::Secret(SecretAction::Copy(..)) => growth_cost(),

            Action::Acme(AcmeAction::Client(change)) => match &change.step {
                ClientStep::Order(_, order) => order.identifiers.len(),
                ClientStep::Finalize { record, .. } => record.request.names.len(),
                _ => 1,
            },
            // A registration is compared with all of its owner's instances.
            Action::Service(ServiceAction::Registration(_)) => {
                INSTANCES_PER_IDENTITY_MAX / ITEMS_PER_UNIT
            }
            Action::Cert(CertAction::Record(record, _)) => record.request.names.len(),
            Action::Cert(CertAction::Report(_, reports)) => reports.len(),
            Action::Service(ServiceAction::ChangeTasks(changes)) => {
                changes.len().saturating_mul(UNITS_PER_SERVICE)
            }
            Action::Service(ServiceAction::ReportHolders(reports)) => {
                sum(reports.iter().map(|(_, report)| (report.weight() / ITEMS_PER_UNIT).max(1)))
            }
            Action::Service(ServiceAction::ReportTasks(_, reports)) => {
                let held_counts =
                    reports.iter().map(|report| report.held.as_ref().map_or(0, Vec::len));
                sum(held_counts.map(|count| (count / ITEMS_PER_UNIT).max(1)))
            }

            // The work for these is hard to predict, so they get the maximum cost.
            Action::Secret(
                SecretAction::Batch(_)
                | SecretAction::Update(..)
                | SecretAction::Rename(..)
                | SecretAction::Rotation(_),
            )
            | Action::Node(NodeAction::Update(_))
            | Action::Service(
                ServiceAction::Create(..)
                | ServiceAction::Update(_)
                | ServiceAction::Rollback(..)
                | ServiceAction::Remove(_),
            )
            | Action::Cert(
                CertAction::Sweep(_)
                | CertAction::Release(..)
                | CertAction::Renew(_)
                | CertAction::RemoveProfile(_),
            )
            | Action::Acme(AcmeAction::RemoveKey(_) | AcmeAction::CreateKey { .. })
            | Action::Cluster(ClusterAction::Time(_))
            | Action::Case(_)
            | Action::Access(PolicyChange::Apply(_)) => usize::MAX,
            _ => 1,
        };

        let units = units.saturating_add(self.cost_of_subscribers(action));
        u16::try_from(units).unwrap_or(COST_MAX).clamp(1, COST_MAX)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other actions add no name")]
    fn cost_of_subscribers(&self, action: &Action) -> usize {
        if !self.has_subscribers() {
            return 0;
        }
        let existing_name = |id: ObjectId| {
            let deleted = || self.trash().get(id).map(|deleted| &deleted.secret.name);
            self.secrets().get(id).map(|secret| &secret.name).or_else(deleted)
        };
        let names = match action {
            Action::Secret(SecretAction::Read(_)) => Vec::new(),
            Action::Secret(SecretAction::Create(_, objects)) => {
                objects.iter().map(|object| &object.name).collect()
            }
            Action::Secret(SecretAction::Copy(_, copy)) => vec![&copy.name],
            Action::Secret(SecretAction::Kv(KvAction::Put(put))) => vec![&put.key.name],
            _ => action.objects().into_iter().filter_map(existing_name).collect(),
        };
        let subscribers = names.into_iter().flat_map(|name| self.subscribers_of(name.as_str()));
        sum(subscribers.take(COST_MAX.into()).map(|_| UNITS_PER_SUBSCRIBER))
    }

    fn cost_of_keys(&self, action: &KeyAction) -> usize {
        match action {
            // A value is written to the log in full, even if it adds no memory.
            KeyAction::Put(put) => {
                let bytes = version_bytes(&put.sealed, &Form::default());
                let units = saturate::<usize>(bytes / BYTES_PER_UNIT);
                self.cost_of_value(put.id).saturating_add(units)
            }
            KeyAction::Delete(name, _) => self
                .configs()
                .by_name(&name.folded())
                .map_or(1, |config| self.cost_of_value(config.id)),
            KeyAction::DeleteTree(prefix) => {
                sum(self.keys_under(prefix).map(|config| self.cost_of_value(config.id)))
            }
        }
    }

    /// Returns the cost of changing a secret or config, which grows with the number of services and
    /// tasks that use it. Changing a template has the maximum cost, because it requires checking
    /// every service in the cluster.
    fn cost_of_value(&self, id: ObjectId) -> usize {
        if self.any_value(id).is_some_and(|object| object.is_template) {
            return usize::MAX;
        }
        let services = self.services_granted(id).map(|_| UNITS_PER_SERVICE);
        let tasks = self
            .held_counts(id)
            .map(|holder| saturate::<usize>(holder.tasks).div_ceil(ITEMS_PER_UNIT));
        sum(services.chain(tasks).chain([1]))
    }
}

/// Sums the costs, and stops early once the sum reaches [`COST_MAX`].
fn sum(mut costs: impl Iterator<Item = usize>) -> usize {
    let max = usize::from(COST_MAX);
    costs.try_fold(0, |sum, cost| cost.checked_add(sum).filter(|sum| *sum < max)).unwrap_or(max)
}
