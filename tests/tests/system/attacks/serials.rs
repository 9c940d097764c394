//! Checks that certificate serial numbers stay unique across leader changes and a restore.

use std::collections::BTreeSet;
use std::fs;

use coffer_pki::pem::pem_to_der;
use coffer_tests::cluster::{form, join, leader, nodes, token};
use coffer_tests::impostor::credentials;
use coffer_tests::{Node, wait_until};

use super::wait_settled;

/// Throwaway age keys, used only by tests.
const IDENTITY: &str = "AGE-SECRET-KEY-1QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSKMP32K";
const RECIPIENT: &str = "age1zwlyl6h27gzv0lfntr7fcqrjrzqazap8sy5zylkxwneh7llf0dksu37mwt";

/// Splits DER input into the first value's contents and the remaining bytes.
fn split_der(der: &[u8]) -> (&[u8], &[u8]) {
    let (start, length) = match der[1] {
        0x81 => (3, usize::from(der[2])),
        0x82 => (4, usize::from(der[2]) << 8 | usize::from(der[3])),
        short => (2, usize::from(short)),
    };
    (&der[start..start + length], &der[start + length..])
}

/// Returns the serial numbers of a node's certificate and of its issuer.
fn serials(node: &Node) -> [Vec<u8>; 2] {
    let credentials = credentials(node);
    [&credentials.chain, &credentials.roots].map(|pem| {
        let der = pem_to_der(pem).expect("the certificate is valid PEM").remove(0);
        let (version, rest) = split_der(split_der(split_der(&der).0).0);
        assert_eq!(version, [2, 1, 2], "expected a version 3 certificate");
        assert_eq!(rest[0], 2, "expected an INTEGER tag");
        split_der(rest).0.to_vec()
    })
}

/// After a restore, two clusters continue from the same state, so a counter would issue duplicates.
// Covers case 23 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn serial_numbers_stay_unique_across_failover_and_restore() {
    let nodes = nodes::<6>();
    let [first, second, third, joiner, restored, restored_joiner] = &nodes;
    let mut daemons: Vec<_> = form(&nodes[..3]).into_iter().map(Some).collect();
    wait_settled(&nodes[..3]);
    let backup = first.scratch().path("cluster.age").to_str().unwrap().to_owned();
    let key = first.scratch().path("key.txt").to_str().unwrap().to_owned();
    fs::write(&key, IDENTITY).unwrap();
    first.coffer(&["backup", "save", "-r", RECIPIENT, &backup]).assert_ok();
    let old_leader = leader(&[first, second, third]);
    daemons[old_leader].take().unwrap().kill();
    let remaining = [&nodes[(old_leader + 1) % 3], &nodes[(old_leader + 2) % 3]];
    let _joiner = joiner.start();
    let new_leader = remaining[leader(&remaining)];
    wait_until("another node joins", || {
        join(joiner, new_leader, &token(new_leader, "worker")).code == Some(0)
    });
    let _restored = restored.start();
    restored.coffer(&["backup", "restore", "-i", &key, &backup]).assert_ok();
    let _restored_joiner = restored_joiner.start();
    join(restored_joiner, restored, &token(restored, "manager")).assert_ok();

    let all_serials = nodes.each_ref().map(serials);
    let roots: BTreeSet<_> = all_serials.iter().map(|[_, root]| root.clone()).collect();
    let leaves: BTreeSet<_> = all_serials.iter().map(|[leaf, _]| leaf.clone()).collect();
    assert_eq!((roots.len(), leaves.len()), (1, nodes.len()), "{all_serials:?}");
    assert!(roots.is_disjoint(&leaves));
    for serial in leaves {
        assert!(serial.len() > 12 && serial.len() <= 20 && serial[0] < 0x80, "{serial:?}");
    }
}
