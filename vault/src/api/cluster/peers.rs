//! `Managers`: what a manager gives to another manager besides Raft, and asking for it.

use pki::rollover::Rollover;
use proto::v1;
use proto::v1::managers_server::Managers;
use tonic::{Request, Response, Status};
use vault_core::command::{Action, ManagerPlace};
use vault_core::feature::Level;
use vault_core::id::ServiceId;
use vault_core::limits::HOST_BYTES_MAX;
use vault_core::manager_list::ListedManager;
use vault_core::node::is_one_word;

use super::callers::{caller, claim_of, recorded};
use super::{audit, reports};
use crate::api::operator::logs;
use crate::client::peers::{carried_from, carried_to, listed_to, rollovers_from};
use crate::controllers::manager_address;
use crate::node::Daemon;
use crate::os::clock;
use crate::os::simulation;
use crate::tls::trusted_managers::Trust;

#[tonic::async_trait]
impl Managers for Daemon {
    async fn admit(
        &self,
        request: Request<v1::AdmitRequest>,
    ) -> Result<Response<v1::AdmitResponse>, Status> {
        let (id, claim) = (caller(&request)?, claim_of(&request));
        let asked = request.into_inner();
        let manager = self.manager()?;
        let is_recorded = recorded(claim.as_ref(), &manager.consensus().view().state).is_ok();
        if !is_recorded {
            // The gate lets in whoever the root vouches for. Its record may not be here yet.
            let view = manager.read().await?;
            recorded(claim.as_ref(), &view.state)?;
        }
        let addr = crate::os::address::parse(&asked.addr, 0)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if [&asked.hostname, &asked.engine_version].into_iter().any(|text| !is_one_word(text)) {
            return Err(Status::invalid_argument(format!(
                "host name and version are printable ASCII of 1 to {HOST_BYTES_MAX} bytes"
            )));
        }
        // Before it is in its record: until this manager calls it there, there may be no majority to write it.
        if is_recorded {
            manager_address::believe(&manager, id, &addr.to_string()).await?;
        }
        let view = manager.read().await?;
        let node = recorded(claim.as_ref(), &view.state)?;
        let raft_id = node.raft_id;
        let raft_id =
            raft_id.ok_or_else(|| Status::permission_denied("this node is no manager"))?;
        let place = ManagerPlace {
            addr: addr.to_string(),
            hostname: asked.hostname,
            engine_version: asked.engine_version,
            level: Level(asked.level.max(Level::FIRST.0)),
            machine: None,
        };
        if place.level < view.state.level() {
            return Err(Status::failed_precondition(format!(
                "this cluster is at feature level {}, and cofferd {} knows {}: join with a newer cofferd",
                view.state.level(),
                place.engine_version,
                place.level
            )));
        }
        if !place.is_known_of(node) {
            manager.act(Action::PlaceManager(id, place)).await?;
        }
        Ok(Response::new(v1::AdmitResponse {
            cluster_id: manager.membership().cluster.to_string(),
            raft_id,
            recovery_epoch: manager.membership().recovery_epoch,
        }))
    }

    /// From what is known here, with or without a majority: whoever asks compares several answers.
    async fn list(
        &self,
        request: Request<v1::ListManagersRequest>,
    ) -> Result<Response<v1::ListManagersResponse>, Status> {
        let manager = self.manager()?;
        let (consensus, claim) = (manager.consensus(), claim_of(&request));
        let state = consensus.view().state;
        let rollovers = rollovers_from(&request.into_inner().rollovers);
        if !claim.is_some_and(|claim| state.is_vouched_for(&claim, &rollovers)) {
            return Err(Status::permission_denied("this node's key is not known here"));
        }
        let managers = match consensus.trusted().trust() {
            Trust::Told(told) => told.iter().map(listed_to).collect(),
            Trust::Nobody | Trust::Records => {
                let managers = state.managers().filter_map(|node| ListedManager::of(node));
                managers.map(|one| listed_to(&one)).collect()
            }
        };
        let own = manager.locking().read_rollovers();
        let rollovers = own.iter().map(Rollover::encode).collect();
        Ok(Response::new(v1::ListManagersResponse { rollovers, managers }))
    }

    async fn keyring(
        &self,
        request: Request<v1::KeyringRequest>,
    ) -> Result<Response<v1::KeyringResponse>, Status> {
        // No older view may speak for a manager that was demoted or removed meanwhile.
        let (manager, view) = self.view().await?;
        let node = recorded(claim_of(&request).as_ref(), &view.state)?;
        tracing::info!(node = %node.id, "the data keys go to a manager");
        let keys = carried_to(&manager.keys().carried());
        Ok(Response::new(v1::KeyringResponse { keys }))
    }

    async fn keep_keys(
        &self,
        request: Request<v1::KeepKeysRequest>,
    ) -> Result<Response<v1::KeepKeysResponse>, Status> {
        let manager = self.manager()?;
        // Whoever is too new for what is known here asks again.
        recorded(claim_of(&request).as_ref(), &manager.consensus().view().state)?;
        let keys = carried_from(request.into_inner().keys)?;
        let kept = simulation::blocking(move || manager.keys().take(&keys)).await;
        kept.map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(v1::KeepKeysResponse {}))
    }

    async fn report(
        &self,
        request: Request<v1::ReportRequest>,
    ) -> Result<Response<v1::ReportResponse>, Status> {
        Ok(Response::new(reports::answer(self, &request)?))
    }

    async fn read_audit(
        &self,
        request: Request<v1::AuditPageRequest>,
    ) -> Result<Response<v1::AuditPage>, Status> {
        let manager = self.for_manager(&request)?;
        Ok(Response::new(self.audit_page(&manager, request.into_inner()).await?))
    }

    async fn check_audit(
        &self,
        request: Request<v1::CheckAuditRequest>,
    ) -> Result<Response<v1::CheckAuditResponse>, Status> {
        let manager = self.for_manager(&request)?;
        Ok(Response::new(audit::check(manager, request.into_inner().numbers).await?))
    }

    async fn publish_audit(
        &self,
        request: Request<v1::PublishAuditRequest>,
    ) -> Result<Response<v1::PublishAuditResponse>, Status> {
        let published = self.for_manager(&request)?.publish_audit().await;
        published.map_err(|error| Status::unavailable(crate::os::error_chain::chain(&error)))?;
        Ok(Response::new(v1::PublishAuditResponse {}))
    }

    type LogsStream = logs::Chunks;

    async fn logs(
        &self,
        request: Request<v1::LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let (manager, view) = self.view().await?;
        recorded(claim_of(&request).as_ref(), &view.state)?;
        let asked = request.into_inner();
        let service = ServiceId::parse(&asked.reference);
        let service = service.map_err(|_| Status::invalid_argument("not the ID of a service"))?;
        Ok(Response::new(logs::here(self.output(manager), service, logs::range_of(&asked))))
    }

    async fn hello(
        &self,
        _request: Request<v1::HelloRequest>,
    ) -> Result<Response<v1::HelloResponse>, Status> {
        let manager = self.manager()?;
        Ok(Response::new(v1::HelloResponse {
            node_id: manager.node_id().to_string(),
            clock: clock::now().nanos(),
            applied: manager.consensus().view().applied_index(),
            served_keys: manager.meters().clients.served_keys(),
        }))
    }
}
