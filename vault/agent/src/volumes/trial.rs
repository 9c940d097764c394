//! Decides whether a container or unit is failing, and when it has recovered.

use std::time::Duration;

use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{
    HolderFailure, HolderKind, OnRotation, ReportedHolder, swarm_slot,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::RESTART_SETTLE;
use super::survey::TrackedHolder;
use crate::opens::versions;

/// How long after a restart or a signal a holder's exit still counts as a failure.
const PROBATION: Duration = Duration::from_mins(3);
/// How long a failing holder must stay up, stopped or absent. The last two also happen in the
/// middle of a manual restart.
const RECOVERY: Duration = Duration::from_secs(10);
/// How long a container must stay up after a signal, or after it has reopened a file.
const RELOAD_SETTLE: Duration = Duration::from_secs(2);
/// How long to wait for a program that is slow to open its files, or was slow to fail.
const SLOW_START: Duration = Duration::from_mins(1);
/// How long Docker Swarm may take to replace a container before it is taken to run elsewhere.
const REPLACEMENT: Duration = Duration::from_mins(1);

/// A holder's state according to the engine or systemd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    Up,
    /// Starting, stopping or paused.
    Changing,
    Unhealthy,
    /// It exited with an error, and its own restart policy will start it again.
    Looping,
    /// It exited with an error, and Docker Swarm will replace it.
    Replaced,
    /// It exited with an error, and stays down.
    Crashed,
    /// It exited without an error, perhaps on request.
    Finished,
    /// It was stopped by hand, or removed.
    #[default]
    Stopped,
}

/// A holder that is failing, or that may yet fail because of its new versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trial {
    /// The versions that it was last tried with.
    #[serde(with = "versions")]
    pub held: Vec<HeldVersion>,
    pub failure: Option<String>,
    pub is_repeated: bool,
    /// Whether it fails by exiting without an error. `None` until it is seen after a failure.
    pub exits_cleanly: Option<bool>,
    /// Its run and its number of automatic restarts, when it was first seen with `held`.
    pub first_seen: Option<(String, u64)>,
    /// How long it must stay up. `None` once it has settled.
    pub settles_after: Option<Duration>,
    /// The start of its last health check that came too early to count.
    pub early_probe: Option<String>,
    /// The files that it is expected to open, because it did before its restart.
    #[serde(with = "versions")]
    pub awaited: Vec<HeldVersion>,
    /// Whether it failed although it had settled.
    pub fails_late: bool,
    /// Whether it was started with `--rm`, so that a crash leaves no container behind.
    pub is_removed_on_exit: bool,
    /// Its run and condition, and since when it has had them.
    #[serde(skip)]
    pub steady: Option<((String, Condition), Instant)>,
}

impl Trial {
    /// Starts the trial of a healthy holder that is about to be restarted with `held`.
    pub(super) fn before_restart(tracked: &TrackedHolder, held: Vec<HeldVersion>) -> Self {
        let ReportedHolder { opened, is_delivery_only, .. } = &tracked.holder;
        let awaited = held.iter().copied().filter(|next| {
            !is_delivery_only
                && has_any_version(opened, next)
                && !tracked.holder.held.contains(next)
        });
        Self {
            awaited: awaited.collect(),
            held,
            // This matters only to the next daemon, if this one stops during the restart.
            settles_after: Some(RESTART_SETTLE),
            is_removed_on_exit: tracked.is_removed_on_exit,
            ..Self::default()
        }
    }

    /// Continues the trial after a restart, with what earlier attempts have shown.
    pub(super) fn after_restart(self, held: Vec<HeldVersion>, failure: Option<String>) -> Self {
        let mut next = Self {
            held,
            is_repeated: self.failure.is_some() && failure.is_some(),
            failure,
            exits_cleanly: None,
            first_seen: None,
            early_probe: None,
            steady: None,
            ..self
        };
        next.settle_for(if next.failure.is_some() { RECOVERY } else { Duration::ZERO });
        next
    }

    /// Records that a running container was signaled, or has reopened a file.
    pub(super) fn reload(&mut self, tracked: &TrackedHolder, held: Vec<HeldVersion>) {
        self.steady = None;
        self.is_removed_on_exit =
            tracked.is_removed_on_exit && tracked.holder.on_rotation != OnRotation::Nothing;
        if self.failure.is_some() {
            return;
        }
        self.held = held;
        self.first_seen = Some((tracked.run.clone(), tracked.restarts));
        // One that awaits a restart settles after that.
        if tracked.holder.on_rotation != OnRotation::Restart {
            self.settle_for(RELOAD_SETTLE);
        }
    }

