//! The fake daemon's certificate calls. Only renewal, which `coffer dev` uses, is implemented.

use coffer_proto::v1;
use coffer_proto::v1::certs_server::Certs;
use tonic::{Request, Status};

use super::{FakeService, RpcResult, respond};

impl Certs for FakeService {
    async fn renew(&self, _: Request<v1::RenewCertsRequest>) -> RpcResult<v1::ChangeResponse> {
        self.state().renewals += 1;
        respond(v1::ChangeResponse::default())
    }

    async fn sign(&self, _: Request<v1::SignCertRequest>) -> RpcResult<v1::SignCertResponse> {
        Err(Status::unimplemented("sign"))
    }

    async fn list(&self, _: Request<v1::ListCertsRequest>) -> RpcResult<v1::ListCertsResponse> {
        Err(Status::unimplemented("list"))
    }

    async fn inspect(&self, _: Request<v1::InspectCertRequest>) -> RpcResult<v1::Cert> {
        Err(Status::unimplemented("inspect"))
    }

    async fn revoke(&self, _: Request<v1::RevokeCertRequest>) -> RpcResult<v1::ChangeResponse> {
        Err(Status::unimplemented("revoke"))
    }

    async fn tasks(&self, _: Request<v1::TaskCertsRequest>) -> RpcResult<v1::TaskCertsResponse> {
        Err(Status::unimplemented("tasks"))
    }
}
