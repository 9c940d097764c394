//! Advances the cluster's time, applies holds, and repairs the state when the time is set back.

use std::fmt;
use std::sync::Arc;

use coffer_pki::validity::Validity;
use imbl::OrdSet;

use crate::access::FOREVER;
use crate::acme::ExternalKey;
use crate::cluster::hold::{Gap, Rewind, TimeChange, TimeHistory};
use crate::cluster::join_token::{JoinTokenStatus, Token};
use crate::limits::{HOLD_NS, REVIVED_LISTED_MAX};
use crate::node::{Node, NodeStatus};
use crate::secret::trash::DeletedSecret;
use crate::secret::{Class, Meta, Secret};
use crate::service::Service;
use crate::service::task::Task;
use crate::state::command::{Action, ClusterAction, NodeAction, Outcome};
use crate::state::{ActionResult, Stamp, State, invalid};
use crate::time::Timestamp;

/// A function that receives a credential's expiry and its description, and returns the new expiry.
pub(crate) type ExpiryMap<'a> = dyn FnMut(Timestamp, fmt::Arguments<'_>) -> Timestamp + 'a;

/// The credentials that would work again if the time were set back.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RevivedCredentials {
    /// The description and the expiry of up to `REVIVED_LISTED_MAX` of them.
    pub listed: Vec<(String, Timestamp)>,
    pub count: u64,
    /// How much earlier even the credentials from before the jump would expire.
    pub shortened_ns: u64,
}

impl From<TimeChange> for Action {
    fn from(change: TimeChange) -> Self {
        Self::Cluster(ClusterAction::Time(change))
    }
}

impl Action {
    /// Returns whether each manager computes a digest of its state after applying this action.
    pub fn compares_states(&self) -> bool {
        matches!(
            self,
            Self::Cluster(ClusterAction::Time(TimeChange::Tick { compares_states: true, .. }))
        )
    }

    /// Returns whether the action contains dates, which are wrong once the time has been set back.
    pub(in crate::state) fn carries_dates(&self) -> bool {
        matches!(
            self,
            Self::Access(_)
                | Self::Acme(_)
                | Self::Node(NodeAction::Reenroll(..))
                | Self::Cluster(ClusterAction::Time(_))
        )
    }
}

impl State {
    pub fn time_history(&self) -> &TimeHistory {
        &self.time
    }

    /// Returns the time to use instead of `now` for anything irreversible. During a hold, or if
    /// `now` would start one, this is the last time that is not in doubt.
    pub fn trusted_time(&self, now: Timestamp) -> Timestamp {
        match self.time.hold {
            Some(hold) => hold.since.min(now),
            None if self.is_before_gap(now) => self.clock,
            None => now,
        }
    }

    /// Returns whether `now` lies beyond a gap that the log does not contain yet. Until it does,
    /// the ages in this state are misleading.
    pub fn is_before_gap(&self, now: Timestamp) -> bool {
        now.since(self.clock) > HOLD_NS
    }

    /// Lists the expired credentials that would work again if the time went from `now` back to
    /// `to`.
    pub fn revived_at(&self, now: Timestamp, to: Timestamp) -> RevivedCredentials {
        let rewind = self.time.rewind(now, to);
        let mut revived = RevivedCredentials {
            shortened_ns: rewind.unexplained_ns,
            ..RevivedCredentials::default()
        };
        self.clone().map_expiries(&mut |until, description| {
            let moved = rewind.adjust_expiry(until);
            let is_revived = until <= now && moved > to;
            revived.count = revived.count.saturating_add(is_revived.into());
            if is_revived && revived.listed.len() < REVIVED_LISTED_MAX {
                revived.listed.push((description.to_string(), moved));
            }
            until
        });
        revived
    }

