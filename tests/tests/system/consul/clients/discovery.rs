//! Traefik and Prometheus follow a service on three hosts, over TLS and through a follower.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use coffer_tests::hosts::Hosts;
use coffer_tests::http::{HttpResponse, try_http_get};
use coffer_tests::node::unique_address;
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Daemon, Node, cluster, consul_api, needs, programs, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::Shell;
use crate::access::people::{Background, as_root};

/// The pause between requests, which limits the load to 50 requests per second.
const REQUEST_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// A running Traefik and Prometheus, and their addresses.
struct Clients {
    traefik: String,
    traefik_api: String,
    prometheus: String,
    _processes: [Background; 2],
}

impl Clients {
    fn start(shell: &Shell) -> Self {
        let [traefik, traefik_api, prometheus] = [(); 3].map(|()| unique_address());
        let server = consul_api::addr(shell.node);
        let scratch = shell.node.scratch();
        scratch.file("api.pem", as_root(shell.node, "cluster api --ca").as_bytes());

        let endpoint = json!({"address": server, "scheme": "https", "tls": {"ca": "api.pem"}});
        let provider = json!({"watch": true, "exposedByDefault": false, "endpoint": endpoint});
        let config = json!({
            "global": {"checkNewVersion": false},
            "api": {"insecure": true},
            "entryPoints": {"web": {"address": traefik}, "traefik": {"address": traefik_api}},
            "providers": {"consulCatalog": provider},
        });
        scratch.file("traefik.yml", config.to_string().as_bytes());

        let config = json!({"scrape_configs": [{
            "job_name": "web",
            "scrape_interval": "2s",
            "consul_sd_configs": [{
                "server": server,
                "scheme": "https",
                "tls_config": {"ca_file": "api.pem"},
                "refresh_interval": "1s",
            }],
        }]});
        scratch.file("prometheus.yml", config.to_string().as_bytes());

        let processes = [
            shell.spawn("traefik --configFile traefik.yml"),
            shell.spawn(&format!("prometheus --log.level warn --web.listen-address {prometheus}")),
        ];
        Self { traefik, traefik_api, prometheus, _processes: processes }
    }

    /// Waits until Traefik routes to exactly `count` tasks, and each has responded with `version`.
    #[track_caller]
    fn wait_for_routes(&self, count: usize, version: u32) {
        wait_until(&format!("Traefik has {count} servers"), || {
            let service = fetch_json(&self.traefik_api, "/api/http/services/web@consulcatalog");
            service["loadBalancer"]["servers"].as_array().map(Vec::len) == Some(count)
        });
        let mut bodies = BTreeSet::new();
        wait_until(&format!("{count} tasks respond with version {version}"), || {
            let body = try_http_get(&self.traefik, "/").map(|response| response.body);
            bodies.extend(body.filter(|body| body.ends_with(&format!("}} {version}\n"))));
            bodies.len() == count
        });
    }

    #[track_caller]
    fn wait_for_metric(&self, query: &str, value: &str) {
        wait_until(&format!("Prometheus reports {query} = {value}"), || {
            let response = fetch_json(&self.prometheus, &format!("/api/v1/query?query={query}"));
            response["data"]["result"][0]["value"][1] == value
        });
    }

    /// Sends requests through Traefik while `change` runs, and asserts that all of them succeed.
    fn assert_no_failures(&self, name: &str, change: impl FnOnce()) {
        let stop = AtomicBool::new(false);
        let responses = thread::scope(|scope| {
            let load = scope.spawn(|| self.request_until(&stop));
            let guard = StopOnDrop(&stop);
            change();
            drop(guard);
            load.join().unwrap()
        });
        let statuses =
            responses.iter().map(|response| response.as_ref().map(|response| response.status));
        let failed: Vec<_> = statuses.filter(|status| *status != Some(200)).collect();
        println!("{name}: {} of {} requests failed", failed.len(), responses.len());
        assert!(failed.is_empty() && !responses.is_empty(), "{name}: {failed:?}");
    }

    fn request_until(&self, stop: &AtomicBool) -> Vec<Option<HttpResponse>> {
        let mut responses = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            responses.push(try_http_get(&self.traefik, "/"));
            thread::sleep(REQUEST_INTERVAL);
        }
        responses
    }
}

fn fetch_json(addr: &str, path: &str) -> Value {
    let response = try_http_get(addr, path);
    response.and_then(|response| serde_json::from_str(&response.body).ok()).unwrap_or_default()
}

fn create_service(node: &Node) {
    let flags = "service create -q --name web --replicas-max-per-node 1 --env VERSION=1 \
        --label consul.port=8080 --label traefik.enable=true \
        --label traefik.http.routers.web.rule=PathPrefix(`/`) --update-monitor 1s \
        --health-start-period 1m --health-start-interval 1s --health-cmd";
    let check = "bash -c ': </dev/tcp/127.0.0.1/8080'";
    let rest = [check, "--", "python3", "-c", include_str!("web.py")];
    node.coffer(&flags.split(' ').chain(rest).collect::<Vec<_>>()).assert_success();
}

/// Suspends the leader until another manager takes over. Killing it would also kill its task.
fn replace_leader(nodes: &[Node], daemons: &[Daemon]) {
    let mut others: Vec<_> = nodes.iter().collect();
    let leader = cluster::leader(&others);
    others.remove(leader);
    daemons[leader].signal(Signal::STOP);
    cluster::leader(&others);
    daemons[leader].signal(Signal::CONT);
    nodes.iter().for_each(cluster::wait_for_write);
}

#[test]
#[ignore = "needs Traefik: run .ci/interop consul"]
fn traefik_and_prometheus_follow_a_changing_service() {
    needs::programs(&["python3"]);
    let hosts = Hosts::for_test(3);
    let nodes = [0, 1, 2].map(|index| Node::for_test().on_host(&hosts, index));
    let node = &nodes[1];
    let path = programs::install(node.scratch(), &["traefik", "prometheus"]);
    let daemons = cluster::form(&nodes);
    node.coffer(&["cluster", "update", "--consul-addr", "8500"]).assert_success();
    let shell = Shell {
        node,
        path,
        token: consul_api::create_token_with_role(node, "proxy", "viewer", "web"),
    };
    let clients = Clients::start(&shell);
    create_service(node);
    clients.wait_for_routes(1, 1);

    clients.assert_no_failures("scaling up", || {
        node.coffer(&["service", "scale", "web=3"]).assert_success();
        clients.wait_for_routes(3, 1);
    });
    clients.assert_no_failures("rolling update", || {
        node.coffer(&["service", "update", "--env-add", "VERSION=2", "web"]).assert_success();
        clients.wait_for_routes(3, 2);
    });
    clients.wait_for_metric("count(version==2)", "3");
    clients.assert_no_failures("leader change", || replace_leader(&nodes, &daemons));
    clients.assert_no_failures("scaling down", || {
        node.coffer(&["service", "scale", "web=1"]).assert_success();
        clients.wait_for_routes(1, 2);
        clients.wait_for_metric("count(up)", "1");
    });
}
