//! Property tests that apply random commands to a few objects and check the invariants after each
//! one.

use std::ops::Range;

use proptest::prelude::*;

use super::tests::{at, cluster, entropy};
use super::*;
use crate::id::TaskId;
use crate::keys::seal::Sealed;
use crate::labels::Labels;
use crate::name::{Folded, SecretName};
use crate::secret::expiry::ExpiryChange;
use crate::secret::fields::Form;
use crate::secret::prefix_totals::PrefixTotals;
use crate::secret::trash::{TrashChange, TrashStep};
use crate::secret::{VersionLabel, VersionLimit};
use crate::service::Grant;
use crate::service::task::HeldVersion;
use crate::service::tests::{grant, spec_with_grants};
use crate::state::command::{
    Action, DestroyVersion, KeysAction, NewObject, NewTask, NewVersion, Resealed, SealedAt,
    SecretAction, ServiceAction, UpdateObject,
};

/// A compact form of a command. Its small integers select from a handful of objects, services and
/// names. Some of the names collide on purpose.
///
/// `Run` starts a service's task, which has the same number as the service. `Hold` makes that task
/// hold a secret's oldest or newest version, and `End` makes it fail.
#[derive(Clone, Debug)]
enum Step {
    Create { secret: u8, name: u8 },
    Remove(u8),
    Undelete(u8),
    Purge(u8),
    Rename { secret: u8, name: u8 },
    Rotate { secrets: Vec<u8>, manner: Manner, activate: bool },
    Activate { secret: u8, number: u32 },
    Rollback(u8),
    Destroy { secret: u8, number: u32, is_forced: bool },
    Run(u8),
    Hold { task: u8, secret: u8, is_newest: bool },
    End(u8),
    Limit { secret: u8, limit: u8 },
    Reseal { secret: u8, epoch: u8 },
    CreateService { service: u8, secret: u8, pin: Option<u32> },
    RemoveService(u8),
}

/// The way in which a version is added.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Manner {
    Plain,
    Canary,
    WrongNumber,
}

/// Generates any command.
fn step() -> impl Strategy<Value = Step> {
    const SECRET: Range<u8> = 0..6;
    const NAME: Range<u8> = 0..8;
    const SERVICE: Range<u8> = 0..4;
    const VERSION: Range<u32> = 1..9;
    const LIMIT: Range<u8> = 1..4;
    // The secrets are first sealed under epoch 1.
    const LATER_EPOCH: Range<u8> = 2..5;
    const PINNED_VERSION: Range<u32> = 1..5;
    let manner = prop_oneof![Just(Manner::Plain), Just(Manner::Canary), Just(Manner::WrongNumber)];

    prop_oneof![
        (SECRET, NAME).prop_map(|(secret, name)| Step::Create { secret, name }),
        SECRET.prop_map(Step::Remove),
        prop_oneof![SECRET.prop_map(Step::Undelete), SECRET.prop_map(Step::Purge)],
        (SECRET, NAME).prop_map(|(secret, name)| Step::Rename { secret, name }),
        (prop::collection::vec(SECRET, 1..3), manner, any::<bool>())
            .prop_map(|(secrets, manner, activate)| Step::Rotate { secrets, manner, activate }),
        (SECRET, VERSION).prop_map(|(secret, number)| Step::Activate { secret, number }),
        SECRET.prop_map(Step::Rollback),
        (SECRET, VERSION, any::<bool>()).prop_map(|(secret, number, is_forced)| {
            Step::Destroy { secret, number, is_forced }
        }),
        SERVICE.prop_map(Step::Run),
        (SERVICE, SECRET, any::<bool>())
            .prop_map(|(task, secret, is_newest)| { Step::Hold { task, secret, is_newest } }),
        SERVICE.prop_map(Step::End),
        (SECRET, LIMIT).prop_map(|(secret, limit)| Step::Limit { secret, limit }),
        (SECRET, LATER_EPOCH).prop_map(|(secret, epoch)| Step::Reseal { secret, epoch }),
        (SERVICE, SECRET, prop::option::of(PINNED_VERSION))
            .prop_map(|(service, secret, pin)| Step::CreateService { service, secret, pin }),
        SERVICE.prop_map(Step::RemoveService),
    ]
}

fn id(n: u8) -> ObjectId {
    ObjectId::from_entropy(entropy(n))
}

