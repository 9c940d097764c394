//! Sends the requests of clients that cannot run here to both Coffer and OpenBao, and compares
//! every field of the responses. The requests and the known differences are in `replay/`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::mem::discriminant;

use coffer_tests::vault_api::{self, Client, OpenBao};
use coffer_tests::{Node, binaries, needs};
use serde_json::{Value, json};

use super::clients::create_app;
use crate::access::issuer::Issuer;
use crate::access::people::{as_root, words};
use crate::certs::shell::Shell;

const SUBJECT: &str = "system:serviceaccount:shop:app";
const UID: &str = "5f1c0a52-7d0e-4b0f-9a55-2f6e1d3c8b47";

/// OpenBao's equivalent of the permissions that `create_app` grants.
const POLICY: &str = r#"
path "secret/+/app/*" { capabilities = ["create", "read", "update", "delete", "list"] }
path "pki_int/sign/*" { capabilities = ["update"] }
path "auth/token/create" { capabilities = ["update"] }
"#;

/// A response's status, content type and JSON fields, by dotted name.
type Fields = BTreeMap<String, Value>;

/// One server's side of the replay.
struct Server {
    /// Holds the token from the latest login.
    client: Client,
    secret_id: String,
}

impl Server {
    fn coffer(node: &Node, issuer: &Issuer) -> Self {
        let secret_id = create_app(node);
        let keys = node.scratch().file("keys.json", issuer.state().keys().as_bytes());
        let source = format!("--url {} --keys {}", issuer.url(), keys.display());
        for line in [
            format!("access issuer add k8s --kind kubernetes {source} --audience vault"),
            format!("access trust app k8s sub={SUBJECT} /kubernetes.io/serviceaccount/uid={UID}"),
        ] {
            node.coffer(&words(&line)).assert_success();
        }
        Self { client: Client::for_node(node), secret_id }
    }

    fn openbao(root: &Client, issuer: &Issuer) -> Self {
        let keys = issuer.url() + "/keys";
        let ca = fs::read_to_string(issuer.ca()).unwrap();
        let role = json!({
            "token_policies": "app", "token_ttl": "1h", "role_id": "app",
            "role_type": "jwt", "user_claim": "sub", "bound_audiences": "vault",
        });
        let profile =
            json!({"allowed_domains": "example", "allow_subdomains": true, "max_ttl": "720h"});

        for (path, body) in [
            ("sys/policies/acl/app", json!({"policy": POLICY})),
            ("sys/auth/approle", json!({"type": "approle"})),
            ("auth/approle/role/app", role.clone()),
            // The Kubernetes method takes the same request, but needs a Kubernetes API server.
            ("sys/auth/kubernetes", json!({"type": "jwt"})),
            ("auth/kubernetes/config", json!({"jwks_url": keys, "jwks_ca_pem": ca})),
            ("auth/kubernetes/role/app", role),
            ("sys/mounts/pki_int", json!({"type": "pki"})),
            ("pki_int/root/generate/internal", json!({"common_name": "CA", "key_type": "ec"})),
            ("pki_int/roles/web", profile),
        ] {
            let reply = root.post(path, &body);
            assert!(reply.status < 300, "{path}: {reply:?}");
        }

        let response = root.post("auth/approle/role/app/secret-id", &json!({})).data();
        let secret_id = response["secret_id"].as_str().unwrap().to_owned();
        Self { client: root.without_token(), secret_id }
    }

    fn send(&mut self, method: &str, path: &str, body: &str) -> Fields {
        let body = body.replace("$SECRET_ID", &self.secret_id);
        let reply = self.client.send(method, path, body.as_bytes());
        if let Some(token) = reply.json["auth"]["client_token"].as_str() {
            self.client = self.client.with_token(token);
        }
        let mut fields = Fields::from([("status".to_owned(), reply.status.into())]);
        if !reply.body.is_empty() {
            fields.insert("content-type".to_owned(), reply.header("content-type").into());
            flatten(String::new(), reply.json, &mut fields);
        }
        fields
    }
}

fn flatten(name: String, value: Value, fields: &mut Fields) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            for (key, member) in members {
                flatten(format!("{name}.{key}"), member, fields);
            }
        }
        leaf => drop(fields.insert(name, leaf)),
    }
}

