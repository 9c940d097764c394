//! Keeps the API port's socket, names and certificate in line with the cluster's settings and this
//! node's role. The daemon's own flags take precedence, and apply in every role.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use coffer_core::cluster::api_port::ApiSettings;
use coffer_manager::Manager;
use coffer_manager::client_certificates::{ApiPort, PortStatus};
use coffer_os::clock;
use rustls::sign::CertifiedKey;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::secret_pair;
use super::{RemoteError, TlsFiles};
use crate::node::Daemon;

/// The daemon's flags for the API port.
pub(crate) struct HostOverride {
    pub(crate) addr: Option<SocketAddr>,
    /// Names in addition to the cluster's.
    pub(crate) names: Vec<String>,
    pub(crate) files: Option<TlsFiles>,
}

/// A listening socket.
pub(super) struct Socket {
    pub(super) listener: TcpListener,
    addr: SocketAddr,
    /// A channel that closes with the socket, which notifies its connections.
    pub(super) open: watch::Sender<()>,
}

/// A socket that follows a setting.
#[derive(Default)]
struct Listener {
    socket: Option<Socket>,
    problem: Option<String>,
}

/// The state of the API port and of Consul's port on this node.
#[derive(Default)]
pub(super) struct Port {
    host_addr: Option<SocketAddr>,
    host_names: Vec<String>,
    api: Listener,
    consul: Listener,
    /// The address at which this node should serve DNS.
    pub(super) dns_addr: Option<SocketAddr>,
    /// The cluster's settings, as of the last refresh.
    pub(super) settings: ApiSettings,
    /// The last usable certificate and key from the cluster's secrets.
    pair: Option<Arc<CertifiedKey>>,
    /// The revision of the settings at which the secrets were last read.
    pair_revision: Option<u64>,
    /// The time of the last read, if it failed. It is retried every second.
    pair_failed_secs: Option<u64>,
    root_creation: JoinSet<()>,
    status: PortStatus,
}

/// This node's effective settings. A node that is not a serving manager uses the defaults.
#[derive(Default)]
struct NodeSettings {
    api: ApiSettings,
    node_addr: String,
    revision: u64,
    lacks_root: bool,
}

impl Socket {
    async fn bind(addr: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        let addr = listener.local_addr()?;
        Ok(Self { listener, addr, open: watch::Sender::new(()) })
    }
}

impl Listener {
    async fn listen(&mut self, name: &str, desired: Option<SocketAddr>) {
        let previous = self.problem.take();
        if self.socket.as_ref().map(|socket| socket.addr) == desired {
            return;
        }
        let Some(addr) = desired else {
            self.socket = None;
            tracing::info!("{name} is closed");
            return;
        };
        if let Err(error) = self.move_to(addr).await {
            self.problem = Some(format!("cannot listen on {addr}: {error}"));
            if self.problem != previous {
                tracing::error!(%addr, %error, "cannot open {name}; retrying");
            }
        } else {
            tracing::info!(at = %addr, "{name} is open");
        }
    }

    /// Binds a new address. On failure the old one stays open, so that a remote admin can undo a
    /// mistake.
    async fn move_to(&mut self, addr: SocketAddr) -> io::Result<()> {
        let mut socket = Socket::bind(addr).await;
        let is_in_use =
            socket.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
        // The old socket itself may conflict with the new one if either address is a wildcard.
        if let Some(old) = self.socket.take_if(|old| is_in_use && old.addr.port() == addr.port()) {
            drop(old.listener);
            socket = Socket::bind(addr).await;
            if socket.is_err() {
                self.socket = Some(Socket { listener: TcpListener::bind(old.addr).await?, ..old });
            }
        }
        self.socket = Some(socket?);
        Ok(())
    }
}

impl NodeSettings {
    fn of(manager: &Manager) -> Option<Self> {
        manager.consensus().with_state(|state| {
            let cluster = state.cluster()?;
            let node = state.node(manager.node_id())?;
            Some(Self {
                api: cluster.settings.api.clone(),
                node_addr: node.addr.clone(),
                revision: state.api_revision(),
                lacks_root: cluster.api_root.is_none(),
            })
        })
    }
}

impl Port {
    /// Binds the daemon's own `--api-addr`, if it has one.
    pub(super) async fn new(
        addr: Option<SocketAddr>,
        names: Vec<String>,
    ) -> Result<Self, RemoteError> {
        let port = Self { host_names: names, ..Self::default() };
        let Some(addr) = addr else { return Ok(port) };
        let socket =
            Socket::bind(addr).await.map_err(|source| RemoteError::Listen { addr, source })?;
        tracing::info!(at = %socket.addr, "the API port is open");
        let host_addr = Some(socket.addr);
        Ok(Self { host_addr, api: Listener { socket: Some(socket), problem: None }, ..port })
    }

