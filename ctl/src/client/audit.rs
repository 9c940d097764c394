//! Calls for querying and verifying the audit log. They return the protobuf messages unchanged.

use coffer_proto::{api, v1};

use super::streams::ResponseStream;
use super::{CallError, Client};
use crate::limits::VERIFY_DEADLINE;

pub(crate) use v1::audit_response::Part;
pub(crate) use v1::{AuditCursor, AuditQuery, AuditRecord, VerifiedLog};

impl Client {
    /// Streams audit records and notices. Responses of an unknown kind are returned as `None`.
    pub(crate) async fn audit(
        &self,
        query: AuditQuery,
    ) -> Result<ResponseStream<v1::AuditResponse, Option<Part>>, CallError> {
        let follow = query.follow;
        let stream =
            self.request_within(VERIFY_DEADLINE, self.stream(api::audit::QUERY, query)).await?;
        // Use a long timeout, because a search may scan the whole log before it finds a match.
        Ok(ResponseStream::new(&self.host, stream, follow, |message| Ok(message.part))
            .with_min_timeout(VERIFY_DEADLINE))
    }

    /// Asks the managers to verify the integrity of their audit logs.
    pub(crate) async fn verify_audit(
        &self,
        opens: bool,
        checkpoints: Vec<String>,
    ) -> Result<v1::VerifyAuditResponse, CallError> {
        self.call_within(
            VERIFY_DEADLINE,
            api::audit::VERIFY,
            v1::VerifyAuditRequest { opens, checkpoints },
        )
        .await
    }

    pub(crate) async fn checkpoint_audit(&self) -> Result<v1::CheckpointResponse, CallError> {
        self.call(api::audit::CHECKPOINT, v1::CheckpointRequest {}).await
    }
}
