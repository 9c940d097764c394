//! Tests of the steps and obstacles at each stage of a promotion, demotion and key change.

use super::MembershipStep::{
    AddLearner, ChangeRaftPeer, HandOver, RemoveLearner, SetVoters, UpdateMember,
};
use super::*;

const LAST: u64 = 10_000;

/// Returns a view with healthy voters numbered from 1. The first is the leader.
fn view(voters: u8) -> MembershipView {
    let record = |n: u8| RecordedManager {
        raft_id: n.into(),
        id: NodeId::from_entropy([n; 17]),
        name: format!("m{n}"),
        addr: format!("a{n}"),
        raft_peer: RaftPeer::with_key(KeyPin([n; 32])),
    };
    let records: Vec<_> = (1..=voters).map(record).collect();
    let member = |record: &RecordedManager| Member {
        raft_id: record.raft_id,
        addr: record.addr.clone(),
        keys: record.raft_peer.keys(),
        is_voter: true,
        is_responsive: true,
        matched: Some(LAST),
    };
    let members = records.iter().map(member).collect();
    MembershipView {
        leader: 1,
        last_index: LAST,
        membership_index: LAST,
        members,
        records,
        next_voters: None,
    }
}

/// Marks a member as having gone down just before the latest membership change.
fn stop(member: &mut Member) {
    (member.is_responsive, member.matched) = (false, Some(LAST - 1));
}

fn waiting_for(name: &str) -> Blocker {
    Blocker::Voters(vec![name.to_owned()])
}

fn change(view: &MembershipView, index: usize, change: RaftPeerChange) -> MembershipStep {
    ChangeRaftPeer(view.records[index].id, view.records[index].raft_id, change)
}

#[test]
fn up_to_date_membership_needs_no_changes() {
    let view = view(3);
    assert_eq!(view.steps(), []);
    assert!(view.records.iter().all(|record| view.role_blocker(record).is_none()));
}

#[test]
fn new_manager_catches_up_before_voting() {
    let mut view = view(2);
    let learner = Member { is_voter: false, ..view.members.pop().unwrap() };
    assert_eq!(view.steps(), [AddLearner(view.records[1].clone())]);
    view.members.push(Member { matched: Some(LAST - 1), ..learner.clone() });
    assert_eq!(view.steps(), [], "it has not flushed the entry that adds it");
    assert_eq!(view.role_blocker(&view.records[1]), Some(Blocker::Behind(1)));
    view.members[1] = learner;
    assert_eq!(view.steps(), [SetVoters([1, 2].into())]);
}

#[test]
fn a_node_without_a_peer_key_is_not_added() {
    let mut view = view(2);
    view.members.pop();
    view.records[1].raft_peer = RaftPeer::default();
    assert_eq!(view.steps(), []);
    assert_eq!(view.role_blocker(&view.records[1]), Some(Blocker::NotAdmitted));
}

#[test]
fn only_promotion_waits_for_every_voter() {
    let mut view = view(4);
    view.members[3].is_voter = false;
    stop(&mut view.members[2]);
    assert_eq!(view.steps(), []);
    assert_eq!(view.role_blocker(&view.records[3]), Some(waiting_for("m3")));
    view.records[2].raft_peer.demotion = Some(Demotion::Started);
    assert_eq!(view.steps(), [SetVoters([1, 2].into())]);
}

#[test]
fn a_demotion_finishes_only_after_leaving_the_membership() {
    let mut view = view(2);
    view.records[1].raft_peer.demotion = Some(Demotion::Requested);
    assert_eq!(view.steps(), [change(&view, 1, RaftPeerChange::StartDemotion)]);
    view.records[1].raft_peer.demotion = Some(Demotion::Started);
    assert_eq!(view.steps(), [SetVoters([1].into())]);
    view.members[1].is_voter = false;
    assert_eq!(view.steps(), [RemoveLearner(2)]);
    view.members.pop();
    assert_eq!(view.steps(), [change(&view, 1, RaftPeerChange::FinishDemotion)]);
}

#[test]
fn demotion_waits_until_remaining_voters_have_a_majority() {
    let mut view = view(3);
    view.records[1].raft_peer.demotion = Some(Demotion::Requested);
    stop(&mut view.members[2]);
    assert_eq!(view.steps(), []);
    assert_eq!(view.role_blocker(&view.records[1]), Some(waiting_for("m3")));
}

#[test]
fn leader_hands_over_only_to_a_remaining_voter() {
    let mut view = view(2);
    view.records[0].raft_peer.demotion = Some(Demotion::Requested);
    assert_eq!(view.steps(), [HandOver]);
    view.members[1].is_voter = false;
    stop(&mut view.members[1]);
    assert_eq!(view.steps(), []);
    assert_eq!(view.role_blocker(&view.records[0]), Some(Blocker::OnlyVoter));
}

#[test]
fn a_joint_membership_is_completed_first() {
    let mut view = view(3);
    view.next_voters = Some([1, 2].into());
    view.records[1].raft_peer.demotion = Some(Demotion::Requested);
    assert_eq!(view.steps(), [SetVoters([1, 2].into())]);
}

#[test]
fn new_key_is_confirmed_after_all_voters_flush() {
    let mut view = view(3);
    let next = KeyPin([9; 32]);
    view.records[1].raft_peer.next_key = Some(next);
    assert_eq!(view.steps(), [UpdateMember(view.records[1].clone())]);
    view.members[1].keys.push(next);
    assert_eq!(view.steps(), [change(&view, 1, RaftPeerChange::ConfirmKey(next))]);
    stop(&mut view.members[2]);
    assert_eq!(view.steps(), []);
    assert_eq!(view.key_blocker(&view.records[1]), Some(waiting_for("m3")));
}

#[test]
fn removal_is_acknowledged_once_the_member_flushes_it() {
    let mut view = view(2);
    view.records[1].raft_peer.unseen_removal = Some(LAST);
    assert_eq!(view.steps(), [change(&view, 1, RaftPeerChange::SeeRemoval(LAST))]);
    stop(&mut view.members[1]);
    assert_eq!(view.steps(), []);
}

#[test]
fn a_majority_is_more_than_half() {
    for (count, voters, expected) in
        [(0, 0, false), (1, 1, true), (1, 2, false), (2, 3, true), (2, 4, false), (3, 4, true)]
    {
        assert_eq!(has_majority(count, voters), expected, "{count} of {voters}");
    }
}
