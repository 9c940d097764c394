//! Tests that a team cannot exhaust shared resources, or keep acting on a permission that it has
//! lost.

use super::*;
use crate::health::capacity::full_limits;
use crate::secret::canary_timers::{CanaryTimers, decide};
use crate::service::FailureAction;
use crate::state::command::growth::{CapacityError, Growth};
use crate::state::command::{SecretAction, ServiceAction};

#[test]
fn automatic_rollback_requires_the_authors_permissions() {
    for (is_revoked, expected) in [(false, "shop-db"), (true, "shop-key")] {
        let mut world = shop();
        let id = id_of("shop-web");
        world.apply_as("ci", update(spec_with_secrets("shop-web", &["shop-key"]))).unwrap();
        let since = world.state.index();
        world.apply_as_root(is_revoked.then(|| revoke_role("ci deployer shop-*")));
        let transition = UpdateTransition::RollBack(TaskId::from_entropy(entropy(9)));
        world.apply_as_root([Action::Service(ServiceAction::ChangeTasks(vec![
            TaskChange::UpdateTransition(id.into(), since, transition),
        ]))]);
        let service = world.state.services().get(id).unwrap();
        assert_eq!(service.spec.task.grants[0].name.as_str(), expected);
        let message = &service.update.as_ref().unwrap().message;
        assert_eq!(message.contains("ci changed it"), is_revoked, "{message}");
    }
}

#[test]
fn team_lead_cannot_grant_roles_to_oidc_groups() {
    let refusal = shop().error_for("lead", grant_role("corp:everyone reader shop-db", FOREVER));
    assert!(refusal.contains("that lets all its members log in"), "{refusal}");
}

#[test]
fn quota_uses_broadest_prefix_and_counts_pending_changes() {
    let mut world = shop();
    world.apply_as_root([invite("sub", "sub"), log_in("sub", "sub", Some("sub"))]);
    world.apply_as("lead", grant_role("sub developer shop-a-*", FOREVER)).unwrap();
    let action = create(ServiceSpec { replicas: 5, ..spec_with_secrets("shop-a-web", &[]) });
    let prefixes =
        |session| world.state.charged_prefixes(&world.permissions(session), &action, world.now);
    assert_eq!(prefixes("boss"), []);
    let [prefix] = &prefixes("sub")[..] else { panic!("expected exactly one charged prefix") };
    let growth = world.state.growth(&action);
    let check_share = |other: &str, tasks| {
        let in_flight = [(prefix.clone(), growth), (Names::parse(other).unwrap(), growth)];
        let share = Growth { memory_bytes: u64::MAX, tasks };
        world.state.check_prefix_share(prefix, growth, &in_flight, share)
    };
    assert_eq!([check_share("bank-*", 7), check_share("shop-b-*", 12)], [Ok(()), Ok(())]);
    assert_eq!(
        check_share("shop-b-*", 11),
        Err(CapacityError::TaskShare { requested: 12, share: 11 })
    );
}

#[test]
fn team_totals_always_equal_a_recount() {
    let mut world = World::with_bindings(&[]);
    let names = ["Shop-A_db.x", "shop-b", "shopping", "shop-a/x", "prod/Shop/a-b", "p/a/b/c/d/e"];
    let mut actions = Vec::from(names.map(secret));
    let config = NewObject { id: id_of("config"), ..new_secret(0, "shop-config") };
    actions.extend([
        Action::Secret(SecretAction::Create(Class::Config, vec![config])),
        rotate(vec![NewVersion { id: id_of("shop-b"), ..new_version(0, 2) }]),
        Action::Secret(SecretAction::Rename(
            id_of("shop-b"),
            SecretName::parse("prod/shop/b").unwrap(),
        )),
        Action::Secret(SecretAction::Remove(Class::Secret, id_of("Shop-A_db.x"))),
        Action::Secret(SecretAction::Purge(id_of("prod/Shop/a-b"))),
    ]);

    for action in actions {
        world.apply_as_root([action]);
        for team in ["shop-*", "shop-a_db.*", "shop-a/*", "prod/*", "prod/Shop/*", "p/a/b/c/*"] {
            let team = Names::parse(team).unwrap();
            let recount = world.state.counted_bytes(&team);
            assert_eq!(world.state.totaled_bytes(&team), Some(recount), "{team}");
        }
    }

    // The quota also holds for the patterns that have no total.
    for team in ["shop-*", "shopping", "p/a/b/c/d/*"] {
        let team = Names::parse(team).unwrap();
        let used = world.state.counted_bytes(&team);
        let share = Growth { memory_bytes: 1, tasks: 0 };
        let result = world.state.check_prefix_share(&team, share, &[], share);
        assert_eq!(result, Err(CapacityError::MemoryShare { used, share: 1 }), "{team}");
    }
}

