//! Calls for inspecting and rotating the root CA.

use coffer_proto::client;
use coffer_proto::v1::roots_client::RootsClient;
use coffer_proto::v1::{self, RootStatusResponse};
use tonic::Request;
use tonic::codegen::http::uri::PathAndQuery;
use zeroize::Zeroize;

use super::{CallError, Channel, Client, ResponseStream, require};
use crate::codec::{Wipe, Wiped};
use crate::plaintext::Plaintext;

/// The parameters of a root CA rotation.
pub(crate) struct RootRotationOptions {
    /// The new root certificate in PEM format, or empty to have the managers generate one.
    pub(crate) certificate: String,
    pub(crate) key: Option<Plaintext>,
    pub(crate) lifetime_secs: Option<u64>,
    pub(crate) waits_for_all: bool,
    pub(crate) is_compromised: bool,
    /// URLs of the external CAs that sign with the new root.
    pub(crate) external: Vec<String>,
}

impl Wipe for v1::RotateRootRequest {
    fn wipe(&mut self) {
        self.key.zeroize();
    }
}

impl Client {
    fn roots(&self) -> RootsClient<Channel> {
        RootsClient::new(self.channel.clone())
    }

    /// Starts a root CA rotation. Returns the names of any managers that were demoted because they
    /// were unreachable.
    pub(crate) async fn rotate_root(
        &self,
        options: RootRotationOptions,
    ) -> Result<Vec<String>, CallError> {
        let request = Wiped(v1::RotateRootRequest {
            certificate: options.certificate,
            key: options.key.map_or_default(|key| key.danger_into_bytes()),
            lifetime_secs: options.lifetime_secs,
            for_all: options.waits_for_all,
            compromised: options.is_compromised,
            external: options.external,
        });
        let path = PathAndQuery::from_static("/coffer.v1.Roots/Rotate");
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        let call = client::unary::<v1::RotateRootResponse>(&mut grpc, path, Request::new(request));
        Ok(self.request_within(crate::limits::ROLE_CHANGE_DEADLINE, call).await?.demoted)
    }

    /// Aborts the root CA rotation that is in progress.
    pub(crate) async fn abort_root(&self) -> Result<(), CallError> {
        self.request(self.roots().abort(v1::AbortRootRequest {})).await.map(drop)
    }

    /// Sets the external CAs that sign certificates with the current root. If the list is empty,
    /// the managers sign certificates themselves.
    pub(crate) async fn set_external_cas(
        &self,
        external_cas: Vec<String>,
    ) -> Result<(), CallError> {
        self.request(self.roots().sign_by(v1::SignByRequest { external: external_cas }))
            .await
            .map(drop)
    }

    pub(crate) async fn root_status(&self) -> Result<RootStatusResponse, CallError> {
        validate_status(self.request(self.roots().status(v1::RootStatusRequest {})).await?)
    }

    /// Streams changes to the root CA's status, starting with the current status.
    pub(crate) async fn watch_root(
        &self,
    ) -> Result<ResponseStream<RootStatusResponse, RootStatusResponse>, CallError> {
        let stream = self.request(self.roots().watch(v1::RootStatusRequest {})).await?;
        Ok(ResponseStream::new(&self.host, stream, true, validate_status))
    }
}

fn validate_status(status: RootStatusResponse) -> Result<RootStatusResponse, CallError> {
    require(&status.certificate, "the root certificate")?;
    require(&status.bundle, "the root bundle")?;
    Ok(status)
}
