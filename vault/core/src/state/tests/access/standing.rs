//! Tests that an approval ends with its approver's right, and that a case ends every credential.

use super::programs::{corp, jwt_login, set};
use super::*;
use crate::environment::{Environment, Folder};
use crate::service::Mode;

/// Returns a cluster in which the provider's group `corp:dev` may change everything.
pub(super) fn company() -> World {
    let mut world = World::with_bindings(&["boss admin *"]);
    world.in_turn([set(corp()), grant_role("corp:dev developer *", FOREVER)]);
    world.in_turn([secret("prod/DB")]);
    world
}

/// Logs in through the provider as `sub`. A newcomer's identity gets the session's name.
pub(super) fn sign_on(session: &str, sub: &str, groups: &[&str]) -> Action {
    jwt_login(session, &format!("jwt corp sub={sub}"), |entry| {
        entry.groups = groups.iter().map(|group| subject(group)).collect();
        entry.newcomer = Some((subject(session), id_of(session)));
    })
}

pub(super) fn volume(name: &str, folders: &[&str]) -> ServiceSpec {
    let folders = folders.iter().map(|folder| Folder::parse(folder).unwrap()).collect();
    let environment = Environment { folders, has_variables: true, ..Environment::default() };
    let task = Arc::new(crate::service::TaskSpec { environment, ..Default::default() });
    ServiceSpec { mode: Mode::Volume, task, ..spec(name) }
}

pub(super) fn remove(name: &str) -> Action {
    Action::Access(PolicyChange::Remove(subject(name)))
}

impl World {
    /// Returns the names of a workload's secrets.
    fn granted(&self, name: &str) -> Vec<&str> {
        let grants = &self.state.services().get(id_of(name)).unwrap().spec.task.grants;
        grants.iter().map(|grant| grant.name.as_str()).collect()
    }
}

#[test]
fn approval_ends_at_a_login_without_the_group() {
    let mut world = company();
    world.in_turn([sign_on("ann", "a", &["corp:dev"])]);
    world.apply_as("ann", create(volume("shop", &["prod/"]))).unwrap();

    world.in_turn([sign_on("later", "a", &["corp:dev"]), secret("prod/KEY")]);
    assert_eq!(world.granted("shop"), ["prod/DB", "prod/KEY"]);

    world.in_turn([sign_on("left", "a", &[]), secret("prod/NEW")]);
    assert_eq!(world.granted("shop"), ["prod/DB", "prod/KEY"]);
    assert!(world.error_for("ann", secret("other")).contains("may not"), "the earlier session");
}

#[test]
fn later_identity_with_the_name_inherits_no_approval() {
    let mut world = World::with_bindings(&["ann developer *"]);
    world.in_turn([secret("prod/DB")]);
    world.apply_as("ann", create(volume("shop", &["prod/"]))).unwrap();

    let namesake = change("ann", |change| {
        change.id = id_of("another");
        change.invite = Some(CodeDigest([1; 32]));
    });
    world.in_turn([remove("ann"), namesake, grant_role("ann developer *", FOREVER)]);
    world.in_turn([secret("prod/NEW")]);
    assert_eq!(world.granted("shop"), ["prod/DB"]);
}

#[test]
fn replacing_a_token_keeps_its_approvals() {
    let mut world = company();
    world.in_turn([
        programs::token("ci", "old", 3_600 * SECOND),
        grant_role("ci developer *", FOREVER),
    ]);
    world.apply_as("old", create(volume("shop", &["prod/"]))).unwrap();

    let old = crate::access::TokenDigest(bytes_of("old"));
    world.in_turn([change("ci", |change| change.remove_token = Some(old)), secret("prod/NEW")]);
    assert_eq!(world.granted("shop"), ["prod/DB", "prod/NEW"]);
}

#[test]
fn removing_a_planted_secret_uncovers_nothing_after_a_revocation() {
    let mut world = World::with_bindings(&["ann developer *"]);
    world.in_turn(["prod/DB", "own/DB", "own/GUESS"].map(secret));
    world.apply_as("ann", create(volume("shop", &["prod/", "own/"]))).unwrap();
    world.in_turn([grant_role("ann developer own/*", FOREVER), revoke_role("ann developer *")]);
    world.in_turn([secret("prod/GUESS")]);

    for name in ["own/DB", "own/GUESS"] {
        let removal = Action::Secret(SecretAction::Remove(Class::Secret, id_of(name)));
        world.apply_as("ann", removal).unwrap();
    }
    assert_eq!(world.granted("shop"), [""; 0]);
}