fn sealed(n: u8, epoch: u8) -> Sealed {
    let text = Arc::from(vec![n; 16 + usize::from(n)]);
    Sealed { epoch: Epoch(epoch.into()), nonce: [n; 24], text }
}

fn name(n: u8) -> SecretName {
    // Two of the names differ only in case.
    let names = ["a-1", "A-1", "a-b_1", "a-b_2", "d.1", "e", "f", "g"];
    SecretName::parse(names[usize::from(n) % 8]).unwrap()
}

fn task(n: u8) -> TaskId {
    TaskId::from_entropy(entropy(150 + n))
}

fn report(n: u8, state: TaskState, held: Option<Vec<HeldVersion>>, seen_index: u64) -> Action {
    let at = Timestamp::default();
    let status = TaskStatus { state, at, error: String::new(), exit_code: None, container: None };
    let report = TaskReport { task: task(n), status, held, seen: seen_index };
    Action::Service(ServiceAction::ReportTasks(NodeId::from_entropy(entropy(2)), vec![report]))
}

fn service_id(n: u8) -> ServiceId {
    ServiceId::from_entropy(entropy(100 + n))
}

/// Translates a command to the action that it stands for in this state.
fn action(state: &State, step: &Step) -> Action {
    let class = Class::Secret;
    Action::Secret(match *step {
        Step::Create { secret, name } => create(secret, name),
        Step::Remove(secret) => SecretAction::Remove(class, id(secret)),
        Step::Undelete(secret) => trash(state, secret, TrashStep::Undelete),
        Step::Purge(secret) => trash(state, secret, TrashStep::Purge),
        Step::Rename { secret, name: new } => SecretAction::Rename(id(secret), name(new)),
        Step::Rotate { ref secrets, manner, activate } => {
            let versions =
                secrets.iter().map(|n| NewVersion { activate, ..version(state, *n, manner) });
            SecretAction::Rotate(class, versions.collect())
        }
        Step::Activate { secret, number } => {
            let canary_tasks = 0;
            let targets = vec![(id(secret), VersionRef::Number(number))];
            SecretAction::Activate(class, targets, canary_tasks)
        }
        Step::Rollback(secret) => SecretAction::Rollback(class, vec![id(secret)], vec![]),
        Step::Destroy { secret, number, is_forced } => {
            let request = DestroyVersion { id: id(secret), number, is_forced };
            SecretAction::DestroyVersion(class, request)
        }
        Step::Limit { secret, limit } => set_limit(secret, limit),

        // The remaining commands are not actions on secrets.
        Step::Reseal { secret, epoch } => return reseal(state, secret, epoch),
        Step::Run(service) => return run(service),
        Step::Hold { task, secret, is_newest } => return hold(state, task, secret, is_newest),
        Step::End(task) => return report(task, TaskState::Failed, None, 0),
        Step::CreateService { service, secret, pin } => {
            return create_service(state, service, secret, pin);
        }
        Step::RemoveService(service) => {
            return Action::Service(ServiceAction::Remove(service_id(service)));
        }
    })
}

fn create(secret: u8, name_index: u8) -> SecretAction {
    let object = NewObject {
        id: id(secret),
        name: name(name_index),
        labels: Labels::default(),
        limit: VersionLimit::parse(2).unwrap(),
        is_template: false,
        sealed: sealed(secret, 1),
        form: Form::default(),
        expiry: ExpiryChange::default(),
    };
    SecretAction::Create(Class::Secret, vec![object])
}

fn trash(state: &State, secret: u8, step: TrashStep) -> SecretAction {
    SecretAction::Trash(TrashChange { ids: vec![id(secret)], seen: state.index(), step })
}

fn version(state: &State, secret: u8, manner: Manner) -> NewVersion {
    let next = state.secrets().get(id(secret)).map_or(1, |secret| secret.next);
    let number = if manner == Manner::WrongNumber { next + 1 } else { next };
    let version = NewVersion::activated(id(secret), number, sealed(secret, 1), Form::default());
    NewVersion { canary: u8::from(manner == Manner::Canary), ..version }
}

fn set_limit(secret: u8, limit: u8) -> SecretAction {
    let limit = VersionLimit::parse(limit.into()).ok();
    let expiry = ExpiryChange::default();
    let update = UpdateObject { id: id(secret), expected: None, labels: None, limit, expiry };
    SecretAction::Update(Class::Secret, update)
}

