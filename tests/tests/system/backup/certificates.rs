//! Tests that the workload CA is sealed, and survives a data key rotation and a restore.

use coffer_pki::pem::pem_to_der;
use coffer_pki::workload::Serial;
use coffer_tests::Node;

use super::{IDENTITY, save, text, write_file};
use crate::access::people::{as_root, words};
use crate::leaks::search::{Marker, files_with};

#[test]
fn restore_recovers_the_workload_ca_and_its_records() {
    let old = Node::for_test();
    let new = Node::for_test();
    let _old = old.start_cluster();
    let issue = |node: &Node| {
        let dir = text(&node.scratch().path("tls"));
        as_root(node, &format!("cert issue -q --force --profile shop -o {dir}"))
    };
    as_root(&old, "cert profile create shop --dns shop.test");
    as_root(&old, &format!("cert revoke {}", issue(&old)));
    let create_args = words("service create -d --name web --cert web -- sh -c");
    let script = "cat /run/secrets/web/key.pem; exec sleep 1000";
    old.coffer(&[&create_args[..], &[script]].concat()).assert_ok();
    let (key, _) = old.wait_for_logs("web", "END PRIVATE KEY");
    let line = key.lines().nth(2).and_then(|line| line.split(' ').next_back()).unwrap();
    old.coffer(&["cluster", "rotate-keys"]).assert_ok();
    assert_eq!(files_with(&[Marker::from_bytes(line.as_bytes())], &old.state_dir()).0, [""; 0]);

    let backup = text(&save(&old, "cluster.age"));
    let _new = new.start();
    let identity = write_file(&new, "key.txt", IDENTITY.as_bytes());
    new.coffer(&["backup", "restore", "-i", &identity, &backup]).assert_ok();
    new.wait_for_logs("web", line);
    for line in ["cert roots", "cert ls -a --format {{.Serial}}:{{.Status}}"] {
        assert_eq!(new.coffer(&words(line)).assert_ok(), old.coffer(&words(line)).assert_ok());
    }
    issue(&new);

    let unknown = issue(&old);
    assert_eq!(new.coffer(&["cert", "revoke", &unknown]).code, Some(1));
    as_root(&new, &format!("cert revoke --unlisted {unknown}"));
    let crls =
        new.coffer(&["cert", "roots", "--crl"]).assert_ok().replace("X509 CRL", "CERTIFICATE");
    let serial = Serial::parse(&unknown).unwrap();
    assert!(
        pem_to_der(&crls)
            .unwrap()
            .pop()
            .unwrap()
            .windows(20)
            .any(|window| window == serial.bytes())
    );
}
