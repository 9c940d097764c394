//! Tests for additional join tokens: which nodes they admit, and when they stop working.

use proptest::prelude::*;

use super::*;
use crate::cluster::hold::TimeChange;
use crate::cluster::join_token::{JoinTokenStatus, NewToken, Token, TokenDigest};
use crate::id::TokenId;
use crate::limits::{TOKENS_KEPT_SECS, TOKENS_MAX};
use crate::node::Node;
use crate::state::command::{ClusterAction, Issued, NodeAction, NodeUpdate};
use crate::state::table::LookupError;

const SECOND: u64 = 1_000_000_000;
/// A time that is far enough ahead to start a hold.
const JUMP: u64 = 400 * 86_400 * SECOND;

fn token_id(n: u16) -> TokenId {
    let mut bytes = [0; ENTROPY_BYTES];
    bytes[8..10].copy_from_slice(&n.to_le_bytes());
    TokenId::from_entropy(bytes)
}

fn digest(n: u16) -> TokenDigest {
    let mut digest = [0; 32];
    digest[..2].copy_from_slice(&n.to_le_bytes());
    TokenDigest(digest)
}

fn new(n: u16, role: Role, ttl_secs: Option<u64>, uses_max: Option<u32>) -> Action {
    let id = token_id(n);
    let digest = digest(n);
    let returning = None;
    Action::Cluster(ClusterAction::CreateToken(NewToken {
        id,
        role,
        digest,
        ttl_secs,
        uses_max,
        returning,
    }))
}

fn node(n: u16, role: Role) -> Node {
    let Action::Cluster(ClusterAction::Create(create_args)) = create_cluster() else {
        unreachable!()
    };
    let mut bytes = [9; ENTROPY_BYTES];
    bytes[8..10].copy_from_slice(&n.to_le_bytes());
    let mut pin = [7; 32];
    pin[..2].copy_from_slice(&n.to_le_bytes());
    Node { id: NodeId::from_entropy(bytes), role, pins: vec![KeyPin(pin)], ..create_args.node }
}

/// Builds the action with which node `n` joins using `token`.
fn join(n: u16, role: Role, token: u16) -> Action {
    Action::Node(NodeAction::Admit(Box::new(Node {
        token: Some(token_id(token)),
        ..node(n, role)
    })))
}

fn joined(n: u16) -> Outcome {
    Outcome::Created(vec![node(n, Role::Worker).id.object()])
}

fn token_invalid(n: u16, status: JoinTokenStatus) -> Outcome {
    Outcome::Refused(Refusal::TokenInvalid { id: token_id(n), status })
}

fn token(state: &State, n: u16) -> &Token {
    state.tokens().get(token_id(n)).expect("the token should exist")
}

/// Returns a cluster in which token 1 admits managers.
fn with_token(ttl_secs: Option<u64>, uses_max: Option<u32>) -> State {
    let mut state = cluster();
    let outcome = state.run(2, at(20, new(1, Role::Manager, ttl_secs, uses_max)));
    assert_eq!(outcome, Outcome::Created(vec![token_id(1).object()]));
    state
}

#[test]
fn token_expires_according_to_log_time() {
    let mut state = with_token(Some(10), None);
    assert_eq!(token(&state, 1).expires_at, Some(Timestamp::from_nanos(10 * SECOND + 20)));
    assert_eq!(state.run(3, at(10 * SECOND + 19, join(1, Role::Manager, 1))), joined(1));
    let expired = state.run(4, at(10 * SECOND + 20, join(2, Role::Manager, 1)));
    assert_eq!(expired, token_invalid(1, JoinTokenStatus::Expired));
    // A leader with a slow clock stamps an earlier time, but cluster time never goes backward.
    let early = state.run(5, at(20, join(3, Role::Manager, 1)));
    assert_eq!(early, token_invalid(1, JoinTokenStatus::Expired));
    assert_eq!((token(&state, 1).uses, state.nodes().count()), (1, 2));
}