    fn settle_for(&mut self, duration: Duration) {
        self.settles_after = Some(if self.fails_late { SLOW_START } else { duration });
    }

    /// Updates the trial, and returns whether it continues. `visible` are the versions in the
    /// volume, and the holder's run and condition have not changed for `steady`.
    pub(super) fn observe(
        &mut self,
        tracked: &TrackedHolder,
        visible: &[HeldVersion],
        steady: Duration,
    ) -> bool {
        let TrackedHolder { condition, holder, .. } = tracked;
        if self.failure.is_some() {
            self.exits_cleanly.get_or_insert(*condition == Condition::Finished);
        }
        let had_settled = self.first_seen.is_some() && self.settles_after.is_none();
        let (run, restarts) =
            self.first_seen.get_or_insert_with(|| (tracked.run.clone(), tracked.restarts));
        let is_new_run = *run != tracked.run;
        let has_crashed = tracked.restarts > std::mem::replace(restarts, tracked.restarts);
        let has_vanished =
            self.is_removed_on_exit && tracked.run.is_empty() && self.settles_after.is_some();
        let stays_down = self.stays_down(*condition);
        let is_down = stays_down
            || match condition {
                Condition::Unhealthy | Condition::Looping => true,
                Condition::Replaced => steady < REPLACEMENT,
                // Nothing is left to try other versions with.
                Condition::Stopped => has_vanished && !self.is_outdated(holder.kind, visible),
                _ => false,
            };
        if is_down && self.is_outdated(holder.kind, visible) {
            let has_tried = is_new_run
                && !tracked.started_with.is_empty()
                && tracked.started_with.iter().all(|held| visible.contains(held));
            // Coffer restarts those that opted in. No one will try the others if they stay down.
            let is_abandoned = stays_down && holder.on_rotation != OnRotation::Restart;
            if has_tried || is_abandoned {
                self.held = next_versions(holder.kind, &self.held, visible);
                self.is_repeated = self.failure.is_some();
            }
        }
        if is_down || has_crashed {
            self.exits_cleanly.get_or_insert(false);
            self.fails_late |= had_settled;
            self.settle_for(RECOVERY);
            if self.failure.is_none() || has_vanished {
                self.failure = Some(describe_failure(tracked));
            }
            return true;
        }
        self.settle(tracked, steady);
        match condition {
            _ if self.failure.is_none() => steady < PROBATION,
            Condition::Up if self.settles_after.is_none() => {
                *self = Self {
                    held: holder.held.clone(),
                    first_seen: self.first_seen.take(),
                    ..Self::default()
                };
                true
            }
            Condition::Up | Condition::Changing => true,
            _ => steady < RECOVERY,
        }
    }

    /// Ends the settling once the holder has opened its files, stayed up, and then passed a health
    /// check if it has one.
    fn settle(&mut self, tracked: &TrackedHolder, steady: Duration) {
        let is_eligible = self.failure.is_none() || tracked.condition == Condition::Up;
        let Some(required) = self.settles_after.as_mut().filter(|_| is_eligible) else { return };
        let has_opened =
            self.awaited.iter().all(|file| has_any_version(&tracked.holder.opened, file));
        if !has_opened && steady < SLOW_START {
            *required = (steady + RESTART_SETTLE).max(*required);
        }
        let is_healthy = tracked.probe.as_ref().is_none_or(|(start, has_passed)| {
            *has_passed && self.early_probe.as_ref() != Some(start)
        });
        if steady < *required {
            self.early_probe = tracked.probe.clone().map(|(start, _)| start);
        } else if is_healthy || steady >= PROBATION {
            self.settles_after = None;
        }
    }

    fn stays_down(&self, condition: Condition) -> bool {
        condition == Condition::Crashed
            || condition == Condition::Finished && self.exits_cleanly == Some(true)
    }

    fn is_outdated(&self, kind: HolderKind, visible: &[HeldVersion]) -> bool {
        !visible.is_empty() && self.held != next_versions(kind, &self.held, visible)
    }

    /// Returns whether a failing holder should be restarted with newer files.
    pub(super) fn wants_retry(&self, tracked: &TrackedHolder, visible: &[HeldVersion]) -> bool {
        let is_left_alone = [Condition::Stopped, Condition::Replaced, Condition::Finished]
            .contains(&tracked.condition);
        self.failure.is_some()
            && tracked.holder.on_rotation == OnRotation::Restart
            && self.is_outdated(tracked.holder.kind, visible)
            && (!is_left_alone || self.stays_down(tracked.condition))
    }

