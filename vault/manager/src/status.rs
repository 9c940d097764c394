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
    let text = match refusal {
        // Swarm uses a different message for duplicate service names than for duplicate secret
        // names.
        Refusal::NameTaken { kind: ObjectKind::Service, .. } => {
            format!("name conflicts with an existing object: {refusal}")
        }
        _ => refusal.to_string(),
    };

    let status = Status::new(code_of(refusal), text);
    match reason_of(refusal) {
        Some(reason) => reason.attach(status),
        None => status,
    }
}

/// Returns the reason by which a client recognizes a refusal, if any client has to.
fn reason_of(refusal: &Refusal) -> Option<ErrorReason> {
    match refusal {
        Refusal::ClusterExists => Some(ErrorReason::ClusterExists),
        Refusal::OutOfSequence => Some(ErrorReason::Conflict),
        Refusal::VersionNeeded { .. } => Some(ErrorReason::VersionNeeded),
        Refusal::Root(RootRefusal::Running) => Some(ErrorReason::RootRotationRunning),
        Refusal::Access(access) => match access.kind {
            RefusalKind::Conflict => Some(ErrorReason::Conflict),
            RefusalKind::UnknownSshKey => Some(ErrorReason::SshKeyRejected),
            RefusalKind::OutsideProfile => Some(ErrorReason::OutsideProfile),
            _ => None,
        },
        _ => None,
    }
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
        CallError::Level(_) | CallError::VolumeInUse(_) => {
            Status::failed_precondition(error.to_string())
        }
        CallError::Labels(_)
        | CallError::Fields(_)
        | CallError::Template(_)
        | CallError::Spec(_)
        | CallError::Service(_) => Status::invalid_argument(error.to_string()),
        CallError::Value(_) | CallError::Keys(_) => Status::internal(chain(error)),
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
            AccessError::PartlyRestored(ref cause) => {
                Self::new(call_error_status(cause).code(), error.to_string())
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_restore_keeps_the_code_of_its_cause() {
        let cause = CallError::DiskFull { free: 1, reserve: 2 };
        let status = Status::from(AccessError::PartlyRestored(cause));
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().starts_with("the existing secrets were restored, but"));
    }
}
