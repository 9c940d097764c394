//! `sys/mounts`, and the preflight request by which clients learn the type of a mount.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use axum::http::StatusCode;
use axum::response::Response;
use coffer_proto::v1;
use coffer_proto::v1::mounts_client::MountsClient;
use serde::Serialize;
use tonic::{Code, Status};

use crate::envelope::{self, Envelope};
use crate::failure::Failure;
use crate::params::Params;
use crate::request::{ApiRequest, Operation};
use crate::route::{self, Route};
use crate::{Channel, times, unsupported};

#[derive(Serialize)]
pub(crate) struct Mount {
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
    #[serde(rename = "type")]
    engine: &'static str,
    options: Option<Options>,
    description: String,
    accessor: String,
    uuid: String,
    local: bool,
    seal_wrap: bool,
    external_entropy_access: bool,
    config: Config,
}

#[derive(Serialize)]
struct Options {
    version: &'static str,
}

#[derive(Default, Serialize)]
struct Config {
    default_lease_ttl: u32,
    max_lease_ttl: u32,
    force_no_cache: bool,
}

#[derive(Serialize)]
struct Tuning {
    #[serde(flatten)]
    config: Config,
    description: String,
    options: Option<Options>,
}

pub(crate) async fn inspect(channel: Channel, name: &str) -> Result<v1::KvMount, Status> {
    let call = v1::MountRequest { name: name.to_owned() };
    Ok(MountsClient::new(channel).inspect(call).await?.into_inner())
}

/// Returns the mounts that the caller may see, by path.
pub(crate) async fn list(request: ApiRequest) -> Result<BTreeMap<String, Mount>, Failure> {
    request.require(Operation::Read)?;
    let response =
        MountsClient::new(request.channel).list(v1::ListMountsRequest {}).await?.into_inner();
    let mounts = response.mounts.into_iter();
    Ok(mounts.map(|mount| (format!("{}/", mount.name), Mount::kv(mount))).collect())
}

/// Serves `sys/internal/ui/mounts`.
pub(crate) async fn overview(request: ApiRequest) -> Result<Response, Failure> {
    let kinds = BTreeMap::from([("auth", BTreeMap::new()), ("secret", list(request).await?)]);
    Ok(Envelope::data(kinds).ok())
}

/// Serves `sys/internal/ui/mounts/PATH`.
pub(crate) async fn preflight(request: ApiRequest, path: &str) -> Result<Response, Failure> {
    request.require(Operation::Read)?;
    let (name, _) = route::split(path);
    // If the agent took `pki_int/issue/web` for a KV path, it would write a secret there.
    let is_pki = matches!(Route::of(path), Route::Sign(_) | Route::Issue(_) | Route::Authority(_));
    let mount = match inspect(request.channel, name).await {
        Ok(mount) if mount.exists || !is_pki => Mount::kv(mount),
        Ok(_) => Mount::new("pki", name),
        Err(status) if status.code() == Code::InvalidArgument && name == "pki" => {
            Mount::new("pki", name)
        }
        Err(status) if status.code() == Code::PermissionDenied => {
            let message = format!(
                "preflight capability check returned 403, please ensure client's policies grant access to path \"{path}/\""
            );
            return Err(Failure::new(StatusCode::FORBIDDEN, message));
        }
        Err(status) => return Err(status.into()),
    };
    Ok(Envelope::data(Mount { path: Some(format!("{name}/")), ..mount }).ok())
}

/// Serves `sys/mounts/PATH`.
pub(crate) async fn serve(request: ApiRequest, path: &str) -> Result<Response, Failure> {
    let ApiRequest { channel, operation, mut body, .. } = request;
    let (name, rest) = route::split(path);
    match (rest, operation) {
        ("", Operation::Read) => Ok(envelope::mirrored_response(&find_mount(channel, name).await?)),
        ("tune", Operation::Read) => {
            let Mount { config, description, options, .. } = find_mount(channel, name).await?;
            Ok(envelope::mirrored_response(&Tuning { config, description, options }))
        }
        ("", Operation::Delete) => {
            MountsClient::new(channel).remove(v1::MountRequest { name: name.to_owned() }).await?;
            Ok(envelope::no_content())
        }
        ("" | "tune", Operation::Write) => {
            let is_new = rest.is_empty();
            if !is_new {
                // Only an existing KV mount can be tuned. `find_mount` also reports the CA.
                let mount = find_mount(channel.clone(), name).await?;
                if let Some(refusal) = unsupported::engine_error(mount.engine) {
                    return Err(refusal);
                }
            }

            let change = parse_change(name, &mut body, is_new)?;
            MountsClient::new(channel).configure(change).await?;
            Ok(envelope::no_content())
        }
        ("" | "tune", _) => Err(Failure::wrong_method()),
        _ => {
            let hint = "mount only the first segment, and use folders below it";
            Err(Failure::unsupported("mount paths that contain a slash", hint))
        }
    }
}

