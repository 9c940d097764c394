//! Tests for which keys authenticate a node during certificate renewal.

use coffer_pki::rotation::Generation;

use super::nodes::{admit, node_id};
use super::*;
use crate::state::command::{Issued, NodeAction};

#[test]
fn node_record_keeps_only_the_two_newest_keys() {
    let mut state = cluster();
    state.run(7, at(20, admit(3, Role::Worker)));
    let renew = |n, role| {
        let certificate = format!("pem {n}");
        let issued = Issued {
            pin: KeyPin([n; 32]),
            certificate,
            expiry_secs: 9,
            role,
            request: Vec::new(),
            issuer: Generation(1),
        };
        Action::Node(NodeAction::Renew(node_id(3), issued, None))
    };
    for n in [10, 11] {
        assert_eq!(state.run(8, at(20, renew(n, Role::Worker))), Outcome::Done);
    }
    let stored = state.node(node_id(3)).unwrap();
    assert_eq!(stored.pins, [KeyPin([10; 32]), KeyPin([11; 32])]);
    assert_eq!((stored.certificate.as_str(), stored.certificate_expiry_secs), ("pem 11", 9));
    assert!(state.node_with_key(KeyPin([3; 32])).is_none(), "the oldest key is no longer accepted");
    assert_eq!(state.node_with_key(KeyPin([10; 32])).unwrap().id, node_id(3));
    let refused = state.run(9, at(20, renew(12, Role::Manager)));
    assert_eq!(refused, Outcome::Refused(Refusal::RoleChanged { id: node_id(3) }));
}

/// If a node crashes after a renewal commits but before the file is written, it only has its old
/// key.
#[test]
fn key_in_use_survives_unfinished_renewals() {
    let mut state = cluster();
    state.run(7, at(20, admit(3, Role::Worker)));
    let pins = |state: &State| state.node(node_id(3)).unwrap().pins.clone();
    let renew = |current_key: u8, n: u8| {
        let pin = KeyPin([n; 32]);
        let certificate = "pem".to_owned();
        let issued = Issued {
            pin,
            certificate,
            expiry_secs: 9,
            role: Role::Worker,
            request: Vec::new(),
            issuer: Generation(1),
        };
        Action::Node(NodeAction::Renew(node_id(3), issued, Some(KeyPin([current_key; 32]))))
    };
    for n in [10, 11, 12] {
        assert_eq!(state.run(8, at(20, renew(3, n))), Outcome::Done);
        assert_eq!(pins(&state), [KeyPin([3; 32]), KeyPin([n; 32])]);
    }
    let key_retired = Outcome::Refused(Refusal::KeyRetired { id: node_id(3) });
    assert_eq!(
        state.run(9, at(20, renew(11, 13))),
        key_retired,
        "that key was replaced before it was used"
    );
    assert_eq!(state.run(9, at(20, renew(12, 14))), Outcome::Done);
    assert_eq!(
        pins(&state),
        [KeyPin([12; 32]), KeyPin([14; 32])],
        "using the new key retires the old one"
    );
    assert_eq!(state.run(9, at(20, renew(3, 15))), key_retired);
    assert_eq!(state.run(9, at(20, renew(14, 14))), Outcome::Done);
    assert_eq!(pins(&state), [KeyPin([14; 32])], "the same key again");

    assert_eq!(state.run(9, at(20, renew(14, 15))), Outcome::Done);
    let retire_old_keys = |n| Action::Node(NodeAction::RetireOldKeys(node_id(3), KeyPin([n; 32])));
    assert_eq!(state.run(10, at(20, retire_old_keys(14))), Outcome::Done);
    assert_eq!(pins(&state), [KeyPin([14; 32]), KeyPin([15; 32])], "key 14 is not the newest");
    assert_eq!(state.run(10, at(20, retire_old_keys(15))), Outcome::Done);
    assert_eq!(pins(&state), [KeyPin([15; 32])], "the old key is no longer accepted");
}
