//! The feature level: which commands every member of the cluster knows. It only rises, and a command that
//! needs a higher level than the cluster has is not proposed, so that a rolling upgrade needs no pause.
//!
//! Release 1.0 is level 1. After it, a new command or a new meaning of an old one gets a line in
//! [`since`], and `KNOWN` rises at most once per release.

use std::fmt;

use crate::state::command::{Action, ClusterAction};

/// A step in what the log may hold, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u32);

impl Level {
    /// What every version of the program knows; also of entries that name no level.
    pub const FIRST: Self = Self(1);
    /// The highest level that this version knows.
    const KNOWN: Self = Self::FIRST;

    /// The highest level that this program knows.
    pub fn known() -> Self {
        #[cfg(debug_assertions)]
        if let Some(level) = crate::planted::level() {
            return Self(level);
        }
        Self::KNOWN
    }
}

/// Returns the level that the cluster must have reached before an action is proposed.
#[cfg_attr(not(debug_assertions), expect(unused_variables, reason = "all are at level 1"))]
pub fn since(action: &Action) -> Level {
    #[cfg(debug_assertions)]
    if let Action::Secret(crate::state::command::SecretAction::Update(..)) = action
        && let Some(level) = crate::planted::level()
    {
        return Level(level);
    }
    Level::FIRST
}

/// Returns the level that a node must know to apply an action.
pub fn needed_to_apply(action: &Action) -> Level {
    if let Action::Cluster(ClusterAction::RaiseLevel(raise)) = action {
        raise.level
    } else {
        since(action)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// The cluster has not reached the level that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this needs feature level {needed}, and the cluster is at level {level}. The level rises by itself once every manager runs a version of cofferd that knows it"
)]
pub struct LevelTooLow {
    pub needed: Level,
    pub level: Level,
}

/// Whether something that came at level `needed` may be proposed to a cluster at this level.
pub fn permit(needed: Level, level: Level) -> Result<(), LevelTooLow> {
    if needed > level { Err(LevelTooLow { needed, level }) } else { Ok(()) }
}

/// The level that the cluster can go to: the highest that every member knows, and never down.
pub fn next_level(current: Level, members: &[Level]) -> Level {
    members.iter().copied().min().map_or(current, |least| least.max(current))
}

#[cfg(test)]
mod tests {
    use super::*;

    // Case 49.
    #[test]
    fn the_level_rises_to_what_every_member_knows_and_never_falls() {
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
    fn a_newer_command_waits_for_the_cluster_and_the_refusal_says_for_what() {
        for (needed, level, may) in [(1, 1, true), (2, 2, true), (1, 2, true), (2, 1, false)] {
            assert_eq!(permit(Level(needed), Level(level)).is_ok(), may, "{needed} at {level}");
        }
        let refused = permit(Level(2), Level(1)).unwrap_err().to_string();
        assert!(refused.starts_with("this needs feature level 2, and the cluster is at level 1."));
    }
}
