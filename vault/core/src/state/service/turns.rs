//! Decides which node may restart a volume's next holder, so that a wrong value spreads no further
//! than the holders that are trying it. Each node orders its own holders (`restarts`).

use std::collections::BTreeSet;

use crate::id::{NodeId, ServiceId};
use crate::restarts::holder_key;
use crate::service::holder::Receipt;
use crate::service::volume::{
    HolderFailure, OnRotation, Proof, ReportedHolder, Restart, VolumeReport, VolumeUse,
};
use crate::state::command::Outcome;
use crate::state::{ActionResult, State, invalid};
use crate::time::Timestamp;

/// How long a node that is down still holds back the others. It may only be rebooting.
const REBOOT_SECS: u64 = 600;

/// Returns a holder's failure, if it holds back the restarts of others.
fn blocking_failure(holder: &ReportedHolder) -> Option<&HolderFailure> {
    let failure = holder.failure.as_ref()?;
    (failure.is_blamed && !failure.is_skipped && holder.on_rotation != OnRotation::Nothing)
        .then_some(failure)
}

/// Returns whether a node has begun a restart, and has not reported how it went.
fn is_unfinished(usage: &VolumeUse) -> bool {
    usage.restart == Restart::Granted
        || usage.holders.iter().any(|holder| {
            holder.on_rotation == OnRotation::Restart
                && matches!(holder.proof, Proof::Pending | Proof::Brief)
        })
}

/// Keeps a node's failures from holding back others, and all of its restarts if it is down.
fn skip(usage: &mut VolumeUse, is_ready: bool) {
    for failure in usage.holders.iter_mut().filter_map(|holder| holder.failure.as_mut()) {
        failure.is_skipped = true;
    }

    if !is_ready {
        usage.restart = Restart::Idle;
        usage.holders.iter_mut().for_each(|holder| holder.proof = Proof::None);
    }
}

impl State {
    /// Returns the response to a node's latest report.
    pub fn receipt(&self, node: NodeId) -> Receipt {
        let uses = self.volume_report(node).map_or(&[][..], |report| &report.volumes);
        let granted = uses.iter().filter(|usage| usage.restart == Restart::Granted);
        let restart_turns = granted.map(|usage| usage.volume.clone()).collect();
        let mut receipt = Receipt { restart_turns, ..Receipt::default() };

        for holder in uses.iter().flat_map(|usage| &usage.holders) {
            let Some(failure) = &holder.failure else { continue };
            let key = holder_key(holder.kind, &holder.name);
            receipt.skipped.extend(failure.is_skipped.then(|| key.clone()));
            receipt.dismissed.extend(failure.is_dismissed.then_some(key));
        }
        receipt
    }

    /// Fills in the parts of a node's report that only the managers decide.
    pub(super) fn grant_turns(&self, node: NodeId, report: &mut VolumeReport, now: Timestamp) {
        for usage in &mut report.volumes {
            self.keep_rulings(node, usage);
        }

        // A holder gets all of its turns or none. Otherwise two nodes could wait for each other.
        let mut refused = BTreeSet::new();
        for usage in report.volumes.iter_mut().filter(|usage| usage.restart != Restart::Idle) {
            usage.restart = Restart::Wanted;
            if !self.may_restart(node, usage, now) {
                refused.insert(usage.next.clone());
            }
        }
        for usage in &mut report.volumes {
            if usage.restart == Restart::Wanted && !refused.contains(&usage.next) {
                usage.restart = Restart::Granted;
            }
        }
    }

    /// Carries an operator's decisions over to a new report, for as long as their failures last.
    fn keep_rulings(&self, node: NodeId, usage: &mut VolumeUse) {
        let previous = self.volume_report(node).and_then(|report| report.volume(&usage.volume));

        for holder in &mut usage.holders {
            let Some(failure) = &mut holder.failure else { continue };
            let mut stored = previous.into_iter().flat_map(|usage| &usage.holders);
            let stored = stored.find(|stored| stored.name == holder.name);
            let stored = stored.and_then(|stored| stored.failure.as_ref());

            failure.is_skipped = stored.is_some_and(|stored| stored.is_skipped);
            failure.is_dismissed =
                failure.is_down && stored.is_some_and(|stored| stored.is_dismissed);
        }
    }

    /// Lets a volume's restarts go on without the holders that are failing now, and without the
    /// nodes that are down.
    pub(in crate::state) fn skip_failing(&mut self, volume: ServiceId) -> Outcome {
        self.change_uses(volume, skip);
        Outcome::Done
    }

    /// Tells the nodes to forget a volume's stopped holders with this name.
    pub(in crate::state) fn leave_stopped(
        &mut self,
        volume: ServiceId,
        name: &str,
    ) -> ActionResult {
        let mut is_found = false;
        self.change_uses(volume, |usage, _| {
            let named = usage.holders.iter_mut().filter(|holder| holder.name == name);
            for failure in named.filter_map(|holder| holder.failure.as_mut()) {
                failure.is_dismissed = failure.is_down;
                is_found |= failure.is_down;
            }
        });
        if is_found {
            return Ok(Outcome::Done);
        }

        let volume = self.holder_name(volume);
        Err(invalid(format!(
            "volume {volume} has no stopped container or unit with this name: see 'coffer volume ps {volume}'"
        )))
    }

    /// Edits each node's entry for a volume. `change` is also told whether the node is ready.
    fn change_uses(&mut self, volume: ServiceId, mut change: impl FnMut(&mut VolumeUse, bool)) {
        let name = self.holder_name(volume);
        let nodes: Vec<_> = self.volume_uses(&name).map(|(node, _)| node).collect();

        for node in nodes {
            let mut report = self.volume_report(node).cloned().unwrap_or_default();
            for usage in report.volumes.iter_mut().filter(|usage| usage.volume == name) {
                change(usage, self.is_ready(node));
            }
            self.volume_reports.set(node, report);
        }
    }