    pub(super) fn socket(&self) -> Option<&Socket> {
        self.api.socket.as_ref()
    }

    pub(super) fn consul_socket(&self) -> Option<&Socket> {
        self.consul.socket.as_ref()
    }

    pub(super) fn is_consul_plain(&self) -> bool {
        self.status.is_consul_plain
    }

    pub(super) fn pair(&self) -> Option<Arc<CertifiedKey>> {
        self.pair.clone()
    }

    /// Applies the current settings, retrying anything that failed before.
    pub(super) async fn refresh(&mut self, daemon: &Daemon) -> PortStatus {
        let manager = daemon.manager().ok();
        let settings = manager.as_deref().and_then(NodeSettings::of).unwrap_or_default();
        let addr = settings.api.addr.resolve(&settings.node_addr);
        self.api.listen("the API port", self.host_addr.or(addr)).await;
        self.status.listen_problem.clone_from(&self.api.problem);
        self.listen_for_consul(&settings).await;
        self.dns_addr = settings.api.dns.resolve(&settings.node_addr);
        self.load_pair(manager.as_deref(), settings.revision);
        let names = [&self.host_names, settings.api.names.as_slice()].concat();
        let to_port = |socket: &Socket| ApiPort { addr: socket.addr, names: names.clone() };
        self.status.port = self.socket().map(to_port);
        self.status.consul = self.consul_socket().map(to_port);
        let is_open = self.status.port.is_some() || self.status.consul.is_some();
        match manager.filter(|_| settings.lacks_root && is_open) {
            Some(manager) => self.create_root(manager),
            None => self.status.revision = settings.revision,
        }
        self.settings = settings.api;
        self.status.clone()
    }

    async fn listen_for_consul(&mut self, settings: &NodeSettings) {
        let desired = settings.api.consul.resolve(&settings.node_addr);
        self.consul.listen("the port for Consul's API", desired.unwrap_or_default()).await;
        // An old socket that stays open after a failed move keeps its protocol.
        if self.consul.problem.is_none() {
            self.status.is_consul_plain = settings.api.consul.is_plain;
        }
        self.status.consul_problem =
            desired.err().map(|error| error.to_string()).or_else(|| self.consul.problem.clone());
    }

    /// Loads the operator's certificate if the settings have changed, or if a retry is due. After a
    /// failure, the previous certificate stays in use.
    fn load_pair(&mut self, manager: Option<&Manager>, revision: u64) {
        let now_secs = clock::now().secs();
        // Retry a failure at most once a second.
        let is_retry_due = self.pair_failed_secs.take_if(|secs| *secs != now_secs).is_some();
        if self.pair_revision == Some(revision) && !is_retry_due {
            return;
        }
        self.pair_revision = Some(revision);

        let previous_problem = self.status.pair_problem.take();
        let state = manager.map(|manager| manager.consensus().view().state);
        let cluster = state.as_ref().and_then(|state| state.cluster());
        let secrets = cluster.and_then(|cluster| cluster.settings.api.certificate.secrets());
        let (Some(manager), Some(state), Some(secrets)) = (manager, state, secrets) else {
            // This node is not a manager, or the settings name no certificate.
            self.pair = None;
            return;
        };

        match secret_pair::current(manager, &state, secrets) {
            Ok(pair) => self.pair = Some(pair),
            Err(error) => {
                self.pair_failed_secs = Some(now_secs);

                // A manager that starts when only one of the two secrets has been rotated has no
                // previous certificate, so look for one among their earlier versions.
                if self.pair.is_none() {
                    self.pair = secret_pair::find_earlier_pair(manager, &state, secrets);
                }

                // Log a problem once, not on every retry.
                self.status.pair_problem = Some(error.to_string());
                if self.status.pair_problem != previous_problem {
                    tracing::warn!(%error, "cannot load the API port's new certificate");
                }
            }
        }
    }

    /// Creates the API root in the background, because that waits for a majority.
    fn create_root(&mut self, manager: Arc<Manager>) {
        self.root_creation.try_join_next();
        if !self.root_creation.is_empty() {
            return;
        }
        self.root_creation.spawn(async move {
            if let Err(error) = manager.api_root().await {
                tracing::debug!(%error, "cannot create the API root; retrying");
            }
        });
    }
}
