//! Tests the API port as a cluster setting, and what it serves to clients without a certificate.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use coffer_tests::http::http_get;
use coffer_tests::node::clean_command;
use coffer_tests::{Node, Run, cluster, needs, wait_until};

use crate::access::people::{Person, api_addr, as_root, assert_refused, words};

const NAME: &str = "vault.example";

fn nodes<const COUNT: usize>() -> [Node; COUNT] {
    needs::programs(&["curl", "openssl"]);
    cluster::nodes()
}

/// Runs curl, which trusts only `ca` and reaches the node's API port as `https://vault.example`.
fn curl(node: &Node, ca: &str, args: &str) -> Run {
    let ca_file = node.scratch().path("api-ca.pem");
    fs::write(&ca_file, ca).unwrap();
    let mut curl = clean_command(Path::new("curl"));
    curl.args(["-sS", "--noproxy", "*", "--connect-to", &format!("{NAME}:443:{}", api_addr(node))]);
    Run::execute(curl.arg("--cacert").arg(ca_file).args(words(args)), b"")
}

/// Returns whether the node serves a certificate from `ca`, and refuses an anonymous API call.
fn serves(node: &Node, ca: &str) -> bool {
    curl(node, ca, &format!("-i https://{NAME}/secrets")).stdout.starts_with("HTTP/1.1 401")
}

fn is_open(node: &Node) -> bool {
    TcpStream::connect(api_addr(node)).is_ok()
}

fn has_warning(node: &Node, text: &str) -> bool {
    cluster::status(node).is_some_and(|status| status.to_string().contains(text))
}

/// Returns a self-signed certificate and its key.
fn self_signed_pair() -> (String, String) {
    let pair = rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap();
    (pair.cert.pem(), pair.signing_key.serialize_pem())
}

#[test]
#[ignore = "needs curl: run .ci/run"]
fn every_manager_follows_the_api_port_setting() {
    let nodes = nodes::<3>();
    let [first, second, third] = &nodes;
    let _daemons = (cluster::form(&nodes[..2]), third.start());
    let worker = cluster::add_worker(third, first);
    first.create_service("web", &[], "echo started; exec sleep 1000");
    first.wait_for_logs("web", "started");
    let tasks = as_root(first, "service ps -q web");
    assert!(!nodes.iter().any(is_open));
    assert_refused(first.coffer(&words("cluster api --ca")), "coffer cluster update --api-addr");
    assert_refused(first.coffer(&words("access invite alice")), "coffer cluster update --api-addr");

    let other_program = TcpListener::bind(api_addr(second)).unwrap();
    let problem = format!("cannot listen on {}", api_addr(second));
    let update = first.coffer(&["cluster", "update", "--api-addr", "2376", "--api-name", NAME]);
    assert!(update.stdout.contains(&api_addr(first)), "{update:?}");
    assert_refused(update, &problem);
    let ca = as_root(first, "cluster api --ca");
    assert!(serves(first, &ca));
    wait_until("both managers warn", || {
        has_warning(first, &problem) && has_warning(second, &problem)
    });
    drop(other_program);
    wait_until("the port is bound", || serves(second, &ca) && !has_warning(first, &problem));

    assert!(!is_open(third));
    as_root(first, &format!("node promote {worker}"));
    wait_until("the new manager listens", || serves(third, &ca));
    cluster::demote(first, &worker);
    wait_until("the demoted manager stops listening", || !is_open(third));

    assert_refused(
        first.coffer(&words("cluster update --api-addr 203.0.113.9:2376")),
        "cannot listen",
    );
    assert!(serves(first, &ca), "a mistake must not close the old address");
    let new_addr = api_addr(first).replace(":2376", ":2375");
    assert!(as_root(second, "cluster update --api-addr 2375").contains(&new_addr));
    assert!(TcpStream::connect(&new_addr).is_ok() && !nodes.iter().any(is_open));
    as_root(second, "cluster update --api-addr none");
    assert!(TcpStream::connect(&new_addr).is_err());
    assert_eq!(as_root(first, "service ps -q web"), tasks);
}