#[test]
fn canary_fails_when_its_author_loses_write_access() {
    let mut world = shop();
    let id = id_of("shop-db");
    let version = NewVersion { id, activate: false, canary: 1, ..new_version(0, 2) };
    world
        .apply_as("dev", Action::Secret(SecretAction::Rotate(Class::Secret, vec![version])))
        .unwrap();
    let decisions = |world: &World| decide(&world.state, world.now, &mut CanaryTimers::default());
    assert_eq!(decisions(&world), [], "the canary waits for shop-web's tasks");
    world.apply_as_root([change("dev", |change| change.is_suspended = Some(true))]);
    let decision = decisions(&world).remove(0);
    assert!(decision.failure.as_ref().unwrap().reason.starts_with("dev started the canary"));
    world.apply_as_root([Action::Secret(SecretAction::EndCanary(Box::new(decision)))]);
    assert_eq!(world.state.secrets().get(id).unwrap().current(), 1);
    assert_eq!(world.state.canary_authors().count(), 0);
}

#[test]
fn task_count_is_weighted_by_spec_size() {
    let tasks = |replicas, grants| {
        let spec =
            ServiceSpec { replicas, ..spec_with_secrets("shop-big", &vec!["shop-db"; grants]) };
        shop().state.growth(&create(spec)).tasks
    };
    assert_eq!([tasks(0, 1), tasks(100, 10)], [1, 100]);
    assert!(tasks(100, 1_000) > 1_000, "{}", tasks(100, 1_000));
}

#[test]
fn command_cost_grows_with_affected_objects_and_tasks() {
    let state = shop().state;
    let rotate = |name| {
        Action::Secret(SecretAction::Rotate(
            Class::Secret,
            vec![NewVersion { id: id_of(name), ..new_version(0, 2) }],
        ))
    };
    let large_batch =
        Action::Secret(SecretAction::Create(Class::Secret, vec![new_secret(0, "shop-new"); 1_000]));
    let actions = [
        secret("shop-new"),
        rotate("shop-db"),
        large_batch,
        create(spec_with_secrets("shop-new", &[])),
    ];
    assert_eq!(actions.map(|action| state.cost(&action)), [1, 5, COST_MAX, COST_MAX]);
}

#[test]
fn rollback_capacity_stays_reserved_until_update_finishes() {
    let mut world = shop();
    let id = id_of("shop-web");
    world.apply_as_root([update(ServiceSpec {
        replicas: 10_000,
        ..spec_with_secrets("shop-web", &["shop-db"])
    })]);
    let mut small = spec_with_secrets("shop-web", &["shop-key"]);
    small.update.on_failure = FailureAction::Rollback;
    world.apply_as("ci", update(small)).unwrap();
    let since = world.state.index();
    let has_capacity = |world: &World| {
        let growth = Growth { memory_bytes: 0, tasks: 1 };
        let team = Names::parse("shop-*").unwrap();
        world.state.check_prefix_share(&team, growth, &[], Growth { tasks: 100, ..growth }).is_ok()
    };
    assert!(!has_capacity(&world));
    world.apply_as_root([Action::Service(ServiceAction::ChangeTasks(vec![
        TaskChange::UpdateTransition(id.into(), since, UpdateTransition::Finish),
    ]))]);
    assert!(has_capacity(&world));
}

#[test]
fn shared_mount_does_not_merge_team_quotas() {
    let world = World::with_bindings(&[
        "tool developer s/*",
        "dev developer s/a/*",
        "app reader s/a/db",
        "lead admin s/b/*",
        "sub developer s/b/c/*",
    ]);
    for (name, team) in [("s/a/db", "s/a/*"), ("s/b/c/*", "s/b/*"), ("s/c", "s/*")] {
        assert_eq!(world.state.policy().team_of(name).unwrap().as_str(), team);
    }
}

#[test]
fn long_paths_count_toward_memory() {
    let bytes = |name: &str| {
        crate::secret::object_bytes(&SecretName::parse(name).unwrap(), &Labels::default())
    };
    assert_eq!(bytes(&("a/".repeat(501) + "b")), bytes("a/b") + 1_000);
}

#[test]
fn rollback_cannot_unpin_a_revoked_authors_grant() {
    let mut world = shop();
    let id = id_of("shop-web");
    let pinned = with(spec_with_secrets("shop-web", &["shop-db"]), |task| {
        task.grants[0].version = VersionRef::Number(1);
    });
    world.apply_as("ci", update(pinned.clone())).unwrap();
    let transition = UpdateTransition::RollBack(TaskId::from_entropy(entropy(9)));
    let roll_back = TaskChange::UpdateTransition(id.into(), world.state.index(), transition);
    world.apply_as_root([
        revoke_role("ci deployer shop-*"),
        Action::Service(ServiceAction::ChangeTasks(vec![roll_back])),
    ]);
    assert_eq!(world.state.services().get(id).unwrap().spec, pinned);
}

