//! Tests for the objects that actions refer to, and for rejection messages.

use super::*;
use crate::id::TokenId;
use crate::node::NodeStatus;
use crate::secret::expiry::ExpiryChange;
use crate::secret::{Class, VersionRef};
use crate::service::tests::{grant, spec, spec_with_grants};
use crate::state::command::{ClusterAction, KeysAction, NodeAction, SecretAction, ServiceAction};
use crate::state::table::LookupError;
use crate::state::tests::create_cluster;

#[test]
fn rejection_messages_match_swarm() {
    let name = SecretName::parse("N").unwrap();
    let kind = ObjectKind::Secret;
    let in_use = |services: &[&str]| Refusal::InUse {
        kind,
        name: name.clone(),
        services: services.iter().map(ToString::to_string).collect(),
    };
    let version_held = |holders: &[(&str, u64)], others| {
        let holder = |(service, tasks): &(&str, u64)| HolderName {
            service: (*service).to_owned(),
            tasks: *tasks,
        };
        let name = name.clone();
        let holders = holders.iter().map(holder).collect();
        Refusal::VersionHeld { kind, name, number: 2, holders, others }
    };
    let missing = |names: &[&str]| Refusal::GrantedSecretsMissing {
        names: names.iter().map(ToString::to_string).collect(),
    };
    for (refusal, text) in [
        (in_use(&["web"]), "secret 'N' is in use by the following service: web"),
        (in_use(&["a", "b"]), "secret 'N' is in use by the following services: a, b"),
        (missing(&["n"]), "secret not found: n"),
        (missing(&["a", "b"]), "secrets not found: a, b"),
        (Refusal::NameTaken { kind, name: "N".into() }, "secret N already exists"),
        (Refusal::lookup(Class::Config, "X", LookupError::NotFound), "config X not found"),
        (
            Refusal::lookup(kind, "X", LookupError::Ambiguous(2)),
            "secret X is ambiguous (2 matches found)",
        ),
        (Refusal::OutOfSequence, "update out of sequence"),
        (
            version_held(&[("web", 1)], 0),
            "version 2 of secret 'N' is held by 1 task: web (1). Wait until the tasks switch to another version, or destroy it with --force (they keep their copy)",
        ),
        (
            version_held(&[("a", 1), ("b", 2)], 7),
            "version 2 of secret 'N' is held by 3 tasks of a (1), b (2), and by 7 more services. Wait until the tasks switch to another version, or destroy it with --force (they keep their copy)",
        ),
    ] {
        assert_eq!(refusal.to_string(), text);
    }
}

fn id(n: u8) -> ObjectId {
    ObjectId::from_entropy([n; 17])
}

fn sealed() -> Sealed {
    Sealed { epoch: Epoch(1), nonce: [0; 24], text: [0; 20][..].into() }
}

fn new_object(n: u8) -> NewObject {
    let name = SecretName::parse("a").unwrap();
    let labels = Labels::default();
    NewObject {
        id: id(n),
        name,
        labels,
        limit: VersionLimit::default(),
        is_template: false,
        sealed: sealed(),
        form: Form::default(),
        expiry: ExpiryChange::default(),
    }
}

fn new_version(n: u8) -> NewVersion {
    let sealed = sealed();
    let activate = true;
    let canary = 0;
    let label = None;
    let expected = None;
    NewVersion {
        id: id(n),
        number: 2,
        sealed,
        activate,
        canary,
        label,
        expected,
        form: Form::default(),
        expires: None,
    }
}

#[test]
fn actions_list_their_objects_for_the_audit_log() {
    let node = NodeId::from(id(1));
    let destroy_args = DestroyVersion { id: id(1), number: 1, is_forced: false };
    let update = UpdateObject {
        id: id(1),
        expected: None,
        labels: None,
        limit: None,
        expiry: ExpiryChange::default(),
    };
    let node_update =
        NodeUpdate { id: node, expected: None, role: None, availability: None, labels: None };
    let class = Class::Config;
    let targets = [1, 2].map(|n| (id(n), VersionRef::Number(1)));
    for (action, objects) in [
        (create_cluster(), &[1][..]),
        (Action::Secret(SecretAction::Create(class, vec![new_object(1), new_object(2)])), &[1, 2]),
        (
            Action::Secret(SecretAction::Rotate(class, vec![new_version(1), new_version(2)])),
            &[1, 2],
        ),
        (Action::Secret(SecretAction::Activate(class, targets.into(), 0)), &[1, 2]),
        (Action::Secret(SecretAction::Rollback(class, vec![id(1), id(2)], vec![])), &[1, 2]),
        (Action::Secret(SecretAction::Remove(class, id(1))), &[1]),
        (Action::Secret(SecretAction::DestroyVersion(class, destroy_args)), &[1]),
        (Action::Secret(SecretAction::Update(class, update)), &[1]),
        (Action::Service(ServiceAction::Create(id(1).into(), Box::new(spec("web")))), &[1]),
        (
            Action::Service(ServiceAction::Create(
                id(1).into(),
                Box::new(spec_with_grants("web", vec![grant(id(2), "a", "a")])),
            )),
            &[1, 2],
        ),
        (Action::Service(ServiceAction::Remove(id(1).into())), &[1]),
        (Action::Node(NodeAction::Update(node_update)), &[1]),
        (Action::Node(NodeAction::Remove(node, true)), &[1]),
        (Action::Cluster(ClusterAction::RevokeToken(TokenId::from(id(1)))), &[1]),
        (Action::Cluster(ClusterAction::ForceNewCluster(node)), &[1]),
        (Action::Node(NodeAction::Report(vec![(node, NodeStatus::Ready)])), &[]),
        (Action::Keys(KeysAction::WantEpochAfter(Epoch(1))), &[]),
    ] {
        let expected: Vec<_> = objects.iter().map(|n| id(*n)).collect();
        assert_eq!(action.objects(), expected, "{action:?}");
    }
}
