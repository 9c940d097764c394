//! Tests for bearer tokens: child sessions, renewals and their limits.

use super::*;
use crate::access::{LeaseTerms, SessionChange};
use crate::cluster::api_port::ApiChange;
use crate::cluster::balancer::Balancers;
use crate::cluster::settings::SettingsChange;

const TERMS: LeaseTerms = LeaseTerms { ttl_ns: 0, max_ttl_ns: 0, is_renewable: true };

/// Returns a cluster with a person's session `bob`, a JWT session `job` and an access token `t`.
fn world_with_sessions() -> World {
    let mut world = world_with_bindings(&["bob developer *"]);
    world.apply_as_root([job("job"), token("ci", "t", 20 * HOUR)]);
    world
}

fn child(name: &str, parent: &str, terms: LeaseTerms) -> Action {
    let key = key_of(name);
    let parent = key_of(parent);
    Action::Access(PolicyChange::Session(SessionChange::CreateChild { key, parent, terms }))
}

fn renew(name: &str, ttl_ns: u64) -> Action {
    Action::Access(PolicyChange::Session(SessionChange::Renew { key: key_of(name), ttl_ns }))
}

fn log_out(name: &str) -> Action {
    Action::Access(PolicyChange::Logout(key_of(name)))
}

fn secs_left(world: &World, name: &str) -> u64 {
    world.permissions(name).session().unwrap().secs_left(world.now)
}

#[test]
fn descendants_are_revoked_with_their_ancestor() {
    for (parent, actions) in [
        ("bob", vec![log_out("bob")]),
        ("job", vec![log_out("job")]),
        ("job", vec![unset(github(), true)]),
        ("t", vec![log_out("a")]),
        ("t", vec![change("ci", |ci| ci.remove_token = Some(AccessDigest(bytes_of("t"))))]),
        (
            "t",
            [true, false]
                .map(|is_suspended| change("ci", |ci| ci.is_suspended = Some(is_suspended)))
                .into(),
        ),
    ] {
        let mut world = world_with_sessions();
        world.apply_as_root([child("a", parent, TERMS), child("b", "a", TERMS)]);
        assert_eq!(world.apply_as("b", secret("a")), Ok(()));
        world.apply_as_root(actions.clone());
        for action in [secret("b"), renew("b", 0), child("c", "b", TERMS)] {
            assert!(world.apply_as("b", action).is_err(), "{actions:?}");
        }
    }
}

#[test]
fn zero_and_overflowing_lifetimes_still_expire() {
    for (parent, ttl_ns, max_ttl_ns, expected_ns) in [
        ("t", 0, 0, HOUR),
        ("t", 1, 0, 1),
        ("t", 0, SECOND, SECOND),
        ("t", u64::MAX, u64::MAX, SESSION_NS),
        ("job", u64::MAX, 0, HOUR),
    ] {
        let mut world = world_with_sessions();
        world.apply_as_root([child("a", parent, LeaseTerms { ttl_ns, max_ttl_ns, ..TERMS })]);
        world.now = world.now.plus(expected_ns - 1);
        assert!(is_logged_in(&world, "a") && secs_left(&world, "a") == 1, "{parent} {ttl_ns}");
        world.now = world.now.plus(1);
        assert!(
            world.apply_as("a", renew("a", HOUR)).is_err() && !is_logged_in(&world, "a"),
            "{ttl_ns}"
        );
    }
}

#[test]
fn renewal_stops_at_the_limit_of_each_session() {
    let mut world = world_with_sessions();
    let session = key_of("role");
    let token = AccessDigest(bytes_of("t"));
    let from = [10; 4].into();
    world.apply_as_root([
        Action::Access(PolicyChange::TokenLogin { session, token, from, is_extensible: true }),
        token_login("cli", "t", "10.0.0.1"),
        child("capped", "t", LeaseTerms { max_ttl_ns: HOUR, ..TERMS }),
        child("fixed", "t", LeaseTerms { is_renewable: false, ..TERMS }),
    ]);
    world.now = world.now.plus(HOUR - 1);
    for (name, expected) in [("job", 1), ("cli", 1), ("capped", 1), ("role", 12 * 3_600)] {
        world.apply_as_root([renew(name, u64::MAX)]);
        assert_eq!(secs_left(&world, name), expected, "{name}");
    }
    for name in ["fixed", "bob", "t"] {
        assert_eq!(world.error_for(name, renew(name, 0)), "lease is not renewable");
    }
    world.now = world.now.plus(11 * HOUR);
    world.apply_as_root([renew("role", u64::MAX)]);
    world.now = Timestamp::from_nanos(20 * HOUR);
    assert!(!is_logged_in(&world, "role") && !is_logged_in(&world, "t"));
}

#[test]
fn setting_back_shortens_program_sessions_and_their_leases() {
    let mut world = world_with_bindings(&[]);
    let correct_time = world.now;
    world.now = world.later(400 * 86_400);
    world.apply_as_root([
        job("job"),
        token("ci", "t", world.now.plus(20 * HOUR).nanos()),
        child("capped", "t", LeaseTerms { max_ttl_ns: 2 * HOUR, ..TERMS }),
    ]);
    world.set_back(correct_time);
    assert_eq!(["job", "capped"].map(|name| secs_left(&world, name)), [3_600; 2]);
    let lease = world.permissions("capped").session().unwrap().lease.unwrap();
    assert_eq!([lease.issued_at, lease.renewed_at], [correct_time; 2]);
    world.apply_as_root([renew("capped", u64::MAX)]);
    assert_eq!(secs_left(&world, "capped"), 7_200);
}

