//! Decides what a manager sends to the webhook next, and when it retries. All times are seconds on
//! a monotonic clock.

use super::fair_queue::FairQueue;
use super::tracker::{Observation, Tracker};
use super::{Message, Progress, Webhook};
use crate::health::{HealthFacts, leaderless_warnings, local_warnings, warnings};
use crate::id::ClusterId;

/// The longest delay between attempts.
const RETRY_SECS_MAX: u64 = 60;
/// The number of consecutive failures after which `coffer status` warns.
const FAILURES_REPORTED: u32 = 3;
/// The interval between health checks.
const CHECK_SECS: u64 = 2;

/// The result of a delivery attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempt {
    Delivered,
    /// The receiver refuses this particular message, so retrying is pointless.
    Rejected,
    Failed(String),
}

/// One manager's unsent messages for one version of the webhook.
#[derive(Default)]
pub struct Outbox {
    version: u64,
    /// The warning that this manager has no leader, which no leader can send for it.
    local: Tracker,
    leadership: Option<Leadership>,
    failures: u32,
    retry_secs: u64,
    check_secs: u64,
}

/// The part of the outbox that lasts for one term as the leader.
struct Leadership {
    term: u64,
    warnings: Tracker,
    turns: FairQueue,
    /// The progress that has not been replicated yet.
    progress: Progress,
    /// Whether an event is sent next. Events and warnings take turns.
    prefers_event: bool,
}

impl Outbox {
    /// Discards anything that belongs to another endpoint or term. `term` is set on the leader.
    pub fn discard_stale(&mut self, webhook: &Webhook, term: Option<u64>) {
        if self.version != webhook.version {
            *self = Self { version: webhook.version, ..Self::default() };
        }
        self.leadership.take_if(|leadership| Some(leadership.term) != term);
    }

    /// Returns whether to call [`Self::observe`]. A manager that follows a leader rarely has to.
    pub fn needs_check(&self, is_following: bool, secs: u64) -> bool {
        secs >= self.check_secs && (!is_following || self.local.has_open_warnings())
    }

    /// Prepares messages about the cluster's health. `webhook` must be as recent as `facts`. `term`
    /// is set only on the leader, and `secs` is the time on a monotonic clock.
    pub fn observe(
        &mut self,
        cluster: ClusterId,
        webhook: &Webhook,
        facts: &HealthFacts,
        term: Option<u64>,
        secs: u64,
    ) {
        self.discard_stale(webhook, term);
        self.check_secs = secs.saturating_add(CHECK_SECS);

        let observation = Observation { cluster, facts, secs };
        self.local.observe(leaderless_warnings(facts), &observation);

        // Only the leader reports on the cluster. Until a read succeeds, a new leader may not know
        // everything that its predecessor has sent.
        let Some(term) = term else { return };
        if !facts.has_leader || (self.leadership.is_none() && facts.has_failed_read) {
            return;
        }
        let leadership = self.leadership.get_or_insert_with(|| Leadership {
            term,
            warnings: Tracker::resume(&webhook.reported, secs),
            progress: Progress { failure: webhook.status.failure.clone(), ..Progress::default() },
            prefers_event: false,
            turns: FairQueue::default(),
        });

        // `warnings` merges identical warnings from several managers. Add each manager's own as
        // well, because they can end at different times.
        let mut active = warnings(facts);
        active.extend(local_warnings(facts));
        active.extend_from_slice(&facts.peer_warnings);
        leadership.warnings.observe(active, &observation);
    }

    /// Returns the message to send now, if there is one.
    pub fn next_message(&mut self, webhook: &Webhook, secs: u64) -> Option<Message> {
        if secs < self.retry_secs {
            return None;
        }
        if let Some(message) = self.local.next_message() {
            return Some(message.clone());
        }
        let Leadership { warnings, turns, progress, prefers_event, .. } =
            self.leadership.as_mut()?;
        let events =
            webhook.queue.iter().filter(|event| !progress.finished.contains(event.message.id()));
        let warning = warnings.next_message();
        let event = turns.next_event(events, secs).filter(|_| *prefers_event || warning.is_none());
        *prefers_event = event.is_none();
        let Some(event) = event else { return warning.cloned() };
        turns.start(event);
        Some(event.message.clone())
    }

    /// Records the result of sending the message that [`Self::next_message`] returned last.
    pub fn record_attempt(&mut self, message: &Message, attempt: Attempt, secs: u64) {
        let is_delivered = attempt == Attempt::Delivered;

        // Let other messages go first, and give up on one that keeps failing while they succeed.
        let mut should_retry = true;
        if let Some(Leadership { warnings, turns, .. }) = &mut self.leadership {
            warnings.postpone(message, secs);
            turns.record_attempt(message, is_delivered);
            should_retry = !turns.is_undeliverable(message);
        }

        if should_retry && let Attempt::Failed(reason) = attempt {
            self.record_failure(reason, secs);
            return;
        }

        // The message is finished, whether it was delivered or dropped.
        self.failures = 0;
        let is_local = self.local.finish(message);

        let Some(leadership) = &mut self.leadership else { return };
        let progress = &mut leadership.progress;
        let is_warning = is_local || leadership.warnings.finish(message);
        // Events stay in the replicated queue until this progress is applied, so mark this one to
        // avoid sending it again.
        if !is_warning {
            leadership.turns.finish(secs);
            progress.finished.insert(message.id().to_owned());
        }

        progress.failure = None;
        let count = if is_delivered { &mut progress.delivered } else { &mut progress.dropped };
        *count = count.saturating_add(1);
    }

    fn record_failure(&mut self, reason: String, secs: u64) {
        let delay_secs = 2_u64.saturating_pow(self.failures).min(RETRY_SECS_MAX);
        self.retry_secs = secs.saturating_add(delay_secs);
        self.failures = self.failures.saturating_add(1);
        if let Some(leadership) = &mut self.leadership
            && self.failures >= FAILURES_REPORTED
        {
            leadership.progress.failure = Some(reason);
        }
    }

    /// Returns the progress that the leader has yet to replicate.
    pub fn progress(&self, webhook: &Webhook) -> Option<Progress> {
        let Leadership { warnings, progress, .. } = self.leadership.as_ref()?;
        let has_sent = progress.delivered > 0 || progress.dropped > 0;
        (has_sent || progress.failure != webhook.status.failure).then(|| Progress {
            version: self.version,
            reported: warnings.reported(),
            ..progress.clone()
        })
    }

    /// Records that the result of [`Self::progress`] has been applied.
    pub fn mark_progress_applied(&mut self) {
        if let Some(Leadership { progress, .. }) = &mut self.leadership {
            *progress = Progress { failure: progress.failure.take(), ..Progress::default() };
        }
    }
}
