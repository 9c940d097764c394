//! The root CA changes that a swarm update can request: a rotation, or different external CAs.

use std::time::Duration;

use coffer_proto::{ErrorReason, v1};
use coffer_service_spec::request_json::JsonObject;
use tokio::time::timeout;

use crate::Backend;
use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::swarm_settings::refuse;

/// How long a new rotation waits for the previous one to finish. This is longer than the time that
/// a rotation allows an unresponsive node, but shorter than the one-minute timeout of Docker's
/// Python library.
const PREVIOUS_ROTATION_TIMEOUT: Duration = Duration::from_secs(45);

pub(crate) enum RootChange {
    Rotate(v1::RotateRootRequest),
    SignBy(v1::SignByRequest),
}

impl RootChange {
    /// Determines the requested change. A client requests a rotation by changing `ForceRotate` or
    /// by supplying its own root CA. Returns `None` if it does neither, and keeps the external CAs.
    ///
    /// `changed` holds only the settings that the update changes.
    pub(crate) fn of(
        ca_config: JsonObject<'_>,
        changed: &v1::ClusterSettings,
        root: &v1::RootStatusResponse,
    ) -> Result<Option<Self>, HttpError> {
        let certificate = ca_config.text("SigningCACert")?;
        let key = ca_config.text("SigningCAKey")?;
        let supplies_root = !certificate.is_empty() || !key.is_empty();
        let root_pem = if supplies_root { &certificate } else { &root.certificate };
        let external_cas = external_cas(ca_config, root_pem)?;

        if !supplies_root && changed.force_rotate.is_none() {
            if external_cas == root.external {
                return Ok(None);
            }
            return Ok(Some(Self::SignBy(v1::SignByRequest { external: external_cas })));
        }

        // Clients send back the external CAs of the old root CA. Drop them if the cluster will hold
        // the new root CA's key, because they do not apply to that CA.
        let will_hold_key = !supplies_root || !key.is_empty();
        let is_for_old_root = will_hold_key && external_cas == root.external;
        Ok(Some(Self::Rotate(v1::RotateRootRequest {
            certificate,
            key: key.into_bytes(),
            lifetime_secs: changed.cert_expiry_secs,
            external: if is_for_old_root { Vec::new() } else { external_cas },
            ..v1::RotateRootRequest::default()
        })))
    }

    pub(crate) async fn apply(self, backend: &Backend) -> Result<(), HttpError> {
        match self {
            Self::Rotate(request) => rotate(backend, request).await,
            Self::SignBy(request) => {
                rpc(calls::roots(&backend.calls).sign_by(request)).await.map(drop)
            }
        }
    }
}

/// Starts a rotation, first waiting for any rotation in progress to finish. Docker would abandon
/// the earlier rotation instead. We cannot do that, because nodes may already have certificates
/// from its new root CA, and they can trust at most two root CAs.
async fn rotate(backend: &Backend, request: v1::RotateRootRequest) -> Result<(), HttpError> {
    let mut roots = calls::roots(&backend.calls);
    match rpc(roots.rotate(request.clone())).await {
        Err(error) if error.reason == Some(ErrorReason::RootRotationRunning) => {}
        result => return result.map(drop),
    }
    let mut changes = rpc(roots.watch(v1::RootStatusRequest {})).await?;
    let rotation_end = async {
        while let Ok(Some(v1::RootStatusResponse { rotation: Some(_), .. })) =
            changes.message().await
        {}
    };
    // If the rotation is still running, the manager's error explains what to do.
    timeout(PREVIOUS_ROTATION_TIMEOUT, rotation_end).await.ok();
    rpc(roots.rotate(request)).await.map(drop)
}

/// Returns the URLs of the external CAs, which must sign with the given root CA.
fn external_cas(ca_config: JsonObject<'_>, root: &str) -> Result<Vec<String>, HttpError> {
    let reject = |field, hint| Err(refuse(Some("--external-ca"), field, hint));
    let parse_url = |ca: JsonObject<'_>| {
        if !["", "cfssl"].contains(&ca.text("Protocol")?.as_str()) {
            return reject("ExternalCAs.Protocol", "the only supported protocol is cfssl");
        }
        if ca.reject_unknown_fields(&["Protocol", "URL", "CACert"]).is_err() {
            return reject("ExternalCAs.Options", "set only protocol, url and cacert");
        }
        if !["", root.trim()].contains(&ca.text("CACert")?.trim()) {
            let hint = "this is a different root CA; switch to it with 'docker swarm ca --rotate --ca-cert FILE'";
            return reject("ExternalCAs.CACert", hint);
        }
        Ok(ca.text("URL")?)
    };
    ca_config.objects("ExternalCAs")?.into_iter().map(parse_url).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_root_does_not_inherit_external_cas() {
        let external_cas = vec!["https://ca/".to_owned()];
        let root =
            v1::RootStatusResponse { external: external_cas, ..v1::RootStatusResponse::default() };
        let external_cas = json!([{ "Protocol": "cfssl", "URL": "https://ca/" }]);
        for (certificate, key, force_rotate, expected) in [
            ("", "", None, None),
            ("", "", Some(1), Some(0)),
            ("root", "key", None, Some(0)),
            ("root", "", None, Some(1)),
        ] {
            let body = json!({ "ExternalCAs": external_cas, "SigningCACert": certificate, "SigningCAKey": key });
            let settings = v1::ClusterSettings { force_rotate, ..v1::ClusterSettings::default() };
            let change =
                RootChange::of(JsonObject::from_value(&body).unwrap(), &settings, &root).unwrap();
            let external_count = change.map(|change| match change {
                RootChange::Rotate(request) => request.external.len(),
                RootChange::SignBy(_) => unreachable!("the external CAs are unchanged"),
            });
            assert_eq!(external_count, expected, "{body}");
        }
    }
}
