//! Tests for access requests: who may close them, and what an approval grants.

use super::*;
use crate::access::{Decision, Login, RequestChange, RequestedGrant, Verdict};
use crate::audit::attribution::Note;
use crate::limits::IDENTITY_REQUESTS_MAX;

fn request_with_reason(id: &str, text: &str, duration_secs: u64, reason: &str) -> Action {
    let Binding { identity, role, names, .. } = binding(text, FOREVER);
    let requested =
        RequestedGrant { identity, role, names, duration_secs, reason: Note::new(reason) };
    Action::Access(PolicyChange::Request(RequestChange::Open(id_of(id), requested)))
}

pub(super) fn open_request(id: &str, text: &str, duration_secs: u64) -> Action {
    request_with_reason(id, text, duration_secs, "incident 7")
}

pub(super) fn close_request(id: &str, verdict: Verdict, decider: Option<&str>) -> Action {
    let decision = Decision { verdict, decided_by: decider.map(name_of) };
    Action::Access(PolicyChange::Request(RequestChange::Close(id_of(id), decision)))
}

fn approve_request(approver: &str) -> Action {
    close_request("r", Verdict::Approved, Some(approver))
}

/// Returns a cluster in which `ci` has requested read access to the shop's secrets for ten minutes.
fn world_with_open_request() -> World {
    let mut world = shop();
    world.apply_as("ci", open_request("r", "ci reader shop-*", 600)).unwrap();
    world
}

#[track_caller]
fn assert_refusal(refusal: &str, expected: &str) {
    assert!(
        refusal.contains(expected) && refusal.is_empty() == expected.is_empty(),
        "{refusal:?}, expected {expected:?}"
    );
}

#[test]
fn approval_grants_the_requested_role_once_starting_now() {
    let mut world = world_with_open_request();
    let can_read = |world: &World| world.permissions("ci").may(Verb::Read, Of::Secret, "shop-db");
    world.now = world.later(3_000);
    assert!(!can_read(&world));
    let attribution =
        world.state.attribute(&world.permissions("lead"), &approve_request("lead")).unwrap();
    let detail = format!("request {} approved: ci reader 'shop-*' --for 10m", id_of("r"));
    assert_eq!((attribution.detail, attribution.note.as_str()), (detail, "incident 7"));
    world.apply_as("lead", approve_request("lead")).unwrap();
    world.now = world.later(599);
    assert!(can_read(&world));
    assert_refusal(&world.error_for("boss", approve_request("boss")), "was already approved");
    world.now = world.later(1);
    assert!(!can_read(&world));
}

#[test]
fn only_authorized_callers_can_close_a_request() {
    use Verdict::{Approved, Denied, Withdrawn};
    let mut world = world_with_open_request();
    world.apply_as_root([
        grant_role("app admin shop-*", world.later(60)),
        grant_role("ops admin bank-*", FOREVER),
    ]);
    for (session, verdict, decider, expected) in [
        ("boss", Approved, "boss", ""),
        ("ci", Approved, "ci", "cannot approve your own"),
        ("ci", Approved, "lead", "on behalf of another identity"),
        ("app", Approved, "app", "cannot grant anything that lasts longer"),
        ("audit", Approved, "audit", "may not write"),
        ("ops", Approved, "ops", "not found, or not visible to you"),
        ("stranger", Approved, "lead", "not logged in"),
        ("app", Denied, "app", ""),
        ("audit", Denied, "audit", "may not write"),
        ("ci", Withdrawn, "ci", ""),
        ("lead", Withdrawn, "lead", "only ci can withdraw"),
    ] {
        assert_refusal(
            &world.error_for(session, close_request("r", verdict, Some(decider))),
            expected,
        );
    }
    let count_visible = |session| {
        world.state.policy().requests_for(&world.permissions(session), None, world.now).count()
    };
    assert_eq!(["ci", "lead", "audit", "dev", "ops"].map(count_visible), [1, 1, 1, 0, 0]);
}

