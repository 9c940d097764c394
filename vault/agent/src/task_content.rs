//! The lifecycle of a task's file contents: rendering, memory accounting, rotation and revocation.

use std::sync::Arc;

use coffer_core::service::task::HeldVersion;
use coffer_core::service::{Delivery, Follow, Signal};
use coffer_os::error_chain::chain;

use super::budget::{CERTIFICATE_HEADROOM_BYTES, files_cost, task_cost};
use super::certificates::Update;
use super::handed_over_task::SavedBackend;
use super::run::{Job, TaskResources};
use super::task_files::{self, DeliveredFiles, Files};
use super::task_start::RunError;
use super::task_versions::TaskVersions;
use super::templates::Recipient;
use super::work::{Values, Work};

impl Job {
    pub(super) fn recipient(&self) -> Recipient {
        let spec = Arc::clone(&self.spec);
        let facts = self.facts.clone();
        let node = self.node.clone();
        Recipient { task: self.task, spec, facts, node, platform: None }
    }

    /// Decrypts the versions assigned to the task, if they fit in the node's memory budget. Returns
    /// the task's memory cost, not including its files.
    pub(super) fn decrypt_versions(
        &self,
        values: &Values,
        versions: &mut TaskVersions,
    ) -> Result<usize, RunError> {
        let cost = task_cost(&self.spec, versions.desired_bytes(values));
        self.charge.raise(cost)?;
        versions.decrypt(values)?;
        Ok(cost)
    }

    /// Builds the files from the decrypted versions, if they also fit in the budget.
    pub(super) async fn build_files(
        &self,
        cost: usize,
        versions: &TaskVersions,
    ) -> Result<Files, RunError> {
        let files = self.render_files(versions).await?;
        self.charge.raise(cost + self.cost_of(&files))?;
        let service = self.facts.as_ref().map(|facts| facts.service);
        versions.opens.set_files(&files, &self.spec, service);
        Ok(files)
    }

    /// Charges a task inherited from the previous daemon to the budget.
    pub(super) async fn charge_inherited(&self, versions: &TaskVersions) {
        let headroom = versions.certificates.len() * CERTIFICATE_HEADROOM_BYTES;
        self.charge.force_charge(self.decrypted_cost(versions) + headroom);
        if let Ok(files) = self.render_files(versions).await {
            self.charge.force_charge(self.cost_of(&files));
        }
    }

    /// Returns the cost of a task whose values are already decrypted, not including its files.
    fn decrypted_cost(&self, versions: &TaskVersions) -> usize {
        task_cost(&self.spec, versions.desired_bytes(&Values::Opened(versions.values.clone())))
    }

    async fn render_files(&self, versions: &TaskVersions) -> Result<Files, RunError> {
        let owner = self.owner();
        let facts = self.facts.as_deref();
        let sets = versions.certificates.iter().map(|certificate| certificate.current.as_ref());
        let certificates = task_files::certificate_files(&self.spec, facts, owner, sets)?;
        let recipient = self.recipient();
        let versions = versions.clone();
        let mut files = recipient
            .render(move |renderer| {
                task_files::build_files(renderer, owner, &versions, |file| file.desired)
            })
            .await?;
        files.secrets.extend(certificates);
        Ok(files)
    }

    fn cost_of(&self, files: &Files) -> usize {
        let is_in_memory =
            self.spec.delivery == Delivery::Memory || self.setup.delivery.is_in_memory();
        files_cost(files.iter(), usize::from(is_in_memory))
    }

    /// Revokes the files of a removed task that has not stopped yet.
    pub(super) fn revoke(&self, delivered: &DeliveredFiles, versions: &mut TaskVersions) {
        tracing::warn!(task = %self.task, "revoked the secrets of a removed task that is still stopping");
        delivered.revoke();
        versions.values.clear();
        versions.certificates.clear();
    }

    /// Records an audit gap if the task's files are plain in-memory files, because opens of those
    /// cannot be observed.
    pub(super) fn record_gap_if_unaudited(
        &self,
        delivered: &DeliveredFiles,
        versions: &TaskVersions,
    ) {
        if SavedBackend::of(&delivered.secrets) == SavedBackend::Memory {
            self.record_audit_gap(versions, "it was delivered as a file in memory");
        }
    }

