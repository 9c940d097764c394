//! Runs unmodified clients of Vault against Coffer. Their scripts are in `clients/`.

use std::fs;
use std::process::Command;

use coffer_tests::vault_api::{self, Client};
use coffer_tests::{Node, Run, binaries, packages, programs, wait_until};
use serde_json::json;

use crate::access::people::{Background, as_root};

/// A shell with a client on its `PATH`, an admin's `VAULT_TOKEN`, and the `SECRET_ID` of `app`.
struct Shell<'a> {
    node: &'a Node,
    admin: Client,
    path: String,
    secret_id: String,
}

impl Shell<'_> {
    fn command(&self, script: &str) -> Command {
        let mut shell = self.admin.command("sh");
        let home = self.node.scratch().dir();
        let scripts = binaries::source_tree().join("tests/tests/system/vault_api/clients");
        shell.args(["-exc", script]).current_dir(home).env("HOME", home).env("SCRIPTS", scripts);
        shell.env("PATH", &self.path).env("SECRET_ID", &self.secret_id);
        shell.env_remove("REQUESTS_CA_BUNDLE").env_remove("CURL_CA_BUNDLE");
        shell
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let Run { code, stdout, stderr } = Run::execute(&mut self.command(script), b"");
        assert_eq!(code, Some(0), "{stdout}{stderr}");
        stdout
    }

    #[track_caller]
    fn password(&self, name: &str) -> String {
        as_root(self.node, &format!("secret read {name} --field password"))
    }
}

/// Creates the identity `app`, which may use `secret/app/*` and the certificate profile `web`.
/// Returns its AppRole secret ID.
pub(super) fn create_app(node: &Node) -> String {
    let secret_id = vault_api::create_token_with_role(node, "app", "developer", "secret/app/*");
    as_root(node, "cert profile create web --dns .example");
    node.coffer(&["access", "grant", "app", "certifier", "web"]).assert_success();
    secret_id
}

/// Runs `test` against a new cluster.
fn with_clients(names: &[&str], test: impl FnOnce(&Shell)) {
    let [node] = vault_api::nodes();
    let path = programs::install(node.scratch(), names);
    let _daemon = node.start_cluster();
    test(&Shell { node: &node, admin: Client::admin(&node), path, secret_id: create_app(&node) });
}

#[test]
#[ignore = "needs hvac: run .ci/interop vault"]
fn hvac_passes_its_own_kv_suite() {
    let source = packages::python_source("hvac", "2.4.0");
    with_clients(&["hvac"], |shell| {
        let output = shell.run(&format!(
            r#"cp -r '{}/tests' "$SCRIPTS/running_server.py" .
            python3 -m pytest -p running_server -q --tb=short --disable-warnings \
              tests/integration_tests/api/secrets_engines/test_kv_v2.py"#,
            source.display()
        ));
        assert!(output.contains("\n84 passed"), "{output}");
    });
}

#[test]
#[ignore = "needs OpenBao: run .ci/run"]
fn bao_cli_manages_secrets_and_tokens() {
    with_clients(&["bao"], |shell| {
        shell.run(r#". "$SCRIPTS/bao.sh""#);
    });
}

#[test]
#[ignore = "needs OpenBao: run .ci/interop vault"]
fn bao_agent_renders_templates_and_follows_changes() {
    with_clients(&["bao"], |shell| {
        let settings = json!({"default_lease_ttl": "1s"});
        shell.admin.post("sys/mounts/secret/tune", &settings).expect(204);
        let write = |password: &str| {
            shell.admin.post("secret/data/app/db", &json!({"data": {"password": password}})).data()
        };
        write("one");
        let script = r#"{ set +x; } 2>/dev/null
            unset VAULT_TOKEN; echo app >role-id; echo "$SECRET_ID" >secret-id
            exec bao agent -config="$SCRIPTS/agent.hcl" >agent.log 2>&1"#;
        let _agent = Background(shell.command(script).spawn().unwrap());
        let read =
            |file: &str| fs::read_to_string(shell.node.scratch().path(file)).unwrap_or_default();
        let wait_for_text = |file: &str, text: &str| {
            wait_until(&format!("{file} contains {text}"), || {
                let log = read("agent.log");
                assert!(!log.contains("[ERROR]") && !log.contains("Code: 4"), "{log}");
                read(file).contains(text)
            });
        };
        wait_for_text("agent.log", "renewed auth token");
        wait_for_text("names", "[db]");
        wait_for_text("cert.pem", "BEGIN CERTIFICATE");
        wait_for_text("password", "one");
        write("two");
        wait_for_text("password", "two");
        shell.node.coffer(&["secret", "rollback", "secret/app/db"]).assert_success();
        wait_for_text("password", "one");
    });
}

#[test]
#[ignore = "needs Ansible: run .ci/interop vault"]
fn ansible_writes_and_looks_up_secrets() {
    with_clients(&["ansible"], |shell| {
        shell.run(r#"ansible-playbook "$SCRIPTS/ansible.yml""#);
        assert_eq!(shell.password("secret/app/db"), "two");
    });
}

#[test]
#[ignore = "needs node-vault: run .ci/interop vault"]
fn node_vault_manages_secrets_and_tokens() {
    with_clients(&["node-vault"], |shell| {
        shell.run(r#"NODE_EXTRA_CA_CERTS=$VAULT_CACERT node "$SCRIPTS/node-vault.cjs""#);
    });
}

#[test]
#[ignore = "needs OpenTofu: run .ci/interop vault"]
fn terraform_provider_applies_without_drift_and_destroys() {
    with_clients(&["tofu"], |shell| {
        shell.run(
            r#"cp "$SCRIPTS/main.tf" .
            export TF_CLI_ARGS=-no-color
            tofu init
            tofu apply -auto-approve -var password=one
            tofu apply -auto-approve -var password=two
            tofu plan -detailed-exitcode -var password=two"#,
        );
        assert_eq!(shell.password("secret/app/copy"), "two");
        shell.run("tofu destroy -no-color -auto-approve -var password=two");
        shell.admin.get("prod/data/app/db").expect(404);
    });
}

#[test]
#[ignore = "needs vaultrs: run .ci/long vaultrs"]
fn vaultrs_parses_every_response() {
    let program = packages::rust_client("vaultrs");
    with_clients(&[], |shell| {
        // This client also revokes a certificate, which a certifier may not do.
        as_root(shell.node, "access grant app developer web");
        shell.run(&format!("'{}'", program.display()));
    });
}
