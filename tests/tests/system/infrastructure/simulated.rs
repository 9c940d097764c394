//! Tests load balancers, monitoring, a SIEM and CI systems without their programs. The other
//! modules here run the real ones.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use coffer_tests::http::exchange;
use coffer_tests::vault_api::{Client, create_token_with_role};
use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Daemon, Node, Run, cluster, consul_api, needs, wait_for, wait_until};
use serde_json::{Value, json};

use crate::access::issuer::Issuer;
use crate::access::people::{api_addr, as_root, assert_refused, serving_nodes, words};

const LOOKUP: &str = "auth/token/lookup-self";

/// Returns the first JSON line of `read` that matches, once there is one.
#[track_caller]
fn wait_for_record(read: impl Fn() -> String, matches: impl Fn(&Value) -> bool) -> Value {
    wait_for("the audit record", || {
        read().lines().filter_map(|line| serde_json::from_str(line).ok()).find(&matches)
    })
}

/// Runs curl against the API port.
fn curl(node: &Node, path: &str, flags: &[&str]) -> Run {
    needs::programs(&["curl"]);
    let ca = node.scratch().file("ca.pem", as_root(node, "cluster api --ca").as_bytes());
    let mut curl = coffer_tests::node::clean_command("curl".as_ref());
    curl.arg("-sS").arg("--cacert").arg(ca).args(flags);
    Run::execute(curl.arg(format!("https://{}{path}", api_addr(node))), b"")
}

/// Adds an issuer with static keys, and returns the cluster's audience.
fn add_issuer(node: &Node, issuer: &Issuer, flags: &str) -> String {
    let command = format!("access issuer add {flags} --keys -");
    node.coffer_with_input(&words(&command), issuer.state().keys().as_bytes()).assert_success();
    let jwt = issuer.state().sign("other", &json!({"iss": flags.rsplit(' ').next()}));
    let refusal = Client::for_node(node).post("auth/jwt/login", &json!({"jwt": jwt})).text();
    let audience = &refusal[refusal.find("coffer:").expect(&refusal)..];
    audience.split([' ', '"', '\\', '.', ',']).next().unwrap().to_owned()
}

#[test]
fn forwarded_address_counts_only_from_a_listed_balancer() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    Client::socket(&node).post("secret/data/db", &json!({"data": {}})).expect(200);
    let create = "access token create -qy app --role reader --names secret/* --from 192.0.2.7";
    let client = Client::for_node(&node).with_token(&as_root(&node, create));
    let status_from =
        |addresses| client.with_header("X-Forwarded-For", addresses).get("secret/data/db").status;
    assert_eq!(status_from("192.0.2.7"), 403);
    let everyone = words("cluster update --load-balancer 0.0.0.0/0=x-forwarded-for");
    assert!(node.coffer(&everyone).stderr.contains("anyone could forge their address"));

    as_root(&node, "cluster update --load-balancer 127.0.0.0/8=x-forwarded-for");
    wait_until("the balancer is trusted", || status_from("192.0.2.7") == 200);
    assert_eq!(status_from("198.51.100.1, 192.0.2.7"), 200);
    assert_eq!(status_from("192.0.2.7, 198.51.100.1"), 403, "the client wrote the first entry");
    assert_eq!(status_from("192.0.2.7, nonsense"), 400);
    let audit = || as_root(&node, "audit tail -n 1000 --format json");
    let record = wait_for_record(audit, |record| record["Address"] == "192.0.2.7");
    assert_eq!([&record["Identity"], &record["Balancer"]], ["app", "127.0.0.1"], "{record}");
    wait_for_record(audit, |record| {
        record["Detail"] == "set load-balancer=127.0.0.0/8=x-forwarded-for"
    });

    let forwarded = client.with_header("X-Forwarded-For", "192.0.2.7");
    forwarded.delete("secret/metadata/db").expect(403);
    let history = || as_root(&node, "audit --object secret/db --format json");
    wait_for_record(history, |record| record["Outcome"] == "PermissionDenied");

    as_root(&node, "cluster update --load-balancer none");
    wait_until("the balancer is no longer trusted", || status_from("192.0.2.7") == 403);
}

