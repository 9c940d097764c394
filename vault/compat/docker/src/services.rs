//! The `/services` endpoints.

use std::future::ready;
use std::sync::Arc;

use coffer_core::service::{Keyword, random_service_name};
use coffer_proto::v1;
use coffer_service_spec::Service;
use coffer_service_spec::docker::{self, ParsedSpec};
use coffer_service_spec::message::{self, MessageError};
use coffer_service_spec::request_json::JsonObject;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use hyper::StatusCode;
use serde_json::{Value, json};

use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{self, HttpResult, created, empty_response, ok};
use crate::{Backend, credentials};

const PAGE: u32 = 1_000;
const FILTERS: &[&str] = &["id", "name", "label", "mode", "runtime"];

/// Streams all services, holding one page in memory at a time. The first page is fetched eagerly,
/// so that an error can still set the response status.
pub(crate) async fn stream_all(
    backend: &Backend,
) -> Result<BoxStream<'static, Result<Service, HttpError>>, HttpError> {
    let first = fetch_page(backend, String::new()).await?;
    let backend = backend.clone();
    let next = Some(first.next).filter(|next| !next.is_empty());
    let rest = stream::try_unfold(next, move |next| {
        let backend = backend.clone();
        async move {
            let Some(after) = next else { return Ok::<_, HttpError>(None) };
            let page = fetch_page(&backend, after).await?;
            let next = Some(page.next).filter(|next| !next.is_empty());
            Ok(Some((stream::iter(page.services).map(decode_service), next)))
        }
    });
    Ok(stream::iter(first.services).map(decode_service).chain(rest.try_flatten()).boxed())
}

async fn fetch_page(
    backend: &Backend,
    after: String,
) -> Result<v1::ListServicesResponse, HttpError> {
    let request = v1::ListServicesRequest { limit: PAGE, after };
    rpc(calls::services(&backend.calls).list_services(request)).await
}

/// Decodes a service message. The manager runs in this process, so the message never comes from a
/// different version of Coffer.
fn decode_service(service: v1::Service) -> Result<Service, HttpError> {
    service.try_into().map_err(|error: MessageError| HttpError::bad_request(error.to_string()))
}

pub(crate) async fn find(backend: &Backend, reference: &str) -> Result<Service, HttpError> {
    let request = v1::InspectServiceRequest { reference: reference.to_owned() };
    let response = rpc(calls::services(&backend.calls).inspect_service(request)).await;
    decode_service(response.map_err(HttpError::without_rpc_prefix)?.service.unwrap_or_default())
}

pub(crate) async fn list(backend: &Backend, query: &Query) -> HttpResult {
    let filters = query.parse_filters(FILTERS)?;
    query.require_one_of("mode", &["replicated", "global", "replicated-job", "global-job"])?;
    let is_match = move |service: &Service| {
        let spec = &service.spec;
        filters.matches("id", |id| service.id.starts_with(id))
            && filters.matches("name", |name| spec.name.as_str().starts_with(name))
            && filters.matches("mode", |mode| mode == spec.mode.word())
            && filters.matches("runtime", |runtime| runtime == "container")
            && filters.matches_labels("label", spec.labels.as_map())
    };
    let with_tasks = query.flag("status");
    let services = stream_all(backend).await?.try_filter(move |service| ready(is_match(service)));
    response::list(
        services
            .map_ok(move |service| docker::service(&service, with_tasks).to_string().into_bytes()),
    )
}

pub(crate) async fn inspect(backend: &Backend, reference: &str) -> HttpResult {
    ok(&docker::service(&find(backend, reference).await?, false))
}

fn warnings_json(warnings: Vec<String>) -> Value {
    if warnings.is_empty() { Value::Null } else { warnings.into() }
}