    /// Moves the cluster's time forward to a command's timestamp.
    pub(in crate::state) fn advance_time(&mut self, now: Timestamp) {
        let step_ns = now.since(self.clock);
        if step_ns > HOLD_NS && self.cluster.is_some() {
            self.record_gap(now);
        } else {
            self.time.count_running_time(step_ns);
        }
        self.clock = self.clock.max(now);
        self.share_hold();
    }

    /// Records that the cluster's time is about to jump forward to `to`.
    fn record_gap(&mut self, to: Timestamp) {
        // Remember the expiries that were set before the gap. They must stay where they are if the
        // time is set back. The closure only collects them, and changes none.
        let mut earlier_expiries = OrdSet::new();
        self.map_expiries(&mut |until, _| {
            if (to..FOREVER).contains(&until) {
                earlier_expiries.insert(until);
            }
            until
        });
        let length_ns = to.since(self.clock);
        self.time.record_gap(Gap { from: self.clock, to, earlier_expiries });

        // The gap does not count as time that a node was away or was waited for. Otherwise, a root
        // rotation would stop waiting for the node, and its tasks would be given up.
        let cluster = self.cluster.as_mut().map(Arc::make_mut);
        if let Some(change) = cluster.and_then(|cluster| cluster.roots.change.as_mut()) {
            let since = Timestamp::from_secs(change.rotation.since_secs);
            change.rotation.since_secs = since.plus(length_ns).secs();
        }

        self.change_nodes(|node| {
            let was_ever_seen = node.trust.last_seen_secs > 0;
            if node.status != NodeStatus::Ready && was_ever_seen {
                let last_seen = Timestamp::from_secs(node.trust.last_seen_secs);
                node.trust.last_seen_secs = last_seen.plus(length_ns).secs();
            }
        });
    }

    /// Tells the policy whether there is a hold.
    pub(in crate::state) fn share_hold(&mut self) {
        if self.policy.is_on_hold != self.time.hold.is_some() {
            Arc::make_mut(&mut self.policy).is_on_hold = self.time.hold.is_some();
        }
    }

    pub(in crate::state) fn change_time(
        &mut self,
        stamp: &mut Stamp,
        change: TimeChange,
    ) -> ActionResult {
        match change {
            TimeChange::Tick { lead_ns, compares_states: _ } => {
                self.time.record_lead(self.clock, lead_ns);
                self.replace_future_certificates(stamp, self.clock.minus(lead_ns));
            }
            TimeChange::SetBack(to) if to < self.clock => {
                let from = self.clock.to_second();
                stamp.audit(format!("set the time back from {from} to {}", to.to_second()));
                stamp.at = to;
                self.rewind_time(to);
                self.replace_future_certificates(stamp, to);
            }
            TimeChange::SetBack(_) => {}
            TimeChange::EndHold if self.time.is_ahead => {
                let text = "the hold cannot end while the cluster's time is ahead of the managers' clocks. Correct the clocks or, if they are right, run: coffer cluster time --set-back";
                return Err(invalid(text));
            }
            TimeChange::EndHold => {
                stamp.audit("ended the hold".to_owned());
                self.time.hold = None;
            }
        }
        self.share_hold();
        Ok(Outcome::Done)
    }

    /// Requests new certificates in place of those that are not valid yet, because the clock that
    /// issued them has since been set back. Also restores the archived records of certificates
    /// that are unexpired again.
    fn replace_future_certificates(&mut self, stamp: &Stamp, now: Timestamp) {
        let mut nodes = Vec::new();
        for node in self.nodes.values().filter(|node| node.trust.renewal_requested_secs.is_none()) {
            let validity = Validity::from_first_certificate(node.certificate.as_bytes());
            if validity.is_some_and(|validity| validity.not_before_secs > now.secs()) {
                nodes.push(node.id);
            }
        }
        if !nodes.is_empty() {
            self.request_renewals(stamp, &nodes);
            // Wake the controllers.
            self.workload_index = self.index;
        }

        // Certificates that seemed to have expired are valid again.
        if self.workload.records.has_archived_until(now.secs()) {
            self.workload_mut().records.unarchive(now.secs());
        }

        // Nodes check their tasks' certificates again when they are notified.
        let serials = self.workload.holdings.values().filter_map(|holding| holding.report.serial);
        let has_future_certificate = serials
            .filter_map(|serial| self.workload.certificate(serial))
            .any(|record| record.is_future(now.secs()));
        if has_future_certificate {
            self.notify_all_tasks();
        }
    }

