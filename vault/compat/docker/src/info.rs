//! The `/_ping`, `/version` and `/info` endpoints.

use coffer_proto::v1;
use hyper::Response;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, PRAGMA};
use serde_json::{Value, json};

use crate::response::{Body, HttpResult, full_body, ok};
use crate::version::Versions;
use crate::{Backend, NodeState, nodes, swarm};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";

const TWO_MANAGERS: &str = "WARNING: Running Swarm in a two-manager configuration: if either manager is lost, no further changes can be made. Add a third manager, or demote one.";

/// Returns the node's state, as reported by `/info`, and whether it is a manager.
fn node_state(status: Option<&v1::StatusResponse>) -> (&'static str, bool) {
    match status {
        None => ("inactive", false),
        Some(status) if status.locked => ("locked", false),
        Some(status) => ("active", status.worker.is_none()),
    }
}

/// Handles `/_ping`, which every `docker` command calls first. The HTTP server omits the body for
/// HEAD requests.
pub(crate) async fn ping(backend: &Backend) -> Response<Body> {
    let swarm = match (backend.node_state)() {
        NodeState::Inactive => "inactive",
        NodeState::Locked => "locked",
        NodeState::Worker => "active/worker",
        NodeState::Manager => "active/manager",
    };
    let mut response = Response::new(full_body("OK"));
    // Refresh the cached API version, which every response reports in a header.
    versions(backend).await;
    let no_cache = HeaderValue::from_static("no-cache, no-store, must-revalidate");
    response.headers_mut().extend([
        (CACHE_CONTROL, no_cache),
        (PRAGMA, HeaderValue::from_static("no-cache")),
        (CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8")),
        (HeaderName::from_static("swarm"), HeaderValue::from_static(swarm)),
    ]);
    response
}

/// Returns the API versions that both this server and the local engine support.
async fn versions(backend: &Backend) -> Versions {
    match &backend.engine {
        Some(engine) => engine.versions().await,
        None => Versions::SUPPORTED,
    }
}

pub(crate) async fn version(backend: &Backend) -> HttpResult {
    let Versions { oldest, newest } = versions(backend).await;
    let details = json!({
        "ApiVersion": format!("1.{newest}"),
        "MinAPIVersion": format!("1.{oldest}"),
        "Os": "linux",
        "Arch": architecture(),
    });
    ok(&json!({
        "Platform": { "Name": "Coffer" },
        "Components": [{ "Name": "Coffer", "Version": VERSION, "Details": details }],
        "Version": VERSION,
        "ApiVersion": format!("1.{newest}"),
        "MinAPIVersion": format!("1.{oldest}"),
        "GitCommit": "",
        "GoVersion": "",
        "Os": "linux",
        "Arch": architecture(),
        "KernelVersion": "",
    }))
}

/// Returns Go's name for this CPU architecture.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Handles `/info`. If there is a local engine, returns its response with our own `Swarm` section.
pub(crate) async fn info(backend: &Backend) -> HttpResult {
    let default_info = || {
        json!({
            "ServerVersion": VERSION,
            "OperatingSystem": "Coffer",
            "OSType": "linux",
            "Architecture": std::env::consts::ARCH,
        })
    };
    let mut info = match &backend.engine {
        // The swarm keeps working when the engine is down.
        Some(engine) => engine.get_json("/info").await.unwrap_or_else(|error| {
            let mut info = default_info();
            info["Warnings"] = json!([format!("WARNING: {}", error.message)]);
            info
        }),
        None => default_info(),
    };
    info["Swarm"] = swarm_info(backend).await;
    ok(&info)
}

/// Returns the `Swarm` section of `/info`. If the status call fails for any reason, the node is
/// shown as "inactive" with no error. The `Error` field reports only that the node is locked, or
/// that a manager could not fetch the nodes or the cluster.
async fn swarm_info(backend: &Backend) -> Value {
    let status = swarm::status(backend).await;
    let (state, is_manager) = node_state(status.as_ref());
    let status = status.unwrap_or_default();

    let mut info = json!({
        "NodeID": status.node_id,
        "NodeAddr": "",
        "LocalNodeState": state,
        "ControlAvailable": is_manager,
        "Error": if status.locked { LOCKED } else { "" },
        "RemoteManagers": null,
    });
    if !is_manager {
        if let Some(worker) = status.worker {
            info["RemoteManagers"] = json!([{ "NodeID": "", "Addr": worker.manager_addr }]);
        }
        return info;
    }

    // This node's address is the host of its own entry among the managers.
    let local = status.managers.iter().find(|manager| manager.node_id == status.node_id);
    let host = local.and_then(|local| local.addr.rsplit_once(':')).map_or("", |(host, _)| host);
    info["NodeAddr"] = host.into();
    let remote_managers = status.managers.iter();
    info["RemoteManagers"] = remote_managers
        .map(|manager| json!({ "NodeID": manager.node_id, "Addr": manager.addr }))
        .collect();

    // Both calls need a quorum. If there is none, still report what this node knows locally.
    match (nodes::fetch_all(backend).await, swarm::cluster_json(backend).await) {
        (Ok(listing), Ok(cluster)) => {
            let managers = listing.nodes.iter().filter(|node| node.role() == v1::NodeRole::Manager);
            let manager_count = managers.count();
            info["Managers"] = manager_count.into();
            // Two managers tolerate no failure, because a quorum needs both.
            if manager_count == 2 {
                info["Warnings"] = json!([TWO_MANAGERS]);
            }
            info["Nodes"] = listing.nodes.len().into();
            info["Cluster"] = cluster;
        }
        (Err(error), _) | (_, Err(error)) => info["Error"] = error.message.into(),
    }
    info
}
