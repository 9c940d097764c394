//! Checks that every command and object round-trips, and that its encoding never changes.

mod access;
mod acme;
mod bounds;
mod caller;
mod cluster;
mod delivery;
mod exposure;
mod frozen;
mod kv;
mod nodes;
mod registration;
mod root;
mod rotation;
mod services;
mod tokens;
mod trust;
mod values;
mod workers;
mod workload;
use std::collections::BTreeMap;

use coffer_core::access::Caller;
use coffer_core::cluster::backups::{
    BackupChange, Backups, CompletedBackup, FailedBackup, PendingBackup, Schedule,
};
use coffer_core::cluster::hold::TimeChange;
use coffer_core::cluster::join_token::{JoinTokenStatus, NewToken, TokenDigest};
use coffer_core::cluster::pending_actions::PendingActions;
use coffer_core::cluster::root::{NodeTrust, Roots};
use coffer_core::cluster::{Cluster, VersionedUnlockKey};
use coffer_core::feature::Level;
use coffer_core::id::{ClusterId, NodeId, ObjectId, ServiceId, TaskId, TokenId};
use coffer_core::keys::seal::{Epoch, Kind, Sealed};
use coffer_core::labels::Labels;
use coffer_core::name::{SecretName, ServiceName};
use coffer_core::node::raft_peer::RaftPeer;
use coffer_core::node::{Availability, KeyPin, Machine, Node, NodeStatus, Role};
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::fields::Form;
use coffer_core::secret::{Class, Meta, VersionLabel, VersionLimit, VersionRef};
use coffer_core::service::task::{HeldVersion, Task, TaskState, TaskStatus};
use coffer_core::service::{
    Grant, Mode, Placement, RawFileOptions, RestartPolicy, ServiceSpec, TaskSpec, UpdateRules,
};
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_core::state::command::{
    Action, Actor, ClusterAction, Command, CreateCluster, DestroyVersion, HolderName, Issued,
    KeysAction, NewObject, NewTask, NewVersion, NodeAction, NodeUpdate, ObjectKind, Outcome,
    RaiseLevel, Refusal, Resealed, SealedAt, SecretAction, ServiceAction, TaskChange, TaskReport,
    UpdateObject, UseEpoch,
};
use coffer_core::state::{State, StateBuilder};
use coffer_core::time::Timestamp;
use coffer_pki::rotation::Generation;
use coffer_testkit::assert_golden;

use super::*;
use tokens::{bound_token, new_token, token_id};
use values::held_versions;

pub(crate) fn sealed(n: u8) -> Sealed {
    Sealed { epoch: Epoch(1), nonce: [n; 24], text: Arc::from([n; 20].as_slice()) }
}

fn name(text: &str) -> SecretName {
    SecretName::parse(text).unwrap()
}

fn labels() -> Labels {
    Labels::parse(BTreeMap::from([("env".into(), "prod".into()), ("a".into(), String::new())]))
        .unwrap()
}

pub(crate) fn create_cluster() -> CreateCluster {
    let meta = Meta {
        version_index: 0,
        created_at: Timestamp::default(),
        updated_at: Timestamp::default(),
    };
    CreateCluster {
        cluster: Cluster {
            id: ClusterId::from_entropy([1; 17]),
            meta,
            root_certificate: "-----BEGIN CERTIFICATE-----\n".into(),
            root_key: Some(sealed(1)),
            fingerprint_key: sealed(2),
            worker_token: sealed(2),
            manager_token: sealed(3),
            level: Level::FIRST,
            level_version: String::new(),
            unlock_key: None,
            lock_version: 0,
            pending_unlock_key: None,
            api_root: None,
            webhook: None,
            audit: coffer_core::audit::Heads::default(),
            settings: coffer_core::cluster::settings::Settings::default(),
            backups: Backups::default(),
            roots: Roots::default(),
        },
        node: Node {
            id: NodeId::from_entropy([2; 17]),
            meta,
            hostname: "host".into(),
            role: Role::Manager,
            availability: Availability::Active,
            addr: "192.0.2.1:2377".into(),
            engine_version: "0.1.0".into(),
            level: Level::FIRST,
            labels: Labels::default(),
            status: NodeStatus::Unknown,
            raft_id: None,
            raft_peer: RaftPeer::default(),
            pins: Vec::new(),
            certificate: String::new(),
            certificate_expiry_secs: 0,
            token: None,
            machine: Machine::default(),
            confirmed: None,
            engine: None,
            trust: NodeTrust::default(),
        },
    }
}

