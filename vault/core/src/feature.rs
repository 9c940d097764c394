//! The feature level: which commands every member of the cluster knows. It only rises, and a command that
//! needs a higher level than the cluster has is not proposed, so that a rolling upgrade needs no pause.
//!
//! A new command, or a new meaning of an old one, gets a line in `since` and raises `KNOWN`.

mod since;

use std::fmt;

pub use since::{needed_to_apply, of_change, since};

/// A step in what the log may hold, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u32);

impl Level {
    /// What every version of the program knows; also of entries that name no level.
    pub const FIRST: Self = Self(1);
    /// The highest level that this version knows.
    const KNOWN: Self = Self(13);

    /// The highest level that this program knows.
    pub fn known() -> Self {
        #[cfg(debug_assertions)]
        if let Some(level) = crate::planted::level() {
            return Self(level);
        }
        Self::KNOWN
    }
}

/// Since when another CA may sign.
const EXTERNAL_CA: Level = Level(4);
/// Since when nodes come back whose certificates have ended.
pub const RETURNS: Level = Level(3);
/// Since when services say more than a command, and their tasks are replaced.
pub const SERVICES: Level = Level(4);
/// Since when workers run tasks: those that know it, once every manager does.
pub const WORKERS_RUN_TASKS: Level = Level(5);
/// Since when tasks are asked whether they are well, and say how they want their secrets.
pub const HEALTH: Level = Level(6);
/// Since when some tasks read a version before the others.
const CANARIES: Level = Level(6);
/// Since when secrets and configs are filled in for each task.
pub const TEMPLATES: Level = Level(6);

/// Since when secrets have their values from plugins.
const DRIVERS: Level = Level(7);
/// Since when the log may hold one-time tickets. Only older versions write them.
pub const TICKETS: Level = Level(7);
/// Since when tasks may be containers, and managers say what machines they are.
pub const IMAGES: Level = Level(7);
/// Since when nodes say that their Docker Engine does not answer.
pub const SILENT_ENGINES: Level = Level(8);

/// Since when the cluster has settings, and its version stays through the phases of a rotation of the root.
pub const SETTINGS: Level = Level(13);

/// Since when secrets and configs may be in directories below `/run/secrets` and `/run/configs`.
pub const SUBDIRECTORIES: Level = Level(13);

/// Since when what is root's is judged where a command is applied, and nodes' host names are confirmed.
pub const RIGHTS: Level = Level(8);

/// Since when managers tell where a connection came from that they hand on.
pub const TELLS_ORIGIN: Level = Level(8);

/// Since when a node's former keys end with the first use of its newest one.
pub const KEYS_END: Level = Level(9);

/// Since when remembered answers are bounded by what they name, and not only by their number.
pub const BOUNDED_ANSWERS: Level = Level(9);

/// Since when commands may have secrets in their environment.
pub const VARIABLES: Level = Level(10);

/// Since when people have identities and bindings, and every command is judged by them.
pub const PEOPLE: Level = Level(11);

/// Since when programs log in, rights can be asked for, and the heads of the audit are in the state.
pub const PIPELINES: Level = Level(12);

/// Since when commands may have limits on memory, processes and CPU.
pub const COMMAND_LIMITS: Level = Level(12);

/// Since when services may be jobs.
pub const JOBS: Level = Level(13);

/// Since when tasks are known with the ID and the ports of their containers.
pub const CONTAINER_IDS: Level = Level(13);

/// Since when tasks are placed by the platforms of their image.
const PLATFORMS: Level = Level(13);

/// Since when containers may have networks with a name, a log driver and a terminal.
pub const NETWORKS_AND_LOGS: Level = Level(13);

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