#[test]
#[ignore = "needs curl: run .ci/run"]
fn api_port_opens_after_init_and_after_unlocking() {
    let [node] = nodes();
    let daemon = node.start();
    as_root(&node, &format!("cluster init --autolock --api-addr 2376 --api-name {NAME}"));
    let ca = as_root(&node, "cluster api --ca");
    let key = as_root(&node, "cluster unlock-key -q");
    assert!(serves(&node, &ca));
    daemon.stop();
    let _daemon = node.start();
    assert!(!is_open(&node));
    node.coffer_with_input(&words("cluster unlock"), key.as_bytes()).assert_success();
    wait_until("the unlocked manager listens", || serves(&node, &ca));
    as_root(&node, "cluster update --api-name none");
    assert!(is_open(&node) && !serves(&node, &ca));
}

#[test]
#[ignore = "needs curl: run .ci/run"]
fn operators_certificate_is_reloaded_when_rotated() {
    let [node] = nodes();
    let daemon = node.start_cluster();
    let (old_cert, old_key) = self_signed_pair();
    let (new_cert, new_key) = self_signed_pair();
    for (name, value) in [("cert", &old_cert), ("key", &old_key), ("other", &new_key)] {
        node.create_secret(name, value.as_bytes());
    }
    let update = |flags| node.coffer(&words(&format!("cluster update --api-addr 2376 {flags}")));
    assert_refused(update("--api-cert cert --api-key other"), "does not match");
    assert_refused(update("--api-cert cert"), "PEM key");
    assert_refused(update("--api-cert missing"), "not found");
    let mut expired = rcgen::CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(2000, 1, 1);
    let expired = expired.self_signed(&rcgen::KeyPair::from_pem(&old_key).unwrap()).unwrap();
    node.create_secret("expired", expired.pem().as_bytes());
    assert_refused(update("--api-cert expired --api-key key"), "has expired");
    assert!(!is_open(&node));
    update("--api-cert cert --api-key key").assert_ok();
    assert_eq!(as_root(&node, "cluster api --ca"), old_cert.trim());
    assert!(serves(&node, &old_cert));
    assert_refused(node.coffer(&words("secret rm key")), "in use by the API port");

    let rotate = |name, value: &str| {
        node.coffer_with_input(&["secret", "rotate", name, "-"], value.as_bytes()).assert_success();
    };
    rotate("cert", &new_cert);
    wait_until("status warns", || has_warning(&node, "does not match"));
    assert!(serves(&node, &old_cert));
    daemon.stop();
    let _daemon = node.start();
    wait_until("the old pair is served after a restart", || serves(&node, &old_cert));
    rotate("key", &new_key);
    assert!(
        serves(&node, &new_cert)
            && !serves(&node, &old_cert)
            && !has_warning(&node, "does not match")
    );

    update("--api-cert none --api-name vault.example").assert_ok();
    assert!(serves(&node, &as_root(&node, "cluster api --ca")) && !serves(&node, &new_cert));
    node.coffer(&words("secret rm key")).assert_success();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn only_admins_can_change_the_api_port() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    let bundle = || <[String; 2]>::from(self_signed_pair()).concat().into_bytes();
    node.create_secret("tls", &bundle());
    as_root(&node, "cluster update --api-addr 2376 --api-cert tls");
    let admin = Person::new("alice").invited(&node, "--role admin --names * --yes");
    let developer = Person::new("bob").invited(&node, "--role developer --names tls");
    admin.coffer_with_input("secret rotate tls -", &bundle()).assert_success();
    assert_refused(
        developer.coffer_with_input("secret rotate tls -", &bundle()),
        "API port's certificate",
    );
    assert_refused(developer.coffer("secret rollback tls"), "API port's certificate");
    assert_refused(
        developer.coffer("secret destroy tls --version 1 --yes"),
        "API port's certificate",
    );
    assert_refused(developer.coffer("cluster update --api-addr none"), "may");
    // The connection outlives the port for long enough to deliver the result.
    assert!(admin.coffer("cluster update --api-addr none").assert_ok().contains("off"));
    assert!(!is_open(&node));
}