pub(super) fn spec() -> ServiceSpec {
    let id = ObjectId::from_entropy([4; 17]);
    let file = RawFileOptions { target: "password", uid: "1", gid: "", mode: 0o440, version: "" };
    let grant = Grant::parse(Class::Secret, (id.as_str(), "db"), file).unwrap();
    let task = TaskSpec {
        command: vec!["sh".into(), "-c".into(), "true".into()],
        env: vec!["A=b".into()],
        grants: vec![grant],
        ..TaskSpec::default()
    };
    ServiceSpec {
        name: ServiceName::parse("web").unwrap(),
        labels: labels(),
        task: Arc::new(task),
        replicas: 3,
        mode: Mode::Replicated,
        max_concurrent: 0,
        placement: Placement::default(),
        restart: RestartPolicy::default(),
        update: UpdateRules::default(),
        rollback: UpdateRules::default(),
    }
}

fn status() -> TaskStatus {
    TaskStatus {
        state: TaskState::Failed,
        at: Timestamp::from_nanos(9),
        error: "task: non-zero exit (3)".into(),
        exit_code: Some(3),
        container: None,
    }
}

/// Returns one action of each kind, with the name of its golden file.
fn actions() -> Vec<(&'static str, Action)> {
    let service = ServiceId::from_entropy([5; 17]);
    let task = TaskId::from_entropy([6; 17]);
    let node = NodeId::from_entropy([2; 17]);
    let secret = new_secret();
    let id = secret.id;
    let version = NewVersion {
        id,
        number: 2,
        sealed: sealed(8),
        activate: true,
        canary: 0,
        label: Some(VersionLabel::parse("blue").unwrap()),
        expected: Some(2),
        form: Form::default(),
        expires: None,
    };
    let limit = Some(VersionLimit::parse(3).unwrap());
    let update = UpdateObject {
        id,
        expected: None,
        labels: Some(labels()),
        limit,
        expiry: ExpiryChange::default(),
    };
    let resealed = vec![
        Resealed { location: SealedAt::Version(Class::Secret, id, 1), sealed: sealed(9) },
        Resealed { location: SealedAt::Own(Kind::ManagerToken), sealed: sealed(10) },
    ];
    let report = TaskReport { task, status: status(), held: None, seen: 0 };
    let changes = vec![
        TaskChange::Create(NewTask {
            id: task,
            service,
            slot: 1,
            node,
            attempt: 0,
            beside: vec![],
        }),
        TaskChange::Desire(task, TaskState::Remove),
        TaskChange::Forget(task),
    ];
    vec![
        ("create-cluster", Action::Cluster(ClusterAction::Create(Box::new(create_cluster())))),
        ("create", Action::Secret(SecretAction::Create(Class::Secret, vec![secret]))),
        ("rotate", Action::Secret(SecretAction::Rotate(Class::Secret, vec![version]))),
        (
            "activate",
            Action::Secret(SecretAction::Activate(
                Class::Secret,
                vec![(id, VersionRef::Number(1))],
                2,
            )),
        ),
        ("rollback", Action::Secret(SecretAction::Rollback(Class::Secret, vec![id], vec![]))),
        ("update", Action::Secret(SecretAction::Update(Class::Secret, update))),
        (
            "destroy-version",
            Action::Secret(SecretAction::DestroyVersion(Class::Config, destroy(id, false))),
        ),
        ("remove", Action::Secret(SecretAction::Remove(Class::Config, id))),
        ("use-epoch", Action::Keys(KeysAction::UseEpoch(Epoch(2).into()))),
        ("reseal", Action::Keys(KeysAction::Reseal(resealed))),
        ("create-service", Action::Service(ServiceAction::Create(service, Box::new(spec())))),
        ("remove-service", Action::Service(ServiceAction::Remove(service))),
        ("change-tasks", Action::Service(ServiceAction::ChangeTasks(changes))),
        ("report-tasks", Action::Service(ServiceAction::ReportTasks(node, vec![report]))),
    ]
}

