//! Fault-injecting TCP proxies between managers. Each manager advertises its proxy's address, and
//! each direction between two managers has its own rule. Traffic can be held or delayed, and
//! connections can break or overtake each other. All managers share one source address, so a proxy
//! looks in `/proc` to find out which manager opened a connection. That needs root, because a
//! daemon hides its descriptors even from its own user. Other users can run only two managers.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, socket};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::scratch::random_number;

/// The kernel's retransmission timeout for lost packets.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// The number of chunks that a link holds in each direction.
const CHUNKS_IN_FLIGHT_MAX: usize = 16;

/// Starts a proxy that calls `route` with each connection's zero-based index to choose its
/// destination. Returns the proxy's address.
pub fn proxy(mut route: impl FnMut(usize) -> String + Send + 'static) -> io::Result<String> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for (index, node) in listener.incoming().enumerate() {
            let manager = std::net::TcpStream::connect(route(index));
            if let (Ok(node), Ok(manager)) = (node, manager) {
                forward(&node, &manager);
                forward(&manager, &node);
            }
        }
    });
    Ok(address)
}

/// Copies bytes in one direction until the stream closes.
fn forward(from: &std::net::TcpStream, to: &std::net::TcpStream) {
    if let (Ok(mut from), Ok(mut to)) = (from.try_clone(), to.try_clone()) {
        std::thread::spawn(move || io::copy(&mut from, &mut to));
    }
}

/// The faults applied to traffic from one manager to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Holds all traffic, as if packets were dropped and retransmitted later.
    pub is_held: bool,
    /// Delays data by one to two times this amount, independently for each connection.
    pub delay_ms: u64,
    /// The percentage of chunks that are lost, and arrive only after a retransmission.
    pub lost_percent: u64,
    /// The bandwidth limit per connection, or 0 for unlimited.
    pub kib_per_sec: u64,
    /// Changing this counter breaks all existing connections.
    pub breaks: u64,
}

/// The rules for all links, indexed by sender and then by receiver.
pub type Rules = Vec<Vec<Rule>>;

type Pids = Arc<Mutex<Vec<Option<u32>>>>;

/// The proxies for a set of managers.
pub struct Proxies {
    rules: watch::Sender<Rules>,
    pids: Pids,
    _runtime: Runtime,
}

impl Proxies {
    /// Starts one proxy for each pair of addresses. It listens on the first address and forwards to
    /// the second.
    pub fn start(routes: &[(String, String)]) -> Self {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            runtime.worker_threads(1).enable_all().build().expect("the runtime should start");
        let count = routes.len();
        let rules = watch::Sender::new(vec![vec![Rule::default(); count]; count]);
        let pids: Pids = Arc::new(Mutex::new(vec![None; count]));
        for (to, (proxy, target)) in routes.iter().enumerate() {
            let listener = runtime
                .block_on(TcpListener::bind(proxy))
                .expect("the proxy address should be free");
            let rules = rules.subscribe();
            let pids = Arc::clone(&pids);
            let target = target.clone();
            runtime.spawn(serve(listener, target, to, rules, pids));
        }
        Self { rules, pids, _runtime: runtime }
    }

    /// Sets a manager's current PID.
    pub fn set_pid(&self, manager: usize, pid: Option<u32>) {
        self.pids.lock().unwrap_or_else(PoisonError::into_inner)[manager] = pid;
    }

    /// Changes the rules.
    pub fn change(&self, change: impl FnOnce(&mut Rules)) {
        self.rules.send_modify(change);
    }

    /// Delays all traffic, so that a round trip takes this long on average.
    pub fn set_round_trip_ms(&self, millis: u64) {
        self.change(|rules| {
            for rule in rules.iter_mut().flatten() {
                rule.delay_ms = millis.div_ceil(3);
            }
        });
    }

    /// Clears all faults.
    pub fn heal(&self) {
        self.change(|rules| {
            for rule in rules.iter_mut().flatten() {
                *rule = Rule { breaks: rule.breaks, ..Rule::default() };
            }
        });
    }
}

async fn serve(
    listener: TcpListener,
    target: String,
    to: usize,
    rules: watch::Receiver<Rules>,
    pids: Pids,
) {
    while let Ok((stream, source)) = listener.accept().await {
        let target = target.clone();
        let rules = rules.clone();
        let pids = Arc::clone(&pids);
        tokio::spawn(async move {
            let proxy = stream.local_addr().expect("the stream should be connected");
            let current_pids = pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let from =
                tokio::task::spawn_blocking(move || dialer(source, proxy, to, &current_pids)).await;

            // If the connecting manager cannot be identified, it has already disconnected.
            let Ok(Some(from)) = from else { return };
            let Ok(upstream) = TcpStream::connect(target).await else { return };

            stream.set_nodelay(true).ok();
            upstream.set_nodelay(true).ok();
            let (from_read, from_write) = stream.into_split();
            let (to_read, to_write) = upstream.into_split();
            tokio::select! {
                () = relay(from_read, to_write, from, to, rules.clone()) => {}
                () = relay(to_read, from_write, to, from, rules) => {}
            }
        });
    }
}

