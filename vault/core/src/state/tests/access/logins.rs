//! Tests for the lifecycle of invitations, sessions and local user logins.

use super::*;
use crate::access::Login;
use crate::cluster::ApiRoot;
use crate::limits::{IDENTITY_SESSIONS_MAX, INVITATION_NS, SESSION_NS};
use crate::state::command::ClusterAction;

pub(super) fn is_logged_in(world: &World, session: &str) -> bool {
    world.permissions(session).require_login().is_ok()
}

#[test]
fn invitation_registers_one_key_within_15_minutes() {
    let mut world = World::with_bindings(&[]);
    world.apply_as_root([invite("alice", "code")]);
    let mut expired = World { now: world.now.plus(INVITATION_NS), ..world.clone() };
    assert!(expired.apply_as("a", log_in("a", "key", Some("code"))).is_err());
    assert!(world.apply_as("a", log_in("a", "key", Some("guess"))).is_err());
    assert_eq!(world.apply_as("a", log_in("a", "key", Some("code"))), Ok(()));
    assert!(world.apply_as("b", log_in("b", "thief", Some("code"))).is_err());
    // The response was lost, so the user runs the command again.
    assert_eq!(world.apply_as("c", log_in("c", "key", Some("code"))), Ok(()));
    assert_eq!(["a", "b", "c"].map(|session| is_logged_in(&world, session)), [true, false, true]);
}

#[test]
fn ssh_keys_and_sessions_cannot_change_owner() {
    let mut world = World::with_bindings(&["alice admin *"]);
    world.apply_as_root([invite("eve", "code")]);
    assert!(world.apply_as("e", log_in("e", "alice", Some("code"))).is_err());
    assert!(world.apply_as("alice", log_in("alice", "eve", Some("code"))).is_err());
    assert_eq!(world.permissions("alice").identity().unwrap().name, name_of("alice"));
}

#[test]
fn session_ends_on_logout_revocation_or_expiry() {
    let root = ApiRoot { certificate: "pem".into(), key: sealed(), is_exposed: false };
    let key = Login::SshKey(Fingerprint(bytes_of("bob")));
    let suspend = change("bob", |bob| bob.is_suspended = Some(true));
    for actions in [
        vec![Action::Access(PolicyChange::Logout(key_of("bob")))],
        vec![suspend, change("bob", |bob| bob.is_suspended = Some(false))],
        vec![change("bob", |bob| bob.remove_login = Some(key))],
        vec![change("bob", |bob| bob.until = Some(Timestamp::from_nanos(SECOND)))],
        vec![Action::Access(PolicyChange::Remove(name_of("bob"))), invite("bob", "again")],
        vec![Action::Cluster(ClusterAction::SetApiRoot(root, true))],
        (0..IDENTITY_SESSIONS_MAX).map(|n| log_in(&n.to_string(), "bob", None)).collect(),
    ] {
        let mut world = World::with_bindings(&["bob developer *"]);
        world.apply_as_root(actions.clone());
        assert!(
            !is_logged_in(&world, "bob") && world.apply_as("bob", secret("a")).is_err(),
            "{actions:?}"
        );
    }
    let mut world = World::with_bindings(&["bob developer *"]);
    world.now = world.now.plus(SESSION_NS);
    assert_eq!(
        world.error_for("bob", secret("a")),
        "your login expired at 1970-01-01T12:00:01Z: coffer login"
    );
}

#[test]
fn suspension_blocks_login_and_socket_group_permissions() {
    let mut world = World::with_bindings(&["bob"]);
    let node = NodeId::from_entropy(entropy(2));
    let user = |node| {
        Some(Actor {
            uid: 1000,
            node: Some(node),
            caller: Some(Caller::Operator),
            ..Actor::CLUSTER
        })
    };
    world.apply_as_root(socket_group_roles());
    world.apply_as_root([change("bob", |bob| bob.add_login = Some(Login::User(node, 1000)))]);
    assert_eq!(world.apply(user(node), secret("a")), Ok(()));
    world.apply_as_root([change("bob", |bob| bob.is_suspended = Some(true))]);
    assert!(world.error_for("new", log_in("new", "bob", None)).starts_with("bob is suspended"));
    assert!(world.apply(user(node), secret("b")).is_err());
    assert_eq!(
        world.apply(user(NodeId::from_entropy(entropy(3))), secret("b")),
        Ok(()),
        "another host's user"
    );
}

#[test]
fn login_replayed_after_logout_is_rejected() {
    let mut world = World::with_bindings(&["bob developer *"]);
    world.apply_as_root([
        Action::Access(PolicyChange::Logout(key_of("bob"))),
        log_in("other", "bob", None),
    ]);
    assert!(world.apply_as("bob", log_in("bob", "bob", None)).is_err());
}
