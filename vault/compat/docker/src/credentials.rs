//! Registry credentials sent by Docker clients (`--with-registry-auth`). They are stored as a
//! separate secret, so they cannot be read from the service, and updating them is an ordinary
//! rotation.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use coffer_core::service::{Grant, REGISTRY_AUTH_OF};
use coffer_proto::v1;
use hyper::header::HeaderMap;
use serde_json::Value;

use crate::Backend;
use crate::calls::{self, rpc};
use crate::http_error::HttpError;

/// How many secret names to try if the first ones are taken.
const NAME_ATTEMPTS: usize = 8;
/// The maximum length of a secret name.
const NAME_BYTES_MAX: usize = 64;

/// Returns the registry credentials from the request headers, or `None` if they are missing or
/// anonymous.
pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Vec<u8>>, HttpError> {
    let invalid = || HttpError::bad_request("invalid X-Registry-Auth header");
    let Some(header) = headers.get("X-Registry-Auth") else { return Ok(None) };
    // Go clients send Base64 both with and without padding.
    let text = header.to_str().map_err(|_| invalid())?.trim_end_matches('=');
    let padded = format!("{text:=<width$}", width = text.len().div_ceil(4) * 4);
    let auth_json = URL_SAFE.decode(padded).map_err(|_| invalid())?;
    let auth: Value = serde_json::from_slice(&auth_json).map_err(|_| invalid())?;
    let has_field = |name: &str| auth[name].as_str().is_some_and(|text| !text.is_empty());
    let has_credentials =
        ["username", "auth", "identitytoken", "registrytoken"].into_iter().any(has_field);
    Ok(has_credentials.then_some(auth_json))
}

/// Returns a candidate secret name, such as `web.registry-auth`. Long service names are truncated
/// and may collide, so later candidates get a numeric suffix.
fn candidate_name(service: &str, attempt: usize) -> String {
    let suffix = if attempt == 0 {
        ".registry-auth".to_owned()
    } else {
        format!(".registry-auth-{attempt}")
    };
    let prefix_len = service.floor_char_boundary(NAME_BYTES_MAX.saturating_sub(suffix.len()));
    service.get(..prefix_len).unwrap_or_default().to_owned() + &suffix
}

/// Returns the first name that is free or already belongs to this service, along with the secret if
/// it exists.
async fn find_secret(
    backend: &Backend,
    service: &str,
) -> Result<(String, Option<v1::Secret>), HttpError> {
    for name in (0..NAME_ATTEMPTS).map(|attempt| candidate_name(service, attempt)) {
        let request = v1::InspectSecretRequest { reference: name.clone() };
        let response = rpc(calls::secrets(&backend.calls).inspect(request)).await;
        let secret = response.ok().and_then(|secret| secret.value);
        match secret.filter(|secret| is_named(secret, &name)) {
            Some(secret) if !is_ours(&secret, service) => {}
            existing => return Ok((name, existing)),
        }
    }
    let text = format!(
        "secret {} already exists and does not belong to this service",
        candidate_name(service, 0)
    );
    Err(HttpError::new(hyper::StatusCode::CONFLICT, text))
}

/// Stores a service's registry credentials, and returns the grant that refers to them.
pub(crate) async fn store(
    backend: &Backend,
    service: &str,
    auth_json: Vec<u8>,
) -> Result<Grant, HttpError> {
    let (name, existing) = find_secret(backend, service).await?;
    let secret_id = if let Some(existing) = existing {
        let version = v1::NewVersion {
            reference: existing.id.clone(),
            value: auth_json,
            ..Default::default()
        };
        // A redeploy usually sends the same credentials, which must not add a version.
        let request = v1::RotateSecretsRequest {
            versions: vec![version],
            only_changed: true,
            ..v1::RotateSecretsRequest::default()
        };
        rpc(calls::secrets(&backend.calls).rotate(request)).await?;
        existing.id
    } else {
        // The label is how `find_secret` recognizes the secret as this service's.
        let spec = v1::SecretSpec {
            name: name.clone(),
            labels: [(REGISTRY_AUTH_OF.to_owned(), service.to_owned())].into(),
            ..v1::SecretSpec::default()
        };
        let value = v1::NewValue { spec: Some(spec), value: auth_json, ..Default::default() };
        let request = v1::CreateSecretsRequest { values: vec![value], request_id: Vec::new() };
        let response = rpc(calls::secrets(&backend.calls).create(request)).await?;
        response.ids.into_iter().next().unwrap_or_default()
    };

    Grant::for_registry(&secret_id, &name)
        .map_err(|error| HttpError::bad_request(error.to_string()))
}

fn is_named(value: &v1::Secret, name: &str) -> bool {
    value.spec.as_ref().is_some_and(|spec| spec.name == name)
}

fn is_ours(value: &v1::Secret, service: &str) -> bool {
    let labels = value.spec.as_ref().map(|spec| &spec.labels);
    labels.and_then(|labels| labels.get(REGISTRY_AUTH_OF)).is_some_and(|owner| owner == service)
}

/// Removes a service's registry credentials after its create or update request has failed. Does
/// nothing if the secret was not created for this service.
pub(crate) async fn remove_unused(backend: &Backend, service: &str, registry: &Grant) {
    let reference = registry.object.to_string();
    let request = v1::InspectSecretRequest { reference: reference.clone() };
    let response = rpc(calls::secrets(&backend.calls).inspect(request)).await;
    if response.is_ok_and(|response| response.value.is_some_and(|value| is_ours(&value, service))) {
        // If removal fails, the secret simply stays in the list of secrets.
        let request = v1::RemoveSecretRequest { reference };
        rpc(calls::secrets(&backend.calls).remove(request)).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_name_truncates_long_service_names() {
        assert_eq!(candidate_name("web", 0), "web.registry-auth");
        let long = "x".repeat(63);
        assert_eq!(candidate_name(&long, 0), "x".repeat(50) + ".registry-auth");
        assert_eq!(candidate_name(&long, 3), "x".repeat(48) + ".registry-auth-3");
    }

    #[test]
    fn registry_auth_header_is_decoded_and_validated() {
        let headers = |text: &str| {
            let value = text.parse().unwrap();
            HeaderMap::from_iter([("x-registry-auth".parse().unwrap(), value)])
        };
        let auth_json = br#"{"username":"u","password":"p"}"#;
        let encoded = URL_SAFE.encode(auth_json);
        assert_eq!(from_headers(&headers(&encoded)).unwrap().unwrap(), auth_json);
        assert_eq!(
            from_headers(&headers(encoded.trim_end_matches('='))).unwrap().unwrap(),
            auth_json
        );
        assert_eq!(from_headers(&HeaderMap::new()), Ok(None));
        assert_eq!(from_headers(&headers(&URL_SAFE.encode("{}"))), Ok(None));
        for text in ["?", &URL_SAFE.encode("hunter2")] {
            let message = from_headers(&headers(text)).unwrap_err().message;
            assert_eq!(message, "invalid X-Registry-Auth header");
        }
    }
}
