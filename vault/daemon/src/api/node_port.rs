//! The node port's servers, and the runtimes that they use. `handshake` decides which connections
//! are accepted.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{
    ATTACH_FRAME_BYTES_MAX, MANAGER_HANDSHAKES_MAX, NODE_HANDSHAKES_MAX, PEER_MESSAGE_BYTES_MAX,
    REQUEST_BYTES_MAX, STRANGER_HANDSHAKES_MAX, STRANGER_MESSAGE_BYTES_MAX,
};
use coffer_core::node::addresses::{Rank, Route};
use coffer_manager::Manager;
use coffer_os::simulation::Port;
use coffer_proto::swarmkit::ca_server::CaServer;
use coffer_proto::swarmkit::dispatcher_server::DispatcherServer;
use coffer_proto::swarmkit::log_broker_server::LogBrokerServer;
use coffer_proto::swarmkit::node_ca_server::NodeCaServer;
use coffer_proto::v1::audit_relay_server::AuditRelayServer;
use coffer_proto::v1::managers_server::ManagersServer;
use coffer_proto::v1::peers_server::PeersServer;
use coffer_proto::v1::raft_server::RaftServer;
use coffer_proto::v1::task_relay_server::TaskRelayServer;
use coffer_raft::RpcHandler;
use coffer_tls::Tls;
use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;

use super::authorize_node::NodeGateLayer;
use super::connection_revocation::OpenConnections;
use super::handshake::{Handshaker, RejectionLog};
use super::handshake_queue::HandshakeQueue;
use super::listener::{
    CALLS_PER_CONNECTION_MAX, HEADER_BYTES_MAX, STREAMS_PER_CONNECTION_MAX,
    pause_after_failed_accept,
};
use super::node_connection::Connection;
use super::node_port_slots::NodePortSlots;
use super::unauthenticated;
use crate::node::Daemon;
use crate::node::port::NodePort;

/// The limit on concurrent handshakes, including evicted ones that have not exited yet. Further
/// connections wait.
const HANDSHAKE_TASKS_MAX: usize =
    2 * (MANAGER_HANDSHAKES_MAX + NODE_HANDSHAKES_MAX + STRANGER_HANDSHAKES_MAX);
/// The maximum size of a certificate request from any caller.
const CERT_REQUEST_BYTES_MAX: usize = STRANGER_MESSAGE_BYTES_MAX;
/// The maximum size of a page of secret access records from a worker. Each record is under 1,000
/// bytes.
const AUDIT_PAGE_BYTES_MAX: usize = 256 << 10;
/// The HTTP/2 flow control windows for nodes.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The interval between HTTP/2 pings, and how long a node has to respond to one.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// Serves the node port until `stop` completes.
pub fn serve_nodes(
    port: NodePort,
    tls: Arc<Tls>,
    rpc_handler: RpcHandler,
    daemon: Arc<Daemon>,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
    Box::pin(serve(port, tls, rpc_handler, daemon, stop))
}

/// Accepts connections and runs the three servers that they are queued for, until `stop` completes.
async fn serve(
    port: NodePort,
    tls: Arc<Tls>,
    rpc_handler: RpcHandler,
    daemon: Arc<Daemon>,
    stop: BoxFuture<'static, ()>,
) -> Result<(), tonic::transport::Error> {
    let (main_tx, main_rx) = mpsc::channel(1);
    let (overflow_tx, overflow_rx) = mpsc::channel(1);
    let (strangers_tx, strangers_rx) = mpsc::channel(1);
    let connections =
        ConnectionQueues { main: main_tx, overflow: overflow_tx, strangers: strangers_tx };

    let handshaker = Arc::new(Handshaker {
        tls,
        daemon: Arc::downgrade(&daemon),
        open_connections: OpenConnections::default(),
        slots: NodePortSlots::default(),
        queue: HandshakeQueue::default(),
        poll_limiter: Arc::clone(&daemon.poll_limiter),
        rejections: RejectionLog::default(),
    });
    let monitored = Arc::clone(&handshaker);
    let manager = daemon.manager().ok();

    // All servers stop together, including when this task is dropped.
    let (stop_tx, stop_rx) = watch::channel(());
    let strangers =
        unauthenticated::serve(Arc::clone(&daemon), strangers_rx, closed(stop_rx.clone()));
    let stranger_server = daemon.node_runtime.spawn(strangers);
    let overflow =
        serve_members(Arc::clone(&daemon), rpc_handler.clone(), overflow_rx, closed(stop_rx));
    let overflow_server = daemon.node_runtime.spawn(overflow);
    let main_server = serve_members(Arc::clone(&daemon), rpc_handler, main_rx, async move {
        stop.await;
        drop(stop_tx);
    });

    let serving = async {
        let main_result = main_server.await;
        // These tasks may have been canceled with their runtime, which is not an error.
        let overflow_result = overflow_server.await.unwrap_or(Ok(()));
        let stranger_result = stranger_server.await.unwrap_or(Ok(()));
        stranger_result.and(overflow_result).and(main_result)
    };

    // Use a single task, so that dropping it frees the port immediately for a rejoin.
    tokio::select! {
        result = serving => result,
        () = accept(port.listener, handshaker, connections) => Ok(()),
        () = monitor_connections(&monitored, manager) => Ok(()),
    }
}

