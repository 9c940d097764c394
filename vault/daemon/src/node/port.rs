//! Binds the node port, on which other nodes connect to this one.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use coffer_os::address::{self, DEFAULT_LISTEN};
use coffer_os::host_port::HostPort;
use coffer_os::port_holder::port_holder;
use coffer_os::simulation::{self, Port};
use coffer_raft::RpcHandler;
use coffer_storage::{dir, home};
use coffer_tls::Tls;
use futures_util::future::BoxFuture;

use super::{Daemon, InitError};

/// The default port, which a Docker Swarm on the same machine also uses.
const SWARM_PORT: u16 = 2377;
/// The file in the state directory with the listen address that was chosen at init or join.
const LISTEN_ADDR_FILE: &str = "listen-addr";
/// The fallback listen address when Docker Swarm has the default port.
const SECOND_LISTEN: SocketAddr = SocketAddr::new(DEFAULT_LISTEN.ip(), SWARM_PORT + 1);

/// The addresses that a client passes to init or join. Empty if not specified.
#[derive(Clone, Copy, Default)]
pub struct Addresses<'a> {
    pub listen: &'a str,
    pub advertise: &'a str,
}

/// A function that serves the node port until its last argument completes. It is injected, so that
/// this module does not depend on the API.
pub type ServeNodes = fn(
    NodePort,
    Arc<Tls>,
    RpcHandler,
    Arc<Daemon>,
    BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>>;

/// A node port that is bound but not yet being served.
pub struct NodePort {
    pub(crate) listener: Port,
}

impl NodePort {
    /// Binds the port. If it is in use, the error names the process and explains how to choose
    /// another.
    pub(crate) async fn bind(addr: SocketAddr) -> io::Result<Self> {
        match Port::bind(addr).await {
            Ok(listener) => Ok(Self { listener }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                let holder = simulation::blocking(move || port_holder(addr)).await?;
                Err(io::Error::new(error.kind(), port_in_use_message(addr, holder)))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the listen address, including the port that the kernel chose if 0 was requested.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Daemon {
    /// Returns the ports that this daemon's flags select.
    pub(crate) fn local_ports(&self) -> Vec<u16> {
        [self.config.confiner.reserved_ports(), &[self.config.listen.port()]].concat()
    }

    /// Fails if the requested listen address differs from the current one.
    pub fn require_listener(&self, requested: &str) -> Result<(), InitError> {
        let listen = self.listen_addr().map_err(InitError::Port)?;
        Ok(address::require_listener(requested, listen)?)
    }

    /// Binds the node port when entering a cluster, and returns it with the advertise address. The
    /// listen address is saved for later starts.
    pub(super) async fn first_node_port(
        &self,
        addresses: Addresses<'_>,
    ) -> Result<(NodePort, String), InitError> {
        let mut listen = address::listen_override(addresses.listen, self.config.listen)?;
        let mut port = NodePort::bind(listen.unwrap_or(self.config.listen)).await;
        let is_taken = port.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
        if is_taken && listen.is_none() && self.may_use_second_port(addresses.advertise) {
            tracing::info!(
                "port {SWARM_PORT} is already in use, so this node uses {SECOND_LISTEN}"
            );
            (listen, port) = (Some(SECOND_LISTEN), NodePort::bind(SECOND_LISTEN).await);
        }
        let (port, addr) = self.resolve_advertise_addr(port, addresses.advertise)?;
        let saved = match listen {
            Some(_) => self.save_listen_addr(&port).await,
            None => self.forget_listen_addr(),
        };
        saved.map_err(InitError::Port)?;
        Ok((port, addr))
    }

    /// Returns whether the configured listen and advertise addresses allow this node to use the
    /// fallback port.
    fn may_use_second_port(&self, advertise: &str) -> bool {
        let requested = advertise.parse::<SocketAddr>().ok().or(self.config.advertise);
        self.config.listen == DEFAULT_LISTEN
            && requested.is_none_or(|addr| addr.port() == SECOND_LISTEN.port())
    }

    /// Returns the listen address for a joining node. A cluster that runs alongside a Docker Swarm
    /// uses the fallback port on all nodes, even on Docker workers, where the default port is free.
    pub(crate) fn listen_addr_for_join(
        &self,
        remote: &str,
        requested: String,
        advertise: &str,
    ) -> String {
        let is_fallback_port = HostPort::parse(remote, SWARM_PORT)
            .is_ok_and(|remote| remote.port() == SECOND_LISTEN.port());
        let use_fallback =
            requested.is_empty() && is_fallback_port && self.may_use_second_port(advertise);
        if use_fallback { SECOND_LISTEN.to_string() } else { requested }
    }

    /// Binds the node port, and returns it with the advertise address.
    pub(super) async fn node_port(&self, advertise: &str) -> Result<(NodePort, String), InitError> {
        self.resolve_advertise_addr(self.bind_node_port().await, advertise)
    }

    pub(super) async fn bind_node_port(&self) -> io::Result<NodePort> {
        NodePort::bind(self.listen_addr()?).await
    }

    fn resolve_advertise_addr(
        &self,
        port: io::Result<NodePort>,
        advertise: &str,
    ) -> Result<(NodePort, String), InitError> {
        let port = port.map_err(InitError::Port)?;
        let listen = port.local_addr().map_err(InitError::Port)?;
        let addr = address::advertised(advertise, self.config.advertise, listen)?;
        Ok((port, addr.to_string()))
    }

    /// Returns the listen address. The daemon's flag takes precedence over the saved address.
    fn listen_addr(&self) -> io::Result<SocketAddr> {
        if self.config.listen != DEFAULT_LISTEN {
            return Ok(self.config.listen);
        }
        let path = self.config.state_dir.join(LISTEN_ADDR_FILE);
        match home::at(&self.config.state_dir).root()?.read(LISTEN_ADDR_FILE) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).trim_end().parse().map_err(|_| {
                let path = path.display();
                io::Error::other(format!(
                    "{path} does not contain a valid IP:PORT: correct or remove it"
                ))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(DEFAULT_LISTEN),
            Err(error) => Err(error),
        }
    }

    async fn save_listen_addr(&self, port: &NodePort) -> io::Result<()> {
        let home = home::at(&self.config.state_dir);
        let line = format!("{}\n", port.local_addr()?);
        let write = move || dir::replace(home.root()?.as_ref(), LISTEN_ADDR_FILE, line.as_bytes());
        simulation::blocking(write).await?
    }

    pub(super) fn forget_listen_addr(&self) -> io::Result<()> {
        match home::at(&self.config.state_dir).root()?.remove(LISTEN_ADDR_FILE) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Err(_) | Ok(()) => Ok(()),
        }
    }
}

fn port_in_use_message(addr: SocketAddr, holder: Option<(u32, String)>) -> String {
    let held_by = match holder {
        Some((pid, name)) => format!(" by {name} (process {pid})"),
        None if addr.port() == SWARM_PORT => {
            ", perhaps by Docker Swarm, which uses the same port".to_owned()
        }
        None => String::new(),
    };
    format!(
        "{addr} is already in use{held_by}: start cofferd with another port, such as --listen-addr 0.0.0.0:2378"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_error_names_holder_and_alternative() {
        let dockerd = Some((812, "dockerd".to_owned()));
        for (addr, holder, expected) in [
            ("0.0.0.0:2377", dockerd, "0.0.0.0:2377 is already in use by dockerd (process 812): "),
            ("0.0.0.0:2377", None, "0.0.0.0:2377 is already in use, perhaps by Docker Swarm, "),
            ("0.0.0.0:7777", None, "0.0.0.0:7777 is already in use: "),
        ] {
            let text = port_in_use_message(addr.parse().unwrap(), holder);
            assert!(text.starts_with(expected) && text.contains("--listen-addr"), "{text}");
        }
    }
}