fn new_secret() -> NewObject {
    NewObject {
        id: ObjectId::from_entropy([4; 17]),
        name: name("db"),
        labels: labels(),
        limit: VersionLimit::parse(7).unwrap(),
        is_template: false,
        sealed: sealed(7),
        form: Form::default(),
        expiry: ExpiryChange::default(),
    }
}

fn destroy(id: ObjectId, is_forced: bool) -> DestroyVersion {
    DestroyVersion { id, number: 3, is_forced }
}

/// Returns actions that use optional fields.
fn later_actions() -> Vec<(&'static str, Action)> {
    let task = TaskId::from_entropy([6; 17]);
    let node = NodeId::from_entropy([2; 17]);
    let id = ObjectId::from_entropy([4; 17]);
    let raise = RaiseLevel { level: Level::FIRST, version: "0.1.0".into() };
    let status = TaskStatus { state: TaskState::Running, ..status() };
    let report = TaskReport { task, status, held: Some(held_versions()), seen: 0 };
    vec![
        ("tick", TimeChange::Tick { lead_ns: 7, compares_states: true }.into()),
        ("set-time-back", TimeChange::SetBack(Timestamp::from_nanos(7)).into()),
        ("end-hold", TimeChange::EndHold.into()),
        ("raise-level", Action::Cluster(ClusterAction::RaiseLevel(raise))),
        ("create-template", values::create()),
        ("rotate-canary", values::rotate()),
        (
            "destroy-version-forced",
            Action::Secret(SecretAction::DestroyVersion(Class::Secret, destroy(id, true))),
        ),
        (
            "report-tasks-held",
            Action::Service(ServiceAction::ReportTasks(node, vec![report.clone()])),
        ),
        (
            "report-tasks-seen",
            Action::Service(ServiceAction::ReportTasks(
                node,
                vec![TaskReport { seen: 7, ..report }],
            )),
        ),
    ]
}

fn sample_use_epoch() -> UseEpoch {
    UseEpoch { epoch: Epoch(2), digest: Some(KeyDigest([7; 32])), fulfils: vec![5, 9] }
}

fn schedule() -> Schedule {
    let recipients = vec!["age1a".into(), "age1b".into()];
    Schedule { every_secs: 3_600, keep: 7, recipients, dir: "/var/backups/coffer".into() }
}

fn pending_backup() -> PendingBackup {
    PendingBackup { node: NodeId::from_entropy([2; 17]), at: Timestamp::from_nanos(1_800_000_000) }
}

fn full_node() -> Node {
    Node {
        labels: labels(),
        status: NodeStatus::Ready,
        raft_id: Some(9),
        pins: vec![KeyPin([5; 32]), KeyPin([6; 32])],
        certificate: "pem".into(),
        certificate_expiry_secs: 2_000_000_000,
        level: Level(1),
        ..create_cluster().node
    }
}

fn node_by_token() -> Node {
    Node { token: Some(token_id()), ..full_node() }
}

fn issued() -> Issued {
    let pin = KeyPin([7; 32]);
    let certificate = "pem".into();
    let expiry_secs = 2_000_000_000;
    let role = Role::Worker;
    Issued { pin, certificate, expiry_secs, role, request: Vec::new(), issuer: Generation(1) }
}

fn node_update() -> NodeUpdate {
    NodeUpdate {
        id: NodeId::from_entropy([2; 17]),
        expected: Some(4),
        role: Some(Role::Manager),
        availability: Some(Availability::Drain),
        labels: Some(labels()),
    }
}

fn payload(action: Action) -> Payload {
    let timestamp = Timestamp::from_nanos(1_800_000_000_000_000_001);
    let actor = Some(Actor { uid: 1000, pid: 77, call: 20, ..Actor::CLUSTER });
    let command =
        Command { at: timestamp, era: 0, request: Some(RequestId([8; 16])), actor, action };
    Payload::Normal(Proposal(Arc::new(command)))
}

