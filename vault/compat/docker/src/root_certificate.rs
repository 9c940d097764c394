//! The root CA certificate, in the format that Docker clients expect.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_proto::v1;
use serde_json::{Value, json};

use crate::Backend;
use crate::calls::{self, rpc};
use crate::http_error::HttpError;

/// Returns the root CA's status, including the current issuer and any rotations.
pub(crate) async fn status(backend: &Backend) -> Result<v1::RootStatusResponse, HttpError> {
    rpc(calls::roots(&backend.calls).status(v1::RootStatusRequest {})).await
}

pub(crate) fn to_json(root: &v1::RootStatusResponse) -> Value {
    let issuer = coffer_pki::root::issuer(&root.certificate);
    let encode = |bytes: Vec<u8>| STANDARD.encode(bytes);
    let (subject, key) =
        issuer.map_or_default(|issuer| (encode(issuer.subject), encode(issuer.key)));
    json!({
        "TrustRoot": root.certificate,
        "CertIssuerSubject": subject,
        "CertIssuerPublicKey": key,
    })
}

/// Returns the `TLSInfo` object to show for each node. It is empty during a root rotation, because
/// nodes then differ in which roots they trust.
pub(crate) async fn tls_info(backend: &Backend) -> Result<Value, HttpError> {
    let root = status(backend).await?;
    Ok(if root.rotation.is_some() { json!({}) } else { to_json(&root) })
}
