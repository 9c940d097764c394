//! Tests for root CA rotation: the order of steps, the instructions sent to nodes, and the final
//! state.

use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::root::{RootPlan, issue_root, key_digest};
use coffer_pki::rotation::{Ack, Generation, Options, Phase, RotationAction as Next, RotationMode};
use ring::rand::SystemRandom;

use super::nodes::{admit, managers, node_id};
use super::*;
use crate::cluster::root::{BeginRotation, RootRefusal, Roots, RotationStep, TrustInstructions};
use crate::state::command::{ClusterAction, Issued, KeysAction, NodeAction};

const OLD: Generation = Generation(1);
const NEW: Generation = Generation(2);

fn key(n: u8) -> Sealed {
    Sealed { nonce: [n; 24], ..sealed() }
}

/// Builds the final step of a rotation that changed the root, with new join tokens.
fn finish(id: u64, phase: Phase) -> RotationStep {
    RotationStep::Finish(id, phase, Some(Box::new([key(5), key(6)])))
}

fn begin(id: u64, to: u32) -> BeginRotation {
    BeginRotation {
        id,
        to: Generation(to),
        mode: RotationMode::Careful,
        options: Options { grace_secs: 30, waits_for_all: false },
        certificate: "new".into(),
        key: Some(key(9)),
        link: "link".into(),
        back_link: "back".into(),
        lifetime_secs: None,
        external: Vec::new(),
    }
}

fn begin_step(id: u64, to: u32) -> RotationStep {
    RotationStep::Begin(Box::new(begin(id, to)))
}

/// Applies a step at time `secs`.
fn apply_step(state: &mut State, secs: u64, step: RotationStep) -> Outcome {
    state.run(secs, at(secs * 1_000_000_000, Action::Cluster(ClusterAction::Root(step))))
}

fn refused(refusal: RootRefusal) -> Outcome {
    Outcome::Refused(refusal.into())
}

/// Returns a cluster with managers 2 and 3 and worker 5, whose root rotation has reached `phase`.
fn cluster_in_phase(phase: Phase) -> State {
    let mut state = managers(2);
    state.run(59, at(59, admit(5, Role::Worker)));
    assert_eq!(apply_step(&mut state, 60, begin_step(1, 2)), Outcome::Done);
    for next in [Phase::Trusting, Phase::Reissuing, Phase::Retiring] {
        if next <= phase {
            assert_eq!(apply_step(&mut state, 61, RotationStep::Enter(1, next)), Outcome::Done);
        }
    }
    state
}

#[test]
fn out_of_order_rotation_step_changes_nothing() {
    use Phase::{Reissuing, Retiring, Trusting};
    use RootRefusal::{NoRotation, OutOfStep, Running, TooLate};
    let mut state = managers(2);
    for (secs, (step, refusal)) in (60..).zip([
        (RotationStep::Enter(1, Trusting), Some(NoRotation)),
        (begin_step(2, 2), Some(OutOfStep)),
        (begin_step(1, 3), Some(OutOfStep)),
        (begin_step(1, 2), None),
        (begin_step(2, 3), Some(Running)),
        (RotationStep::Enter(2, Trusting), Some(OutOfStep)),
        (RotationStep::Enter(1, Reissuing), Some(OutOfStep)),
        (RotationStep::Enter(1, Trusting), None),
        (RotationStep::RequestRenewal(2, vec![]), Some(OutOfStep)),
        (finish(1, Trusting), Some(OutOfStep)),
        (RotationStep::Enter(1, Reissuing), None),
        (RotationStep::Enter(1, Retiring), None),
        (finish(1, Reissuing), Some(OutOfStep)),
        (RotationStep::Finish(1, Retiring, None), Some(OutOfStep)),
        (RotationStep::Abort(1), Some(TooLate)),
        (finish(1, Retiring), None),
        (finish(1, Retiring), Some(NoRotation)),
    ]) {
        let before = state.cluster().cloned();
        let outcome = apply_step(&mut state, secs, step.clone());
        assert_eq!(outcome, refusal.map_or(Outcome::Done, refused), "{step:?}");
        assert_eq!(state.cluster() == before.as_ref(), refusal.is_some(), "{step:?}");
    }
    let cluster = state.cluster().unwrap();
    let links = vec!["link".to_owned()];
    let roots =
        Roots { generation: NEW, last_used: NEW, last_rotation: 1, links, ..Roots::default() };
    assert_eq!(cluster.roots, roots);
    assert_eq!((cluster.root_certificate.as_str(), &cluster.root_key), ("new", &Some(key(9))));
    assert_eq!((&cluster.worker_token, &cluster.manager_token), (&key(5), &key(6)));
    assert_eq!(
        state.requested_epoch(),
        Epoch(2),
        "the data key that sealed the old root key is rotated"
    );
}

