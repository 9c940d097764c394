//! Maps each refusal to the gRPC status code that is returned to the caller and audited.

use coffer_core::access::RefusalKind;
use coffer_core::cluster::root::RootRefusal;
use coffer_core::state::command::Refusal;
use tonic::Code;

/// Returns the gRPC status code for a refusal.
pub fn code_of(refusal: &Refusal) -> Code {
    match refusal {
        Refusal::ClusterExists
        | Refusal::NoPreviousSpec { .. }
        | Refusal::LastManager
        | Refusal::QuorumLoss
        | Refusal::DemotionInProgress { .. }
        | Refusal::NodeIsManager { .. }
        | Refusal::NodeIsNotDown { .. }
        | Refusal::NodeIsEngine { .. }
        | Refusal::RoleChanged { .. }
        | Refusal::KeyRetired { .. }
        | Refusal::TokenInvalid { .. }
        | Refusal::NoCluster
        | Refusal::NoPrevious { .. }
        | Refusal::VersionNeeded { .. }
        | Refusal::VersionHeld { .. }
        | Refusal::TooManyLabels { .. }
        | Refusal::Root(
            RootRefusal::Running
            | RootRefusal::Exhausted
            | RootRefusal::NoRotation
            | RootRefusal::OutOfStep
            | RootRefusal::TooLate
            | RootRefusal::AlreadyAborted
            | RootRefusal::Compromised
            | RootRefusal::NoKey,
        ) => Code::FailedPrecondition,
        Refusal::NameTaken { .. } => Code::AlreadyExists,
        Refusal::NotFound { .. } | Refusal::NoVersion { .. } => Code::NotFound,
        // Swarm returns `Unknown` for an update with a stale version index, so we do the same.
        Refusal::OutOfSequence => Code::Unknown,
        Refusal::NoRename { .. } => Code::Unimplemented,
        Refusal::OldKey
        | Refusal::NumberTaken
        | Refusal::TokenChanges
        | Refusal::Root(RootRefusal::Signer) => Code::Unavailable,
        Refusal::TooManyNodes { .. } | Refusal::TooManyTokens { .. } => Code::ResourceExhausted,
        Refusal::RootOnly { .. } => Code::PermissionDenied,
        Refusal::Access(refusal) => match refusal.kind {
            RefusalKind::Unauthenticated => Code::Unauthenticated,
            RefusalKind::Denied | RefusalKind::UnknownSshKey | RefusalKind::OutsideProfile => {
                Code::PermissionDenied
            }
            RefusalKind::NotFound => Code::NotFound,
            RefusalKind::Invalid | RefusalKind::Conflict => Code::InvalidArgument,
            RefusalKind::Full => Code::ResourceExhausted,
        },
        Refusal::Ambiguous { .. }
        | Refusal::AmbiguousNode { .. }
        | Refusal::NoLabel { .. }
        | Refusal::KeyTaken
        | Refusal::BreaksGrants { .. }
        | Refusal::InUse { .. }
        | Refusal::NamedTwice { .. }
        | Refusal::GrantedConfigsMissing { .. }
        | Refusal::GrantedSecretsMissing { .. } => Code::InvalidArgument,
    }
}
