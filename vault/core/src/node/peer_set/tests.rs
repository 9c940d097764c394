//! Tests of which keys are accepted, and of when a manager accepts its own removal.

use super::*;
use crate::id::NodeId;

fn list(index: u64, ids: &[u8]) -> MemberList {
    let member = |n: &u8| ListedManager {
        id: NodeId::from_entropy([*n; 17]),
        raft_id: (*n).into(),
        addr: String::new(),
        keys: vec![KeyPin([*n; 32])],
    };
    MemberList { index, members: ids.iter().map(member).collect() }
}

fn accepted(peers: &PeerSet) -> Vec<u8> {
    (1..=9).filter(|n| peers.member_for_key(KeyPin([*n; 32])).is_some()).collect()
}

#[test]
fn a_member_is_accepted_until_its_removal_is_committed() {
    let mut peers = PeerSet::default();
    peers.set_logged(list(9, &[1]), list(8, &[1, 2]));
    assert_eq!(accepted(&peers), [1, 2]);
    peers.set_logged(list(9, &[1]), list(9, &[1]));
    assert_eq!(accepted(&peers), [1]);
}

#[test]
fn join_peer_list_is_used_until_log_catches_up() {
    let mut peers = PeerSet::default();
    peers.set_joined(list(7, &[2, 3]));
    assert_eq!(accepted(&peers), [2, 3]);
    peers.set_logged(list(3, &[1, 2]), list(3, &[1, 2]));
    assert_eq!(accepted(&peers), [2, 3], "old entries do not bring a removed manager back");
    peers.set_logged(list(8, &[2, 3, 4]), list(8, &[2, 3, 4]));
    assert_eq!(accepted(&peers), [2, 3, 4]);
}

#[test]
fn list_from_peer_is_used_until_log_catches_up() {
    let mut peers = PeerSet::default();
    peers.set_joined(list(5, &[1, 2]));
    peers.record_offer(2, list(8, &[2, 3, 4]));
    assert_eq!(accepted(&peers), [1, 2, 3, 4]);
    peers.set_logged(list(9, &[2, 3]), list(9, &[2, 3]));
    assert_eq!(accepted(&peers), [2, 3]);
}

#[test]
fn uncommitted_membership_does_not_outdate_a_list_from_a_peer() {
    let mut peers = PeerSet::default();
    peers.set_logged(list(9, &[1, 2]), list(5, &[1, 2]));
    peers.record_offer(2, list(7, &[1, 2, 3]));
    assert_eq!(accepted(&peers), [1, 2, 3]);
}

#[test]
fn member_list_from_a_removed_peer_is_discarded() {
    let mut poisoned = PeerSet::default();
    poisoned.set_joined(list(5, &[1, 2, 3]));
    poisoned.record_offer(3, list(u64::MAX, &[3, 8, 9]));
    // The fake members can neither vouch for each other nor accuse anyone.
    poisoned.record_offer(8, list(u64::MAX, &[8, 9]));
    poisoned.report_removals(9, [1, 2].into());
    assert_eq!(accepted(&poisoned), [1, 2, 3, 8, 9]);

    let mut informed = poisoned.clone();
    informed.report_removals(1, [3].into());
    assert_eq!(accepted(&informed), [1, 2]);
    poisoned.set_logged(list(6, &[1, 2]), list(6, &[1, 2]));
    assert_eq!(accepted(&poisoned), [1, 2]);
}

#[test]
fn reply_from_an_unknown_key_is_not_trusted() {
    let reply = |peer| {
        let reply = ProbeReply { addr: "a".into(), peer, ..ProbeReply::default() };
        ProbeReply { has_later_epoch: true, has_leader: true, ..reply }.trusted_part()
    };
    assert_eq!(exclusion(&[reply(Some(1))]), Some(Exclusion::Superseded("a".into())));
    assert_eq!(exclusion(&[reply(None)]), None);
    assert!(!reply(None).has_leader);
}

// Covers cases 13, 47 in docs/attacks.md.
#[test]
fn removed_manager_is_rejected_regardless_of_its_reports() {
    let mut peers = PeerSet::default();
    peers.set_logged(list(5, &[1, 2, 3, 4]), list(5, &[1, 2, 3, 4]));
    peers.report_removals(2, [4].into());
    assert_eq!((accepted(&peers), peers.dispute()), (vec![1, 2, 3], None));
    peers.report_removals(4, [2, 3].into());
    assert_eq!(accepted(&peers), [1], "conflicting reports exclude both sides");
    assert!(peers.dispute().is_some());
}

// Covers cases 13, 47 in docs/attacks.md.
#[test]
fn two_removed_managers_cannot_outvote_an_honest_one() {
    let mut peers = PeerSet::default();
    peers.set_logged(list(5, &[1, 2, 3, 4, 5]), list(5, &[1, 2, 3, 4, 5]));
    peers.report_removals(2, [4, 5].into());
    for liar in [4, 5] {
        peers.report_removals(liar, [2, 3].into());
    }
    assert_eq!(accepted(&peers), [1]);
}

#[test]
fn removal_reports_from_former_members_are_ignored() {
    let mut peers = PeerSet::default();
    peers.set_logged(list(5, &[1, 2, 3]), list(5, &[1, 2, 3]));
    peers.report_removals(3, [2].into());
    peers.set_logged(list(6, &[1, 2]), list(6, &[1, 2]));
    assert_eq!(accepted(&peers), [1, 2]);
}

#[test]
fn single_peer_report_never_erases_the_store() {
    for (witnesses, has_own_evidence, other_voters, expected) in [
        (&[][..], true, 1, false),
        (&[None], true, 1, false),
        (&[Some(1)], true, 1, true),
        (&[Some(1)], false, 1, false),
        (&[Some(1), Some(1), None], false, 2, false),
        (&[Some(1), Some(2)], false, 2, true),
        (&[Some(1), Some(2)], false, 4, false),
    ] {
        let reply = |peer: &Option<u64>| ProbeReply {
            peer: *peer,
            reports_removal: true,
            ..ProbeReply::default()
        };
        let replies: Vec<_> = witnesses.iter().map(reply).collect();
        let is_certain = is_removal_certain(&replies, has_own_evidence, other_voters);
        assert_eq!(is_certain, expected, "{witnesses:?} {has_own_evidence} {other_voters}");
    }
}

#[test]
fn history_is_abandoned_only_without_a_possible_majority() {
    for (voters, diverged, has_leader, expected) in [
        (&[1, 2][..], &[2][..], true, true),
        (&[1, 2], &[2], false, false),
        (&[1, 2, 3], &[2], true, false),
        (&[1, 2, 3], &[2, 2, 9], true, false),
        (&[1, 2, 3], &[2, 3], true, true),
        (&[], &[2], true, false),
    ] {
        let reply = |peer: &u64| ProbeReply {
            peer: Some(*peer),
            has_other_history: true,
            has_leader,
            ..ProbeReply::default()
        };
        let replies: Vec<_> = diverged.iter().map(reply).collect();
        let is_abandoned = is_history_abandoned(&replies, &voters.iter().copied().collect());
        assert_eq!(is_abandoned, expected, "{voters:?} {diverged:?} {has_leader}");
    }
}