#[test]
fn payloads_round_trip_and_match_golden_bytes() {
    let keys = vec![KeyPin([7; 32])];
    let member = Member { node_id: "n".into(), addr: "192.0.2.1:2377".into(), keys };
    let members = BTreeMap::from([(1, member)]);
    let membership = Membership::new(vec![BTreeSet::from([1])], members).unwrap();
    let commands = actions()
        .into_iter()
        .chain(later_actions())
        .chain(values::trash_actions())
        .chain(nodes::node_actions())
        .chain(delivery::actions())
        .chain(root::actions())
        .chain(services::actions());
    let commands = commands.map(|(name, action)| (name, payload(action)));
    let raft_payloads =
        [("blank", Payload::Blank), ("membership", Payload::Membership(membership))];
    for (name, payload) in commands.chain(raft_payloads) {
        let bytes = encode_payload(&payload);
        assert_eq!(decode_payload(&bytes[..]).unwrap(), payload, "{name}");
        assert_golden(&format!("entry-{name}"), &bytes);
    }
}

// Covers cases 40, 52 in docs/attacks.md.
#[test]
fn unknown_action_is_an_error() {
    // A command with action number 99, and an entry of an unknown kind.
    let unknown_action = [0x12, 5, 0x08, 1, 0x9a, 0x06, 0];
    for bytes in [unknown_action.as_slice(), &[], &[0x7a, 0]] {
        assert!(matches!(decode_payload(bytes), Err(CodecError::UnknownAction)), "{bytes:?}");
    }
}

/// Returns the first feature level that this build does not support.
fn next_level() -> Level {
    Level(Level::max_supported().0 + 1)
}

/// Encodes a command as a daemon at the given feature level would.
fn encode_at_level(level: u32, action: Action) -> Vec<u8> {
    let Payload::Normal(Proposal(command)) = payload(action) else { unreachable!() };
    let command = stored::Command { level, ..command::to_stored(&command) };
    let payload = Some(stored::entry::Payload::Command(command));
    stored::Entry { payload }.encode_to_vec()
}

// Covers case 40 in docs/attacks.md.
#[test]
fn unsupported_command_error_reports_the_required_level() {
    let supported = Level::max_supported();
    let next = next_level();
    let bytes = encode_at_level(next.0, Action::Keys(KeysAction::UseEpoch(Epoch(2).into())));
    let message = decode_payload(&bytes[..]).unwrap_err().to_string();
    let fragments = [format!("feature level {next},"), format!("supports level {supported}")];
    assert!(fragments.iter().all(|text| message.contains(text)), "{message}");
    let decoded = decode_payload_up_to(next, &bytes[..]).unwrap();
    assert_eq!(
        decoded,
        payload(Action::Keys(KeysAction::UseEpoch(Epoch(2).into()))),
        "a daemon that supports the level decodes the command"
    );
    decode_payload(&encode_at_level(1, Action::Keys(KeysAction::UseEpoch(Epoch(2).into())))[..])
        .unwrap();
}

#[test]
fn unsupported_feature_level_error_reports_the_required_version() {
    let level = next_level();
    let raise =
        Action::Cluster(ClusterAction::RaiseLevel(RaiseLevel { level, version: "0.9.0".into() }));
    let bytes = encode_payload(&payload(raise.clone()));
    let message = decode_payload(&bytes[..]).unwrap_err().to_string();
    assert!(
        message.contains(&format!("feature level {} of cofferd 0.9.0", next_level())),
        "{message}"
    );
    assert_eq!(decode_payload_up_to(level, &bytes[..]).unwrap(), payload(raise));
}

// Covers cases 40, 49 in docs/attacks.md.
#[test]
fn unsupported_cluster_record_error_reports_the_required_version() {
    let mut cluster = object::encode_cluster(&create_cluster().cluster);
    assert_eq!(object::decode_cluster(cluster.clone()).unwrap().level, Level::FIRST);
    (cluster.level, cluster.level_version) = (next_level().0, "0.9.0".into());
    let message = object::decode_cluster(cluster).unwrap_err().to_string();
    assert!(
        message.contains(&format!("feature level {} of cofferd 0.9.0", next_level())),
        "{message}"
    );
}

