//! Tests that no change breaks a granted field.

use super::*;
use crate::kv::{KvAction, Mark};
use crate::secret::canary::Decision;
use crate::secret::fields::{FieldName, parse_object};
use crate::state::command::{NewTask, TaskChange};

const DB: &str = "shop-db";
const RAW: &str = "";
const A: &str = r#"{"a":1}"#;
const B: &str = r#"{"b":1}"#;
const BOTH: &str = r#"{"a":1,"b":1}"#;

fn version(number: u32, json: &str) -> NewVersion {
    let form = parse_object(json.as_bytes()).and_then(|value| Form::of(id_of(DB), true, &value));
    NewVersion { id: id_of(DB), form: form.unwrap_or_default(), ..new_version(0, number) }
}

fn write(number: u32, json: &str) -> Action {
    rotate(vec![version(number, json)])
}

fn canary(number: u32, json: &str) -> Action {
    rotate(vec![NewVersion { activate: false, canary: 1, ..version(number, json) }])
}

/// Returns a service that is granted a field, or the whole value if `field` is empty.
fn reader(name: &str, field: &str, version: &str) -> ServiceSpec {
    let field = FieldName::parse(field).ok();
    let version = VersionRef::parse(version).unwrap();
    spec_with_grants(name, vec![Grant { version, field, ..grant(id_of(DB), DB, "x") }])
}

/// Returns a cluster whose secret is raw in version 1, and has both fields in version 2.
fn with_fields() -> World {
    let mut world = World::with_bindings(&["dev developer shop-*"]);
    world.apply_as_root([secret(DB), write(2, BOTH)]);
    world
}

fn start_task() -> (TaskId, Action) {
    let id = TaskId::from_entropy(entropy(30));
    let node = NodeId::from_entropy(entropy(2));
    let service = id_of("shop-web").into();
    let new = NewTask { id, service, slot: 1, node, attempt: 0, beside: vec![] };
    (id, Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new)])))
}

#[test]
fn breaking_changes_are_rejected_and_name_visible_services() {
    let mut world = with_fields();
    world.apply_as_root(["shop-web", "bank-web"].map(|name| create(reader(name, "a", "current"))));
    let activate_first =
        SecretAction::Activate(Class::Secret, vec![(id_of(DB), VersionRef::Number(1))], 0);
    let rollback = SecretAction::Rollback(Class::Secret, vec![id_of(DB)], vec![]);
    for (action, reason) in [
        (write(3, B), "version 3 has no field \"a\""),
        (canary(3, B), "version 3 has no field \"a\""),
        (write(3, RAW), "version 3 is raw"),
        (Action::Secret(activate_first), "version 1 is raw"),
        (Action::Secret(rollback), "version 1 is raw"),
    ] {
        let error = world.error_for("dev", action);
        assert!(error.contains(reason) && error.contains("shop-web, (hidden from you)"), "{error}");
    }
    world.apply_as_root([
        write(3, A),
        rotate(vec![NewVersion { activate: false, ..version(4, B) }]),
    ]);
}

#[test]
fn whole_value_grant_only_blocks_raw_json_switch() {
    let mut world = with_fields();
    world.apply_as_root([create(reader("shop-old", "a", "2")), write(3, RAW)]);
    world.apply_as_root([create(reader("shop-web", "", "current"))]);
    assert!(world.error_for("dev", write(4, A)).contains("is a JSON object instead of raw"));
    let mut world = with_fields();
    world.apply_as_root([create(reader("shop-web", "", "current")), write(3, B)]);
    assert!(world.error_for("dev", write(4, RAW)).contains("is raw bytes instead"));
}

#[test]
fn new_grant_must_fit_its_version_and_canary() {
    let mut world = with_fields();
    world.apply_as_root([canary(3, B)]);
    for (field, version, reason) in
        [("c", "current", "2 has no"), ("a", "current", "3 has no"), ("a", "1", "1 is raw")]
    {
        let error = world.error_for("dev", create(reader("shop-web", field, version)));
        assert!(error.contains(reason), "{field} {version}: {error}");
    }
}

#[test]
fn older_spec_is_protected_while_tasks_run_it() {
    for has_task in [false, true] {
        let mut world = with_fields();
        world.apply_as_root([create(reader("shop-web", "a", "current"))]);
        world.apply_as_root(has_task.then(|| start_task().1));
        world.apply_as_root([update(reader("shop-web", "b", "current"))]);
        assert_eq!(world.error_for("dev", write(3, B)).contains("no field"), has_task);
    }
}

#[test]
fn canary_fails_rather_than_break_the_previous_label() {
    let mut world = with_fields();
    world.apply_as_root([
        write(3, B),
        create(reader("shop-web", "a", "previous")),
        canary(4, BOTH),
    ]);
    let passed = Decision { class: Class::Secret, targets: vec![(id_of(DB), 4)], failure: None };
    world.apply_as_root([Action::Secret(SecretAction::EndCanary(Box::new(passed)))]);
    assert_eq!(world.state.canary_outcome(id_of(DB)).unwrap().result.display_name(), "failed");
}

// Covers case 5 in docs/attacks.md.
#[test]
fn failing_task_does_not_regain_the_whole_object() {
    let mut world = with_fields();
    let (task, start) = start_task();
    world.apply_as_root([create(reader("shop-web", "", "current")), start]);
    world.apply_as_root([update(reader("shop-web", "a", "current"))]);
    let id = id_of("shop-web");
    let since = world.state.index();
    let rollback = TaskChange::UpdateTransition(id.into(), since, UpdateTransition::RollBack(task));
    world.apply_as_root([Action::Service(ServiceAction::ChangeTasks(vec![rollback]))]);
    let update = world.state.services().get(id).unwrap().update.as_ref().unwrap();
    assert!(update.message.contains("would restore access"), "{update:?}");
}

#[test]
fn version_used_by_an_outdated_task_cannot_be_deleted() {
    let mut world = with_fields();
    world.apply_as_root([create(reader("shop-web", "a", "2")), start_task().1, write(3, BOTH)]);
    world.apply_as_root([update(reader("shop-web", "a", "3"))]);
    let delete = KvAction::Mark(world.key(DB), Mark::Delete, vec![2]);
    assert!(world.error_for("dev", Action::Secret(SecretAction::Kv(delete))).ends_with("shop-web"));
}
