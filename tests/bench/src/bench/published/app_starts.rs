//! Applications that start: each connects, logs in with AppRole, and reads secrets that its
//! identity has not read before.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use tokio::task::JoinSet;

use super::Setup;
use crate::Failure;
use crate::load::{Client, run_load};
use crate::openbao::Timeouts;
use crate::vault::Servers;

const IDENTITIES: usize = 200;
const SECRETS_PER_APP: usize = 20;
/// The number of sets of secrets. An identity reads each set once, which keeps it within Coffer's
/// limit of 10,000 new reads.
const SETS: usize = 200;

pub async fn measure(setup: &Setup) -> Result<(), Failure> {
    measure_coffer(setup).await?;
    measure_openbao(setup).await
}

async fn measure_coffer(setup: &Setup) -> Result<(), Failure> {
    let cluster = setup.start_coffer().await?;
    let mut logins = Vec::new();
    for number in 0..IDENTITIES {
        let name = format!("app-{number}");
        let line = format!("access token create -qy {name} --role reader --names secret/*");
        let token = cluster.managers[0].coffer(&line)?;
        logins.push(json!({ "role_id": name, "secret_id": token }).to_string());
    }
    measure_system(setup, "coffer", &cluster.servers, logins).await
}

async fn measure_openbao(setup: &Setup) -> Result<(), Failure> {
    let cluster = setup.start_openbao(Timeouts::Default).await?;
    cluster.root.post_with_retry(0, "/sys/auth/approle", json!({ "type": "approle" })).await?;

    let mut tasks = JoinSet::new();
    for number in 0..IDENTITIES {
        tasks.spawn(create_role(cluster.root.clone(), format!("app-{number}")));
    }
    let logins = tasks.join_all().await.into_iter().collect::<Result<_, _>>()?;
    measure_system(setup, "openbao", &cluster.servers, logins).await
}

/// Creates a role that issues OpenBao's default kind of token, and returns the body of its login
/// request.
async fn create_role(root: Servers, name: String) -> std::io::Result<String> {
    let path = format!("/auth/approle/role/{name}");
    let role = json!({ "role_id": name, "token_policies": ["bench"], "token_ttl": "1h" });
    root.post_with_retry(0, &path, role).await?;

    let response = root.post_with_retry(0, &format!("{path}/secret-id"), json!({})).await?;
    Ok(json!({ "role_id": name, "secret_id": response["data"]["secret_id"] }).to_string())
}

async fn measure_system(
    setup: &Setup,
    system: &str,
    servers: &Servers,
    logins: Vec<String>,
) -> Result<(), Failure> {
    servers.fill(SECRETS_PER_APP, SETS).await?;

    let mut servers = servers.clone();
    servers.token.clear();
    let starter = AppStarter { servers, logins: logins.into(), starts: Arc::default() };
    for clients in [1, 16] {
        let latencies = run_load(vec![starter.clone(); clients], setup.duration()).await?;
        setup.report_rate(&format!("starts-{clients}"), system, &latencies);
    }
    Ok(())
}

/// A client that starts one application after another. Its clones share their count of starts.
#[derive(Clone)]
struct AppStarter {
    servers: Servers,
    /// The body of each identity's login request.
    logins: Arc<[String]>,
    starts: Arc<AtomicUsize>,
}

impl Client for AppStarter {
    async fn request(&mut self) -> Result<(), Failure> {
        let start = self.starts.fetch_add(1, Ordering::Relaxed);
        let login = &self.logins[start % IDENTITIES];
        let set = start / IDENTITIES;
        if set >= SETS {
            return Err("further reads would be repeats: raise IDENTITIES".into());
        }

        let mut connection = self.servers.connect(0).await?;
        let response = connection.call("POST", "/auth/approle/login", login).await?;
        let token = response["auth"]["client_token"].as_str().ok_or("no token")?;

        let mut connection = connection.for_api("/v1", format!("X-Vault-Token: {token}\r\n"));
        for secret in 0..SECRETS_PER_APP {
            connection.call("GET", &format!("/secret/data/{secret}/{set}"), "").await?;
        }
        Ok(())
    }
}
