//! A three-node OpenBao cluster to compare Coffer with.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use serde_json::{Value, json};

use crate::Failure;
use crate::daemon::Scratch;
use crate::vault::{Cluster, NODES, STARTUP_TIMEOUT, Servers};

/// The nodes' API ports. Each node also uses the following port.
const PORTS: [u16; NODES] = [23_760, 23_762, 23_764];

/// The timeouts of OpenBao's Raft.
#[derive(Clone, Copy)]
pub enum Timeouts {
    Default,
    /// The shortest that `performance_multiplier` allows, which are close to Coffer's defaults.
    Short,
}

/// Three voters with Raft storage, TLS and a file audit device, and KV v2 at `secret/`.
pub struct OpenBaoCluster {
    /// The servers, with a token that may only use `secret/`.
    pub servers: Servers,
    /// The same servers, with the root token.
    pub root: Servers,
    program: PathBuf,
    unseal_key: Value,
    children: Vec<Child>,
    scratch: Scratch,
}

impl OpenBaoCluster {
    pub async fn start(program: &Path, parent: &Path, timeouts: Timeouts) -> Result<Self, Failure> {
        let scratch = Scratch::new(parent, "openbao")?;
        let servers = Servers::self_signed(scratch.path())?;
        let mut cluster = Self {
            root: servers.clone(),
            servers,
            program: program.to_owned(),
            unseal_key: Value::Null,
            children: Vec::new(),
            scratch,
        };
        for node in 0..NODES {
            cluster.configure(node, timeouts)?;
            cluster.children.push(cluster.spawn(node)?);
        }
        cluster.initialize().await?;

        let root = &cluster.root;
        root.post_with_retry(0, "/sys/mounts/secret", json!({ "type": "kv-v2" })).await?;
        let policy = r#"path "secret/*" { capabilities = ["create", "update", "read", "list"] }"#;
        root.post_with_retry(0, "/sys/policies/acl/bench", json!({ "policy": policy })).await?;
        let login =
            root.post_with_retry(0, "/auth/token/create", json!({ "policies": ["bench"] })).await?;

        cluster.servers = root.clone();
        cluster.servers.token =
            login["auth"]["client_token"].as_str().ok_or("no token")?.to_owned();
        cluster.servers.wait_until_ready().await?;
        Ok(cluster)
    }

    fn home(&self, node: usize) -> PathBuf {
        self.scratch.path().join(node.to_string())
    }

    fn configure(&mut self, node: usize, timeouts: Timeouts) -> io::Result<()> {
        let home = self.home(node);
        let port = PORTS[node];
        let addr = format!("127.0.0.1:{port}");
        let first_port = PORTS[0];
        let cluster_port = port + 1;
        let tuning = match timeouts {
            Timeouts::Default => "",
            Timeouts::Short => "performance_multiplier = 1",
        };
        let config = format!(
            r#"storage "raft" {{
                path = "."
                {tuning}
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

        fs::create_dir(&home)?;
        fs::write(home.join("config.hcl"), config)?;
        self.root.addrs.push(addr);
        Ok(())
    }

    fn spawn(&self, node: usize) -> io::Result<Child> {
        let log = fs::File::create(self.home(node).join("log"))?;
        let mut command = Command::new(&self.program);
        command.args(["server", "-config=config.hcl"]).current_dir(self.home(node));
        command.stdout(Stdio::null()).stderr(log).spawn()
    }

    /// Initializes and unseals the nodes, and waits until all are voters and auditing is on.
    async fn initialize(&mut self) -> Result<(), Failure> {
        let start = Instant::now();
        let shares = json!({ "secret_shares": 1, "secret_threshold": 1 });
        let keys = self.root.post_with_retry(0, "/sys/init", shares).await?;
        self.root.token = keys["root_token"].as_str().ok_or("no root token")?.to_owned();
        self.unseal_key = keys["keys"][0].clone();
        for node in 0..NODES {
            self.unseal(node).await?;
        }

        while start.elapsed() < STARTUP_TIMEOUT {
            let raft = self.root.retry(0, "GET", "/sys/storage/raft/configuration", "").await?;
            let members = raft["data"]["config"]["servers"].as_array().into_iter().flatten();
            let voters = members.filter(|member| member["voter"] == true).count();
            let devices = self.root.retry(0, "GET", "/sys/audit", "").await?;
            if voters == NODES && devices["data"]["file/"].is_object() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        Err("timed out waiting for OpenBao's voters and audit device".into())
    }

    async fn unseal(&self, node: usize) -> io::Result<()> {
        let body = json!({ "key": self.unseal_key });
        self.root.post_with_retry(node, "/sys/unseal", body).await.map(drop)
    }
}

impl Cluster for OpenBaoCluster {
    fn servers(&self) -> &Servers {
        &self.servers
    }

    fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    async fn leader(&self) -> io::Result<usize> {
        for node in 0..NODES {
            if self.root.retry(node, "GET", "/sys/leader", "").await?["is_self"] == true {
                return Ok(node);
            }
        }
        Err(io::Error::other("OpenBao has no leader"))
    }

    fn kill(&mut self, node: usize) -> io::Result<()> {
        self.children[node].kill()?;
        self.children[node].wait().map(drop)
    }

    async fn start_again(&mut self, node: usize) -> io::Result<()> {
        self.children[node] = self.spawn(node)?;
        self.unseal(node).await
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
