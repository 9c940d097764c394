//! Converts a manager's errors to gRPC statuses.

use coffer_audit::code_of;
use coffer_core::access::RefusalKind;
use coffer_core::cluster::root::RootRefusal;
use coffer_core::state::command::{ObjectKind, Refusal};
use coffer_os::error_chain::chain;
use coffer_proto::ErrorReason;
use coffer_raft::ProposeError;
use tonic::{Code, Status};

use crate::manager::{
    AccessError, CallError, CertError, JwtLoginError, SetIssuerError, TimeError, ValueError,
};

/// Returns the gRPC status for a rejected command.
pub fn refusal_status(refusal: &Refusal) -> Status {
    let code = code_of(refusal);
    let text = match refusal {
        // Swarm uses a different message for duplicate service names than for duplicate secret
        // names.
        Refusal::NameTaken { kind: ObjectKind::Service, .. } => {
            format!("name conflicts with an existing object: {refusal}")
        }
        _ => refusal.to_string(),
    };

    let reason = match refusal {
        Refusal::ClusterExists => ErrorReason::ClusterExists,
        Refusal::OutOfSequence => ErrorReason::Conflict,
        Refusal::VersionNeeded { .. } => ErrorReason::VersionNeeded,
        Refusal::Root(RootRefusal::Running) => ErrorReason::RootRotationRunning,
        Refusal::Access(access) => match access.kind {
            RefusalKind::Conflict => ErrorReason::Conflict,
            RefusalKind::UnknownSshKey => ErrorReason::SshKeyRejected,
            RefusalKind::OutsideProfile => ErrorReason::OutsideProfile,
            _ => return Status::new(code, text),
        },
        _ => return Status::new(code, text),
    };
    reason.attach(Status::new(code, text))
}

impl From<TimeError> for Status {
    fn from(error: TimeError) -> Self {
        match error {
            TimeError::Call(error) => error.into(),
            TimeError::ClocksUnknown => Self::unavailable(error.to_string()),
            TimeError::NotAhead | TimeError::Implausible(_) | TimeError::Changed => {
                Self::failed_precondition(error.to_string())
            }
        }
    }
}

fn propose_status(error: &ProposeError) -> Status {
    let code = match error {
        ProposeError::NoLeader => {
            return ErrorReason::NoLeader.attach(Status::unavailable(error.to_string()));
        }
        ProposeError::Busy
        | ProposeError::Conflict
        | ProposeError::Stopped
        | ProposeError::DiskHangs { .. }
        | ProposeError::Behind { .. } => Code::Unavailable,
        ProposeError::Unknown => Code::DeadlineExceeded,
    };
    Status::new(code, error.to_string())
}

/// Returns the gRPC status for a failed call.
pub fn call_error_status(error: &CallError) -> Status {
    match error {
        CallError::Refused(refusal) => refusal_status(refusal),
        CallError::Propose(error) => propose_status(error),
        CallError::NoRoom(_) | CallError::DiskFull { .. } => {
            Status::new(Code::ResourceExhausted, error.to_string())
        }
        CallError::Level(error) => Status::new(Code::FailedPrecondition, error.to_string()),
        CallError::VolumeInUse(error) => Status::new(Code::FailedPrecondition, error.to_string()),
        CallError::Labels(error) => Status::new(Code::InvalidArgument, error.to_string()),
        CallError::Fields(error) => Status::new(Code::InvalidArgument, error.to_string()),
        CallError::Template(error) => Status::new(Code::InvalidArgument, error.to_string()),
        CallError::Spec(error) => Status::new(Code::InvalidArgument, error.to_string()),
        CallError::Service(error) => Status::new(Code::InvalidArgument, error.to_string()),
        CallError::Value(error) => Status::new(Code::Internal, chain(error)),
        CallError::Keys(error) => Status::new(Code::Internal, chain(error)),
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        call_error_status(&error)
    }
}

impl From<CertError> for Status {
    fn from(error: CertError) -> Self {
        match error {
            CertError::Acme(problem) => match problem.kind.parts() {
                (_, 401 | 403) | ("rejectedIdentifier", _) => {
                    Self::permission_denied(problem.detail)
                }
                (_, 429) => Self::resource_exhausted(problem.detail),
                _ => Self::invalid_argument(problem.detail),
            },
            CertError::Call(error) => error.into(),
            CertError::Sign(error) if error.is_refusal() => {
                Self::invalid_argument(error.to_string())
            }
            CertError::Sign(error) => {
                Self::failed_precondition(format!("{error}; see: coffer cert ca"))
            }
            CertError::Value(_) | CertError::Key(_) => Self::unavailable(chain(&error)),
        }
    }
}

impl From<JwtLoginError> for Status {
    fn from(error: JwtLoginError) -> Self {
        match error {
            JwtLoginError::Call(error) => error.into(),
            JwtLoginError::Jwt(_)
            | JwtLoginError::UnknownIssuer(_)
            | JwtLoginError::PodToken { .. }
            | JwtLoginError::Provider { .. }
            | JwtLoginError::Pending { .. } => Self::permission_denied(error.to_string()),
            JwtLoginError::NoKeys(_) => Self::unavailable(error.to_string()),
        }
    }
}

impl From<SetIssuerError> for Status {
    fn from(error: SetIssuerError) -> Self {
        match error {
            SetIssuerError::Call(error) => error.into(),
            SetIssuerError::Fetch(_) => Self::failed_precondition(format!(
                "{}. Check --url and --ca. If the managers need a proxy, set HTTPS_PROXY for cofferd; if they cannot reach an issuer for programs at all, provide its keys with --keys FILE",
                chain(&error)
            )),
        }
    }
}

impl From<AccessError> for Status {
    fn from(error: AccessError) -> Self {
        match error {
            AccessError::Call(error) => error.into(),
            AccessError::TooLarge(error) => Self::out_of_range(error.to_string()),
            AccessError::Value(_) | AccessError::Key(_) | AccessError::Issue(_) => {
                Self::internal(chain(&error))
            }
        }
    }
}

impl From<ValueError> for Status {
    fn from(error: ValueError) -> Self {
        Self::internal(format!("cannot decrypt a cluster value: {error}"))
    }
}
