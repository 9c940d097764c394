//! Serves `agent/self`, `status/leader` and `status/peers`.

use std::net::SocketAddr;

use axum::http::Method;
use axum::response::Response;
use coffer_proto::v1::consul_status_client::ConsulStatusClient;
use coffer_proto::v1::{ConsulStatusRequest, ConsulStatusResponse};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::request::ApiRequest;
use crate::{DATACENTER, response};

pub(crate) async fn serve(request: ApiRequest, path: &str) -> Result<Response, Failure> {
    request.require(&Method::GET)?;
    let mut client = ConsulStatusClient::new(request.channel);
    let status = client.describe(ConsulStatusRequest {}).await?.into_inner();
    match path {
        "agent/self" => Ok(response::json(&agent(&status))),
        "status/leader" => Ok(response::json(&status.leader)),
        "status/peers" => Ok(response::json(&status.peers)),
        _ => Err(Failure::unknown_path()),
    }
}

fn agent(status: &ConsulStatusResponse) -> Value {
    let addr = status.addr.parse::<SocketAddr>().ok();
    json!({
        "Config": {
            "Datacenter": DATACENTER,
            "NodeName": status.hostname,
            "NodeID": status.node_id,
            "Server": true,
        },
        "Member": {
            "Name": status.hostname,
            "Addr": addr.map(|addr| addr.ip()),
            "Port": addr.map(|addr| addr.port()),
        },
        "Meta": {},
    })
}
