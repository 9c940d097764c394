//! The `Audit` service, which queries and verifies the records of all nodes. `nodes` fetches pages,
//! `merge` combines them into one sequence, and `query` parses the request and streams the results.

mod merge;
mod names;
mod nodes;
mod query;
mod verify;

use std::sync::Arc;

use coffer_audit::Audit;
use coffer_core::access::{Kind, Verb};
use coffer_manager::client::audit::{Files, OPENS};
use coffer_proto::v1;
use coffer_proto::v1::audit_server::Audit as AuditService;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response};

use super::audit_scan::acquire_permit;
use crate::api::admission::{Reader, ResponseStream};
use crate::api::errors::internal;
use crate::api::{Reply, convert};
use crate::node::Daemon;
use nodes::AuditFetcher;
use query::Query;

/// The number of responses buffered for a slow reader.
const WAITING_MAX: usize = 8;

impl AuditService for Daemon {
    type QueryStream = ResponseStream<v1::AuditResponse>;

    async fn query(&self, request: Request<v1::AuditQuery>) -> Reply<Self::QueryStream> {
        let reader = Reader::from_request(self, &request);
        let is_root = convert::is_owner(&request);
        let payer = convert::payer(&request);
        let request = request.into_inner();

        // A `Reader` checks role bindings, so it exists only on a manager. Without one, a node can
        // still serve its own secret access log.
        let is_local_opens = request.logs == [OPENS] && request.node == nodes::SELF;
        let reader = if is_local_opens { reader.ok() } else { Some(reader?) };
        let audit = match &reader {
            Some(reader) => reader.manager.audit().clone(),
            None => Audit::none(),
        };
        let files = Files { audit: audit.clone(), opens: self.access_log_dir()? };

        // Flush the log, so that the results include the latest records.
        spawn_blocking(move || audit.sync()).await.map_err(internal)??;

        let fetcher =
            AuditFetcher { reader: reader.clone(), files, relay: Arc::clone(&self.relay), is_root };
        let query = Query::parse(request, fetcher).await?;

        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.spawn_for(payer, query.stream_results(sender));
        let responses = ReceiverStream::new(receiver);
        Ok(Response::new(match reader {
            Some(reader) => reader.while_allowed(responses, |permissions| {
                permissions.require_some(Verb::Read, Kind::Audit)
            }),
            None => Box::pin(responses),
        }))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyAuditRequest>,
    ) -> Reply<v1::VerifyAuditResponse> {
        let is_root = convert::is_owner(&request);
        let v1::VerifyAuditRequest { opens, checkpoints } = request.into_inner();
        if opens {
            return verify::verify_access_log(self, is_root).await.map(Response::new);
        }

        let _permit = acquire_permit(is_root)?;
        verify::verify_managers(&self.manager()?, &checkpoints).await.map(Response::new)
    }

    async fn checkpoint(
        &self,
        request: Request<v1::CheckpointRequest>,
    ) -> Reply<v1::CheckpointResponse> {
        let _permit = acquire_permit(convert::is_owner(&request))?;
        Ok(Response::new(verify::create_checkpoints(&self.manager()?).await?))
    }
}
