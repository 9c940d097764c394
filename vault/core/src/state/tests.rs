//! Tests for the state machine, written as tables and command sequences.

mod exact;

use super::*;
use crate::feature::Level;
use crate::id::{ClusterId, ENTROPY_BYTES, TaskId};
use crate::keys::seal::{Epoch, Kind, Sealed};
use crate::labels::Labels;
use crate::name::SecretName;
use crate::node::{Availability, KeyPin, Machine, NodeStatus, Role};
use crate::secret::expiry::ExpiryChange;
use crate::secret::fields::Form;
use crate::secret::{VersionLabel, VersionLimit};
use crate::service::tests::{grant, spec, spec_with_grants};
use crate::service::{Grant, ServiceSpec};
use crate::state::command::outcome_cache::RequestId;
use crate::state::command::{
    Action, ClusterAction, DestroyVersion, KeysAction, NewObject, NewVersion, RaiseLevel, Refusal,
    Resealed, SealedAt, SecretAction, ServiceAction, UpdateObject,
};

#[cfg(any(test, feature = "planted"))]
mod access;
mod canary;
mod drill;
mod expiry;
mod folders;
mod held;
pub(super) mod nodes;
mod reenrollment;
mod renewals;
mod reseal;
#[cfg(any(test, feature = "planted"))]
mod restarts;
mod root_only;
mod roots;
mod services;
mod spread;
mod standby;
mod tokens;
mod volumes;

pub(crate) fn entropy(n: u8) -> [u8; ENTROPY_BYTES] {
    [n; ENTROPY_BYTES]
}

pub(crate) fn sealed() -> Sealed {
    Sealed { epoch: Epoch(1), nonce: [0; 24], text: Arc::from([0_u8; 20].as_slice()) }
}

pub(crate) fn at(ns: u64, action: Action) -> Command {
    Command { at: Timestamp::from_nanos(ns), era: 0, request: None, actor: None, action }
}

fn id(n: u8) -> ObjectId {
    ObjectId::from_entropy(entropy(n))
}

pub(crate) fn new_secret(n: u8, name: &str) -> NewObject {
    NewObject {
        id: id(n),
        name: SecretName::parse(name).unwrap(),
        labels: Labels::default(),
        limit: VersionLimit::default(),
        is_template: false,
        sealed: sealed(),
        form: Form::default(),
        expiry: ExpiryChange::default(),
    }
}

pub(crate) fn create_secret(n: u8, name: &str) -> Action {
    Action::Secret(SecretAction::Create(Class::Secret, vec![new_secret(n, name)]))
}

pub(crate) fn create_cluster() -> Action {
    let meta = Meta {
        version_index: 0,
        created_at: Timestamp::default(),
        updated_at: Timestamp::default(),
    };
    let cluster = Cluster {
        id: ClusterId::from_entropy(entropy(1)),
        meta,
        root_certificate: "pem".into(),
        root_key: Some(sealed()),
        fingerprint_key: sealed(),
        worker_token: sealed(),
        manager_token: sealed(),
        level: Level::FIRST,
        level_version: String::new(),
        unlock_key: None,
        lock_version: 0,
        pending_unlock_key: None,
        backups: crate::cluster::backups::Backups::default(),
        roots: crate::cluster::root::Roots::default(),
        api_root: None,
        webhook: None,
        audit: crate::audit::Heads::default(),
        settings: crate::cluster::settings::Settings::default(),
    };
    let node = Node {
        id: NodeId::from_entropy(entropy(2)),
        meta,
        hostname: "host".into(),
        role: Role::Manager,
        availability: Availability::Active,
        addr: "127.0.0.1:2377".into(),
        engine_version: "0".into(),
        level: Level::FIRST,
        labels: Labels::default(),
        status: NodeStatus::Ready,
        raft_id: Some(1),
        raft_peer: crate::node::raft_peer::RaftPeer::default(),
        pins: vec![KeyPin([1; 32])],
        certificate: "pem".into(),
        certificate_expiry_secs: 2_000_000_000,
        token: None,
        machine: Machine::default(),
        confirmed: None,
        engine: None,
        trust: crate::cluster::root::NodeTrust::default(),
    };
    Action::Cluster(ClusterAction::Create(Box::new(CreateCluster { cluster, node })))
}

