//! KV version 2: routing, and the endpoints that read and change versions. Values pass through as
//! JSON text.

mod metadata;

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use coffer_proto::v1::kv_client::KvClient;
use coffer_proto::v1::{self, KvMark};
use serde::Serialize;
use serde_json::value::RawValue;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use crate::envelope::{self, Envelope};
use crate::failure::Failure;
use crate::params::Params;
use crate::request::{ApiRequest, Operation};
use crate::{route, times};

type Labels = BTreeMap<String, String>;

#[derive(Serialize)]
struct VersionState {
    created_time: String,
    deletion_time: String,
    destroyed: bool,
}

#[derive(Serialize)]
struct VersionMetadata {
    #[serde(flatten)]
    state: VersionState,
    custom_metadata: Option<Labels>,
    version: u32,
}

#[derive(Serialize)]
struct ReadResponse<'a> {
    data: Option<&'a RawValue>,
    metadata: VersionMetadata,
}

#[derive(Serialize)]
struct SubkeysResponse {
    subkeys: Option<Subkeys>,
    metadata: VersionMetadata,
}

/// The structure of an object, with `null` in place of each value.
#[derive(Serialize)]
struct Subkeys(BTreeMap<String, Option<Self>>);

/// Serves `MOUNT/ENDPOINT/KEY` of the KV version 2 API.
pub(crate) async fn serve(
    request: ApiRequest,
    mount: &str,
    endpoint: &str,
    key: &str,
) -> Result<Response, Failure> {
    let path = format!("{mount}/{key}");
    match (endpoint, request.operation) {
        ("data" | "subkeys", Operation::Read) => read(request, path, endpoint).await,
        ("data", Operation::Write | Operation::Patch) => write(request, path).await,
        // `DELETE data` marks the current version, and `POST delete` the versions in its body.
        ("data", Operation::Delete) | ("delete", Operation::Write) => {
            mark(request, path, KvMark::Delete).await
        }
        ("undelete", Operation::Write) => mark(request, path, KvMark::Undelete).await,
        ("destroy", Operation::Write) => mark(request, path, KvMark::Destroy).await,
        ("metadata", Operation::Read) => metadata::read(request, path).await,
        ("metadata", Operation::List) => metadata::list(request, route::without_slash(&path)).await,
        ("metadata", Operation::Write | Operation::Patch) => metadata::write(request, path).await,
        ("metadata", Operation::Delete) => {
            KvClient::new(request.channel).remove(v1::KvPath { path }).await?;
            Ok(envelope::no_content())
        }
        ("config", Operation::Read) => metadata::read_config(request, mount).await,
        ("config", Operation::Write) => metadata::write_config(request, mount).await,
        _ => Err(Failure::wrong_method()),
    }
}

/// Responds with a version's value, or with only its keys if `endpoint` is `subkeys`.
async fn read(mut request: ApiRequest, path: String, endpoint: &str) -> Result<Response, Failure> {
    let version = clamp(request.query.take_or_default("version")?);
    let call = v1::KvGetRequest { path, version };
    let v1::KvValue { version, data, labels, refresh_secs } =
        KvClient::new(request.channel).get(call).await?.into_inner();
    let text = Zeroizing::new(data);
    let (status, metadata) = describe(version, labels);
    let data = status.is_success().then(|| serde_json::from_slice(&text)).transpose();
    let data = data.map_err(|_| Status::internal("the stored value is not valid JSON"))?;
    if endpoint == "subkeys" {
        let depth = request.query.take("depth")?.filter(|depth| *depth > 0).unwrap_or(u32::MAX);
        let subkeys = data.and_then(|object| Subkeys::of(object, depth));
        return Ok(envelope::json(status, &Envelope::data(SubkeysResponse { subkeys, metadata })));
    }
    let lease = data.map_or(0, |_| refresh_secs);
    Ok(envelope::json(status, &Envelope::data(ReadResponse { data, metadata }).with_lease(lease)))
}

async fn write(request: ApiRequest, path: String) -> Result<Response, Failure> {
    let ApiRequest { channel, operation, mut body, .. } = request;
    let data = body.take_json("data").ok_or_else(|| Failure::invalid("no data provided"))?;
    let data = Box::<str>::from(data).into_string().into_bytes();
    // As in Vault, a `cas` of null means 0.
    let cas =
        body.take_or_default::<Params>("options")?.take("cas")?.map(Option::unwrap_or_default);
    let merge = operation == Operation::Patch;
    let call = v1::KvPutRequest { path, data, cas, merge, ..Default::default() };
    let value = match KvClient::new(channel).put(call).await {
        Ok(value) => value.into_inner(),
        Err(status) => return failed_write(status),
    };
    let (status, metadata) = describe(value.version, value.labels);
    Ok(envelope::json(status, &Envelope::data(metadata).with_warning(body.warning())))
}

async fn mark(mut request: ApiRequest, path: String, mark: KvMark) -> Result<Response, Failure> {
    let mut versions = Vec::new();
    if request.operation == Operation::Write {
        versions.extend(request.body.take_or_default::<Vec<_>>("versions")?.into_iter().map(clamp));
        // An empty list would select the current version.
        if versions.is_empty() {
            return Err(Failure::invalid("No version number provided"));
        }
    }
    let call = v1::KvMarkRequest { path, mark: mark.into(), versions };
    KvClient::new(request.channel).mark(call).await?;
    Ok(envelope::no_content())
}

/// Responds to a failed write. Go's client recognizes a patch of a missing secret by its empty
/// body.
fn failed_write(status: Status) -> Result<Response, Failure> {
    match status.code() {
        Code::NotFound => Ok(StatusCode::NOT_FOUND.into_response()),
        _ => Err(status.into()),
    }
}

fn clamp(number: i64) -> u32 {
    number.max(0).try_into().unwrap_or(u32::MAX)
}

/// Returns a version's metadata, with status 404 if the version is deleted or destroyed.
fn describe(version: Option<v1::KvVersion>, labels: Labels) -> (StatusCode, VersionMetadata) {
    let version = version.unwrap_or_default();
    let metadata = VersionMetadata {
        state: VersionState::of(&version),
        custom_metadata: Some(labels).filter(|labels| !labels.is_empty()),
        version: version.number,
    };
    (if version.is_readable { StatusCode::OK } else { StatusCode::NOT_FOUND }, metadata)
}

impl VersionState {
    fn of(version: &v1::KvVersion) -> Self {
        Self {
            created_time: times::timestamp(version.created_at),
            deletion_time: times::timestamp(version.deleted_at),
            destroyed: version.is_destroyed,
        }
    }
}

impl Subkeys {
    /// Returns `None` unless `json` is an object. The limit on a value's depth bounds the
    /// recursion.
    fn of(json: &RawValue, depth: u32) -> Option<Self> {
        let depth = depth.checked_sub(1).filter(|_| json.get().starts_with('{'))?;
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json.get()).ok()?;
        let subkeys_of = |value| Self::of(value, depth).filter(|inner| !inner.0.is_empty());
        Some(Self(fields.into_iter().map(|(name, value)| (name, subkeys_of(value))).collect()))
    }
}