fn reseal(state: &State, secret: u8, epoch: u8) -> Action {
    let current = state.secrets().get(id(secret)).map_or(1, |secret| secret.current());
    let location = SealedAt::Version(Class::Secret, id(secret), current);
    Action::Keys(KeysAction::Reseal(vec![Resealed { location, sealed: sealed(secret, epoch) }]))
}

fn run(n: u8) -> Action {
    let service = service_id(n);
    let node = NodeId::from_entropy(entropy(2));
    let new = NewTask { id: task(n), service, slot: 1, node, attempt: 0, beside: vec![] };
    Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new)]))
}

fn hold(state: &State, task: u8, secret: u8, is_newest: bool) -> Action {
    let versions = state.secrets().get(id(secret)).map_or(&[][..], |secret| &secret.versions);
    let version = if is_newest { versions.last() } else { versions.first() };
    let held = version.map(|version| HeldVersion::new(id(secret), version.number));
    report(task, TaskState::Running, Some(Vec::from_iter(held)), state.index())
}

fn create_service(state: &State, service: u8, secret: u8, pin: Option<u32>) -> Action {
    let existing = state.secrets().get(id(secret));
    let secret_name = existing.map_or_else(|| name(0), |secret| secret.name.clone());
    let version =
        pin.map_or_else(|| VersionRef::Label(VersionLabel::current()), VersionRef::Number);
    let grants = vec![Grant { version, ..grant(id(secret), secret_name.as_str(), "x") }];
    let spec = spec_with_grants(&format!("service-{service}"), grants);
    Action::Service(ServiceAction::Create(service_id(service), Box::new(spec)))
}

fn invariant_every_secret_has_a_current_version(state: &State) {
    for secret in state.secrets().iter() {
        assert!(secret.current_version().is_some(), "{secret:?}");
        for (_, number) in secret.tags.iter() {
            assert!(secret.version(number).is_some(), "{secret:?}");
        }
    }
}

fn invariant_version_numbers_rise_and_are_below_the_next(state: &State) {
    for secret in state.secrets().iter() {
        let numbers: Vec<_> = secret.versions.iter().map(|version| version.number).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
        assert!(numbers.iter().all(|number| *number < secret.next), "{secret:?}");
    }
}

fn invariant_every_grant_names_a_secret_and_a_version(state: &State) {
    for service in state.services().iter() {
        for grant in &service.spec.task.grants {
            let secret =
                state.secrets().get(grant.object).expect("a granted secret is not removed");
            assert_eq!(grant.name, secret.name);
            assert!(secret.resolve(&grant.version).is_some(), "{grant:?} in {secret:?}");
        }
    }
}

fn invariant_names_are_found_whatever_their_case(state: &State) {
    for secret in state.secrets().iter() {
        let upper = Folded::of(&secret.name.as_str().to_uppercase());
        assert_eq!(state.secrets().by_name(&upper).map(|secret| secret.id), Some(secret.id));
    }
}

fn invariant_cached_totals_are_correct(state: &State) {
    let mut derived = state.clone();
    derived.track_everything();
    assert_eq!(derived.exposure, state.exposure);
    let memory: u64 =
        state.objects_including_deleted(Class::Secret).map(Secret::memory_bytes).sum();
    assert_eq!(state.memory_bytes(), memory);
    let versions =
        state.objects_including_deleted(Class::Secret).flat_map(|secret| &secret.versions);
    let old = versions.filter(|version| version.sealed.epoch < Epoch(3)).count();
    // The cluster's two keys and two join tokens stay sealed under the first epoch throughout.
    assert_eq!(state.count_sealed_before(Epoch(3)), u64::try_from(old).unwrap() + 4);
}

fn invariant_prefix_totals_equal_a_recount(state: &State) {
    let mut live = PrefixTotals::default();
    state.secrets().iter().for_each(|secret| live.add(secret));
    assert_eq!(state.secrets.by_prefix, live);

    let mut deleted = PrefixTotals::default();
    state.trash.oldest_first().for_each(|entry| deleted.add(&entry.secret));
    assert_eq!(state.trash.by_prefix, deleted);
}

