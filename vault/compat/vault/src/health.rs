//! The public status endpoints: `sys/health`, `sys/seal-status`, `sys/leader` and `sys/init`.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::Response;
use coffer_os::clock;
use coffer_proto::v1::public_client::PublicClient;
use coffer_proto::{ErrorReason, v1};
use serde::Serialize;

use crate::envelope::json;
use crate::failure::Failure;
use crate::params::Params;
use crate::request::{ApiRequest, Operation};
use crate::unsupported;

/// Terraform expects additional fields from later versions of Vault.
const VERSION: &str = concat!("1.10.0+coffer.", env!("CARGO_PKG_VERSION"));

/// The fields that `sys/health` and `sys/seal-status` share.
#[derive(Serialize)]
struct Server {
    initialized: bool,
    sealed: bool,
    version: &'static str,
    cluster_name: &'static str,
    cluster_id: String,
    #[serde(skip)]
    has_leader: bool,
}

#[derive(Serialize)]
struct Health {
    #[serde(flatten)]
    server: Server,
    standby: bool,
    performance_standby: bool,
    replication_performance_mode: &'static str,
    replication_dr_mode: &'static str,
    server_time_utc: u64,
}

#[derive(Serialize)]
struct SealStatus {
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(flatten)]
    server: Server,
    t: u8,
    n: u8,
    progress: u8,
    nonce: &'static str,
    migration: bool,
    recovery_seal: bool,
    storage_type: &'static str,
}

/// Serves `sys/health`, `sys/seal-status`, `sys/init` and `sys/leader`.
pub(crate) async fn serve(mut request: ApiRequest, endpoint: &str) -> Result<Response, Failure> {
    match (endpoint, request.operation) {
        (_, Operation::Read) | ("health", Operation::Head) => {}
        // A cluster cannot be initialized through Vault's API.
        ("init", Operation::Write) => return Err(unsupported::sys_endpoint_error(endpoint)),
        _ => return Err(Failure::wrong_method()),
    }

    // A node that is locked or not in a cluster rejects the call. In Vault's terms, it is sealed.
    let reply = PublicClient::new(request.channel).health(v1::PublicHealthRequest {}).await;
    let reason = reply.as_ref().err().and_then(ErrorReason::of);
    let initialized = reason != Some(ErrorReason::NotInCluster);
    let sealed = matches!(reason, Some(ErrorReason::NotInCluster | ErrorReason::Locked));
    let v1::PublicHealth { cluster_id, has_leader } =
        if sealed { v1::PublicHealth::default() } else { reply?.into_inner() };

    let server = Server {
        initialized,
        sealed,
        version: VERSION,
        cluster_name: "coffer",
        cluster_id,
        has_leader,
    };

    Ok(match endpoint {
        "health" => json(server.status(&mut request.query)?, &server.health()),
        "seal-status" => json(StatusCode::OK, &server.seal_status()),
        "init" => json(StatusCode::OK, &BTreeMap::from([("initialized", initialized)])),
        // This is `sys/leader`. Every manager serves every request, so clients have no reason to
        // look for the leader.
        _ => json(StatusCode::OK, &BTreeMap::from([("ha_enabled", false)])),
    })
}

impl Server {
    /// Returns the status for `sys/health`, which the query can override.
    fn status(&self, query: &mut Params) -> Result<StatusCode, Failure> {
        let (name, default) = match self {
            Self { initialized: false, .. } => ("uninitcode", 501),
            Self { has_leader: false, .. } => ("sealedcode", 503),
            Self { .. } => ("activecode", 200),
        };
        let code = u16::try_from(query.take::<u32>(name)?.unwrap_or(default)).ok();
        code.filter(|code| *code >= 200)
            .and_then(|code| StatusCode::from_u16(code).ok())
            .ok_or_else(|| {
                Failure::invalid(format!("invalid {name}: expected a status from 200 to 999"))
            })
    }

    fn health(self) -> Health {
        Health {
            server: self,
            standby: false,
            performance_standby: false,
            replication_performance_mode: "disabled",
            replication_dr_mode: "disabled",
            server_time_utc: clock::now().secs(),
        }
    }

    fn seal_status(self) -> SealStatus {
        SealStatus {
            kind: "shamir",
            server: self,
            t: 1,
            n: 1,
            progress: 0,
            nonce: "",
            migration: false,
            recovery_seal: false,
            storage_type: "raft",
        }
    }
}
