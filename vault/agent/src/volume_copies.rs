//! Keeps this node's copy of each volume in line with its assignment.
//!
//! Files are replaced only by a complete new set, and removed only on an explicit instruction. If a
//! volume is merely no longer placed here, `Volumes` keeps its files for their holders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::service::assignment::{Assignment, TaskMetadata, VolumeAssignment};
use coffer_core::service::task::TaskState;
use coffer_core::service::volume::ROOTS_FILE;
use coffer_core::service::{CertificateGrant, Grant};
use coffer_core::time::Timestamp;
use coffer_fusefs::File;
use coffer_os::error_chain::chain;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::budget::{Charge, files_cost, volume_cost};
use crate::certificates::{
    self, CertificateClient, HeldCertificate, Notifier, Renewer, RenewerHandle, Update,
};
use crate::opens::{TemplateInputs, file_key};
use crate::reports::Reports;
use crate::task_files::FileOwner;
use crate::task_start::RunError;
use crate::task_versions::TaskVersions;
use crate::templates::Recipient;
use crate::volumes::{RestoreState, Source, Volumes, field_files};
use crate::{Agent, Value, Work, task_files, work};

/// The pause before a failed update is repeated, in case it lacked memory or a certificate.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// The default owner of the files. Only a holder knows which user it runs as.
const ROOT: FileOwner = FileOwner::ROOT;

/// The state of the agent's work on one volume.
pub(super) enum LocalCopy {
    Placed {
        _updater: JoinSet<()>,
    },
    /// The files were reported as kept, for the assignment with this index.
    Retained(u64),
    Removed,
}

struct Updater {
    recipient: Recipient,
    facts: Arc<TaskMetadata>,
    /// `None` on a rootless node, which serves no holders.
    volumes: Option<Arc<Volumes>>,
    works: watch::Receiver<Arc<Work>>,
    reports: Reports,
    client: Arc<CertificateClient>,
    charge: Charge,
    /// The charge for the old files that holders keep open.
    pinned: Option<Charge>,
    versions: TaskVersions,
    /// The grants of `versions.certificates`, once they have been fetched.
    certified: Option<Vec<CertificateGrant>>,
    renewals: Option<RenewerHandle>,
    published: Option<Source>,
}

fn is_placed(assignment: &Assignment) -> bool {
    assignment.volume.is_some()
        && assignment.desired == TaskState::Running
        && !assignment.reached.has_ended()
}

fn is_removed(assignment: &Assignment) -> bool {
    assignment.desired >= TaskState::Remove
        && assignment.spec.is_none()
        && assignment.volume.is_none()
}

impl Agent {
    /// Starts or stops the work on each volume, according to its assignment.
    pub(super) fn reconcile_volumes(&mut self, work: &Work) {
        if let Some(volumes) = &self.setup.volumes {
            self.update_placement(volumes, work);
        }

        // The copies that are not carried over are dropped, which stops their updaters.
        let mut previous = std::mem::take(&mut self.copies);
        for (&id, assignment) in &work.assignments {
            let Some(facts) = &assignment.facts else { continue };
            if !self.is_confirmed || assignment.volume.is_none() || assignment.reached.has_ended() {
                continue;
            }

            let copy = match previous.remove(&id) {
                Some(LocalCopy::Removed) => LocalCopy::Removed,
                Some(copy @ LocalCopy::Placed { .. }) if is_placed(assignment) => copy,
                _ if is_placed(assignment) => self.start_updater(id, assignment, facts),
                copy => self.retain_or_end(id, assignment, facts, copy.as_ref()),
            };
            self.copies.insert(id, copy);
        }
    }

    /// Tells `volumes` which volumes belong on this node, and which were removed from the cluster.
    fn update_placement(&self, volumes: &Volumes, work: &Work) {
        let mut placed = BTreeMap::new();
        let mut removed = Vec::new();
        // Look at every task, because the assignment of a removed volume looks like any other.
        for (&id, assignment) in &work.assignments {
            let Some(facts) = &assignment.facts else { continue };
            if is_placed(assignment) {
                placed.insert(facts.service_name.clone(), id);
            } else if is_removed(assignment) {
                removed.push(facts.service);
            }
        }

        if work.is_removed {
            volumes.clear();
        } else if self.is_confirmed {
            volumes.assign(placed);
        }
        for volume in removed {
            volumes.revoke(volume);
        }
    }

    fn retain_or_end(
        &self,
        id: TaskId,
        assignment: &Assignment,
        facts: &TaskMetadata,
        previous: Option<&LocalCopy>,
    ) -> LocalCopy {
        let volumes = self.setup.volumes.as_ref();
        let held = volumes.and_then(|volumes| volumes.retain(facts, assignment));
        let Some(held) = held else {
            self.reports.report_ended(id, TaskState::Shutdown, "", None);
            return LocalCopy::Removed;
        };
        if !matches!(previous, Some(LocalCopy::Retained(seen)) if *seen == assignment.seen) {
            self.reports.report_volume(id, held, assignment.seen, "");
        }
        LocalCopy::Retained(assignment.seen)
    }

