//! Performs the handshake on accepted connections, with limits that prevent unauthenticated peers
//! from locking out nodes.
//!
//! Under overload, some handshakes must still finish. So a newcomer is refused before any
//! cryptography, unless it can take the slot of a peer that keeps this manager waiting. So is a
//! connection that has waited too long in the `HandshakeQueue`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_core::limits::{HANDSHAKE_MS_MAX, HANDSHAKE_PATIENCE};
use coffer_core::node::addresses::{Origin, Rank, Route, is_node_connection};
use coffer_core::node::connection_slots::LimitKey;
use coffer_os::poll_limiter::PollLimiter;
use coffer_os::simulation::Wire;
use coffer_pki::identity::Claim;
use coffer_tls::peer::ProvenIdentity;
use coffer_tls::{ALPN_RETURN, PEER_LINK, Tls, proven_key};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::server::TlsStream;

use super::authorize_node::classify_peer;
use super::close_signal::CloseSignal;
use super::cluster::leader_proxy::{
    Destination, Greeting, NewConnection, ProxiedConnection, RecordingWire,
};
use super::connection_revocation::OpenConnections;
use super::connection_slots::{ConnectionSlot, StallTime};
use super::handshake_queue::HandshakeQueue;
use super::node_connection::{Connection, NodePeer};
use super::node_port_slots::{NodePortSlots, limit_class};
use crate::node::Daemon;

/// Rejections are logged at most once per address in this interval, and for a limited number of
/// addresses.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_mins(1);
const LOGGED_ADDRESSES_MAX: usize = 100;
/// The time limit for the peer's greeting, and again for the rest of the handshake.
const TIMEOUT: Duration = Duration::from_millis(HANDSHAKE_MS_MAX);

/// The resources that a connection holds until its handshake completes.
pub(super) struct HandshakePermit {
    slot: ConnectionSlot,
    stall: StallTime,
    /// Held until the task exits, even if the connection loses its slot.
    task: OwnedSemaphorePermit,
}

/// The shared state for accepting connections.
pub(super) struct Handshaker {
    pub(super) tls: Arc<Tls>,
    pub(super) daemon: Weak<Daemon>,
    pub(super) open_connections: OpenConnections,
    pub(super) slots: NodePortSlots,
    pub(super) queue: HandshakeQueue,
    pub(super) poll_limiter: Arc<PollLimiter>,
    pub(super) rejections: RejectionLog,
}

/// A rate limiter for logging rejected connections: once a minute per address, for a limited number
/// of addresses.
#[derive(Default)]
pub(super) struct RejectionLog(Mutex<BTreeMap<LimitKey, Instant>>);

impl RejectionLog {
    pub(super) fn is_due(&self, from: IpAddr) -> bool {
        let mut rejections = self.0.lock();
        rejections.retain(|_, logged_at| logged_at.elapsed() < REJECTION_LOG_INTERVAL);
        let is_due =
            rejections.len() < LOGGED_ADDRESSES_MAX && !rejections.contains_key(&from.into());
        if is_due {
            rejections.insert(from.into(), Instant::now());
        }
        is_due
    }
}

impl Handshaker {
    /// Returns the permit for a new connection's handshake, or `None` if it is refused.
    pub(super) fn permit(
        &self,
        origin: Origin,
        task: OwnedSemaphorePermit,
    ) -> Option<HandshakePermit> {
        // Nothing is lost by evicting a peer that has not sent its greeting.
        let stall = Arc::new(Mutex::new(Some(Instant::now())));
        Some(HandshakePermit { slot: self.slot(origin, &stall)?, stall, task })
    }

    fn slot(&self, origin: Origin, stall: &StallTime) -> Option<ConnectionSlot> {
        let slot = self.slots.handshake_slot(origin, stall);
        if slot.is_none() {
            self.count_refusal();
        }
        slot
    }

