//! Tests for undeleting, purging, renaming and copying secrets.

use super::*;
use crate::cluster::api_port::{ApiCertificate, ApiChange};
use crate::secret::trash::{TrashChange, TrashStep};
use crate::state::command::growth::{CapacityError, Growth};

fn name(text: &str) -> SecretName {
    SecretName::parse(text).unwrap()
}

fn remove(name: &str) -> Action {
    Action::Secret(SecretAction::Remove(Class::Secret, id_of(name)))
}

pub(super) fn trash(step: TrashStep, names: &[&str]) -> Action {
    let ids = names.iter().map(|name| id_of(name)).collect();
    Action::Secret(SecretAction::Trash(TrashChange { ids, seen: u64::MAX, step }))
}

fn rename(from: &str, to: &str) -> Action {
    Action::Secret(SecretAction::Rename(id_of(from), name(to)))
}

fn copy(from: &str, to: &str) -> Action {
    Action::Secret(SecretAction::Copy((id_of(from), 1), Box::new(new_secret(9, to))))
}

pub(super) fn with_deleted(names: &[&str]) -> World {
    let mut world = shop();
    world.apply_as_root(names.iter().flat_map(|name| [secret(name), remove(name)]));
    world
}

#[test]
fn undelete_purge_move_and_copy_check_every_permission() {
    let mut world = with_deleted(&["shop-old", "bank-old"]);
    let extra = ["app developer own-*", "ci developer own-*", "ops developer own-*"];
    let ops_bindings = ["ops reader shop-*", "ops deployer shop-*"];
    world
        .apply_as_root(extra.into_iter().chain(ops_bindings).map(|text| grant_role(text, FOREVER)));
    for (session, action, expected) in [
        ("dev", trash(TrashStep::Undelete, &["shop-old"]), ""),
        ("ci", trash(TrashStep::Undelete, &["shop-old"]), "may not write secret/shop-old"),
        ("dev", trash(TrashStep::Undelete, &["shop-old", "bank-old"]), "not visible"),
        ("dev", trash(TrashStep::Purge, &["shop-old"]), ""),
        ("ci", trash(TrashStep::Purge, &["shop-old"]), "may not remove"),
        ("ci", Action::Secret(SecretAction::Purge(id_of("shop-db"))), "may not remove"),
        ("dev", Action::Secret(SecretAction::Purge(id_of("shop-db"))), "is in use"),
        ("dev", trash(TrashStep::MakeRoom(None), &["bank-old"]), "may not write cluster"),
        ("ci", copy("shop-db", "own-db"), "may not read"),
        ("app", copy("shop-db", "own-db"), "may not use"),
        ("ops", copy("shop-db", "own-db"), ""),
        ("ops", rename("shop-db", "own-db"), "may not remove"),
        ("dev", copy("bank-old", "shop-new"), "not found"),
        ("dev", copy("shop-db", "bank-db"), "may not write"),
        ("dev", rename("shop-db", "bank-db"), "may not write"),
        ("dev", copy("shop-db", "SHOP-key"), "already exists"),
        ("dev", rename("shop-db", "SHOP-key"), "already exists"),
        ("dev", rename("shop-db", "SHOP-db"), ""),
    ] {
        let error = world.error_for(session, action.clone());
        let is_match = error.contains(expected) && error.is_empty() == expected.is_empty();
        assert!(is_match, "{session}: {action:?}: {error}");
    }
}

#[test]
fn old_name_gives_no_access_after_a_rename() {
    let mut world = shop();
    let web = id_of("shop-web");
    world.apply_as_root([update(spec_with_secrets("shop-web", &["shop-key"]))]);
    let spec_index = world.state.services().get(web).unwrap().spec_index;
    world.apply_as_root([rename("shop-db", "bank-moved"), rename("shop-key", "shop-new")]);
    let service = world.state.services().get(web).unwrap();
    let grants = service.task_specs().flat_map(|spec| &spec.grants);
    let grants: Vec<_> = grants.map(|grant| (grant.name.as_str(), grant.target.as_str())).collect();
    assert_eq!(grants, [("shop-new", "shop-key"), ("bank-moved", "shop-db")]);
    assert_eq!(service.spec_index, spec_index);

    let rollback = Action::Service(ServiceAction::Rollback(web.into(), None));
    assert!(world.error_for("dev", rollback.clone()).contains("may not use secret/bank-moved"));
    assert_eq!(world.error_for("boss", rollback), "");
    let by_old_name = create(spec_with_secrets("shop-thief", &["shop-db"]));
    assert_eq!(world.error_for("dev", by_old_name), "secret not found: shop-db");
}