// Covers case 52 in docs/attacks.md.
#[test]
fn corrupted_payloads_never_panic() {
    let samples = actions().into_iter().chain(later_actions()).chain(nodes::node_actions());
    for (name, action) in samples.chain(root::actions()).chain(services::actions()) {
        let bytes = encode_payload(&payload(action));
        for offset in 0..bytes.len() {
            for flip in [1, 0x80, 0xff] {
                let mut altered = bytes.clone();
                altered[offset] ^= flip;
                // Most flips turn a string or number into another valid one, which only the log's
                // authenticated encryption can detect. The decoder just must not panic.
                drop(decode_payload(&altered[..]));
            }
            drop(decode_payload(&bytes[..offset]));
        }
        assert!(!bytes.is_empty(), "{name}");
    }
}

/// Returns a state with one object of each kind.
fn state() -> State {
    let mut state = State::default();
    for (index, (_, action)) in (1..).zip(actions()) {
        let is_removal = matches!(action, Action::Service(ServiceAction::Remove(_)));
        if !is_removal {
            let request = Some(RequestId([u8::try_from(index).unwrap(); 16]));
            let timestamp = Timestamp::from_nanos(index);
            state.apply(index, Command { at: timestamp, era: 0, request, actor: None, action });
        }
    }
    state
}

// Covers case C21 in docs/attacks.md.
#[test]
fn state_is_restored_from_snapshot_records() {
    let state = state();
    let mut builder = StateBuilder::default();
    let start = snapshot_start_record(&state);
    let records: Vec<_> = snapshot_records(&state).collect();
    let records = [stored::snapshot_record::Record::Start(start)].into_iter().chain(records);
    let mut bytes = Vec::new();
    for record in records {
        let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
        restore(decode_record(&record).unwrap(), &mut builder).unwrap();
        bytes.extend(record);
    }
    let restored = builder.finish();
    // Ignore the change indexes: to watchers, a restored state looks as if everything just changed.
    let render = |state: &State| {
        let text = format!("{state:?}");
        let (before, rest) = text.split_once("workload_index").unwrap();
        format!("{before}{}", rest.split_once("epoch").unwrap().1)
    };
    assert_eq!(render(&restored), render(&state));
    assert_golden("snapshot-records-4", &bytes);
}

#[test]
fn snapshot_keeps_the_authors_of_removed_services() {
    let authors = vec![coffer_core::access::IdentityName::parse("pat").unwrap()];
    let mut original = StateBuilder::default();
    original.workload().records.former_authors.insert("web".to_owned(), authors.clone());
    let mut restored = StateBuilder::default();
    snapshot_records(&original.finish()).for_each(|record| restore(record, &mut restored).unwrap());
    assert_eq!(restored.workload().records.former_authors["web"], authors);
}

#[test]
fn task_is_restored_with_or_without_held_versions() {
    let mut state = state();
    let node = NodeId::from_entropy([2; 17]);
    let service = ServiceId::from_entropy([5; 17]);
    let id = TaskId::from_entropy([7; 17]);
    let change =
        TaskChange::Create(NewTask { id, service, slot: 2, node, attempt: 0, beside: vec![] });
    let timestamp = Timestamp::from_nanos(99);
    let action = Action::Service(ServiceAction::ChangeTasks(vec![change]));
    state.apply(99, Command { at: timestamp, era: 0, request: None, actor: None, action });
    let object = ObjectId::from_entropy([4; 17]);
    let holders: Vec<_> = state.held_counts(object).collect();
    assert_eq!(holders.len(), 1);
    let is_task = |record: &stored::snapshot_record::Record| {
        matches!(record, stored::snapshot_record::Record::Task(_))
    };
    let mut builder = StateBuilder::default();
    let mut bytes = Vec::new();
    for record in snapshot_records(&state).filter(is_task) {
        let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
        restore(decode_record(&record).unwrap(), &mut builder).unwrap();
        bytes.extend(record);
    }
    assert_eq!(builder.finish().held_counts(object).collect::<Vec<_>>(), holders);
    assert_golden("snapshot-tasks-held", &bytes);
    for record in snapshot_records(&state).filter(is_task) {
        let stored::snapshot_record::Record::Task(mut task) = record else { unreachable!() };
        assert_eq!(task.seen, 0, "the node has not reported since the task was created");
        task.held.clear();
        let mut builder = StateBuilder::default();
        restore(stored::snapshot_record::Record::Task(task), &mut builder).unwrap();
        assert_eq!(builder.finish().held_counts(object).count(), 0);
    }
}

