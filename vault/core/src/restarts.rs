//! Decides when a node starts, restarts and signals the containers and units that hold its volumes.
//!
//! [`Restarts`] is a state machine: a [`Survey`] and the time go in, and [`Action`]s and a report
//! come out. Its caller only observes, saves it, and acts, in that order. It orders the holders of
//! one node. The managers order the nodes, by granting turns (`state/service/turns`).

pub mod docker;
mod observation;
mod order;
mod progress;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::service::holder::Receipt;
use crate::service::task::HeldVersion;
use crate::service::volume::{Restart, VolumeUse};
pub use observation::{Condition, Mount, Observation, Probe, Settings, Survey, holder_key};
use order::Dependencies;
use progress::{Phase, Progress};

/// The maximum number of versions per volume that are remembered as safe to roll back to.
const PROVEN_MAX: usize = 1_000;

/// The state of a node's holders. The serialized part must survive a reboot, and later versions
/// must be able to read it. It has no values and no times, so a new daemon begins every wait anew.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Restarts {
    /// By [`holder_key`].
    holders: BTreeMap<String, Progress>,
    /// The versions that holders have run on, by volume and oldest first.
    proven: BTreeMap<String, Vec<HeldVersion>>,
    /// The last survey, without its holders.
    #[serde(skip)]
    survey: Survey,
    #[serde(skip)]
    now: Duration,
    #[serde(skip)]
    report: Vec<VolumeUse>,
    /// The entries of the last report for which the managers have granted a turn.
    #[serde(skip)]
    turns: Vec<VolumeUse>,
    /// The failing holders that an operator has told Coffer not to wait for.
    #[serde(skip)]
    skipped: BTreeSet<String>,
}

/// A request to the engine or to systemd. Its result must be passed to [`Restarts::finish`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub verb: Verb,
    pub key: String,
    /// The ID of the container, or the name of the unit.
    pub id: String,
    /// If set, a start or a restart must go through this unit.
    pub unit: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Stops a holder and starts it again. This is safe only once the machine has been saved.
    Restart,
    Start,
    Signal,
}

impl Restarts {
    /// Takes in a survey, and returns what to do now. `now` is the time since the daemon started.
    pub fn step(&mut self, now: Duration, survey: Survey) -> Vec<Action> {
        self.observe(now, survey);
        let dependencies = Dependencies::of(&self.holders);

        // Owed starts and signals do not depend on the other holders.
        let mut actions = Vec::new();
        for holder in self.holders.values_mut() {
            if self.survey.answering.contains(&holder.seen.kind) {
                actions.extend(holder.start_or_signal(now));
            }
        }

        // A holder that is already broken, or that gets no new values, needs no turn.
        for key in self.holders.keys().cloned().collect::<Vec<_>>() {
            if self.restartable(&key, &dependencies).is_some_and(|holder| !holder.needs_turn()) {
                actions.extend(self.restart(&key, &dependencies));
            }
        }

        // Every other restart needs a turn, which is checked against an up-to-date report.
        self.report = self.build_report(&dependencies);
        for key in self.take_turns() {
            // An earlier restart in this loop may have changed which holder is next.
            if self.report.iter().any(|usage| usage.next == key) {
                actions.extend(self.restart(&key, &dependencies));
                self.report = self.build_report(&dependencies);
            }
        }

        self.forget_dependency_restarts(&dependencies);
        actions
    }

    /// Returns the keys of the holders whose turn it is. A turn is good only if nothing has changed
    /// since the report that it was granted for.
    fn take_turns(&mut self) -> BTreeSet<String> {
        let turns = std::mem::take(&mut self.turns);
        let mut granted: BTreeSet<_> = turns.iter().map(|usage| usage.next.clone()).collect();
        for usage in self.report.iter().filter(|usage| !turns.contains(usage)) {
            granted.remove(&usage.next);
        }
        granted
    }

    /// Records the result of an action.
    pub fn finish(&mut self, now: Duration, action: &Action, result: Result<(), String>) {
        if let Some(holder) = self.holders.get_mut(&action.key) {
            holder.finish(now, action.verb, result);
        }
    }

    /// Returns what to tell the managers after a step.
    pub fn report(&self) -> &[VolumeUse] {
        &self.report
    }

    /// Returns whether the managers may answer the same report differently next time.
    pub fn awaits_receipt(&self) -> bool {
        self.report.iter().any(|usage| {
            usage.restart != Restart::Idle
                || usage.holders.iter().any(|holder| holder.failure.is_some())
        })
    }

    /// Takes in the managers' response to the latest report. The next step uses its turns.
    pub fn accept(&mut self, receipt: Receipt) {
        self.turns = self.report.clone();
        self.turns.retain(|usage| receipt.restart_turns.contains(&usage.volume));
        self.skipped = receipt.skipped.into_iter().collect();

        for key in receipt.dismissed {
            let holder = self.holders.get_mut(&key);
            if let Some(holder) = holder.filter(|holder| !holder.seen.condition.is_alive()) {
                holder.dismiss();
            }
        }
    }

