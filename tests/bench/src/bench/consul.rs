//! A three-server Consul cluster to compare Coffer with. The setup favors Consul: it has no access
//! control, no audit log, and no TLS between the servers.

use std::path::Path;
use std::process::{Child, Command};
use std::{fs, io};

use serde_json::json;

use crate::Failure;
use crate::daemon::Scratch;
use crate::vault::Servers;

/// The servers' HTTPS ports. Each uses the next port for Raft, and the one after that for gossip.
const PORTS: [u16; 3] = [23_740, 23_743, 23_746];

/// Three servers that keep their Raft logs on disk.
pub struct ConsulCluster {
    pub servers: Servers,
    children: Vec<Child>,
    scratch: Scratch,
}

impl ConsulCluster {
    /// Starts the servers, which elect a leader only when all three are voters.
    pub async fn start(program: &Path, parent: &Path) -> Result<Self, Failure> {
        let scratch = Scratch::new(parent, "consul")?;
        let servers = Servers::self_signed(scratch.path())?;
        let mut cluster = Self { servers, children: Vec::new(), scratch };
        PORTS.into_iter().try_for_each(|port| cluster.spawn(program, port))?;
        let servers = &mut cluster.servers;
        servers.retry(0, "PUT", "/kv/ready", "").await?;
        let leader = servers.retry(0, "GET", "/status/leader", "").await?;
        let leader = PORTS.iter().position(|port| leader == format!("127.0.0.1:{}", port + 1));
        servers.addrs.swap(0, leader.ok_or("Consul has no leader")?);
        Ok(cluster)
    }

    fn spawn(&mut self, program: &Path, port: u16) -> io::Result<()> {
        let home = self.scratch.path().join(port.to_string());
        fs::create_dir(&home)?;
        let config = json!({
            "server": true,
            "bootstrap_expect": PORTS.len(),
            "node_name": format!("server-{port}"),
            "data_dir": "data",
            "bind_addr": "127.0.0.1",
            "retry_join": [format!("127.0.0.1:{}", PORTS[0] + 2)],
            "retry_interval": "1s",
            "ports": {
                "https": port, "server": port + 1, "serf_lan": port + 2,
                "http": -1, "dns": -1, "serf_wan": -1,
            },
            "cert_file": "../cert.pem",
            "key_file": "../key.pem",
            "limits": { "http_max_conns_per_client": 100_000 },
            "performance": { "raft_multiplier": 1 },
            "disable_update_check": true,
        });
        fs::write(home.join("config.json"), config.to_string())?;
        let mut command = Command::new(program);
        let log = fs::File::create(home.join("log"))?;
        command.args(["agent", "-config-file=config.json"]).current_dir(home);
        let child = command.stdout(log).spawn()?;
        self.servers.addrs.push(format!("127.0.0.1:{port}"));
        self.servers.pids.push(child.id());
        self.children.push(child);
        Ok(())
    }
}

impl Drop for ConsulCluster {
    fn drop(&mut self) {
        for child in &mut self.children {
            child.kill().ok();
            child.wait().ok();
        }
    }
}
