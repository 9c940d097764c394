//! The `Public` service, which needs no login and reads only this manager's own state.

use coffer_proto::v1;
use coffer_proto::v1::public_server::Public;
use tonic::{Request, Response, Status};

use crate::api::Reply;
use crate::node::Daemon;

impl Public for Daemon {
    async fn health(&self, _: Request<v1::PublicHealthRequest>) -> Reply<v1::PublicHealth> {
        let manager = self.manager()?;
        let id = manager.consensus().with_state(|state| Some(state.cluster()?.id.to_string()));
        Ok(Response::new(v1::PublicHealth {
            cluster_id: id.unwrap_or_default(),
            has_leader: manager.consensus().raft_status().leader_member().is_some(),
        }))
    }

    async fn download(&self, request: Request<v1::CaFileRequest>) -> Reply<v1::CaFileResponse> {
        let manager = self.manager()?;
        let authority = manager.consensus().with_state(|state| state.workload().authority.clone());
        let Some(authority) = authority else {
            return Err(Status::not_found("there is no workload CA yet: run 'coffer cert roots'"));
        };

        let content = match request.get_ref().file() {
            v1::CaFile::Chain => authority.path(authority.signer()).into_bytes(),
            v1::CaFile::CrlDer => {
                let crls = manager.workload_crls().await?;
                let Some((_, crl)) = crls.iter().find(|(id, _)| *id == authority.active) else {
                    return Err(Status::unavailable("the CA was just replaced: try again"));
                };
                crl.der.clone()
            }
            v1::CaFile::CrlPem => {
                let crls = manager.workload_crls().await?;
                let mut lists: Vec<_> = crls.iter().collect();
                // Put the active CA's list first: `false` sorts before `true`.
                lists.sort_by_key(|(id, _)| *id != authority.active);
                lists.iter().map(|(_, crl)| crl.pem.as_str()).collect::<String>().into_bytes()
            }
        };

        Ok(Response::new(v1::CaFileResponse { content }))
    }
}
