//! The `/secrets` and `/configs` endpoints.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_core::name::NameError;
use coffer_proto::{ErrorReason, v1};
use coffer_service_spec::objects;
use coffer_service_spec::request_json::JsonObject;
use futures_util::{StreamExt as _, future, stream};
use hyper::StatusCode;
use serde_json::{Value, json};

use crate::Backend;
use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{self, HttpResult, created, empty_response};

/// The page size, large enough to list thousands of objects in a few calls.
const PAGE: u32 = 1_000;
/// The first API version that supports templated values.
const TEMPLATES_SINCE: u32 = 37;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Secret,
    Config,
}

impl Class {
    fn name(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}

/// Calls the secrets or the configs service, which have identical methods.
macro_rules! ask {
    ($backend:expr, $class:expr, $call:ident, $request:expr) => {
        match $class {
            Class::Secret => rpc(calls::secrets(&$backend.calls).$call($request)).await,
            Class::Config => rpc(calls::configs(&$backend.calls).$call($request)).await,
        }
    };
}

/// Fetches a page of matching objects whose names sort after `after`. Returns their JSON and the
/// next cursor, which is `None` on the last page.
async fn fetch_page(
    backend: &Backend,
    class: Class,
    filters: &[v1::Filter],
    after: String,
) -> Result<(Vec<u8>, Option<String>), HttpError> {
    let request = v1::ListSecretsRequest {
        limit: PAGE,
        after,
        filters: filters.to_vec(),
        plain_only: true,
        ..Default::default()
    };
    let page = ask!(backend, class, list, request)?;
    let next = Some(page.next).filter(|next| !next.is_empty());
    let mut text = Vec::new();
    for value in &page.values {
        if !text.is_empty() {
            text.push(b',');
        }
        write(&mut text, class, value);
    }
    Ok((text, next))
}

pub(crate) async fn list(backend: &Backend, class: Class, query: &Query) -> HttpResult {
    let filters = query.filters()?.into_iter();
    let filters: Vec<_> = filters.map(|(key, value)| v1::Filter { key, value }).collect();
    // Docker validates filters before calling a manager, so that error has no gRPC prefix.
    let first = fetch_page(backend, class, &filters, String::new()).await;
    let (first, next) = first.map_err(|error| match error.reason {
        Some(ErrorReason::UnknownFilter) => error.without_rpc_prefix(),
        _ => error,
    })?;
    let backend = backend.clone();
    let rest = stream::try_unfold(next, move |next| {
        let backend = backend.clone();
        let filters = filters.clone();
        async move {
            let Some(after) = next else { return Ok(None) };
            fetch_page(&backend, class, &filters, after).await.map(Some)
        }
    });
    response::list(stream::once(future::ready(Ok(first))).chain(rest))
}

async fn find(backend: &Backend, class: Class, reference: &str) -> Result<v1::Secret, HttpError> {
    let request = v1::InspectSecretRequest { reference: reference.to_owned() };
    let response = ask!(backend, class, inspect, request).map_err(HttpError::without_rpc_prefix)?;
    Ok(response.value.unwrap_or_default())
}

pub(crate) async fn inspect(backend: &Backend, class: Class, reference: &str) -> HttpResult {
    let mut text = Vec::new();
    write(&mut text, class, &find(backend, class, reference).await?);
    text.push(b'\n');
    Ok(response::build_response(StatusCode::OK, "application/json", response::full_body(text)))
}

fn write(text: &mut Vec<u8>, class: Class, value: &v1::Secret) {
    // Writing to memory cannot fail.
    serde_json::to_writer(text, &objects::value(value, class == Class::Config)).ok();
}

/// Parses the spec and value of a new secret or config. `version` is the minor API version.
fn parse_spec(
    class: Class,
    fields: JsonObject<'_>,
    version: u32,
) -> Result<(v1::SecretSpec, Vec<u8>), HttpError> {
    fields.reject_unknown_fields(&["Name", "Labels", "Data", "Driver", "Templating"])?;
    let templating = fields.object("Templating")?;
    if fields.has("Templating") && version < TEMPLATES_SINCE {
        return Err(HttpError::bad_request(format!(
            "{} templating is not supported on the specified API version: 1.{version}",
            class.name()
        )));
    }
    templating.reject_unknown_fields(&["Name"])?;

    // Some clients send an empty object when there is no driver.
    let driver = fields.object("Driver")?;
    if !driver.text("Name")?.is_empty() {
        return Err(HttpError::bad_request(
            "Driver is not supported: send the value in Data, and change it with \
             'coffer secret rotate'",
        ));
    }
    driver.reject_unknown_fields(&["Name"])?;

    let spec = v1::SecretSpec {
        name: fields.text("Name")?,
        labels: fields.labels("Labels")?,
        template_driver: templating.text("Name")?,
    };
    let data = STANDARD.decode(fields.text("Data")?);
    // Discard the decoder's error, which would quote a byte of the value.
    Ok((spec, data.map_err(|_| HttpError::bad_request("invalid JSON: Data must be base64"))?))
}

pub(crate) async fn create(
    backend: &Backend,
    class: Class,
    body: &Value,
    version: u32,
) -> HttpResult {
    let (spec, value) = parse_spec(class, JsonObject::from_value(body)?, version)?;
    if spec.name.contains('/') {
        return Err(tonic::Status::invalid_argument(NameError::NotASecretName.to_string()).into());
    }
    let values = vec![v1::NewValue {
        spec: Some(spec),
        value,
        version_limit: 0,
        is_object: false,
        expiry: None,
    }];
    let request = v1::CreateSecretsRequest { values, request_id: Vec::new() };
    let response = ask!(backend, class, create, request)?;
    created(&json!({ "ID": response.ids.first() }))
}

/// Updates an object's labels. The manager verifies that nothing else has changed.
pub(crate) async fn update(
    backend: &Backend,
    class: Class,
    reference: &str,
    query: &Query,
    body: &Value,
) -> HttpResult {
    let expected = query.version(class.name())?;
    let (spec, same_value) = parse_spec(class, JsonObject::from_value(body)?, u32::MAX)?;
    let existing = find(backend, class, reference).await?;

    // A client may either omit the template driver or echo the current one.
    if !spec.template_driver.is_empty() && spec.template_driver != existing.spec().template_driver {
        return Err(HttpError::bad_request(
            "only updates to Labels are allowed, not to Templating",
        ));
    }

    let request = v1::UpdateSecretRequest {
        reference: existing.id,
        expected,
        labels: Some(v1::Labels { labels: spec.labels }),
        version_limit: 0,
        same: Some(v1::SameValue { name: spec.name, value: same_value }),
        expiry: None,
    };
    ask!(backend, class, update, request)?;
    empty_response(StatusCode::OK)
}

pub(crate) async fn remove(backend: &Backend, class: Class, reference: &str) -> HttpResult {
    let reference = find(backend, class, reference).await?.id;
    ask!(backend, class, remove, v1::RemoveSecretRequest { reference })?;
    empty_response(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_json_matches_docker_and_omits_the_value() {
        let spec = v1::SecretSpec {
            name: "my.sec_1".to_owned(),
            labels: [("a", "b"), ("c", "\"")].map(|(a, b)| (a.to_owned(), b.to_owned())).into(),
            template_driver: "golang".to_owned(),
        };
        let value = v1::Secret {
            id: "6hjk9oafr86gaf6gk1okad813".to_owned(),
            version_index: 11,
            created_at: 1_000_000_000,
            updated_at: 1_500_000_000,
            spec: Some(spec),
            data: b"never".to_vec(),
            ..v1::Secret::default()
        };
        let text = |class| {
            let mut text = Vec::new();
            write(&mut text, class, &value);
            String::from_utf8(text).unwrap()
        };
        let config = text(Class::Config);
        assert!(config.contains(r#""Data":"bmV2ZXI=","Templating""#), "{config}");
        assert_eq!(
            text(Class::Secret),
            r#"{"ID":"6hjk9oafr86gaf6gk1okad813","Version":{"Index":11},"CreatedAt":"1970-01-01T00:00:01Z","UpdatedAt":"1970-01-01T00:00:01.5Z","Spec":{"Name":"my.sec_1","Labels":{"a":"b","c":"\""},"Templating":{"Name":"golang"}}}"#
        );
    }

    #[test]
    fn invalid_base64_is_not_quoted_in_the_error() {
        let body = json!({ "Name": "x", "Data": "hunter2!" });
        let error =
            parse_spec(Class::Secret, JsonObject::from_value(&body).unwrap(), 51).unwrap_err();
        assert!(!error.message.contains("hunter2"), "{}", error.message);
    }

    #[test]
    fn secret_driver_is_refused_by_name() {
        for (driver, expected) in [
            (json!({ "Name": "vault" }), Some("Driver is not supported: send the value in Data")),
            (json!({ "Name": "vault", "Options": { "a": "b" } }), Some("Driver is not supported")),
            (json!({ "Options": { "a": "b" } }), Some("Options")),
            (json!({ "Name": "" }), None),
            (Value::Null, None),
        ] {
            let body = json!({ "Name": "x", "Data": "eA==", "Driver": driver });
            let result = parse_spec(Class::Secret, JsonObject::from_value(&body).unwrap(), 51);
            match expected {
                Some(text) => assert!(result.unwrap_err().message.contains(text), "{driver}"),
                None => assert!(result.is_ok(), "{driver}"),
            }
        }
    }

    #[test]
    fn old_api_versions_reject_templates() {
        let body = json!({ "Name": "x", "Templating": { "Name": "golang" } });
        let error =
            parse_spec(Class::Secret, JsonObject::from_value(&body).unwrap(), 36).unwrap_err();
        assert_eq!(
            error.message,
            "secret templating is not supported on the specified API version: 1.36"
        );
    }
}
