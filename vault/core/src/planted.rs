//! Deliberate bugs, planted where real ones would occur, to prove that the tests catch them (see
//! `docs/notes/faults.md`). Only the feature `planted` compiles them into a program.
//!
//! The daemon selects the active bug once, at startup. For upgrade tests, this module can also make
//! the binary act as a later version.

use std::sync::OnceLock;

#[cfg(all(feature = "planted", not(debug_assertions)))]
compile_error!("a release must not have the feature `planted`");

/// A deliberate bug that a test can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    AcknowledgedBeforeFlush,
    FlushErrorIgnored,
    VoteSentBeforePersisted,
    VoteLostAtRestart,
    StaleReadByOldLeader,
    StaleReadByFollower,
    SealedWithoutAssociatedData,
    SnapshotOmitsNewest,
    RetryAppliedTwice,
    ForwardedCallerTrusted,
    VersionNumberReused,
    CorruptionTreatedAsTornTail,
    EpochLostAtRestart,
    RemovedMemberTrusted,
    DemotedMemberTrusted,
    DuplicateNameCheckSkipped,
    ApplyDiffersByNode,
    GrantOutlivesGranter,
    UseCheckedOnlyForNewGrants,
    CaseFoldingSkipped,
    PermissionsNotRecheckedAtApply,
    DemotedVoterRejected,
    PeerKeyUsedTooEarly,
    DesiredRoleTreatedAsActual,
    MemoryLeakedByEachEntry,
    FailedStartTakenForStop,
    IntentLostAtRestart,
    DependenciesIgnored,
    FormerLoginForgotten,
    JoinTokenForgotten,
    VacatedNameApproves,
    LeftGroupRemembered,
}

impl Bug {
    /// Every bug, with the name that selects it.
    pub const ALL: [(Self, &'static str); 32] = [
        (Self::AcknowledgedBeforeFlush, "acknowledged-before-flush"),
        (Self::FlushErrorIgnored, "flush-error-ignored"),
        (Self::VoteSentBeforePersisted, "vote-sent-before-persisted"),
        (Self::VoteLostAtRestart, "vote-lost-at-restart"),
        (Self::StaleReadByOldLeader, "stale-read-by-old-leader"),
        (Self::StaleReadByFollower, "stale-read-by-follower"),
        (Self::SealedWithoutAssociatedData, "sealed-without-associated-data"),
        (Self::SnapshotOmitsNewest, "snapshot-omits-newest"),
        (Self::RetryAppliedTwice, "retry-applied-twice"),
        (Self::ForwardedCallerTrusted, "forwarded-caller-trusted"),
        (Self::VersionNumberReused, "version-number-reused"),
        (Self::CorruptionTreatedAsTornTail, "corruption-treated-as-torn-tail"),
        (Self::EpochLostAtRestart, "epoch-lost-at-restart"),
        (Self::RemovedMemberTrusted, "removed-member-trusted"),
        (Self::DemotedMemberTrusted, "demoted-member-trusted"),
        (Self::DuplicateNameCheckSkipped, "duplicate-name-check-skipped"),
        (Self::ApplyDiffersByNode, "apply-differs-by-node"),
        (Self::GrantOutlivesGranter, "grant-outlives-granter"),
        (Self::UseCheckedOnlyForNewGrants, "use-checked-only-for-new-grants"),
        (Self::CaseFoldingSkipped, "case-folding-skipped"),
        (Self::PermissionsNotRecheckedAtApply, "permissions-not-rechecked-at-apply"),
        (Self::DemotedVoterRejected, "demoted-voter-rejected"),
        (Self::PeerKeyUsedTooEarly, "peer-key-used-too-early"),
        (Self::DesiredRoleTreatedAsActual, "desired-role-treated-as-actual"),
        (Self::MemoryLeakedByEachEntry, "memory-leaked-by-each-entry"),
        (Self::FailedStartTakenForStop, "failed-start-taken-for-stop"),
        (Self::IntentLostAtRestart, "intent-lost-at-restart"),
        (Self::DependenciesIgnored, "dependencies-ignored"),
        (Self::FormerLoginForgotten, "former-login-forgotten"),
        (Self::JoinTokenForgotten, "join-token-forgotten"),
        (Self::VacatedNameApproves, "vacated-name-approves"),
        (Self::LeftGroupRemembered, "left-group-remembered"),
    ];

    /// Looks up a bug by name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, bug_name)| *bug_name == name).map(|(bug, _)| *bug)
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
