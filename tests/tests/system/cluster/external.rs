//! An external CA signs, and no manager has the root's key.

use std::fs;

use coffer_tests::cluster::{id, join, nodes, token};
use coffer_tests::{Authority, Node, Run};

fn root(node: &Node) -> String {
    node.coffer(&["swarm", "ca"]).said()
}

/// Has a CA named that the root in use is signed by from then on.
fn sign_by(node: &Node, specs: &[String]) -> Run {
    let mut args = vec!["swarm", "update"];
    specs.iter().for_each(|spec| args.extend(["--external-ca", spec]));
    node.coffer(&args)
}

/// From the first manager's first certificate on, over one that does everything wrong, to a root of the managers.
#[test]
fn an_external_ca_signs_for_a_cluster_and_is_left_again() {
    let Some([first, second, third]) = nodes::<3>() else { return };
    let authority = Authority::start();
    let _daemons = [first.start(), second.start(), third.start()];
    let own = fs::read_to_string(authority.root()).expect("it is there");
    let good = authority.spec("sign");
    let spec = format!("{good},cacert={}", authority.root().display());
    let made = first.coffer(&["swarm", "init", "--external-ca", &spec]);
    assert_eq!(made.code, Some(0), "{made:?}");
    assert_eq!(root(&first), own);
    assert!(made.stdout.contains(&token(&first, "worker")), "the tokens of the new root: {made:?}");

    // Nothing of what is wrong with an answer is believed, and each is named.
    for (path, expected) in [
        ("other-key", "is for another key"),
        ("other-node", "is for another cluster, node or role"),
        ("other-names", "lacks a name that was asked for"),
        ("other-root", "is not signed by the issuer that it names"),
        ("refuses", "the CA refuses, with code 5100"),
        ("broken", "it answers with status 500"),
        ("huge", "its answer has more than 262144 bytes"),
    ] {
        let refused = sign_by(&first, &[authority.spec(path)]);
        assert!(
            refused.code == Some(1) && refused.stderr.contains(expected),
            "{path}: {refused:?}"
        );
    }
    // One that does not answer is passed over in time.
    sign_by(&first, &[authority.spec("slow"), good.clone()]).word();
    sign_by(&first, &[good]).word();

    let before = authority.signed();
    join(&second, &first, &token(&first, "worker")).word();
    assert!(authority.signed() > before, "who joins has a certificate of it");
    let joined = id(&second);
    second.coffer(&["swarm", "leave"]).said();
    first.coffer(&["node", "rm", "--force", &joined]).said();
    let list = first.coffer(&["swarm", "ca", "crl"]);
    assert!(list.stderr.contains("the root's key is with an external CA"), "{list:?}");

    // What is restored has no key either: the CA is asked by a node without a certificate.
    let file = |name| third.scratch().path(name).to_str().expect("paths are text").to_owned();
    let (words, backup) = (file("passphrase"), file("backup"));
    fs::write(&words, "correct horse battery staple").expect("there is room");
    first.coffer(&["backup", "save", "--passphrase-file", &words, &backup]).said();
    let restored = third.coffer(&["backup", "restore", "--passphrase-file", &words, &backup]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_eq!(root(&third), own);

    let left = first.coffer(&["swarm", "ca", "--rotate"]);
    assert_eq!(left.code, Some(0), "{left:?}");
    let is_vouched = !left.stdout.contains("does not vouch for the new one");
    assert!(is_vouched, "it signed that root, too: {left:?}");
    assert_ne!(root(&first), own);
    // The managers have this one's key.
    assert!(first.coffer(&["swarm", "ca", "crl"]).said().contains("X509 CRL"));
}