#[test]
fn proxy_header_is_required_from_a_balancer_and_cannot_aim_probes() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let admin = consul_api::enable(&node);
    wait_for("Consul's port", || admin.try_send("GET", "agent/services", b""));
    let register = |header: &str, check: Value| {
        let body = json!({"Name": "web", "Check": check}).to_string();
        let request = format!(
            "{header}PUT /v1/agent/service/register HTTP/1.1\r\nHost: coffer\r\nX-Consul-Token: {}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            admin.token().unwrap(),
            body.len()
        );
        exchange(&consul_api::addr(&node), request.as_bytes()).unwrap_or_default()
    };
    let header = "PROXY TCP4 192.0.2.7 192.0.2.1 40000 8500\r\n";
    let is_accepted = |header| register(header, json!({"TTL": "1m"})).starts_with("HTTP/1.1 200");
    assert!(!is_accepted(header));
    wait_until("the log has a hint", || daemon.log().contains("--load-balancer does not list"));

    as_root(&node, "cluster update --load-balancer 127.0.0.0/8=proxy-protocol");
    wait_until("the balancer is trusted", || is_accepted(header));
    assert_eq!(register("", json!({"TTL": "1m"})), "");
    let refusal = register(header, json!({"TCP": "192.0.2.7:22", "Interval": "10s"}));
    assert!(refusal.contains("an address that a load balancer has reported"), "{refusal}");

    let connect = |addr: &str, header: &str| {
        let mut stream = TcpStream::connect(addr).unwrap();
        stream.write_all(header.as_bytes()).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream
    };
    let is_served = |mut stream: &TcpStream| {
        let mut response = [0; 4_096];
        stream.write_all(b"HEAD / HTTP/1.1\r\nHost: coffer\r\n\r\n").is_ok()
            && stream.read(&mut response).is_ok_and(|length| length > 0)
    };
    let open = [api_addr(&node), consul_api::addr(&node)].map(|addr| connect(&addr, header));
    assert!(open.iter().all(is_served));
    as_root(&node, "cluster update --load-balancer none");
    wait_until("the balancer's connections are closed", || !open.iter().any(is_served));
}

#[test]
fn instance_whose_check_was_refused_is_not_passing() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let admin = consul_api::enable(&node);
    wait_for("Consul's port", || admin.try_send("GET", "agent/services", b""));
    let service = json!({"Name": "web", "Address": "192.0.2.7"}).to_string();
    let has_passing = || admin.get("health/service/web?passing").expect(200) != json!([]);
    admin.put("agent/service/register", &service).expect(200);
    assert!(has_passing());
    let check = json!({"Name": "alive", "ServiceID": "web", "TTL": "10s"});
    assert_ne!(admin.put("agent/check/register", check.to_string()).status, 200);
    assert!(!has_passing());
    admin.put("agent/service/register", &service).expect(200);
    assert!(has_passing());
}

#[test]
#[ignore = "needs curl: run .ci/run"]
fn tls_12_works_until_it_is_turned_off_and_metrics_need_a_token() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    Client::for_node(&node);
    let has_tls12 = || curl(&node, "/v1/sys/health", &["-f", "--tls-max", "1.2"]).code == Some(0);
    assert!(has_tls12());
    as_root(&node, "cluster update --min-tls 1.3");
    wait_until("TLS 1.2 is off", || !has_tls12());
    wait_until("the failure is logged", || daemon.log().contains("unless --min-tls is 1.3"));

    let scrape = |role| {
        let token = create_token_with_role(&node, role, role, "*");
        let header = format!("Authorization: Bearer {token}");
        let header = node.scratch().file(role, header.as_bytes());
        curl(&node, "/metrics", &["-H", &format!("@{}", header.display())]).assert_ok()
    };
    assert!(scrape("viewer").contains("coffer_handshakes_failed_total{port=\"api\"} 1"));
    assert!(scrape("reader").contains("needs a role that may see nodes"));
    assert!(!curl(&node, "/metrics", &[]).assert_ok().contains("coffer_"));
}

#[test]
fn sink_has_names_and_versions_unless_autolock_forbids_them() {
    for (flags, has_names_with_autolock) in [("", false), ("--audit-names true", true)] {
        let node = Node::for_test();
        let file = node.scratch().path("audit.jsonl");
        let mut command = node.cofferd();
        command.arg("--audit-file").arg(&file).args(words(flags));
        let _daemon = Daemon::start(&node, command);
        node.coffer(&words("cluster init")).assert_success();
        cluster::wait_for_write(&node);
        let sink = || fs::read_to_string(&file).unwrap_or_default();
        node.create_secret("prod/db", b"first");
        node.coffer_with_input(&words("secret rotate prod/db -"), b"second").assert_success();
        as_root(&node, "secret read prod/db");
        let record = wait_for_record(sink, |record| {
            record["Log"] == "reads" && record["ObjectNames"] == json!(["prod/db"])
        });
        assert_eq!(record["Versions"], json!([2]), "{record}");
        as_root(&node, "secret mv prod/db dev/db");
        let record = wait_for_record(sink, |record| record["NewNames"] == json!(["dev/db"]));
        assert_eq!(record["ObjectNames"], json!(["prod/db"]), "{record}");

        node.coffer(&words("cluster update --autolock")).assert_success();
        wait_for_record(sink, |record| record["Detail"] == "set autolock=true");
        let id = node.create_secret("prod/later", b"value");
        wait_for_record(sink, |record| record["Objects"] == json!([id]));
        assert_eq!(sink().contains("prod/later"), has_names_with_autolock);
    }
}

