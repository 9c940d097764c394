//! Runs unmodified ACME clients against three managers.

use std::fs;
use std::path::Path;
use std::process::Command;

use coffer_pki::workload::Summary;
use coffer_tests::{Node, Run, Scratch, cluster, needs, programs, wait_until};

use super::acme_client::{Eab, Server};
use crate::access::people::{Background, as_root, serving_nodes};

/// Shell functions that run each client with the settings from docs/how-to/acme.md.
const CLIENTS: &str = r#"
export REQUESTS_CA_BUNDLE=api.pem LEGO_CA_CERTIFICATES=api.pem XDG_DATA_HOME=. XDG_CONFIG_HOME=.
certbot() {
  command certbot "$@" -n --server "$URL" --config-dir c --work-dir w --logs-dir l
}
lego() {
  command lego --accept-tos --server "$URL" --email ops@example.com --eab --kid "$KID" \
    --hmac "$HMAC" --domains lego.example --http --http.webroot . "$@"
}
dehydrated() {
  cat >config <<END
CA="$URL"
CURL_OPTS="--cacert api.pem"
EAB_KID="$KID"
EAB_HMAC_KEY="$HMAC"
WELLKNOWN=.
KEYSIZE=2048
END
  command dehydrated --config "$PWD/config" "$@"
}
caddy() {
  cat >caddy.json <<END
{"admin": {"disabled": true}, "apps": {"tls": {
  "certificates": {"automate": ["caddy.example"]},
  "automation": {"policies": [{"renewal_window_ratio": $1, "issuers": [{
    "module": "acme", "ca": "$URL", "trusted_roots_pem_files": ["api.pem"],
    "email": "ops@example.com", "external_account": {"key_id": "$KID", "mac_key": "$HMAC"}
  }]}]}
}}}
END
  exec caddy run --config caddy.json 2>"caddy-$1.log"
}
"#;

/// Each client's name and the file with its certificate chain.
const CHAINS: [(&str, &str); 4] = [
    ("certbot", "c/live/certbot.example/fullchain.pem"),
    ("lego", ".lego/certificates/lego.example.crt"),
    ("dehydrated", "certs/dehydrated.example/fullchain.pem"),
    ("caddy", "caddy/certificates/*/*/*.crt"),
];

struct Clients {
    path: String,
    home: Scratch,
    eab: Eab,
}

impl Clients {
    fn command(&self, script: &str) -> Command {
        let mut shell = coffer_tests::node::clean_command(Path::new("sh"));
        shell.args(["-ec", &format!("{CLIENTS}{script}")]).current_dir(self.home.dir());
        shell.env("PATH", &self.path);
        let Eab { directory, id, hmac } = &self.eab;
        shell.envs([("URL", directory), ("KID", id), ("HMAC", hmac)]).env("no_proxy", "*");
        shell.env_remove("NO_PROXY");
        shell
    }

    #[track_caller]
    fn run(&self, script: &str) {
        Run::execute(&mut self.command(script), b"").assert_success();
    }

    /// Runs Caddy until it logs `message`. It renews when `ratio` of the lifetime is left.
    fn run_caddy(&self, ratio: &str, message: &str) {
        let _caddy = Background(self.command(&format!("caddy {ratio}")).spawn().unwrap());
        wait_until(message, || {
            let log = fs::read_to_string(self.home.path(&format!("caddy-{ratio}.log")));
            let log = log.unwrap_or_default();
            assert!(!log.contains(r#""level":"error""#), "{log}");
            // Stopping Caddy while it holds its lock would delay the next run.
            log.contains(message)
                && fs::read_dir(self.home.path("caddy/locks")).unwrap().count() == 0
        });
    }

    /// Verifies each client's certificate, and returns the serial numbers.
    fn serials(&self) -> [String; 4] {
        CHAINS.map(|(name, file)| {
            self.run(&format!(
                "cp {file} chain.pem; openssl verify -x509_strict -CAfile roots.pem \
                 -untrusted chain.pem -verify_hostname {name}.example chain.pem"
            ));
            let chain = fs::read_to_string(self.home.path("chain.pem")).unwrap();
            Summary::from_pem(&chain).unwrap().serial.unwrap().to_string()
        })
    }
}

fn is_revoked(node: &Node, serial: &str) -> bool {
    node.coffer(&["cert", "inspect", "-f", "{{.Status}}", serial]).assert_ok_trimmed() == "revoked"
}

#[test]
#[ignore = "needs certbot: run .ci/run"]
fn clients_issue_renew_and_revoke_across_a_leader_change() {
    needs::programs(&["openssl"]);
    let nodes = serving_nodes::<3>();
    let home = Scratch::new();
    let names = ["curl", "certbot", "lego", "dehydrated", "caddy"];
    let path = programs::install(&home, &names);
    let mut daemons = cluster::form(&nodes);
    let leader = cluster::leader(&nodes.each_ref());
    let node = &nodes[(leader + 1) % 3];
    as_root(node, "cert profile create web --dns .example");
    fs::write(home.path("api.pem"), Server::for_node(node).ca).unwrap();
    fs::write(home.path("roots.pem"), as_root(node, "cert roots")).unwrap();
    let eab = Eab::create(node, "--profile web --dns *.example --uses 4");
    let clients = Clients { path, home, eab };

    clients.run(
        "certbot certonly --agree-tos -m ops@example.com --eab-kid $KID --eab-hmac-key $HMAC \
           --webroot -w . -d certbot.example
         lego run
         dehydrated --register --accept-terms
         dehydrated --cron --domain dehydrated.example",
    );
    clients.run_caddy("0.3", "certificate obtained successfully");
    let issued = clients.serials();

    daemons.remove(leader).kill();
    cluster::wait_for_write(node);
    // certbot is not forced to renew. It learns of the revocation from the renewal information.
    node.coffer(&["cert", "revoke", &issued[0]]).assert_success();
    clients.run(
        "certbot renew --no-random-sleep-on-renew
         lego renew --days 100 --no-random-sleep
         dehydrated --cron --force --domain dehydrated.example",
    );
    clients.run_caddy("1", "certificate renewed successfully");
    let renewed = clients.serials();
    assert!(renewed.iter().all(|serial| !issued.contains(serial) && !is_revoked(node, serial)));

    // Caddy has no command for revocation, so certbot does it with the certificate's key.
    clients.run(
        "certbot revoke --cert-name certbot.example --no-delete-after-revoke
         lego revoke
         dehydrated --revoke certs/dehydrated.example/cert.pem
         certbot revoke --no-delete-after-revoke --reason keycompromise \
           --cert-path caddy/certificates/*/*/*.crt --key-path caddy/certificates/*/*/*.key",
    );
    assert_eq!(renewed.map(|serial| is_revoked(node, &serial)), [true; 4]);
}
