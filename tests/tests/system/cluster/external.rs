//! Tests signing by an external CA, where no manager has the root CA key.

use std::fs;

use coffer_tests::cluster::{id, join, nodes, token};
use coffer_tests::{Authority, Node, Run};

fn root(node: &Node) -> String {
    node.coffer(&["cluster", "ca"]).assert_ok()
}

/// Configures the external CAs that sign certificates on behalf of the current root CA.
fn sign_by(node: &Node, specs: &[String]) -> Run {
    let mut args = vec!["cluster", "update"];
    specs.iter().for_each(|spec| args.extend(["--external-ca", spec]));
    node.coffer(&args)
}

/// Starts with an external CA at `cluster init`, tries a misbehaving one, and finally rotates to a
/// root CA that the managers hold.
#[test]
#[ignore = "slow: run .ci/run"]
fn cluster_uses_external_ca_and_rotates_away_from_it() {
    let [first, second, third] = nodes::<3>();
    let authority = Authority::start();
    let _daemons = [first.start(), second.start(), third.start()];
    let own = fs::read_to_string(authority.root()).expect("the root certificate exists");
    let good = authority.spec("sign");
    let spec = format!("{good},cacert={}", authority.root().display());
    let made = first.coffer(&["cluster", "init", "--external-ca", &spec]);
    assert_eq!(made.code, Some(0), "{made:?}");
    assert_eq!(root(&first), own);
    assert!(
        made.stdout.contains(&token(&first, "worker")),
        "init should print tokens for the new root: {made:?}"
    );

    // Every kind of invalid response is rejected with its own error.
    for (path, expected) in [
        ("other-key", "is for another key"),
        ("other-node", "is for another cluster, node or role"),
        ("other-names", "is missing a requested host name"),
        ("other-root", "signature does not match its issuer"),
        ("refuses", "the CA rejected the request with code 5100"),
        ("broken", "the server responded with status 500"),
        ("huge", "the response is larger than 262144 bytes"),
    ] {
        let refused = sign_by(&first, &[authority.spec(path)]);
        assert!(
            refused.code == Some(1) && refused.stderr.contains(expected),
            "{path}: {refused:?}"
        );
    }
    // An unresponsive CA times out, and the next one is used.
    sign_by(&first, &[authority.spec("slow"), good.clone()]).word();
    sign_by(&first, &[good]).word();

    let before = authority.signed();
    join(&second, &first, &token(&first, "worker")).word();
    assert!(
        authority.signed() > before,
        "the external CA should sign the joining node's certificate"
    );
    let joined = id(&second);
    second.coffer(&["cluster", "leave"]).assert_ok();
    first.coffer(&["node", "rm", "--force", &joined]).assert_ok();
    let list = first.coffer(&["cluster", "ca", "crl"]);
    assert!(list.stderr.contains("the root key is held by an external CA"), "{list:?}");

    // The backup has no root CA key either, so the restoring node contacts the CA before it has a
    // certificate.
    let file = |name| third.scratch().path(name).to_str().expect("test paths are UTF-8").to_owned();
    let words = file("passphrase");
    let backup = file("backup");
    fs::write(&words, "correct horse battery staple").expect("the file is writable");
    first.coffer(&["backup", "save", "--passphrase-file", &words, &backup]).assert_ok();
    let restored = third.coffer(&["backup", "restore", "--passphrase-file", &words, &backup]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_eq!(root(&third), own);

    let left = first.coffer(&["cluster", "ca", "--rotate"]);
    assert_eq!(left.code, Some(0), "{left:?}");
    let is_vouched = !left.stdout.contains("cannot be cross-signed");
    assert!(is_vouched, "the external CA should cross-sign the new root: {left:?}");
    assert_ne!(root(&first), own);
    // The managers hold the new root's key.
    assert!(first.coffer(&["cluster", "ca", "crl"]).assert_ok().contains("X509 CRL"));
}
