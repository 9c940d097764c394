//! Applications that start: each connects, logs in with AppRole, and reads secrets that its
//! identity has not read before.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use tokio::task::JoinSet;
use tonic::Status;

use crate::Failure;
use crate::daemon::Daemon;
use crate::load::Client;
use crate::vault::{OpenBaoCluster, Servers};

/// The number of secrets that an application reads.
pub const SECRETS_PER_APP: usize = 20;
/// The secrets are at `FOLDER/SECRET/SET`, and each start reads one set.
pub const FOLDER: &str = "apps";

/// A client that starts one application after another. Its clones share their count of starts.
#[derive(Clone)]
pub struct AppStarter {
    servers: Servers,
    /// The body of each identity's login request.
    logins: Arc<[String]>,
    sets: usize,
    starts: Arc<AtomicUsize>,
}

impl AppStarter {
    /// Creates identities that may read `secret/` in Coffer.
    pub fn for_coffer(
        manager: &Daemon,
        servers: &Servers,
        identities: usize,
        sets: usize,
    ) -> Result<Self, Failure> {
        let mut logins = Vec::new();
        for number in 0..identities {
            let name = format!("app-{number}");
            let line = format!("access token create -qy {name} --role reader --names secret/*");
            logins
                .push(json!({ "role_id": name, "secret_id": manager.coffer(&line)? }).to_string());
        }
        Ok(Self::new(servers, logins, sets))
    }

    /// Like `for_coffer`, with roles that issue OpenBao's default kind of token.
    pub async fn for_openbao(
        cluster: &OpenBaoCluster,
        identities: usize,
        sets: usize,
    ) -> Result<Self, Failure> {
        let mut root = cluster.servers.clone();
        root.token.clone_from(&cluster.root_token);
        root.post_with_retry(0, "/sys/auth/approle", json!({ "type": "approle" })).await?;

        let mut tasks = JoinSet::new();
        for number in 0..identities {
            tasks.spawn(create_role(root.clone(), format!("app-{number}")));
        }
        let logins = tasks.join_all().await.into_iter().collect::<Result<_, _>>()?;
        Ok(Self::new(&cluster.servers, logins, sets))
    }

    fn new(servers: &Servers, logins: Vec<String>, sets: usize) -> Self {
        let mut servers = servers.clone();
        servers.token.clear();
        Self { servers, logins: logins.into(), sets, starts: Arc::default() }
    }

    pub fn pids(&self) -> &[u32] {
        &self.servers.pids
    }
}

impl Client for AppStarter {
    async fn ask(&mut self) -> Result<(), Status> {
        let start = self.starts.fetch_add(1, Ordering::Relaxed);
        let login = &self.logins[start % self.logins.len()];
        let set = start / self.logins.len();
        if set >= self.sets {
            return Err(Status::out_of_range("further reads would be repeats: raise --identities"));
        }

        let mut connection = self.servers.connect(0).await?;
        let response = connection.call("POST", "/auth/approle/login", login).await?;
        let token = response["auth"]["client_token"].as_str();
        let token = token.ok_or_else(|| Status::internal("the login returned no token"))?;

        let mut connection = connection.for_api("/v1", format!("X-Vault-Token: {token}\r\n"));
        for secret in 0..SECRETS_PER_APP {
            connection.call("GET", &format!("/secret/data/{FOLDER}/{secret}/{set}"), "").await?;
        }
        Ok(())
    }
}

/// Creates a role in OpenBao, and returns the body of its login request.
async fn create_role(root: Servers, name: String) -> std::io::Result<String> {
    let path = format!("/auth/approle/role/{name}");
    let role = json!({ "role_id": name, "token_policies": ["bench"], "token_ttl": "1h" });
    root.post_with_retry(0, &path, role).await?;

    let response = root.post_with_retry(0, &format!("{path}/secret-id"), json!({})).await?;
    Ok(json!({ "role_id": name, "secret_id": response["data"]["secret_id"] }).to_string())
}
