//! The feature level determines which commands every cluster member supports. It only increases,
//! and commands above the cluster's level are never proposed, so rolling upgrades need no downtime.
//!
//! Release 0.11 is level 1. After that, each new command, or change to a command's meaning, must be
//! added to [`required_to_propose`], and `MAX_SUPPORTED` increases at most once per release.

use std::fmt;

use crate::state::command::{Action, ClusterAction};

/// The version of the protocol between nodes. It only tells this release and its successors from
/// 0.10, which sent none, and whose messages differ although it also claims level 1.
pub const PROTOCOL: u32 = 1;

/// The advice for anyone who tries to combine this version with 0.10.
pub const MOVE_FROM_0_10: &str = "A cluster moves from 0.10 through a backup: run 'coffer backup \
    save' with 0.10, and 'coffer backup restore' with this version and an empty state directory. \
    For the remaining steps, see 'Move from 0.10' in docs/how-to/upgrades.md";

/// A version of the set of commands that the log may contain, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u32);

impl Level {
    /// The level that every version supports. It is also the default for entries that specify none.
    pub const FIRST: Self = Self(1);
    /// The highest level that this version supports.
    const MAX_SUPPORTED: Self = Self::FIRST;

    /// Returns the highest level that this binary supports.
    pub fn max_supported() -> Self {
        #[cfg(feature = "planted")]
        if let Some(level) = crate::planted::level() {
            return Self(level);
        }
        Self::MAX_SUPPORTED
    }
}

/// Returns the level that the cluster must have reached before an action is proposed.
#[cfg_attr(
    not(feature = "planted"),
    expect(unused_variables, reason = "all actions are at level 1")
)]
pub fn required_to_propose(action: &Action) -> Level {
    #[cfg(feature = "planted")]
    if let Action::Secret(crate::state::command::SecretAction::Update(..)) = action
        && let Some(level) = crate::planted::level()
    {
        return Level(level);
    }
    Level::FIRST
}

/// Returns the level that a node must support to apply an action.
pub fn needed_to_apply(action: &Action) -> Level {
    if let Action::Cluster(ClusterAction::RaiseLevel(raise)) = action {
        raise.level
    } else {
        required_to_propose(action)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The error for a command that needs a higher feature level than the cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this operation requires feature level {needed}, but the cluster is at level {level}. The level increases automatically once every manager runs a version of cofferd that supports it"
)]
pub struct LevelTooLow {
    pub needed: Level,
    pub level: Level,
}

/// Checks that a command introduced at level `needed` may be proposed in a cluster at `level`.
pub fn require_level(needed: Level, level: Level) -> Result<(), LevelTooLow> {
    if needed > level { Err(LevelTooLow { needed, level }) } else { Ok(()) }
}

/// Returns the highest feature level that every member supports, or the current level if that is
/// higher.
pub fn next_level(current: Level, members: &[Level]) -> Level {
    members.iter().copied().min().map_or(current, |lowest| lowest.max(current))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 49 in docs/attacks.md.
    #[test]
    fn feature_level_follows_oldest_member_and_never_decreases() {
        for (current, members, expected) in [
            (1, &[][..], 1),
            (1, &[1], 1),
            (1, &[2], 2),
            (1, &[3, 2, 5], 2),
            (1, &[3, 1, 5], 1),
            (3, &[2], 3),
            (3, &[5, 4], 4),
        ] {
            let members: Vec<_> = members.iter().copied().map(Level).collect();
            assert_eq!(next_level(Level(current), &members), Level(expected), "{members:?}");
        }
    }

    #[test]
    fn command_above_the_cluster_level_is_rejected() {
        for (needed, level, is_allowed) in [(1, 1, true), (2, 2, true), (1, 2, true), (2, 1, false)]
        {
            assert_eq!(
                require_level(Level(needed), Level(level)).is_ok(),
                is_allowed,
                "{needed} at {level}"
            );
        }
        let message = require_level(Level(2), Level(1)).unwrap_err().to_string();
        let expected = "this operation requires feature level 2, but the cluster is at level 1.";
        assert!(message.starts_with(expected));
    }
}
