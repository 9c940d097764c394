//! `sys/capabilities-self`, which describes the caller's permissions in Vault's terms.

use std::collections::BTreeMap;

use axum::response::Response;
use coffer_proto::v1;
use coffer_proto::v1::access_client::AccessClient;
use coffer_proto::v1::kv_client::KvClient;
use tonic::{Code, Status};

use crate::failure::Failure;
use crate::request::{ApiRequest, Operation};
use crate::route::{self, Route};
use crate::{Channel, envelope};

/// The maximum number of paths in a request. Each takes up to four calls.
const PATHS_MAX: usize = 16;
const WRITE: &[&str] = &["create", "patch", "update"];

/// Coffer's verbs, each with the capabilities that it gives on an endpoint.
type Verbs = &'static [(&'static str, &'static [&'static str])];

pub(crate) async fn serve(mut request: ApiRequest) -> Result<Response, Failure> {
    request.require(Operation::Write)?;
    let mut paths: Vec<String> = request.body.take_or_default("paths")?;
    paths.extend(request.body.take_or_default::<Vec<_>>("path")?);
    if !(1..=PATHS_MAX).contains(&paths.len()) {
        return Err(Failure::invalid(format!("paths must be supplied: expected 1 to {PATHS_MAX}")));
    }
    let mut by_path = BTreeMap::new();
    for path in &paths {
        let list = capabilities(&request.channel, path.trim_start_matches('/')).await?;
        if paths.len() == 1 {
            by_path.insert("capabilities", list.clone());
        }
        by_path.insert(path, list);
    }
    Ok(envelope::mirrored_response(&by_path))
}

/// Returns what the caller may do at `path`, in Vault's terms, or only `deny`.
async fn capabilities(channel: &Channel, path: &str) -> Result<Vec<&'static str>, Status> {
    let route = Route::of(path);
    let mut allowed = Vec::new();

    // Ask about each of Coffer's verbs that applies. Most routes have none.
    let (kind, name, verbs) = permissions(route).unwrap_or_default();
    for (verb, verb_capabilities) in verbs {
        let verb = (*verb).to_owned();
        let kind = kind.to_owned();
        let name = name.clone();
        // An empty identity stands for the caller.
        let call = v1::CanIRequest { verb, kind, name, identity: String::new() };
        let reply = AccessClient::new(channel.clone()).can_i(call).await;
        if reply.map(|reply| reply.get_ref().allowed).or_else(false_if_refused)? {
            allowed.extend(*verb_capabilities);
        }
    }

    // Find out whether the caller may list a folder by trying it.
    if let Route::Kv { mount, endpoint: "metadata", key } = route {
        let folder = route::without_slash(&format!("{mount}/{key}")).to_owned();
        let call = v1::KvListRequest { folder, after: String::new(), limit: 1 };
        let reply = KvClient::new(channel.clone()).list(call).await;
        if reply.map(|_| true).or_else(false_if_refused)? {
            allowed.push("list");
        }
    }

    // The endpoints for the caller's own token need no permission. Otherwise, Vault reports an
    // empty list as `deny`.
    match path.rsplit_once('/').unwrap_or_default() {
        ("auth/token", "lookup-self") => allowed.push("read"),
        ("auth/token", "create" | "renew-self" | "revoke-self") => allowed.push("update"),
        _ if allowed.is_empty() => allowed.push("deny"),
        _ => allowed.sort_unstable(),
    }
    Ok(allowed)
}

/// Returns the kind and name of the object that a route acts on, and the verbs that apply.
fn permissions(route: Route<'_>) -> Option<(&'static str, String, Verbs)> {
    if let Route::Sign(role) | Route::Issue(role) = route {
        return Some(("cert", role.to_owned(), &[("use", &["update"])]));
    }
    let Route::Kv { mount, endpoint, key } = route else { return None };
    let verbs: Verbs = match endpoint {
        "data" => &[("read", &["read"]), ("write", WRITE), ("remove", &["delete"])],
        "metadata" => &[("see", &["read"]), ("write", WRITE), ("remove", &["delete"])],
        "subkeys" => &[("read", &["read"])],
        "config" => &[("see", &["read"]), ("write", &["update"])],
        _ => &[("remove", &["update"])],
    };
    let subtree = if key.is_empty() || key.ends_with('/') { "*" } else { "" };
    let name = match mount {
        "coffer" if key.contains('/') => return None,
        "coffer" => format!("{key}{subtree}"),
        _ => format!("{mount}/{key}{subtree}"),
    };
    Some(("secret", name, verbs))
}

fn false_if_refused(status: Status) -> Result<bool, Status> {
    match status.code() {
        Code::PermissionDenied | Code::InvalidArgument => Ok(false),
        _ => Err(status),
    }
}