#[test]
fn rotation_records_the_new_root_and_its_links() {
    let mut state = managers(2);
    let before = state.issued().count();
    let first = BeginRotation { link: String::new(), lifetime_secs: Some(3_600), ..begin(1, 2) };
    assert_eq!(apply_step(&mut state, 60, RotationStep::Begin(Box::new(first))), Outcome::Done);
    assert_eq!(state.issued().count(), before + 2, "the empty link is not recorded");
    apply_step(&mut state, 61, RotationStep::Abort(1));
    apply_step(&mut state, 62, begin_step(2, 3));
    assert_eq!(
        state.cluster().unwrap().roots.lifetime_secs,
        Some(3_600),
        "the last configured lifetime is kept"
    );
    state.run(63, at(63, Action::Keys(KeysAction::UseEpoch(Epoch(2).into()))));
    apply_step(&mut state, 64, RotationStep::Abort(2));
    assert_eq!(apply_step(&mut state, 65, begin_step(3, 4)), Outcome::Refused(Refusal::OldKey));
}

#[test]
fn nodes_are_asked_to_acknowledge_until_they_do() {
    let instructions = |state: &State, n| state.trust_update_for(node_id(n)).unwrap();
    let quiet =
        |bundle: &str| TrustInstructions { bundle: bundle.into(), ack: None, should_renew: false };
    assert_eq!(instructions(&cluster_in_phase(Phase::Prepared), 3), quiet("pem"));
    let mut state = cluster_in_phase(Phase::Trusting);
    let ack = |rotation, turn| Ack { rotation, turn };
    let ack_request = TrustInstructions { ack: Some(ack(1, 1)), ..quiet("pemnew") };
    assert_eq!(
        (instructions(&state, 3), state.trust_update_for(node_id(9))),
        (ack_request.clone(), None)
    );
    for wrong_ack in [ack(1, 2), ack(2, 1)] {
        let outcome = apply_step(&mut state, 62, RotationStep::Acknowledge(node_id(3), wrong_ack));
        assert_eq!(
            (outcome, instructions(&state, 3)),
            (refused(RootRefusal::OutOfStep), ack_request.clone())
        );
    }
    apply_step(&mut state, 63, RotationStep::Acknowledge(node_id(3), ack(1, 1)));
    assert_eq!((instructions(&state, 3), instructions(&state, 2)), (quiet("pemnew"), ack_request));
    apply_step(&mut state, 64, RotationStep::Enter(1, Phase::Reissuing));
    apply_step(&mut state, 65, RotationStep::Enter(1, Phase::Retiring));
    assert_eq!(instructions(&state, 3).ack, Some(ack(1, 2)));
    for reported in [ack(1, 2), ack(1, 1)] {
        assert_eq!(
            apply_step(&mut state, 66, RotationStep::Acknowledge(node_id(3), reported)),
            Outcome::Done
        );
        assert_eq!(
            instructions(&state, 3).ack,
            None,
            "a late acknowledgment does not undo a newer one"
        );
    }
}

#[test]
fn node_renews_when_asked_or_its_issuer_is_untrusted() {
    let renews = |state: &State| {
        [2, 3].map(|n| {
            state.trust_update_for(node_id(n)).is_some_and(|instructions| instructions.should_renew)
        })
    };
    let mut state = cluster_in_phase(Phase::Reissuing);
    assert_eq!(renews(&state), [false, false]);
    apply_step(&mut state, 62, RotationStep::RequestRenewal(1, vec![node_id(3)]));
    assert_eq!(renews(&state), [false, true]);
    let renew = |issuer| {
        let pin = KeyPin([33; 32]);
        let certificate = "pem 3".into();
        let request = Vec::new();
        let expiry_secs = 9;
        let role = Role::Manager;
        let issued = Issued { pin, certificate, expiry_secs, role, request, issuer };
        Action::Node(NodeAction::Renew(node_id(3), issued, None))
    };
    let by_old = state.run(63, at(63, renew(OLD)));
    assert_eq!(by_old, refused(RootRefusal::Signer), "the old root no longer signs");
    assert_eq!(state.run(64, at(64, renew(NEW))), Outcome::Done);
    assert_eq!(renews(&state), [false, false]);
    apply_step(&mut state, 65, RotationStep::Enter(1, Phase::Retiring));
    assert_eq!(renews(&state), [true, false]);
}

