//! Compares the active warnings with those that the receiver knows, and reports the difference.
//!
//! Each warning has at most one message waiting. The next one covers everything that has changed
//! since, so no number of affected objects can overflow a queue or crowd out another warning.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::message::{digest, one_line};
use super::{Message, ReportedWarning};
use crate::health::{HealthFacts, Topic, Warning};
use crate::id::ClusterId;
use crate::time::Timestamp;
use crate::token_bucket::{Rate, TokenBucket};

/// How long a warning must last before it is reported. This outlasts an election.
const BEGIN_SECS: u64 = 4;
/// How long a warning, or one of its names, must be absent before that is reported.
const END_SECS: u64 = 10;
/// The additional time that a new leader has to detect the problems that the last one reported.
const TAKEOVER_SECS: u64 = 20;
/// The interval between comparisons of a warning's names grows by one second per this many names,
/// which bounds the share of time spent comparing them.
const NAMES_PER_SEC: usize = 5_000;
/// The limit on messages about one warning, or from one source of events.
pub(super) const MESSAGE_RATE: Rate = Rate { burst: 6, every_secs: 60 };
/// The maximum number of names in each list of a message.
const NAMES_LISTED: usize = 20;

/// The tracked warnings, by ID. Their number is bounded by the kinds of warnings and the managers.
#[derive(Default)]
pub(super) struct Tracker(BTreeMap<String, TrackedWarning>);

struct TrackedWarning {
    active: Option<ActiveWarning>,
    /// The state last reported to the receiver, excluding the pending message.
    reported: Option<ReportedWarning>,
    /// The names as of the last message, or `None` if another leader sent it.
    reported_names: Option<BTreeSet<String>>,
    pending: Option<PendingMessage>,
    /// The time at which the warning ends unless it is seen again.
    ends_secs: u64,
    /// The time until which changes other than the end are ignored.
    paused_secs: u64,
    messages: TokenBucket,
}

#[derive(Default)]
struct ActiveWarning {
    text: String,
    hint: String,
    is_urgent: bool,
    /// The affected objects, each with the time at which it is removed unless it is seen again.
    names: BTreeMap<String, u64>,
    first_seen_secs: u64,
    last_seen_secs: u64,
}

struct PendingMessage {
    message: Message,
    queued_secs: u64,
    /// The reported state once this message has been delivered.
    result: Option<ReportedWarning>,
}

/// The context in which a list of warnings was computed.
pub(super) struct Observation<'a> {
    pub cluster: ClusterId,
    pub facts: &'a HealthFacts,
    /// The time on a monotonic clock.
    pub secs: u64,
}

impl Tracker {
    /// Continues where the previous leader stopped.
    pub(super) fn resume(reported: &BTreeMap<String, ReportedWarning>, secs: u64) -> Self {
        let tracked = |reported: &ReportedWarning| TrackedWarning {
            reported: Some(reported.clone()),
            ends_secs: secs.saturating_add(TAKEOVER_SECS + END_SECS),
            ..TrackedWarning::new(secs)
        };
        Self(reported.iter().map(|(id, warning)| (id.clone(), tracked(warning))).collect())
    }

    /// Takes the active warnings, urgent ones first, and prepares the messages that are due.
    pub(super) fn observe(&mut self, warnings: Vec<Warning>, now: &Observation<'_>) {
        // In reverse, so that the first of several warnings with one ID provides the text.
        for warning in warnings.into_iter().rev() {
            let entry = self.0.entry(warning.topic.id.clone());
            let tracked = entry.or_insert_with(|| TrackedWarning::new(now.secs));
            tracked.record_occurrence(warning, now.secs);
        }

        self.0.retain(|id, tracked| {
            // A manager that does not respond cannot say whether it still has a problem.
            let mut silent = now.facts.managers.iter().filter(|manager| manager.has_missed_call);
            if silent.any(|manager| Topic::manager_of(id) == Some(manager.hostname.as_str())) {
                tracked.ends_secs = now.secs.saturating_add(END_SECS);
            }
            tracked.advance(id, now);
            tracked.is_open() || !tracked.messages.is_full(now.secs)
        });
    }

    /// Returns whether any warning is active, or has an end that is still to be reported.
    pub(super) fn has_open_warnings(&self) -> bool {
        self.0.values().any(TrackedWarning::is_open)
    }

    /// Returns the pending message that has waited longest.
    pub(super) fn next_message(&self) -> Option<&Message> {
        let pending = self.0.values().filter_map(|tracked| tracked.pending.as_ref());
        pending.min_by_key(|pending| pending.queued_secs).map(|pending| &pending.message)
    }

    /// Lets the other pending messages go first.
    pub(super) fn postpone(&mut self, message: &Message, secs: u64) {
        let mut pending = self.0.values_mut().filter_map(|tracked| tracked.pending.as_mut());
        if let Some(pending) = pending.find(|pending| pending.message == *message) {
            pending.queued_secs = secs.saturating_add(1);
        }
    }

    /// Marks a message as sent, and returns whether it was pending here.
    pub(super) fn finish(&mut self, message: &Message) -> bool {
        for tracked in self.0.values_mut() {
            if let Some(sent) = tracked.pending.take_if(|pending| pending.message == *message) {
                tracked.reported = sent.result;
                return true;
            }
        }
        false
    }

    pub(super) fn reported(&self) -> BTreeMap<String, ReportedWarning> {
        let warnings = self.0.iter();
        warnings.filter_map(|(id, tracked)| Some((id.clone(), tracked.reported.clone()?))).collect()
    }
}