    fn count_refusal(&self) {
        if let Some(daemon) = self.daemon.upgrade() {
            daemon.metrics().refused_handshakes.increment();
        }
    }

    /// Performs the handshake and logs any failure. Returns `None` if it failed or if the
    /// connection was forwarded to another manager.
    pub(super) async fn handshake(
        &self,
        wire: Wire,
        from: SocketAddr,
        permit: HandshakePermit,
    ) -> Option<Connection> {
        let error = match self.try_handshake(wire, from.ip(), permit).await {
            Ok(connection) => return connection,
            Err(error) => error,
        };

        if !is_disconnect(&error)
            && let Some(daemon) = self.daemon.upgrade()
        {
            daemon.metrics().failed_handshakes.increment("node");
        }

        // Anyone can trigger these errors, so they must not be able to flood the log.
        let is_rejection = !is_disconnect(&error) && !is_not_tls(&error);
        if is_rejection && self.rejections.is_due(from.ip()) {
            tracing::info!(%from, %error, "rejected a connection from a node");
        } else {
            tracing::debug!(%from, %error, "a connection closed before completing its handshake");
        }
        None
    }

    /// Reads the greeting, and then either completes the handshake or forwards the connection. Each
    /// step fails if the connection loses its slot. Returns `None` for a forwarded connection.
    async fn try_handshake(
        &self,
        wire: Wire,
        peer: IpAddr,
        permit: HandshakePermit,
    ) -> io::Result<Option<Connection>> {
        let HandshakePermit { mut slot, stall, task: task_permit } = permit;
        let deadline = Instant::now() + TIMEOUT;
        wire.set_nodelay()?;

        // The three errors are the loss of the slot, the timeout, and a failed read.
        let reading = timeout_at(deadline, NewConnection::read(wire));
        let connection = slot.run_while_held(reading).await???;

        let origin = self.slots.origin(peer, connection.route);
        let is_direct = connection.route == Route::Direct;
        if !is_direct {
            // Count a forwarded connection against its node, and not the forwarding manager.
            slot = self.slot(origin, &stall).ok_or(io::ErrorKind::ConnectionAborted)?;
        }

        // Allocate the large futures only now, because many connections may never send anything.
        let routing = Box::pin(async {
            let greeting = timeout_at(deadline, connection.read_greeting()).await??;
            // Routing does not wait for the peer, so it must not count as a stall.
            *stall.lock() = None;
            io::Result::Ok(greeting.route(origin.address, &self.daemon).await)
        });

        match slot.run_while_held(routing).await?? {
            Destination::Here(greeting) => {
                // Raft must not wait behind the workers.
                if origin.rank != Rank::Manager {
                    slot.run_while_held(self.wait_for_turn()).await??;
                }

                // The connection may have been evicted while its greeting was still unread.
                slot.ensure_held()?;

                let stream =
                    slot.run_while_held(Box::pin(self.accept(*greeting, &stall))).await??;
                self.admit(*stream, origin.address, is_direct).map(Some)
            }
            Destination::Leader(proxied) => {
                // The leader does the handshake, so make room for another one here.
                drop((slot, task_permit));
                Box::pin(self.forward(proxied, origin.address)).await;
                Ok(None)
            }
        }
    }