impl State {
    /// Applies a command and returns only its outcome.
    pub(crate) fn run(&mut self, index: u64, command: Command) -> Outcome {
        self.apply(index, command).outcome
    }

    /// Moves the time forward as if the cluster had been running, so that no hold is left.
    pub(crate) fn run_until(&mut self, nanos: u64) {
        self.run(self.index, at(nanos, crate::cluster::hold::TimeChange::EndHold.into()));
    }
}

pub(crate) fn cluster() -> State {
    let mut state = State::default();
    let outcome = state.run(1, at(10, create_cluster()));
    assert!(matches!(outcome, Outcome::Created(_)));
    state
}

#[test]
fn cluster_must_be_created_first_and_only_once() {
    let mut state = State::default();
    let early = state.run(1, at(1, create_secret(5, "a")));
    assert_eq!(early, Outcome::Refused(Refusal::NoCluster));
    let mut state = cluster();
    let repeated = state.run(2, at(11, create_cluster()));
    assert_eq!(repeated, Outcome::Refused(Refusal::ClusterExists));
}

#[test]
fn secret_records_index_and_time_of_its_entry() {
    let mut state = cluster();
    let id = id(5);
    let outcome = state.run(7, at(20, create_secret(5, "a")));
    assert_eq!(outcome, Outcome::Created(vec![id]));
    let secret = state.secrets().get(id).unwrap();
    let time = Timestamp::from_nanos(20);
    assert_eq!(secret.meta, Meta { version_index: 7, created_at: time, updated_at: time });
    assert_eq!(secret.current(), 1);
}

// Covers case 2 in docs/attacks.md.
#[test]
fn name_conflicts_ignore_case() {
    let mut state = cluster();
    state.run(2, at(20, create_secret(5, "Db")));
    let outcome = state.run(3, at(21, create_secret(6, "dB")));
    let name = "dB".to_string();
    assert_eq!(outcome, Outcome::Refused(Refusal::NameTaken { kind: ObjectKind::Secret, name }));
    assert_eq!(state.secrets().len(), 1);
}

#[test]
fn time_never_runs_backwards() {
    let mut state = cluster();
    state.run(2, at(100, create_secret(5, "a")));
    state.run(3, at(50, create_secret(6, "b")));
    let later = state.secrets().find("b").unwrap();
    assert_eq!(later.meta.created_at, Timestamp::from_nanos(100));
}

#[test]
fn retried_request_is_applied_once() {
    let mut state = cluster();
    let request = Some(RequestId([3; 16]));
    let send = |n| Command { request, ..at(20, create_secret(n, "a")) };
    let first = state.run(2, send(5));
    assert_eq!(state.run(3, send(6)), first, "the retry carries a different object ID");
    assert_eq!(state.secrets().len(), 1);
}

/// A retry of a rejected request must fail too. Otherwise a delayed duplicate could take effect
/// after its sender had given up.
#[test]
fn rejected_request_stays_rejected_on_retry() {
    let mut state = with_secret();
    let duplicate = Command { request: Some(RequestId([3; 16])), ..at(20, create_secret(6, "a")) };
    let refused = state.run(3, duplicate.clone());
    assert!(matches!(refused, Outcome::Refused(Refusal::NameTaken { .. })), "{refused:?}");
    state.run(4, at(20, Action::Secret(SecretAction::Remove(Class::Secret, id(5)))));
    assert_eq!(state.run(5, duplicate), refused, "even though the name is now free");
}

