//! Routes each action to the method that applies it.

use std::collections::BTreeSet;

use super::command::{
    Action, Batch, ClusterAction, KeysAction, NodeAction, Outcome, Refusal, SecretAction,
    ServiceAction,
};
use super::event::EventAction;
use super::{ActionResult, Stamp, State, invalid};
use crate::access::RefusalKind;

impl State {
    /// Applies an action that has already been authorized.
    pub(super) fn apply_action(&mut self, stamp: &mut Stamp, action: Action) -> ActionResult {
        if self.cluster.is_none() && !matches!(action, Action::Cluster(ClusterAction::Create(_))) {
            return Err(Refusal::NoCluster);
        }

        match action {
            Action::Secret(action) => self.apply_secret_action(stamp, action),
            Action::Service(action) => self.apply_service_action(stamp, action),
            Action::Node(action) => {
                let node = action.node();
                let outcome = self.apply_node_action(stamp, action)?;
                // The action may have changed whether the node is a manager.
                if let Some(id) = node {
                    self.track_role(id);
                }
                Ok(outcome)
            }
            Action::Case(action) => self.apply_case_action(stamp, action),
            Action::Keys(action) => self.apply_keys_action(stamp, action),
            Action::Cluster(action) => self.apply_cluster_action(stamp, action),
            Action::Cert(action) => self.apply_cert_action(stamp, action),
            Action::Acme(action) => self.apply_acme_action(stamp, action),
            Action::Audit(change) => self.apply_audit_change(change),
            Action::Access(change) => {
                let outcome = self.change_access(stamp, &change)?;
                self.notify_access_request(&change);
                Ok(outcome)
            }
        }
    }

    fn apply_secret_action(&mut self, stamp: &mut Stamp, action: SecretAction) -> ActionResult {
        match action {
            SecretAction::Create(class, objects) => self.create_secrets(stamp, class, objects),
            SecretAction::Remove(class, id) => self.remove_secret(stamp, class, id),
            SecretAction::Batch(batch) => self.apply_batch(stamp, *batch),
            SecretAction::Purge(id) => self.purge_secret(stamp, id),
            SecretAction::Trash(change) => self.change_trash(stamp, change),
            SecretAction::Rename(id, name) => self.rename_secret(stamp, id, name),
            SecretAction::Copy(source, copy) => self.copy_secret(stamp, source, *copy),
            SecretAction::Rotate(class, versions) => self.rotate_secrets(stamp, class, versions),
            SecretAction::Activate(class, targets, canary) => {
                self.activate_versions(stamp, class, targets, canary)
            }
            SecretAction::Rollback(class, ids, to) => self.rollback_secrets(stamp, class, ids, &to),
            SecretAction::Rotation(action) => self.act_on_rotation(stamp, *action),
            SecretAction::Consul(action) => self.apply_key_action(stamp, action),
            SecretAction::Kv(action) => self.apply_kv_action(stamp, action),
            SecretAction::EndCanary(decision) => Ok(self.end_canary(stamp, *decision)),
            SecretAction::DestroyVersion(class, version) => {
                self.destroy_version(stamp, class, version)
            }
            SecretAction::Update(class, update) => self.update_secret(stamp, class, update),
            // A read changes nothing. It is a command only so that the log records it.
            SecretAction::Read(versions) => {
                self.require_readable(&versions, stamp.at).map(|()| Outcome::Done)
            }
        }
    }

    /// Applies all of the steps, or none of them.
    fn apply_batch(&mut self, stamp: &mut Stamp, Batch { expected, steps }: Batch) -> ActionResult {
        // The client computed the steps from these versions of the secrets, so refuse the batch if
        // any of them has changed since.
        for (id, index) in expected {
            let secret = self.secrets.get(id)?;
            if secret.meta.version_index != index {
                let text =
                    format!("someone else changed {} meanwhile, so nothing was saved", secret.name);
                return Err(RefusalKind::Conflict.with_message(text).into());
            }
        }

        // Every step was authorized against the state from before the batch, so no step may depend
        // on another.
        let mut seen = BTreeSet::new();
        let has_duplicate = steps.iter().flat_map(Action::objects).any(|id| !seen.insert(id));
        if has_duplicate {
            return Err(invalid("a change cannot name the same secret twice"));
        }

        // Work on a copy, which is dropped if a step fails. Clones of the state are cheap.
        let mut next = self.clone();
        for step in steps {
            if let Err(refusal) = next.apply_action(stamp, step) {
                // The earlier steps are dropped with the copy, so nothing may report them.
                stamp.events.clear();
                stamp.audited = None;
                return Err(refusal);
            }
        }
        *self = next;

        let count = |action| stamp.events.iter().filter(|event| event.action == action).count();
        let added = count(EventAction::Create);
        let changed = count(EventAction::Update);
        let removed = count(EventAction::Remove);
        stamp.audit(format!("added {added}, changed {changed}, removed {removed}"));
        Ok(Outcome::Done)
    }

