//! HTTPS clients for Vault's API, and a three-node OpenBao cluster to compare Coffer with.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use coffer_pki::pem::pem_to_der;
use rustls::client::Resumption;
use rustls::crypto::ring::kx_group;
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::Failure;
use crate::daemon::Scratch;
use crate::engine::Engine;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// The nodes' API ports. Each node also uses the following port.
const PORTS: [u16; 3] = [23_760, 23_762, 23_764];

/// A cluster that serves Vault's or Consul's API. Its first node is the leader.
#[derive(Clone)]
pub struct Servers {
    pub addrs: Vec<String>,
    pub pids: Vec<u32>,
    pub token: String,
    ca: String,
    tls: TlsConnector,
}

fn connector(
    ca: &str,
    kx_groups: Vec<&'static dyn SupportedKxGroup>,
) -> Result<TlsConnector, Failure> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pem_to_der(ca)?.into_iter().map(Into::into));
    let provider = Arc::new(CryptoProvider { kx_groups, ..coffer_ciphers::classical_provider() });
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    // A script has no earlier session to resume.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config).into())
}

impl Servers {
    /// Creates an empty list of servers whose certificates chain to `ca`.
    pub fn with_ca(ca: &str) -> Result<Self, Failure> {
        let tls = connector(ca, coffer_ciphers::classical_provider().kx_groups)?;
        let ca = ca.to_owned();
        Ok(Self { addrs: Vec::new(), pids: Vec::new(), token: String::new(), ca, tls })
    }

    /// Returns the same servers, with a client that prefers P-384 as some hardened systems do.
    pub fn preferring_p384(&self) -> Result<Self, Failure> {
        let kx_groups = vec![kx_group::SECP384R1, kx_group::SECP256R1, kx_group::X25519];
        Ok(Self { tls: connector(&self.ca, kx_groups)?, ..self.clone() })
    }

    /// Like `with_ca`, for a new `cert.pem` and `key.pem` in a directory.
    pub fn self_signed(directory: &Path) -> Result<Self, Failure> {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
            -subj /CN=bench -keyout key.pem -out cert.pem -addext subjectAltName=IP:127.0.0.1 \
            -addext basicConstraints=CA:FALSE";
        let mut openssl = Command::new("openssl");
        crate::packages::run(openssl.args(request.split(' ')).current_dir(directory))?;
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

/// Three voters with Raft storage, TLS and a file audit device, and KV v2 at `secret/`.
pub struct OpenBaoCluster {
    pub servers: Servers,
    pub root_token: String,
    children: Vec<Child>,
    scratch: Scratch,
}

impl OpenBaoCluster {
    /// Starts the cluster, and logs in with a token that may only use `secret/`.
    pub async fn start(program: &Path, parent: &Path) -> Result<Self, Failure> {
        let scratch = Scratch::new(parent, "openbao")?;
        let servers = Servers::self_signed(scratch.path())?;
        let mut cluster =
            Self { servers, root_token: String::new(), children: Vec::new(), scratch };
        PORTS.into_iter().try_for_each(|port| cluster.spawn(program, port))?;
        cluster.unseal().await?;
        cluster.root_token.clone_from(&cluster.servers.token);
        let servers = &mut cluster.servers;
        servers.post_with_retry(0, "/sys/mounts/secret", json!({ "type": "kv-v2" })).await?;
        let policy = r#"path "secret/*" { capabilities = ["create", "update", "read", "list"] }"#;
        servers.post_with_retry(0, "/sys/policies/acl/bench", json!({ "policy": policy })).await?;
        let login = servers
            .post_with_retry(0, "/auth/token/create", json!({ "policies": ["bench"] }))
            .await?;
        servers.token = login["auth"]["client_token"].as_str().ok_or("no token")?.to_owned();
        Ok(cluster)
    }

    fn spawn(&mut self, program: &Path, port: u16) -> io::Result<()> {
        let home = self.scratch.path().join(port.to_string());
        let addr = format!("127.0.0.1:{port}");
        fs::create_dir(&home)?;
        let first_port = PORTS[0];
        let cluster_port = port + 1;
        let config = format!(
            r#"storage "raft" {{
                path = "."
                retry_join {{
                    leader_api_addr = "https://127.0.0.1:{first_port}"
                    leader_ca_cert_file = "../cert.pem"
                }}
            }}
            listener "tcp" {{
                address = "{addr}"
                tls_cert_file = "../cert.pem"
                tls_key_file = "../key.pem"
            }}
            audit "file" "file" {{
                options {{ file_path = "audit.log" }}
            }}
            api_addr = "https://{addr}"
            cluster_addr = "https://127.0.0.1:{cluster_port}""#
        );
        fs::write(home.join("config.hcl"), config)?;
        let mut command = Command::new(program);
        let log = fs::File::create(home.join("log"))?;
        command.args(["server", "-config=config.hcl"]).current_dir(home);
        let child = command.stdout(Stdio::null()).stderr(log).spawn()?;
        self.servers.addrs.push(addr);
        self.servers.pids.push(child.id());
        self.children.push(child);
        Ok(())
    }

    /// Initializes and unseals the nodes, and waits until all are voters and auditing is on.
    async fn unseal(&mut self) -> Result<(), Failure> {
        let servers = &mut self.servers;
        let start = Instant::now();
        let shares = json!({ "secret_shares": 1, "secret_threshold": 1 });
        let keys = servers.post_with_retry(0, "/sys/init", shares).await?;
        servers.token = keys["root_token"].as_str().ok_or("no root token")?.to_owned();
        for node in 0..PORTS.len() {
            servers.post_with_retry(node, "/sys/unseal", json!({ "key": keys["keys"][0] })).await?;
        }
        while start.elapsed() < STARTUP_TIMEOUT {
            let mut leader = servers.connect(0).await?;
            let raft = leader.call("GET", "/sys/storage/raft/configuration", "").await?;
            let members = raft["data"]["config"]["servers"].as_array().into_iter().flatten();
            if members.filter(|member| member["voter"] == true).count() == PORTS.len()
                && leader.call("GET", "/sys/audit", "").await?["data"]["file/"].is_object()
            {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        Err("timed out waiting for OpenBao's voters and audit device".into())
    }
}

impl Drop for OpenBaoCluster {
    fn drop(&mut self) {
        for child in &mut self.children {
            child.kill().ok();
            child.wait().ok();
        }
    }
}
