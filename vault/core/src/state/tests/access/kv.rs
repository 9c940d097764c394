//! Tests for secrets as a key-value store.

use super::*;
use crate::kv::{Folder, Key, KvAction, Mark, MountChange, MountName, Origin, Put, RulesChange};
use crate::secret::fields::Form;

const DB: &str = "s/db";

fn kv(action: KvAction) -> Action {
    Action::Secret(SecretAction::Kv(action))
}

fn mount(name: &str, rules: RulesChange) -> Action {
    let name = MountName::parse(name).unwrap();
    let description = None;
    kv(KvAction::ConfigureMount(MountChange {
        name,
        is_new: false,
        description,
        rules,
        refresh_secs: None,
    }))
}

fn max_versions_rule(versions: u32) -> RulesChange {
    RulesChange { limit: VersionLimit::from_setting(versions).ok(), ..RulesChange::default() }
}

fn roll_back() -> Action {
    Action::Secret(SecretAction::Rollback(Class::Secret, vec![id_of(DB)], vec![]))
}

fn web() -> Action {
    create(spec_with_grants("web", vec![grant(id_of(DB), DB, "db")]))
}

impl World {
    fn with_versions(count: usize) -> Self {
        let mut world =
            Self::with_bindings(&["boss admin *", "dev developer s/*", "app reader s/db"]);
        (0..count).for_each(|_| world.write());
        world
    }

    fn write(&mut self) {
        self.apply_as_root([self.put(DB, None)]);
    }

    pub(super) fn key(&self, name: &str) -> Key {
        let seen_index =
            self.state.secrets().get(id_of(name)).map(|secret| secret.meta.version_index);
        Key { name: SecretName::parse(name).unwrap(), id: id_of(name), seen: seen_index }
    }

    fn put(&self, name: &str, cas: Option<i64>) -> Action {
        let number = self.state.secrets().get(id_of(name)).map_or(1, |secret| secret.next);
        let key = self.key(name);
        let form = Form::default();
        kv(KvAction::Put(Box::new(Put { key, number, sealed: sealed(), form, cas, origin: None })))
    }

    fn mark(&self, mark: Mark, number: u32) -> Action {
        kv(KvAction::Mark(self.key(DB), mark, vec![number]))
    }

    fn set_rules(&mut self, rules: RulesChange) {
        self.apply_as_root([kv(KvAction::Configure(self.key(DB), rules, None))]);
    }

    fn unmount(&self) -> Action {
        let name = MountName::parse("s").unwrap();
        kv(KvAction::Unmount(name.clone(), self.state.plan_unmount(&name).unwrap()))
    }

    fn readable_versions(&self) -> Vec<u32> {
        let statuses = self.state.version_statuses(self.state.secrets().get(id_of(DB)).unwrap());
        statuses
            .iter()
            .filter(|status| status.is_readable(self.now))
            .map(|status| status.number)
            .collect()
    }

    #[track_caller]
    fn assert_rejects(&self, action: Action, text: &str) {
        let error = self.error_for("boss", action);
        assert!(error.contains(text), "{error:?}");
    }
}

#[test]
fn check_and_set_compares_with_the_current_version() {
    let mut world = World::with_versions(2);
    world.apply_as_root([roll_back()]);
    for wrong_cas in [-1, 0, 2] {
        world.assert_rejects(world.put(DB, Some(wrong_cas)), "did not match");
    }
    world.apply_as_root([world.put(DB, Some(1))]);
    world.apply_as_root([world.mark(Mark::Destroy, 3)]);
    world.assert_rejects(world.put(DB, Some(0)), "did not match");
    world.apply_as_root([world.put(DB, Some(3))]);
    assert_eq!(world.readable_versions(), [1, 2, 4]);
}

#[test]
fn action_prepared_for_an_older_state_is_rejected() {
    let mut world = World::with_versions(0);
    let first = world.put(DB, None);
    world.write();
    world.write();
    let stale = [
        first,
        world.put(DB, None),
        world.mark(Mark::Delete, 2),
        kv(KvAction::Remove(world.key(DB))),
    ];
    world.apply_as_root([roll_back()]);
    for action in stale {
        assert_eq!(world.apply(None, action), Err(Refusal::NumberTaken));
    }
}

#[test]
fn secret_without_a_readable_version_cannot_be_granted() {
    let mut world = World::with_versions(0);
    world.set_rules(max_versions_rule(3));
    world.assert_rejects(web(), "has no version");
    world.apply_as_root([world.put(DB, Some(0))]);
    world.assert_rejects(roll_back(), "no previous version");
    world.apply_as_root([world.mark(Mark::Delete, 1)]);
    world.assert_rejects(web(), "is deleted");
    world.apply_as_root([world.mark(Mark::Undelete, 1), web()]);
}

