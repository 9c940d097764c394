//! Tests for root-only actions and node confirmation.

use super::access::socket_group_roles;
use super::nodes::{self, admit, change, node_id};
use super::*;
use crate::access::Caller;
use crate::cluster::join_token::{NewToken, TokenDigest};
use crate::cluster::{backups, root};
use crate::id::TokenId;
use crate::node::{ConfirmedAttributes, WorkerDescription};
use crate::service::RunAs;
use crate::service::tests::with;
use crate::state::command::{
    Actor, ClusterAction, KeysAction, ManagerDescription, NodeAction, NodeUpdate, ServiceAction,
    UpdateService,
};

/// Returns a cluster in which the socket's group is a developer and an operator.
fn managers(count: u8) -> State {
    let mut state = nodes::managers(count);
    for (index, grant) in (state.index() + 1..).zip(socket_group_roles()) {
        state.run(index, at(0, grant));
    }
    state
}

fn command_from(caller: Caller, action: Action) -> Command {
    let actor = Actor { uid: 1000, caller: Some(caller), ..Actor::CLUSTER };
    Command { actor: Some(actor), ..at(30, action) }
}

fn token(role: Role) -> Action {
    let id = TokenId::from_entropy(entropy(40));
    let digest = TokenDigest([2; 32]);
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
}

fn manager_description(state: &State, is_rootless: bool) -> ManagerDescription {
    let node = state.node(node_id(2)).unwrap();
    let machine = Machine { os: "linux".into(), is_rootless, ..Machine::default() };
    ManagerDescription {
        addr: node.addr.clone(),
        hostname: node.hostname.clone(),
        engine_version: node.engine_version.clone(),
        level: node.level,
        machine: Some(machine),
    }
}

/// Returns each action and whether it requires root. The cluster has managers 2 and 3, worker 4,
/// service 8, which runs as a host user, and service 9, which does not.
fn root_only_cases() -> Vec<(Action, bool)> {
    let id = |n| ServiceId::from_entropy(entropy(n));
    let as_user = || with(spec("api"), |task| task.user = Some(RunAs { uid: 0, gid: 0 }));
    let update = |n, spec: ServiceSpec| {
        Action::Service(ServiceAction::Update(UpdateService {
            id: id(n),
            expected: None,
            spec: Box::new(spec),
        }))
    };
    let labels = Labels::parse([("rack".to_owned(), "b".to_owned())].into()).unwrap();
    let labeled = NodeUpdate { role: None, labels: Some(labels), ..change(4, Role::Worker) };
    vec![
        (Action::Node(NodeAction::Update(change(4, Role::Manager))), true),
        (Action::Node(NodeAction::Update(change(3, Role::Worker))), true),
        (Action::Node(NodeAction::Update(change(4, Role::Worker))), false),
        (Action::Node(NodeAction::Update(labeled)), false),
        (Action::Cluster(ClusterAction::RotateToken(Role::Manager, sealed())), true),
        (Action::Cluster(ClusterAction::RotateToken(Role::Worker, sealed())), false),
        (token(Role::Manager), true),
        (token(Role::Worker), false),
        (Action::Cluster(ClusterAction::RevokeToken(TokenId::from_entropy(entropy(40)))), true),
        (Action::Node(NodeAction::Reenroll(node_id(3), 99)), true),
        (Action::Node(NodeAction::Reenroll(node_id(4), 99)), true),
        (Action::Node(NodeAction::RequestRenewal(node_id(4))), true),
        (Action::Keys(KeysAction::SetAutolock(Some(sealed()))), true),
        (Action::Keys(KeysAction::RotateUnlockKey(sealed())), true),
        (
            Action::Keys(KeysAction::ActivateUnlockKey(crate::cluster::VersionedUnlockKey {
                version: 1,
                key: sealed(),
            })),
            true,
        ),
        (Action::Cluster(ClusterAction::Configure(SettingsChange::default())), true),
        (Action::Cluster(ClusterAction::Root(root::RotationStep::Abort(1))), true),
        (Action::Cluster(ClusterAction::Root(root::RotationStep::SignBy(Vec::new()))), true),
        (Action::Cluster(ClusterAction::Backup(backups::BackupChange::Set(None))), true),
        (Action::Service(ServiceAction::Create(id(10), Box::new(as_user()))), true),
        (Action::Service(ServiceAction::Create(id(10), Box::new(spec("db")))), false),
        (update(9, as_user()), true),
        (update(8, spec("web")), true),
        (Action::Service(ServiceAction::Rollback(id(8), None)), true),
        (Action::Service(ServiceAction::Remove(id(8))), false),
        (create_secret(20, "a"), false),
        (Action::Keys(KeysAction::WantEpochAfter(Epoch(1))), false),
        (Action::Node(NodeAction::Confirm(node_id(4), ConfirmedAttributes::default())), false),
        (Action::Node(NodeAction::Remove(node_id(4), true)), false),
    ]
}

