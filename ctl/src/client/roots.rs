//! Calls for inspecting and rotating the root CA, and for its revocation list.

use coffer_proto::api;
use coffer_proto::v1::{self, RootStatusResponse};
use zeroize::Zeroize;

use super::{CallError, Client, ResponseStream, non_empty, require};
use crate::codec::{Wipe, Wiped};
use crate::limits::ROLE_CHANGE_DEADLINE;
use crate::plaintext::Plaintext;

/// The parameters of a root CA rotation.
#[derive(Default)]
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
