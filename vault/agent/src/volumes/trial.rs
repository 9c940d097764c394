//! Decides whether a container or unit is failing, and when it has recovered.

use std::time::Duration;

use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{ConsumerFailure, HolderKind, OnRotation};
use serde::{Deserialize, Serialize};

use super::survey::TrackedConsumer;
use crate::opens::versions;

/// How long after a restart or a signal a consumer's exit still counts as a failure.
const PROBATION: Duration = Duration::from_mins(3);
/// How long a failing consumer must stay up, stopped or absent. The last two also happen in the
/// middle of a manual restart.
const RECOVERY: Duration = Duration::from_secs(10);
/// How long Docker Swarm may take to replace a container before it is taken to run elsewhere.
const REPLACEMENT: Duration = Duration::from_mins(1);

/// What the engine or systemd says about a consumer.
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

/// A consumer that is failing, or that may yet fail because of its restart or signal.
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
}

impl Trial {
    /// Updates the trial, and returns whether it goes on. `visible` are the versions in the volume,
    /// and the consumer's run and condition have not changed for `steady`.
    pub(super) fn observe(
        &mut self,
        tracked: &TrackedConsumer,
        visible: &[HeldVersion],
        steady: Duration,
    ) -> bool {
        let TrackedConsumer { condition, consumer, .. } = tracked;
        if self.failure.is_some() {
            self.exits_cleanly.get_or_insert(*condition == Condition::Finished);
        }
        let (run, restarts) =
            self.first_seen.get_or_insert_with(|| (tracked.run.clone(), tracked.restarts));
        let is_new_run = *run != tracked.run;
        let has_crashed = tracked.restarts > std::mem::replace(restarts, tracked.restarts);
        let stays_down = self.stays_down(*condition);
        let is_down = stays_down
            || match condition {
                Condition::Unhealthy | Condition::Looping => true,
                Condition::Replaced => steady < REPLACEMENT,
                _ => false,
            };
        if is_down && self.is_outdated(consumer.kind, visible) {
            let has_tried = is_new_run
                && !tracked.started_with.is_empty()
                && tracked.started_with.iter().all(|held| visible.contains(held));
            // Coffer restarts those that opted in. No one will try the others if they stay down.
            let is_abandoned = stays_down && consumer.on_rotation != OnRotation::Restart;
            if has_tried || is_abandoned {
                self.held = next_versions(consumer.kind, &self.held, visible);
                self.is_repeated = self.failure.is_some();
            }
        }
        if is_down || has_crashed {
            self.exits_cleanly.get_or_insert(false);
            self.failure.get_or_insert_with(|| describe_failure(tracked));
            return true;
        }
        match self.failure {
            Some(_) => *condition == Condition::Changing || steady < RECOVERY,
            None => steady < PROBATION,
        }
    }

    fn stays_down(&self, condition: Condition) -> bool {
        condition == Condition::Crashed
            || condition == Condition::Finished && self.exits_cleanly == Some(true)
    }

    fn is_outdated(&self, kind: HolderKind, visible: &[HeldVersion]) -> bool {
        !visible.is_empty() && self.held != next_versions(kind, &self.held, visible)
    }

    /// Returns whether a failing consumer should be restarted with newer files.
    pub(super) fn wants_retry(&self, tracked: &TrackedConsumer, visible: &[HeldVersion]) -> bool {
        let is_left_alone = [Condition::Stopped, Condition::Replaced, Condition::Finished]
            .contains(&tracked.condition);
        self.failure.is_some()
            && tracked.consumer.on_rotation == OnRotation::Restart
            && self.is_outdated(tracked.consumer.kind, visible)
            && (!is_left_alone || self.stays_down(tracked.condition))
    }

    pub(super) fn reported_failure(&self) -> Option<ConsumerFailure> {
        Some(ConsumerFailure {
            reason: self.failure.clone()?,
            is_repeated: self.is_repeated,
            is_skipped: false,
        })
    }
}

/// Returns the versions that a restart would give a consumer. A unit loads only some of the files.
pub(super) fn next_versions(
    kind: HolderKind,
    held: &[HeldVersion],
    visible: &[HeldVersion],
) -> Vec<HeldVersion> {
    let is_loaded = |next: &HeldVersion| {
        held.iter().any(|held| (held.object, held.is_standby) == (next.object, next.is_standby))
    };
    visible.iter().copied().filter(|next| kind != HolderKind::Unit || is_loaded(next)).collect()
}

fn describe_failure(tracked: &TrackedConsumer) -> String {
    let problem =
        if tracked.condition == Condition::Unhealthy { "it is unhealthy" } else { "it exited" };
    let command =
        if tracked.consumer.kind == HolderKind::Unit { "journalctl -u" } else { "docker logs" };
    format!("{problem}; see: {command} {}", tracked.consumer.name)
}

#[cfg(test)]
mod tests {
    use coffer_core::id::ObjectId;
    use coffer_core::service::volume::Consumer;

    use super::*;

    fn version(number: u32) -> Vec<HeldVersion> {
        vec![HeldVersion::new(ObjectId::MIN, number)]
    }

    fn container(condition: Condition) -> TrackedConsumer {
        let consumer = Consumer::new(HolderKind::Container, "web", version(2), OnRotation::Restart);
        TrackedConsumer { condition, ..TrackedConsumer::absent("shop", consumer) }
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
            assert_eq!(trial.observe(&tracked, &version(3), RECOVERY), is_kept, "{condition:?}");
        }
    }

    #[test]
    fn crash_between_two_surveys_is_a_failure() {
        let mut trial = Trial { held: version(2), ..Trial::default() };
        for restarts in [0, 1] {
            let tracked = TrackedConsumer { restarts, ..container(Condition::Up) };
            trial.observe(&tracked, &version(2), Duration::ZERO);
            assert_eq!(trial.failure.is_some(), restarts == 1);
        }
    }
}
