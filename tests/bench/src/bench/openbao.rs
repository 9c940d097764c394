//! Runs a real OpenBao whose PKI engine stores each certificate in Raft storage. The setup favors
//! OpenBao: it has one node and no audit device, and listens on a Unix socket without TLS.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use serde_json::{Value, json};
use tonic::Status;

use crate::daemon::Scratch;
use crate::engine::Engine;
use crate::load::Client;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const CLUSTER_ADDR: &str = "127.0.0.1:23769";

/// A running, unsealed server.
pub struct OpenBao {
    child: Child,
    token: String,
    scratch: Scratch,
}

/// A client that sends the same signing request repeatedly.
pub struct Signer {
    connection: Engine,
    body: String,
}

impl OpenBao {
    /// Starts a server with a P-256 CA that signs for any name below `domain`.
    pub async fn start(program: &Path, parent: &Path, domain: &str) -> io::Result<Self> {
        let scratch = Scratch::new(parent, "openbao")?;
        let config = json!({
            "storage": { "raft": { "path": scratch.path(), "performance_multiplier": 1 } },
            "listener": [
                { "unix": { "address": scratch.path().join("api.sock") } },
                { "tcp": { "address": "127.0.0.1:0", "cluster_address": CLUSTER_ADDR, "tls_disable": true } },
            ],
            "api_addr": "http://127.0.0.1",
            "cluster_addr": format!("https://{CLUSTER_ADDR}"),
            "log_level": "error",
        });
        let file = scratch.path().join("config.json");
        fs::write(&file, config.to_string())?;
        let mut command = Command::new(program);
        let child = command.args(["server", "-config"]).arg(file).stdout(Stdio::null()).spawn()?;
        let mut bao = Self { child, token: String::new(), scratch };
        let keys = bao
            .post_with_retry("/sys/init", json!({ "secret_shares": 1, "secret_threshold": 1 }))
            .await?;
        bao.token = keys["root_token"].as_str().unwrap_or_default().to_owned();
        bao.post_with_retry("/sys/unseal", json!({ "key": keys["keys"][0] })).await?;
        bao.post_with_retry("/sys/mounts/pki", json!({ "type": "pki" })).await?;
        let root = json!({ "common_name": "root", "key_type": "ec", "key_bits": 256 });
        bao.post_with_retry("/pki/root/generate/internal", root).await?;
        let role = json!({
            "allowed_domains": domain,
            "allow_subdomains": true,
            "key_type": "ec",
            "no_store": false,
            "ttl": "168h",
        });
        bao.post_with_retry("/pki/roles/bench", role).await?;
        Ok(bao)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub async fn signer(&self, csr: &str, name: &str) -> io::Result<Signer> {
        let body = json!({ "csr": csr, "common_name": name }).to_string();
        Ok(Signer { connection: self.connect().await?, body })
    }

    async fn connect(&self) -> io::Result<Engine> {
        let connection = Engine::connect(&self.scratch.path().join("api.sock")).await?;
        Ok(connection.for_api("/v1", format!("X-Vault-Token: {}\r\n", self.token)))
    }

    /// Sends a request, retrying while the server starts and elects itself.
    async fn post_with_retry(&self, path: &str, body: Value) -> io::Result<Value> {
        let start = Instant::now();
        let body = body.to_string();
        loop {
            let result = async { self.connect().await?.call("POST", path, &body).await }.await;
            if result.is_ok() || start.elapsed() > STARTUP_TIMEOUT {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

impl Drop for OpenBao {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Client for Signer {
    async fn ask(&mut self) -> Result<(), Status> {
        Ok(self.connection.call("POST", "/pki/sign/bench", &self.body).await.map(drop)?)
    }
}