/// Forwards bytes in one direction according to its rule, until either side closes or the
/// connection is broken.
async fn relay(
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    from: usize,
    to: usize,
    mut rules: watch::Receiver<Rules>,
) {
    let breaks = rules.borrow()[from][to].breaks;
    let mut break_watch = rules.clone();
    let (in_flight_tx, mut in_flight) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);

    // Read ahead of the delay, so that chunks travel side by side, as they do on a real link.
    let reading = async move {
        let mut bytes = vec![0; 64 << 10];
        while let Ok(count @ 1..) = reader.read(&mut bytes).await {
            if in_flight_tx.send((Instant::now(), bytes[..count].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((sent_at, chunk)) = in_flight.recv().await {
            if rules.wait_for(|rules| !rules[from][to].is_held).await.is_err() {
                return;
            }

            let Rule { delay_ms: delay, lost_percent, kib_per_sec, .. } = rules.borrow()[from][to];
            if random_number() % 100 < lost_percent {
                sleep(RETRANSMIT_DELAY).await;
            }
            if delay > 0 {
                sleep_until(sent_at + Duration::from_millis(delay + random_number() % delay)).await;
            }
            if kib_per_sec > 0 {
                let bytes = u64::try_from(chunk.len()).expect("the count fits in u64");
                sleep(Duration::from_micros(bytes * 1_000_000 / (kib_per_sec << 10))).await;
            }

            if writer.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };

    tokio::select! {
        _ = async { tokio::join!(reading, writing) } => {}
        _ = break_watch.wait_for(|rules| rules[from][to].breaks != breaks) => {}
    }
}

/// Returns the manager whose process owns the other end of a connection.
fn dialer(source: SocketAddr, proxy: SocketAddr, to: usize, pids: &[Option<u32>]) -> Option<usize> {
    if !rustix::process::geteuid().is_root() {
        assert_eq!(pids.len(), 2, "only root can tell which of several managers connected");
        return Some(1 - to);
    }

    let inode = inode(source, proxy)?;
    let find_socket = |pid: u32| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        let name = format!("socket:[{inode}]");
        descriptors.flatten().find(|descriptor| {
            fs::read_link(descriptor.path()).is_ok_and(|target| target.as_os_str() == name.as_str())
        })
    };
    pids.iter().position(|pid| pid.and_then(find_socket).is_some())
}

/// Returns the inode of the socket at the dialing end of a connection. This queries the single
/// socket, because reading the kernel's whole table takes milliseconds, which is too slow under
/// load.
fn inode(source: SocketAddr, proxy: SocketAddr) -> Option<u32> {
    let (SocketAddr::V4(source), SocketAddr::V4(proxy)) = (source, proxy) else { return None };
    let family = 2;
    let protocol = 6;

    let mut request = Vec::with_capacity(72);
    // Build the netlink header: the length, `SOCK_DIAG_BY_FAMILY`, `NLM_F_REQUEST`, and zero for
    // the sequence number and port.
    request.extend([72_u32.to_ne_bytes(), [0; 4], [0; 4], [0; 4]].concat());
    request[4..6].copy_from_slice(&20_u16.to_ne_bytes());
    request[6..8].copy_from_slice(&1_u16.to_ne_bytes());

    // Match IPv4 TCP sockets in any state.
    request.extend([family, protocol, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    request.extend([source.port().to_be_bytes(), proxy.port().to_be_bytes()].concat());
    for ip in [source.ip(), proxy.ip()] {
        request.extend(ip.octets());
        request.extend([0; 12]);
    }

    // Match any interface, and do not filter by socket cookie.
    request.extend([0; 4]);
    request.extend([0xff; 8]);

    let diag_socket =
        socket(AddressFamily::NETLINK, SocketType::RAW, Some(netlink::SOCK_DIAG)).ok()?;
    rustix::net::send(&diag_socket, &request, SendFlags::empty()).ok()?;
    let mut response = [0; 1_024];
    let (length, _) = rustix::net::recv(&diag_socket, &mut response, RecvFlags::empty()).ok()?;

    let is_found = response[4..6] == 20_u16.to_ne_bytes();
    let inode = response[..length].get(84..88).filter(|_| is_found)?;
    Some(u32::from_ne_bytes(inode.try_into().ok()?)).filter(|inode| *inode != 0)
}