    /// Returns how soon the next step is due, or `None` if it can wait for something to happen.
    pub fn pause(&self) -> Option<Duration> {
        if !self.turns.is_empty() {
            return Some(Duration::ZERO);
        }

        let is_waiting = self.report.iter().any(|usage| usage.restart != Restart::Idle);
        let pauses = self.holders.values().filter_map(Progress::pause);
        pauses.chain(is_waiting.then_some(Duration::from_secs(1))).min()
    }

    /// Returns the last observation of each holder, and whether Coffer expects something of it.
    pub fn holders(&self) -> impl Iterator<Item = (&Observation, bool)> {
        self.holders.values().map(|holder| (&holder.seen, holder.is_active()))
    }

    /// Updates every holder from a survey. Until the end, `self.survey` is the previous one.
    fn observe(&mut self, now: Duration, mut survey: Survey) {
        let mut observations: BTreeMap<_, _> =
            survey.holders.drain(..).map(|seen| (seen.key.clone(), seen)).collect();
        // Count the minute boundaries that have passed, so that short steps still add up.
        let elapsed_minutes = (now.as_secs() / 60).saturating_sub(self.now.as_secs() / 60);

        // Start to track the holders that are new.
        for (key, seen) in &observations {
            let is_continuous = self.survey.answering.contains(&seen.kind);
            self.holders
                .entry(key.clone())
                .or_insert_with(|| Progress::new(seen.clone(), now, is_continuous));
        }

        for (key, holder) in &mut self.holders {
            let mut volumes = holder.seen.mounts.keys();
            let has_new_files =
                volumes.any(|name| survey.shown.get(name) != self.survey.shown.get(name));
            holder.attempts.age(elapsed_minutes, has_new_files);

            let kind = holder.seen.kind;
            if survey.answering.contains(&kind) {
                // An engine that answers lists all its holders, so one that is missing is gone.
                let seen = observations.remove(key).unwrap_or_else(|| holder.seen.gone(&survey));
                let is_continuous = self.survey.answering.contains(&kind);
                holder.observe(seen, now, is_continuous);
            } else if !holder.is_active()
                && let Some(seen) = observations.remove(key)
            {
                // Without an answer from systemd, the survey only shows what a unit has loaded.
                holder.seen.update_mounts(seen);
            }
        }

        // Drop the holders that no longer matter, and the versions of volumes that none mounts.
        self.holders.retain(|_, holder| !holder.is_forgotten());
        let holders = &self.holders;
        self.proven
            .retain(|name, _| holders.values().any(|holder| holder.seen.mounts.contains_key(name)));

        self.survey = survey;
        self.now = now;
    }

    /// Returns a holder that is due for a restart, if nothing on this node stands in the way.
    fn restartable(&self, key: &str, dependencies: &Dependencies) -> Option<&Progress> {
        self.holders.get(key).filter(|holder| {
            holder.is_ready_for_restart()
                && self.survey.answering.contains(&holder.seen.kind)
                && holder.seen.missing_volume().is_none()
                && self.awaited_dependency(key, dependencies).is_none()
        })
    }

    /// Returns a dependency that must be restarted and proven before this holder is.
    fn awaited_dependency(&self, key: &str, dependencies: &Dependencies) -> Option<&Progress> {
        let awaited = dependencies.all_of(key).filter(|key| !self.skipped.contains(*key));
        awaited.filter_map(|key| self.holders.get(key)).find(|holder| holder.delays_dependents())
    }

    fn restart(&mut self, key: &str, dependencies: &Dependencies) -> Option<Action> {
        let holder = self.holders.get_mut(key)?;
        if matches!(holder.phase, Phase::Idle | Phase::Proven) {
            for (volume, mount) in &holder.seen.mounts {
                let proven = self.proven.entry(volume.clone()).or_default();
                proven.retain(|version| !mount.held.contains(version));
                proven.extend(&mount.held);
                proven.drain(..proven.len().saturating_sub(PROVEN_MAX));
            }
        }
        let action = holder.restart(self.now);

        for (dependent, holder) in &mut self.holders {
            if dependencies.all_of(dependent).any(|needed| needed == key) {
                holder.follows_dependency = true;
                holder.lacks_network |= holder.seen.settings.network_owner.as_deref() == Some(key)
                    && holder.seen.condition.is_alive();
            }
        }
        Some(action)
    }

    /// Stops making allowances for the holders that have outlasted their dependencies' restarts.
    fn forget_dependency_restarts(&mut self, dependencies: &Dependencies) {
        for key in self.holders.keys().cloned().collect::<Vec<_>>() {
            let is_waiting = self.awaited_dependency(&key, dependencies).is_some();
            if let Some(holder) = self.holders.get_mut(&key).filter(|_| !is_waiting) {
                holder.follows_dependency &=
                    matches!(holder.phase, Phase::Proving(_) | Phase::Failing);
            }
        }
    }
}