/// Completes when the sender is dropped.
async fn closed(mut channel: watch::Receiver<()>) {
    channel.changed().await.ok();
}

/// Serves the connections of the cluster's nodes until `stop` completes.
async fn serve_members(
    daemon: Arc<Daemon>,
    rpc_handler: RpcHandler,
    connections: mpsc::Receiver<io::Result<Connection>>,
    stop: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    // The generated servers have no common trait for their size limits.
    macro_rules! service {
        ($server:ident, $inner:expr, $max_bytes:expr) => {
            $server::from_arc($inner)
                .max_decoding_message_size($max_bytes)
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
        };
    }

    Server::builder()
        .concurrency_limit_per_connection(CALLS_PER_CONNECTION_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .layer(NodeGateLayer::for_nodes(Arc::clone(&daemon)))
        .add_service(service!(RaftServer, Arc::new(rpc_handler), PEER_MESSAGE_BYTES_MAX))
        .add_service(service!(ManagersServer, Arc::clone(&daemon), PEER_MESSAGE_BYTES_MAX))
        .add_service(service!(PeersServer, Arc::clone(&daemon), CERT_REQUEST_BYTES_MAX))
        .add_service(service!(CaServer, Arc::clone(&daemon), CERT_REQUEST_BYTES_MAX))
        .add_service(service!(DispatcherServer, Arc::clone(&daemon), REQUEST_BYTES_MAX))
        .add_service(service!(LogBrokerServer, Arc::clone(&daemon), REQUEST_BYTES_MAX))
        .add_service(service!(AuditRelayServer, Arc::clone(&daemon), AUDIT_PAGE_BYTES_MAX))
        .add_service(service!(TaskRelayServer, Arc::clone(&daemon), ATTACH_FRAME_BYTES_MAX))
        .add_service(service!(NodeCaServer, Arc::clone(&daemon), CERT_REQUEST_BYTES_MAX))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop)
        .await
}

/// The queues to the servers. Unauthenticated peers, and nodes when there are many, are served on a
/// separate runtime so that they delay no other work.
#[derive(Clone)]
struct ConnectionQueues {
    main: mpsc::Sender<io::Result<Connection>>,
    overflow: mpsc::Sender<io::Result<Connection>>,
    strangers: mpsc::Sender<io::Result<Connection>>,
}

impl ConnectionQueues {
    async fn handshake_and_enqueue(
        self,
        handshake: impl Future<Output = Option<Connection>>,
        is_busy: bool,
    ) {
        let Some(connection) = handshake.await else { return };
        let queue = match connection.rank {
            Rank::Stranger => &self.strangers,
            Rank::Node if is_busy => &self.overflow,
            // Traffic between managers must not wait behind other nodes.
            Rank::Node | Rank::Manager => &self.main,
        };
        // The channel is closed only while the server is shutting down.
        queue.send(Ok(connection)).await.ok();
    }
}

async fn monitor_connections(handshaker: &Handshaker, manager: Option<Arc<Manager>>) {
    if let Some(manager) = manager {
        handshaker.open_connections.monitor(manager, &handshaker.slots).await;
    }
    // There is nothing to monitor once consensus has stopped. Never return, because the daemon
    // closes the port when it stops the manager.
    std::future::pending::<()>().await;
}

/// Accepts connections until the daemon is dropped. Accept errors are not fatal, and handshakes run
/// concurrently.
async fn accept(listener: Port, handshaker: Arc<Handshaker>, connections: ConnectionQueues) {
    let task_permits = Arc::new(Semaphore::new(HANDSHAKE_TASKS_MAX));
    loop {
        let Ok(task_permit) = Arc::clone(&task_permits).acquire_owned().await else { return };
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                pause_after_failed_accept(error).await;
                continue;
            }
        };

        let Some(daemon) = handshaker.daemon.upgrade() else { return };
        let origin = handshaker.slots.origin(from.ip(), Route::Direct);
        let Some(permit) = handshaker.permit(origin, task_permit) else { continue };

        let is_busy = handshaker.slots.is_busy();
        let handshaker = Arc::clone(&handshaker);
        let handshake = async move { handshaker.handshake(stream, from, permit).await };
        let routing = connections.clone().handshake_and_enqueue(handshake, is_busy);
        // Keep a crowd of handshakes off the threads that run Raft.
        if is_busy {
            daemon.node_runtime.spawn(routing);
        } else {
            tokio::spawn(routing);
        }
    }
}
