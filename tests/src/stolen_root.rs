//! A cluster whose root's key somebody else has, and what he signs with it.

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
    /// Gives the cluster of a node a root whose key is known here.
    pub fn of(node: &Node) -> Self {
        let random = coffer_os::entropy::source();
        let key = KeyDocument::generate(&random).expect("there is chance");
        let signing = SigningKey::parse(key.expose(), &random).expect("it was made here");
        let now_secs = coffer_os::clock::now().secs();
        let plan = RootPlan { cluster: "stolen", generation: 9, now_secs, serial: [7; 20] };
        let certificate = issue_root(&plan, &signing).expect("it is a root");
        let files = ["root.pem", "root.key"].map(|name| node.scratch().path(name));
        for (path, text) in files.iter().zip([&certificate, &pem(key.expose())]) {
            std::fs::write(path, text).expect("there is room");
        }
        let [public, private] = files.each_ref().map(|path| path.to_str().expect("it is text"));
        let rotated = ["swarm", "ca", "--rotate", "--ca-cert", public, "--ca-key", private];
        assert_eq!(node.coffer(&rotated).code, Some(0));
        assert_eq!(node.coffer(&["swarm", "ca"]).said(), certificate);
        Self { key, certificate }
    }

    /// What a manager proves itself with, made behind the managers' backs.
    pub fn manager(&self, cluster: &str, node: &str) -> Credentials {
        self.manager_for(cluster, node, LIFETIME_SECS)
    }

    /// The same with so much of its time left.
    pub fn manager_for(&self, cluster: &str, node: &str, left_secs: u64) -> Credentials {
        let random = coffer_os::entropy::source();
        let root = SigningKey::parse(self.key.expose(), &random).expect("it was made here");
        let own = KeyDocument::generate(&random).expect("there is chance");
        let public = SigningKey::parse(own.expose(), &random).expect("it is new").public_key();
        let plan = LeafPlan {
            cluster,
            node,
            role: Role::Manager,
            now_secs: coffer_os::clock::now().secs() + left_secs - LIFETIME_SECS,
            lifetime_secs: LIFETIME_SECS,
            serial: [8; 20],
        };
        let chain = issue_leaf(&plan, &public, &self.certificate, &root).expect("it is signed");
        Credentials { chain, key: own.expose().to_vec().into(), roots: self.certificate.clone() }
    }
}

/// PKCS #8 as a file has it.
fn pem(der: &[u8]) -> String {
    let base64 = Run::of(Command::new("base64").arg("-w0"), der).stdout;
    format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----\n")
}
