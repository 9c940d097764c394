//! Hooks for the program's environment: the network, blocking threads, disk latency and process
//! exit. The hooks use the real machine unless a test has installed a simulation, which runs
//! several nodes in one process.
//!
//! Only a test that links this library can install a simulation; `cofferd` cannot. Without one,
//! each hook costs a single comparison, and none is on the read or write path.

mod wire;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

pub use wire::{Port, Wire};

/// A boxed future.
pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A bidirectional byte stream, like a TCP connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A listener for incoming connections.
pub trait Listener: Send + Sync {
    /// Accepts the next connection and returns it with the peer's address.
    fn accept(&self) -> BoxedFuture<io::Result<(Box<dyn Stream>, SocketAddr)>>;
    /// Returns the listening address.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// A simulation of several nodes on a single thread. Each call is made on behalf of the node that
/// is currently running.
pub trait Simulation: Send + Sync {
    /// Opens a connection.
    fn connect(&self, addr: SocketAddr) -> BoxedFuture<io::Result<Box<dyn Stream>>>;
    /// Listens on an address.
    fn listen(&self, addr: SocketAddr) -> BoxedFuture<io::Result<Arc<dyn Listener>>>;
    /// Returns the monotonic time since an arbitrary point, including time spent suspended.
    fn steady(&self) -> Duration;
    /// Returns the disk's current flush latency.
    fn flush_latency(&self) -> Duration;
    /// Returns this node's hostname.
    fn hostname(&self) -> String;
    /// Simulates a process exit, after which this node does nothing.
    fn end(&self, code: i32);
}

static SIMULATION: OnceLock<Box<dyn Simulation>> = OnceLock::new();

/// Installs a simulation for the rest of the process's lifetime. Later calls have no effect.
pub fn simulate(simulation: Box<dyn Simulation>) {
    SIMULATION.get_or_init(|| simulation);
}

/// Returns the installed simulation, if any.
pub fn simulation() -> Option<&'static dyn Simulation> {
    SIMULATION.get().map(Box::as_ref)
}

/// Runs blocking work on another thread. In a simulation, which is single-threaded, it runs inline.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if simulation().is_some() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

/// Like `blocking`, but infallible. It never returns if the runtime is shutting down.
pub async fn blocking_or_never<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if simulation().is_some() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(output) => output,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Exits the process, or the simulated node.
#[expect(clippy::exit, reason = "each caller documents why the process must exit")]
pub fn exit_node(code: i32) {
    match simulation() {
        None => std::process::exit(code),
        Some(simulation) => simulation.end(code),
    }
}
