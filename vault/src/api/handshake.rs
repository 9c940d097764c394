//! Performs the handshake on accepted connections, with limits that prevent unauthenticated peers
//! from locking out nodes.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_core::limits::HANDSHAKE_MS_MAX;
use coffer_core::node::addresses::{Rank, Route, is_a_nodes};
use coffer_core::node::connection_slots::LimitKey;
use coffer_os::clock;
use coffer_os::poll_limiter::PollLimiter;
use coffer_os::simulation::Wire;
use coffer_pki::identity::Claim;
use coffer_tls::peer::Proven;
use coffer_tls::{ALPN_RETURN, PEER_LINK, Tls, proven_key};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::server::TlsStream;

use super::arrivals::{Arrivals, counted};
use super::authorize_node::caller;
use super::cluster::leader_proxy::{Asked, Begun, Kept, Spliced, answer};
use super::connection_end::End;
use super::connection_revocation::Open;
use super::connection_slots::ConnectionSlot;
use super::node_connection::Connection;
use crate::node::Daemon;

/// Rejections are logged at most once per address in this interval, and for a limited number of
/// addresses.
const TOLD_EVERY: Duration = Duration::from_mins(1);
const TOLD_MAX: usize = 100;

/// The resources that a connection holds until its handshake completes.
pub(super) struct Waiting {
    pub(super) place: ConnectionSlot,
    /// Held until the task exits, even if the connection loses its slot.
    pub(super) task: OwnedSemaphorePermit,
}

/// The shared state for accepting connections.
pub(super) struct Greeter {
    pub(super) tls: Arc<Tls>,
    pub(super) daemon: Weak<Daemon>,
    pub(super) open: Open,
    pub(super) arrivals: Arrivals,
    pub(super) turns: Arc<PollLimiter>,
    pub(super) told: Told,
}

/// A rate limiter for logging rejected connections: once a minute per address, for a limited number
/// of addresses.
#[derive(Default)]
pub(super) struct Told(Mutex<BTreeMap<LimitKey, Instant>>);

impl Told {
    fn is_due(&self, from: IpAddr) -> bool {
        let mut told = self.0.lock();
        told.retain(|_, at| at.elapsed() < TOLD_EVERY);
        let is_due = told.len() < TOLD_MAX && !told.contains_key(&from.into());
        if is_due {
            told.insert(from.into(), Instant::now());
        }
        is_due
    }
}

impl Greeter {
    /// Performs the handshake and logs any failure. Returns `None` if it failed or if the
    /// connection was forwarded to another manager.
    pub(super) async fn greet(
        &self,
        wire: Wire,
        from: SocketAddr,
        waiting: Waiting,
    ) -> Option<Connection> {
        match self.let_in(wire, from.ip(), waiting).await {
            Ok(connection) => connection,
            // Anyone can trigger these errors, so they must not be able to flood the log.
            Err(error)
                if is_given_up(&error) || is_no_tls(&error) || !self.told.is_due(from.ip()) =>
            {
                tracing::debug!(%from, %error, "a connection closed before completing its handshake");
                None
            }
            Err(error) => {
                tracing::info!(%from, %error, "a node was refused");
                None
            }
        }
    }

    async fn let_in(
        &self,
        wire: Wire,
        peer: IpAddr,
        waiting: Waiting,
    ) -> io::Result<Option<Connection>> {
        let Waiting { mut place, task } = waiting;
        let late = Instant::now() + Duration::from_millis(HANDSHAKE_MS_MAX);
        wire.set_nodelay()?;
        let begun = place.keep(timeout_at(late, Begun::read(wire))).await???;
        let origin = self.arrivals.origin(peer, begun.route);
        if begun.route != Route::Direct {
            place = self.arrivals.shake(origin);
        }
        // Allocate the large future only now, because many connections may never send anything.
        let answering = answer(begun, origin.address, &self.tls, &self.daemon);
        let answering = Box::pin(self.turns.take(answering));
        let asked = place.keep(timeout_at(late, answering)).await???;
        drop((place, task));
        match asked {
            Asked::Here(stream) => self.admit(*stream, origin.address).map(Some),
            Asked::Leader(spliced) => {
                Box::pin(self.pass(spliced, origin.address)).await;
                Ok(None)
            }
        }
    }

    /// Registers a connection and assigns it a slot, based on the peer's authenticated identity.
    fn admit(&self, stream: TlsStream<Kept>, from: IpAddr) -> io::Result<Connection> {
        let proven = prove(&stream)?;
        let manager = self.daemon.upgrade().and_then(|daemon| daemon.manager().ok());
        let (rank, end, counted_for) = match (&proven, manager) {
            (Proven::Node(_) | Proven::Peer(_), Some(manager)) => {
                let state = manager.consensus().view().state;
                if let Proven::Node(claim) = &proven {
                    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                    let shown = shown.map_or_else(Vec::new, |own| own.to_vec());
                    self.open.suspects.shown(&shown, claim, &state);
                }
                let (caller, node) = caller(&proven, &manager, &state, clock::now().secs());
                let (rank, counted_for) = counted(caller, node, from);
                (rank, self.open.add(proven.clone(), caller, rank), counted_for)
            }
            _ => (Rank::Stranger, End::never(), from.into()),
        };
        let place = self.arrivals.stay(from, (rank, counted_for));
        Ok(Connection::new(stream, (proven, rank), end, place))
    }

    /// Forwards a connection to the leader until either side closes it.
    async fn pass(&self, spliced: Spliced, from: IpAddr) {
        let (mut place, start) = (self.arrivals.pass(from), Instant::now());
        let carried = place.keep(spliced.carry(&self.daemon)).await.flatten();
        if is_a_nodes(start.elapsed()) {
            // Remember the address, because the node will reconnect shortly.
            self.arrivals.prove(from);
        }
        if let Err(error) = carried {
            tracing::debug!(%from, %error, "a connection to the leader failed");
        }
    }
}

fn is_given_up(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | TimedOut | UnexpectedEof)
}

fn is_no_tls(error: &io::Error) -> bool {
    let source = error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>());
    matches!(source, Some(rustls::Error::InvalidMessage(_)))
}

/// Returns the peer's identity. The handshake has already verified its certificate.
fn prove(stream: &TlsStream<Kept>) -> io::Result<Proven> {
    let session = stream.get_ref().1;
    if session.server_name() == Some(PEER_LINK) {
        return proven_key(session).map(Proven::Peer);
    }
    let own = session.peer_certificates().and_then(|chain| chain.first());
    let Some(own) = own else { return Ok(Proven::Nothing) };
    let claim = Claim::of(own).map_err(io::Error::other)?;
    let is_returning = session.alpn_protocol() == Some(ALPN_RETURN);
    Ok(if is_returning { Proven::Key(claim) } else { Proven::Node(claim) })
}