fn with_services(mut state: State) -> State {
    state.run(52, at(23, admit(4, Role::Worker)));
    state.run(53, at(23, token(Role::Manager)));
    let root = with(spec("web"), |task| task.user = Some(RunAs { uid: 0, gid: 0 }));
    for (n, spec) in [(8, root), (9, spec("api"))] {
        let id = ServiceId::from_entropy(entropy(n));
        state.run(
            u64::from(n) + 50,
            at(24, Action::Service(ServiceAction::Create(id, Box::new(spec)))),
        );
    }
    state
}

fn is_for_root(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Refusal::RootOnly { .. }))
}

#[test]
fn root_only_actions_are_denied_to_operators_on_apply() {
    let state = with_services(managers(2));
    for (action, is_root_only) in root_only_cases() {
        for (caller, expected) in [(Caller::Operator, is_root_only), (Caller::Root, false)] {
            let outcome = state.clone().run(70, command_from(caller, action.clone()));
            assert_eq!(is_for_root(&outcome), expected, "{caller:?}: {action:?}: {outcome:?}");
        }
        let outcome = state.clone().run(70, at(30, action.clone()));
        assert!(!is_for_root(&outcome), "the cluster itself: {action:?}");
        let unknown = Command { actor: Some(Actor::CLUSTER), ..at(30, action.clone()) };
        let unknown = state.clone().run(70, unknown);
        let is_refused =
            matches!(unknown, Outcome::Refused(Refusal::Access(_) | Refusal::RootOnly { .. }));
        assert!(is_refused, "an unknown caller may do nothing: {action:?}");
    }
}

#[test]
fn rootless_owner_is_root_only_in_rootless_clusters() {
    let describe_as = |state: &mut State, index, n, is_rootless| {
        let description = manager_description(state, is_rootless);
        state
            .run(index, at(30, Action::Node(NodeAction::DescribeManager(node_id(n), description))));
    };
    let mut state = managers(2);
    let is_root = |state: &State| state.is_root(Some(Caller::Owner));
    assert!(is_root(&state), "no manager has reported how it runs");
    describe_as(&mut state, 60, 2, true);
    assert!(is_root(&state));
    describe_as(&mut state, 61, 3, false);
    assert!(!is_root(&state), "the other manager runs as root");
    assert!(is_for_root(&state.run(62, command_from(Caller::Owner, token(Role::Manager)))));
    describe_as(&mut state, 63, 3, true);
    assert!(is_root(&state));
    assert!(!state.is_root(None) && !state.is_root(Some(Caller::Manager)));
}

fn describe_worker(hostname: &str, zone: Option<&str>) -> Action {
    let labels = zone.map(|zone| ("zone".to_owned(), zone.to_owned())).into_iter().collect();
    let machine = Machine { labels: Labels::parse(labels).unwrap(), ..Machine::default() };
    let hostname = hostname.to_owned();
    let engine_version = "1".to_owned();
    let description = WorkerDescription { hostname, engine_version, level: Level::FIRST, machine };
    Action::Node(NodeAction::Describe(node_id(4), Box::new(description)))
}