#[test]
fn children_inherit_networks_and_provider_groups() {
    let mut world = world_with_sessions();
    let person = jwt_login("pat", "jwt corp sub=s", |entry| {
        entry.groups = vec![name_of("corp:ops")];
        entry.newcomer = Some((name_of("pat"), id_of("pat")));
    });
    world.apply_as_root([grant_role("corp:ops developer *", FOREVER), person]);
    world.apply_as_root([child("a", "pat", TERMS), renew("a", 0), child("b", "t", TERMS)]);
    assert_eq!(world.apply_as("a", secret("a")), Ok(()));
    for name in ["t", "b"] {
        let allows =
            |byte: u8| world.permissions(name).require_login_from([byte; 4].into()).is_ok();
        assert!(allows(10) && !allows(11), "{name}");
    }
}

#[test]
fn nesting_is_bounded_and_orphans_are_not_counted() {
    let mut world = world_with_sessions();
    world.apply_as_root(
        ["job", "1", "2", "3", "4"].windows(2).map(|pair| child(pair[1], pair[0], TERMS)),
    );
    assert!(world.error_for("4", child("5", "4", TERMS)).contains("at most 4 deep"));
    world.apply_as_root([log_out("2")]);
    let policy = world.state.policy();
    assert_eq!(policy.sessions_of(policy.identity("ci").unwrap(), world.now), 2);
}

#[test]
fn extra_audiences_are_bounded_and_only_for_programs() {
    let mut world = world_with_bindings(&["alice admin *"]);
    for (issuer, audience, count, is_accepted) in [
        (github(), "vault", 64, true),
        (github(), "vault", 65, false),
        (github(), "", 1, false),
        (corp(), "vault", 1, false),
    ] {
        let issuer = Issuer { audiences: vec![audience.to_owned(); count], ..issuer };
        assert_eq!(
            world.apply_as("alice", set(issuer)).is_ok(),
            is_accepted,
            "{count} of {audience}"
        );
    }
}

#[test]
fn revoked_key_cannot_log_in_again_to_revive_its_children() {
    let mut world = world_with_sessions();
    world.apply_as_root([child("a", "job", TERMS), log_out("job")]);
    for login in [job("job"), log_in("job", "bob", None)] {
        assert!(world.apply(None, login).unwrap_err().to_string().contains("already used"));
        assert!(!is_logged_in(&world, "a"));
    }
}

#[test]
fn only_the_first_logout_succeeds() {
    let mut world = world_with_sessions();
    for name in ["bob", "job"] {
        assert_eq!(world.apply_as(name, log_out(name)), Ok(()));
        assert!(world.apply_as(name, log_out(name)).is_err(), "{name}");
    }
}

#[test]
fn renewal_records_its_time_and_keeps_the_root_ancestor() {
    let mut world = world_with_sessions();
    world.apply_as_root([child("a", "t", TERMS), child("b", "a", TERMS)]);
    world.now = world.later(1);
    world.apply_as_root([renew("b", 0)]);
    assert_eq!(world.permissions("b").session().unwrap().lease.unwrap().renewed_at, world.now);
    for (name, root) in [("b", "t"), ("t", "t"), ("job", "job")] {
        assert_eq!(world.state.policy().root_ancestor(key_of(name)), key_of(root));
    }
}

#[test]
fn renewable_login_is_bound_by_its_issuer_and_cannot_hide_behind_another() {
    let mut world = world_with_sessions();
    let fixed = "jwt github repository_id=2 environment=a";
    let renewable = format!("{fixed} renewable");
    world.apply_as_root([trust("ci", &renewable), jwt_login("app", &renewable, |_| {})]);
    world.apply_as_root([renew("app", 12 * HOUR)]);
    assert!(secs_left(&world, "app") <= 3_600);
    world.apply_as_root([grant_role("bob admin *", FOREVER)]);
    assert!(world.error_for("bob", trust("ci", fixed)).contains("--rm-login"));
    let required_claims = vec![("owner".to_owned(), "shop".to_owned())];
    world.apply_as_root([set(Issuer { required_claims, ..github() })]);
    assert_eq!(["app", "job"].map(|name| is_logged_in(&world, name)), [false, true]);
}

#[test]
fn only_a_lasting_admin_without_networks_lists_load_balancers() {
    let mut world = world_with_bindings(&["temp", "ann admin *"]);
    let hour = world.later(3_600);
    world.apply_as_root([token("ci", "t", 20 * HOUR), grant_role("temp admin *", hour)]);
    world.apply_as_root([grant_role("ci admin *", FOREVER)]);
    let balancers = Balancers::parse(&["192.0.2.1=x-forwarded-for".to_owned()]).ok();
    let api = ApiChange { balancers, ..ApiChange::default() };
    let change = SettingsChange { api, ..SettingsChange::default() };
    let list = || Action::Cluster(ClusterAction::Configure(change.clone()));
    assert!(world.error_for("temp", list()).contains("only until"));
    assert!(world.error_for("t", list()).contains("cannot list load balancers"));
    assert_eq!(world.error_for("ann", list()), "");
}