/// The claims are those that each service's documentation shows.
#[test]
fn any_ci_system_logs_in_by_the_claims_that_an_admin_names() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let client = Client::for_node(&node);
    let signer = Issuer::start_at("127.0.0.1");
    let repository = "{7d8f1b2c-0a3e-4c5d-9e6f-1a2b3c4d5e6f}";
    let project = "oidc.circleci.com/project-id";
    for (name, url, claim, claims) in [
        (
            "bitbucket",
            "https://api.bitbucket.org/2.0/workspaces/shop/pipelines-config/identity/oidc",
            "repositoryUuid",
            json!({"sub": format!("{repository}:{{step-17}}"), "repositoryUuid": repository, "branchName": "main"}),
        ),
        (
            "circleci",
            "https://oidc.circleci.com/org/4f1e",
            project,
            json!({"sub": "org/4f1e/project/9c2a/user/77", project: "9c2a", "oidc.circleci.com/context-ids": ["c1"]}),
        ),
        (
            "buildkite",
            "https://agent.buildkite.com",
            "pipeline_id",
            json!({"sub": "organization:shop:pipeline:web:ref:refs/heads/main:commit:9f3:step:build", "pipeline_id": "0184", "build_number": 17}),
        ),
    ] {
        let flags = format!("{name} --kind jwt --id-claim {claim} --url {url}");
        let audience = add_issuer(&node, &signer, &flags);
        let trust = format!("access trust ci-{name} {name}");
        assert_refused(node.coffer(&words(&format!("{trust} branch=main"))), claim);
        as_root(&node, &format!("{trust} {claim}={}", claims[claim].as_str().unwrap()));
        let log_in = |key: &str, value: Value| {
            let mut claims = claims.clone();
            claims["iss"] = url.into();
            claims[key] = value;
            client.post("auth/jwt/login", &json!({"jwt": signer.state().sign(&audience, &claims)}))
        };
        let token = log_in("jti", "1".into()).expect(200)["auth"]["client_token"].take();
        let session = client.with_token(token.as_str().unwrap()).get(LOOKUP).text();
        assert!(session.contains(&format!("ci-{name}")), "{session}");
        assert!(log_in(claim, "other".into()).text().contains("matches no login"));
        assert!(log_in(claim, json!({})).text().contains("matches no login"));
    }
}

#[test]
fn only_a_renewable_login_outlives_its_lifetime_and_only_while_it_exists() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let signer = Issuer::start_at("127.0.0.1");
    let flags = "k8s --kind kubernetes --session-lifetime 20s --url https://kubernetes";
    let audience = add_issuer(&node, &signer, flags);
    let anonymous = Client::for_node(&node);
    let log_in = |name: &str, audience: &str| {
        let sub = format!("system:serviceaccount:shop:{name}");
        let jwt = signer.state().sign(audience, &json!({"iss": "https://kubernetes", "sub": sub}));
        anonymous.post("auth/jwt/login", &json!({"jwt": jwt}))
    };
    let [renewable, fixed] = [("web", "--renewable"), ("job", "")].map(|(name, flag)| {
        let sub = format!("sub=system:serviceaccount:shop:{name}");
        as_root(&node, &format!("access trust {name} k8s {sub} {flag}"));
        let auth = log_in(name, &audience).expect(200)["auth"].take();
        anonymous.with_token(auth["client_token"].as_str().unwrap())
    });
    let refusal = log_in("web", "https://kubernetes").text();
    assert!(refusal.contains("serviceAccountToken") && refusal.contains(&audience), "{refusal}");

    let renew = |client: &Client| client.post("auth/token/renew-self", &json!({}));
    wait_until("the login that is not renewable has ended", || {
        renew(&renewable).expect(200);
        renew(&fixed).status == 403
    });
    renewable.get(LOOKUP).expect(200);
    as_root(&node, "access issuer rm --force k8s");
    renew(&renewable).expect(403);
}
