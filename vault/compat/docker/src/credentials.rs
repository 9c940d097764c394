//! What Docker's clients send of a registry (`--with-registry-auth`): kept as a secret beside the service, so that nobody
//! reads it there, and another one is as good as a rotation.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use coffer_core::service::{Grant, REGISTRY_AUTH_OF};
use coffer_proto::v1;
use hyper::header::HeaderMap;
use serde_json::Value;

use crate::Backend;
use crate::calls::{self, ask};
use crate::refused::Refused;

/// Secrets that are tried, should others be called so already.
const NAMES: usize = 8;
/// As long as a secret's name may be.
const NAME_BYTES_MAX: usize = 64;

/// The words for a registry, as they were sent. Nothing if they are of nobody.
pub(crate) fn sent(headers: &HeaderMap) -> Result<Option<Vec<u8>>, Refused> {
    let wrong = || Refused::bad("invalid X-Registry-Auth header");
    let Some(header) = headers.get("X-Registry-Auth") else { return Ok(None) };
    // With or without its end, as Go's clients send it.
    let text = header.to_str().map_err(|_| wrong())?.trim_end_matches('=');
    let padded = format!("{text:=<width$}", width = text.len().div_ceil(4) * 4);
    let words = URL_SAFE.decode(padded).map_err(|_| wrong())?;
    let known: Value = serde_json::from_slice(&words).map_err(|_| wrong())?;
    let says = |name: &str| known[name].as_str().is_some_and(|text| !text.is_empty());
    let is_somebody = ["username", "auth", "identitytoken", "registrytoken"].into_iter().any(says);
    Ok(Some(words).filter(|_| is_somebody))
}

/// `web.registry-auth`. A long name of a service has no place in it whole, and two may begin alike.
fn name_for(service: &str, at: usize) -> String {
    let end = if at == 0 { ".registry-auth".to_owned() } else { format!(".registry-auth-{at}") };
    let fits = service.floor_char_boundary(NAME_BYTES_MAX.saturating_sub(end.len()));
    service.get(..fits).unwrap_or_default().to_owned() + &end
}

/// The first name that is nobody else's, and the secret if it is there.
async fn place_for(
    backend: &Backend,
    service: &str,
) -> Result<(String, Option<v1::Value>), Refused> {
    for name in (0..NAMES).map(|at| name_for(service, at)) {
        let inspect = v1::InspectValueRequest { reference: name.clone() };
        let known = ask(calls::secrets(&backend.calls).inspect(inspect)).await;
        let known = known.ok().and_then(|known| known.value);
        match known.filter(|known| is_named(known, &name)) {
            Some(known) if !is_ours(&known, service) => {}
            known => return Ok((name, known)),
        }
    }
    let text = format!("secret {} is there, and is not this service's", name_for(service, 0));
    Err(Refused::new(hyper::StatusCode::CONFLICT, text))
}

/// Keeps them for a service, and says how it names them.
pub(crate) async fn keep(
    backend: &Backend,
    service: &str,
    words: Vec<u8>,
) -> Result<Grant, Refused> {
    let (name, known) = place_for(backend, service).await?;
    let secret_id = if let Some(known) = known {
        let version = v1::NewVersion { reference: known.id.clone(), value: words, expected: 0 };
        let rotate = v1::RotateValuesRequest {
            versions: vec![version],
            only_changed: true,
            ..v1::RotateValuesRequest::default()
        };
        ask(calls::secrets(&backend.calls).rotate(rotate)).await?;
        known.id
    } else {
        let spec = v1::ValueSpec {
            name: name.clone(),
            labels: [(REGISTRY_AUTH_OF.to_owned(), service.to_owned())].into(),
            ..v1::ValueSpec::default()
        };
        let value = v1::NewValue { spec: Some(spec), value: words, version_limit: 0 };
        let create = v1::CreateValuesRequest { values: vec![value], request_id: Vec::new() };
        let made = ask(calls::secrets(&backend.calls).create(create)).await?;
        made.ids.into_iter().next().unwrap_or_default()
    };
    Grant::of_registry(&secret_id, &name).map_err(|error| Refused::bad(error.to_string()))
}

fn is_named(value: &v1::Value, name: &str) -> bool {
    value.spec.as_ref().is_some_and(|spec| spec.name == name)
}

fn is_ours(value: &v1::Value, service: &str) -> bool {
    let labels = value.spec.as_ref().map(|spec| &spec.labels);
    labels.and_then(|labels| labels.get(REGISTRY_AUTH_OF)).is_some_and(|of| of == service)
}

/// Removes them if their service never came to name them. What others made stays.
pub(crate) async fn forget(backend: &Backend, service: &str, registry: &Grant) {
    let reference = registry.object.to_string();
    let inspect = v1::InspectValueRequest { reference: reference.clone() };
    let known = ask(calls::secrets(&backend.calls).inspect(inspect)).await;
    if known.is_ok_and(|known| known.value.is_some_and(|value| is_ours(&value, service))) {
        // Where it cannot go, it stands in the list of secrets.
        let remove = v1::RemoveValueRequest { reference };
        ask(calls::secrets(&backend.calls).remove(remove)).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_called_by_its_service_however_long_that_is() {
        assert_eq!(name_for("web", 0), "web.registry-auth");
        let long = "x".repeat(63);
        assert_eq!(name_for(&long, 0), "x".repeat(50) + ".registry-auth");
        assert_eq!(name_for(&long, 3), "x".repeat(48) + ".registry-auth-3");
    }

    #[test]
    fn words_for_a_registry_are_taken_as_clients_send_them() {
        let headers = |text: &str| {
            let value = text.parse().unwrap();
            HeaderMap::from_iter([("x-registry-auth".parse().unwrap(), value)])
        };
        let words = br#"{"username":"u","password":"p"}"#;
        let encoded = URL_SAFE.encode(words);
        assert_eq!(sent(&headers(&encoded)).unwrap().unwrap(), words);
        assert_eq!(sent(&headers(encoded.trim_end_matches('='))).unwrap().unwrap(), words);
        assert_eq!(sent(&HeaderMap::new()), Ok(None));
        assert_eq!(sent(&headers(&URL_SAFE.encode("{}"))), Ok(None));
        for text in ["?", &URL_SAFE.encode("hunter2")] {
            let refused = sent(&headers(text)).unwrap_err().message;
            assert_eq!(refused, "invalid X-Registry-Auth header");
        }
    }
}