#[test]
fn granted_secret_keeps_a_readable_version() {
    let mut world = World::with_versions(2);
    world.apply_as_root([web(), secret("s/a"), world.mark(Mark::Delete, 1)]);
    let remove = kv(KvAction::Remove(world.key(DB)));
    for action in
        [world.mark(Mark::Delete, 2), world.mark(Mark::Destroy, 2), remove, world.unmount()]
    {
        world.assert_rejects(action.clone(), "service: web");
        assert!(
            world.apply_as("dev", action).unwrap_err().to_string().ends_with("(hidden from you)")
        );
    }
    assert_eq!(world.state.secrets().len(), 2);
    world.assert_rejects(roll_back(), "is deleted");
    let activate =
        SecretAction::Activate(Class::Secret, vec![(id_of(DB), VersionRef::Number(1))], 0);
    world.assert_rejects(Action::Secret(activate), "is deleted");
}

#[test]
fn version_does_not_expire_while_it_is_granted() {
    let mut world = World::with_versions(0);
    let delete_after =
        |secs| RulesChange { delete_after_secs: Some(secs), ..RulesChange::default() };
    world.assert_rejects(mount("s", delete_after(u64::MAX)), "100 years");
    world.apply_as_root([mount("s", delete_after(10)), secret(DB), web()]);
    world.set_rules(delete_after(99));
    world.write();
    assert_eq!(world.readable_versions(), [1, 2]);
    world.now = world.later(10);
    assert_eq!(world.readable_versions(), [2]);
    world.apply_as_root([Action::Service(ServiceAction::Remove(id_of("web").into()))]);
    assert!(world.readable_versions().is_empty());
}

#[test]
fn larger_limit_of_secret_and_mount_applies() {
    for (secret_limit, mount_limit, expected) in [(0, 0, 10), (3, 0, 3), (3, 4, 4), (0, 1, 1)] {
        let mut world = World::with_versions(1);
        world.apply_as_root([
            mount("s", max_versions_rule(mount_limit)),
            world.mark(Mark::Destroy, 1),
        ]);
        world.set_rules(max_versions_rule(secret_limit));
        (0..12).for_each(|_| world.write());
        assert_eq!(world.readable_versions().len(), expected);
        assert_eq!(world.state.secrets().get(id_of(DB)).unwrap().versions.lifecycle(), None);
    }
}

#[test]
fn root_frees_mounts() {
    let mut world = World::with_versions(1);
    world.apply_as_root((0..800).map(|n| mount(&format!("m{n}"), max_versions_rule(1))));
    assert!(world.state.suggests("secrets disable"));
    world.apply_as_root([kv(KvAction::Unmount(MountName::parse("m0").unwrap(), Vec::new()))]);
    assert!(!world.state.suggests("secrets disable"));
}

#[test]
fn write_is_rejected_during_a_canary() {
    let mut world = World::with_versions(1);
    let id = id_of(DB);
    let form = Form::default();
    let label = None;
    let expected = None;
    let version = NewVersion {
        id,
        number: 2,
        sealed: sealed(),
        form,
        activate: false,
        canary: 1,
        label,
        expected,
        expires: None,
    };
    world.apply_as_root([Action::Secret(SecretAction::Rotate(Class::Secret, vec![version]))]);
    world.assert_rejects(world.put(DB, None), "canary in progress");
    world.assert_rejects(world.mark(Mark::Delete, 2), "tested by a canary");
}

#[test]
fn each_action_needs_its_permission_when_applied() {
    let world = World::with_versions(1);
    let marks = [Mark::Delete, Mark::Undelete, Mark::Destroy].map(|mark| world.mark(mark, 1));
    let others = [
        world.put(DB, None),
        kv(KvAction::Configure(world.key(DB), max_versions_rule(1), None)),
        kv(KvAction::Remove(world.key(DB))),
        mount("s", max_versions_rule(1)),
        world.unmount(),
    ];
    for action in marks.into_iter().chain(others) {
        assert!(world.error_for("app", action.clone()).starts_with("app may not"), "{action:?}");
        assert_eq!(world.error_for("dev", action), "");
    }
    for action in [world.put("S/db", None), mount("coffer", max_versions_rule(1))] {
        assert!(world.error_for("dev", action).starts_with("dev may not"));
    }
}

