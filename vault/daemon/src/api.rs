//! The gRPC API that `coffer` calls, served on the Unix socket and on the API port. Each method
//! converts the request, delegates the work, and converts the result. Docker's and Vault's clients
//! reach the same methods through the `coffer-compat-docker` and `coffer-compat-vault` crates.

mod acme;
mod admission;
mod attach;
mod authorize;
mod authorize_node;
mod blocking;
mod close_signal;
pub(crate) mod cluster;
mod compat;
mod connection_revocation;
mod connection_slots;
pub(crate) mod convert;
mod dispatch;
mod dns;
mod enums;
mod errors;
mod expiry;
mod handshake;
mod handshake_queue;
mod listener;
mod node_connection;
mod node_port;
mod node_port_slots;
pub(crate) mod operator;
mod public;
mod quota;
mod read_consistency;
mod read_groups;
pub(crate) mod remote;
mod request_error;
mod unauthenticated;
mod watch;

use std::future::pending;
use std::sync::Arc;

use coffer_compat_docker::{Backend, Calls, Engine, NodeState};
use coffer_os::entropy;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, try_join};
use tokio::net::UnixListener;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use crate::node::{CallError, Daemon};

pub use node_port::serve_nodes;

/// The maximum number of concurrent calls on an unauthenticated connection, which can only request
/// a challenge or log in.
const UNAUTHENTICATED_STREAMS_MAX: u32 = 2;

/// The result of a gRPC call.
type Reply<T> = Result<tonic::Response<T>, tonic::Status>;

/// Serves gRPC and the HTTP APIs on the socket and the API port, until `stop` completes.
pub(crate) async fn serve(
    socket: UnixListener,
    remote: remote::Remote,
    daemon: Arc<Daemon>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), tonic::transport::Error> {
    // There are three gRPC servers: for the daemon's own user, for other authenticated callers, and
    // for callers who have yet to log in.
    let (owner, owner_incoming) = listener::incoming();
    let (grpc, caller_incoming) = listener::incoming();
    let (logins, login_incoming) = listener::incoming();

    let is_rootless = daemon.is_rootless();
    let gate = authorize::GateLayer::new(Arc::clone(&daemon));
    let vault = compat::CompatServer::new(&daemon, gate.clone());
    let docker = Arc::new(docker_handler(Arc::clone(&daemon), Arc::clone(&vault)));

    let servers = listener::Servers {
        is_owner: Arc::new(move |peer| authorize::classify_caller(peer, is_rootless).owns_daemon()),
        owner,
        grpc,
        logins,
        docker,
        callers: daemon.callers.handle(),
    };

    // The API port stays open until this guard is dropped.
    let _remote = remote.start(&daemon, servers.clone(), vault).await;
    tokio::spawn(listener::route_connections(socket, servers));

    let stop = stop.shared();
    let streams_max = listener::STREAMS_PER_CONNECTION_MAX;
    let owner_server = serve_grpc(gate.clone(), owner_incoming, streams_max, stop.clone().boxed());
    let caller_server = serve_grpc(gate.clone(), caller_incoming, streams_max, stop.boxed());
    // The login server ignores `stop`, so unauthenticated callers cannot delay a shutdown.
    let login_server =
        serve_grpc(gate, login_incoming, UNAUTHENTICATED_STREAMS_MAX, pending().boxed());

    // Serve other callers on a separate runtime, so that they cannot starve root's calls, which run
    // on Raft's threads.
    let login_task = daemon.callers.spawn(login_server);
    let caller_task = daemon.callers.spawn(caller_server);

    // If the task panicked, the panic has already been logged.
    let callers_served = async { caller_task.await.unwrap_or(Ok(())) };
    tokio::select! {
        served = try_join(owner_server, callers_served) => served.map(drop),
        Ok(Err(error)) = login_task => Err(error),
    }
}

async fn serve_grpc(
    gate: authorize::GateLayer,
    incoming: listener::Incoming,
    streams_max: u32,
    stop: BoxFuture<'static, ()>,
) -> Result<(), tonic::transport::Error> {
    Server::builder()
        .concurrency_limit_per_connection(listener::CALLS_PER_CONNECTION_MAX)
        .max_concurrent_streams(streams_max)
        .http2_max_header_list_size(listener::HEADER_BYTES_MAX)
        .initial_stream_window_size(listener::WINDOW_BYTES)
        .initial_connection_window_size(listener::WINDOW_BYTES)
        .serve_with_incoming_shutdown(gate.calls(), incoming, stop)
        .await
}

/// Returns a handler for Docker clients. It makes gRPC calls on their behalf, which are authorized
/// like any others. Only root may reach the Docker Engine, because access to it is equivalent to
/// root access.
fn docker_handler(
    daemon: Arc<Daemon>,
    vault: Arc<compat::CompatServer>,
) -> impl Fn(listener::Connection) + Send + Sync + 'static {
    let engine = daemon.docker_host().map(|socket| Arc::new(Engine::new(socket.to_owned())));

    move |mut connection| {
        let peer = connection.connect_info();
        let is_owner = authorize::classify_caller(&peer, daemon.is_rootless()).owns_daemon();
        let payer = if is_owner { None } else { Some(peer.counted_as) };

        // Watching for a disconnect needs a second file descriptor. Drop the connection if none is
        // available.
        let Ok(client) = connection.prepare_http1() else { return };

        let completions = daemon.completions.clone();
        let state_source = Arc::clone(&daemon);
        let backend = Backend {
            calls: Calls::new(vault.gate.calls_as(peer.clone())),
            node_state: Arc::new(move || node_state(&state_source)),
            engine: if is_owner { engine.clone() } else { None },
            random: entropy::random,
            quota: vault.gate.quotas.for_payer(payer),
            lists: vault.gate.queues.for_payer(payer),
            protect: Arc::new(move |change| Box::pin(completions.protect(change))),
            vault: Arc::clone(&vault).handler(peer),
        };

        let serving = async move {
            tokio::select! {
                () = coffer_compat_docker::serve(connection, backend) => {}
                () = client.disconnected() => {}
            }
        };
        daemon.spawn_for(payer, serving);
    }
}

fn node_state(daemon: &Daemon) -> NodeState {
    match daemon.manager() {
        Ok(_) => NodeState::Manager,
        Err(CallError::Worker) => NodeState::Worker,
        Err(CallError::Locked) => NodeState::Locked,
        Err(_) => NodeState::Inactive,
    }
}
