//! Tests signing by an external CA, where no manager has the root CA key.

use std::fs;

use coffer_tests::cluster::{id, join, nodes, token};
use coffer_tests::{Authority, Node, Run};

fn root(node: &Node) -> String {
    node.coffer(&["cluster", "ca"]).assert_ok()
}

/// Configures the external CAs that sign certificates on behalf of the current root CA.
fn set_external_cas(node: &Node, specs: &[String]) -> Run {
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
    let external_root = fs::read_to_string(authority.root()).expect("the root certificate exists");
    let signing_spec = authority.spec("sign");
    let spec = format!("{signing_spec},cacert={}", authority.root().display());
    let init = first.coffer(&["cluster", "init", "--external-ca", &spec]);
    assert_eq!(init.code, Some(0), "{init:?}");
    assert_eq!(root(&first), external_root);
    assert!(
        init.stdout.contains(&token(&first, "worker")),
        "init should print tokens for the new root: {init:?}"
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
        let refused = set_external_cas(&first, &[authority.spec(path)]);
        assert!(
            refused.code == Some(1) && refused.stderr.contains(expected),
            "{path}: {refused:?}"
        );
    }
    // An unresponsive CA times out, and the next one is used.
    set_external_cas(&first, &[authority.spec("slow"), signing_spec.clone()]).assert_ok_trimmed();
    set_external_cas(&first, &[signing_spec]).assert_ok_trimmed();

    let before = authority.signed_count();
    join(&second, &first, &token(&first, "worker")).assert_ok_trimmed();
    assert!(
        authority.signed_count() > before,
        "the external CA should sign the joining node's certificate"
    );
    let joined_id = id(&second);
    second.coffer(&["cluster", "leave"]).assert_ok();
    first.coffer(&["node", "rm", "--force", &joined_id]).assert_ok();
    let crl = first.coffer(&["cluster", "ca", "crl"]);
    assert!(crl.stderr.contains("the root key is held by an external CA"), "{crl:?}");

    // The backup has no root CA key either, so the restoring node contacts the CA before it has a
    // certificate.
    let file = |name| third.scratch().path(name).to_str().expect("test paths are UTF-8").to_owned();
    let passphrase_file = file("passphrase");
    let backup = file("backup");
    fs::write(&passphrase_file, "correct horse battery staple").expect("the file is writable");
    first.coffer(&["backup", "save", "--passphrase-file", &passphrase_file, &backup]).assert_ok();
    let restored =
        third.coffer(&["backup", "restore", "--passphrase-file", &passphrase_file, &backup]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_eq!(root(&third), external_root);

    let rotation = first.coffer(&["cluster", "ca", "--rotate"]);
    assert_eq!(rotation.code, Some(0), "{rotation:?}");
    let is_cross_signed = !rotation.stdout.contains("cannot be cross-signed");
    assert!(is_cross_signed, "the external CA should cross-sign the new root: {rotation:?}");
    assert_ne!(root(&first), external_root);
    // The managers hold the new root's key.
    assert!(first.coffer(&["cluster", "ca", "crl"]).assert_ok().contains("X509 CRL"));
}