// Covers case C50 in docs/attacks.md.
#[test]
fn token_admits_no_more_nodes_than_its_use_limit() {
    let mut state = with_token(None, Some(10));
    let outcomes: Vec<_> =
        (0..1_000).map(|n| state.run(3, at(30, join(n, Role::Manager, 1)))).collect();
    for (n, outcome) in (0..).zip(&outcomes) {
        let expected = if n < 10 { joined(n) } else { token_invalid(1, JoinTokenStatus::UsedUp) };
        assert_eq!(*outcome, expected, "{n}");
    }
    assert_eq!((token(&state, 1).uses, state.nodes().count()), (10, 11));
    assert_eq!(token(&state, 1).used_at, Some(Timestamp::from_nanos(30)));
}

// Covers case C49 in docs/attacks.md.
#[test]
fn retried_join_returns_same_node_and_counts_once() {
    let mut state = with_token(None, Some(1));
    assert_eq!(state.run(3, at(30, join(1, Role::Manager, 1))), joined(1));
    // The same node requests a different ID, because it retried or contacted two managers at once.
    let retry = Node {
        id: NodeId::from_entropy([8; 17]),
        token: Some(token_id(1)),
        ..node(1, Role::Manager)
    };
    let applied = state.apply(4, at(30, Action::Node(NodeAction::Admit(Box::new(retry)))));
    assert_eq!(applied.outcome, joined(1));
    assert_eq!(applied.events, []);
    assert_eq!((token(&state, 1).uses, state.nodes().count()), (1, 2));
}

// Covers cases C12, C13 in docs/attacks.md.
#[test]
fn another_nodes_key_cannot_join_or_renew() {
    let mut state = with_token(None, None);
    state.run(3, at(30, new(2, Role::Manager, None, None)));
    assert_eq!(state.run(4, at(30, join(1, Role::Manager, 1))), joined(1));
    let before = state.node(node(1, Role::Manager).id).cloned();
    let default_token_join = Action::Node(NodeAction::Admit(Box::new(node(1, Role::Manager))));
    for action in [join(1, Role::Manager, 2), join(1, Role::Worker, 1), default_token_join] {
        assert_eq!(state.run(5, at(30, action)), Outcome::Refused(Refusal::KeyTaken));
    }
    assert_eq!(state.node(node(1, Role::Manager).id).cloned(), before);
    assert_eq!(state.run(6, at(30, join(2, Role::Manager, 2))), joined(2));
    let pin = node(1, Role::Manager).pins[0];
    let certificate = "pem".to_owned();
    let issued = Issued {
        pin,
        certificate,
        expiry_secs: 9,
        role: Role::Manager,
        request: Vec::new(),
        issuer: coffer_pki::rotation::Generation(1),
    };
    let other = node(2, Role::Manager);
    let renewed = state
        .run(7, at(30, Action::Node(NodeAction::Renew(other.id, issued, Some(other.pins[0])))));
    assert_eq!(renewed, Outcome::Refused(Refusal::KeyTaken));
}

// Covers case C45 in docs/attacks.md.
#[test]
fn token_admits_only_its_own_role() {
    let mut state = with_token(None, None);
    let not_found =
        Refusal::NotFound { kind: ObjectKind::Token, reference: token_id(1).to_string() };
    assert_eq!(state.run(3, at(30, join(1, Role::Worker, 1))), Outcome::Refused(not_found));
    let unknown = Refusal::NotFound { kind: ObjectKind::Token, reference: token_id(9).to_string() };
    assert_eq!(state.run(3, at(30, join(1, Role::Manager, 9))), Outcome::Refused(unknown));
}

