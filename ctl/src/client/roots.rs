//! Calls for inspecting and rotating the root CA, and for its revocation list.

use coffer_proto::api;
use coffer_proto::v1::{self, RootStatusResponse};
use zeroize::Zeroize;

use super::{CallError, Client, ResponseStream, non_empty, require};
use crate::codec::{Wipe, Wiped};
use crate::limits::ROLE_CHANGE_DEADLINE;

/// A request to rotate the root CA. It may contain the new root's key.
pub(crate) type RootRotation = Wiped<v1::RotateRootRequest>;

impl Wipe for v1::RotateRootRequest {
    fn wipe(&mut self) {
        self.key.zeroize();
    }
}

impl Client {
    /// Starts a root CA rotation. Returns the names of any managers that were demoted because they
    /// were unreachable.
    pub(crate) async fn rotate_root(
        &self,
        request: RootRotation,
    ) -> Result<Vec<String>, CallError> {
        Ok(self.call_within(ROLE_CHANGE_DEADLINE, api::roots::ROTATE, request).await?.demoted)
    }

    /// Returns the certificate revocation list as PEM.
    pub(crate) async fn crl(&self) -> Result<String, CallError> {
        let response = self.call(api::node_certs::CRL, v1::CrlRequest {}).await?;
        non_empty(response.list, "the CRL")
    }

    pub(crate) async fn root_status(&self) -> Result<RootStatusResponse, CallError> {
        validate_status(self.call(api::roots::STATUS, v1::RootStatusRequest {}).await?)
    }

    /// Streams changes to the root CA's status, starting with the current status.
    pub(crate) async fn watch_root(
        &self,
    ) -> Result<ResponseStream<RootStatusResponse, RootStatusResponse>, CallError> {
        self.watch(api::roots::WATCH, v1::RootStatusRequest {}, validate_status).await
    }
}

fn validate_status(status: RootStatusResponse) -> Result<RootStatusResponse, CallError> {
    require(&status.certificate, "the root certificate")?;
    require(&status.bundle, "the root bundle")?;
    Ok(status)
}