    /// Starts the job that keeps a volume's files up to date on this node.
    fn start_updater(
        &self,
        task: TaskId,
        assignment: &Assignment,
        facts: &Arc<TaskMetadata>,
    ) -> LocalCopy {
        // Continue from the files that this node already has, which may be the only copy. After a
        // restore, they may belong to a lost volume with the same name.
        let volumes = self.setup.volumes.clone();
        let published = volumes.as_ref().and_then(|volumes| {
            volumes.source(facts).or_else(|| volumes.adopt(facts, assignment.volume.as_ref()?))
        });
        let (seen, changed_at) = published.as_ref().map_or_default(|source| source.last_change);

        let updater = Updater {
            recipient: Recipient {
                task,
                // `update` takes the spec from each assignment.
                spec: Arc::default(),
                facts: Some(Arc::clone(facts)),
                node: self.node.clone(),
                platform: None,
            },
            facts: Arc::clone(facts),
            volumes,
            works: self.works.subscribe(),
            reports: self.reports.clone(),
            client: Arc::clone(&self.certificates),
            charge: self.setup.budget.new_charge(&facts.team, &facts.service_name),
            pinned: None,
            versions: TaskVersions { seen, changed_at, ..TaskVersions::default() },
            certified: None,
            renewals: None,
            published: published.map(|source| Source { task, ..source }),
        };

        // Dropping the set stops the job.
        let mut running = JoinSet::new();
        running.spawn(updater.run());
        LocalCopy::Placed { _updater: running }
    }
}

/// Waits until a volume is placed on this node with an assignment that satisfies `predicate`.
async fn wait_for_assignment(
    works: &mut watch::Receiver<Arc<Work>>,
    task: TaskId,
    predicate: impl Fn(&Assignment) -> bool,
) -> Arc<Work> {
    work::wait_for(works, task, |assignment| is_placed(assignment) && predicate(assignment)).await
}

impl Updater {
    /// Updates the files and reports the outcome whenever the assignment changes. Never returns.
    async fn run(mut self) {
        let task = self.recipient.task;
        let mut works = self.works.clone();
        let mut last_report = None;
        loop {
            self.charge.wait_for_turn().await;
            let work = wait_for_assignment(&mut works, task, |_| true).await;
            let assignment = work.assignments[&task].clone();

            let has_new_spec = |next: &Assignment| next.spec != assignment.spec;
            let error = tokio::select! {
                biased;
                result = Box::pin(self.update(work, &assignment)) => result.err(),
                // Stop waiting for a certificate that may no longer be needed.
                _ = wait_for_assignment(&mut works, task, has_new_spec) => continue,
            };

            // A retry that fails in the same way is not reported again.
            let report = Some((assignment.clone(), error.clone()));
            if error.is_none() || report != last_report {
                self.report(error.as_deref()).await;
                last_report = report;
            }

            // Keep renewing the certificates until there is a reason to update again.
            let has_changed = |next: &Assignment| !next.is_unchanged_from(&assignment);
            loop {
                tokio::select! {
                    _ = wait_for_assignment(&mut works, task, has_changed) => break,
                    () = sleep(RETRY_INTERVAL), if error.is_some() => break,
                    Some(update) = self.next_renewal() => self.switch_certificates(update),
                }
            }
        }
    }

    async fn next_renewal(&mut self) -> Option<Update> {
        self.renewals.as_mut()?.updates.recv().await
    }

    async fn report(&self, error: Option<&str>) {
        let volume = &self.facts.service_name;
        if let Some(error) = error {
            tracing::error!(volume, error, "cannot update a volume; its files stay as they are");
        }
        if let Some(volumes) = &self.volumes {
            tokio::join!(volumes.wait_for_usage_report(volume), volumes.wait_for_driver_report());
        }
        let held = self.published.as_ref().map_or_default(Source::held);
        let error = error.unwrap_or_default();
        self.reports.report_volume(self.recipient.task, held, self.versions.seen, error);
    }