fn invariant_holder_counts_match_tasks(state: &State) {
    for secret in state.secrets().iter() {
        let holders: Vec<_> = state.held_counts(secret.id).collect();
        for HeldCount { version, service, tasks } in &holders {
            let held = HeldVersion::new(secret.id, *version);
            let holding_tasks =
                state.tasks().of_service(*service).filter(|task| task.held.contains(&held));
            assert_eq!(u64::try_from(holding_tasks.count()).unwrap(), *tasks, "{held:?}");
        }
        let held = state.tasks().iter().flat_map(|task| &task.held);
        let held = held.filter(|held| held.object == secret.id).count();
        assert_eq!(
            holders.iter().map(|holder| holder.tasks).sum::<u64>(),
            u64::try_from(held).unwrap()
        );
    }
    for task in state.tasks().iter().filter(|task| task.status.state.has_ended()) {
        assert!(task.held.is_empty(), "{task:?}");
    }
}

/// Checks what must hold between the states before and after a command.
fn check_transition(before: &State, after: &State, step: &Step) {
    for old in before.secrets().iter() {
        let next = after.secrets().get(old.id).map_or(old.next, |secret| secret.next);
        let is_new = matches!(step, Step::Create { .. });
        assert!(next >= old.next || is_new, "version numbers must only increase");
    }

    // A held version may disappear only together with its secret, or by force.
    for held in before.tasks().iter().flat_map(|task| &task.held) {
        let Some(old) = before.secrets().get(held.object) else { continue };
        let Some(new) = after.secrets().get(held.object) else { continue };
        let is_gone = old.version(held.version).is_some() && new.version(held.version).is_none();
        let is_forced = matches!(step, Step::Destroy { is_forced: true, .. });
        assert!(!is_gone || is_forced, "{held:?} was destroyed by {step:?}");
    }
}

fn check_invariants(state: &State) {
    invariant_holder_counts_match_tasks(state);
    invariant_every_secret_has_a_current_version(state);
    invariant_version_numbers_rise_and_are_below_the_next(state);
    invariant_every_grant_names_a_secret_and_a_version(state);
    invariant_names_are_found_whatever_their_case(state);
    invariant_cached_totals_are_correct(state);
    invariant_prefix_totals_equal_a_recount(state);
}

/// Returns the state as it would be restored from a snapshot.
fn restored(state: &State) -> State {
    let mut builder = StateBuilder::default();
    builder.clock(state.index(), state.clock(), state.epoch());
    state.cluster().into_iter().for_each(|cluster| builder.cluster(Cluster::clone(cluster)));
    state.nodes().for_each(|node| builder.node(Node::clone(node)));
    state
        .issued()
        .records()
        .for_each(|record| builder.add_issued_certificate(record.as_ref().clone()));
    state
        .secrets()
        .iter()
        .for_each(|secret| builder.add_object(Class::Secret, Secret::clone(secret)));
    state.trash().oldest_first().for_each(|deleted| builder.add_deleted_secret(deleted.clone()));
    state.services().iter().for_each(|service| builder.service(Service::clone(service)));
    state.tasks().iter().for_each(|task| builder.task(Task::clone(task)));
    builder.finish()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    // Covers case 9 in docs/attacks.md.
    #[test]
    fn invariants_hold_after_any_command_sequence(
        steps in prop::collection::vec(step(), 1..40),
        snapshot_index in 0..40_u64,
    ) {
        let mut state = cluster();
        // Mirror the commands on a second manager, and on a third that starts from a snapshot. A
        // case takes no snapshot if none of its commands has the chosen log index.
        let mut replica = state.clone();
        let mut from_snapshot: Option<State> = None;

        // Log entry 1 created the cluster.
        for (index, step) in (2_u64..).zip(&steps) {
            let command = at(index, action(&state, step));
            let before = state.clone();
            let applied = state.apply(index, command.clone());
            prop_assert_eq!(&applied, &replica.apply(index, command.clone()));
            if let Some(from_snapshot) = &mut from_snapshot {
                prop_assert_eq!(&applied, &from_snapshot.apply(index, command));
                invariant_prefix_totals_equal_a_recount(from_snapshot);
            }

            if matches!(applied.outcome, Outcome::Refused(_)) {
                prop_assert!(applied.events.is_empty(), "a refusal emitted events: {:?}", applied);
            }
            check_transition(&before, &state, step);
            check_invariants(&state);

            if index == snapshot_index {
                from_snapshot = Some(restored(&state));
            }
        }
        prop_assert_eq!(format!("{state:?}"), format!("{replica:?}"));
    }
}
