//! The DNS port. It responds from this manager's own state, so it needs no leader.

mod datagram;

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use coffer_compat_consul::dns::{self, Catalog, QUERY_BYTES_MAX, Transport};
use coffer_core::node::connection_slots::ConnectionLimits;
use coffer_core::state::State;
use coffer_os::entropy;
use coffer_os::side_runtime::{NICE, SideRuntime};
use rustix::net::sockopt::set_socket_send_buffer_size;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::connection_slots::ConnectionSlots;
use crate::node::Daemon;
use datagram::DatagramSocket;

/// The limit on TCP connections, counted by source address. When it is reached, the oldest
/// connection of the address with the most connections is closed.
const CONNECTIONS: ConnectionLimits = ConnectionLimits { total: 256, per_key: 64 };
/// The limit on open connections, including evicted ones that have not closed yet.
const OPEN_MAX: usize = CONNECTIONS.total + 16;
/// How long a TCP client may take to send its next query and read the response.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds the kernel memory that a TCP client can occupy by not reading its responses.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// The delay after a socket error, which allows time for resources to be freed.
const RETRY: Duration = Duration::from_millis(50);

/// The DNS server, if it is on. Its clients are anonymous, so it has its own low-priority threads,
/// where a flood delays neither Raft nor API calls. Dropping it closes its sockets.
#[derive(Default)]
pub(super) struct DnsPort(Option<(SocketAddr, SideRuntime)>);

impl DnsPort {
    /// Opens, moves or closes the port. Returns the reason if it cannot be opened.
    pub(super) async fn refresh(
        &mut self,
        daemon: &Arc<Daemon>,
        desired: Option<SocketAddr>,
    ) -> Option<String> {
        if let Some((_, runtime)) = self.0.take_if(|(addr, _)| Some(*addr) != desired) {
            runtime.stop().await;
        }
        let addr = desired.filter(|_| self.0.is_none())?;
        match start(daemon, addr) {
            Ok(runtime) => {
                tracing::info!(%addr, "serving DNS");
                self.0 = Some((addr, runtime));
                None
            }
            Err(error) => Some(format!("cannot listen on {addr}: {error}")),
        }
    }
}

fn start(daemon: &Arc<Daemon>, addr: SocketAddr) -> io::Result<SideRuntime> {
    let udp = UdpSocket::bind(addr)?;
    let tcp = std::net::TcpListener::bind(addr)?;
    tcp.set_nonblocking(true)?;
    set_socket_send_buffer_size(&tcp, SEND_BUFFER_BYTES)?;
    let runtime = SideRuntime::start("cofferd-dns", NICE);
    let handle = runtime.handle();
    let _guard = handle.enter();
    let udp = DatagramSocket::new(udp)?;
    let tcp = TcpListener::from_std(tcp)?;
    runtime.spawn(serve_udp(udp, Arc::clone(daemon)));
    runtime.spawn(serve_tcp(tcp, Arc::clone(daemon)));
    Ok(runtime)
}

async fn serve_udp(socket: DatagramSocket, daemon: Arc<Daemon>) {
    let mut buffer = [0; QUERY_BYTES_MAX];
    loop {
        let Ok((length, path)) = socket.receive(&mut buffer).await else {
            sleep(RETRY).await;
            continue;
        };
        if let Some(response) = respond(&daemon, &buffer[..length], Transport::Udp) {
            socket.send(&response, &path);
        }
        yield_now().await;
    }
}

async fn serve_tcp(listener: TcpListener, daemon: Arc<Daemon>) {
    let slots = ConnectionSlots::new(CONNECTIONS);
    let permits = Arc::new(Semaphore::new(OPEN_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(RETRY).await;
            continue;
        };
        let mut slot = slots.acquire(from.ip());
        let daemon = Arc::clone(&daemon);
        tokio::spawn(async move {
            slot.run_while_held(serve_connection(stream, &daemon)).await.ok();
            drop(permit);
        });
    }
}

async fn serve_connection(mut stream: TcpStream, daemon: &Daemon) {
    stream.set_nodelay(true).ok();
    while timeout(EXCHANGE_TIMEOUT, exchange(&mut stream, daemon)).await == Ok(Some(())) {
        yield_now().await;
    }
}

/// Responds to one query. Returns `None` if the connection must be closed.
async fn exchange(stream: &mut TcpStream, daemon: &Daemon) -> Option<()> {
    let mut buffer = [0; QUERY_BYTES_MAX];
    let query = buffer.get_mut(..usize::from(stream.read_u16().await.ok()?))?;
    stream.read_exact(query).await.ok()?;
    let response = respond(daemon, query, Transport::Tcp)?;
    let length = u16::try_from(response.len()).ok()?.to_be_bytes();
    stream.write_all(&[length.as_slice(), &response].concat()).await.ok()
}

fn respond(daemon: &Daemon, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let manager =
        daemon.manager().ok().filter(|manager| manager.consensus().conflict_index().is_none())?;
    // Take a view, because borrowing the state would keep Raft from applying entries meanwhile.
    let catalog = LocalCatalog(manager.consensus().view().state);
    dns::respond(query, transport, &catalog, u64::from_le_bytes(entropy::random()))
}

struct LocalCatalog(State);

impl Catalog for LocalCatalog {
    fn service(&self, name: &str, tag: Option<&str>) -> Vec<SocketAddr> {
        self.0.healthy_addresses(name, tag)
    }

    fn node(&self, name: &str) -> Option<IpAddr> {
        self.0.catalog_node(name).map(|node| node.address)
    }
}