/// Returns whether worker 4's hostname, its `zone` label, and the node as a whole are confirmed.
fn confirmation_flags(state: &State) -> [bool; 3] {
    let node = state.node(node_id(4)).unwrap();
    [node.has_confirmed_hostname(), node.has_confirmed_label("zone"), node.is_confirmed()]
}

#[test]
fn worker_hostname_stays_confirmed_only_while_unchanged() {
    let mut state = managers(1);
    state.run(60, at(30, admit(4, Role::Worker)));
    assert_eq!(confirmation_flags(&state), [false; 3], "the node has not described itself");
    state.run(61, at(31, describe_worker("db-1", None)));
    assert_eq!(confirmation_flags(&state), [false; 3], "the name is only self-reported");
    let reported = state.node(node_id(4)).unwrap().reported();
    // The node renames itself while the operator is reviewing it.
    state.run(62, at(32, describe_worker("db-2", None)));
    state.run(
        63,
        command_from(Caller::Operator, Action::Node(NodeAction::Confirm(node_id(4), reported))),
    );
    assert_eq!(confirmation_flags(&state), [false, true, false], "nobody confirmed db-2");
    for (index, action, expected) in [
        (64, describe_worker("db-1", None), [true; 3]),
        (65, describe_worker("db-1", Some("a")), [true, false, false]),
        (66, describe_worker("db-2", None), [false, true, false]),
        (67, describe_worker("db-1", None), [true; 3]),
    ] {
        state.run(index, at(33, action.clone()));
        assert_eq!(confirmation_flags(&state), expected, "{action:?}");
    }
    state.run(68, at(34, describe_worker("db-3", None)));
    assert_eq!(confirmation_flags(&state), [false, true, false]);
    state.run(
        69,
        command_from(Caller::Root, Action::Node(NodeAction::Update(change(4, Role::Manager)))),
    );
    assert_eq!(confirmation_flags(&state), [true; 3], "root made it a manager");
}

#[test]
fn former_manager_is_trusted_while_its_description_is_unchanged() {
    let mut state = managers(1);
    state.run(60, at(30, admit(4, Role::Worker)));
    state.run(61, at(31, describe_worker("db-1", Some("a"))));
    state.nodes.insert(Node { confirmed: None, ..Node::clone(state.node(node_id(4)).unwrap()) });
    for (index, action, expected) in [
        (63, describe_worker("db-1", Some("a")), [true; 3]),
        (64, describe_worker("db-9", Some("a")), [false, true, false]),
        (65, describe_worker("db-1", Some("a")), [true; 3]),
        (66, describe_worker("db-1", Some("b")), [true, false, false]),
    ] {
        state.run(index, at(33, action.clone()));
        assert_eq!(confirmation_flags(&state), expected, "{action:?}");
    }
}

#[test]
fn ambiguous_node_reference_lists_both_matches() {
    let mut state = managers(2);
    let first = node_id(2);
    let second = node_id(3);
    state.run(60, at(30, admit(4, Role::Worker)));
    let id_prefix = first.as_str().split_at(9).0.to_owned();
    for (hostname, reference, expected) in [
        // The hostname is a prefix of another node's ID.
        (id_prefix.as_str(), id_prefix.as_str(), vec![first, node_id(4)]),
        // The hostname equals another node's.
        ("host-3", "host-3", vec![second, node_id(4)]),
        ("host-4", "host-4", vec![node_id(4)]),
        (first.as_str(), first.as_str(), vec![first]),
    ] {
        state.run(61, at(31, describe_worker(hostname, None)));
        let matches = state.find_node(reference).map(|node| vec![node.id]);
        let matches = matches.unwrap_or_else(|refusal| {
            let Refusal::AmbiguousNode { nodes, .. } = refusal else { panic!("{refusal}") };
            nodes
                .iter()
                .map(|node| NodeId::parse(node.split(' ').next().unwrap()).unwrap())
                .collect()
        });
        let sorted = |mut ids: Vec<NodeId>| {
            ids.sort();
            ids
        };
        assert_eq!(sorted(matches), sorted(expected), "{reference}");
    }
}