    pub(super) fn reported_failure(&self) -> Option<HolderFailure> {
        Some(HolderFailure {
            reason: self.failure.clone()?,
            is_repeated: self.is_repeated,
            is_skipped: false,
        })
    }
}

/// Returns the versions that a restart would give a holder. A unit loads only some of the files.
pub(super) fn next_versions(
    kind: HolderKind,
    held: &[HeldVersion],
    visible: &[HeldVersion],
) -> Vec<HeldVersion> {
    visible
        .iter()
        .copied()
        .filter(|next| kind != HolderKind::Unit || has_any_version(held, next))
        .collect()
}

fn has_any_version(versions: &[HeldVersion], file: &HeldVersion) -> bool {
    versions.iter().any(|held| (held.object, held.is_standby) == (file.object, file.is_standby))
}

/// Returns the command that shows the output of a container, or of its replacements in a Swarm.
pub(super) fn logs_command(container: &str) -> String {
    match swarm_slot(container).and_then(|slot| slot.rsplit_once('.')) {
        Some((service, _)) => format!("docker service logs {service}"),
        None => format!("docker logs {container}"),
    }
}

fn describe_failure(tracked: &TrackedHolder) -> String {
    let ReportedHolder { kind, name, on_rotation, .. } = &tracked.holder;
    let logs = logs_command(name);
    match tracked.condition {
        _ if *kind == HolderKind::Unit => format!("it exited; see: journalctl -u {name}"),
        Condition::Unhealthy => format!("it is unhealthy; see: {logs}"),
        Condition::Stopped if tracked.run.is_empty() => {
            "it exited, and --rm removed it; run it again".to_owned()
        }
        Condition::Crashed if *on_rotation != OnRotation::Restart => {
            format!("it exited; see '{logs}', then run 'docker start {name}'")
        }
        _ => format!("it exited; see: {logs}"),
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::ObjectId;

    use super::*;

    fn version(number: u32) -> Vec<HeldVersion> {
        vec![HeldVersion::new(ObjectId::MIN, number)]
    }

    fn container(condition: Condition) -> TrackedHolder {
        let holder =
            ReportedHolder::new(HolderKind::Container, "web", version(2), OnRotation::Restart);
        TrackedHolder { condition, ..TrackedHolder::absent("shop", holder) }
    }

    #[test]
    fn failure_outlasts_new_versions_until_recovery_or_a_stop() {
        for (condition, is_kept, is_retried) in [
            (Condition::Looping, true, true),
            (Condition::Crashed, true, true),
            (Condition::Replaced, true, false),
            (Condition::Up, false, true),
            (Condition::Finished, false, false),
            (Condition::Stopped, false, false),
        ] {
            let mut trial = Trial { held: version(2), ..Trial::default() };
            trial.observe(&container(Condition::Looping), &version(2), Duration::ZERO);
            let tracked = container(condition);
            assert!(!trial.wants_retry(&tracked, &version(2)), "{condition:?}");
            assert!(trial.observe(&tracked, &version(3), RECOVERY / 2), "{condition:?}");
            assert_eq!(trial.wants_retry(&tracked, &version(3)), is_retried, "{condition:?}");
            let goes_on = trial.observe(&tracked, &version(3), RECOVERY);
            assert_eq!(goes_on && trial.failure.is_some(), is_kept, "{condition:?}");
        }
    }

    #[test]
    fn crash_between_two_surveys_is_a_failure() {
        let mut trial = Trial { held: version(2), ..Trial::default() };
        for restarts in [0, 1] {
            let tracked = TrackedHolder { restarts, ..container(Condition::Up) };
            trial.observe(&tracked, &version(2), Duration::ZERO);
            assert_eq!(trial.failure.is_some(), restarts == 1);
        }
    }

    #[test]
    fn program_that_failed_late_must_stay_up_longer() {
        let mut trial = Trial::default().after_restart(version(2), None);
        let up = container(Condition::Up);
        trial.observe(&up, &version(2), Duration::ZERO);
        trial.observe(&container(Condition::Looping), &version(2), Duration::ZERO);
        let retry = trial.clone().after_restart(version(3), None);
        for mut trial in [trial, retry] {
            trial.observe(&up, &version(3), RECOVERY);
            assert!(trial.settles_after.is_some());
            trial.observe(&up, &version(3), SLOW_START);
            assert_eq!((trial.settles_after, trial.failure), (None, None));
        }
    }
}