#[test]
fn outcomes_round_trip() {
    let kind = ObjectKind::Config;
    let refusals = [
        Refusal::ClusterExists,
        Refusal::NoCluster,
        Refusal::NameTaken { kind: ObjectKind::Secret, name: "n".into() },
        Refusal::NotFound { kind: ObjectKind::Service, reference: "r".into() },
        Refusal::Ambiguous { kind: ObjectKind::Secret, reference: "r".into(), matches: 2 },
        Refusal::AmbiguousNode { reference: "r".into(), nodes: vec!["a".into(), "b".into()] },
        Refusal::RootOnly { what: "do this".into() },
        Refusal::BreaksGrants { kind, name: name("n"), reason: "w".into(), services: vec![] },
        Refusal::InUse { kind, name: name("n"), services: vec!["a".into(), "b".into()] },
        Refusal::OutOfSequence,
        Refusal::OldKey,
        Refusal::NoRename { name: "n".into() },
        Refusal::NoPreviousSpec { name: "n".into() },
        Refusal::NumberTaken,
        Refusal::TokenChanges,
        Refusal::NoVersion { kind, name: name("n"), version: VersionRef::Number(3) },
        Refusal::NoPrevious { kind, name: name("n") },
        Refusal::VersionNeeded { kind, name: name("n"), number: 2, reason: "needed".into() },
        Refusal::VersionHeld {
            kind,
            name: name("n"),
            number: 2,
            holders: vec![HolderName { service: "web".into(), tasks: 3 }],
            others: 1,
        },
        Refusal::TooManyLabels { kind, name: name("n") },
        Refusal::NamedTwice { kind, name: name("n") },
        Refusal::LastManager,
        Refusal::QuorumLoss,
        Refusal::NoLabel { key: "k".into() },
        Refusal::NodeIsManager { id: NodeId::from_entropy([2; 17]) },
        Refusal::NodeIsNotDown { id: NodeId::from_entropy([2; 17]) },
        Refusal::NodeIsEngine { id: NodeId::from_entropy([2; 17]) },
        Refusal::TooManyNodes { max: 3 },
        Refusal::RoleChanged { id: NodeId::from_entropy([2; 17]) },
        Refusal::KeyRetired { id: NodeId::from_entropy([2; 17]) },
        Refusal::KeyTaken,
        Refusal::TokenInvalid { id: token_id(), status: JoinTokenStatus::UsedUp },
        Refusal::TooManyTokens { max: 3 },
        Refusal::NotFound { kind: ObjectKind::Token, reference: "r".into() },
        Refusal::GrantedSecretsMissing { names: vec!["n".into()] },
        Refusal::GrantedConfigsMissing { names: vec!["n".into()] },
    ];
    let created = Outcome::Created(vec![ObjectId::from_entropy([4; 17])]);
    let rotated = Outcome::Rotated(vec![(ObjectId::from_entropy([4; 17]), 7)]);
    let others = [Outcome::Done, created, rotated];
    for outcome in refusals.into_iter().map(Outcome::Refused).chain(others) {
        let stored = encode_outcome(&outcome);
        assert_eq!(decode_outcome(Some(stored)).unwrap(), outcome);
    }
}

#[test]
fn refusals_that_name_consul_folders_round_trip() {
    let kind = ObjectKind::Config;
    let folder = SecretName::parse_stored("consul/a/").unwrap();
    for refusal in [
        Refusal::NoVersion { kind, name: folder.clone(), version: VersionRef::Number(3) },
        Refusal::NoPrevious { kind, name: folder.clone() },
        Refusal::TooManyLabels { kind, name: folder.clone() },
        Refusal::NamedTwice { kind, name: folder },
    ] {
        let outcome = Outcome::Refused(refusal);
        let stored = encode_outcome(&outcome);
        assert_eq!(decode_outcome(Some(stored)).unwrap(), outcome);
    }
}
