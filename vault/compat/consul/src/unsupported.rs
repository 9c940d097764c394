//! Rejects unsupported Consul features with an error that names the feature.

use axum::http::{HeaderMap, StatusCode};

use crate::DATACENTER;
use crate::failure::Failure;
use crate::request::ApiRequest;

const LOCK_HINT: &str = "use ?cas= for atomic updates, and another system to elect a leader";
/// Parameters that select or filter. If they were ignored, clients would get the wrong results.
const SELECTORS: [&str; 10] = [
    "filter",
    "node-meta",
    "ns",
    "partition",
    "peer",
    "sameness-group",
    "connect",
    "ingress",
    "merge-central-config",
    "hash",
];

/// Rejects unimplemented endpoints. `path` is relative to `/v1/`.
pub(crate) fn refuse_path(path: &str) -> Result<(), Failure> {
    let mut parts = path.split('/');
    let api = parts.next().unwrap_or_default();
    let endpoint = parts.next().unwrap_or_default();

    let (feature, hint) = match (api, endpoint) {
        ("session", _) => ("sessions and locks", LOCK_HINT),
        ("txn", _) => ("transactions (txn)", "write one key at a time, with ?cas="),
        ("acl", _) | ("agent", "token") => ("Consul's ACL API", "use 'coffer access'"),
        ("connect" | "config" | "discovery-chain", _)
        | ("agent" | "catalog" | "health", "connect" | "ingress" | "gateway-services") => {
            ("Connect", "use 'coffer cert' for TLS between services")
        }
        ("query", _) => ("prepared queries", "use /v1/health/service/NAME"),
        ("event", _) => ("events", "watch a key instead"),
        ("snapshot", _) => ("Consul's snapshots", "use Coffer's own backups"),
        ("operator", _) => ("the operator API", "use 'coffer node' and 'coffer status'"),
        ("coordinate", _) | ("agent", "members" | "join" | "leave" | "force-leave") => {
            ("gossip", "use 'coffer node'")
        }
        ("namespace" | "namespaces" | "partition" | "partitions" | "peering" | "peerings", _) => {
            ("namespaces, partitions and peering", "give each team its own prefix")
        }
        ("catalog", "register" | "deregister") => {
            ("writes to the catalog", "use /v1/agent/service/register")
        }
        _ => return Ok(()),
    };
    Err(Failure::unsupported(feature, hint))
}

/// Refuses the parameters and headers that are unsafe to ignore.
pub(crate) fn refuse_options(request: &ApiRequest, headers: &HeaderMap) -> Result<(), Failure> {
    if let Some(name) = ["acquire", "release"].into_iter().find(|name| request.has(name)) {
        return Err(Failure::unsupported(&format!("locks (?{name})"), LOCK_HINT));
    }

    // An empty parameter or header selects nothing, so it is accepted.
    for name in SELECTORS {
        if request.params(name).any(|value| !value.is_empty()) {
            return Err(Failure::unsupported(&format!("?{name}"), "remove the parameter"));
        }
    }
    for name in ["x-consul-namespace", "x-consul-partition"] {
        if headers.get_all(name).iter().any(|value| !value.is_empty()) {
            return Err(Failure::unsupported(name, "remove the header"));
        }
    }

    // Consul also reports an unknown datacenter with status 500.
    let mut datacenters = request.params("dc").chain(request.params("datacenter"));
    if datacenters.any(|name| !name.is_empty() && name != DATACENTER) {
        let message = format!("No path to datacenter: the only one is {DATACENTER}");
        return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message));
    }

    if request.has("stale") && request.has("consistent") {
        let message = "Cannot specify ?stale with ?consistent, conflicting semantics.";
        return Err(Failure::invalid(message));
    }
    Ok(())
}