#[test]
fn secret_in_use_cannot_be_removed() {
    let mut state = cluster();
    let secret = id(5);
    state.run(2, at(20, create_secret(5, "a")));
    let mut service_ids = vec![];
    for (n, name) in [(7, "web"), (8, "api")] {
        let id = ServiceId::from_entropy(entropy(n));
        let spec = spec_with_grants(name, vec![grant(secret, "a", "x")]);
        state.run(u64::from(n), at(21, Action::Service(ServiceAction::Create(id, Box::new(spec)))));
        service_ids.push(id);
    }
    let refused = state.run(9, at(22, Action::Secret(SecretAction::Remove(Class::Secret, secret))));
    let name = SecretName::parse("a").unwrap();
    let services = vec!["api".to_string(), "web".to_string()];
    assert_eq!(
        refused,
        Outcome::Refused(Refusal::InUse { kind: ObjectKind::Secret, name, services })
    );
    for id in service_ids {
        assert_eq!(
            state.run(10, at(23, Action::Service(ServiceAction::Remove(id)))),
            Outcome::Done
        );
    }
    assert_eq!(
        state.run(11, at(24, Action::Secret(SecretAction::Remove(Class::Secret, secret)))),
        Outcome::Done
    );
    assert!(state.secrets().is_empty());
}

// Covers case 5 in docs/attacks.md.
#[test]
fn grant_must_match_secret_id_and_name() {
    let mut state = cluster();
    let secret = id(5);
    state.run(2, at(20, create_secret(5, "a")));
    let other = id(6);
    let id = ServiceId::from_entropy(entropy(7));
    for (grants, names) in [
        (vec![grant(other, "a", "x")], vec!["a"]),
        (vec![grant(secret, "b", "x"), grant(other, "c", "y")], vec!["b", "c"]),
    ] {
        let spec = spec_with_grants("web", grants);
        let outcome =
            state.run(3, at(21, Action::Service(ServiceAction::Create(id, Box::new(spec)))));
        let names = names.into_iter().map(ToString::to_string).collect();
        assert_eq!(outcome, Outcome::Refused(Refusal::GrantedSecretsMissing { names }));
    }
    assert!(state.services().is_empty());
}

#[test]
fn removing_a_missing_object_fails() {
    let mut state = cluster();
    let secret = id(5);
    let service = ServiceId::from_entropy(entropy(6));
    for (action, kind, reference) in [
        (
            Action::Secret(SecretAction::Remove(Class::Secret, secret)),
            ObjectKind::Secret,
            secret.to_string(),
        ),
        (Action::Service(ServiceAction::Remove(service)), ObjectKind::Service, service.to_string()),
    ] {
        let outcome = state.run(2, at(20, action));
        assert_eq!(outcome, Outcome::Refused(Refusal::NotFound { kind, reference }));
    }
}

#[test]
fn clone_is_unaffected_by_later_changes() {
    let mut state = cluster();
    let view = state.clone();
    state.run(2, at(20, create_secret(5, "a")));
    assert_eq!((view.secrets().len(), state.secrets().len()), (0, 1));
}

pub(crate) fn new_version(n: u8, number: u32) -> NewVersion {
    let sealed = sealed();
    let activate = true;
    let canary = 0;
    let label = None;
    let expected = None;
    NewVersion {
        id: id(n),
        number,
        sealed,
        activate,
        canary,
        label,
        expected,
        form: Form::default(),
        expires: None,
    }
}

pub(crate) fn rotate(versions: Vec<NewVersion>) -> Action {
    Action::Secret(SecretAction::Rotate(Class::Secret, versions))
}

fn rotated(versions: &[(u8, u32)]) -> Outcome {
    Outcome::Rotated(versions.iter().map(|(n, number)| (id(*n), *number)).collect())
}

fn numbers(state: &State, n: u8) -> Vec<u32> {
    state.secrets().get(id(n)).unwrap().versions.iter().map(|version| version.number).collect()
}

