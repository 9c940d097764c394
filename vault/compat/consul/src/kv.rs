//! Serves `/v1/kv`.

use axum::http::{Method, StatusCode};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_proto::v1;
use coffer_proto::v1::consul_kv_client::ConsulKvClient;
use serde::Serialize;

use crate::failure::Failure;
use crate::request::ApiRequest;
use crate::response;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    lock_index: u64,
    key: String,
    flags: u64,
    /// In base64, or null if the value is empty.
    value: Option<String>,
    create_index: u64,
    modify_index: u64,
}

impl From<v1::ConsulEntry> for Entry {
    fn from(entry: v1::ConsulEntry) -> Self {
        let v1::ConsulEntry { key, value, flags, create_index, modify_index } = entry;
        let value = (!value.is_empty()).then(|| STANDARD.encode(value));
        Self { lock_index: 0, key, flags, value, create_index, modify_index }
    }
}

pub(crate) async fn serve(request: ApiRequest, key: &str) -> Result<Response, Failure> {
    let is_prefix = request.has("recurse") && request.method != Method::PUT;
    let key = key.to_owned();
    let reply = match request.method {
        Method::GET if request.has("keys") => return list(request, key).await,
        _ if key.is_empty() && !is_prefix => return Err(Failure::invalid("Missing key name")),
        Method::GET => return get(request, key, is_prefix).await,
        Method::PUT => {
            let flags = request.number("flags")?.unwrap_or(0);
            let cas = request.number("cas")?;
            let message = v1::ConsulPutRequest { key, value: request.body.into(), flags, cas };
            ConsulKvClient::new(request.channel).put(message).await?
        }
        Method::DELETE => {
            let message = v1::ConsulDeleteRequest { key, is_prefix, cas: request.number("cas")? };
            ConsulKvClient::new(request.channel).delete(message).await?
        }
        _ => return Err(request.wrong_method()),
    };
    Ok(response::json(&reply.get_ref().succeeded))
}

async fn get(request: ApiRequest, key: String, is_prefix: bool) -> Result<Response, Failure> {
    let is_raw = request.has("raw") && !is_prefix;
    let blocking = request.blocking()?;
    let call = request.read_call(v1::ConsulGetRequest { key, is_prefix, blocking });
    let v1::ConsulGetResponse { mut entries, index } =
        ConsulKvClient::new(request.channel).get(call).await?.into_inner();
    let body = match entries.pop_if(|_| is_raw) {
        Some(entry) => response::text(StatusCode::OK, entry.value),
        None if entries.is_empty() => not_found(),
        None => response::json(&entries.into_iter().map(Entry::from).collect::<Vec<_>>()),
    };
    Ok(response::with_index_headers(index, body))
}

async fn list(request: ApiRequest, prefix: String) -> Result<Response, Failure> {
    // Consul also accepts its original misspelling.
    let separator = request.param("separator").or_else(|| request.param("seperator"));
    let separator = separator.unwrap_or_default().to_owned();
    let blocking = request.blocking()?;
    let is_root = prefix.is_empty();
    let call = request.read_call(v1::ConsulListRequest { prefix, separator, blocking });
    let v1::ConsulListResponse { keys, index } =
        ConsulKvClient::new(request.channel).list(call).await?.into_inner();
    let body = if keys.is_empty() && !is_root { not_found() } else { response::json(&keys) };
    Ok(response::with_index_headers(index, body))
}

fn not_found() -> Response {
    response::text(StatusCode::NOT_FOUND, "")
}