#[test]
fn folders_list_one_level_of_visible_keys() {
    let mut world = World::with_bindings(&[
        "boss admin *",
        "app reader s/b/x/*",
        "app reader s/b/y",
        "app reader s/c",
        "app reader a-*",
    ]);
    world.apply_as_root(
        [
            "a-1", "z", "a-1/x", "s/a", "s/b", "s/b-c", "s/b/x/1", "s/b/y", "s/b/z", "s/c",
            "s/c/d", "t/a",
        ]
        .map(secret),
    );
    let keys = |session, folder, after, limit| {
        world
            .state
            .keys(&world.permissions(session), &Folder::parse(folder).unwrap(), after, limit)
            .join(" ")
    };
    assert_eq!(keys("boss", "s", "", 9), "a b b-c b/ c c/");
    assert_eq!(keys("boss", "s", "b", 2), "b-c b/");
    assert_eq!(keys("boss", "s", "b/", 9), "c c/");
    assert_eq!(keys("boss", "coffer", "", 9), "a-1 z");
    assert_eq!(keys("app", "s", "", 9), "b/ c");
    assert_eq!(keys("app", "s/b", "", 9), "x/ y");
    assert_eq!(keys("app", "coffer", "", 9), "a-1");
    for hidden in ["t", "a-1", "s/c", "none"] {
        assert!(world.permissions("app").require_within(&Folder::parse(hidden).unwrap()).is_err());
    }
    let mounts = |session| {
        let names = world.state.visible_mounts(&world.permissions(session)).unwrap();
        names.iter().map(MountName::as_str).collect::<Vec<_>>().join(" ")
    };
    assert_eq!([mounts("boss"), mounts("app")], ["a-1 coffer s secret t", "coffer s"]);
}

#[test]
fn import_respects_numbers_grants_and_mount_rules() {
    let import = |world: &World, number, is_destroyed| {
        let origin = Some(Origin { created_at: world.now, deleted_at: None, is_destroyed });
        let key = world.key(DB);
        let form = Form::default();
        kv(KvAction::Put(Box::new(Put { key, number, sealed: sealed(), form, cas: None, origin })))
    };
    let mut world = World::with_versions(2);
    for number in [0, 2, u32::MAX] {
        world.assert_rejects(import(&world, number, false), "expected a number from 3");
    }
    world.apply_as_root([mount(
        "s",
        RulesChange { delete_after_secs: Some(60), ..RulesChange::default() },
    )]);
    world.apply_as_root([import(&world, 7, false), web()]);
    assert_eq!(world.readable_versions(), [1, 2, 7]);
    assert!(world.state.secrets().get(id_of(DB)).unwrap().lifecycle().deleted.contains_key(&7));
    let destroyed = import(&world, 8, true);
    assert!(
        world
            .state
            .required_permissions(&destroyed, world.now)
            .iter()
            .any(|need| need.verb == Verb::Remove)
    );
    world.assert_rejects(destroyed, "web");
}

/// Returns an action that adds a pending version.
fn add_pending_version(number: u32) -> Action {
    rotate(vec![NewVersion { id: id_of(DB), activate: false, ..new_version(0, number) }])
}

#[test]
fn standby_never_falls_back_to_a_deleted_version() {
    let mut world = World::with_versions(2);
    let standby =
        Grant { version: VersionRef::parse("standby").unwrap(), ..grant(id_of(DB), DB, "db") };
    let verifier = || create(spec_with_grants("web", vec![standby.clone()]));
    world.apply_as_root([world.mark(Mark::Delete, 1)]);
    world.assert_rejects(verifier(), "undelete");
    let target = DestroyVersion { id: id_of(DB), number: 3, is_forced: false };
    let destroy = Action::Secret(SecretAction::DestroyVersion(Class::Secret, target));
    world.apply_as_root([add_pending_version(3), verifier(), destroy]);
    assert_eq!((world.state.version_of(&standby), world.readable_versions()), (Some(2), vec![2]));
}

#[test]
fn canary_of_a_pending_version_records_its_author() {
    let mut world = World::with_versions(1);
    world.apply_as_root([add_pending_version(2)]);
    let start = SecretAction::Activate(Class::Secret, vec![(id_of(DB), VersionRef::Number(2))], 1);
    world.apply_as("dev", Action::Secret(start.clone())).unwrap();
    assert!(world.state.canary_author(id_of(DB)).is_some());
    world.assert_rejects(Action::Secret(start), "already being tested");
}

#[test]
fn deleted_version_does_not_become_previous() {
    let mut world = World::with_versions(2);
    let previous =
        Grant { version: VersionRef::parse("previous").unwrap(), ..grant(id_of(DB), DB, "db") };
    world.apply_as_root([
        create(spec_with_grants("web", vec![previous.clone()])),
        world.mark(Mark::Delete, 2),
    ]);
    world.write();
    assert_eq!(world.state.version_of(&previous), Some(1));
    assert_eq!(world.readable_versions(), [1, 3]);
}