impl TrackedWarning {
    fn new(secs: u64) -> Self {
        Self {
            active: None,
            reported: None,
            reported_names: None,
            pending: None,
            ends_secs: secs,
            paused_secs: secs,
            messages: TokenBucket::new(MESSAGE_RATE, secs),
        }
    }

    fn is_open(&self) -> bool {
        self.active.is_some() || self.reported.is_some() || self.pending.is_some()
    }

    fn record_occurrence(&mut self, warning: Warning, secs: u64) {
        self.ends_secs = secs.saturating_add(END_SECS);
        if secs < self.paused_secs {
            return;
        }
        let ends_secs = self.ends_secs.saturating_add(pause_secs(warning.topic.names.len()));
        let new = ActiveWarning { first_seen_secs: secs, ..ActiveWarning::default() };
        let active = self.active.get_or_insert(new);
        (active.text, active.hint) = (one_line(&warning.text), one_line(&warning.hint));
        (active.is_urgent, active.last_seen_secs) = (warning.is_urgent, secs);
        active.names.extend(warning.topic.names.into_iter().map(|name| (name, ends_secs)));
    }

    fn advance(&mut self, id: &str, now: &Observation<'_>) {
        let has_ended = now.secs >= self.ends_secs;
        if !has_ended && now.secs < self.paused_secs {
            return;
        }
        self.active.take_if(|_| has_ended);
        if let Some(active) = &mut self.active {
            active.names.retain(|_, ends_secs| active.last_seen_secs < *ends_secs);
            self.paused_secs = now.secs.saturating_add(pause_secs(active.names.len()));
        }
        if self.pending.is_none() && self.messages.has_tokens(now.secs) {
            self.pending = if has_ended {
                self.build_resolved_message(id, now)
            } else {
                self.build_change_message(id, now)
            };
            self.messages.take(usize::from(self.pending.is_some()));
        }
    }

    fn build_resolved_message(
        &mut self,
        id: &str,
        now: &Observation<'_>,
    ) -> Option<PendingMessage> {
        self.reported_names = None;
        let text = &self.reported.as_ref()?.text;
        let manager = &now.facts.hostname;
        let data = json!({ "warning": id, "message": text, "manager": manager });
        let text = format!("Resolved: {text}");
        let message = Message::new(now.cluster, now.time(), "warning.ended", &text, &data);
        Some(PendingMessage { message, queued_secs: now.secs, result: None })
    }

    /// Returns a message if the warning is new, or if its names or urgency have changed.
    fn build_change_message(&mut self, id: &str, now: &Observation<'_>) -> Option<PendingMessage> {
        let ActiveWarning { text, hint, is_urgent, names, first_seen_secs, last_seen_secs } =
            self.active.as_ref()?;
        let level = if *is_urgent { "Urgent" } else { "Warning" };
        let digest = digest(names.keys().map(String::as_str).chain([level]));

        if self.reported.as_ref().is_some_and(|reported| reported.digest == digest) {
            // Nothing has changed. A new leader inherits only the digest of the reported names, so
            // take the names themselves from the matching warning.
            self.reported_names.get_or_insert_with(|| names.keys().cloned().collect());
            return None;
        }
        // A warning that has lasted only a moment is not reported yet.
        if last_seen_secs.saturating_sub(*first_seen_secs) < BEGIN_SECS {
            return None;
        }

        let has_previous_names = self.reported_names.is_some();
        let previous_names = self.reported_names.take().unwrap_or_default();
        let current_names = self.reported_names.insert(names.keys().cloned().collect());
        let added = sample(current_names.difference(&previous_names));
        let removed = sample(previous_names.difference(current_names));

        // If the previous names are unknown, all count as added, and listing them would only repeat
        // the text.
        let mut lines = vec![format!("{level}: {text}")];
        if has_previous_names && !added.is_empty() {
            lines.push(one_line(&format!("Now includes: {}", added.join(", "))));
        }
        if has_previous_names && !removed.is_empty() {
            lines.push(one_line(&format!("No longer includes: {}", removed.join(", "))));
        }
        let manager = &now.facts.hostname;
        lines.extend([format!("Hint: {hint}"), format!("Reported by {manager}")]);

        let data = json!({
            "warning": id,
            "message": text,
            "hint": hint,
            "urgent": is_urgent,
            "added": added,
            "removed": removed,
            "count": names.len(),
            "manager": manager,
        });

        let kind = if self.reported.is_some() { "warning.changed" } else { "warning.began" };
        let message = Message::new(now.cluster, now.time(), kind, &lines.join("\n"), &data);
        let result = Some(ReportedWarning { text: text.clone(), digest });
        Some(PendingMessage { message, queued_secs: now.secs, result })
    }
}

impl Observation<'_> {
    fn time(&self) -> Timestamp {
        Timestamp::from_secs(self.facts.now_secs)
    }
}

fn pause_secs(names: usize) -> u64 {
    u64::try_from(names / NAMES_PER_SEC).unwrap_or_default()
}

/// Chooses which of the sorted names to list. It prefers those that start a new prefix, so that one
/// team's many names do not hide another team's.
fn sample<'a>(sorted: impl Iterator<Item = &'a String>) -> Vec<&'a str> {
    let mut ranked = Vec::new();
    let mut previous = "";
    for name in sorted {
        let shared = name.bytes().zip(previous.bytes()).take_while(|(a, b)| a == b);
        ranked.push((shared.count(), name.as_str()));
        previous = name;
    }
    ranked.sort_unstable();
    ranked.into_iter().take(NAMES_LISTED).map(|(_, name)| name).collect()
}