#[test]
#[ignore = "needs curl: run .ci/run"]
fn anonymous_requests_are_limited_in_size_and_number() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    as_root(&node, &format!("cluster update --api-addr 2376 --api-name {NAME}"));
    let ca = as_root(&node, "cluster api --ca");
    let addr = api_addr(&node);
    let status = |args: String| curl(&node, &ca, &format!("-i https://{NAME}/ {args}")).stdout;
    assert!(status(format!("-d {}", "x".repeat(64 << 10))).contains("HTTP/1.1 401"));
    assert!(status(format!("-d x{}", "x".repeat(64 << 10))).contains("HTTP/1.1 413"));
    assert!(!status(format!("-H X:{}", "x".repeat(64 << 10))).contains("HTTP/1.1 401"));
    assert_eq!(http_get(&addr, "/_ping").status, 400);

    // Each of these has started a request. One address gets 256 slots, so the oldest are closed.
    let start_request = |_| {
        let mut stream = TcpStream::connect(&addr).unwrap();
        stream.write_all(b"GET /").unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    };
    let stalled: Vec<_> = (0..300).map(start_request).collect();
    let is_waiting = |stream: &&TcpStream| {
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    let waiting = || stalled.iter().filter(is_waiting).count();
    wait_until("the excess connections are closed", || waiting() <= 256);
    assert!(serves(&node, &ca));
    assert!(waiting() > 0, "the connections timed out instead of being evicted");
}

#[test]
#[ignore = "needs curl: run .ci/run"]
fn roots_and_revocation_lists_are_public() {
    let [node] = nodes();
    let _daemon = node.start_cluster();
    as_root(&node, &format!("cluster update --api-addr 2376 --api-name {NAME}"));
    let ca = as_root(&node, "cluster api --ca");
    let addr = api_addr(&node);
    for path in ["/certs/crl.pem", "/certs/ca.pem"] {
        assert_eq!(http_get(&addr, path).status, 404, "a download must not create the CA");
    }
    as_root(&node, &format!("cert issue web -o {}", node.scratch().path("web").display()));
    let roots = as_root(&node, "cert roots");
    assert_eq!(http_get(&addr, "/certs/ca.pem").body.trim(), roots);
    // curl offers HTTP/2 as well, and reuses the connection for the second request.
    let url = format!("https://{NAME}/certs/ca.pem");
    let output = curl(&node, &ca, &format!("-w %{{num_connects}} {url} {url}")).assert_ok();
    assert_eq!(output, format!("{roots}\n1{roots}\n0"));

    let serial = as_root(&node, "cert ls -q");
    let before = http_get(&addr, "/certs/crl.pem").body;
    as_root(&node, &format!("cert revoke {serial}"));
    let after = http_get(&addr, "/certs/crl.pem").body;
    assert!(after != before && after.matches("BEGIN X509 CRL").count() == 2, "{after}");
    let issuer =
        node.coffer(&["cert", "inspect", "--format", "{{.Issuer}}", &serial]).assert_ok_trimmed();
    let file = node.scratch().path("crl.der");
    curl(&node, &ca, &format!("-o {} http://{addr}/certs/crl/{issuer}.der", file.display()))
        .assert_ok();
    let mut openssl = clean_command(Path::new("openssl"));
    openssl.args(words("crl -inform DER -noout -text -in")).arg(file);
    assert!(Run::execute(&mut openssl, b"").assert_ok().contains(&serial.to_uppercase()));
    assert_eq!(http_get(&addr, "/certs/crl/other.der").status, 404);
}

#[test]
#[ignore = "needs curl: run .ci/run"]
fn workload_certificates_cannot_log_in() {
    let [node, issuer] = nodes();
    let (cert, key) = self_signed_pair();
    let environment = [("CA", &cert), ("CERT", &cert), ("KEY", &key)].map(|(name, pem)| {
        let path = node.scratch().path(name);
        fs::write(&path, pem).unwrap();
        (format!("COFFERD_TLS_{name}"), path.display().to_string())
    });
    let node = node.with_environment(environment.into());
    // The certificate comes from another cluster, so this one has no record of it.
    let daemon = node.start_cluster();
    let _issuer_daemon = issuer.start_cluster();
    fs::write(node.scratch().path("CA"), as_root(&issuer, "cert roots")).unwrap();
    as_root(&node, "cluster update --api-addr 2376");
    let dir = node.scratch().path("web").display().to_string();
    as_root(&issuer, &format!("cert issue web --use client -o {dir}"));
    let ping = format!("-i --cert {dir}/cert.pem --key {dir}/key.pem https://{NAME}/_ping");
    assert!(curl(&node, &cert, &ping).stdout.starts_with("HTTP/1.1 401"));
    wait_until("the reason is logged", || daemon.log().contains("a workload certificate cannot"));
}