    /// Brings the files in line with an assignment. If that fails, the volume keeps its current
    /// files, except for those that are no longer granted.
    async fn update(&mut self, work: Arc<Work>, assignment: &Assignment) -> Result<(), String> {
        let spec =
            assignment.spec.clone().ok_or("this node's cofferd is too old for the volume")?;
        self.recipient.spec = Arc::clone(&spec);

        // After a restore, the versions that the cluster has lost get new numbers.
        if let Some(source) = &mut self.published
            && source.notice_restore(assignment)
        {
            (self.versions.seen, self.versions.changed_at) = source.last_change;
            let renumbered = source.clone();
            self.publish(renumbered)?;
        }

        // An outdated assignment must not replace files that may be the only copy. Keep serving
        // those files, and keep their certificates renewed.
        if self.versions.is_ahead_of(assignment)
            && let Some(source) = self.published.clone()
        {
            drop(work);
            self.publish(source)?;
            return self.fetch_certificates().await.map_err(|error| chain(&error));
        }

        // Even if the rebuild fails, a secret that is no longer granted has to disappear.
        let result = self.rebuild(work, assignment).await;
        if result.is_ok() {
            self.versions.mark_delivered();
        } else if let Some(mut source) = self.published.clone() {
            source.remove_ungranted(&spec);
            self.publish(source)?;
        }

        // The kernel keeps open files alive, so the previous values are not needed.
        self.versions.files.iter_mut().for_each(|file| file.previous = None);
        self.versions.drop_unused();
        result
    }

    /// Builds a complete set of files for an assignment, and publishes it.
    async fn rebuild(&mut self, work: Arc<Work>, assignment: &Assignment) -> Result<(), String> {
        let volume = assignment.volume.clone().unwrap_or_default();

        // Old files must not take the memory that a rollback needs, so they are charged last.
        self.pinned = None;
        let rendered = self.render(work, assignment, &volume).await;
        let pinned_check = self.charge_for_pinned_files().await;
        let is_within_twice_limit = self.pinned_bytes() <= 2 * self.charge.pinned_limit();

        // Certificates are renewed even while a template is broken, so check `rendered` afterwards.
        self.fetch_certificates().await.map_err(|error| chain(&error))?;
        let rendered = rendered.map_err(|error| chain(&error))?;

        let mut source = self.with_certificates(rendered).map_err(|error| chain(&error))?;
        if let Some(previous) = &self.published {
            source.keep_ungranted(previous, &volume);
        }
        source.add_index(&self.recipient.spec, self.published.as_ref())?;

        // Once the old files that holders keep open have reached their limit, only rollbacks are
        // applied. The exception is a rollback that cannot be separated from other changes: then
        // the whole update is applied, as long as the old files are within twice the limit.
        if let Err(error) = pinned_check
            && let Some(published) = &mut self.published
            && !(is_within_twice_limit && published.has_mixed_rollback(&source))
        {
            // The caller publishes the rollbacks that are taken here, even after an error.
            let has_other_changes = published.take_rollbacks(&source);
            if has_other_changes {
                return Err(error);
            }
        }
        self.publish(source)
    }

    fn pinned_bytes(&self) -> usize {
        self.volumes.as_ref().map_or(0, |volumes| volumes.pinned_bytes(&self.facts.service_name))
    }

    /// Fails if the old files that holders keep open have reached the limit.
    async fn charge_for_pinned_files(&mut self) -> Result<(), String> {
        let Some(volumes) = &self.volumes else { return Ok(()) };
        let name = &self.facts.service_name;

        let bytes = volumes.pinned_bytes(name);
        let (charge, fits) = self.charge.for_pinned_files(bytes);
        self.pinned = Some(charge);

        if fits { Ok(()) } else { Err(volumes.describe_pinned(name, bytes).await) }
    }

    /// Builds all files but the certificates.
    async fn render(
        &mut self,
        work: Arc<Work>,
        assignment: &Assignment,
        volume: &VolumeAssignment,
    ) -> Result<Source, RunError> {
        let spec = Arc::clone(&self.recipient.spec);
        self.versions.set_grants(&spec.grants);
        self.versions.renumber_lost(assignment, &work.values);
        self.versions.set_desired(assignment);
        self.keep_lost_versions(volume);

        // Charge for the values before decrypting them, so that they never exceed the budget.
        let cost = volume_cost(&spec, self.versions.desired_bytes(&work.values));
        self.charge.raise(cost)?;
        self.versions.decrypt(&work.values)?;
        // `work` may hold a reference to the manager, which must shut down if it is demoted.
        drop(work);

        let versions = self.versions.clone();
        let rendering = self.recipient.clone().render(move |renderer| {
            task_files::build_files(renderer, ROOT, &versions, |file| file.desired)
        });
        let rendered = rendering.await?;
        let mut files: Vec<_> = rendered.iter().cloned().collect();
        let mut inputs = rendered.inputs;
        if let Some(published) = &self.published {
            keep_lost_templates(published, &spec.grants, &mut files, &mut inputs);
        }

        let fields = field_files(&spec, &files, self.published.as_ref());
        files.extend(fields.map_err(RunError::Fields)?);
        if !volume.roots.is_empty() {
            files.push(certificates::public_file(self.facts.service, ROOTS_FILE, &volume.roots)?);
        }

        // Also charge for the one copy of each file in the volume's in-memory file system.
        self.charge.raise(cost + files_cost(files.iter(), 1))?;

        Ok(Source {
            task: self.recipient.task,
            service: self.facts.service,
            team: self.facts.team.clone(),
            tag: spec.environment.tag.clone(),
            files,
            inputs,
            standby_files: task_files::standby_files(&spec),
            previous_certificates: Vec::new(),
            is_recovered: false,
            restore: RestoreState::new(volume),
            last_change: (self.versions.seen, self.versions.changed_at),
        })
    }

