//! Sends the same requests to a real Consul and to Coffer, and compares the responses.

use std::process::Stdio;
use std::time::{Duration, Instant};

use coffer_tests::consul_api::{self, Client, Reply};
use coffer_tests::node::{clean_command, unique_address};
use coffer_tests::{cluster, programs, wait_until};
use serde_json::{Value, json};

use crate::access::people::Background;

/// One request per line, as `METHOD PATH [BODY]`. `$INDEX` is the last `X-Consul-Index` received.
const REQUESTS: &str = include_str!("compare/requests.txt");

/// Fields of Consul's catalog that Coffer omits or leaves empty.
const OMITTED: &str = "TaggedAddresses ServiceTaggedAddresses NodeMeta Proxy ServiceProxy Connect \
    ServiceConnect ServiceKind Definition CreateIndex ModifyIndex";

/// One of the two servers.
struct Server {
    client: Client,
    last_index: u64,
    /// The indexes of keys, in order of first appearance. Only the positions are comparable.
    key_indexes: Vec<Value>,
}

impl Server {
    fn new(client: Client) -> Self {
        Self { client, last_index: 0, key_indexes: Vec::new() }
    }

    fn send(&self, line: &str) -> Reply {
        let line = line.replace("$INDEX", &self.last_index.to_string());
        let (method, rest) = line.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        self.client.send(method, path, body.as_bytes())
    }

    /// Returns the comparable parts of a response. Coffer has its own error messages.
    fn summarize(&mut self, reply: &Reply) -> Value {
        if ![200, 404].contains(&reply.status) {
            return json!({"status": reply.status});
        }
        let index = reply.header("x-consul-index").map(|_| reply.index());
        self.last_index = index.unwrap_or(self.last_index);
        let mut body = serde_json::from_slice(&reply.body).unwrap_or_else(|_| json!(reply.text()));
        self.normalize(&mut body);
        json!({
            "status": reply.status,
            "has_index": index.map(|index| index > 0),
            "known_leader": reply.header("x-consul-knownleader"),
            "last_contact": reply.header("x-consul-lastcontact"),
            "is_json": reply.header("content-type") == Some("application/json"),
            "body": body,
        })
    }

    fn normalize(&mut self, value: &mut Value) {
        match value {
            Value::Array(elements) => {
                elements.retain(|element| element["CheckID"] != "serfHealth");
                elements.iter_mut().for_each(|element| self.normalize(element));
            }
            Value::Object(fields) if fields.contains_key("Key") => {
                for name in ["CreateIndex", "ModifyIndex"] {
                    fields[name] = self.position(&fields[name]).into();
                }
            }
            Value::Object(fields) => {
                // Consul lists itself as a service.
                fields.remove("consul");
                fields.remove("consul-network-segment");
                fields.retain(|name, _| !OMITTED.split(' ').any(|omitted| omitted == name));
                let is_on_node = fields.get("Node").is_some_and(Value::is_string);
                let is_node_field =
                    |name: &str| is_on_node && ["ID", "Node", "Address"].contains(&name);
                for (_, field) in fields.iter_mut().filter(|(name, _)| is_node_field(name)) {
                    *field = field.is_string().into();
                }
                for field in fields.values_mut() {
                    self.normalize(field);
                }
            }
            _ => {}
        }
    }

    fn position(&mut self, index: &Value) -> usize {
        self.key_indexes.iter().position(|existing| existing == index).unwrap_or_else(|| {
            self.key_indexes.push(index.clone());
            self.key_indexes.len() - 1
        })
    }

    /// Runs one line. `WATCH PATH REQUEST` returns the response to a query that `REQUEST` wakes.
    fn run(&mut self, line: &str) -> Value {
        let Some(rest) = line.strip_prefix("WATCH ") else {
            let start = Instant::now();
            let reply = self.send(line);
            let has_waited = start.elapsed() >= Duration::from_millis(200);
            assert!(has_waited || !line.ends_with("wait=200ms"), "{line} did not wait");
            return self.summarize(&reply);
        };
        let (path, change) = rest.split_once(' ').unwrap();
        let before = self.client.get(path).index();
        let mut watcher = self.client.connect().unwrap();
        watcher.start("GET", &format!("{path}&index={before}"), b"");
        self.send(change).expect(200);
        let reply = watcher.finish().unwrap();
        assert!(reply.index() > before, "{line} did not raise the index");
        self.summarize(&reply)
    }
}

fn start_consul() -> (Background, Client) {
    let addr = unique_address();
    let (ip, _) = addr.split_once(':').unwrap();
    let mut command = clean_command(&programs::consul());
    command.args(["agent", "-dev", "-node", "real", "-bind", ip, "-client", ip]);
    command.args(["-hcl", "disable_update_check = true"]);
    let process = Background(command.stdout(Stdio::null()).spawn().unwrap());
    let client = Client::consul(format!("{ip}:8500"));
    wait_until("Consul has registered itself", || {
        let reply = client.try_send("GET", "catalog/service/consul", b"");
        reply.is_some_and(|reply| reply.json[0]["NodeMeta"].is_object())
    });
    (process, client)
}

#[test]
#[ignore = "needs Consul: run .ci/interop consul"]
fn responses_match_those_of_a_real_consul() {
    let [node] = cluster::nodes();
    let (_process, client) = start_consul();
    let _daemon = node.start_cluster();
    let mut consul = Server::new(client);
    let mut coffer = Server::new(consul_api::enable(&node));
    let too_large = format!("PUT kv/large {}", "x".repeat(524_289));
    let lines = REQUESTS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut differences = Vec::new();
    for line in lines.chain([too_large.as_str()]) {
        let expected = consul.run(line);
        let actual = coffer.run(line);
        if expected != actual {
            differences.push(format!("{line:.100}\n  Consul: {expected}\n  Coffer: {actual}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
