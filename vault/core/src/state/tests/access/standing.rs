//! Tests that an approval ends with its approver's permission, and that a case ends every
//! credential.

use super::exposure::{adopt, open_case, person};
use super::logins::is_logged_in;
use super::programs::{corp, jwt_login, set};
use super::*;
use crate::access::Login;
use crate::environment::{Environment, Folder};
use crate::exposure::{CaseAction, ItemState, Subject};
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
        entry.groups = groups.iter().map(|group| name_of(group)).collect();
        entry.newcomer = Some((name_of(session), id_of(session)));
    })
}

pub(super) fn volume(name: &str, folders: &[&str]) -> ServiceSpec {
    let folders = folders.iter().map(|folder| Folder::parse(folder).unwrap()).collect();
    let environment = Environment { folders, has_variables: true, ..Environment::default() };
    let task = Arc::new(crate::service::TaskSpec { environment, ..Default::default() });
    ServiceSpec { mode: Mode::Volume, task, ..spec(name) }
}

/// Returns the volume of a Compose app.
pub(super) fn app_volume(name: &str, folder: &str) -> ServiceSpec {
    let mut spec = volume(name, &[folder]);
    let environment = &mut Arc::make_mut(&mut spec.task).environment;
    environment.has_variables = false;
    environment.tag = Some(crate::placeholder::Tag::from_entropy([1; 16]));
    spec
}