#[test]
fn only_admins_rename_the_api_ports_secrets() {
    let mut world = shop();
    let key = id_of("shop-key");
    let certificate = Some(ApiCertificate::Secrets { chain: key, key });
    let api = ApiChange { certificate, ..ApiChange::default() };
    let change = SettingsChange { api, ..SettingsChange::default() };
    world.apply_as_root([Action::Cluster(ClusterAction::Configure(change))]);
    assert!(world.error_for("dev", rename("shop-key", "shop-new")).contains("API port"));
    assert_eq!(world.error_for("boss", rename("shop-key", "shop-new")), "");
}

#[test]
fn deleted_secret_expires_after_seven_days() {
    let mut world = with_deleted(&["a"]);
    world.now = world.later(7 * 86_400 - 1);
    world.state.run_until(world.now.nanos());
    assert_eq!(world.state.expired_secrets(world.now), []);
    assert_eq!(world.apply(None, trash(TrashStep::Expire, &["a"])), Err(Refusal::OutOfSequence));
    world.now = world.later(1);
    assert_eq!(world.state.expired_secrets(world.now), [id_of("a")]);
    world.apply_as_root([trash(TrashStep::Expire, &["a"])]);
    assert_eq!(world.state.memory_bytes(), shop().state.memory_bytes());
}

#[test]
fn stale_purge_keeps_a_secret_that_was_removed_again() {
    let mut world = with_deleted(&["a"]);
    let ids = vec![id_of("a")];
    let seen_index = world.state.index();
    world.apply_as_root([trash(TrashStep::Undelete, &["a"]), remove("a")]);
    let stale =
        SecretAction::Trash(TrashChange { ids, seen: seen_index, step: TrashStep::MakeRoom(None) });
    assert_eq!(world.apply(None, Action::Secret(stale)), Err(Refusal::OutOfSequence));
}

#[test]
fn memory_pressure_purges_same_teams_oldest_secrets() {
    let world = with_deleted(&["shop-z", "x", "shop-a", "b"]);
    let size = world.state.trash().get(id_of("shop-z")).unwrap().secret.memory_bytes();
    for (name, excess, expected) in [
        ("shop-new", 1, &["shop-z"][..]),
        ("shop-new", size + 1, &["shop-z", "shop-a"]),
        ("shop-new", 2 * size + 1, &[]),
        ("new", size + 1, &["x", "b"]),
    ] {
        let error = CapacityError::Memory { used: 1_000 + excess, budget: 1_000 };
        let expected: Vec<_> = expected.iter().map(|name| id_of(name)).collect();
        assert_eq!(world.state.plan_purge(name, error), expected, "{name} {excess}");
    }
}

#[test]
fn move_into_another_team_counts_toward_its_quota() {
    let state = shop().state;
    assert_eq!(state.growth(&rename("shop-db", "shop-x")), Growth::default());
    let size = state.secrets().get(id_of("bank-db")).unwrap().memory_bytes();
    assert_eq!(state.growth(&rename("bank-db", "shop-x")).memory_bytes, size);
}

#[test]
fn gains_include_group_members_and_longer_access() {
    let mut world = World::with_bindings(&["ann", "bob reader to-*", "cat reader *"]);
    world.apply_as_root([join("team", "ann"), grant_role("team deployer to-*", FOREVER)]);
    world.apply_as_root([grant_role("bob reader from-*", world.later(60))]);
    let gains = world.state.policy().gains(&name("from-a"), &name("to-a"), world.now);
    let expected = [(Verb::Read, "bob"), (Verb::Use, "ann")];
    let expected = expected.map(|(verb, name)| (vec![Verb::See, verb], vec![name_of(name)]));
    assert_eq!(Vec::from_iter(gains), expected);
}

#[test]
fn memory_pressure_skips_other_teams_in_same_mount() {
    let mut world = World::with_bindings(&[
        "tool developer p/*",
        "ci deployer p/ci/*",
        "bank developer p/bank/*",
    ]);
    world.apply_as_root(
        ["p/bank/a", "p/a"].into_iter().flat_map(|name| [secret(name), remove(name)]),
    );
    let error = CapacityError::Memory { used: 1_001, budget: 1_000 };
    assert_eq!(world.state.plan_purge("p/ci/*", error), []);
    assert_eq!(world.state.plan_purge("p/*", error), [id_of("p/a")]);
}

#[test]
fn longer_name_does_not_add_to_the_task_count() {
    let tasks = |name: &str| {
        let grants = (0..100).map(|i| grant(id_of("a"), name, &i.to_string())).collect();
        shop().state.growth(&create(spec_with_grants("web", grants))).tasks
    };
    assert_eq!(tasks("a"), tasks(&["a"; 500].join("/")));
}
