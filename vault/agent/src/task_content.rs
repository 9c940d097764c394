//! The content of a task's files over its life: filled in, paid for, rotated, shared with volumes
//! and revoked.

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_core::service::assignment::Facts;
use coffer_core::service::volume::VOLUME_LABEL;
use coffer_core::service::{Delivery, Follow, Signal};
use coffer_os::error_chain::chain;

use super::budget::{files_cost, task_cost};
use super::filling::Recipient;
use super::handed_over_task::SavedBackend;
use super::run::Job;
use super::task_files::{self, DeliveredFiles, Files};
use super::task_start::RunError;
use super::task_versions::TaskVersions;
use super::volumes::Source;
use super::work::{Values, Work};

impl Job {
    pub(super) fn recipient(&self) -> Recipient {
        let (spec, facts, here) = (Arc::clone(&self.spec), self.facts.clone(), self.here.clone());
        Recipient { task: self.task, spec, facts, here, platform: None }
    }

    /// Opens the versions that the task is to have, if the node has room. Returns the cost so far.
    pub(super) fn open(
        &self,
        values: &Values,
        versions: &mut TaskVersions,
    ) -> Result<usize, RunError> {
        let cost = task_cost(&self.spec, versions.wanted_bytes(values));
        self.charge.raise(cost)?;
        versions.open(values)?;
        Ok(cost)
    }

    /// Makes the files of the versions that were opened, if the node has room for them, too.
    pub(super) async fn files(
        &self,
        cost: usize,
        versions: &TaskVersions,
    ) -> Result<Files, RunError> {
        let files = self.fill_files(versions).await?;
        self.charge.raise(cost + self.cost_of(&files))?;
        Ok(files)
    }

    /// Pays for a task of the previous daemon, and returns its files.
    pub(super) async fn resume_files(&self, versions: &TaskVersions) -> Option<Files> {
        let value_bytes = versions.wanted_bytes(&Values::Opened(versions.values.clone()));
        self.charge.force(task_cost(&self.spec, value_bytes));
        self.fill_files(versions).await.ok().inspect(|files| self.charge.force(self.cost_of(files)))
    }

    async fn fill_files(&self, versions: &TaskVersions) -> Result<Files, RunError> {
        let (owner, versions) = (self.owner(), versions.clone());
        let recipient = self.recipient();
        recipient
            .fill(move |filler| task_files::files(filler, owner, &versions, |file| file.wanted))
            .await
    }

    fn cost_of(&self, files: &Files) -> usize {
        let is_in_memory =
            self.spec.delivery == Delivery::Memory || self.setup.delivery.is_in_memory();
        let is_volume = self.facts.as_deref().is_some_and(is_volume);
        files_cost(files.iter(), usize::from(is_in_memory) + usize::from(is_volume))
    }

    /// Takes the files away from a task that is still stopping after a removal.
    pub(super) fn revoke(&self, delivered: &DeliveredFiles, versions: &mut TaskVersions) {
        tracing::warn!(task = %self.task, "a removed task is still stopping, and has lost its secrets");
        delivered.revoke();
        versions.values.clear();
        self.leave_volumes();
    }

    pub(super) fn leave_volumes(&self) {
        if let Some((volumes, facts)) = self.setup.volumes.as_ref().zip(self.facts.as_ref()) {
            volumes.ended(&facts.service_name, self.task);
        }
    }

    /// Volumes that are called like the task's service have what the task reads.
    pub(super) fn tell_volumes(&self, Files { mut secrets, configs }: Files) {
        let (Some(volumes), Some(facts)) = (&self.setup.volumes, &self.facts) else { return };
        if self.spec.delivery == Delivery::Strict {
            return volumes.refuse(&facts.service_name);
        }
        // There is one directory for both: a secret comes before a config of the same name.
        let taken: BTreeSet<_> = secrets.iter().map(|file| file.name.clone()).collect();
        let configs = configs.into_iter().flatten();
        secrets.extend(configs.filter(|file| !taken.contains(&file.name)));
        let own = self.owner();
        for file in &mut secrets {
            // The task's user is nobody in a container.
            file.uid = Some(file.uid).filter(|uid| *uid != own.0).unwrap_or(0);
            file.gid = Some(file.gid).filter(|gid| *gid != own.1).unwrap_or(0);
        }
        let source = Source { task: self.task, service: facts.service, files: secrets };
        volumes.tell(&facts.service_name, source);
    }

    /// Records that a task was given versions as files in memory, whose opens cannot be seen.
    pub(super) fn note_unaudited(&self, delivered: &DeliveredFiles, versions: &TaskVersions) {
        if SavedBackend::of(&delivered.secrets) == SavedBackend::Memory {
            self.note_gap(versions, "it was delivered as a file in memory");
        }
    }

    /// Records that opens of the task's versions may be missing from the audit.
    pub(super) fn note_gap(&self, versions: &TaskVersions, reason: &str) {
        // The task of a volume reads nothing itself.
        if let Some(facts) = self.facts.as_deref().filter(|facts| !is_volume(facts)) {
            self.setup.delivery.opens().gaps((self.task, facts.service), &versions.held(), reason);
        }
    }

    /// Something that was granted to this task was rotated: its files change, all in one step. Gives the signal
    /// that it is told by.
    pub(super) async fn deliver_again(
        &self,
        work: Arc<Work>,
        delivered: &DeliveredFiles,
        versions: &mut TaskVersions,
        keep: impl Fn(&TaskVersions),
    ) -> Option<Signal> {
        let (id, assignment) = (self.task, work.assignments.get(&self.task)?);
        let changes_files = versions.set_wanted(assignment);
        let signal = match self.spec.follow {
            Follow::Live(signal) if changes_files => signal,
            // It may have been another one in between, which this node never had.
            Follow::Live(_) | Follow::Restart | Follow::Pinned => {
                self.report(versions);
                return None;
            }
        };
        let cost = self.open(&work.values, versions);
        // It may hold the manager, which a demotion closes.
        drop(work);
        let files = async { self.files(cost? + delivered.old_bytes(), versions).await }.await;
        let changed = files.map_err(|error| chain(&error)).and_then(|files| {
            let mut next = versions.clone();
            next.mark_shown();
            // First, or the next daemon could show again what was there before.
            keep(&next);
            delivered.replace(files.clone()).map(|()| (next, files)).map_err(|error| chain(&error))
        });
        let told = match changed {
            Ok((next, files)) => {
                *versions = next;
                self.note_unaudited(delivered, versions);
                self.tell_volumes(files);
                tracing::info!(task = %id, "the task's secrets changed");
                signal
            }
            Err(error) => {
                tracing::error!(task = %id, error, "the task keeps its current secrets");
                versions.drop_unused();
                keep(versions);
                None
            }
        };
        self.report(versions);
        told
    }
}

fn is_volume(facts: &Facts) -> bool {
    facts.labels.as_map().contains_key(VOLUME_LABEL)
}
