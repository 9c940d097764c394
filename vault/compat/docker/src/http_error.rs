//! Error responses. This is the only place where gRPC status codes are mapped to HTTP.

use coffer_proto::ErrorReason;
use coffer_service_spec::request_json::RequestJsonError;
use hyper::StatusCode;
use tonic::{Code, Status};

/// An HTTP error status, and the message that `docker` displays.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HttpError {
    pub status: StatusCode,
    pub message: String,
    /// The reason that the manager gave, if the error is a manager's.
    pub reason: Option<ErrorReason>,
}

impl HttpError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), reason: None }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Returns the error for an object that was modified concurrently.
    pub(crate) fn out_of_sequence() -> Self {
        Status::unknown("update out of sequence").into()
    }

    /// Returns the error for a Docker feature that Coffer does not support.
    pub(crate) fn unsupported(feature: &str) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, format!("{feature} is not supported by this swarm"))
    }

    /// Returns the error for a request that needs an engine when none is available to the caller.
    pub(crate) fn no_engine() -> Self {
        let message = "images, containers, networks and volumes are not supported without a Docker Engine, and none is available to you on this node: start cofferd with --runner docker, and run this command as root";
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    /// Strips the gRPC prefix, to match the lookup errors that Docker generates itself before
    /// calling a manager.
    pub(crate) fn without_rpc_prefix(self) -> Self {
        let (_, text) = self.message.split_once(DESC).unwrap_or(("", &self.message));
        Self { message: text.to_owned(), ..self }
    }
}

const DESC: &str = " desc = ";

const NO_CLUSTER: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";
const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";

/// Phrases in the daemon's errors, and Swarm's for the same errors.
const PHRASES: [(&str, &str); 12] = [
    ("This node is not part of a cluster", "This node is not part of a swarm"),
    ("already part of a cluster", "already part of a swarm"),
    ("leave this cluster and", "leave this swarm and"),
    ("leave the cluster on", "leave the swarm on"),
    ("current state of the cluster", "current state of the swarm"),
    ("restore a cluster that", "restore a swarm that"),
    ("your cluster will", "your swarm will"),
    ("This manager is locked.", "Swarm is encrypted and locked."),
    ("cluster is not locked", "swarm is not locked"),
    ("cluster could not be unlocked", "swarm could not be unlocked"),
    ("The cluster does not have a leader.", "The swarm does not have a leader."),
    ("last manager of the cluster", "last manager of the swarm"),
];

impl From<RequestJsonError> for HttpError {
    fn from(error: RequestJsonError) -> Self {
        match error {
            RequestJsonError::Bad(text) => Self::bad_request(text),
            RequestJsonError::Unsupported(feature) => Self::unsupported(&feature),
        }
    }
}

impl From<Status> for HttpError {
    fn from(status: Status) -> Self {
        let reason = ErrorReason::of(&status);
        let text = match reason {
            Some(ErrorReason::NotInCluster) => NO_CLUSTER,
            Some(ErrorReason::Locked) => LOCKED,
            Some(ErrorReason::Worker) => WORKER,
            _ => return Self { reason, ..Self::from_manager_status(&status) },
        };
        Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
    }
}

impl HttpError {
    /// Formats a manager's error as Docker does, because scripts match on the text.
    fn from_manager_status(status: &Status) -> Self {
        let mut message = status.message().to_owned();
        for (phrase, swarm_phrase) in PHRASES {
            message = message.replace(phrase, swarm_phrase);
        }

        // Swarm has no specific code for a missing leader.
        let grpc_code = match status.code() {
            Code::Unavailable if ErrorReason::of(status) == Some(ErrorReason::NoLeader) => {
                Code::Unknown
            }
            other => other,
        };

        // Go spells two of the names differently.
        let grpc_name = match grpc_code {
            Code::Ok => "OK".to_owned(),
            Code::Cancelled => "Canceled".to_owned(),
            other => format!("{other:?}"),
        };

        let http_status = match grpc_code {
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
                StatusCode::BAD_REQUEST
            }
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists => StatusCode::CONFLICT,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(http_status, format!("rpc error: code = {grpc_name}{DESC}{message}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_errors_keep_dockers_format() {
        for (status, code, message) in [
            (
                Status::already_exists("secret N already exists"),
                409,
                "rpc error: code = AlreadyExists desc = secret N already exists",
            ),
            (
                Status::unknown("update out of sequence"),
                500,
                "rpc error: code = Unknown desc = update out of sequence",
            ),
            (
                ErrorReason::NoLeader
                    .attach(Status::unavailable("The cluster does not have a leader. Look")),
                500,
                "rpc error: code = Unknown desc = The swarm does not have a leader. Look",
            ),
        ] {
            let error = HttpError::from(status);
            assert_eq!((error.status.as_u16(), error.message.as_str()), (code, message));
        }
    }

    #[test]
    fn lookup_errors_omit_the_grpc_prefix() {
        let error = HttpError::from(Status::not_found("secret x not found")).without_rpc_prefix();
        assert_eq!(error, HttpError::new(StatusCode::NOT_FOUND, "secret x not found"));
    }

    #[test]
    fn locked_node_error_suggests_dockers_command() {
        let status = ErrorReason::Locked.attach(Status::failed_precondition("in other words"));
        assert_eq!(
            HttpError::from(status),
            HttpError::new(StatusCode::SERVICE_UNAVAILABLE, LOCKED)
        );
    }
}
