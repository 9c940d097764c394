//! Keeps one task's certificates current. A single loop fetches, switches and notifies, so no
//! certificate changes while the task's reload command is running.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::service::{CertificateGrant, Signal};
use coffer_core::workload::TaskCertificateReport;
use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::client::FetchedCertificate;
use super::notifier::{Notifier, ReloadError};
use super::schedule::{RETRY_FIRST, Schedule};
use super::{CertificateClient, HeldCertificate};
use crate::budget::Charge;
use crate::task_start::RunError;
use crate::templates::Recipient;
use crate::work::Work;

/// How often to read the wall clock, in order to notice a suspend or a clock step.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The state of one task's renewals.
pub(crate) struct Renewer {
    task: TaskId,
    service: String,
    team: String,
    client: Arc<CertificateClient>,
    works: watch::Receiver<Arc<Work>>,
    /// The `certificates_revision` of the last assignment that was acted on.
    assigned_revision: Option<u64>,
    slots: Vec<Slot>,
    /// The certificates fetched so far, in the order of `slots`.
    held: Vec<HeldCertificate>,
    /// The signals sent since the last switch. Neither a second certificate nor the retry of a
    /// command repeats them.
    sent: Vec<Signal>,
}

/// The schedules of one certificate.
struct Slot {
    position: u8,
    grant: CertificateGrant,
    request: Schedule,
    notification: Schedule,
    reported: Option<TaskCertificateReport>,
}

/// A request to the task's main loop, which owns its files and its record with the supervisor.
pub(crate) struct Update {
    pub certificates: Vec<HeldCertificate>,
    pub changes_files: bool,
    pub done: oneshot::Sender<Result<(), String>>,
}

/// A handle to a running renewer. Dropping it stops the renewer.
pub(crate) struct RenewerHandle {
    pub updates: mpsc::Receiver<Update>,
    running: JoinSet<()>,
}

impl RenewerHandle {
    pub(crate) fn stop(&mut self) {
        self.running.abort_all();
    }

    /// Stops the renewer, and waits until it has discarded its reports.
    pub(crate) async fn shut_down(mut self) {
        self.running.shutdown().await;
    }
}

impl Renewer {
    /// Creates a renewer that holds no certificates yet, with one slot for each of the task's
    /// certificate grants.
    pub(crate) fn new(
        recipient: &Recipient,
        charge: &Charge,
        client: &Arc<CertificateClient>,
        works: watch::Receiver<Arc<Work>>,
    ) -> Self {
        let slots = recipient.spec.certificates.iter().zip(0..).map(|(grant, position)| Slot {
            position,
            grant: grant.clone(),
            request: Schedule::default(),
            notification: Schedule::default(),
            reported: None,
        });

        // The name appears in warnings about expired certificates. The task's ID is the fallback.
        let service = match &recipient.facts {
            Some(facts) => facts.service_name.clone(),
            None => recipient.task.to_string(),
        };
        let assigned_revision = revision_of(&works.borrow(), recipient.task);

        Self {
            task: recipient.task,
            service,
            team: charge.prefix().to_owned(),
            client: Arc::clone(client),
            works,
            assigned_revision,
            slots: slots.collect(),
            held: Vec::new(),
            sent: Vec::new(),
        }
    }

    /// Fetches the certificates that `find_held` does not supply, retrying until the managers issue
    /// or refuse them. Returns one certificate for each grant.
    ///
    /// `is_loaded` marks the fetched certificates as already in use, so that they cause no
    /// notification. Set it if no program can have read an earlier certificate.
    pub(crate) async fn fetch_first(
        &mut self,
        is_loaded: bool,
        find_held: impl Fn(&CertificateGrant) -> Option<HeldCertificate>,
    ) -> Result<Vec<HeldCertificate>, RunError> {
        // `held` grows by one for each slot that succeeds, so a failed slot is tried again.
        while let Some(slot) = self.slots.get(self.held.len()) {
            if let Some(held) = find_held(&slot.grant) {
                self.held.push(held);
                continue;
            }

            let response = self.fetch(slot).await;
            let slot = &mut self.slots[self.held.len()];
            match response {
                Ok(fetched) => {
                    slot.request = Schedule::after(fetched.renew_in.max(RETRY_FIRST));
                    self.held.push(HeldCertificate::first(fetched, is_loaded));
                }
                Err(status) if is_refusal(&status) => {
                    let reason = status.message().to_owned();
                    return Err(RunError::Certificate(slot.grant.target.clone(), reason));
                }
                Err(status) => {
                    slot.request.fail(status.message().to_owned(), None);
                    slot.report(self.task, None, &self.client);
                    sleep(slot.request.remaining()).await;
                }
            }
        }

        Ok(self.held.clone())
    }

