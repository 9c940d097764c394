//! Hostile requests, including those behind past vulnerabilities in Vault and OpenBao, and the
//! features that are refused by name.

use coffer_tests::vault_api::{self, Client};
use coffer_tests::{cluster, wait_until};
use serde_json::json;

use crate::access::people::as_root;

/// Every way to reach a secret, and whether a reader may use it.
const ENDPOINTS: [(&str, &str, bool); 14] = [
    ("GET", "data", true),
    ("GET", "subkeys", true),
    ("GET", "metadata", true),
    ("LIST", "metadata", true),
    ("POST", "data", false),
    ("PUT", "data", false),
    ("PATCH", "data", false),
    ("DELETE", "data", false),
    ("POST", "delete", false),
    ("POST", "undelete", false),
    ("PUT", "destroy", false),
    ("POST", "metadata", false),
    ("PATCH", "metadata", false),
    ("DELETE", "metadata", false),
];

#[test]
fn every_endpoint_of_a_secret_checks_the_same_permissions() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let root = Client::socket(&node);
    for key in ["shop/db", "shop/db/x", "Shop/db", "shopping/db", "shop"] {
        root.post(&format!("secret/data/{key}"), &json!({"data": {"a": "b"}})).expect(200);
    }
    let client =
        Client::for_node(&node).with_header("Content-Type", "application/merge-patch+json");
    let [developer, reader] = [("dev", "developer"), ("app", "reader")].map(|(name, role)| {
        client.with_token(&vault_api::create_token_with_role(&node, name, role, "secret/shop/*"))
    });
    let body = br#"{"data":{},"versions":[1],"max_versions":1}"#;
    for (method, endpoint, is_read) in ENDPOINTS {
        let status = |client: &Client, mount: &str, key: &str| {
            client.send(method, &format!("{mount}/{endpoint}/{key}"), body).status
        };
        for key in ["Shop/db", "shopping%2Fdb", "missing/db"] {
            assert_eq!(status(&developer, "secret", key), 403, "{method} {endpoint}/{key}");
        }
        let expected = if is_read { 404 } else { 400 };
        assert_eq!(status(&developer, "coffer", "secret/shop/db"), expected, "{method} {endpoint}");
        let expected = if is_read { 200 } else { 403 };
        assert_eq!(status(&reader, "secret", "shop%2Fdb"), expected, "{method} {endpoint}");
    }
    developer.delete("sys/mounts/secret").expect(403);
    developer.post("secret/config", &json!({"max_versions": 1})).expect(403);
    developer
        .get("sys/internal/ui/mounts/other/a")
        .assert_refused(403, "preflight capability check");
    for query in ["", "?limit=0", "?limit=-1", "?limit=1", "?after=../"] {
        assert_eq!(
            reader.list(&format!("secret/metadata{query}")).data()["keys"],
            json!(["shop/"])
        );
    }

    let expected = json!({
        "secret/data/shop/db": ["create", "delete", "patch", "read", "update"],
        "secret/destroy/shop/db": ["update"],
        "secret/metadata/": ["list"],
        "secret/data/Shop/db": ["deny"],
        "coffer/data/secret/shop/db": ["deny"],
    });
    let paths: Vec<_> = expected.as_object().unwrap().keys().collect();
    assert_eq!(developer.post("sys/capabilities-self", &json!({"paths": paths})).data(), expected);
    let reply = reader.post("sys/capabilities-self", &json!({"path": "secret/data/shop/db"}));
    assert_eq!(reply.expect(200)["capabilities"], json!(["read"]));
}

#[test]
fn paths_are_decoded_once_and_never_normalized() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let root = Client::socket(&node);
    let value = json!({"data": {}});
    root.post("secret/data/a%2Fb+c%20%C3%A9", &value).expect(200);
    assert_eq!(root.get("secret/metadata/a?list=True").data()["keys"], json!(["b+c \u{e9}"]));
    let long_key = "a/".repeat(600) + "a";
    for key in
        ["a//b", "a/../b", "a/%2e%2e/b", "./a", "a/", "a%252Fb", "a%00", "%ff", "a/*", &long_key]
    {
        assert_eq!(root.post(&format!("secret/data/{key}"), &value).status, 400, "{key}");
    }
    Client::for_node(&node).get("sys/health/../../secret/data/a").expect(403);
}

