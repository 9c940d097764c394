//! Simulates an attacker who has stolen a cluster's root CA key and issues certificates with it.

use std::process::Command;

use coffer_pki::Credentials;
use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::leaf::{LeafPlan, Role, issue_leaf};
use coffer_pki::root::{RootPlan, issue_root};

use crate::node::Node;
use crate::run::Run;

const LIFETIME_SECS: u64 = coffer_pki::leaf::LIFETIME_MIN_SECS;

/// The root's certificate and key.
pub struct StolenRoot {
    key: KeyDocument,
    certificate: String,
}

impl StolenRoot {
    /// Rotates the node's cluster to a root CA whose key the test knows.
    pub fn install(node: &Node) -> Self {
        let random = coffer_os::entropy::source();
        let key = KeyDocument::generate(&random).expect("key generation should succeed");
        let signing_key =
            SigningKey::parse(key.expose(), &random).expect("a generated key should parse");
        let now_secs = coffer_os::clock::now().secs();
        let plan = RootPlan { cluster: "stolen", generation: 9, now_secs, serial: [7; 20] };
        let certificate = issue_root(&plan, &signing_key).expect("signing should succeed");
        let files = ["root.pem", "root.key"].map(|name| node.scratch().path(name));
        for (path, text) in files.iter().zip([&certificate, &pem(key.expose())]) {
            std::fs::write(path, text).expect("the scratch directory should be writable");
        }
        let [cert_path, key_path] =
            files.each_ref().map(|path| path.to_str().expect("test paths are UTF-8"));
        let rotate_args =
            ["cluster", "ca", "--rotate", "--ca-cert", cert_path, "--ca-key", key_path];
        assert_eq!(node.coffer(&rotate_args).code, Some(0));
        assert_eq!(node.coffer(&["cluster", "ca"]).assert_ok(), certificate);
        Self { key, certificate }
    }

    /// Forges a manager's credentials without the cluster's knowledge.
    pub fn forge_manager(&self, cluster: &str, node: &str) -> Credentials {
        self.forge_expiring_manager(cluster, node, LIFETIME_SECS)
    }

    /// Like `forge_manager`, but the certificate expires in `left_secs`.
    pub fn forge_expiring_manager(&self, cluster: &str, node: &str, left_secs: u64) -> Credentials {
        let random = coffer_os::entropy::source();
        let root =
            SigningKey::parse(self.key.expose(), &random).expect("a generated key should parse");

        let leaf_key = KeyDocument::generate(&random).expect("key generation should succeed");
        let public_key = SigningKey::parse(leaf_key.expose(), &random)
            .expect("a generated key should parse")
            .public_key();

        let plan = LeafPlan {
            cluster,
            node,
            role: Role::Manager,
            now_secs: coffer_os::clock::now().secs() + left_secs - LIFETIME_SECS,
            lifetime_secs: LIFETIME_SECS,
            serial: [8; 20],
        };
        let chain = issue_leaf(&plan, &public_key, &self.certificate, &root)
            .expect("signing should succeed");

        Credentials {
            chain,
            key: leaf_key.expose().to_vec().into(),
            roots: self.certificate.clone(),
        }
    }
}

/// Encodes a PKCS #8 key as PEM.
fn pem(der: &[u8]) -> String {
    let base64 = Run::execute(Command::new("base64").arg("-w0"), der).stdout;
    format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----\n")
}