    /// Starts renewing the certificates of a task that was started or adopted.
    pub(crate) fn start(
        mut self,
        certificates: &[HeldCertificate],
        notifier: Notifier,
    ) -> RenewerHandle {
        let (sender, updates) = mpsc::channel(1);
        let mut running = JoinSet::new();
        if !certificates.is_empty() {
            self.held = certificates.to_vec();
            running.spawn(self.run(notifier, sender));
        }
        RenewerHandle { updates, running }
    }

    async fn run(mut self, mut notifier: Notifier, updates: mpsc::Sender<Update>) {
        loop {
            // Notify first, because the previous daemon may have left a notification pending.
            if self.notify(&mut notifier).await {
                apply(&updates, self.held.clone(), false).await.ok();
            }
            self.report();
            self.wait(&notifier).await;
            self.renew(&notifier, &updates).await;
            // Report before running a command, which may take a long time.
            if self.slots.iter().any(|slot| slot.grant.exec.is_some()) {
                self.report();
            }
        }
    }

    /// Waits until a request or a notification may be due. A new certificate revision in the task's
    /// assignment makes all requests due at once.
    async fn wait(&mut self, notifier: &Notifier) {
        let request_delays = self.slots.iter().map(|slot| slot.request.remaining());
        let mut pause = request_delays.fold(CLOCK_CHECK_INTERVAL, Duration::min);
        for (slot, certificate) in self.slots.iter().zip(&self.held) {
            if slot.is_pending(certificate, notifier) {
                pause = pause.min(slot.notification.remaining());
            }
        }

        let task = self.task;
        let last_revision = self.assigned_revision;
        // Any other revision counts, because a log index can also fall if the cluster has lost
        // writes. Zero does not refer to an event in the log.
        let new_revision = self.works.wait_for(|work| {
            let revision = revision_of(work, task);
            revision.is_some_and(|revision| revision > 0) && revision != last_revision
        });
        tokio::select! {
            biased;
            Ok(work) = new_revision => self.assigned_revision = revision_of(&work, task),
            () = sleep(pause) => return,
        }

        // The revision does not say which certificate has changed, so ask about all of them.
        self.slots.iter_mut().for_each(|slot| slot.request.make_due());
    }

    async fn fetch(&self, slot: &Slot) -> Result<FetchedCertificate, Status> {
        let certificate =
            self.held.get(usize::from(slot.position)).map(|certificate| &certificate.current);
        self.client.fetch(&self.team, self.task, slot.position, &slot.grant, certificate).await
    }

    /// Fetches the certificates that are due, and switches all that changed in one step.
    async fn renew(&mut self, notifier: &Notifier, updates: &mpsc::Sender<Update>) {
        let due: Vec<_> =
            (0..self.held.len()).filter(|index| self.slots[*index].request.is_due()).collect();
        let responses = join_all(due.iter().map(|index| self.fetch(&self.slots[*index]))).await;

        // Work on a copy, because the task keeps its certificates if the files cannot be switched.
        let mut renewed = self.held.clone();
        let mut changed = Vec::new();
        for (index, response) in due.iter().zip(&responses) {
            if let Ok(fetched) = response
                && renewed[*index].update(fetched, self.assigned_revision)
            {
                changed.push(*index);
            }
        }

        let switch_result = self.switch(renewed, &changed, notifier, updates).await;

        // If the files could not be switched, every request of this round counts as failed.
        for (index, response) in due.into_iter().zip(responses) {
            let outcome = switch_result.clone().and(response);
            self.slots[index].schedule_request(outcome, &self.held[index]);
        }
    }

    /// Switches the task to `renewed`. `changed` indexes the certificates that have new files.
    async fn switch(
        &mut self,
        renewed: Vec<HeldCertificate>,
        changed: &[usize],
        notifier: &Notifier,
        updates: &mpsc::Sender<Update>,
    ) -> Result<(), Status> {
        if !changed.is_empty() {
            notifier.wait_for_load().await;
            apply(updates, renewed.clone(), true).await.map_err(Status::internal)?;
        }

        // Keep the copy even if no file has changed, because its revisions may be newer.
        self.held = renewed;
        for index in changed {
            // The program has to be notified again, even with a signal that it got before.
            self.slots[*index].notification.make_due();
            self.sent.clear();
        }
        Ok(())
    }

