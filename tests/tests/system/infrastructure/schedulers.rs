//! Workloads log in with the JWTs of Nomad and Kubernetes.

use coffer_tests::{Run, wait_for, wait_until};
use serde_json::{Value, json};

use super::{Network, SECRET_PATH, SERVER, audit_records};
use crate::access::people::{Person, api_addr, as_root, assert_refused, words};

/// A job that appends its token and its secret to the file `starts` whenever its task starts.
const NOMAD_JOB: &str = r#"
variable "dir" {}
job "shop" {
  task "web" {
    driver = "raw_exec"
    config {
      command = "/bin/sh"
      args = ["-c", "echo $VAULT_TOKEN $(cat local/db) >>${var.dir}/starts; exec sleep 600"]
    }
    vault { role = "shop" }
    template {
      data = "{{ with secret \"prod/data/db\" }}{{ .Data.data.value }}{{ end }}"
      destination = "local/db"
    }
  }
}"#;

#[test]
#[ignore = "needs Nomad: run .ci/interop infrastructure"]
fn nomad_keeps_one_token_through_three_renewals() {
    let network = Network::new(1, &["nomad"]);
    let manager = network.manager(0);
    let _daemon = manager.start_cluster();
    network.prepare(&manager);
    let api_url = format!("https://{}", api_addr(&manager));
    let config = format!(
        r#"disable_update_check = true
        server {{ oidc_issuer = "https://nomad.example.com" }}
        client {{
          cpu_total_compute = 1000
          options = {{ "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean" }}
        }}
        vault {{
          enabled = true
          address = "{api_url}"
          ca_file = "api.pem"
          jwt_auth_backend_path = "jwt"
          default_identity {{
            aud = ["vault"]
            ttl = "1h"
          }}
        }}"#
    );
    network.write("nomad.hcl", &config);
    let _nomad = network.spawn(SERVER, "nomad agent -dev -log-level warn -config nomad.hcl");
    let keys = wait_for("Nomad has a signing key", || {
        let keys = network.run(SERVER, "curl -sf 127.0.0.1:4646/.well-known/jwks.json").stdout;
        keys.contains("kid").then_some(keys)
    });
    let add_issuer = "access issuer add nomad --kind jwt --url https://nomad.example.com --keys - \
        --audience vault --id-claim nomad_namespace --id-claim nomad_job_id --session-lifetime 20s";
    manager.coffer_with_input(&words(add_issuer), keys.as_bytes()).assert_ok();
    let claims = "nomad_namespace=default nomad_job_id=shop";
    let role = "--role reader --names prod/*";
    as_root(&manager, &format!("access trust shop nomad {claims} --renewable {role}"));
    network.write("shop.hcl", NOMAD_JOB);
    network.run(SERVER, r#"nomad job run -detach -var "dir=$PWD" shop.hcl"#).assert_success();
    wait_until("the task has its secret", || network.read("starts").ends_with(" hunter2\n"));

    let count_calls = |call: &str| -> u64 {
        let mut records = audit_records(&manager, "shop");
        records.retain(|record| record["Call"] == call && record["Outcome"] == "OK");
        records.iter().map(|record| record["Times"].as_u64().unwrap()).sum()
    };
    // Nomad renews a token once right after the login, and then after each half of its lifetime.
    wait_until("three more renewals", || count_calls("/coffer.v1.Sessions/Renew") >= 4);
    let starts = network.read("starts");
    assert_eq!(starts.lines().count(), 1, "Nomad restarts a task when its token changes");
    assert_eq!(count_calls("/coffer.v1.Sessions/Login"), 1);
    let (token, _) = starts.split_once(' ').unwrap();
    assert_eq!(network.http_status(SERVER, token, &format!("{api_url}{SECRET_PATH}")), 200);
}

/// Sends a request to Kubernetes as its admin.
fn call_kubernetes(network: &Network, path: &str, curl_args: &str) -> Run {
    let curl = "curl -sS --fail-with-body --cacert apiserver.crt -H 'Authorization: Bearer admin'";
    let address = network.hosts.address(SERVER);
    network.run(SERVER, &format!("{curl} https://{address}:6443{path} {curl_args}"))
}

#[track_caller]
fn create_object(network: &Network, resource: &str, object: &Value) -> Value {
    let path = format!("/api/v1/namespaces/default/{resource}");
    let response = call_kubernetes(network, &path, &format!("--json '{object}'")).assert_ok();
    serde_json::from_str(&response).unwrap()
}

/// Creates a pod with these volumes, and requests the token of its first one as a kubelet would.
#[track_caller]
fn create_pod_token(network: &Network, name: &str, volumes: &Value) -> String {
    let containers = json!([{"name": "web", "image": "web"}]);
    let spec = json!({"serviceAccountName": "shop", "containers": containers, "volumes": volumes});
    let pod = create_object(network, "pods", &json!({"metadata": {"name": name}, "spec": spec}));
    let source = &pod["spec"]["volumes"][0]["projected"]["sources"][0]["serviceAccountToken"];
    let request = json!({"spec": {
        "audiences": source.get("audience").map(|audience| [audience]),
        "expirationSeconds": source["expirationSeconds"],
        "boundObjectRef": {"kind": "Pod", "name": name},
    }});
    let response = create_object(network, "serviceaccounts/shop/token", &request);
    response["status"]["token"].as_str().unwrap().to_owned()
}

#[test]
#[ignore = "needs Kubernetes: run .ci/interop infrastructure"]
fn pod_logs_in_with_the_suggested_projected_volume() {
    let network = Network::new(1, &["etcd", "kube-apiserver", "openssl"]);
    network.run(SERVER, "openssl genrsa -out accounts.key 2048").assert_success();
    network.write("tokens.csv", "admin,admin,1,system:masters\n");
    let issuer_url = "https://kubernetes.default.svc";
    let address = network.hosts.address(SERVER);
    let _etcd = network.spawn(SERVER, "etcd --data-dir etcd");
    let api_server = format!(
        "kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {address} \
        --cert-dir . --token-auth-file tokens.csv --service-account-issuer {issuer_url} \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key"
    );
    let _api_server = network.spawn(SERVER, &api_server);
    let manager = network.manager(0);
    let _daemon = manager.start_cluster();
    network.prepare(&manager);
    wait_until("Kubernetes is ready", || {
        let paths = ["/readyz", "/api/v1/namespaces/default"];
        paths.iter().all(|path| call_kubernetes(&network, path, "").code == Some(0))
    });
    let keys = call_kubernetes(&network, "/openid/v1/jwks", "").assert_ok();
    let add_issuer = format!("access issuer add k8s --kind kubernetes --url {issuer_url} --keys -");
    manager.coffer_with_input(&words(&add_issuer), keys.as_bytes()).assert_ok();
    let claim = "sub=system:serviceaccount:default:shop";
    as_root(&manager, &format!("access trust shop k8s {claim} --role reader --names prod/*"));
    create_object(&network, "serviceaccounts", &json!({"metadata": {"name": "shop"}}));
    let pod = Person::without_key("pod").on_host(network.hosts.host(SERVER));
    let line = as_root(&manager, "access login-line");
    let log_in = |name: &str, volumes: Value| {
        pod.home().file("jwt", create_pod_token(&network, name, &volumes).as_bytes());
        pod.coffer(&format!("login {line} --name work --jwt-file jwt"))
    };

    let error = assert_refused(log_in("default", json!([])), "A pod's default token does not work");
    let (_, audience) = error.split_once("audience: \"").unwrap();
    let (audience, _) = audience.split_once('"').unwrap();
    let suggestion = format!(
        "{{name: coffer, projected: {{sources: [{{serviceAccountToken: \
        {{path: jwt, audience: \"{audience}\", expirationSeconds: 600}}}}]}}}}"
    );
    assert!(error.contains(&suggestion), "{error}");
    let source = json!({"path": "jwt", "audience": audience, "expirationSeconds": 600});
    let sources = json!([{"serviceAccountToken": source}]);
    log_in("projected", json!([{"name": "coffer", "projected": {"sources": sources}}])).assert_ok();
    assert_eq!(pod.coffer("secret read prod/db").assert_ok(), "hunter2");
}
