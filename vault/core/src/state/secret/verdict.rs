//! Says whether a change has reached its holders. `--wait` and the console only display this.

use std::collections::{BTreeMap, BTreeSet};

use super::holders::{Holder, HolderGroup};
use crate::id::{NodeId, ObjectId};
use crate::secret::Secret;
use crate::service::Service;
use crate::service::holder::{Cause, HolderState};
use crate::service::volume::{CopyState, HolderKind};
use crate::state::State;

/// How far a change has got, from the best to the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeState {
    #[default]
    Done,
    /// Coffer has nothing left to do, but a program has not opened the new files.
    Stale,
    /// The list of holders may be incomplete.
    Unconfirmed,
    Waiting,
    /// The change waits for something that is broken: a node is down, or a holder has not
    /// recovered.
    Blocked,
    /// Waiting will not help.
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    pub state: ChangeState,
    /// The holder that decides the state, after the name of its service or volume.
    pub holder: Option<(String, Holder)>,
    /// The reasons why the list of holders may be incomplete.
    pub blind_spots: Vec<String>,
    /// After a failure, the version of each changed object that the failing holders last ran on.
    pub rollbacks: BTreeMap<ObjectId, u32>,
    /// After a failure, a volume whose other holders wait for the failing ones.
    pub paused_volume: Option<String>,
}

impl Holder {
    fn change_state(&self) -> ChangeState {
        if self.has_failed() {
            ChangeState::Failed
        } else if self.needs_operator() || self.state == HolderState::Failing {
            ChangeState::Blocked
        } else if self.is_pending() {
            ChangeState::Waiting
        } else if self.state == HolderState::Stale {
            ChangeState::Stale
        } else {
            ChangeState::Done
        }
    }

    /// Returns a key that sorts the worst holder last. For the same effect on the change, a failing
    /// holder is worse than one that waits for it, and a program is worse than a copy of a volume.
    fn severity(&self) -> (ChangeState, HolderState, bool) {
        (self.change_state(), self.state, self.kind != HolderKind::Volume)
    }
}

impl State {
    /// Judges the latest change to a secret or config, given its [`State::holders`].
    pub fn verdict(&self, object: &Secret, groups: &BTreeMap<String, HolderGroup>) -> Verdict {
        let mut holders = Vec::new();
        for (name, group) in groups {
            holders.extend(group.holders.iter().map(|holder| (name.as_str(), holder)));
        }

        let readers = self.readers_of(object.id).flat_map(|service| self.nodes_running(service));
        let nodes = holders.iter().map(|(_, holder)| holder.node).chain(readers).collect();
        let blind_spots = self.holder_blind_spots(nodes, |usage| {
            usage.has(object.id) || self.may_omit(usage, object.id)
        });
        let mut verdict = self.judge(&holders, blind_spots);

        // Without evidence, suggest only undoing the latest change. Going back further would be a
        // guess, and could restore a retired password.
        let is_newest = object.current().saturating_add(1) == object.next;
        if verdict.state == ChangeState::Failed && verdict.rollbacks.is_empty() && is_newest {
            let previous = self.rollback_targets(object).first().copied();
            verdict.rollbacks.extend(previous.map(|version| (object.id, version)));
        }
        verdict
    }

    /// Judges the latest change to a volume's files, given its [`State::volume_holders`].
    pub fn volume_verdict(
        &self,
        volume: &Service,
        holders: &BTreeMap<(NodeId, String), Holder>,
    ) -> Verdict {
        let name = volume.spec.name.as_str();
        let nodes = self.volume_uses(name).map(|(node, _)| node).chain(self.nodes_running(volume));
        let blind_spots = self.holder_blind_spots(nodes.collect(), |usage| usage.volume == name);

        // A copy that does not have the new files is judged like a holder that is behind.
        let mut lagging_copies = Vec::new();
        for copy in self.copies(volume) {
            let cause = match copy.state {
                CopyState::Updating => Cause::Delivering,
                CopyState::Failed => Cause::Failed(format!(
                    "its files stay as they were; see: coffer volume inspect --pretty {name}"
                )),
                CopyState::Retained | CopyState::Down | CopyState::Removing | CopyState::Ready => {
                    continue;
                }
            };
            lagging_copies.push(Holder::copy_behind(name, copy.node, cause));
        }

        // Until every node has the files, a failure may still be that of an earlier change.
        let is_updating = lagging_copies.iter().any(|copy| !copy.has_failed());
        let mut judged: Vec<_> =
            lagging_copies.iter().chain(holders.values()).map(|holder| (name, holder)).collect();
        if is_updating {
            judged.retain(|(_, holder)| !holder.has_failed());
        }
        self.judge(&judged, blind_spots)
    }

    /// Derives a verdict from the worst holder. Each holder is paired with the name of its service
    /// or volume.
    fn judge(&self, holders: &[(&str, &Holder)], blind_spots: Vec<String>) -> Verdict {
        // `max_by_key` returns the last of equal holders, so reverse them to name the first.
        let worst = holders.iter().rev().max_by_key(|(_, holder)| holder.severity());
        let mut verdict = Verdict { blind_spots, ..Verdict::default() };
        if let Some(&(name, holder)) = worst
            && holder.change_state() != ChangeState::Done
        {
            verdict.state = holder.change_state();
            verdict.holder = Some((name.to_owned(), holder.clone()));
        }

        // Do not report success while some holders may be unknown.
        if verdict.state < ChangeState::Unconfirmed && !verdict.blind_spots.is_empty() {
            verdict.state = ChangeState::Unconfirmed;
            verdict.holder = None;
        }

        let failed = holders.iter().filter(|(_, holder)| holder.has_failed());
        for volume in failed.map(|(name, _)| *name).collect::<BTreeSet<_>>() {
            self.suggest_rollbacks(volume, &mut verdict.rollbacks);
        }

        let paused = holders.iter().find(|(_, holder)| holder.cause == Some(Cause::RestartsPaused));
        verdict.paused_volume = paused.map(|(name, _)| (*name).to_owned());
        verdict
    }

    fn suggest_rollbacks(&self, volume: &str, rollbacks: &mut BTreeMap<ObjectId, u32>) {
        let holders = self.volume_uses(volume).flat_map(|(_, usage)| &usage.holders);
        let failures = holders.filter_map(|holder| holder.failure.as_ref());

        for held in failures.flat_map(|failure| &failure.worked_with) {
            let Some(object) = self.any_value(held.object) else { continue };
            if held.version < object.current()
                && self.rollback_targets(object).contains(&held.version)
            {
                let version = rollbacks.entry(object.id).or_default();
                *version = held.version.max(*version);
            }
        }
    }
}