    /// Sends the notifications that are due. Returns whether any succeeded.
    async fn notify(&mut self, notifier: &mut Notifier) -> bool {
        let mut has_notified = false;
        for (slot, certificate) in self.slots.iter_mut().zip(&mut self.held) {
            if !slot.is_pending(certificate, notifier) || !slot.notification.is_due() {
                continue;
            }
            match notifier.notify(&slot.grant, &mut self.sent).await {
                Ok(()) => {
                    certificate.mark_loaded();
                    slot.notification = Schedule::default();
                    has_notified = true;
                }
                Err(ReloadError::Waiting) => slot.notification = Schedule::after(RETRY_FIRST),
                Err(ReloadError::Failed(error)) => {
                    slot.notification.fail(error, Some(certificate.previous().expires_at_secs));
                }
            }
        }
        has_notified
    }

    fn report(&mut self) {
        if let Some(expiry_secs) =
            self.held.iter().map(|certificate| certificate.current.expires_at_secs).min()
        {
            self.client.expiries.lock().insert(self.task, (self.service.clone(), expiry_secs));
        }
        for (slot, certificate) in self.slots.iter_mut().zip(&self.held) {
            slot.report(self.task, Some(certificate), &self.client);
        }
    }
}

impl Drop for Renewer {
    fn drop(&mut self) {
        self.client.forget(self.task);
    }
}

impl Slot {
    fn is_pending(&self, certificate: &HeldCertificate, notifier: &Notifier) -> bool {
        !certificate.is_loaded && notifier.applies_to(&self.grant)
    }

    /// Schedules the next request, given the outcome of the last one.
    fn schedule_request(
        &mut self,
        outcome: Result<FetchedCertificate, Status>,
        certificate: &HeldCertificate,
    ) {
        let status = match outcome {
            Ok(FetchedCertificate { error: None, renew_in, .. }) => {
                self.request = Schedule::after(renew_in.max(RETRY_FIRST));
                return;
            }
            Ok(FetchedCertificate { error: Some(error), .. }) => Status::failed_precondition(error),
            Err(status) => status,
        };

        // Retry soon after an outage. Otherwise, back off as far as the expiry allows.
        let expiry_secs = certificate.current.expires_at_secs;
        let deadline_secs = if is_outage(&status) { None } else { Some(expiry_secs) };
        self.request.fail(format!("cannot renew: {}", status.message()), deadline_secs);
    }

    /// Reports the certificate's status if it has changed.
    fn report(
        &mut self,
        task: TaskId,
        certificate: Option<&HeldCertificate>,
        client: &CertificateClient,
    ) {
        let error = self.request.error.as_ref().or(self.notification.error.as_ref());
        let report = TaskCertificateReport {
            task,
            position: self.position,
            serial: certificate.map(|certificate| certificate.current.serial),
            revision: certificate.map_or(0, |certificate| certificate.revision),
            loaded_revision: certificate.map_or(0, |certificate| certificate.loaded_revision),
            error: error.cloned().unwrap_or_default(),
        };
        if self.reported.as_ref() == Some(&report) {
            return;
        }
        if let Some(error) = error {
            let expires_at_secs =
                certificate.map(|certificate| certificate.current.expires_at_secs);
            tracing::warn!(%task, certificate = self.grant.target, error, expires_at_secs, "cannot update a task's certificate; retrying");
        }
        client.report(self.reported.insert(report).clone());
    }
}

async fn apply(
    updates: &mpsc::Sender<Update>,
    certificates: Vec<HeldCertificate>,
    changes_files: bool,
) -> Result<(), String> {
    let (done, outcome) = oneshot::channel();
    updates.send(Update { certificates, changes_files, done }).await.ok();
    outcome.await.unwrap_or_else(|_| Err("the task is stopping".to_owned()))
}

fn revision_of(work: &Work, task: TaskId) -> Option<u64> {
    work.assignments.get(&task).map(|assignment| assignment.certificates_revision)
}

/// Returns whether the managers are unreachable. A broken connection has several possible codes.
fn is_outage(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DeadlineExceeded, Unavailable, Unknown};
    matches!(status.code(), Aborted | Cancelled | DeadlineExceeded | Unavailable | Unknown)
}

fn is_refusal(status: &Status) -> bool {
    !is_outage(status) && !matches!(status.code(), Code::ResourceExhausted | Code::Internal)
}