    /// Waits until a handshake may begin, and fails if it is refused instead.
    async fn wait_for_turn(&self) -> io::Result<()> {
        let start = Instant::now();
        let has_turn = self.queue.wait_for_turn().await;

        if start.elapsed() > HANDSHAKE_PATIENCE
            && let Some(manager) = self.daemon.upgrade().and_then(|daemon| daemon.manager().ok())
        {
            manager.sessions().record_overload();
        }

        if !has_turn {
            self.count_refusal();
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(())
    }

    /// Completes the handshake here, and keeps `stall` up to date.
    async fn accept(
        &self,
        greeting: Greeting,
        stall: &StallTime,
    ) -> io::Result<Box<TlsStream<RecordingWire>>> {
        // Count from the first wait, so that a peer gains nothing by sending a byte at a time.
        let mut stalls_at = None;
        let accepting = self.poll_limiter.run_observed(greeting.accept(&self.tls), |is_waiting| {
            *stall.lock() = is_waiting
                .then(|| *stalls_at.get_or_insert_with(|| Instant::now() + HANDSHAKE_PATIENCE));
        });

        timeout(TIMEOUT, accepting).await?.map(Box::new)
    }

    /// Registers a connection and assigns it a slot, based on the peer's authenticated identity.
    /// `is_direct` is false if another manager forwarded the connection from `origin`.
    fn admit(
        &self,
        stream: TlsStream<RecordingWire>,
        origin: IpAddr,
        is_direct: bool,
    ) -> io::Result<Connection> {
        let identity = peer_identity(&stream)?;
        let manager = self.daemon.upgrade().and_then(|daemon| daemon.manager().ok());
        let is_authenticated =
            matches!(identity, ProvenIdentity::Node(_) | ProvenIdentity::Peer(_));

        // A peer is a stranger unless this node is a manager and recognizes it.
        let mut rank = Rank::Stranger;
        let mut limit_key = LimitKey::from(origin);
        let mut close_signal = CloseSignal::Never;
        if is_authenticated && let Some(manager) = manager {
            let state = manager.consensus().view().state;
            if let ProvenIdentity::Node(claim) = &identity {
                let (_, session) = stream.get_ref();
                let leaf = session.peer_certificates().and_then(<[_]>::first);
                let certificate = leaf.map_or_default(|leaf| leaf.to_vec());
                self.open_connections.suspects.observe(&certificate, claim, &state);
                manager.metrics().worker_handshakes.increment();
            }

            let (caller, node) =
                classify_peer(&identity, &manager, &state, manager.wall_time().secs());
            (rank, limit_key) = limit_class(caller, node, origin);
            close_signal = self.open_connections.add(identity.clone(), caller, rank);
        }

        let slot = self.slots.connection_slot(origin, (rank, limit_key));
        // Only a direct connection proves its address.
        let peer = NodePeer { proven: identity, address: is_direct.then_some(origin), origin };
        Ok(Connection::new(stream, peer, rank, close_signal, slot))
    }

    /// Forwards a connection to the leader until either side closes it.
    async fn forward(&self, proxied: ProxiedConnection, from: IpAddr) {
        let mut slot = self.slots.forwarded_slot(from);
        let start = Instant::now();
        let result = slot.run_while_held(proxied.proxy(&self.daemon)).await.flatten();
        if is_node_connection(start.elapsed()) {
            // Remember the address, because the node will reconnect shortly.
            self.slots.mark_authenticated(from);
        }
        if let Err(error) = result {
            tracing::debug!(%from, %error, "a connection to the leader failed");
        }
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | TimedOut | UnexpectedEof)
}

fn is_not_tls(error: &io::Error) -> bool {
    let source = error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>());
    matches!(source, Some(rustls::Error::InvalidMessage(_)))
}

/// Returns the peer's identity. The handshake has already verified its certificate.
fn peer_identity(stream: &TlsStream<RecordingWire>) -> io::Result<ProvenIdentity> {
    let session = stream.get_ref().1;
    if session.server_name() == Some(PEER_LINK) {
        return proven_key(session).map(ProvenIdentity::Peer);
    }
    let leaf = session.peer_certificates().and_then(|chain| chain.first());
    let Some(leaf) = leaf else { return Ok(ProvenIdentity::Nothing) };
    let claim = Claim::from_der(leaf).map_err(io::Error::other)?;
    let is_returning = session.alpn_protocol() == Some(ALPN_RETURN);
    Ok(if is_returning { ProvenIdentity::Key(claim) } else { ProvenIdentity::Node(claim) })
}