    /// Records that the audit log may be missing opens of the task's versions.
    pub(super) fn record_audit_gap(&self, versions: &TaskVersions, reason: &str) {
        let Some(facts) = &self.facts else { return };

        let mut held = versions.held();
        for certificate in &versions.certificates {
            held.push(HeldVersion::new(facts.service.object(), certificate.current.version));
        }
        self.setup.delivery.opens().record_gaps((self.task, facts.service), &held, reason);
    }

    /// Atomically replaces the task's files after one of its secrets or configs was rotated.
    /// Returns the signal to notify the task with, or `None` if it wants no signal or its files
    /// have not changed.
    pub(super) async fn redeliver(
        &self,
        work: Arc<Work>,
        resources: &TaskResources,
        versions: &mut TaskVersions,
    ) -> Option<Signal> {
        let assignment = work.assignments.get(&self.task)?;
        versions.renumber_lost(assignment, &work.values);
        let changes_files = versions.set_desired(assignment);

        // Only a task that follows its secrets live gets new files while it runs.
        let mut signal = match self.spec.follow {
            Follow::Live(signal) if changes_files => signal,
            // The files do not need updating, but report anyway, because there may have been an
            // intermediate version that this node never received.
            Follow::Live(_) | Follow::Restart | Follow::Pinned => {
                self.report(versions);
                return None;
            }
        };

        if let Err(error) = self.switch_secrets(work, resources, versions).await {
            tracing::error!(
                task = %self.task, error,
                "cannot update the task's secrets; keeping the current ones"
            );
            // The supervisor may already have the new versions, so put the current ones back.
            versions.drop_unused();
            self.save_state(versions, resources);
            signal = None;
        }

        // Report the opens first, or the old version would look unused although the program has
        // just opened it.
        let node_opens = self.setup.delivery.task_opens();
        node_opens.check_soon();
        if versions.opens.has_unreported_first_open() {
            self.reports.wait_for_opens(node_opens);
        }

        self.report(versions);
        signal
    }

    /// Publishes the desired versions, and marks them as delivered if that succeeds.
    async fn switch_secrets(
        &self,
        work: Arc<Work>,
        resources: &TaskResources,
        versions: &mut TaskVersions,
    ) -> Result<(), String> {
        let delivered = &resources.delivered;
        let cost = self.decrypt_versions(&work.values, versions).map_err(|error| chain(&error))?;
        // Drop `work` early. It may hold a reference to the manager, which must shut down if this
        // node is demoted.
        drop(work);

        let cost = cost + delivered.old_bytes();
        let files = self.build_files(cost, versions).await.map_err(|error| chain(&error))?;

        // Save the new versions with the supervisor before publishing them. Otherwise the next
        // daemon could restore the old versions.
        let mut next = versions.clone();
        next.mark_delivered();
        self.save_state(&next, resources);
        delivered.replace(files).map_err(|error| chain(&error))?;

        *versions = next;
        self.record_gap_if_unaudited(delivered, versions);
        tracing::info!(task = %self.task, "the task's secrets changed");
        Ok(())
    }

    /// Saves the new state of the task's certificates, and switches their files if they changed.
    pub(super) async fn update_certificates(
        &self,
        Update { certificates, changes_files, done }: Update,
        resources: &TaskResources,
        versions: &mut TaskVersions,
    ) {
        let mut next = TaskVersions { certificates, ..versions.clone() };
        // A renewal must not deliver secret versions that the task does not follow.
        next.files.iter_mut().for_each(|file| file.desired = file.current);
        let outcome = if changes_files {
            let outcome = self.switch_certificates(&next, resources).await;
            outcome.inspect_err(|_| self.save_state(versions, resources))
        } else {
            self.save_state(&next, resources);
            Ok(())
        };
        if outcome.is_ok() {
            versions.certificates = next.certificates;
        }
        done.send(outcome).ok();
    }

    async fn switch_certificates(
        &self,
        next: &TaskVersions,
        resources: &TaskResources,
    ) -> Result<(), String> {
        let delivered = &resources.delivered;
        self.charge.wait_for_turn().await;
        let cost = self.decrypted_cost(next) + delivered.old_bytes();
        let files = self.build_files(cost, next).await.map_err(|error| chain(&error))?;
        // Save first, or the next daemon could restore the old certificate.
        self.save_state(next, resources);
        delivered.secrets.replace(files.secrets).map_err(|error| chain(&error))?;
        self.record_gap_if_unaudited(delivered, next);
        tracing::info!(task = %self.task, "the task's certificates changed");
        Ok(())
    }
}
