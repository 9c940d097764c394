//! Describes a node's holders to the managers, and asks for the turns to restart the next ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::order::Dependencies;
use super::progress::{Phase, Progress, RECOVERY};
use super::{Condition, Mount, Restarts, Verb};
use crate::service::task::HeldVersion;
use crate::service::volume::{
    HolderFailure, HolderKind, OnRotation, Proof, ReportedHolder, Restart, VolumeUse, swarm_slot,
};

/// After this many attempts to start a holder, or this long without one of its volumes, waiting is
/// unlikely to help. Coffer still keeps trying.
const HOPEFUL_ATTEMPTS: u32 = 3;
const HOPEFUL_WAIT: Duration = Duration::from_secs(30);

type Uses<'a> = BTreeMap<&'a str, VolumeUse>;

/// A holder that could be restarted next.
struct Candidate<'a> {
    holder: &'a Progress,
    /// Whether a failing holder depends on it.
    is_needed: bool,
    is_rollback: bool,
}

impl Restarts {
    /// Lists each volume's holders. A stopped one is left out, unless Coffer expects it to run.
    pub(super) fn build_report(&self, dependencies: &Dependencies) -> Vec<VolumeUse> {
        let mounted = self.survey.mounted.iter();
        let mut uses: Uses<'_> =
            mounted.map(|name| (name.as_str(), VolumeUse::default())).collect();

        for (key, holder) in &self.holders {
            let is_failing = matches!(holder.phase, Phase::Failing);
            let is_expected = is_failing || holder.phase.is_unproven();
            if !holder.seen.condition.is_alive() && !is_expected {
                continue;
            }

            // Name a dependency only for a holder that may be waiting for it.
            let is_waiting = is_failing || holder.awaits_restart();
            let dependency =
                if is_waiting { self.awaited_dependency(key, dependencies) } else { None };
            for (volume, mount) in &holder.seen.mounts {
                let reported = self.describe(holder, volume, mount, dependency);
                uses.entry(volume).or_default().holders.push(reported);
            }
        }

        self.ask_for_turns(&mut uses, dependencies);

        let report = uses.into_iter().map(|(volume, usage)| VolumeUse {
            volume: volume.to_owned(),
            shown: self.survey.shown.get(volume).cloned().unwrap_or_default(),
            ..usage
        });
        report.collect()
    }

    /// Chooses the holder to restart next for each volume. A holder needs the turn of every volume
    /// that has new versions for it.
    fn ask_for_turns(&self, uses: &mut Uses<'_>, dependencies: &Dependencies) {
        let failing = self.holders.iter().filter(|(_, holder)| holder.failure.is_some());
        let needed_by_failing: BTreeSet<_> =
            failing.flat_map(|(key, _)| dependencies.all_of(key)).collect();

        let mut candidates = Vec::new();
        for key in self.holders.keys() {
            let Some(holder) = self.restartable(key, dependencies) else { continue };
            let is_needed = needed_by_failing.contains(key.as_str());
            let is_rollback = self.is_rollback(holder);
            candidates.push(Candidate { holder, is_needed, is_rollback });
        }

        // Order: holders that a failing holder depends on, then rollbacks, then those with the
        // fewest outdated volumes. The managers block these restarts in fewer cases, so they must
        // not queue behind one that is blocked.
        candidates.sort_by_key(|Candidate { holder, is_needed, is_rollback }| {
            let turn_count =
                holder.seen.mounts.values().filter(|mount| mount.is_outdated()).count();
            (!is_needed, !is_rollback, turn_count)
        });

        for Candidate { holder, is_needed, is_rollback } in candidates {
            let mounts = &holder.seen.mounts;
            let mut outdated: Vec<_> = uses.iter_mut().collect();
            outdated.retain(|(volume, _)| mounts.get(**volume).is_some_and(Mount::is_outdated));

            // An earlier candidate already has the turn of one of its volumes.
            if outdated.iter().any(|(_, usage)| usage.restart != Restart::Idle) {
                continue;
            }

            for (_, usage) in &mut outdated {
                usage.restart = Restart::Wanted;
                usage.next.clone_from(&holder.seen.key);
                usage.is_needed = is_needed;
                usage.is_rollback = is_rollback;
            }
        }
    }

