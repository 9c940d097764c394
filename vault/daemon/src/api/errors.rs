//! Converts the daemon's errors to gRPC statuses. A manager's errors are converted in
//! `coffer_manager::status`.

use std::fmt::Display;

use coffer_core::state::command::Refusal;
use coffer_core::state::filter::FilterError;
use coffer_manager::recovery::backup::SaveError;
use coffer_manager::recovery::restore::RestoreError;
pub(super) use coffer_manager::status::{call_error_status, refusal_status};
use coffer_manager::{ClusterInitError, LockingError};
use coffer_os::error_chain::chain;
use coffer_os::host_port::HostPortError;
use coffer_proto::ErrorReason;
use tonic::{Code, Status};

use super::request_error::RequestError;
use crate::node::join::JoinError;
use crate::node::{CallError, ForceError, InitError, LeaveError, UnlockError};

/// Returns the error for an unknown call. Either the client or the daemon may be out of date.
pub(super) fn no_such_call() -> Status {
    Status::unimplemented(
        "this cofferd does not support this call: use a coffer client of the same version",
    )
}

/// Reports a problem with the caller's request.
pub(super) fn invalid(error: impl Display) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Reports a fault that the caller cannot correct.
pub(super) fn internal(error: impl Display) -> Status {
    Status::internal(error.to_string())
}

/// An extension trait that converts a refusal to a status, so that handlers can use `?`.
pub(super) trait OrStatus<T> {
    fn or_status(self) -> Result<T, Status>;
}

impl<T, E: Into<Refusal>> OrStatus<T> for Result<T, E> {
    fn or_status(self) -> Result<T, Status> {
        self.map_err(|refusal| refusal_status(&refusal.into()))
    }
}

/// Builds the error for a call that this node cannot serve in its current state.
fn wrong_state(reason: ErrorReason, error: &dyn std::error::Error) -> Status {
    reason.attach(Status::failed_precondition(error.to_string()))
}

pub(super) fn init_status(error: InitError) -> Status {
    match error {
        InitError::Exists => refusal_status(&Refusal::ClusterExists),
        InitError::Differs(_) => Status::new(Code::AlreadyExists, error.to_string()),
        InitError::Address(address) => Status::new(Code::InvalidArgument, address.to_string()),
        InitError::Found(ClusterInitError::Call(error))
        | InitError::Restore(RestoreError::Call(error)) => call_error_status(&error),
        InitError::Port(_) => Status::new(Code::Unavailable, chain(&error)),
        InitError::Join(error) => join_status(&error),
        InitError::Found(_) | InitError::Restore(_) => Status::new(Code::Internal, chain(&error)),
        InitError::Call(error) => error.into(),
        InitError::Locking(error) => locking_status(error),
    }
}

pub(super) fn force_status(error: ForceError) -> Status {
    let code = match error {
        ForceError::NotInACluster
        | ForceError::Locked
        | ForceError::LeftBehind { .. }
        | ForceError::Removed { .. }
        | ForceError::HasLeader { .. } => Code::FailedPrecondition,
        ForceError::Port(_) | ForceError::Alone(_) | ForceError::Manager(_) => Code::Internal,
    };
    Status::new(code, chain(&error))
}

pub(super) fn save_status(error: SaveError) -> Status {
    match error {
        SaveError::Call(error) => call_error_status(&error),
        SaveError::KeysMissing | SaveError::NoCluster => {
            Status::new(Code::FailedPrecondition, error.to_string())
        }
    }
}

pub(super) fn leave_status(error: LeaveError) -> Status {
    let code = match error {
        LeaveError::NotInACluster
        | LeaveError::LastManager
        | LeaveError::Manager { .. }
        | LeaveError::StillNeeded(_)
        | LeaveError::QuorumLoss
        | LeaveError::Locked => Code::FailedPrecondition,
        LeaveError::RootOnly => Code::PermissionDenied,
        LeaveError::Io(_) => Code::Internal,
    };
    Status::new(code, chain(&error))
}

pub(super) fn locking_status(error: LockingError) -> Status {
    match error {
        LockingError::Off | LockingError::Superseded => {
            Status::new(Code::FailedPrecondition, error.to_string())
        }
        LockingError::DiskTimeout => Status::new(Code::Unavailable, error.to_string()),
        LockingError::Call(error) => call_error_status(&error),
        LockingError::Value(_) => Status::new(Code::Internal, error.to_string()),
    }
}

pub(super) fn unlock_status(error: UnlockError) -> Status {
    let code = match error {
        UnlockError::NotInACluster => return wrong_state(ErrorReason::NothingToUnlock, &error),
        UnlockError::NotLocked => return wrong_state(ErrorReason::NotLocked, &error),
        UnlockError::Text(_) => Code::InvalidArgument,
        UnlockError::WrongKey => Code::Unauthenticated,
        UnlockError::TooSoon => Code::ResourceExhausted,
        UnlockError::Port(_) => Code::Unavailable,
        UnlockError::Manager(_) => Code::Internal,
    };
    Status::new(code, chain(&error))
}

/// Converts a failed join to a status. Only a rejected token gets a reason for clients to match.
fn join_status(error: &JoinError) -> Status {
    let code = match error {
        JoinError::TokenRefused(text) => {
            return ErrorReason::InvalidJoinToken.attach(Status::invalid_argument(text));
        }
        JoinError::Token(_)
        | JoinError::Address(HostPortError::Syntax)
        | JoinError::Refused(_)
        | JoinError::OtherRoot { .. }
        | JoinError::DockerSwarm { .. }
        | JoinError::OldManager { .. } => Code::InvalidArgument,
        JoinError::Address(HostPortError::Lookup { .. })
        | JoinError::Dial { .. }
        | JoinError::Broken(_) => Code::Unavailable,
        JoinError::Clock { .. } => Code::FailedPrecondition,
        JoinError::Certificate(_)
        | JoinError::InvalidResponse(_)
        | JoinError::Request(_)
        | JoinError::Key(_)
        | JoinError::Identity(_)
        | JoinError::Tls(_)
        | JoinError::Memory(_)
        | JoinError::Io(_)
        | JoinError::Worker(_)
        | JoinError::Manager(_) => Code::Internal,
    };
    Status::new(code, chain(error))
}

impl From<Status> for JoinError {
    fn from(status: Status) -> Self {
        let text = status.message().to_owned();
        // A status sent by the manager has no source error, but a transport failure does.
        if std::error::Error::source(&status).is_some() {
            Self::Broken(text)
        } else if ErrorReason::of(&status) == Some(ErrorReason::InvalidJoinToken) {
            Self::TokenRefused(text)
        } else {
            Self::Refused(text)
        }
    }
}

// Lets handlers propagate these errors with `?`.

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        match error {
            CallError::NotInACluster => wrong_state(ErrorReason::NotInCluster, &error),
            CallError::Locked => wrong_state(ErrorReason::Locked, &error),
            CallError::Worker => wrong_state(ErrorReason::Worker, &error),
            CallError::Manager(error) => call_error_status(&error),
            CallError::Role(_) => Self::new(Code::FailedPrecondition, error.to_string()),
            CallError::Value(_) => Self::new(Code::Internal, error.to_string()),
        }
    }
}

/// Reports any problem with a request as an invalid argument.
impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        let status = Self::invalid_argument(error.to_string());
        match error {
            RequestError::Filter(FilterError::Unknown(_)) => {
                ErrorReason::UnknownFilter.attach(status)
            }
            _ => status,
        }
    }
}
