//! Autolock: the active unlock key, and the pending key that may replace it.
//!
//! A new key stays pending until a second log entry activates it. The first entry can commit after
//! its caller has timed out, in which case no operator has seen the key. The first entry must
//! therefore never change how the managers' disks are encrypted.

use std::sync::Arc;

use super::{ActionResult, Stamp, State};
use crate::cluster::{Cluster, VersionedUnlockKey};
use crate::exposure::ClusterKey;
use crate::keys::seal::Sealed;
use crate::state::command::{Outcome, Refusal};
use crate::state::event::EventAction;

impl State {
    /// Makes `key` the pending key unless autolock is already on. Without a key, turns autolock off
    /// and discards the pending key.
    pub(super) fn set_autolock(&mut self, stamp: &mut Stamp, key: Option<Sealed>) -> ActionResult {
        self.refuse_old_keys(&key)?;
        let cluster = self.cluster.as_mut().ok_or(Refusal::NoCluster)?;
        match key {
            Some(key) if cluster.unlock_key.is_none() => {
                set_pending(Arc::make_mut(cluster), stamp, key);
            }
            None if cluster.wants_autolock() => {
                let cluster = Arc::make_mut(cluster);
                cluster.lock_version = next_version(cluster);
                (cluster.unlock_key, cluster.pending_unlock_key) = (None, None);
                stamp.mark_updated(cluster);
                self.pending_actions.key_after_lock = None;
            }
            Some(_) | None => {}
        }
        Ok(Outcome::Done)
    }

    /// Makes `key` the pending key, replacing an earlier one.
    pub(super) fn rotate_unlock_key(&mut self, stamp: &mut Stamp, key: Sealed) -> ActionResult {
        self.refuse_old_keys([&key])?;
        let cluster = self.cluster.as_mut().filter(|cluster| cluster.wants_autolock());
        set_pending(Arc::make_mut(cluster.ok_or(Refusal::OutOfSequence)?), stamp, key);
        Ok(Outcome::Done)
    }

    /// Activates the pending key if it has the given version. Does nothing if that version is
    /// already active.
    ///
    /// The log entry carries its own copy of the key, sealed under the current data key. If the
    /// stored pending key were moved into place instead, a concurrent `Reseal` of the previous
    /// active key could overwrite it.
    pub(super) fn activate_unlock_key(
        &mut self,
        stamp: &mut Stamp,
        VersionedUnlockKey { version, key }: VersionedUnlockKey,
    ) -> ActionResult {
        self.refuse_old_keys([&key])?;
        let cluster = self.cluster.as_mut().ok_or(Refusal::NoCluster)?;
        if cluster.pending_lock_version() != Some(version) {
            let is_active = cluster.active_lock_version() == Some(version);
            return if is_active { Ok(Outcome::Done) } else { Err(Refusal::OutOfSequence) };
        }

        let cluster = Arc::make_mut(cluster);
        if cluster.unlock_key.is_none() {
            // The disks have had the data key in the clear until now, so it must be replaced.
            self.pending_actions.key_after_lock = Some(stamp.index);
        }
        cluster.unlock_key = Some(key);
        cluster.pending_unlock_key = None;
        cluster.lock_version = version;

        // Do not bump the version index in `meta`. The Docker client has already exited by the time
        // its key is activated, so its next update would be rejected as out of sequence.
        stamp.record_cluster_event(EventAction::Update, cluster);

        self.track_replacement(ClusterKey::UnlockKey);
        Ok(Outcome::Done)
    }
}

/// Returns a version number that no unlock key has used, not even a pending key that was discarded.
fn next_version(cluster: &Cluster) -> u32 {
    cluster.pending_lock_version().unwrap_or(cluster.lock_version).saturating_add(1)
}

