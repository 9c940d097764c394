//! Property tests that apply random commands to a few objects and check the invariants after each
//! one.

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
#[derive(Clone, Debug)]
enum SimCommand {
    Create(u8, u8),
    Remove(u8),
    /// Undeletes or purges a deleted secret.
    Trash(u8, bool),
    Rename(u8, u8),
    Rotate(Vec<u8>, u8, bool),
    Activate(u8, u8),
    Rollback(u8),
    Destroy(u8, u8, bool),
    /// Starts a task for a service.
    Run(u8),
    /// Makes a task hold a secret's oldest or newest version.
    Hold(u8, u8, bool),
    End(u8),
    Limit(u8, u8),
    Reseal(u8, u8),
    CreateService(u8, u8, Option<u8>),
    RemoveService(u8),
}

fn step() -> impl Strategy<Value = SimCommand> {
    let object = 0..6_u8;
    prop_oneof![
        (object.clone(), 0..8_u8).prop_map(|(n, name)| SimCommand::Create(n, name)),
        object.clone().prop_map(SimCommand::Remove),
        (object.clone(), any::<bool>()).prop_map(|(n, purges)| SimCommand::Trash(n, purges)),
        (object.clone(), 0..8_u8).prop_map(|(n, name)| SimCommand::Rename(n, name)),
        (prop::collection::vec(object.clone(), 1..3), 0..3_u8, any::<bool>())
            .prop_map(|(ids, offset, activate)| SimCommand::Rotate(ids, offset, activate)),
        (object.clone(), 1..9_u8).prop_map(|(n, version)| SimCommand::Activate(n, version)),
        object.clone().prop_map(SimCommand::Rollback),
        (object.clone(), 1..9_u8, any::<bool>())
            .prop_map(|(n, version, forced)| SimCommand::Destroy(n, version, forced)),
        (0..4_u8).prop_map(SimCommand::Run),
        (0..4_u8, object.clone(), any::<bool>())
            .prop_map(|(n, secret, newest)| SimCommand::Hold(n, secret, newest)),
        (0..4_u8).prop_map(SimCommand::End),
        (object.clone(), 1..4_u8).prop_map(|(n, limit)| SimCommand::Limit(n, limit)),
        (object.clone(), 2..5_u8).prop_map(|(n, epoch)| SimCommand::Reseal(n, epoch)),
        (0..4_u8, object, prop::option::of(1..5_u8))
            .prop_map(|(n, secret, pin)| SimCommand::CreateService(n, secret, pin)),
        (0..4_u8).prop_map(SimCommand::RemoveService),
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

fn action(state: &State, step: &SimCommand) -> Action {
    let class = Class::Secret;
    let next = |n: u8| state.secrets().get(id(n)).map_or(1, |secret| secret.next);
    match step {
        SimCommand::Create(n, name_index) => {
            let labels = Labels::default();
            let limit = VersionLimit::parse(2).unwrap();
            let id = id(*n);
            let name = name(*name_index);
            let sealed = sealed(*n, 1);
            let secret = NewObject {
                id,
                name,
                labels,
                limit,
                is_template: false,
                sealed,
                form: Form::default(),
                expiry: ExpiryChange::default(),
            };
            Action::Secret(SecretAction::Create(class, vec![secret]))
        }
        SimCommand::Remove(n) => Action::Secret(SecretAction::Remove(class, id(*n))),
        SimCommand::Trash(n, purges) => {
            let step = if *purges { TrashStep::Purge } else { TrashStep::Undelete };
            Action::Secret(SecretAction::Trash(TrashChange {
                ids: vec![id(*n)],
                seen: state.index(),
                step,
            }))
        }
        SimCommand::Rename(n, name_index) => {
            Action::Secret(SecretAction::Rename(id(*n), name(*name_index)))
        }
        SimCommand::Rotate(ids, offset, activate) => {
            let version = |n: &u8| {
                // Sometimes use the wrong version number.
                let number = next(*n).saturating_add(u32::from(*offset / 2));
                let id = id(*n);
                let sealed = sealed(*n, 1);
                let activate = *activate;
                let canary = *offset % 2;
                NewVersion {
                    id,
                    number,
                    sealed,
                    activate,
                    canary,
                    label: None,
                    expected: None,
                    form: Form::default(),
                    expires: None,
                }
            };
            Action::Secret(SecretAction::Rotate(class, ids.iter().map(version).collect()))
        }
        SimCommand::Activate(n, version) => Action::Secret(SecretAction::Activate(
            class,
            vec![(id(*n), VersionRef::Number((*version).into()))],
            0,
        )),
        SimCommand::Rollback(n) => {
            Action::Secret(SecretAction::Rollback(class, vec![id(*n)], vec![]))
        }
        SimCommand::Destroy(n, version, is_forced) => {
            let id = id(*n);
            let number = (*version).into();
            let is_forced = *is_forced;
            Action::Secret(SecretAction::DestroyVersion(
                class,
                DestroyVersion { id, number, is_forced },
            ))
        }
        SimCommand::Run(n) => {
            let id = task(*n);
            let service = ServiceId::from_entropy(entropy(100 + n));
            let slot = 1;
            let node = NodeId::from_entropy(entropy(2));
            Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(NewTask {
                id,
                service,
                slot,
                node,
                attempt: 0,
                beside: vec![],
            })]))
        }
        SimCommand::Hold(n, secret, newest) => {
            let versions =
                state.secrets().get(id(*secret)).map_or(&[][..], |secret| &secret.versions);
            let mut numbers = versions.iter().map(|version| version.number);
            let version = if *newest { numbers.next_back() } else { numbers.next() };
            let held = version.map(|version| HeldVersion::new(id(*secret), version));
            report(*n, TaskState::Running, Some(held.into_iter().collect()), state.index())
        }
        SimCommand::End(n) => report(*n, TaskState::Failed, None, 0),
        SimCommand::Limit(n, limit) => {
            let limit = VersionLimit::parse((*limit).into()).ok();
            Action::Secret(SecretAction::Update(
                class,
                UpdateObject {
                    id: id(*n),
                    expected: None,
                    labels: None,
                    limit,
                    expiry: ExpiryChange::default(),
                },
            ))
        }
        SimCommand::Reseal(n, epoch) => {
            let current = state.secrets().get(id(*n)).map_or(1, |secret| secret.current());
            let location = SealedAt::Version(class, id(*n), current);
            Action::Keys(KeysAction::Reseal(vec![Resealed {
                location,
                sealed: sealed(*n, *epoch),
            }]))
        }
        SimCommand::CreateService(n, secret, pin) => {
            let secret_name = state
                .secrets()
                .get(id(*secret))
                .map_or_else(|| name(0), |secret| secret.name.clone());
            let version = pin.map_or(VersionRef::Label(VersionLabel::current()), |number| {
                VersionRef::Number(number.into())
            });
            let grants = vec![Grant { version, ..grant(id(*secret), secret_name.as_str(), "x") }];
            let spec = spec_with_grants(&format!("service-{n}"), grants);
            Action::Service(ServiceAction::Create(
                ServiceId::from_entropy(entropy(100 + n)),
                Box::new(spec),
            ))
        }
        SimCommand::RemoveService(n) => {
            Action::Service(ServiceAction::Remove(ServiceId::from_entropy(entropy(100 + n))))
        }
    }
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

