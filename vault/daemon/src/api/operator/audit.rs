//! The `Audit` service, which queries and verifies the records of all nodes. `nodes` fetches pages,
//! `merge` combines them into one sequence, and `query` parses the request and streams the results.

mod merge;
mod names;
mod nodes;
mod query;
mod verify;

use std::sync::Arc;

use coffer_audit::{Audit, secret_access};
use coffer_core::access::{Kind, Verb};
use coffer_manager::client::audit::{Files, OPENS};
use coffer_proto::v1;
use coffer_proto::v1::audit_server::Audit as AuditService;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::audit_scan::scan;
use crate::api::admission::{Reader, ResponseStream};
use crate::api::convert;
use crate::node::Daemon;
use nodes::AuditFetcher;
use query::Query;

/// The number of responses buffered for a slow reader.
const WAITING_MAX: usize = 8;

impl AuditService for Daemon {
    type QueryStream = ResponseStream<v1::AuditResponse>;

    async fn query(
        &self,
        request: Request<v1::AuditQuery>,
    ) -> Result<Response<Self::QueryStream>, Status> {
        let reader = Reader::from_request(self, &request);
        let is_root = convert::is_owner(&request);
        let payer = convert::payer(&request);
        let request = request.into_inner();

        let is_local_opens = request.logs == [OPENS] && request.node == nodes::SELF;
        // A worker has no role bindings to check.
        let reader = if is_local_opens { reader.ok() } else { Some(reader?) };
        let audit =
            reader.as_ref().map_or_else(Audit::none, |reader| reader.manager.audit().clone());
        let files = Files { audit: audit.clone(), opens: self.access_log_dir()? };

        spawn_blocking(move || audit.sync())
            .await
            .map_err(|error| Status::internal(error.to_string()))??;

        let nodes =
            AuditFetcher { reader: reader.clone(), files, relay: Arc::clone(&self.relay), is_root };
        let query = Query::parse(request, nodes).await?;

        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.spawn_for(payer, query.stream_results(sender));
        let responses = ReceiverStream::new(receiver);
        let Some(reader) = reader else { return Ok(Response::new(Box::pin(responses))) };
        let responses = reader.while_allowed(responses, |permissions| {
            permissions.require_some(Verb::Read, Kind::Audit)
        });
        Ok(Response::new(responses))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyAuditRequest>,
    ) -> Result<Response<v1::VerifyAuditResponse>, Status> {
        let is_root = convert::is_owner(&request);
        let v1::VerifyAuditRequest { opens, checkpoints } = request.into_inner();

        if !opens {
            let _permit = super::audit_scan::acquire_permit(is_root)?;
            return verify::verify_managers(&self.manager()?, &checkpoints)
                .await
                .map(Response::new);
        }

        let directory = self.access_log_dir()?;
        let verified = scan(is_root, move |should_continue| {
            secret_access::verify(&directory, should_continue)
        });

        let mut response = v1::VerifyAuditResponse::default();
        match verified.await? {
            Ok((first, last)) => response.logs.push(v1::VerifiedLog {
                hostname: coffer_os::hostname(),
                log: OPENS.to_owned(),
                first,
                first_at: 0,
                last,
                is_intact: true,
                node: String::new(),
            }),
            Err(error) => {
                response.problems.push(format!("the secret access log is damaged: {error}"));
            }
        }
        Ok(Response::new(response))
    }

    async fn checkpoint(
        &self,
        request: Request<v1::CheckpointRequest>,
    ) -> Result<Response<v1::CheckpointResponse>, Status> {
        let _permit = super::audit_scan::acquire_permit(convert::is_owner(&request))?;
        Ok(Response::new(verify::create_checkpoints(&self.manager()?).await?))
    }
}