#[test]
fn self_approval_is_rejected_through_any_route() {
    let node = NodeId::from_entropy([9; 17]);
    let local = |caller| {
        Some(Actor { caller: Some(caller), uid: 1000, node: Some(node), ..Actor::CLUSTER })
    };
    let mut world = world_with_open_request();
    world.apply_as_root([grant_role("local:coffer admin *", FOREVER)]);
    for caller in [Caller::Root, Caller::Operator] {
        let refusal =
            world.apply(local(caller), close_request("r", Verdict::Approved, None)).unwrap_err();
        assert_refusal(
            &refusal.to_string(),
            "cannot approve requests, because ci could be acting through them",
        );
    }
    world.apply_as_root([change("ci", |change| change.add_login = Some(Login::User(node, 1000)))]);
    let refusal = world.apply(local(Caller::Operator), approve_request("ci")).unwrap_err();
    assert_refusal(&refusal.to_string(), "cannot approve your own");
    assert_refusal(
        &world.error_for("lead", approve_request("lead")),
        "could log in as the approver",
    );

    let mut world = world_with_open_request();
    world.apply_as_root([join("admins", "ci"), grant_role("admins admin *", FOREVER)]);
    assert_refusal(&world.error_for("ci", approve_request("ci")), "cannot approve your own");
    world.apply_as("ci", invite("lead", "code")).unwrap();
    world.apply_as("puppet", log_in("puppet", "puppet", Some("code"))).unwrap();
    assert_refusal(
        &world.error_for("puppet", approve_request("lead")),
        "could log in as the approver",
    );
    assert_refusal(
        &world.error_for("ci", open_request("s", "ci reader bank-*", 60)),
        "you do not need approval",
    );
}

#[test]
fn request_expires_after_an_hour_or_with_its_identity() {
    let assert_approval = |change: fn(&mut World), expected| {
        let mut world = world_with_open_request();
        change(&mut world);
        assert_refusal(&world.error_for("lead", approve_request("lead")), expected);
    };
    assert_approval(|world| world.now = world.later(3_599), "");
    assert_approval(|world| world.now = world.later(3_600), "expire after an hour");
    assert_approval(
        |world| world.apply_as_root([change("ci", |change| change.is_suspended = Some(true))]),
        "is suspended",
    );
    assert_approval(
        |world| world.apply_as_root([close_request("r", Verdict::Denied, None)]),
        "was already denied",
    );
    assert_approval(
        |world| {
            let namesake = change("ci", |change| {
                (change.id, change.invite) = (id_of("new"), Some(CodeDigest([1; 32])));
            });
            world.apply_as_root([Action::Access(PolicyChange::Remove(name_of("ci"))), namesake]);
        },
        "not found",
    );
}

#[test]
fn request_from_a_jump_expires_on_time() {
    let mut world = shop();
    let correct_time = world.now;
    world.now = world.later(400 * 86_400);
    world.apply_as_root([log_in("during", "ci", None)]);
    world.apply_as("during", open_request("r", "ci reader shop-*", 600)).unwrap();
    world.set_back(correct_time);
    for (age_secs, expected) in [(3_599, ""), (3_600, "expire after an hour")] {
        world.now = correct_time.plus(age_secs * SECOND);
        assert_refusal(&world.error_for("lead", approve_request("lead")), expected);
    }
}

#[test]
fn invalid_modified_or_excessive_access_requests_are_rejected() {
    let mut world = world_with_open_request();
    for (action, expected) in [
        (open_request("r", "ci admin *", 600), "cannot be changed"),
        (open_request("s", "dev admin *", 600), "only for itself"),
        (open_request("s", "ci deployer shop-*", 600), "already has the deployer role"),
        (open_request("s", "ci admin *", 0), "1 s to 30 days"),
        (open_request("s", "ci admin *", 30 * 86_400 + 1), "1 s to 30 days"),
        (request_with_reason("s", "ci admin *", 1, " "), "needs a reason"),
        (request_with_reason("s", "ci admin *", 1, &"a".repeat(201)), "needs a reason"),
    ] {
        assert_refusal(&world.error_for("ci", action), expected);
    }
    for id in (1..IDENTITY_REQUESTS_MAX).map(|number| format!("r{number}")) {
        world.apply_as("ci", open_request(&id, "ci admin *", 1)).unwrap();
        world.apply_as("ci", close_request(&id, Verdict::Withdrawn, Some("ci"))).unwrap();
    }
    assert_refusal(&world.error_for("ci", open_request("s", "ci admin *", 1)), "requests an hour");
    assert_refusal(&world.error_for("dev", open_request("s", "dev admin *", 1)), "");
    world.now = world.later(3_600);
    world.apply_as("ci", open_request("s", "ci admin *", 1)).unwrap();
    assert_eq!(world.state.policy().requests().count(), 1);
}

#[test]
fn approval_does_not_shorten_an_existing_binding() {
    let mut world = world_with_open_request();
    world.apply_as_root([grant_role("ci reader shop-*", FOREVER)]);
    world.apply_as("lead", approve_request("lead")).unwrap();
    assert!(world.state.policy().bindings().all(|binding| binding.until == FOREVER));
}
