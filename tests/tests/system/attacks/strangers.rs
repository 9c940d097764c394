//! What others think of the certificates that are served: programs that know nothing of this one.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use coffer_tests::cluster::{form, join, nodes, token};
use coffer_tests::{Node, wait_until};

/// Shakes hands with a manager's node port as OpenSSL does that believes the root alone.
fn shake(node: &Node, root: &Path, more: &[&str]) -> Option<Output> {
    let addr = node.address().expect("it has one");
    let mut openssl = Command::new("openssl");
    openssl.args(["s_client", "-connect", addr, "-alpn", "h2", "-verify_return_error"]);
    openssl.args(["-no-CApath", "-no-CAstore", "-CAfile"]).arg(root);
    openssl.args(more).stdin(Stdio::null()).output().ok()
}

/// Looks at all that is to hold; `false` if there is no OpenSSL.
#[track_caller]
fn believes(node: &Node, root: &Path) -> bool {
    for name in ["swarm-manager", "swarm-ca"] {
        let strict = ["-x509_strict", "-purpose", "sslserver", "-verify_hostname", name];
        let Some(shaken) = shake(node, root, &strict) else { return false };
        let said = String::from_utf8_lossy(&shaken.stdout);
        assert!(said.contains("Verification: OK"), "{shaken:?}");
        assert!(said.contains("TLSv1.3") && said.contains("ALPN protocol: h2"), "{said}");
    }
    let other = ["-x509_strict", "-verify_hostname", "swarm-worker"];
    let refused = shake(node, root, &other).expect("it was there");
    assert!(!refused.status.success(), "a manager is no worker: {refused:?}");
    for older in [["-tls1_2"], ["-no_tls1_3"]] {
        let refused = shake(node, root, &older).expect("it was there");
        assert!(!refused.status.success(), "TLS 1.3 alone: {refused:?}");
    }
    true
}

/// A root that OpenSSL made, of a kind that managers do not make themselves.
const OTHER: [(&str, &str); 2] = [
    ("other.pem", include_str!("../../../../pki/vectors/authority-p384.pem")),
    ("other-key.pem", include_str!("../../../../pki/vectors/authority-p384-key.pem")),
];

/// By the first root, by one of an operator's own that it vouches for, and by one that nobody vouches for.
#[test]
fn openssl_at_its_strictest_believes_what_managers_serve() {
    let Some(nodes) = nodes::<3>() else { return };
    let (managers, late) = (&nodes[..2], &nodes[2]);
    let _daemons = form(managers);
    let _late = late.start();
    let [certificate, key] = OTHER.map(|(name, text)| {
        let path = nodes[0].scratch().path(name);
        std::fs::write(&path, text).expect("there is room");
        path.to_str().expect("paths of tests are text").to_owned()
    });
    let brought = ["--ca-cert", certificate.as_str(), "--ca-key", key.as_str()];
    for change in [&[][..], &brought, &["--compromised"]] {
        let (before, began) = (token(&nodes[0], "worker"), Instant::now());
        if !change.is_empty() {
            let rotate = ["swarm", "ca", "--rotate", "-q"];
            let run = nodes[0].coffer(&[&rotate[..], change].concat());
            assert_eq!(run.code, Some(0), "{run:?}");
            assert!(began.elapsed() < Duration::from_mins(1), "{:?}", began.elapsed());
            let refused = join(late, &nodes[0], &before);
            assert!(refused.stderr.contains("does not match fingerprint"), "{refused:?}");
        }
        wait_until("the other one shows it, too", || {
            let shown = managers.iter().map(|node| node.coffer(&["swarm", "ca"]).said());
            shown.collect::<std::collections::BTreeSet<_>>().len() == 1
        });
        let root = nodes[0].scratch().path("root.pem");
        std::fs::write(&root, nodes[0].coffer(&["swarm", "ca"]).said()).expect("there is room");
        for node in managers {
            if !believes(node, &root) {
                return coffer_tests::skipped("needs openssl: another judge of certificates");
            }
        }
    }
}
