//! The node port: who is served by what, and where. Whom it lets in is decided in `handshake`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{
    MANAGER_HANDSHAKES_MAX, NODE_HANDSHAKES_MAX, PEER_MESSAGE_BYTES_MAX, REQUEST_BYTES_MAX,
    STRANGER_HANDSHAKES_MAX, STRANGER_MESSAGE_BYTES_MAX,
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
use coffer_raft::Door;
use coffer_tls::Tls;
use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;

use super::arrivals::Arrivals;
use super::authorize_node::NodeGateLayer;
use super::connection_revocation::Open;
use super::handshake::{Greeter, Told, Waiting};
use super::listener::{CALLS_PER_CONNECTION_MAX, HEADER_BYTES_MAX, STREAMS_PER_CONNECTION_MAX};
use super::node_connection::Connection;
use super::strangers;
use crate::node::Daemon;
use crate::node::port::NodePort;

/// Connections on their way through the handshake, those among them that lost their place and are not gone yet. More wait.
const GREETED_MAX: usize =
    2 * (MANAGER_HANDSHAKES_MAX + NODE_HANDSHAKES_MAX + STRANGER_HANDSHAKES_MAX);
/// Bytes of a request for a certificate, whoever makes it.
const ASKED_BYTES_MAX: usize = STRANGER_MESSAGE_BYTES_MAX;
/// Bytes of a worker's page of opens, each of which has less than a thousand.
const AUDIT_PAGE_BYTES_MAX: usize = 256 << 10;
/// After a failed accept (no descriptors left, say): time for some to be given back.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Serves the calls of nodes at their port until `stop` is done.
pub fn serve_nodes(
    port: NodePort,
    own: (Arc<Tls>, Door),
    daemon: Arc<Daemon>,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
    Box::pin(serve(port, own, daemon, stop))
}

async fn serve(
    port: NodePort,
    (tls, door): (Arc<Tls>, Door),
    daemon: Arc<Daemon>,
    stop: BoxFuture<'static, ()>,
) -> Result<(), tonic::transport::Error> {
    macro_rules! service {
        ($server:ident, $inner:expr) => {
            service!($server, $inner, PEER_MESSAGE_BYTES_MAX)
        };
        ($server:ident, $inner:expr, $most:expr) => {
            $server::from_arc($inner)
                .max_decoding_message_size($most)
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
        };
    }
    macro_rules! served {
        ($waiting:expr, $stop:expr) => {
            Server::builder()
                .concurrency_limit_per_connection(CALLS_PER_CONNECTION_MAX)
                .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
                .http2_max_header_list_size(HEADER_BYTES_MAX)
                .initial_stream_window_size(1 << 20)
                .initial_connection_window_size(8 << 20)
                .http2_keepalive_interval(Some(Duration::from_secs(5)))
                .http2_keepalive_timeout(Some(Duration::from_secs(5)))
                .layer(NodeGateLayer::for_nodes(Arc::clone(&daemon)))
                .add_service(service!(RaftServer, Arc::new(door.clone())))
                .add_service(service!(ManagersServer, Arc::clone(&daemon)))
                .add_service(service!(PeersServer, Arc::clone(&daemon), ASKED_BYTES_MAX))
                .add_service(service!(CaServer, Arc::clone(&daemon), ASKED_BYTES_MAX))
                .add_service(service!(DispatcherServer, Arc::clone(&daemon), REQUEST_BYTES_MAX))
                .add_service(service!(LogBrokerServer, Arc::clone(&daemon), REQUEST_BYTES_MAX))
                .add_service(service!(AuditRelayServer, Arc::clone(&daemon), AUDIT_PAGE_BYTES_MAX))
                .add_service(service!(NodeCaServer, Arc::clone(&daemon), ASKED_BYTES_MAX))
                .serve_with_incoming_shutdown(ReceiverStream::new($waiting), $stop)
        };
    }
    let (few, of_few) = mpsc::channel(1);
    let (crowd, of_crowd) = mpsc::channel(1);
    let (strangers, of_strangers) = mpsc::channel(1);
    let connections = Connections { few, crowd, strangers };
    let (open, arrivals) = (Open::default(), Arrivals::default());
    let turns = Arc::clone(&daemon.turns);
    let (told, daemon_of) = (Told::default(), Arc::downgrade(&daemon));
    let greeter = Greeter { tls, daemon: daemon_of, open, arrivals, turns, told };
    let greeter = Arc::new(greeter);
    let keeping = Arc::clone(&greeter);
    let manager = daemon.manager().ok();
    // All end together: with this task, too.
    let (stopping, stopped) = watch::channel(());
    let stop_beside = || {
        let mut stopped = stopped.clone();
        async move { drop(stopped.changed().await) }
    };
    let strangers = strangers::serve(Arc::clone(&daemon), of_strangers, stop_beside());
    let strangers = daemon.aside.spawn(strangers);
    let beside = daemon.aside.spawn(served!(of_crowd, stop_beside()));
    let serving = served!(of_few, async move {
        stop.await;
        drop(stopping);
    });
    let serving = async {
        let served = serving.await;
        // They broke with their runtime, or ended as they were told to.
        let beside = beside.await.unwrap_or(Ok(()));
        strangers.await.unwrap_or(Ok(())).and(beside).and(served)
    };
    // In one task: when it goes, the port is free at once, for whoever joins again.
    tokio::select! {
        served = serving => served,
        () = accept(port.listener, greeter, connections) => Ok(()),
        () = keep(&keeping, manager) => Ok(()),
    }
}

/// Where connections go: strangers, and a crowd of nodes, are served aside, and waited for by nobody else.
#[derive(Clone)]
struct Connections {
    few: mpsc::Sender<io::Result<Connection>>,
    crowd: mpsc::Sender<io::Result<Connection>>,
    strangers: mpsc::Sender<io::Result<Connection>>,
}

impl Connections {
    async fn take(self, greeting: impl Future<Output = Option<Connection>>, is_crowd: bool) {
        let Some(connection) = greeting.await else { return };
        let way = match connection.rank {
            Rank::Stranger => &self.strangers,
            Rank::Node if is_crowd => &self.crowd,
            // What managers say to each other waits for no crowd.
            Rank::Node | Rank::Manager => &self.few,
        };
        // Closed only while the server ends.
        way.send(Ok(connection)).await.ok();
    }
}

async fn keep(greeter: &Greeter, manager: Option<Arc<Manager>>) {
    if let Some(manager) = manager {
        greeter.open.keep(manager, &greeter.arrivals).await;
    }
    // Without consensus there is nothing to look at; the port is closed by others.
    std::future::pending::<()>().await;
}

/// Accepts for ever. A failed accept never ends the server, and a handshake never holds up another.
async fn accept(listener: Port, greeter: Arc<Greeter>, connections: Connections) {
    let tasks = Arc::new(Semaphore::new(GREETED_MAX));
    loop {
        let Ok(task) = Arc::clone(&tasks).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, from)) => {
                let Some(daemon) = greeter.daemon.upgrade() else { return };
                let origin = greeter.arrivals.origin(from.ip(), Route::Direct);
                let waiting = Waiting { place: greeter.arrivals.shake(origin), task };
                let is_crowd = greeter.arrivals.are_many();
                let greeter = Arc::clone(&greeter);
                let greeting = async move { greeter.greet(stream, from, waiting).await };
                let taken = connections.clone().take(greeting, is_crowd);
                drop(if is_crowd { daemon.aside.spawn(taken) } else { tokio::spawn(taken) });
            }
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}