#[test]
fn leader_renews_last_and_unresponsive_nodes_are_skipped() {
    let mut state = cluster_in_phase(Phase::Reissuing);
    let report = |n, status| Action::Node(NodeAction::Report(vec![(node_id(n), status)]));
    state.run(62, at(62, report(5, NodeStatus::Ready)));
    let next = |state: &State, leader: Option<u8>, secs| {
        let outlook = state.root_outlook(leader.map(node_id), secs).unwrap();
        (outlook.step, outlook.stale)
    };
    let renew = |nodes: &[u8]| Next::Renew(nodes.iter().map(|n| node_id(*n)).collect());
    assert_eq!(next(&state, Some(2), 100), (renew(&[3, 5]), vec![]));
    assert_eq!(next(&state, Some(3), 100), (renew(&[2, 5]), vec![]));
    assert_eq!(next(&state, None, 100), (renew(&[2, 3, 5]), vec![]));
    for n in [2, 5] {
        state.run(100, at(100 * 1_000_000_000, report(n, NodeStatus::Down)));
    }
    assert_eq!(
        next(&state, None, 130),
        (renew(&[2, 3, 5]), vec![]),
        "still within the grace period"
    );
    assert_eq!(next(&state, None, 131), (renew(&[3]), vec![node_id(2), node_id(5)]));
    assert_eq!(
        next(&state, Some(2), 131),
        (renew(&[3]), vec![node_id(5)]),
        "the leader always counts as reachable"
    );
    assert!(managers(2).root_outlook(None, 100).is_none());
}

/// Returns a root certificate and the pin for its key.
fn root(generation: u32) -> (String, KeyPin) {
    let random = SystemRandom::new();
    let document = KeyDocument::generate(&random).unwrap();
    let key = SigningKey::parse(document.expose(), &random).unwrap();
    let plan = RootPlan { cluster: "c", generation, now_secs: 1_800_000_000, serial: [1; 20] };
    let pem = issue_root(&plan, &key).unwrap();
    let pin = KeyPin(*key_digest(&pem).unwrap().bytes());
    (pem, pin)
}

#[test]
fn aborted_or_compromised_root_is_denied_permanently() {
    use Phase::{Reissuing, Retiring, Trusting, Withdrawing};
    let (old, old_pin) = root(1);
    let (new, new_pin) = root(2);
    let enter = RotationStep::Enter;
    let phases = [enter(1, Trusting), enter(1, Reissuing), enter(1, Retiring)];
    let completed = [&phases[..], &[finish(1, Retiring)]].concat();
    let signing = [enter(1, Trusting), enter(1, Reissuing), RotationStep::Abort(1)];
    let reversed =
        [&signing[..], &[enter(2, Retiring), RotationStep::Finish(2, Retiring, None)]].concat();
    let trusted =
        [enter(1, Trusting), RotationStep::Abort(1), RotationStep::Finish(2, Withdrawing, None)];
    for (mode, steps, generation, last_rotation, denied) in [
        (RotationMode::Careful, vec![RotationStep::Abort(1)], OLD, 1, vec![new_pin]),
        (RotationMode::Careful, trusted.to_vec(), OLD, 2, vec![new_pin]),
        (RotationMode::Careful, reversed, OLD, 2, vec![new_pin]),
        (RotationMode::Careful, completed.clone(), NEW, 1, vec![]),
        (RotationMode::Compromised, completed, NEW, 1, vec![old_pin]),
    ] {
        let Action::Cluster(ClusterAction::Create(mut create_args)) = create_cluster() else {
            unreachable!()
        };
        create_args.cluster.root_certificate.clone_from(&old);
        let mut state = State::default();
        state.run(1, at(10, Action::Cluster(ClusterAction::Create(create_args))));
        let certificate = new.clone();
        let link = String::new();
        let first = BeginRotation { mode, certificate, link, ..begin(1, 2) };
        assert_eq!(apply_step(&mut state, 2, RotationStep::Begin(Box::new(first))), Outcome::Done);
        for (secs, step) in (3..).zip(steps) {
            assert_eq!(apply_step(&mut state, secs, step.clone()), Outcome::Done, "{step:?}");
        }
        let roots = Roots { generation, last_used: NEW, last_rotation, denied, ..Roots::default() };
        assert_eq!(state.cluster().unwrap().roots, roots, "{mode:?}");
        assert_eq!(state.requested_epoch(), Epoch(2), "{mode:?}");
    }
}

#[test]
fn rotation_phases_do_not_bump_the_cluster_version() {
    let mut state = cluster_in_phase(Phase::Prepared);
    let before = state.cluster().unwrap().meta.version_index;
    assert_eq!(apply_step(&mut state, 62, RotationStep::Enter(1, Phase::Trusting)), Outcome::Done);
    assert_eq!(state.cluster().unwrap().meta.version_index, before);
}
