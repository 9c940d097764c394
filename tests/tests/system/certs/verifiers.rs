//! Checks every kind of certificate and revocation list with OpenSSL, rustls, GnuTLS and pkilint.

use coffer_tests::packages::{debian, python};
use coffer_tests::{Node, needs};

use super::shell::Shell;
use crate::attacks::tls_tools::PROGRAMS;

/// Issues a certificate for each type of key. The last ones have a cross certificate in the chain.
const ISSUE: &str = "
coffer cert profile create plain --dns .example.com --ip fd00::/8 --ip 10.0.0.1
coffer cert profile create named --dns .example.com --cn first-dns --use both
coffer cert roots > old.pem
coffer cert issue -o p256 --profile plain www.example.com 10.0.0.1 fd00::1
coffer cert issue -o p384 --key p384 --profile named --use both www.example.com
coffer cert revoke $(coffer cert issue -q -o a --profile plain a.example.com)
coffer cert revoke --reason superseded $(coffer cert issue -q -o b --profile plain b.example.com)
coffer cert ca rotate --root -d
coffer cert ca rotate --continue -d
coffer cert issue -o ed25519 --key ed25519 --profile plain www.example.com
mkdir rsa
openssl req -new -newkey rsa:2048 -nodes -subj /CN=www.example.com -keyout rsa/key.pem |
    coffer cert sign --profile plain - > rsa/cert.pem
coffer cert roots > roots.pem
coffer cert roots --crl > crl.pem
";

#[test]
#[ignore = "needs GnuTLS: run .ci/interop certificates"]
fn four_verifiers_accept_workload_certificates_and_crls() {
    needs::programs(&["openssl"]);
    let node = Node::for_test();
    let programs = debian("tls-tools", &PROGRAMS);
    let modules = python("linters");
    let _daemon = node.start_cluster();
    let sh = Shell(&node);
    sh.run_ok(ISSUE);
    let certtool = programs.join("usr/bin/certtool");
    let gnutls =
        |roots: &str, rest: &str| format!("{certtool:?} --load-ca-certificate {roots} {rest}");
    for chain in ["p256", "p384", "ed25519", "rsa"].map(|kind| format!("{kind}/cert.pem")) {
        for roots in ["old.pem", "roots.pem"] {
            assert!(sh.trusts(roots, &chain, "www.example.com"), "{roots} {chain}");
            sh.run_ok(&gnutls(
                roots,
                &format!("--verify --verify-hostname www.example.com < {chain}"),
            ));
        }
    }
    sh.run_ok("verify p256/cert.pem roots.pem -verify_ip fd00::1");
    sh.run_ok("verify p384/cert.pem roots.pem -purpose sslclient");
    // The second list belongs to the first signing CA, and contains the revocations.
    sh.run_ok("sed '1,/-END/d' a/cert.pem > signer.pem; sed '1,/-END/d' crl.pem > signer.crl");
    sh.run_ok(&gnutls("old.pem", "--verify-crl < crl.pem"));
    sh.run_ok(&gnutls("signer.pem", "--verify-crl < signer.crl"));

    node.scratch().file("lint.py", include_bytes!("lint.py"));
    let findings =
        sh.run_ok(&format!("PYTHONPATH={modules:?} python3 lint.py roots.pem crl.pem */cert.pem"));
    assert_eq!(findings, "checked 11 certificates and 4 CRLs");
}