    /// Prefers this node's newer values to a backup's, also as the inputs of templates.
    fn keep_lost_versions(&mut self, volume: &VolumeAssignment) {
        let Some(published) = &self.published else { return };
        let files = self.versions.files.iter_mut().zip(&volume.from_backup);
        for (versions, _) in files.filter(|(_, is_from_backup)| **is_from_backup) {
            let Some(file) = published.lost_version(&versions.grant) else { continue };
            let created_at = Timestamp::from_nanos(file.modified_ns.unsigned_abs());
            let value =
                Value { created_at, is_template: false, content: Arc::clone(&file.content) };
            versions.desired = file.version.try_into().ok();
            self.versions.values.extend(versions.key(versions.desired).map(|key| (key, value)));
        }
    }

    /// Fetches the certificates that were added or changed, and starts renewing them all.
    async fn fetch_certificates(&mut self) -> Result<(), RunError> {
        let grants = &self.recipient.spec.certificates;
        if self.renewals.is_some() && self.certified.as_ref() == Some(grants) {
            return Ok(());
        }

        // A renewer discards the task's queued reports when it stops, so wait for the old one.
        if let Some(renewals) = self.renewals.take() {
            renewals.shut_down().await;
        }

        // Reuse the certificates of unchanged grants. The first time, they are only in the files.
        let find_held = |grant: &CertificateGrant| match &self.certified {
            Some(certified) => {
                let position = certified.iter().position(|old| old == grant)?;
                self.versions.certificates.get(position).cloned()
            }
            None => HeldCertificate::from_files(&self.published.as_ref()?.files, &grant.target),
        };

        let mut renewer =
            Renewer::new(&self.recipient, &self.charge, &self.client, self.works.clone());
        // A holder may already be running with an earlier certificate.
        let is_loaded = false;
        self.versions.certificates = renewer.fetch_first(is_loaded, find_held).await?;
        self.certified = Some(grants.clone());

        let notifier = Notifier::Volume(self.volumes.clone(), self.facts.service_name.clone());
        self.renewals = Some(renewer.start(&self.versions.certificates, notifier));
        Ok(())
    }

    fn with_certificates(&self, mut source: Source) -> Result<Source, RunError> {
        let spec = &self.recipient.spec;
        let facts = Some(self.facts.as_ref());
        let held = self.versions.certificates.iter();
        let current = held.clone().map(|certificate| certificate.current.as_ref());
        let current = task_files::certificate_files(spec, facts, ROOT, current)?;
        source.files.retain(|file| current.iter().all(|new| new.name != file.name));
        source.files.extend(current);
        source.previous_certificates =
            task_files::certificate_files(spec, facts, ROOT, held.map(HeldCertificate::previous))?;
        Ok(source)
    }

    fn switch_certificates(&mut self, Update { certificates, changes_files, done }: Update) {
        let previous = std::mem::replace(&mut self.versions.certificates, certificates);
        let result = self.published.clone().filter(|_| changes_files).map_or(Ok(()), |source| {
            self.publish(self.with_certificates(source).map_err(|error| chain(&error))?)
        });
        if result.is_err() {
            self.versions.certificates = previous;
        }
        done.send(result).ok();
    }

    fn publish(&mut self, source: Source) -> Result<(), String> {
        if let Some(volumes) = &self.volumes {
            let result = volumes.publish(&self.facts.service_name, source.clone());
            result.map_err(|error| format!("cannot write the files: {error}"))?;
        }
        self.published = Some(source);
        Ok(())
    }
}

/// Carries over what is known about the inputs of lost templates. Those cannot be rendered again,
/// so their files stay exactly as they are.
fn keep_lost_templates(
    published: &Source,
    grants: &[Grant],
    files: &mut [File],
    inputs: &mut TemplateInputs,
) {
    for old in grants.iter().filter_map(|grant| published.lost_version(grant)) {
        for file in
            files.iter_mut().filter(|file| file.name == old.name && file.version == old.version)
        {
            file.inputs_hash = old.inputs_hash;
            let key = file_key(&file.object, file.name.as_str());
            if let Some(included) = published.inputs.get(&key) {
                inputs.insert(key, included.clone());
            }
        }
    }
}