/// Creates a service. `registry_auth` holds the registry credentials for its image.
pub(crate) async fn create(
    backend: &Backend,
    body: &Value,
    registry_auth: Option<Vec<u8>>,
) -> HttpResult {
    let mut named_body = body.clone();
    if JsonObject::from_value(body)?.text("Name")?.is_empty() {
        // The credentials are stored under the service's name.
        if registry_auth.is_some() {
            let message = "a service with registry credentials needs a name";
            return Err(HttpError::bad_request(message));
        }
        named_body["Name"] = random_service_name((backend.random)()).into();
    }

    let fields = JsonObject::from_value(&named_body)?;
    let ParsedSpec { mut spec, warnings } = docker::read(fields, None)?;
    let name = spec.name.clone();

    // Credentials that this request stores are removed again if it fails.
    let mut new_grant = None;
    if let Some(registry_auth) = registry_auth {
        // If the service already exists, this request will fail, so it must not replace that
        // service's credentials.
        let is_name_taken = find(backend, name.as_str())
            .await
            .is_ok_and(|existing| existing.spec.name.as_str().eq_ignore_ascii_case(name.as_str()));
        if !is_name_taken {
            new_grant = Some(credentials::store(backend, name.as_str(), registry_auth).await?);
            Arc::make_mut(&mut spec.task).set_registry(new_grant.clone());
        }
    }

    let spec = Some(message::encode_spec(&spec));
    let request = v1::CreateServiceRequest { spec, request_id: Vec::new() };
    let result = Box::pin(rpc(calls::services(&backend.calls).create_service(request))).await;
    if let (Err(_), Some(grant)) = (&result, new_grant) {
        credentials::remove_unused(backend, name.as_str(), &grant).await;
    }

    let response = result?;
    created(&json!({ "ID": response.id, "Warnings": warnings_json(warnings) }))
}

/// Updates a service, or rolls it back if the query says so. `registry_auth` holds new registry
/// credentials for its image.
pub(crate) async fn update(
    backend: &Backend,
    reference: &str,
    query: &Query,
    body: &Value,
    registry_auth: Option<Vec<u8>>,
) -> HttpResult {
    let expected = query.version("service")?;
    let is_rollback = parse_is_rollback(query)?;

    let existing = find(backend, reference).await?;
    if is_rollback {
        let request = v1::RollbackServiceRequest { reference: existing.id, expected };
        rpc(calls::services(&backend.calls).rollback(request)).await?;
        return ok(&json!({ "Warnings": null }));
    }

    let fields = JsonObject::from_value(body)?;
    let ParsedSpec { mut spec, warnings } = docker::read(fields, Some(&existing.spec))?;
    let name = spec.name.clone();

    // If the service had no credentials before, the new ones are removed again on failure.
    let mut new_grant = None;
    // An update that is going to be rejected must not change the credentials. That is the case
    // if it renames the service, or is based on an outdated version.
    if let Some(registry_auth) = registry_auth
        && name == existing.spec.name
        && expected == existing.version_index
    {
        let grant = credentials::store(backend, name.as_str(), registry_auth).await?;
        if existing.spec.task.registry().is_none() {
            new_grant = Some(grant.clone());
        }
        Arc::make_mut(&mut spec.task).set_registry(Some(grant));
    }

    let spec = Some(message::encode_spec(&spec));
    let request = v1::UpdateServiceRequest { reference: existing.id, spec, expected };
    let result = Box::pin(rpc(calls::services(&backend.calls).update_service(request))).await;
    if let (Err(_), Some(grant)) = (&result, new_grant) {
        credentials::remove_unused(backend, name.as_str(), &grant).await;
    }

    result?;
    ok(&json!({ "Warnings": warnings_json(warnings) }))
}

/// Returns whether an update's query asks for a rollback, and rejects unsupported options.
fn parse_is_rollback(query: &Query) -> Result<bool, HttpError> {
    match query.text("rollback") {
        "previous" => Ok(true),
        "" | "none" if ["", "spec"].contains(&query.text("registryAuthFrom")) => Ok(false),
        "" | "none" => Err(HttpError::unsupported("a registryAuthFrom other than spec")),
        other => Err(HttpError::bad_request(format!("unrecognized rollback option {other}"))),
    }
}

pub(crate) async fn remove(backend: &Backend, reference: &str) -> HttpResult {
    let reference = find(backend, reference).await?.id;
    rpc(calls::services(&backend.calls).remove(v1::RemoveServiceRequest { reference })).await?;
    empty_response(StatusCode::OK)
}