#[test]
fn revoking_a_token_blocks_joins_but_keeps_nodes() {
    let mut state = with_token(None, None);
    state.run(3, at(30, join(1, Role::Manager, 1)));
    let applied = state.apply(4, at(40, Action::Cluster(ClusterAction::RevokeToken(token_id(1)))));
    assert_eq!((applied.outcome, applied.events.len()), (Outcome::Done, 1));
    assert_eq!(applied.events[0].name.as_ref(), "manager", "the event names the token's role");
    let refused = state.run(5, at(50, join(2, Role::Manager, 1)));
    assert_eq!(refused, token_invalid(1, JoinTokenStatus::Revoked));
    assert!(state.node(node(1, Role::Manager).id).is_some());
    let applied = state.apply(6, at(60, Action::Cluster(ClusterAction::RevokeToken(token_id(1)))));
    assert_eq!((applied.outcome, applied.events.len()), (Outcome::Done, 0));
    assert_eq!(token(&state, 1).revoked_at, Some(Timestamp::from_nanos(40)));
    let missing = state.run(7, at(60, Action::Cluster(ClusterAction::RevokeToken(token_id(2)))));
    let not_found =
        Refusal::NotFound { kind: ObjectKind::Token, reference: token_id(2).to_string() };
    assert_eq!(missing, Outcome::Refused(not_found));
}

#[test]
fn losing_a_manager_revokes_manager_tokens() {
    let revoked = |state: &State| [1, 2].map(|n| token(state, n).revoked_at.is_some());
    let mut state = with_token(None, None);
    state.run(3, at(30, new(2, Role::Worker, None, None)));
    state.run(4, at(30, join(1, Role::Manager, 1)));
    let id = node(1, Role::Manager).id;
    let mut demoted = state.clone();
    nodes::demote(&mut demoted, 5, id);
    assert_eq!(revoked(&demoted), [true, false], "a demotion");
    let mut forced = state.clone();
    forced.run(
        5,
        at(50, Action::Cluster(ClusterAction::ForceNewCluster(NodeId::from_entropy(entropy(2))))),
    );
    assert_eq!(revoked(&forced), [true, false], "a forced cluster");
    let survivor = state.node(id).unwrap().as_ref().clone();
    assert_eq!(revoked(&state.into_single_node(survivor)), [true, true], "a restore");
}

#[test]
fn rejected_join_does_not_use_up_the_token() {
    let mut state = with_token(None, Some(1));
    let conflicting = Node {
        id: NodeId::from_entropy(entropy(2)),
        token: Some(token_id(1)),
        ..node(1, Role::Manager)
    };
    let refused = state.run(3, at(30, Action::Node(NodeAction::Admit(Box::new(conflicting)))));
    assert!(matches!(refused, Outcome::Refused(Refusal::NameTaken { .. })), "{refused:?}");
    assert_eq!(token(&state, 1).uses, 0);
}

#[test]
fn token_limit_evicts_expired_tokens() {
    let mut state = cluster();
    let max = u16::try_from(TOKENS_MAX).unwrap();
    for n in 0..max {
        let ttl_secs = (n < 2).then_some(10 + u64::from(n));
        assert!(matches!(
            state.run(2, at(20, new(n, Role::Worker, ttl_secs, None))),
            Outcome::Created(_)
        ));
    }
    assert!(state.suggests("join-token revoke"));
    let full = Outcome::Refused(Refusal::TooManyTokens { max: TOKENS_MAX });
    assert_eq!(state.run(3, at(30, new(max, Role::Worker, None, None))), full);
    // The earliest expired token is evicted first, and only as many as necessary.
    let outcome = state.run(4, at(12 * SECOND, new(max, Role::Worker, None, None)));
    assert!(matches!(outcome, Outcome::Created(_)), "{outcome:?}");
    let is_kept = |state: &State, n| state.tokens().get(token_id(n)).is_some();
    assert_eq!([0, 1, 2].map(|n| is_kept(&state, n)), [false, true, true]);
    state.run(5, at(13 * SECOND, Action::Cluster(ClusterAction::RevokeToken(token_id(2)))));
    let much_later = (TOKENS_KEPT_SECS + 13) * SECOND;
    state.run_until(much_later);
    state.run(6, at(much_later, new(max + 1, Role::Worker, None, None)));
    assert_eq!(
        [1, 2, 3].map(|n| is_kept(&state, n)),
        [false, false, true],
        "all long-expired tokens are pruned"
    );
}