impl Mount {
    fn new(engine: &'static str, name: &str) -> Self {
        // Clients require these IDs but never send them back, so they are derived from the name.
        let hash = |part: u8| BuildHasherDefault::<DefaultHasher>::new().hash_one((part, name));
        Self {
            path: None,
            engine,
            options: None,
            description: String::new(),
            accessor: format!("{engine}_{:08x}", hash(0) >> 32),
            uuid: envelope::uuid(hash(0), hash(1)),
            local: false,
            seal_wrap: false,
            external_entropy_access: false,
            config: Config::default(),
        }
    }

    fn kv(mount: v1::KvMount) -> Self {
        Self {
            options: Some(Options { version: "2" }),
            description: mount.description,
            config: Config { default_lease_ttl: mount.refresh_secs, ..Config::default() },
            ..Self::new("kv", &mount.name)
        }
    }
}

/// Looks up a mount. The CA has no record, but is reported under the usual names such as `pki_int`,
/// because Terraform reissues a certificate whose mount it cannot find.
async fn find_mount(channel: Channel, name: &str) -> Result<Mount, Failure> {
    let is_pki = name.split(['_', '-']).any(|word| word == "pki");
    let is_refusal = |code| matches!(code, Code::InvalidArgument | Code::PermissionDenied);
    match inspect(channel, name).await {
        Ok(mount) if mount.exists => Ok(Mount::kv(mount)),
        Err(status) if !is_pki || !is_refusal(status.code()) => Err(status.into()),
        _ if is_pki => Ok(Mount::new("pki", name)),
        // Terraform looks for these words.
        _ => Err(Failure::invalid(format!("No secret engine mount at {name}/"))),
    }
}

/// Parses a request to create a mount if `is_new` is set, and otherwise a request to tune one.
fn parse_change(
    name: &str,
    body: &mut Params,
    is_new: bool,
) -> Result<v1::ConfigureMountRequest, Failure> {
    // A request to tune does not name the engine, so the caller has checked it.
    let engine: String = if is_new { body.take_or_default("type")? } else { "kv-v2".to_owned() };
    let mut options: Params = body.take_or_default("options")?;
    require_kv_v2(&engine, &options.take_or_default::<String>("version")?)?;

    // Terraform would report drift forever if a setting were accepted but not stored.
    if options.warning().is_some() {
        return Err(Failure::unsupported("mount options other than \"version\"", "remove them"));
    }
    body.refuse(&["local", "seal_wrap", "external_entropy_access"], "leave it unset")?;
    let description = body.take("description")?;

    // A new mount's settings are in "config", whereas tuning sends them at the top level.
    let config = if is_new { &mut body.take_or_default("config")? } else { body };
    config.refuse(
        &[
            "listing_visibility",
            "audit_non_hmac_request_keys",
            "audit_non_hmac_response_keys",
            "passthrough_request_headers",
            "allowed_response_headers",
        ],
        "leave it unset",
    )?;
    config.refuse(&["max_lease_ttl"], "secrets have no leases, so leave it unset")?;

    // The default lease duration serves as the mount's refresh interval. Go's client sends an empty
    // string for a setting that it does not change.
    let refresh = config.take::<String>("default_lease_ttl")?.filter(|text| !text.is_empty());
    Ok(v1::ConfigureMountRequest {
        name: name.to_owned(),
        create: is_new,
        description,
        settings: None,
        refresh_secs: refresh.as_deref().map(parse_refresh).transpose()?,
    })
}

fn parse_refresh(text: &str) -> Result<u32, Failure> {
    let secs = if text == "system" { Some(0) } else { times::parse_secs(text) };
    secs.and_then(|secs| secs.try_into().ok()).ok_or_else(|| {
        Failure::invalid("invalid default_lease_ttl: expected a duration such as 30s")
    })
}

fn require_kv_v2(engine: &str, version: &str) -> Result<(), Failure> {
    let hint = "use the type kv-v2";
    match (engine, version) {
        ("kv", "2") | ("kv-v2", "" | "2") => Ok(()),
        ("kv" | "kv-v1" | "kv-v2" | "generic", _) => {
            Err(Failure::unsupported("KV version 1", hint))
        }
        _ => Err(unsupported::engine_error(engine)
            .unwrap_or_else(|| Failure::unsupported("this type of secrets engine", hint))),
    }
}
