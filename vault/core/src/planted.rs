//! Deliberate bugs, planted where real ones would occur, to prove that the tests catch them (see
//! `docs/notes/faults.md`). They are compiled only with debug assertions, never into a release.
//!
//! The daemon selects the active bug once, at startup. For upgrade tests, this module can also make
//! the binary act as a later version.

use std::sync::OnceLock;

/// A deliberate bug that a test can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    AcknowledgedBeforeFlush,
    FlushErrorForgiven,
    VoteAnsweredBeforeStored,
    VoteForgottenAtRestart,
    StaleReadByOldLeader,
    StaleReadByFollower,
    SealedWithoutItsPlace,
    SnapshotWithoutNewest,
    RetryAppliedTwice,
    ForwardedCallerBelieved,
    VersionNumberUsedAgain,
    DamageTakenForTornTail,
    EpochLostAtRestart,
    RemovedMemberBelieved,
    DemotedMemberBelieved,
    NameNotLookedAt,
    ApplyDiffersByNode,
    GrantOutlivesGranter,
    UseOfNewGrantsAlone,
    FoldForgotten,
    RightsJudgedAtTheDoorAlone,
    DemotedVoterShutOut,
    PeerKeyUsedTooEarly,
    DesiredRoleTakenForActual,
}

impl Bug {
    /// Every bug, with the name that selects it.
    pub const ALL: [(Self, &'static str); 24] = [
        (Self::AcknowledgedBeforeFlush, "acknowledged-before-flush"),
        (Self::FlushErrorForgiven, "flush-error-forgiven"),
        (Self::VoteAnsweredBeforeStored, "vote-answered-before-stored"),
        (Self::VoteForgottenAtRestart, "vote-forgotten-at-restart"),
        (Self::StaleReadByOldLeader, "stale-read-by-old-leader"),
        (Self::StaleReadByFollower, "stale-read-by-follower"),
        (Self::SealedWithoutItsPlace, "sealed-without-its-place"),
        (Self::SnapshotWithoutNewest, "snapshot-without-newest"),
        (Self::RetryAppliedTwice, "retry-applied-twice"),
        (Self::ForwardedCallerBelieved, "forwarded-caller-believed"),
        (Self::VersionNumberUsedAgain, "version-number-used-again"),
        (Self::DamageTakenForTornTail, "damage-taken-for-torn-tail"),
        (Self::EpochLostAtRestart, "epoch-lost-at-restart"),
        (Self::RemovedMemberBelieved, "removed-member-believed"),
        (Self::DemotedMemberBelieved, "demoted-member-believed"),
        (Self::NameNotLookedAt, "name-not-looked-at"),
        (Self::ApplyDiffersByNode, "apply-differs-by-node"),
        (Self::GrantOutlivesGranter, "grant-outlives-granter"),
        (Self::UseOfNewGrantsAlone, "use-of-new-grants-alone"),
        (Self::FoldForgotten, "fold-forgotten"),
        (Self::RightsJudgedAtTheDoorAlone, "rights-judged-at-the-door-alone"),
        (Self::DemotedVoterShutOut, "demoted-voter-shut-out"),
        (Self::PeerKeyUsedTooEarly, "peer-key-used-too-early"),
        (Self::DesiredRoleTakenForActual, "desired-role-taken-for-actual"),
    ];

    /// Looks up a bug by name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, own)| *own == name).map(|(bug, _)| *bug)
    }
}

static CHOSEN: OnceLock<Bug> = OnceLock::new();

/// Enables a bug for the rest of the process's life. Only the first call has any effect.
pub fn plant(bug: Bug) {
    CHOSEN.get_or_init(|| bug);
}

/// Returns whether a bug is enabled.
pub fn on(bug: Bug) -> bool {
    #[cfg(test)]
    if IN_THIS_TEST.get() == Some(bug) {
        return true;
    }
    CHOSEN.get() == Some(&bug)
}

#[cfg(test)]
thread_local! {
    /// A bug that is enabled for a single unit test, without affecting tests that run in parallel.
    pub(crate) static IN_THIS_TEST: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

static LEVEL: OnceLock<u32> = OnceLock::new();

/// Makes this process act as a later version that supports `level`. Label updates are treated as
/// having been introduced at that level.
pub fn simulate_level(level: u32) {
    LEVEL.get_or_init(|| level);
}

/// Returns the simulated feature level, if one was set.
pub fn level() -> Option<u32> {
    LEVEL.get().copied()
}