fn destroy(number: u32) -> Action {
    let target = DestroyVersion { id: id(5), number, is_forced: false };
    Action::Secret(SecretAction::DestroyVersion(Class::Secret, target))
}

fn tags(state: &State, n: u8) -> Vec<(String, u32)> {
    let secret = state.secrets().get(id(n)).unwrap();
    secret.tags.iter().map(|(label, number)| (label.to_string(), number)).collect()
}

fn with_secret() -> State {
    let mut state = cluster();
    state.run(2, at(20, create_secret(5, "a")));
    state
}

#[test]
fn rotation_and_rollback_move_version_labels() {
    let mut state = with_secret();
    assert_eq!(state.run(3, at(30, rotate(vec![new_version(5, 2)]))), rotated(&[(5, 2)]));
    let rotated = [("current".to_owned(), 2), ("previous".to_owned(), 1)];
    assert_eq!(tags(&state, 5), rotated);
    let rollback = Action::Secret(SecretAction::Rollback(Class::Secret, vec![id(5)], vec![]));
    assert!(matches!(state.run(4, at(40, rollback)), Outcome::RolledBack(_)));
    assert_eq!(tags(&state, 5), [("current".to_owned(), 1), ("previous".to_owned(), 2)]);
    assert_eq!(numbers(&state, 5), [1, 2]);
}

#[test]
fn pending_version_becomes_current_only_when_activated() {
    let mut state = with_secret();
    let staged = NewVersion { activate: false, ..new_version(5, 2) };
    state.run(3, at(30, rotate(vec![staged])));
    assert_eq!(tags(&state, 5), [("current".to_owned(), 1), ("pending".to_owned(), 2)]);
    let pending = VersionRef::Label(VersionLabel::pending());
    state.run(
        4,
        at(
            40,
            Action::Secret(SecretAction::Activate(
                Class::Secret,
                vec![(id(5), pending.clone())],
                0,
            )),
        ),
    );
    assert_eq!(tags(&state, 5), [("current".to_owned(), 2), ("previous".to_owned(), 1)]);
    let repeated = state.run(
        5,
        at(
            50,
            Action::Secret(SecretAction::Activate(
                Class::Secret,
                vec![(id(5), pending.clone())],
                0,
            )),
        ),
    );
    let kind = ObjectKind::Secret;
    let name = SecretName::parse("a").unwrap();
    assert_eq!(repeated, Outcome::Refused(Refusal::NoVersion { kind, name, version: pending }));
}

#[test]
fn wrong_version_number_or_stale_index_is_rejected() {
    let mut state = with_secret();
    let stale = NewVersion { expected: Some(1), ..new_version(5, 2) };
    for (wrong, refusal) in [
        (new_version(5, 1), Refusal::NumberTaken),
        (new_version(5, 3), Refusal::NumberTaken),
        (stale, Refusal::OutOfSequence),
    ] {
        let outcome = state.run(3, at(30, rotate(vec![wrong])));
        assert_eq!(outcome, Outcome::Refused(refusal));
    }
    let fresh = NewVersion { expected: Some(2), ..new_version(5, 2) };
    assert_eq!(state.run(4, at(30, rotate(vec![fresh]))), rotated(&[(5, 2)]));
}

#[test]
fn retried_rotation_returns_its_original_number() {
    let mut state = with_secret();
    let send = |request, number| Command {
        request: Some(RequestId([request; 16])),
        ..at(30, rotate(vec![new_version(5, number)]))
    };
    assert_eq!(state.run(3, send(1, 2)), rotated(&[(5, 2)]));
    // The version number is already in use. This rejection is not cached, so the value can be
    // resealed and the request retried.
    assert_eq!(state.run(4, send(2, 2)), Outcome::Refused(Refusal::NumberTaken));
    assert_eq!(state.run(5, send(2, 3)), rotated(&[(5, 3)]));
    assert_eq!(state.run(6, send(1, 4)), rotated(&[(5, 2)]), "sent again");
    assert_eq!(numbers(&state, 5), [1, 2, 3]);
}