    /// Sets the cluster's time back to `to`, and moves the stored dates with it.
    fn rewind_time(&mut self, to: Timestamp) {
        let rewind = self.time.rewind(self.clock, to);

        // Move the expiries. Also collect those that were set before the gap and are still to come.
        // If part of the gap remains, a later rewind must leave them where they are.
        let mut earlier_expiries = OrdSet::new();
        self.map_expiries(&mut |until, _| {
            let moved = rewind.adjust_expiry(until);
            if moved >= to && rewind.predates_gap(until) {
                earlier_expiries.insert(moved);
            }
            moved
        });

        self.rewind_cluster(&rewind);
        self.rewind_workloads(&rewind);
        Arc::make_mut(&mut self.acme).limit_expiries(to.secs(), &self.workload.records);

        for class in [Class::Secret, Class::Config] {
            for object in self.of_class(class).clone().iter() {
                self.values_mut(class).insert(rewind_secret(object, &rewind));
            }
        }
        for deleted in self.trash.clone().oldest_first() {
            let secret = rewind_secret(&deleted.secret, &rewind);
            self.trash.insert(DeletedSecret { secret });
        }

        self.time.begin_era(to, earlier_expiries);
        self.clock = to;
        // This reads the clock, so it comes last.
        self.rewind_history();
        self.wake_watchers();
    }

    /// Visits everything that grants access until a date.
    fn map_expiries(&mut self, map: &mut ExpiryMap<'_>) {
        Arc::make_mut(&mut self.policy).map_expiries(map);
        for token in self.tokens.clone().iter() {
            let is_usable = token.status(Timestamp::default()) == JoinTokenStatus::Valid;
            if let Some(until) = token.expires_at.filter(|_| is_usable) {
                let expires_at = Some(map(until, format_args!("join token {}", token.id)));
                self.tokens.insert(Token { expires_at, ..Token::clone(token) });
            }
        }
        for key in Arc::clone(&self.acme).keys_after(None) {
            let until = Timestamp::from_secs(key.expiry_secs);
            let expiry_secs = map(until, format_args!("ACME key {}", key.id)).secs();
            Arc::make_mut(&mut self.acme)
                .put_key(ExternalKey { expiry_secs, ..ExternalKey::clone(key) });
        }
        self.change_nodes(|node| {
            let until = Timestamp::from_secs(node.trust.rejoin_deadline_secs);
            let until = map(until, format_args!("re-enrollment of node {}", node.name()));
            node.trust.rejoin_deadline_secs = until.secs();
        });
    }

    fn change_nodes(&mut self, mut change: impl FnMut(&mut Node)) {
        for node in self.nodes.clone().values() {
            let mut node = Node::clone(node);
            change(&mut node);
            self.nodes.insert(node);
        }
    }

