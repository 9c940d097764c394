//! Invitations, sessions and users of a manager: how each begins and ends.

use super::*;
use crate::access::Login;
use crate::cluster::ApiRoot;
use crate::limits::{IDENTITY_SESSIONS_MAX, INVITATION_NS, SESSION_NS};
use crate::state::command::ClusterAction;

pub(super) fn is_in(world: &World, session: &str) -> bool {
    world.rights(session).require_login().is_ok()
}

#[test]
fn an_invitation_registers_one_key_within_a_quarter_of_an_hour() {
    let mut world = World::of(&[]);
    world.root([invite("alice", "code")]);
    let mut late = World { now: world.now.plus(INVITATION_NS), ..world.clone() };
    assert!(late.by("a", log_in("a", "key", Some("code"))).is_err());
    assert!(world.by("a", log_in("a", "key", Some("guess"))).is_err());
    assert_eq!(world.by("a", log_in("a", "key", Some("code"))), Ok(()));
    assert!(world.by("b", log_in("b", "thief", Some("code"))).is_err());
    // The answer was lost, and the line is typed again.
    assert_eq!(world.by("c", log_in("c", "key", Some("code"))), Ok(()));
    assert_eq!(["a", "b", "c"].map(|session| is_in(&world, session)), [true, false, true]);
}

#[test]
fn neither_an_ssh_key_nor_a_session_changes_hands() {
    let mut world = World::of(&["alice admin *"]);
    world.root([invite("eve", "code")]);
    assert!(world.by("e", log_in("e", "alice", Some("code"))).is_err());
    assert!(world.by("alice", log_in("alice", "eve", Some("code"))).is_err());
    assert_eq!(world.rights("alice").identity().unwrap().name, subject("alice"));
}

#[test]
fn a_session_ends_in_each_way_that_it_should() {
    let root = ApiRoot { certificate: "pem".into(), key: sealed(), is_known_to_former: false };
    let key = Login::SshKey(Fingerprint(bytes_of("bob")));
    let suspend = change("bob", |bob| bob.is_suspended = Some(true));
    for ending in [
        vec![Action::Access(Step::Logout(key_of("bob")))],
        vec![suspend, change("bob", |bob| bob.is_suspended = Some(false))],
        vec![change("bob", |bob| bob.remove_login = Some(key))],
        vec![change("bob", |bob| bob.until = Some(Timestamp::from_nanos(SECOND)))],
        vec![Action::Access(Step::Remove(subject("bob"))), invite("bob", "again")],
        vec![Action::Cluster(ClusterAction::SetApiRoot(root, true))],
        (0..IDENTITY_SESSIONS_MAX).map(|n| log_in(&n.to_string(), "bob", None)).collect(),
    ] {
        let mut world = World::of(&["bob developer *"]);
        world.root(ending.clone());
        assert!(!is_in(&world, "bob") && world.by("bob", secret("a")).is_err(), "{ending:?}");
    }
    let mut world = World::of(&["bob developer *"]);
    world.now = world.now.plus(SESSION_NS);
    assert_eq!(
        world.asked("bob", secret("a")),
        "your login ended at 1970-01-01T12:00:01Z: coffer login"
    );
}

#[test]
fn who_is_suspended_neither_logs_in_nor_has_the_rights_of_the_sockets_group() {
    let (mut world, node) = (World::of(&["bob"]), NodeId::from_entropy(entropy(2)));
    let user = |node| {
        Some(Actor { uid: 1000, node: Some(node), caller: Some(Caller::Operator), ..Actor::NOBODY })
    };
    world.root([change("bob", |bob| bob.add_login = Some(Login::User(node, 1000)))]);
    assert_eq!(world.apply(user(node), secret("a")), Ok(()));
    world.root([change("bob", |bob| bob.is_suspended = Some(true))]);
    assert!(world.asked("new", log_in("new", "bob", None)).starts_with("bob is suspended"));
    assert!(world.apply(user(node), secret("b")).is_err());
    assert_eq!(
        world.apply(user(NodeId::from_entropy(entropy(3))), secret("b")),
        Ok(()),
        "another host's user"
    );
}

#[test]
fn a_login_that_is_sent_again_after_its_logout_is_refused() {
    let mut world = World::of(&["bob developer *"]);
    world.root([Action::Access(Step::Logout(key_of("bob"))), log_in("other", "bob", None)]);
    assert!(world.by("bob", log_in("bob", "bob", None)).is_err());
}