pub(super) fn remove(name: &str) -> Action {
    Action::Access(PolicyChange::Remove(name_of(name)))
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

#[test]
fn case_blocks_the_login_of_a_removed_identity() {
    let open = || open_case(person("ann"));
    for order in [[remove("ann"), open()], [open(), remove("ann")]] {
        let mut world = company();
        world.in_turn([sign_on("ann", "a", &["corp:dev"])]);
        world.in_turn(order);

        let error = world.error_for("again", sign_on("again", "a", &["corp:dev"]));
        assert!(error.ends_with("coffer access resume ann"), "{error}");

        // The case cannot close once the block is lifted.
        world.in_turn([change("ann", |change| change.is_suspended = Some(false))]);
        assert_eq!(world.item_state("cluster:access"), ItemState::Exposed);
        world.in_turn([sign_on("again", "a", &["corp:dev"])]);
        assert_eq!(world.item_state("cluster:access"), ItemState::Exposed);
    }
}

#[test]
fn case_covers_every_name_of_its_subject() {
    let mut world = company();
    world.in_turn([sign_on("ann", "a", &["corp:dev"]), remove("ann"), secret("prod/NEW")]);
    world.in_turn([sign_on("again", "a", &["corp:dev"])]);
    world.apply_as("again", create(volume("shop", &["prod/"]))).unwrap();

    world.in_turn([open_case(person("ann"))]);
    assert!(!is_logged_in(&world, "again"));
    assert_eq!(world.exposed(&person("ann")), ["prod/DB [1]", "prod/NEW [1]"]);
    assert_eq!(world.item_state("volume:shop"), ItemState::Frozen);

    world.in_turn([adopt("volume:shop")]);
    assert_eq!(world.item_state("volume:shop"), ItemState::Adopted);
}

#[test]
fn case_blocks_a_local_user_until_it_is_reassigned() {
    let node = NodeId::from_entropy(entropy(2));
    let link = |name| change(name, |change| change.add_login = Some(Login::User(node, 1000)));
    let user =
        Actor { uid: 1000, node: Some(node), caller: Some(Caller::Operator), ..Actor::CLUSTER };

    let mut world = company();
    world.in_turn(socket_group_roles());
    world.in_turn([link("ann"), remove("ann")]);
    let mut reassigned = world.clone();

    world.in_turn([open_case(person("ann"))]);
    world.apply(Some(user.clone()), secret("a")).unwrap_err();

    reassigned.in_turn([link("bob"), open_case(person("ann"))]);
    reassigned.apply(Some(user), secret("a")).unwrap();
}

/// Creates a join token for any number of workers.
pub(super) fn join_token(number: u8) -> Action {
    Action::Cluster(ClusterAction::CreateToken(NewToken {
        id: TokenId::from_entropy(entropy(number)),
        role: Role::Worker,
        digest: TokenDigest([number; 32]),
        ttl_secs: None,
        uses_max: None,
        returning: None,
    }))
}

pub(super) fn join_with(node: u8, token: u8) -> Action {
    let token = Some(TokenId::from_entropy(entropy(token)));
    Action::Node(NodeAction::Admit(Box::new(Node { token, ..nodes::node(node, Role::Worker) })))
}

#[test]
fn case_revokes_the_token_that_a_node_joined_with() {
    let mut world = company();
    world.in_turn([join_token(40), join_token(41), join_with(7, 40), join_with(8, 40)]);
    let id = nodes::node(7, Role::Worker).id;
    world.in_turn([Action::Node(NodeAction::Remove(id, true))]);

    let cuts = world.state.join_token_cuts(&Subject::Node(id), world.now);
    assert!(cuts[0].contains("also used by"), "{cuts:?}");
    assert_eq!(cuts[1..], ["replaces the default join token for workers"]);

    world.in_turn([open_case(Subject::Node(id))]);
    world.apply(None, join_with(9, 40)).unwrap_err();
    world.apply(None, join_with(9, 41)).unwrap();
}

#[test]
fn renamed_node_cannot_pass_its_name_to_a_decoy() {
    let mut world = company();
    world.in_turn([join_token(40), join_with(7, 40), join_with(8, 40)]);

    // The thief has renamed node 7, and given its confirmed name to node 8.
    let [stolen, decoy] = [7, 8].map(|number| nodes::node(number, Role::Worker).id);
    let confirmed = Some(world.state.node(stolen).unwrap().reported());
    let name = world.state.node(stolen).unwrap().hostname.clone();
    for (id, hostname, confirmed) in [(stolen, "other", confirmed), (decoy, name.as_str(), None)] {
        let node = Node::clone(world.state.node(id).unwrap());
        world.state.nodes.insert(Node { hostname: hostname.into(), confirmed, ..node });
    }

    assert!(matches!(world.state.find_node(&name), Err(Refusal::AmbiguousNode { .. })));
    let error =
        Permissions::root().find_subject(&world.state, &format!("node:{name}")).unwrap_err();
    assert!(error.to_string().contains("ambiguous"), "{error}");
}

#[test]
fn restart_of_a_frozen_job_adds_no_secret() {
    let mut world = World::with_bindings(&["ann developer *"]);
    world.in_turn([secret("prod/DB")]);
    let folders = vec![Folder::parse("prod/").unwrap()];
    let environment = Environment { folders, ..Environment::default() };
    let task = crate::service::TaskSpec { environment, ..Arc::unwrap_or_clone(spec("job").task) };
    let job = ServiceSpec { task: Arc::new(task), name: spec("job").name, ..rotation::job() };
    world.apply_as("ann", create(job.clone())).unwrap();

    world.in_turn([open_case(person("ann")), secret("prod/NEW"), update(job)]);
    assert_eq!(world.granted("job"), ["prod/DB"]);
}

#[test]
fn lead_cannot_reopen_a_closed_case_of_the_cluster() {
    let mut world =
        World::with_bindings(&["bob reader shop-*", "lead admin shop-*", "boss admin *"]);
    world.in_turn([secret("shop-db"), open_case(person("bob"))]);
    world.item_state("shop-db");

    let key = id_of("shop-db").to_string();
    let keys = vec![key.clone()];
    let accept = CaseAction::Settle { case: 1, keys, is_accepted: true, note: "why".to_owned() };
    let reopen = Action::Case(CaseAction::Reopen(1, key));
    world.in_turn([Action::Case(accept)]);
    assert_eq!(world.error_for("lead", reopen.clone()), "");

    world.item_state("shop-db");
    let error = world.error_for("lead", reopen.clone());
    assert!(error.contains("Only root or an admin over '*'"), "{error}");
    assert_eq!(world.error_for("boss", reopen), "");
}
