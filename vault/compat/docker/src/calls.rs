//! The calls of `coffer.v1`, within this process.

use std::convert::Infallible;
use std::time::Duration;

use coffer_proto::v1::configs_client::ConfigsClient;
use coffer_proto::v1::events_client::EventsClient;
use coffer_proto::v1::nodes_client::NodesClient;
use coffer_proto::v1::roots_client::RootsClient;
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_proto::v1::services_client::ServicesClient;
use coffer_proto::v1::swarm_client::SwarmClient;
use hyper::http;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Response, Status};
use tower::util::BoxCloneSyncService;

use crate::refused::Refused;

/// Whatever answers a gRPC request.
pub type Calls = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

/// As long as Docker waits for its managers.
const DEADLINE: Duration = Duration::from_secs(20);
/// A node that leaves waits for its tasks and for other managers; one that joins, until it has caught up.
const LONG_DEADLINE: Duration = Duration::from_mins(1);
/// Our own answers are bounded where they are made.
const ANSWER_BYTES_MAX: usize = 64 << 20;

macro_rules! clients {
    ($($name:ident: $client:ident,)*) => {
        $(pub(crate) fn $name(calls: &Calls) -> $client<Calls> {
            $client::new(calls.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
        })*
    };
}

clients! {
    configs: ConfigsClient,
    events: EventsClient,
    nodes: NodesClient,
    roots: RootsClient,
    secrets: SecretsClient,
    services: ServicesClient,
    swarm: SwarmClient,
}

/// Waits for an answer, but not for ever.
pub(crate) async fn ask<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Refused> {
    ask_within(DEADLINE, call).await
}

/// Waits longer, for a call that changes this node's role. The call continues after a timeout.
pub(crate) async fn ask_to_its_end<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Refused> {
    ask_within(LONG_DEADLINE, call).await
}

async fn ask_within<T>(
    patience: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Refused> {
    match timeout(patience, call).await {
        Ok(answered) => Ok(answered?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("context deadline exceeded").into()),
    }
}