#[test]
fn only_a_cluster_admin_can_split_a_team() {
    for (team, part, name) in [("a-*", "a-b-*", "a-b-db"), ("s/a/*", "s/a/b/*", "s/a/b/db")] {
        let whole = format!("lead admin {team}");
        let grant_part = grant_role(&format!("lead admin {part}"), FOREVER);
        let mut world = World::with_bindings(&[&whole, "boss admin *"]);
        let team_of = |world: &World| world.state.policy().team_of(name).unwrap().to_string();
        world.apply_as("lead", grant_part.clone()).unwrap();
        for revoker in ["lead", "boss"] {
            world.apply_as_root([grant_role(&whole, FOREVER)]);
            world.apply_as(revoker, revoke_role(&whole)).unwrap();
            assert_eq!(team_of(&world), team, "revoked by {revoker}");
        }
        world.apply_as("boss", grant_part).unwrap();
        assert_eq!(team_of(&world), part);
    }
}

#[test]
fn leftovers_survive_their_author_and_later_changes() {
    let mut world = shop();
    let spec = spec_with_secrets("shop-new", &["shop-db"]);
    for action in [
        create(spec.clone()),
        invite("puppet", "code"),
        join("friends", "puppet"),
        grant_role("friends reader shop-*", FOREVER),
        grant_role("app reader shop-key", FOREVER),
        token(Role::Worker),
    ] {
        world.apply_as("boss", action).unwrap();
    }
    world.apply_as("ops", update(ServiceSpec { replicas: 2, ..spec })).unwrap();
    world.apply_as_root([
        log_in("puppet", "puppet", Some("code")),
        grant_role("app reader shop-key", FOREVER),
        Action::Access(PolicyChange::Remove(name_of("boss"))),
    ]);
    let mut leftovers = world.state.leftovers(&name_of("boss"), world.now);
    leftovers.sort_by_key(|leftover| leftover.key.clone());
    let expected = [
        "binding:friends",
        "join-token",
        "login:puppet",
        "member:friends:puppet",
        "service:shop-new",
    ];
    assert_eq!(leftovers.len(), expected.len(), "{leftovers:?}");
    for (leftover, start) in leftovers.iter().zip(expected) {
        assert!(leftover.key.starts_with(start), "{leftover:?}");
    }
}

#[test]
fn nearly_full_limit_names_the_command_that_frees_it() {
    let mut world = shop();
    assert_eq!(full_limits(&world.state), []);
    world.apply_as_root(
        ["a", "b", "c", "d"]
            .map(|name| create(ServiceSpec { replicas: 10_000, ..spec_with_secrets(name, &[]) })),
    );
    assert!(world.state.suggests("coffer service rm"));
}

#[test]
fn root_frees_identities_and_bindings() {
    let mut world = World::with_bindings(&[]);
    let policy = Arc::make_mut(&mut world.state.policy);
    for name in (0..8_000).map(|n| format!("app-{n}")) {
        policy.put_identity(crate::access::Identity::new(id_of(&name), name_of(&name)));
        policy.put_binding(binding(&format!("{name} reader db"), FOREVER));
    }
    assert!(world.state.suggests("coffer access revoke"));
    world.apply_as_root((0..5).map(|n| revoke_role(&format!("app-{n} reader db"))));
    assert!(!world.state.suggests("coffer access revoke"));
    assert!(world.state.suggests("coffer access rm"));
    world.apply_as_root([Action::Access(PolicyChange::Remove(name_of("app-0")))]);
    assert_eq!(full_limits(&world.state), []);
}

#[test]
fn leftovers_include_what_a_puppet_did() {
    let mut world = shop();
    world.apply_as_root([change("ci", |change| change.is_suspended = Some(true))]);
    world.apply_as("boss", grant_role("app admin *", FOREVER)).unwrap();
    for action in [
        grant_role("app admin *", FOREVER),
        grant_role("dev reader bank-*", FOREVER),
        change("ci", |change| change.is_suspended = Some(false)),
        create(spec_with_secrets("web", &["bank-db"])),
        Action::Access(PolicyChange::Remove(name_of("app"))),
    ] {
        world.apply_as("app", action).unwrap();
    }
    let mut leftovers = world.state.leftovers(&name_of("boss"), world.now);
    leftovers.sort_by_key(|leftover| leftover.key.clone());
    let items: Vec<_> = leftovers.iter().map(|leftover| &leftover.key).collect();
    assert_eq!(items, ["binding:dev:reader:bank-*", "reinstatement:ci", "service:web"]);
}

#[test]
fn lead_cannot_use_up_the_bindings_of_other_teams() {
    let mut world = World::with_bindings(&["lead admin shop-*", "bank admin bank-*"]);
    for name in (0..25).map(|number| format!("user-{number}")) {
        world.apply_as_root([invite(&name, &name)]);
        let mut grants =
            (0..).map(|number| grant_role(&format!("{name} reader shop-{number}"), FOREVER));
        let refusal = grants.find_map(|grant| world.apply_as("lead", grant).err()).unwrap();
        assert!(refusal.to_string().contains("bindings per team"), "{refusal}");
        world.apply_as("bank", grant_role(&format!("{name} reader bank-*"), FOREVER)).unwrap();
    }
    assert!(world.state.policy().bindings().count() < 1_030);
}