    fn apply_service_action(&mut self, stamp: &mut Stamp, action: ServiceAction) -> ActionResult {
        match action {
            ServiceAction::Create(id, spec) => self.create_service(stamp, id, *spec),
            ServiceAction::Update(update) => self.update_service(stamp, update),
            ServiceAction::Rollback(id, version_index) => {
                self.rollback_service(stamp, id, version_index)
            }
            ServiceAction::Evict(id, node) => self.evict_volume(stamp, id, node),
            ServiceAction::Remove(id) => self.remove_service(stamp, id),
            ServiceAction::ChangeTasks(changes) => Ok(self.change_tasks(stamp, changes)),
            ServiceAction::ReportTasks(node, reports) => {
                Ok(self.report_tasks(stamp, node, reports))
            }
            ServiceAction::Registration(action) => self.act_on_registration(stamp, action),
            ServiceAction::ReportHolders(reports) => Ok(self.report_holders(reports, stamp.at)),
            ServiceAction::SkipFailing(id) => Ok(self.skip_failing(id)),
            ServiceAction::LeaveStopped(id, name) => self.leave_stopped(id, &name),
        }
    }

    fn apply_node_action(&mut self, stamp: &mut Stamp, action: NodeAction) -> ActionResult {
        match action {
            NodeAction::Admit(node) => self.admit_node(stamp, *node),
            NodeAction::Renew(id, issued, proven) => self.renew_node(stamp, id, issued, proven),
            NodeAction::RetireOldKeys(id, pin) => self.retire_old_keys(stamp, id, pin),
            NodeAction::DescribeManager(id, description) => {
                self.set_manager_description(stamp, id, description)
            }
            NodeAction::Describe(id, description) => {
                self.set_worker_description(stamp, id, *description)
            }
            NodeAction::RequestRenewal(id) => self.request_renewal(stamp, id),
            NodeAction::Reenroll(id, until_secs) => self.reenroll(stamp, id, until_secs),
            NodeAction::ChangeRaftPeer(id, raft_id, change) => {
                self.change_raft_peer(stamp, id, raft_id, change)
            }
            NodeAction::Update(update) => self.update_node(stamp, update),
            NodeAction::Confirm(id, attributes) => self.confirm_node(stamp, id, attributes),
            NodeAction::Remove(id, force) => self.remove_node(stamp, id, force),
            NodeAction::Report(reports) => Ok(self.report_nodes(stamp, reports)),
        }
    }

    fn apply_keys_action(&mut self, stamp: &mut Stamp, action: KeysAction) -> ActionResult {
        match action {
            KeysAction::WantEpochAfter(epoch) => Ok(self.request_epoch_after(epoch)),
            KeysAction::UseEpoch(next) => Ok(self.use_epoch(next)),
            KeysAction::DropEpochsBefore(epoch) => Ok(self.drop_epochs_before(epoch)),
            KeysAction::Reseal(resealed) => {
                self.reseal_all(resealed);
                Ok(Outcome::Done)
            }
            KeysAction::SetAutolock(key) => self.set_autolock(stamp, key),
            KeysAction::RotateUnlockKey(key) => self.rotate_unlock_key(stamp, key),
            KeysAction::ActivateUnlockKey(key) => self.activate_unlock_key(stamp, key),
        }
    }

    fn apply_cluster_action(&mut self, stamp: &mut Stamp, action: ClusterAction) -> ActionResult {
        match action {
            ClusterAction::Create(create_args) => self.create_cluster(stamp, *create_args),
            ClusterAction::RaiseLevel(raise) => self.raise_level(stamp, raise),
            ClusterAction::ForceNewCluster(id) => Ok(self.force_new_cluster(stamp, id)),
            ClusterAction::RotateToken(role, sealed) => self.rotate_token(stamp, role, sealed),
            ClusterAction::CreateToken(new) => self.create_token(stamp, new),
            ClusterAction::RevokeToken(id) => self.revoke_token(stamp, id),
            ClusterAction::Backup(step) => self.backup(stamp, step),
            ClusterAction::Configure(change) => self.configure(stamp, change),
            ClusterAction::Root(step) => self.root_step(stamp, step),
            ClusterAction::SetApiRoot(root, replaces) => self.set_api_root(root, replaces),
            ClusterAction::Webhook(change) => self.change_webhook(stamp, change),
            ClusterAction::Restore(change) => Ok(self.change_restore(stamp, change)),
            ClusterAction::Time(change) => self.change_time(stamp, change),
        }
    }
}