// Covers case 9 in docs/attacks.md.
#[test]
fn multi_secret_rotation_is_atomic() {
    let mut state = with_secret();
    state.run(3, at(20, create_secret(6, "b")));
    let half_valid = rotate(vec![new_version(5, 2), new_version(6, 9)]);
    assert_eq!(state.run(4, at(30, half_valid)), Outcome::Refused(Refusal::NumberTaken));
    assert_eq!((numbers(&state, 5), numbers(&state, 6)), (vec![1], vec![1]));
    let both = rotate(vec![new_version(5, 2), new_version(6, 2)]);
    let applied = state.apply(5, at(30, both));
    assert_eq!(applied.outcome, rotated(&[(5, 2), (6, 2)]));
    assert!(applied.events.iter().all(|event| event.index == 5));
    assert_eq!(applied.events.len(), 2);
    let duplicated = rotate(vec![new_version(5, 3), new_version(5, 3)]);
    let refused = state.run(6, at(30, duplicated));
    assert!(matches!(refused, Outcome::Refused(Refusal::NamedTwice { .. })), "{refused:?}");
}

// Covers case 9 in docs/attacks.md.
#[test]
fn batch_with_a_name_conflict_creates_nothing() {
    let mut state = with_secret();
    for names in [["x", "A"], ["x", "X"]] {
        let [first, second] = names;
        let batch = vec![new_secret(7, first), new_secret(8, second)];
        let refused =
            state.run(3, at(30, Action::Secret(SecretAction::Create(Class::Secret, batch))));
        assert!(matches!(refused, Outcome::Refused(Refusal::NameTaken { .. })), "{names:?}");
        assert_eq!(state.secrets().len(), 1, "{names:?}");
    }
}

#[test]
fn pruning_keeps_labeled_and_pinned_versions() {
    let mut state = with_secret();
    let pin = Grant { version: VersionRef::Number(2), ..grant(id(5), "a", "x") };
    state.run(3, at(30, rotate(vec![new_version(5, 2)])));
    let service = spec_with_grants("web", vec![pin]);
    let service_id = ServiceId::from_entropy(entropy(9));
    state.run(4, at(30, Action::Service(ServiceAction::Create(service_id, Box::new(service)))));
    let blue = VersionLabel::parse("blue").unwrap();
    let labeled = NewVersion { label: Some(blue), ..new_version(5, 3) };
    state.run(5, at(30, rotate(vec![labeled])));
    for number in 4..=10 {
        state.run(u64::from(number) + 5, at(30, rotate(vec![new_version(5, number)])));
    }
    assert_eq!(numbers(&state, 5), [2, 3, 8, 9, 10]);
}

#[test]
fn version_granted_by_label_cannot_be_destroyed() {
    let mut state = with_secret();
    let blue = VersionLabel::parse("blue").unwrap();
    let labeled = NewVersion { label: Some(blue.clone()), activate: false, ..new_version(5, 2) };
    state.run(3, at(30, rotate(vec![labeled])));
    let label_grant = Grant { version: VersionRef::Label(blue), ..grant(id(5), "a", "x") };
    let service = spec_with_grants("web", vec![label_grant]);
    let service_id = ServiceId::from_entropy(entropy(9));
    state.run(4, at(30, Action::Service(ServiceAction::Create(service_id, Box::new(service)))));
    let destroy = destroy(2);
    let refused = state.run(5, at(30, destroy.clone()));
    assert!(matches!(refused, Outcome::Refused(Refusal::VersionNeeded { number: 2, .. })));
    state.run(6, at(30, Action::Service(ServiceAction::Remove(service_id))));
    assert_eq!(state.run(7, at(30, destroy)), Outcome::Done);
}