/// Returns the existing versions that any task holds.
fn held_versions(state: &State) -> Vec<HeldVersion> {
    let held = state.tasks().iter().flat_map(|task| task.held.iter().copied());
    let exists = |held: &HeldVersion| {
        state
            .secrets()
            .get(held.object)
            .is_some_and(|secret| secret.version(held.version).is_some())
    };
    held.filter(exists).collect()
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
        snapshot_after in 0..40_usize,
    ) {
        let mut state = cluster();
        // Mirror the commands on a second manager, and on a third that starts from a snapshot
        // partway through.
        let mut second = state.clone();
let mut third = None;
        for (index, step) in (2_u64..).zip(&steps) {
            let command = at(index, action(&state, step));
            let before = state.secrets().iter().map(|secret| (secret.id, secret.next)).collect::<Vec<_>>();
            let held = held_versions(&state);
            let applied = state.apply(index, command.clone());
            prop_assert_eq!(&applied, &second.apply(index, command.clone()));
            if let Some(third) = &mut third {
                let third: &mut State = third;
                prop_assert_eq!(&applied, &third.apply(index, command));
            }
            if matches!(applied.outcome, Outcome::Refused(_)) {
                prop_assert!(applied.events.is_empty(), "a rejected command emitted events: {:?}", applied);
            }
            for (id, next) in before {
                let new_next = state.secrets().get(id).map_or(next, |secret| secret.next);
                prop_assert!(new_next >= next || matches!(step, SimCommand::Create(..)), "version numbers must only increase");
            }
            for held in held {
                let secret = state.secrets().get(held.object);
                let exists = secret.is_none_or(|secret| secret.version(held.version).is_some());
                let is_forced = matches!(step, SimCommand::Destroy(_, _, true));
                prop_assert!(exists || is_forced, "{:?} was destroyed by {:?}", held, step);
            }
            invariant_holder_counts_match_tasks(&state);
            invariant_every_secret_has_a_current_version(&state);
            invariant_version_numbers_rise_and_are_below_the_next(&state);
            invariant_every_grant_names_a_secret_and_a_version(&state);
            invariant_names_are_found_whatever_their_case(&state);
            invariant_cached_totals_are_correct(&state);
            invariant_prefix_totals_equal_a_recount(&state);
            third.iter().for_each(invariant_prefix_totals_equal_a_recount);
            if usize::try_from(index).unwrap() == snapshot_after {
                third = Some(restored(&state));
            }
        }
        prop_assert_eq!(format!("{state:?}"), format!("{second:?}"));
    }
}
