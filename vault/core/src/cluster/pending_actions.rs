//! Follow-up work for whichever manager is the leader. Each action stays in the state until a
//! command completes it.

/// Outstanding follow-up actions. Each is identified by the log entry that triggered it, and a
/// later trigger replaces an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingActions {
    /// A manager that knew the data keys has left, so a new data key is needed.
    pub key_after_loss: Option<u64>,
    /// Autolock was turned on, so the cluster needs a new data key that has never been stored on
    /// disk unencrypted.
    pub key_after_lock: Option<u64>,
    /// A manager that knew the manager join token has left, so the token must be rotated and sealed
    /// under a data key that the former manager never had.
    pub manager_token: Option<u64>,
    /// A manager that knew the root CA key has left, so a root CA rotation with at least this ID is
    /// needed. An operator must start it.
    pub root_rotation: Option<u64>,
}

impl PendingActions {
    /// Schedules the rotations needed after a manager is removed or demoted.
    pub(crate) fn schedule_after_manager_removal(&mut self, index: u64, next_rotation: u64) {
        self.key_after_loss = Some(index);
        self.manager_token = Some(index);
        self.root_rotation = Some(next_rotation);
    }

    /// Records that a root CA rotation has completed.
    pub(crate) fn root_changed(&mut self, rotation: u64) {
        self.root_rotation = self.root_rotation.filter(|required| rotation < *required);
    }

    /// Records that a new data key is in use, completing the listed actions.
    pub(crate) fn key_changed(&mut self, fulfilled: &[u64]) {
        let is_open = |index: &u64| !fulfilled.contains(index);
        self.key_after_loss = self.key_after_loss.filter(is_open);
        self.key_after_lock = self.key_after_lock.filter(is_open);
    }

    /// Records that the manager join token was rotated. This completes the pending action only if
    /// the new token is sealed with a data key that the former manager never had.
    pub(crate) fn token_changed(&mut self) {
        if self.key_after_loss.is_none() {
            self.manager_token = None;
        }
    }

    /// Returns whether the manager join token needs rotating and can now be rotated securely.
    pub fn is_token_due(&self) -> bool {
        self.manager_token.is_some() && self.key_after_loss.is_none()
    }

    /// Returns the pending actions that would be completed by generating a new data key now.
    /// `is_locked` indicates whether the managers' disks are locked.
    pub fn due_keys(&self, is_locked: bool) -> Vec<u64> {
        let after_lock = self.key_after_lock.filter(|_| is_locked);
        let mut due: Vec<_> = self.key_after_loss.into_iter().chain(after_lock).collect();
        due.dedup();
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn action_stays_pending_until_its_own_rotation_completes() {
        let mut actions = PendingActions::default();
        actions.schedule_after_manager_removal(5, 1);
        assert!(!actions.is_token_due(), "the former manager still has the data key");
        actions.token_changed();
        assert_eq!(
            actions.manager_token,
            Some(5),
            "the former manager could decrypt the new token"
        );
        // Another manager leaves while the key is being generated.
        let fulfilled = actions.due_keys(false);
        actions.schedule_after_manager_removal(7, 2);
        actions.key_changed(&fulfilled);
        assert_eq!(actions.key_after_loss, Some(7));
        actions.key_changed(&actions.due_keys(false));
        assert!(actions.is_token_due());
        actions.token_changed();
        actions.root_changed(1);
        assert_eq!(
            actions.root_rotation,
            Some(2),
            "the former manager also has that root CA's key"
        );
        actions.root_changed(2);
        assert_eq!(actions, PendingActions::default());
    }

    #[test]
    fn autolock_key_rotation_waits_for_locked_disks() {
        let mut actions = PendingActions { key_after_lock: Some(4), ..PendingActions::default() };
        assert!(actions.due_keys(false).is_empty());
        actions.schedule_after_manager_removal(5, 1);
        actions.key_changed(&actions.due_keys(false));
        assert_eq!(actions.due_keys(true), [4]);
        actions.key_changed(&[4]);
        assert!(actions.due_keys(true).is_empty());
    }
}