#[test]
fn current_version_cannot_be_destroyed() {
    let mut state = with_secret();
    state.run(3, at(30, rotate(vec![new_version(5, 2)])));
    let current = state.run(4, at(30, destroy(2)));
    assert!(matches!(current, Outcome::Refused(Refusal::VersionNeeded { number: 2, .. })));
    let missing = state.run(4, at(30, destroy(9)));
    assert!(matches!(missing, Outcome::Refused(Refusal::NoVersion { .. })));
    assert_eq!(state.run(5, at(30, destroy(1))), Outcome::Done);
    assert_eq!(tags(&state, 5), [("current".to_owned(), 2)]);
    let rollback = state
        .run(6, at(30, Action::Secret(SecretAction::Rollback(Class::Secret, vec![id(5)], vec![]))));
    assert!(matches!(rollback, Outcome::Refused(Refusal::NoPrevious { .. })));
    state.run(7, at(30, rotate(vec![new_version(5, 3)])));
    assert_eq!(numbers(&state, 5), [2, 3], "a number is never used twice");
}

#[test]
fn configs_and_secrets_have_separate_namespaces() {
    let mut state = with_secret();
    let outcome = state.run(
        3,
        at(30, Action::Secret(SecretAction::Create(Class::Config, vec![new_secret(6, "a")]))),
    );
    assert_eq!(outcome, Outcome::Created(vec![id(6)]));
    assert_eq!((state.secrets().len(), state.configs().len()), (1, 1));
}

#[test]
fn label_update_with_stale_index_is_rejected() {
    let mut state = with_secret();
    let labels = Labels::parse([("k".to_owned(), "v".to_owned())].into()).unwrap();
    let update = |expected| {
        let labels = Some(labels.clone());
        Action::Secret(SecretAction::Update(
            Class::Secret,
            UpdateObject {
                id: id(5),
                expected,
                labels,
                limit: None,
                expiry: ExpiryChange::default(),
            },
        ))
    };
    let stale = state.run(3, at(30, update(Some(1))));
    assert_eq!(stale, Outcome::Refused(Refusal::OutOfSequence));
    assert_eq!(state.run(4, at(30, update(Some(2)))), Outcome::Done);
    assert_eq!(state.secrets().get(id(5)).unwrap().labels, labels);
}

/// Lists the sealed keys and tokens in the cluster's record, which a key rotation must re-encrypt.
fn cluster_sealed_values(state: &State) -> Vec<SealedAt> {
    state.cluster().unwrap().sealed_values().map(|(location, ..)| location).collect()
}

#[test]
fn memory_usage_tracks_additions_and_removals() {
    let mut state = with_secret();
    let before = state.memory_bytes();
    state.run(3, at(30, rotate(vec![new_version(5, 2)])));
    assert!(state.memory_bytes() > before);
    state.run(4, at(30, Action::Secret(SecretAction::Purge(id(5)))));
    assert_eq!((state.memory_bytes(), state.count_sealed_before(Epoch(9))), (0, 4));
}

#[test]
fn feature_level_only_rises_and_records_the_version() {
    let mut state = cluster();
    assert_eq!(state.level(), Level::FIRST);
    let raise = |level, version: &str| {
        Action::Cluster(ClusterAction::RaiseLevel(RaiseLevel {
            level: Level(level),
            version: version.into(),
        }))
    };
    for (index, level, version, expected) in [
        (2, 3, "0.3.0", (3, "0.3.0")),
        (3, 2, "0.2.0", (3, "0.3.0")),
        (4, 3, "0.3.1", (3, "0.3.0")),
    ] {
        let applied = state.apply(index, at(30, raise(level, version)));
        assert_eq!(applied.outcome, Outcome::Done, "{level}");
        assert_eq!(applied.events.len(), usize::from(index == 2), "{level}");
        let cluster = state.cluster().unwrap();
        assert_eq!((cluster.level.0, cluster.level_version.as_str()), expected, "{level}");
    }
    assert_eq!(state.cluster().unwrap().meta.version_index, 2);
}
