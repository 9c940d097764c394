//! HTTPS clients for Vault's API, and a Coffer cluster that serves it.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use coffer_pki::pem::pem_to_der;
use rustix::process::Signal;
use rustls::client::Resumption;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use crate::Failure;
use crate::daemon::{Daemon, Mode, wait_for_leader};
use crate::engine::Engine;

/// The number of servers in a cluster.
pub const NODES: usize = 3;
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
const VALUE_BYTES: usize = 1_024;

/// The processes of a Coffer or OpenBao cluster.
#[allow(async_fn_in_trait, reason = "both implementations are in this crate")]
pub trait Cluster {
    fn servers(&self) -> &Servers;

    fn pids(&self) -> Vec<u32>;

    /// Returns the index of the leader.
    async fn leader(&self) -> io::Result<usize>;

    /// Kills a node, and waits for it to exit.
    fn kill(&mut self, node: usize) -> io::Result<()>;

    async fn start_again(&mut self, node: usize) -> io::Result<()>;
}

/// The addresses and credentials of a cluster. The first node leads a new cluster.
#[derive(Clone)]
pub struct Servers {
    pub addrs: Vec<String>,
    pub token: String,
    tls: TlsConnector,
}

impl Servers {
    /// Creates an empty list of servers whose certificates chain to `ca`.
    pub fn with_ca(ca: &str) -> Result<Self, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pem_to_der(ca)?.into_iter().map(Into::into));
        let provider = Arc::new(coffer_ciphers::classical_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();

        // An application that starts has no earlier session to resume.
        config.resumption = Resumption::disabled();
        Ok(Self { addrs: Vec::new(), token: String::new(), tls: Arc::new(config).into() })
    }

    /// Like `with_ca`, for a new `cert.pem` and `key.pem` in a directory.
    pub fn self_signed(directory: &Path) -> Result<Self, Failure> {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
            -subj /CN=bench -keyout key.pem -out cert.pem -addext subjectAltName=IP:127.0.0.1 \
            -addext basicConstraints=CA:FALSE";
        let mut openssl = Command::new("openssl");
        crate::run(openssl.args(request.split(' ')).current_dir(directory))?;
        Self::with_ca(&fs::read_to_string(directory.join("cert.pem"))?)
    }

    pub async fn connect(&self, node: usize) -> io::Result<Engine> {
        let tcp = TcpStream::connect(&self.addrs[node]).await?;
        tcp.set_nodelay(true)?;
        let stream = self.tls.connect(tcp.peer_addr()?.ip().into(), tcp).await?;
        let header =
            (!self.token.is_empty()).then(|| format!("Authorization: Bearer {}\r\n", self.token));
        Ok(Engine::from_stream(stream).for_api("/v1", header.unwrap_or_default()))
    }

    /// Waits until every node accepts writes.
    pub async fn wait_until_ready(&self) -> io::Result<()> {
        for node in 0..NODES {
            self.post_with_retry(node, "/secret/data/ready", json!({ "data": { "a": "b" } }))
                .await?;
        }
        Ok(())
    }

    /// Creates the secrets `secret/FOLDER/SECRET`, where both names count from 0.
    pub async fn fill(&self, folders: usize, secrets: usize) -> io::Result<()> {
        let mut tasks = JoinSet::new();
        for folder in 0..folders {
            let servers = self.clone();
            tasks.spawn(async move {
                for secret in 0..secrets {
                    let path = format!("/secret/data/{folder}/{secret}");
                    servers.retry(0, "POST", &path, &secret_body(0)).await?;
                }
                Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    }

    /// Posts JSON, retrying while the cluster starts.
    pub async fn post_with_retry(&self, node: usize, path: &str, body: Value) -> io::Result<Value> {
        self.retry(node, "POST", path, &body.to_string()).await
    }

    /// Sends a request, retrying while the cluster starts.
    pub async fn retry(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> io::Result<Value> {
        let start = Instant::now();
        loop {
            let result = async { self.connect(node).await?.call(method, path, body).await }.await;
            if result.is_ok() || start.elapsed() > STARTUP_TIMEOUT {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Returns the body of a write, with a value that differs for each number.
pub fn secret_body(number: usize) -> String {
    format!(r#"{{"data":{{"password":"{number:x<VALUE_BYTES$}"}}}}"#)
}

/// Three managers with default limits and the API port on.
pub struct CofferCluster {
    /// The servers, with a token that may only use `secret/`.
    pub servers: Servers,
    pub managers: Vec<Daemon>,
}

impl CofferCluster {
    pub async fn start(cofferd: &Path, parent: &Path) -> Result<Self, Failure> {
        let managers = Daemon::cluster(cofferd, parent, NODES.try_into()?, Mode::WithApi).await?;
        let leader = &managers[0];

        let mut servers = Servers::with_ca(&leader.coffer("cluster api --ca")?)?;
        servers.addrs = managers.iter().map(Daemon::api_addr).collect();
        servers.token =
            leader.coffer("access token create -qy bench --role developer --names secret/*")?;
        servers.wait_until_ready().await?;
        Ok(Self { servers, managers })
    }
}

impl Cluster for CofferCluster {
    fn servers(&self) -> &Servers {
        &self.servers
    }

    fn pids(&self) -> Vec<u32> {
        self.managers.iter().map(Daemon::pid).collect()
    }

    async fn leader(&self) -> io::Result<usize> {
        wait_for_leader(&self.managers).await
    }

    fn kill(&mut self, node: usize) -> io::Result<()> {
        self.managers[node].stop(Signal::KILL)
    }

    async fn start_again(&mut self, node: usize) -> io::Result<()> {
        self.managers[node].start_again()
    }
}