    /// Moves the times of past events in the records of the nodes and of the cluster.
    fn rewind_cluster(&mut self, rewind: &Rewind) {
        self.change_nodes(|node| {
            rewind_meta(&mut node.meta, rewind);
            node.trust.last_seen_secs = rewind.adjust_event_secs(node.trust.last_seen_secs);
            node.trust.renewal_requested_secs =
                node.trust.renewal_requested_secs.map(|secs| rewind.adjust_event_secs(secs));
        });

        let Some(cluster) = self.cluster.as_mut().map(Arc::make_mut) else { return };
        rewind_meta(&mut cluster.meta, rewind);
        cluster.roots.resumed_at_secs = rewind.adjust_event_secs(cluster.roots.resumed_at_secs);
        if let Some(change) = &mut cluster.roots.change {
            change.rotation.since_secs = rewind.adjust_event_secs(change.rotation.since_secs);
        }

        // The remaining times are all `Timestamp`s, so collect them and move them together.
        let backups = &mut cluster.backups;
        let mut times = vec![&mut backups.set_at];
        times.extend(backups.pending.iter_mut().map(|backup| &mut backup.at));
        times.extend(backups.completed.iter_mut().map(|backup| &mut backup.at));
        times.extend(backups.failed.iter_mut().map(|backup| &mut backup.at));
        times.extend(cluster.audit.managers.values_mut().map(|heads| &mut heads.at));
        times.extend(cluster.audit.findings.iter_mut().map(|finding| &mut finding.at));
        if let Some(webhook) = &mut cluster.webhook {
            times.extend(&mut Arc::make_mut(webhook).status.dropped_at);
        }
        for time in times {
            *time = rewind.adjust_event_time(*time);
        }
    }

    fn rewind_workloads(&mut self, rewind: &Rewind) {
        for service in self.services.clone().iter() {
            let mut service = Service::clone(service);
            rewind_meta(&mut service.meta, rewind);
            if let Some(update) = &mut service.update {
                update.started_at = rewind.adjust_event_time(update.started_at);
                update.ended_at = update.ended_at.map(|time| rewind.adjust_event_time(time));
            }
            self.services.insert(service.id.object(), Arc::new(service));
        }
        for task in self.tasks.clone().iter() {
            let mut task = Task::clone(task);
            let events = [&mut task.created_at, &mut task.status.at].into_iter();
            let events = events.chain(&mut task.started).chain(&mut task.stopping_since);
            events.for_each(|time| *time = rewind.adjust_event_time(*time));
            self.tasks.insert(task);
        }
        if let Some(authority) = self.workload_mut().authority.as_mut().map(Arc::make_mut) {
            authority.changed_secs = rewind.adjust_event_secs(authority.changed_secs);
        }
    }
}

fn rewind_meta(meta: &mut Meta, rewind: &Rewind) {
    meta.created_at = rewind.adjust_event_time(meta.created_at);
    meta.updated_at = rewind.adjust_event_time(meta.updated_at);
}

/// Returns a secret or config with its dates and its schedule moved.
fn rewind_secret(original: &Secret, rewind: &Rewind) -> Secret {
    let mut rewound = original.clone();
    rewind_meta(&mut rewound.meta, rewind);
    for version in rewound.versions.iter_mut() {
        version.created_at = rewind.adjust_event_time(version.created_at);
        version.tenure = version.tenure.rewound(rewind.to);
    }

    // Most objects have no other dates.
    if original.versions.lifecycle().is_none() {
        return rewound;
    }
    rewound.change_lifecycle(|lifecycle| {
        for time in lifecycle.canary_started_at.iter_mut().chain(lifecycle.destroyed.values_mut()) {
            *time = rewind.adjust_event_time(*time);
        }

        for (number, deleted_at) in &mut lifecycle.deleted {
            // A deletion that is still to come keeps its date if the version predates the jump.
            let is_created_after_jump =
                original.version(*number).is_some_and(|version| version.created_at > rewind.to);
            if *deleted_at <= rewind.from || is_created_after_jump {
                *deleted_at = rewind.adjust_expiry(*deleted_at);
            }
        }

        if let Some(rotation) = lifecycle.rotation.as_mut().map(Arc::make_mut) {
            // The next round is never more than one interval away.
            let latest = rewind.to.plus_secs(rotation.schedule.every_secs);
            rotation.next_at = rotation.next_at.min(latest);
            rotation.step_at = rewind.adjust_event_time(rotation.step_at);
            rotation.last_at = rotation.last_at.map(|time| rewind.adjust_event_time(time));
            rotation.retry_at = rotation.retry_at.map(|time| rewind.adjust_event_time(time));
        }
    });

    rewound
}
