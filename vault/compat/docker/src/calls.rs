//! In-process clients for the `coffer.v1` API.

use std::convert::Infallible;
use std::time::Duration;

use coffer_proto::v1::cluster_client::ClusterClient;
use coffer_proto::v1::configs_client::ConfigsClient;
use coffer_proto::v1::events_client::EventsClient;
use coffer_proto::v1::nodes_client::NodesClient;
use coffer_proto::v1::roots_client::RootsClient;
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_proto::v1::services_client::ServicesClient;
use hyper::http;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Response, Status};
use tower::util::BoxCloneSyncService;

use crate::http_error::HttpError;

/// A type-erased gRPC service.
pub type Calls = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

/// The default timeout for a call. Docker uses the same timeout for calls to its managers.
const DEADLINE: Duration = Duration::from_secs(20);
/// The timeout for role changes. A leaving node waits for its tasks and the other managers, and a
/// joining node waits for the cluster's data.
pub(crate) const LONG_DEADLINE: Duration = Duration::from_mins(1);
/// The maximum size of a response. It can be generous, because our own handlers already limit their
/// response sizes.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

macro_rules! clients {
    ($($name:ident: $client:ident,)*) => {
        $(pub(crate) fn $name(calls: &Calls) -> $client<Calls> {
            $client::new(calls.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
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
    cluster: ClusterClient,
}

/// Awaits a call's response with the default timeout.
pub(crate) async fn rpc<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, HttpError> {
    rpc_with_timeout(DEADLINE, call).await
}

/// Awaits a call that changes this node's role, with a longer timeout. The call keeps running if it
/// times out.
pub(crate) async fn long_rpc<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, HttpError> {
    rpc_with_timeout(LONG_DEADLINE, call).await
}

async fn rpc_with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, HttpError> {
    match timeout(limit, call).await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("context deadline exceeded").into()),
    }
}