#[test]
fn expired_join_token_is_pruned_only_after_the_hold() {
    let mut state = with_token(Some(60), None);
    state.run(3, at(JUMP, new(2, Role::Worker, None, None)));
    assert!(state.tokens().get(token_id(1)).is_some());
    state.run_until(JUMP);
    state.run(4, at(JUMP, new(3, Role::Worker, None, None)));
    assert!(state.tokens().get(token_id(1)).is_none());
}

#[test]
fn setting_back_shortens_only_join_tokens_from_the_jump() {
    let mut state = with_token(Some(3_600), None);
    state.run(3, at(JUMP, new(2, Role::Worker, Some(60), None)));
    state.run(4, at(JUMP, TimeChange::SetBack(Timestamp::from_secs(10)).into()));
    assert_eq!([1, 2].map(|n| token(&state, n).expires_at.unwrap().secs()), [3_600, 70]);
}

#[test]
fn tokens_are_unique_and_found_by_id_or_prefix() {
    let mut state = with_token(None, None);
    for duplicate in [new(1, Role::Manager, None, None), {
        let id = token_id(2);
        let digest = digest(1);
        let role = Role::Worker;
        let ttl_secs = None;
        let uses_max = None;
        let returning = None;
        Action::Cluster(ClusterAction::CreateToken(NewToken {
            id,
            role,
            digest,
            ttl_secs,
            uses_max,
            returning,
        }))
    }] {
        let refused = state.run(3, at(30, duplicate));
        assert!(matches!(refused, Outcome::Refused(Refusal::NameTaken { .. })), "{refused:?}");
    }
    state.run(4, at(30, new(2, Role::Worker, None, None)));
    let first = token_id(1);
    let second = token_id(2);
    let shared = first.as_str().bytes().zip(second.as_str().bytes()).take_while(|(a, b)| a == b);
    let (shared, _) = first.as_str().split_at(shared.count());
    let find = |reference: &str| state.tokens().find(reference).map(|token| token.id);
    assert_eq!(find(first.as_str()), Ok(first));
    assert_eq!(find(second.as_str().split_at(shared.len() + 1).0), Ok(second));
    assert_eq!(
        find(shared),
        Err(if shared.is_empty() { LookupError::NotFound } else { LookupError::Ambiguous(2) })
    );
    assert_eq!(find("nothing"), Err(LookupError::NotFound));
    assert_eq!(find(""), Err(LookupError::NotFound));
    let find_by_digest = |n| state.tokens().with_digest(&digest(n)).map(|token| token.id);
    assert_eq!(
        [find_by_digest(1), find_by_digest(2), find_by_digest(3)],
        [Some(first), Some(second), None]
    );
    assert_eq!(find_by_digest(0x100), None, "equal byte differences must not cancel out");
}

#[derive(Clone, Debug)]
enum TokenCommand {
    Create(u16, bool, Option<u8>, Option<u8>),
    Revoke(u16),
    /// A node joins with a key, using the given token or a default one.
    Join(u16, u8, Option<u16>),
    /// A node authenticates with one key and renews to another.
    Renew(u16, u8, u8),
    Remove(u16),
    Demote(u16),
}

fn step() -> impl Strategy<Value = TokenCommand> {
    let token = 0..3_u16;
    let node = 0..6_u16;
    let key = 0..6_u8;
    let limit = prop::option::of(1..4_u8);
    prop_oneof![
        2 => (token.clone(), any::<bool>(), limit.clone(), limit)
            .prop_map(|(n, manager, ttl, uses)| TokenCommand::Create(n, manager, ttl, uses)),
        1 => token.clone().prop_map(TokenCommand::Revoke),
        6 => (node.clone(), key.clone(), prop::option::of(token))
            .prop_map(|(n, key, token)| TokenCommand::Join(n, key, token)),
        3 => (node.clone(), key.clone(), key).prop_map(|(n, old, new)| TokenCommand::Renew(n, old, new)),
        1 => node.clone().prop_map(TokenCommand::Remove),
        1 => node.prop_map(TokenCommand::Demote),
    ]
}