/// A known difference in one field. `replay/differences.txt` explains the kinds.
#[derive(Debug)]
struct Difference<'a> {
    kind: &'a str,
    path: &'a str,
    field: &'a str,
    was_seen: bool,
}

impl<'a> Difference<'a> {
    fn parse(line: &'a str) -> Vec<Self> {
        let [kind, path, ref fields @ ..] = words(line)[..] else { panic!("too short: {line}") };
        fields.iter().map(|field| Self { kind, path, field, was_seen: false }).collect()
    }

    fn covers(
        &self,
        path: &str,
        field: &str,
        ours: Option<&Value>,
        theirs: Option<&Value>,
    ) -> bool {
        let shape = |value: &Value| (discriminant(value), value == "");
        let is_allowed = match self.kind {
            "varies" => ours.map(shape) == theirs.map(shape),
            "omitted" => ours.is_none(),
            "differs" => ours.is_some(),
            other => panic!("unknown kind of difference: {other}"),
        };
        is_allowed && path.contains(self.path) && field.ends_with(self.field)
    }
}

/// Returns the lines of a file in `replay/`, without comments.
fn lines(file: &str) -> Vec<String> {
    let dir = binaries::source_tree().join("tests/tests/system/vault_api/replay");
    let text = fs::read_to_string(dir.join(file)).unwrap();
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(Into::into).collect()
}

/// Checks the chain as cert-manager assembles it.
fn verify_chain(node: &Node, fields: &Fields) {
    let chain = [&fields[".data.certificate"]].into_iter();
    let chain = chain.chain(fields[".data.ca_chain"].as_array().unwrap());
    let chain: Vec<&str> = chain.map(|pem| pem.as_str().unwrap()).collect();
    node.scratch().file("chain.pem", chain.join("\n").as_bytes());
    node.scratch().file("roots.pem", as_root(node, "cert roots").as_bytes());
    assert!(Shell(node).trusts("roots.pem", "chain.pem", "b.example"));
}

#[test]
#[ignore = "needs OpenBao: run .ci/interop vault"]
fn replayed_clients_get_the_same_responses_as_from_openbao() {
    needs::programs(&["openssl"]);
    let [node] = vault_api::nodes();
    let openbao = OpenBao::for_test();
    let _daemon = node.start_cluster();
    let issuer = Issuer::start_at("127.0.0.1");
    let mut servers = [Server::coffer(&node, &issuer), Server::openbao(&openbao.client, &issuer)];
    let claims = json!({"sub": SUBJECT, "kubernetes.io": {"serviceaccount": {"uid": UID}}});
    let jwt = issuer.state().sign("vault", &claims);
    let command = "openssl req -new -newkey rsa:2048 -nodes -keyout key.pem -subj /CN=a.example \
                   -addext subjectAltName=DNS:a.example,DNS:b.example";
    let csr = Shell(&node).run_ok(command).replace('\n', "\\n");
    let known_lines = lines("differences.txt");
    let mut differences: Vec<_> =
        known_lines.iter().flat_map(|line| Difference::parse(line)).collect();

    let mut findings = Vec::new();
    for line in lines("requests.txt") {
        let line = line.replace("$JWT", &jwt).replace("$CSR", &csr);
        let mut parts = line.splitn(4, ' ');
        let [status, method, path, body] = [(); 4].map(|()| parts.next().unwrap_or_default());
        let [ours, theirs] = servers.each_mut().map(|server| server.send(method, path, body));
        assert_eq!(theirs["status"].to_string(), status, "OpenBao: {method} {path}: {theirs:?}");
        if ours.contains_key(".data.certificate") {
            verify_chain(&node, &ours);
        }
        let names: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
        for name in names.into_iter().filter(|name| ours.get(*name) != theirs.get(*name)) {
            let ours = ours.get(name);
            let theirs = theirs.get(name);
            match differences
                .iter_mut()
                .find(|difference| difference.covers(path, name, ours, theirs))
            {
                Some(difference) => difference.was_seen = true,
                None => findings.push(format!("{method} {path} {name}: {ours:?}, not {theirs:?}")),
            }
        }
    }
    let stale =
        differences.iter().filter(|difference| !difference.was_seen && difference.kind != "varies");
    findings.extend(stale.map(|difference| format!("no longer occurs: {difference:?}")));
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}