    /// Returns whether a restart would only bring back versions that holders have run on.
    fn is_rollback(&self, holder: &Progress) -> bool {
        let mut changes = holder.seen.mounts.iter().flat_map(|(volume, mount)| {
            let added = mount.next.iter().flatten().filter(|next| !mount.held.contains(next));
            added.map(|next| self.proven.get(volume).is_some_and(|proven| proven.contains(next)))
        });
        changes.next() == Some(true) && changes.all(|is_proven| is_proven)
    }

    /// Describes a holder's use of one volume. `dependency` is the holder that it is waiting for.
    fn describe(
        &self,
        holder: &Progress,
        volume: &str,
        mount: &Mount,
        dependency: Option<&Progress>,
    ) -> ReportedHolder {
        let seen = &holder.seen;
        let on_rotation = seen.settings.on_rotation;
        let awaits_restart =
            holder.awaits_restart() && (mount.is_outdated() || holder.lacks_network);

        let mut reported = ReportedHolder {
            awaits_restart,
            dependency: dependency.map_or_default(|other| other.seen.name.clone()),
            mistake: seen.settings.mistake.clone(),
            missing_value: mount.missing_value.clone(),
            is_delivery_only: seen.settings.is_delivery_only,
            ..ReportedHolder::new(seen.kind, &seen.name, mount.held.clone(), on_rotation)
        };

        // A missing value already explains why the restart has to wait.
        if awaits_restart && self.is_answering(holder) && mount.missing_value.is_empty() {
            reported.missing_volume = seen.missing_volume().map_or_default(str::to_owned);
        }

        // A failing holder's run is not described, or a crash loop would fill the managers' log.
        let shown = self.survey.shown.get(volume).map_or_default(Vec::as_slice);
        match self.describe_failure(holder, dependency.is_some()) {
            Some(failure) => add_failure(&mut reported, failure, mount, shown),
            None => self.add_run(&mut reported, holder, mount, shown),
        }
        reported
    }

    /// Adds which versions a working holder uses, and how far it has proven them.
    fn add_run(
        &self,
        reported: &mut ReportedHolder,
        holder: &Progress,
        mount: &Mount,
        shown: &[HeldVersion],
    ) {
        // Only its opens say which of its files a container uses, unless Coffer notifies it.
        let is_unnotified =
            reported.kind == HolderKind::Container && reported.on_rotation == OnRotation::Nothing;
        if is_unnotified && (self.is_answering(holder) || !shown.is_empty()) {
            reported.held = mount.share_of(shown);
        }

        reported.proof = self.proof_of(holder);
        if matches!(reported.proof, Proof::Brief | Proof::Full) {
            reported.image.clone_from(&holder.seen.settings.image);
        }

        let opened: BTreeSet<_> = mount.opened.iter().chain(&mount.copied).copied().collect();
        reported.opened = Vec::from_iter(opened);
        reported.has_copies = !mount.copied.is_empty();
        reported.overridden.clone_from(&mount.overridden);
        reported.is_unobserved = mount.is_unobserved;
        reported.lacks_variables = mount.lacks_variables;
        reported.has_old_variables = mount.has_old_variables;
    }

    /// Returns whether the holder's engine answered the last survey.
    fn is_answering(&self, holder: &Progress) -> bool {
        self.survey.answering.contains(&holder.seen.kind)
    }

    /// Returns how far a holder has proven its values. A full proof needs an engine that answers.
    fn proof_of(&self, holder: &Progress) -> Proof {
        let is_silent = !self.is_answering(holder);
        let is_restarted = holder.seen.settings.on_rotation == OnRotation::Restart;
        match holder.phase {
            Phase::Owed(_) | Phase::Proving(_) => Proof::Pending,
            Phase::Watched if is_silent || holder.steady(self.now) < holder.watch_time() => {
                Proof::Brief
            }
            Phase::Watched | Phase::Proven if is_restarted && !is_silent => Proof::Full,
            Phase::Watched | Phase::Proven | Phase::Idle | Phase::Failing | Phase::Dismissed => {
                Proof::None
            }
        }
    }

