//! From an accepted connection to one that is served: its handshake, within bounds that do not let strangers keep nodes out.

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

/// How often the log says of one address that somebody was not let in, and of how many within that time.
const TOLD_EVERY: Duration = Duration::from_mins(1);
const TOLD_MAX: usize = 100;

/// What a connection has until its handshake is done.
pub(super) struct Waiting {
    pub(super) place: ConnectionSlot,
    /// Also of one that lost its place, until it is gone.
    pub(super) task: OwnedSemaphorePermit,
}

/// What it takes to let somebody in.
pub(super) struct Greeter {
    pub(super) tls: Arc<Tls>,
    pub(super) daemon: Weak<Daemon>,
    pub(super) open: Open,
    pub(super) arrivals: Arrivals,
    pub(super) turns: Arc<PollLimiter>,
    pub(super) told: Told,
}

/// Of whom the log said lately that they were not let in: of each address once a minute, and of few.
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
    /// Shakes hands, or says why not. `None` also after a connection that another manager served.
    pub(super) async fn greet(
        &self,
        wire: Wire,
        from: SocketAddr,
        waiting: Waiting,
    ) -> Option<Connection> {
        match self.let_in(wire, from.ip(), waiting).await {
            Ok(connection) => connection,
            // Strangers can bring this about as often as they like: no log is to be filled with it.
            Err(error)
                if is_given_up(&error) || is_no_tls(&error) || !self.told.is_due(from.ip()) =>
            {
                tracing::debug!(%from, %error, "a connection ended before its handshake");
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
        // What is large is made only now: of those that never speak there may be very many.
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

    /// Gives a connection what it needs to be served, by what its other side proved.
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

    /// Hands a connection on, until either side ends.
    async fn pass(&self, spliced: Spliced, from: IpAddr) {
        let (mut place, start) = (self.arrivals.pass(from), Instant::now());
        let carried = place.keep(spliced.carry(&self.daemon)).await.flatten();
        if is_a_nodes(start.elapsed()) {
            // It is back in a moment.
            self.arrivals.prove(from);
        }
        if let Err(error) = carried {
            tracing::debug!(%from, %error, "a connection to the leader broke");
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

/// What the other side proved. Whether its certificate holds was judged in the handshake.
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