fn set_pending(cluster: &mut Cluster, stamp: &mut Stamp, key: Sealed) {
    cluster.pending_unlock_key = Some(VersionedUnlockKey { version: next_version(cluster), key });
    stamp.mark_updated(cluster);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::seal::{Epoch, Kind, SealedAt};
    use crate::state::command::{Action, KeysAction, Resealed};
    use crate::state::tests::{at, create_cluster, sealed};

    /// The active key and the pending key. Each is represented by its version and the first byte of
    /// its nonce.
    type Keys = [Option<(u32, u8)>; 2];

    const DONE: Outcome = Outcome::Done;

    fn key(nonce: u8, epoch: u32) -> Sealed {
        Sealed { nonce: [nonce; 24], epoch: Epoch(epoch), ..sealed() }
    }

    fn activate(version: u32, key: Sealed) -> Action {
        Action::Keys(KeysAction::ActivateUnlockKey(VersionedUnlockKey { version, key }))
    }

    fn run(state: &mut State, action: Action) -> Outcome {
        state.run(state.index().saturating_add(1), at(20, action))
    }

    fn state_after(actions: impl IntoIterator<Item = Action>) -> State {
        let mut state = State::default();
        run(&mut state, create_cluster());
        for action in actions {
            assert_eq!(run(&mut state, action), DONE);
        }
        state
    }

    fn keys(state: &State) -> Keys {
        let cluster = state.cluster().unwrap();
        let nonce = |kind| cluster.sealed(kind).map(|key| key.nonce[0]);
        [
            cluster.active_lock_version().zip(nonce(Kind::UnlockKey)),
            cluster.pending_lock_version().zip(nonce(Kind::PendingUnlockKey)),
        ]
    }

    #[test]
    fn only_the_pending_version_can_be_activated() {
        let enable = |nonce| Action::Keys(KeysAction::SetAutolock(Some(key(nonce, 1))));
        let rotate = |nonce| Action::Keys(KeysAction::RotateUnlockKey(key(nonce, 1)));
        let refused = || Outcome::Refused(Refusal::OutOfSequence);
        let mut state = state_after([]);
        for (case, action, outcome, expected) in [
            ("rotate while off", rotate(9), refused(), [None, None]),
            ("activate while off", activate(0, key(9, 1)), refused(), [None, None]),
            ("on", enable(10), DONE, [None, Some((1, 10))]),
            ("off while pending", Action::Keys(KeysAction::SetAutolock(None)), DONE, [None, None]),
            ("on again", enable(30), DONE, [None, Some((3, 30))]),
            ("activate a discarded key", activate(1, key(10, 1)), refused(), [None, Some((3, 30))]),
            ("retry", enable(40), DONE, [None, Some((4, 40))]),
            ("activate a replaced key", activate(3, key(30, 1)), refused(), [None, Some((4, 40))]),
            ("activate", activate(4, key(40, 1)), DONE, [Some((4, 40)), None]),
            ("on while on", enable(9), DONE, [Some((4, 40)), None]),
            ("rotate", rotate(50), DONE, [Some((4, 40)), Some((5, 50))]),
            ("activate twice", activate(4, key(9, 1)), DONE, [Some((4, 40)), Some((5, 50))]),
            ("activate the rotation", activate(5, key(50, 1)), DONE, [Some((5, 50)), None]),
            ("activate an old key", activate(4, key(40, 1)), refused(), [Some((5, 50)), None]),
            ("rotate again", rotate(60), DONE, [Some((5, 50)), Some((6, 60))]),
            ("off", Action::Keys(KeysAction::SetAutolock(None)), DONE, [None, None]),
            ("activate after off", activate(6, key(60, 1)), refused(), [None, None]),
        ] {
            assert_eq!((run(&mut state, action), keys(&state)), (outcome, expected), "{case}");
        }
        assert_eq!(state.lock_version(), 7);
    }

    #[test]
    fn first_activation_requests_a_new_data_key() {
        let mut state = state_after([Action::Keys(KeysAction::SetAutolock(Some(key(1, 1))))]);
        assert_eq!(state.pending_actions().key_after_lock, None);
        run(&mut state, activate(1, key(1, 1)));
        run(&mut state, Action::Keys(KeysAction::RotateUnlockKey(key(2, 1))));
        run(&mut state, activate(2, key(2, 1)));
        assert_eq!(state.pending_actions().key_after_lock, Some(3));
        assert_eq!(state.cluster().unwrap().meta.version_index, 4, "activations do not count");
        run(&mut state, Action::Keys(KeysAction::SetAutolock(None)));
        assert_eq!(state.pending_actions().key_after_lock, None);
    }

    #[test]
    fn stale_reseal_does_not_overwrite_new_unlock_key() {
        let reseal = |kind, sealed| {
            Action::Keys(KeysAction::Reseal(vec![Resealed {
                location: SealedAt::Own(kind),
                sealed,
            }]))
        };
        let mut state = state_after([
            Action::Keys(KeysAction::SetAutolock(Some(key(1, 1)))),
            activate(1, key(1, 1)),
            Action::Keys(KeysAction::RotateUnlockKey(key(2, 1))),
            Action::Keys(KeysAction::UseEpoch(Epoch(2).into())),
        ]);
        for action in [Action::Keys(KeysAction::RotateUnlockKey(key(9, 1))), activate(2, key(2, 1))]
        {
            assert_eq!(run(&mut state, action), Outcome::Refused(Refusal::OldKey));
        }
        let remaining = state.count_sealed_before(Epoch(2));
        run(&mut state, reseal(Kind::PendingUnlockKey, key(20, 2)));
        assert_eq!(keys(&state), [Some((1, 1)), Some((2, 20))]);
        assert_eq!(state.count_sealed_before(Epoch(2)).saturating_add(1), remaining);
        run(&mut state, activate(2, key(21, 2)));
        // This reseal was prepared before the activation, so it must not overwrite the new key.
        run(&mut state, reseal(Kind::UnlockKey, key(10, 2)));
        assert_eq!(keys(&state), [Some((2, 21)), None]);
    }
}