fn action(state: &State, step: &TokenCommand) -> Action {
    let pin = |key: u8| KeyPin([100 + key; 32]);
    match *step {
        TokenCommand::Create(n, is_manager, ttl, uses) => {
            let role = if is_manager { Role::Manager } else { Role::Worker };
            new(n, role, ttl.map(u64::from), uses.map(u32::from))
        }
        TokenCommand::Revoke(n) => Action::Cluster(ClusterAction::RevokeToken(token_id(n))),
        TokenCommand::Join(n, key, token) => {
            let role =
                token.and_then(|token| state.tokens().get(token_id(token))).map(|token| token.role);
            let node = node(n, role.unwrap_or(Role::Worker));
            let token = token.map(token_id);
            let pins = vec![pin(key)];
            Action::Node(NodeAction::Admit(Box::new(Node { pins, token, ..node })))
        }
        TokenCommand::Renew(n, old, new) => {
            let id = node(n, Role::Worker).id;
            let role = state.node(id).map_or(Role::Worker, |node| node.role);
            let pin_new = pin(new);
            let certificate = "pem".to_owned();
            let issued = Issued {
                pin: pin_new,
                certificate,
                expiry_secs: 9,
                role,
                request: Vec::new(),
                issuer: coffer_pki::rotation::Generation(1),
            };
            Action::Node(NodeAction::Renew(id, issued, Some(pin(old))))
        }
        TokenCommand::Remove(n) => Action::Node(NodeAction::Remove(node(n, Role::Worker).id, true)),
        TokenCommand::Demote(n) => {
            let id = node(n, Role::Worker).id;
            let role = Some(Role::Worker);
            let expected = None;
            let availability = None;
            let labels = None;
            Action::Node(NodeAction::Update(NodeUpdate {
                id,
                expected,
                role,
                availability,
                labels,
            }))
        }
    }
}

/// Checks that each key belongs to exactly one node, and that the key index agrees.
fn invariant_each_key_has_one_node(state: &State) {
    let mut seen = Vec::new();
    for node in state.nodes() {
        assert!(node.pins.len() <= 2, "{node:?}");
        for pin in &node.pins {
            assert_eq!(state.node_with_key(*pin).map(|owner| owner.id), Some(node.id));
            assert!(!seen.contains(pin), "{pin:?} belongs to two nodes");
            seen.push(*pin);
        }
    }
    for key in 0..6 {
        let owner = state.node_with_key(KeyPin([100 + key; 32]));
        assert!(owner.is_none_or(|node| node.accepts_key(KeyPin([100 + key; 32]))));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    // Covers cases C21, C49, C50 in docs/attacks.md.
    #[test]
    fn token_uses_and_key_ownership_stay_consistent(
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut state = cluster();
        let mut replica = state.clone();
        let mut admitted: Vec<(TokenId, NodeId)> = Vec::new();
        for (index, step) in (2_u64..).zip(&steps) {
            let command = at(index * SECOND, action(&state, step));
            let existing: Vec<_> = state.nodes().map(|node| node.id).collect();
            let applied = state.apply(index, command.clone());
            prop_assert_eq!(&applied, &replica.apply(index, command));
            if matches!(applied.outcome, Outcome::Refused(_)) {
                prop_assert!(applied.events.is_empty(), "a rejected command emitted events: {:?}", applied);
            }
            let new = state.nodes().filter(|node| !existing.contains(&node.id));
            admitted.extend(new.filter_map(|node| Some((node.token?, node.id))));
            for token in state.tokens().iter() {
                let uses = admitted.iter().filter(|(id, _)| *id == token.id).count();
                prop_assert_eq!(u32::try_from(uses).unwrap(), token.uses);
                prop_assert!(token.uses_max.is_none_or(|max| token.uses <= max));
            }
            invariant_each_key_has_one_node(&state);
        }
        prop_assert_eq!(format!("{state:?}"), format!("{replica:?}"));
    }
}
