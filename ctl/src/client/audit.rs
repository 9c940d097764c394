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
}