    /// Returns whether a node may now restart one of a volume's healthy holders.
    fn may_restart(&self, node: NodeId, usage: &VolumeUse, now: Timestamp) -> bool {
        if !self.shows_newest(usage) {
            return false;
        }
        if !self.is_held_back(node, usage, usage.is_rollback, now) {
            return true;
        }

        let volume = self.service_named(&usage.volume).into_iter();
        let mut certificates = volume.flat_map(|volume| self.task_certificates(volume));
        !self.is_held_back(node, usage, true, now)
            && certificates.any(|certificate| {
                certificate.task.node == node
                    && self.uses_expiring_certificate(&certificate, now.secs())
            })
    }

    fn is_held_back(
        &self,
        node: NodeId,
        usage: &VolumeUse,
        is_urgent: bool,
        now: Timestamp,
    ) -> bool {
        if usage.holders.iter().any(|holder| self.holds_back(usage, holder, usage, is_urgent)) {
            return true;
        }

        let mut others = self.volume_uses(&usage.volume).filter(|(other, _)| {
            *other != node && (self.is_ready(*other) || !is_urgent && self.may_return(*other, now))
        });
        others.any(|(other_node, other)| {
            other.restart == Restart::Granted
                || other.holders.iter().any(|holder| {
                    self.holds_back(other, holder, usage, is_urgent)
                        || !is_urgent && self.is_first_of_its_kind(other_node, other, holder)
                })
        })
    }

    fn may_return(&self, node: NodeId, now: Timestamp) -> bool {
        self.node(node)
            .is_some_and(|node| now.secs().saturating_sub(node.trust.last_seen_secs) < REBOOT_SECS)
    }

    /// Returns whether a holder of `usage` holds back the restart that `waiting` asks for.
    fn holds_back(
        &self,
        usage: &VolumeUse,
        holder: &ReportedHolder,
        waiting: &VolumeUse,
        is_urgent: bool,
    ) -> bool {
        let Some(failure) = blocking_failure(holder) else {
            return holder.proof == Proof::Pending && holder.on_rotation == OnRotation::Restart;
        };

        // It may fail only because its server has the old values. This holds on any node, or two
        // nodes in that position would wait for each other.
        if waiting.is_needed && !holder.dependency.is_empty() {
            return false;
        }

        // An urgent restart stops only for a holder that the same files have just broken, since
        // they would break all the others too.
        !is_urgent || !failure.is_repeated && self.has_tried_newest(usage, holder)
    }

    /// Returns whether a holder has run only briefly with the newest files, and its program has not
    /// run for longer with them on any other node.
    fn is_first_of_its_kind(
        &self,
        node: NodeId,
        usage: &VolumeUse,
        holder: &ReportedHolder,
    ) -> bool {
        if holder.proof != Proof::Brief || holder.on_rotation != OnRotation::Restart {
            return false;
        }

        let mut others = self.volume_uses(&usage.volume).filter(|(other, _)| *other != node);
        let has_precedent = others.any(|(_, other)| {
            other.holders.iter().any(|earlier| {
                earlier.proof == Proof::Full
                    && earlier.image == holder.image
                    && self.has_tried_newest(other, earlier)
            })
        });
        !has_precedent || !self.has_tried_newest(usage, holder)
    }

    /// Returns whether a holder's last start or signal was with the newest files.
    pub(in crate::state) fn has_tried_newest(
        &self,
        usage: &VolumeUse,
        holder: &ReportedHolder,
    ) -> bool {
        let has_more_to_try = match &holder.failure {
            Some(failure) => failure.is_recovering,
            None => holder.awaits_restart,
        };

        !has_more_to_try
            && holder.held.iter().all(|held| usage.shown.binary_search(held).is_ok())
            && self.shows_newest(usage)
    }

    /// Returns whether a node's restarts wait for a holder that has failed with the newest files.
    pub(in crate::state) fn are_restarts_paused(&self, waiting: &VolumeUse) -> bool {
        self.restart_blockers(&waiting.volume).any(|(_, usage, holder)| {
            self.has_tried_newest(usage, holder)
                && self.holds_back(usage, holder, waiting, waiting.is_rollback)
        })
    }

    fn restart_blockers(
        &self,
        volume: &str,
    ) -> impl Iterator<Item = (NodeId, &VolumeUse, &ReportedHolder)> {
        let uses = self.volume_uses(volume);
        let uses =
            uses.filter(|(node, _)| self.is_ready(*node) || self.may_return(*node, self.clock));
        let holders = uses.flat_map(|(node, usage)| {
            usage.holders.iter().map(move |holder| (node, usage, holder))
        });
        holders.filter(|(.., holder)| blocking_failure(holder).is_some())
    }

    /// Describes a failure that holds back a volume's rolling restart, if there is one.
    pub fn restart_failure(&self, volume: &str) -> Option<String> {
        if let Some((node, _, holder)) = self.restart_blockers(volume).next() {
            let ReportedHolder { kind, name, .. } = holder;
            return Some(format!("{kind} {name} on {} is failing", self.node_name(node)));
        }

        let (node, _) = self.volume_uses(volume).find(|(node, usage)| {
            !self.is_ready(*node) && self.may_return(*node, self.clock) && is_unfinished(usage)
        })?;
        Some(format!("{} went down during a restart", self.node_name(node)))
    }
}
