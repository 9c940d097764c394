//! The clients of Coffer's, Vault's and Consul's APIs, which run throughout the test.
//!
//! Vault's and Consul's clients each increment a counter with check-and-set, so a delayed request
//! cannot overwrite a later one. Every read must return at least the last acknowledged value.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, OnceLock};
use std::thread::{self, Scope};
use std::time::Duration;

use coffer_tests::scratch::{random_name, random_number};
use coffer_tests::vault_api::{self, Client, Reply};
use coffer_tests::{Node, Run, Wire, wait_for};
use data_encoding::BASE64;
use serde_json::json;

use crate::operations::writers::WriteTracker;

const PAUSE: Duration = Duration::from_secs(4);
const VAULT_COUNTER: &str = "secret/data/app/counter";
const CONSUL_COUNTER: &str = "kv/app/counter";
/// A script that writes the value `$0` with the real `bao` and `consul` clients, and reads it back.
const PROGRAMS: &str = r#"
printf "$0" | bao kv put secret/app/cli value=-
test "$(bao kv get -field=value secret/app/cli)" = "$0"
export CONSUL_CACERT="$VAULT_CACERT"
consul kv put app/cli "$0"
test "$(consul kv get app/cli)" = "$0"
consul catalog services | grep -x external"#;

#[derive(Default)]
pub struct Clients {
    pub writes: WriteTracker,
    /// The last acknowledged values of the counters.
    pub vault: AtomicU64,
    pub consul: AtomicU64,
    /// The last value that a blocking query returned.
    pub watched: AtomicU64,
    endpoints: Mutex<Vec<Endpoint>>,
    token: OnceLock<String>,
    /// A `PATH` with `bao` and `consul`.
    path: String,
}

/// The APIs of one manager.
#[derive(Clone)]
pub struct Endpoint {
    vault: Client,
    pub consul: Client,
}

impl Clients {
    pub fn new(path: String) -> Self {
        Self { path, ..Self::default() }
    }

    /// Sends all further requests to these managers. The token stays the same for the whole run.
    pub fn connect(&self, managers: &[&Node]) {
        let token = self
            .token
            .get_or_init(|| vault_api::create_token_with_role(managers[0], "app", "admin", "*"));
        let endpoints = managers.iter().map(|node| Endpoint {
            vault: Client::for_node(node).with_token(token),
            consul: Client::consul_tls(node).with_token(token),
        });
        *self.endpoints.lock().unwrap() = endpoints.collect();
    }

    /// Returns the APIs of a random manager.
    pub fn endpoint(&self) -> Endpoint {
        let endpoints = self.endpoints.lock().unwrap();
        endpoints[usize::try_from(random_number()).unwrap() % endpoints.len()].clone()
    }

    /// Creates the counters, and registers an instance in the catalog.
    pub fn create_objects(&self) {
        let Endpoint { vault, consul } = self.endpoint();
        vault.post(VAULT_COUNTER, &json!({"data": {"n": 0}})).expect(200);
        consul.put(CONSUL_COUNTER, "0").expect(200);
        consul.put("agent/service/register", r#"{"Name": "external", "Port": 80}"#).expect(200);
    }

    pub fn spawn<'a>(
        &'a self,
        scope: &'a Scope<'a, '_>,
        nodes: &'a [Node],
        is_over: &'a AtomicBool,
    ) {
        for node in nodes {
            let wire = Wire::lazy(node);
            scope.spawn(move || repeat(is_over, PAUSE, || self.writes.write(&wire)));
        }
        scope.spawn(move || repeat(is_over, PAUSE, || self.increment_vault()));
        scope.spawn(move || repeat(is_over, PAUSE, || self.increment_consul()));
        let mut index = 0;
        scope.spawn(move || repeat(is_over, PAUSE / 10, || self.watch(&mut index)));
    }

    pub fn increment_vault(&self) -> Option<()> {
        let floor = self.vault.load(SeqCst);
        let current =
            successful_reply(self.endpoint().vault.try_send("GET", VAULT_COUNTER, b""))?.data();
        let value = current["data"]["n"].as_u64().unwrap();
        assert!(value >= floor, "Vault's API acknowledged {floor}, and then returned {value}");
        let options = json!({"cas": current["metadata"]["version"]});
        let body = json!({"data": {"n": value + 1}, "options": options}).to_string();
        let reply = self.endpoint().vault.try_send("POST", VAULT_COUNTER, body.as_bytes());
        successful_reply(reply.filter(|reply| !reply.text().contains("check-and-set")))?;
        self.vault.fetch_max(value + 1, SeqCst);
        Some(())
    }

    pub fn increment_consul(&self) -> Option<()> {
        let (value, current) = self.read_consul("")?;
        let path = format!("{CONSUL_COUNTER}?cas={}", current.json[0]["ModifyIndex"]);
        let body = (value + 1).to_string();
        let reply = self.endpoint().consul.try_send("PUT", &path, body.as_bytes());
        successful_reply(reply).filter(|reply| reply.json == true)?;
        self.consul.fetch_max(value + 1, SeqCst);
        Some(())
    }

    fn read_consul(&self, query: &str) -> Option<(u64, Reply)> {
        let floor = self.consul.load(SeqCst);
        let path = format!("{CONSUL_COUNTER}{query}");
        let reply = successful_reply(self.endpoint().consul.try_send("GET", &path, b""))?;
        let bytes = BASE64.decode(reply.json[0]["Value"].as_str().unwrap().as_bytes()).unwrap();
        let value: u64 = String::from_utf8(bytes).unwrap().parse().unwrap();
        assert!(value >= floor, "Consul's API acknowledged {floor}, and then returned {value}");
        Some((value, reply))
    }

    fn watch(&self, index: &mut u64) -> Option<()> {
        let (value, reply) = self.read_consul(&format!("?index={index}&wait=10m"))?;
        *index = reply.index();
        self.watched.store(value, SeqCst);
        Some(())
    }

    pub fn wake_watcher(&self) {
        wait_for("a write to the watched key", || self.increment_consul());
    }

    pub fn run_programs(&self) {
        let Endpoint { vault, consul } = self.endpoint();
        let mut shell = vault.command("sh");
        shell.args(["-ec", PROGRAMS, &random_name()]).env("PATH", &self.path);
        shell.env("CONSUL_HTTP_ADDR", consul.url());
        Run::execute(shell.env("CONSUL_HTTP_TOKEN", consul.token().unwrap()), b"").assert_success();
    }

    pub fn summary(&self) -> String {
        let Self { writes, vault, consul, .. } = self;
        format!("{} configs, {vault:?} Vault and {consul:?} Consul writes", writes.total())
    }
}

fn repeat<T>(is_over: &AtomicBool, pause: Duration, mut request: impl FnMut() -> T) {
    while !is_over.load(SeqCst) {
        request();
        thread::sleep(pause);
    }
}

/// Returns a successful response, or `None` if the manager is unavailable. Panics on a client
/// error, which a real client would not retry.
#[track_caller]
fn successful_reply(reply: Option<Reply>) -> Option<Reply> {
    let reply = reply.filter(|reply| reply.status < 500)?;
    reply.expect(200);
    Some(reply)
}