    /// Describes why a holder is not running properly, or returns `None` if it is.
    fn describe_failure(&self, holder: &Progress, has_dependency: bool) -> Option<HolderFailure> {
        let is_failing = matches!(holder.phase, Phase::Failing);
        let recorded = holder.failure.as_ref();

        let problem = match self.start_problem(holder) {
            Some(problem) => problem,
            // In any other phase, it is already trying something new.
            None if is_failing && !may_recover(holder, has_dependency) => {
                lasting(&recorded?.reason)
            }
            None => passing(&recorded?.reason),
        };

        Some(HolderFailure {
            is_blamed: recorded.is_none_or(|failure| failure.is_blamed),
            is_repeated: recorded.is_some_and(|failure| failure.is_repeated || !is_failing),
            is_down: !holder.seen.condition.is_alive(),
            worked_with: replaced_versions(holder),
            ..problem
        })
    }

    /// Says why a holder that Coffer owes a start is not running, and whether that should pass.
    /// Returns `None` if no start is owed, or if the restart is going normally so far.
    fn start_problem(&self, holder: &Progress) -> Option<HolderFailure> {
        let Progress { seen, attempts, .. } = holder;
        if !matches!(holder.phase, Phase::Owed(_)) {
            return None;
        }

        // A holder that is still up has a problem only if the request to restart it failed.
        if seen.condition.is_alive() {
            let error = attempts.error.as_ref()?;
            let is_settled = seen.condition != Condition::Changing;
            return is_settled.then(|| lasting(&format!("it cannot be restarted: {error}")));
        }

        // Every restart has a moment between the stop and the start.
        let steady = holder.steady(self.now);
        if attempts.last == Some(Verb::Restart) && attempts.error.is_none() && steady < RECOVERY {
            return None;
        }

        let cause =
            attempts.error.clone().unwrap_or_else(|| format!("see: {}", seen.logs_command()));
        Some(if attempts.are_exhausted() {
            lasting(&format!("it is stopped, and Coffer has given up starting it; {cause}"))
        } else if !self.is_answering(holder) {
            passing("it is stopped, and its engine does not answer")
        } else if let Some(volume) = seen.missing_volume() {
            let reason = format!("it is stopped until volume {volume} is available");
            if steady < HOPEFUL_WAIT { passing(&reason) } else { lasting(&reason) }
        } else if attempts.count >= HOPEFUL_ATTEMPTS {
            lasting(&format!("it is stopped, and Coffer cannot start it; {cause}"))
        } else {
            passing("it is stopped, and has yet to start again")
        })
    }
}

/// Adds a failure, in a form that stays the same from one run of the holder to the next.
fn add_failure(
    holder: &mut ReportedHolder,
    failure: HolderFailure,
    mount: &Mount,
    shown: &[HeldVersion],
) {
    // If nothing will give it the newest files, report them as tried.
    let is_stuck = !failure.is_recovering && !shown.is_empty();
    if is_stuck || holder.held.is_empty() {
        holder.held = mount.next.clone().unwrap_or_else(|| mount.share_of(shown));
    }

    // Docker Swarm gives each replacement a new name.
    holder.name = swarm_slot(&holder.name).unwrap_or(&holder.name).to_owned();
    holder.failure = Some(failure);
}

/// Creates a failure that should end without an operator.
fn passing(reason: &str) -> HolderFailure {
    HolderFailure { is_recovering: true, ..lasting(reason) }
}

/// Creates a failure that waiting is unlikely to end.
fn lasting(reason: &str) -> HolderFailure {
    HolderFailure { reason: reason.to_owned(), ..HolderFailure::default() }
}

/// Returns whether a failing holder is about to get another try, or to be forgotten.
fn may_recover(holder: &Progress, has_dependency: bool) -> bool {
    let seen = &holder.seen;
    let is_retried = if seen.settings.on_rotation == OnRotation::Restart {
        has_dependency || (holder.awaits_restart() && seen.missing_volume().is_none())
    } else {
        seen.is_outdated() && seen.condition.is_alive()
    };
    let is_gone = matches!(seen.condition, Condition::Replaced | Condition::Vanished);
    let is_stopped = matches!(seen.condition, Condition::Stopped | Condition::Removed);
    is_retried || is_stopped || (is_gone && seen.is_outdated())
}

/// Returns the versions that a holder last ran on, where any of its volumes now has another.
fn replaced_versions(holder: &Progress) -> Vec<HeldVersion> {
    let next = holder.seen.mounts.values().flat_map(|mount| mount.next.iter().flatten());
    let next: BTreeSet<_> = next.collect();

    let mut replaced = holder.worked_with.clone();
    replaced.retain(|held| !held.is_standby && !next.contains(held));
    replaced
}
