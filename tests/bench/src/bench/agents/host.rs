//! The machine of a simulated worker: a source address on the real network, and a disk in memory.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use coffer_os::simulation::{BoxedFuture, Listener, Simulation, Stream, simulate};
use coffer_storage::dir::{Dir, StoredFile};
use tokio::net::TcpSocket;

tokio::task_local! {
    /// The address from which the current task connects.
    pub(super) static ADDRESS: Ipv4Addr;
}

/// Makes the workers in this process connect from their `ADDRESS`.
pub(super) fn install() {
    simulate(Box::new(Hosts { start: Instant::now() }));
}

struct Hosts {
    start: Instant,
}

impl Simulation for Hosts {
    fn connect(&self, addr: SocketAddr) -> BoxedFuture<io::Result<Box<dyn Stream>>> {
        let source = ADDRESS.try_get().unwrap_or(Ipv4Addr::UNSPECIFIED);
        Box::pin(async move {
            let socket = TcpSocket::new_v4()?;
            socket.bind((source, 0).into())?;
            socket.set_nodelay(true)?;
            Ok(Box::new(socket.connect(addr).await?) as Box<dyn Stream>)
        })
    }

    fn listen(&self, _addr: SocketAddr) -> BoxedFuture<io::Result<Arc<dyn Listener>>> {
        unreachable!("a worker has no port")
    }

    fn steady(&self) -> Duration {
        self.start.elapsed()
    }

    fn flush_latency(&self) -> Duration {
        Duration::ZERO
    }

    fn hostname(&self) -> String {
        "simulated".to_owned()
    }

    fn end(&self, code: i32) {
        std::process::exit(code);
    }
}

/// A directory in memory, which needs neither flushes nor a file descriptor.
#[derive(Default)]
pub(super) struct MemoryDir(Mutex<BTreeMap<String, Arc<MemoryFile>>>);

#[derive(Default)]
struct MemoryFile(Mutex<Vec<u8>>);

impl MemoryDir {
    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Arc<MemoryFile>>> {
        self.0.lock().expect("no panics")
    }

    fn file(&self, name: &str) -> io::Result<Arc<MemoryFile>> {
        Ok(Arc::clone(self.files().get(name).ok_or(io::ErrorKind::NotFound)?))
    }
}

impl Dir for MemoryDir {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        Ok(self.file(name)?.0.lock().expect("no panics").clone())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        self.files().insert(name.to_owned(), Arc::default());
        self.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let file = self.files().remove(from).ok_or(io::ErrorKind::NotFound)?;
        self.files().insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name);
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn subdir(&self, _name: &str) -> io::Result<Arc<dyn Dir>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        Ok(self.file(name)?)
    }
}

impl StoredFile for MemoryFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end = start + bytes.len();

        let mut contents = self.0.lock().expect("no panics");
        if contents.len() < end {
            contents.resize(end, 0);
        }
        contents[start..end].copy_from_slice(bytes);
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}
