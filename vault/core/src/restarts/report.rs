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

impl Restarts {
    pub(super) fn build_report(&self, dependencies: &Dependencies) -> Vec<VolumeUse> {
        let mounted = self.survey.mounted.iter();
        let mut uses: Uses<'_> =
            mounted.map(|name| (name.as_str(), VolumeUse::default())).collect();

        for (key, holder) in &self.holders {
            let is_expected = holder.phase.is_unproven() || matches!(holder.phase, Phase::Failing);
            if !holder.seen.condition.is_alive() && !is_expected {
                continue;
            }

            let is_waiting = holder.awaits_restart() || matches!(holder.phase, Phase::Failing);
            let dependency = self.awaited_dependency(key, dependencies).filter(|_| is_waiting);
            for (volume, mount) in &holder.seen.mounts {
                let reported = self.describe(holder, volume, mount, dependency);
                uses.entry(volume).or_default().holders.push(reported);
            }
        }

        self.ask_for_turns(&mut uses, dependencies);

        let named = uses.into_iter().map(|(volume, usage)| VolumeUse {
            volume: volume.to_owned(),
            shown: self.survey.shown.get(volume).cloned().unwrap_or_default(),
            ..usage
        });
        named.collect()
    }

    /// Chooses each volume's next holder. It needs the turn of every volume whose change it gets.
    fn ask_for_turns(&self, uses: &mut Uses<'_>, dependencies: &Dependencies) {
        let failing = self.holders.iter().filter(|(_, holder)| holder.failure.is_some());
        let needed: BTreeSet<_> = failing.flat_map(|(key, _)| dependencies.all_of(key)).collect();

        // Those that fewer failures can hold back go first, or they would wait behind the others.
        let mut candidates = Vec::new();
        for key in self.holders.keys() {
            if let Some(holder) = self.restartable(key, dependencies) {
                candidates.push((needed.contains(key.as_str()), self.is_rollback(holder), holder));
            }
        }
        candidates.sort_by_key(|(is_needed, is_rollback, holder)| {
            let turns = holder.seen.mounts.values().filter(|mount| mount.is_outdated()).count();
            (!is_needed, !is_rollback, turns)
        });

        for (is_needed, is_rollback, holder) in candidates {
            let mut changed: Vec<_> = uses
                .iter_mut()
                .filter(|(volume, _)| {
                    holder.seen.mounts.get(**volume).is_some_and(Mount::is_outdated)
                })
                .collect();
            if changed.iter().any(|(_, usage)| usage.restart != Restart::Idle) {
                continue;
            }

            for (_, usage) in &mut changed {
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

    fn describe(
        &self,
        holder: &Progress,
        volume: &str,
        mount: &Mount,
        dependency: Option<&Progress>,
    ) -> ReportedHolder {
        let seen = &holder.seen;
        let on_rotation = seen.settings.on_rotation;
        let shown = self.survey.shown.get(volume).map_or(&[][..], Vec::as_slice);

        let is_silent = !self.survey.answering.contains(&seen.kind);
        let awaits_restart =
            holder.awaits_restart() && (mount.is_outdated() || holder.lacks_network);
        let missing_volume = seen
            .missing_volume()
            .filter(|_| awaits_restart && !is_silent && mount.missing_value.is_empty());

        let mut reported = ReportedHolder {
            awaits_restart,
            dependency: dependency.map_or_default(|other| other.seen.name.clone()),
            missing_volume: missing_volume.unwrap_or_default().to_owned(),
            mistake: seen.settings.mistake.clone(),
            missing_value: mount.missing_value.clone(),
            is_delivery_only: seen.settings.is_delivery_only,
            ..ReportedHolder::new(seen.kind, &seen.name, mount.held.clone(), on_rotation)
        };

        // The details of each run are left out, or a crash loop would fill the managers' log.
        if let Some(mut failure) = self.describe_failure(holder, dependency.is_some()) {
            // It counts as having tried the newest files if it never will.
            if !failure.is_recovering && !shown.is_empty() || reported.held.is_empty() {
                reported.held = mount.next.clone().unwrap_or_else(|| mount.share_of(shown));
            }
            failure.worked_with = replaced_versions(holder);

            swarm_slot(&seen.name).unwrap_or(&seen.name).clone_into(&mut reported.name);
            reported.failure = Some(failure);
            return reported;
        }

        // Only its opens say which of its files a container uses, unless Coffer notifies it.
        let is_unnotified =
            seen.kind == HolderKind::Container && on_rotation == OnRotation::Nothing;
        if is_unnotified && !(is_silent && shown.is_empty()) {
            reported.held = mount.share_of(shown);
        }

        reported.proof = match holder.phase {
            Phase::Owed(_) | Phase::Proving(_) => Proof::Pending,
            Phase::Watched if is_silent => Proof::Brief,
            Phase::Proven if is_silent => Proof::None,
            Phase::Watched if holder.steady(self.now) < holder.watch_time() => Proof::Brief,
            Phase::Watched | Phase::Proven if on_rotation == OnRotation::Restart => Proof::Full,
            Phase::Watched | Phase::Proven | Phase::Idle | Phase::Failing | Phase::Dismissed => {
                Proof::None
            }
        };
        if matches!(reported.proof, Proof::Brief | Proof::Full) {
            reported.image.clone_from(&seen.settings.image);
        }

        let opened: BTreeSet<_> = mount.opened.iter().chain(&mount.copied).copied().collect();
        ReportedHolder {
            opened: Vec::from_iter(opened),
            has_copies: !mount.copied.is_empty(),
            overridden: mount.overridden.clone(),
            is_unobserved: mount.is_unobserved,
            lacks_variables: mount.lacks_variables,
            has_old_variables: mount.has_old_variables,
            ..reported
        }
    }

    fn describe_failure(&self, holder: &Progress, has_dependency: bool) -> Option<HolderFailure> {
        let seen = &holder.seen;
        let is_failing = matches!(holder.phase, Phase::Failing);

        let (reason, is_recovering) = match self.start_problem(holder) {
            Some(problem) => problem,
            None if !is_failing => (holder.failure.as_ref()?.reason.clone(), true),
            None => {
                let is_retried = if seen.settings.on_rotation == OnRotation::Restart {
                    has_dependency || holder.awaits_restart() && seen.missing_volume().is_none()
                } else {
                    seen.is_outdated() && seen.condition.is_alive()
                };
                let is_replaced = seen.is_outdated() && seen.condition == Condition::Replaced;
                // It is about to be forgotten, or to run again.
                let is_stopped = matches!(seen.condition, Condition::Stopped | Condition::Removed)
                    || seen.condition == Condition::Vanished && seen.is_outdated();
                (holder.failure.as_ref()?.reason.clone(), is_retried || is_replaced || is_stopped)
            }
        };

        let earlier = holder.failure.as_ref();
        Some(HolderFailure {
            reason,
            is_recovering,
            is_blamed: earlier.is_none_or(|failure| failure.is_blamed),
            is_repeated: earlier.is_some_and(|failure| failure.is_repeated || !is_failing),
            is_down: !seen.condition.is_alive(),
            ..HolderFailure::default()
        })
    }

    /// Says why a holder that Coffer owes a start is not running, and whether that should pass.
    fn start_problem(&self, holder: &Progress) -> Option<(String, bool)> {
        let Progress { seen, attempts, .. } = holder;
        if !matches!(holder.phase, Phase::Owed(_)) {
            return None;
        }
        if seen.condition.is_alive() {
            let error =
                attempts.error.as_ref().filter(|_| seen.condition != Condition::Changing)?;
            return Some((format!("it cannot be restarted: {error}"), false));
        }

        // Every restart has a moment between the stop and the start.
        let steady = holder.steady(self.now);
        if attempts.last == Some(Verb::Restart) && attempts.error.is_none() && steady < RECOVERY {
            return None;
        }

        let cause =
            attempts.error.clone().unwrap_or_else(|| format!("see: {}", seen.logs_command()));
        Some(if attempts.are_exhausted() {
            (format!("it is stopped, and Coffer has given up starting it; {cause}"), false)
        } else if !self.survey.answering.contains(&seen.kind) {
            ("it is stopped, and its engine does not answer".to_owned(), true)
        } else if let Some(volume) = seen.missing_volume() {
            (format!("it is stopped until volume {volume} is available"), steady < HOPEFUL_WAIT)
        } else if attempts.count >= HOPEFUL_ATTEMPTS {
            (format!("it is stopped, and Coffer cannot start it; {cause}"), false)
        } else {
            ("it is stopped, and has yet to start again".to_owned(), true)
        })
    }
}

/// Returns the versions that a holder last ran on, where any of its volumes now has another.
fn replaced_versions(holder: &Progress) -> Vec<HeldVersion> {
    let next = holder.seen.mounts.values().flat_map(|mount| mount.next.iter().flatten());
    let next: BTreeSet<_> = next.collect();

    let mut replaced = holder.worked_with.clone();
    replaced.retain(|held| !held.is_standby && !next.contains(held));
    replaced
}
