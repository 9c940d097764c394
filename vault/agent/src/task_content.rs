//! The lifecycle of a task's file contents: rendering, memory accounting, rotation and revocation.

use std::sync::Arc;

use coffer_core::service::task::HeldVersion;
use coffer_core::service::{Delivery, Follow, Signal};
use coffer_os::error_chain::chain;

use super::budget::{CERTIFICATE_HEADROOM_BYTES, files_cost, task_cost};
use super::certificates::Update;
use super::handed_over_task::SavedBackend;
use super::run::Job;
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
        versions.opens.set_files(
            &files,
            &self.spec,
            self.facts.as_ref().map(|facts| facts.service),
        );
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
        if let Some(facts) = self.facts.as_deref() {
            let mut held_versions = versions.held();
            let object = facts.service.object();
            held_versions.extend(
                versions
                    .certificates
                    .iter()
                    .map(|certificate| HeldVersion::new(object, certificate.current.version)),
            );
            self.setup.delivery.opens().record_gaps(
                (self.task, facts.service),
                &held_versions,
                reason,
            );
        }
    }

    /// Atomically replaces the task's files after one of its secrets or configs was rotated.
    /// Returns the signal to notify the task with.
    pub(super) async fn redeliver(
        &self,
        work: Arc<Work>,
        delivered: &DeliveredFiles,
        versions: &mut TaskVersions,
        save: impl Fn(&TaskVersions),
    ) -> Option<Signal> {
        let id = self.task;
        let assignment = work.assignments.get(&self.task)?;

        versions.renumber_lost(assignment, &work.values);
        let changes_files = versions.set_desired(assignment);
        let signal = match self.spec.follow {
            Follow::Live(signal) if changes_files => signal,
            // The files do not need updating, but report anyway, because there may have been an
            // intermediate version that this node never received.
            Follow::Live(_) | Follow::Restart | Follow::Pinned => {
                self.report(versions);
                return None;
            }
        };

        let cost = self.decrypt_versions(&work.values, versions);
        // Drop `work` early. It may hold a reference to the manager, which must shut down if this
        // node is demoted.
        drop(work);

        let files = match cost {
            Ok(cost) => self.build_files(cost + delivered.old_bytes(), versions).await,
            Err(error) => Err(error),
        };
        let result = match files {
            Ok(files) => {
                let mut next = versions.clone();
                next.mark_delivered();
                // Save the new versions with the supervisor before publishing them. Otherwise the
                // next daemon could restore the old versions.
                save(&next);
                delivered.replace(files).map(|()| next).map_err(|error| chain(&error))
            }
            Err(error) => Err(chain(&error)),
        };

        let signal_to_send = match result {
            Ok(next) => {
                *versions = next;
                self.record_gap_if_unaudited(delivered, versions);
                tracing::info!(task = %id, "the task's secrets changed");
                signal
            }
            Err(error) => {
                tracing::error!(task = %id, error, "cannot update the task's secrets; keeping the current ones");
                versions.drop_unused();
                save(versions);
                None
            }
        };

        let node_opens = self.setup.delivery.task_opens();
        node_opens.check_soon();
        // Otherwise the old version would look unused, although the program has just opened it.
        if versions.opens.has_unreported_first_open() {
            self.reports.wait_for_opens(node_opens);
        }

        self.report(versions);
        signal_to_send
    }

    /// Saves the new state of the task's certificates, and switches their files if they changed.
    pub(super) async fn update_certificates(
        &self,
        Update { certificates, changes_files, done }: Update,
        delivered: &DeliveredFiles,
        versions: &mut TaskVersions,
        save: impl Fn(&TaskVersions),
    ) {
        let mut next = TaskVersions { certificates, ..versions.clone() };
        // A renewal must not deliver secret versions that the task does not follow.
        next.files.iter_mut().for_each(|file| file.desired = file.current);
        let outcome = if changes_files {
            self.switch(&next, delivered, &save).await.inspect_err(|_| save(versions))
        } else {
            save(&next);
            Ok(())
        };
        if outcome.is_ok() {
            versions.certificates = next.certificates;
        }
        done.send(outcome).ok();
    }

    async fn switch(
        &self,
        next: &TaskVersions,
        delivered: &DeliveredFiles,
        save: impl Fn(&TaskVersions),
    ) -> Result<(), String> {
        self.charge.wait_for_turn().await;
        let cost = self.decrypted_cost(next) + delivered.old_bytes();
        let files = self.build_files(cost, next).await.map_err(|error| chain(&error))?;
        // Save first, or the next daemon could restore the old certificate.
        save(next);
        delivered.secrets.replace(files.secrets).map_err(|error| chain(&error))?;
        self.record_gap_if_unaudited(delivered, next);
        tracing::info!(task = %self.task, "the task's certificates changed");
        Ok(())
    }
}