#[test]
fn bodies_are_bounded_and_never_quoted() {
    let [node] = vault_api::nodes();
    let daemon = node.start_cluster();
    let admin = Client::admin(&node);
    let put = |value: &str| {
        admin.send("POST", "secret/data/a", format!(r#"{{"data":{{"a":{value}}}}}"#).as_bytes())
    };
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    put(&nested(31)).expect(200);
    put(&nested(32)).assert_refused(400, "levels of nesting");
    put(&json!(vec![""; 10_100]).to_string()).assert_refused(400, "more than 10100 strings");
    put(&json!("\"[".repeat(11_000)).to_string()).expect(200);
    put(&json!("x".repeat(512_000)).to_string()).assert_refused(413, "512008");
    put(&json!("x".repeat(1 << 20)).to_string()).assert_refused(413, "request body too large");
    admin
        .send("POST", "auth/jwt/login", nested(99).as_bytes())
        .assert_refused(400, "levels of nesting");
    admin.post("auth/jwt/login", &json!({"jwt": "x".repeat(64 << 10)})).expect(413);

    let mut output = String::new();
    for (path, body) in [
        ("secret/data/a", r#""hunter2""#),
        ("secret/data/a", r#"{"data":"hunter2"}"#),
        ("secret/data/a", r#"{"data":{"a":hunter2}}"#),
        ("secret/data/a", r#"{"data":{},"options":{"cas":"hunter2"}}"#),
        ("secret/delete/a", r#"{"versions":["hunter2"]}"#),
        ("secret/metadata/a", r#"{"custom_metadata":{"hunter2":"hunter2\n"}}"#),
        ("sys/mounts/a", r#"{"type":"hunter2"}"#),
        ("pki/sign/default", r#"{"csr":"hunter2"}"#),
        ("pki/issue/default", r#"{"common_name":"hunter2!"}"#),
        ("pki/revoke", r#"{"serial_number":"hunter2"}"#),
    ] {
        output += &admin.send("POST", path, body.as_bytes()).expect(400).to_string();
    }
    let response = admin.post("secret/data/a", &json!({"data": {}, "hunter2": 1})).expect(200);
    output += response["warnings"][0].as_str().unwrap();
    output += &admin.with_token("hunter2").get("secret/data/a").expect(403).to_string();
    let bearer = admin.without_token().with_header("Authorization", "Bearer hunter2");
    output += &bearer.get("secret/data/a").expect(403).to_string();
    output += &(as_root(&node, "audit tail --format json") + &daemon.log());
    assert!(!output.contains("hunter2") && !output.contains(admin.token().unwrap()), "{output}");
}

#[test]
fn missing_vault_features_are_refused_by_name() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    let root = Client::socket(&node);
    let anonymous = Client::for_node(&node);
    let value = json!({"data": {}});
    for (header, name) in [("X-Vault-Wrap-TTL", "wrapping"), ("X-Vault-Namespace", "namespaces")] {
        root.with_header(header, "60").post("secret/data/a", &value).assert_refused(400, name);
    }
    root.with_header("X-Vault-Namespace", "root").get("secret/data/a").expect(404);
    for (path, body, name) in [
        ("sys/wrapping/unwrap", "", "response wrapping"),
        ("sys/rekey/init", "", "sys/rekey"),
        ("sys/generate-root/attempt", "", "sys/generate-root"),
        ("sys/unseal", "", "coffer cluster unlock"),
        ("sys/revoke/secret/a", "", "no leases"),
        ("sys/policies/acl/a", "", "coffer access grant"),
        ("transit/sign/a", "", "transit secrets engine"),
        ("cubbyhole/data/a", "", "cubbyhole"),
        ("pki_int/roles/a", "", "PKI administration"),
        ("sys/mounts/a", r#"{"type":"kv"}"#, "KV version 1"),
        ("sys/mounts/a", r#"{"type":"database"}"#, "database secrets engine"),
        ("sys/mounts/a", r#"{"type":"kv-v2","seal_wrap":true}"#, "seal_wrap"),
        ("sys/mounts/a", r#"{"type":"kv-v2","options":{"type":"kv-v2"}}"#, "mount options"),
        ("sys/mounts/secret/tune", r#"{"listing_visibility":"hidden"}"#, "listing_visibility"),
        ("sys/mounts/a/b", r#"{"type":"kv-v2"}"#, "slash"),
        ("ldap/config", r#"{"url":"a"}"#, "these settings"),
        ("secret/metadata/a", r#"{"metadata_cas":0}"#, "metadata_cas"),
    ] {
        root.send("POST", path, body.as_bytes()).assert_refused(400, name);
        anonymous.send("POST", path, body.as_bytes()).expect(403);
    }
    // These two paths need no token.
    anonymous.post("auth/cert/login", &json!({})).assert_refused(400, "logins other than");
    anonymous.post("sys/init", &value).assert_refused(400, "coffer cluster init");
    root.get("nope/a").assert_refused(404, "no handler for route");
    assert!(root.get("secret/a").expect(404)["warnings"].to_string().contains("kv get"));
    root.get("secret/destroy/a").assert_refused(405, "unsupported operation");
    root.send("PATCH", "secret/data/a", b"{}").expect(415);
}

#[test]
fn health_reports_a_new_or_locked_node() {
    let [node] = vault_api::nodes();
    let daemon = node.start();
    let client = Client::socket(&node);
    assert_eq!(client.get("sys/health").expect(501)["initialized"], false);
    client.get("sys/health?uninitcode=299&other=1").expect(299);
    client.get("secret/data/a").expect(503);
    as_root(&node, "cluster init --autolock");
    Client::for_node(&node).send("HEAD", "sys/health", b"").expect(200);
    client.get("sys/health?activecode=101").expect(400);
    assert!(!as_root(&node, "audit tail").contains("Health"));
    daemon.stop();
    let _daemon = node.start();
    assert_eq!(client.get("sys/health").expect(503)["initialized"], true);
    assert_eq!(client.get("sys/seal-status").expect(200)["sealed"], true);
    client.get("secret/data/a").assert_refused(503, "Vault is sealed");
}

#[test]
fn health_fails_without_a_leader() {
    let nodes = vault_api::nodes::<2>();
    let mut daemons = cluster::form(&nodes);
    let client = Client::socket(&nodes[1]);
    wait_until("the second manager is healthy", || client.get("sys/health").status == 200);
    daemons.remove(0).kill();
    wait_until("the manager misses its leader", || client.get("sys/health").status == 503);
}
