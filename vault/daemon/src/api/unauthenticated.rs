//! The node port's server for callers that have no valid certificate or recognized key. It offers
//! five calls and uses little memory. The byte and time limits for these connections are in
//! `node_connection`.

use std::io;
use std::sync::Arc;

use coffer_core::limits::{STRANGER_CALLS_MAX, STRANGER_MESSAGE_BYTES_MAX};
use coffer_proto::swarmkit::ca_server::CaServer;
use coffer_proto::swarmkit::node_ca_server::NodeCaServer;
use coffer_proto::v1::managers_server::ManagersServer;
use coffer_proto::v1::peers_server::PeersServer;
use tokio::sync::mpsc::Receiver;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;

use super::authorize_node::NodeGateLayer;
use super::node_connection::Connection;
use crate::node::Daemon;

/// The flow-control window per connection and per call, set to HTTP/2's minimum.
const WINDOW_BYTES: u32 = (1 << 16) - 1;
/// The number of excess streams tolerated before the peer is disconnected. Each rejected stream
/// uses memory for a while.
const REFUSED_CALLS_MAX: usize = 16;
/// The header size limit. gRPC's own headers take a few hundred bytes.
const HEADER_BYTES_MAX: u32 = 8 << 10;

/// Serves these connections until `stop` completes.
pub(super) async fn serve(
    daemon: Arc<Daemon>,
    connections: Receiver<io::Result<Connection>>,
    stop: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    let ca = CaServer::from_arc(Arc::clone(&daemon));
    let node_ca = NodeCaServer::from_arc(Arc::clone(&daemon));
    let peers = PeersServer::from_arc(Arc::clone(&daemon));
    let managers = ManagersServer::from_arc(Arc::clone(&daemon));
    Server::builder()
        .max_concurrent_streams(STRANGER_CALLS_MAX)
        .http2_max_local_error_reset_streams(Some(REFUSED_CALLS_MAX))
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .layer(NodeGateLayer::for_strangers(daemon))
        .add_service(ca.max_decoding_message_size(STRANGER_MESSAGE_BYTES_MAX))
        .add_service(node_ca.max_decoding_message_size(STRANGER_MESSAGE_BYTES_MAX))
        .add_service(peers.max_decoding_message_size(STRANGER_MESSAGE_BYTES_MAX))
        .add_service(managers.max_decoding_message_size(STRANGER_MESSAGE_BYTES_MAX))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop)
        .await
}
