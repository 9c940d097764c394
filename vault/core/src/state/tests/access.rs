//! Tests for the authorization of commands as they are applied. They cover vulnerabilities found in
//! other secret managers, and permissions that could be used to escalate privileges.

mod aftermath;
mod certificates;
mod consul_kv;
mod exposure;
mod fields;
mod files;
mod kv;
mod logins;
mod programs;
mod properties;
mod requests;
mod rotation;
mod standing;
mod teams;
mod time;
mod trash;

use coffer_pki::public::KeyDigest as SessionKey;
use coffer_pki::ssh::Fingerprint;

use super::*;
use crate::access::{
    Binding, Caller, CodeDigest, FOREVER, IdentityChange, IdentityName, Kind as Of, Names,
    Permissions, PolicyChange, RefusalKind, Role as Bound, Verb,
};
use crate::cluster::join_token::{NewToken, TokenDigest};
use crate::id::TokenId;
use crate::service::tests::with;
use crate::state::command::{
    Actor, ClusterAction, KeysAction, NodeAction, NodeUpdate, SecretAction, ServiceAction,
    UpdateService, UpdateTransition,
};

const SECOND: u64 = 1_000_000_000;

/// A cluster's state and its current time.
#[derive(Clone)]
struct World {
    state: State,
    now: Timestamp,
}

fn name_of(name: &str) -> IdentityName {
    IdentityName::parse(name).unwrap()
}

/// Parses a binding such as `alice admin shop-*`.
fn binding(text: &str, until: Timestamp) -> Binding {
    let [name, role, names] = text.split(' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let role = Bound::parse(role).unwrap();
    let names = Names::parse(names).unwrap();
    Binding { identity: name_of(name), role, names, until }
}

/// Derives bytes for a digest or ID from a name, so that tests only need to deal in names.
fn bytes_of<const N: usize>(name: &str) -> [u8; N] {
    std::array::from_fn(|i| name.as_bytes().get(i).copied().unwrap_or(0))
}

fn id_of(name: &str) -> ObjectId {
    ObjectId::from_entropy(bytes_of(&format!("..{name}")))
}

fn key_of(name: &str) -> SessionKey {
    SessionKey::from_bytes(bytes_of(name))
}

fn actor(session: &str) -> Actor {
    Actor { caller: Some(Caller::Remote), key: Some(key_of(session)), ..Actor::CLUSTER }
}

fn change(name: &str, fill: impl FnOnce(&mut IdentityChange)) -> Action {
    let mut change = IdentityChange::new(name_of(name), id_of(name));
    fill(&mut change);
    Action::Access(PolicyChange::Identity(Box::new(change)))
}

fn invite(name: &str, code: &str) -> Action {
    change(name, |change| change.invite = Some(CodeDigest(bytes_of(code))))
}

fn log_in(session: &str, ssh_key: &str, code: Option<&str>) -> Action {
    let fingerprint = Fingerprint(bytes_of(ssh_key));
    let code = code.map(|code| CodeDigest(bytes_of(code)));
    Action::Access(PolicyChange::Login { session: key_of(session), by: fingerprint, code })
}

fn grant_role(text: &str, until: Timestamp) -> Action {
    Action::Access(PolicyChange::Grant(binding(text, until)))
}

/// Gives the socket's group all that it can have without being an admin.
pub(super) fn socket_group_roles() -> [Action; 2] {
    ["developer", "operator"].map(|role| grant_role(&format!("local:coffer {role} *"), FOREVER))
}

fn revoke_role(text: &str) -> Action {
    Action::Access(PolicyChange::Revoke(binding(text, FOREVER)))
}

fn join(group: &str, member: &str) -> Action {
    Action::Access(PolicyChange::Group {
        name: name_of(group),
        add: vec![name_of(member)],
        remove: Vec::new(),
    })
}

fn secret(name: &str) -> Action {
    Action::Secret(SecretAction::Create(
        Class::Secret,
        vec![NewObject { id: id_of(name), ..new_secret(0, name) }],
    ))
}

fn spec_with_secrets(name: &str, secrets: &[&str]) -> ServiceSpec {
    spec_with_grants(
        name,
        secrets.iter().map(|secret| grant(id_of(secret), secret, secret)).collect(),
    )
}

fn create(spec: ServiceSpec) -> Action {
    Action::Service(ServiceAction::Create(id_of(spec.name.as_str()).into(), Box::new(spec)))
}

fn update(spec: ServiceSpec) -> Action {
    let id = id_of(spec.name.as_str()).into();
    Action::Service(ServiceAction::Update(UpdateService {
        id,
        expected: None,
        spec: Box::new(spec),
    }))
}

impl World {
    /// Creates a cluster with these bindings. Each identity is logged in, with a session and an SSH
    /// key named after it.
    fn with_bindings(bindings: &[&str]) -> Self {
        let mut world = Self { state: cluster(), now: Timestamp::from_nanos(SECOND) };
        for text in bindings {
            let name = text.split(' ').next().unwrap();
            if world.state.policy().identity(name).is_none() {
                world.apply_as_root([invite(name, name), log_in(name, name, Some(name))]);
            }
            world.apply_as_root(text.contains(' ').then(|| grant_role(text, FOREVER)));
        }
        world
    }

    fn apply(&mut self, actor: Option<Actor>, action: Action) -> Result<(), Refusal> {
        let command = Command {
            at: self.now,
            era: self.state.time_history().era,
            request: None,
            actor,
            action,
        };
        match self.state.run(self.state.index() + 1, command) {
            Outcome::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        }
    }

    fn apply_as_root(&mut self, actions: impl IntoIterator<Item = Action>) {
        actions.into_iter().for_each(|action| self.apply(None, action).unwrap());
    }

    fn apply_as(&mut self, session: &str, action: Action) -> Result<(), Refusal> {
        self.apply(Some(actor(session)), action)
    }

    /// Tries an action on a copy of the state. Returns the error message, or an empty string on
    /// success.
    fn error_for(&self, session: &str, action: Action) -> String {
        self.clone()
            .apply_as(session, action)
            .err()
            .map_or_else(String::new, |refusal| refusal.to_string())
    }

    fn permissions(&self, session: &str) -> Permissions {
        self.state.permissions(Some(&actor(session)), self.now)
    }

    fn later(&self, secs: u64) -> Timestamp {
        self.now.plus(secs * SECOND)
    }
}

fn shop() -> World {
    let mut world = World::with_bindings(&[
        "lead admin shop-*",
        "dev developer shop-*",
        "ci deployer shop-*",
        "app reader shop-db",
        "ops operator *",
        "audit auditor *",
        "boss admin *",
    ]);
    world.apply_as_root(["shop-db", "shop-key", "shopping", "bank-db"].map(secret));
    world.apply_as_root([
        create(spec_with_secrets("shop-web", &["shop-db"])),
        create(spec_with_secrets("shop-pay", &["bank-db"])),
    ]);
    world.apply_as_root([create(spec_with_secrets("bank-web", &["shop-key"]))]);
    world
}

fn token(role: Role) -> Action {
    let id = TokenId::from_entropy(entropy(40));
    let digest = TokenDigest([2; 32]);
    Action::Cluster(ClusterAction::CreateToken(NewToken {
        id,
        role,
        digest,
        ttl_secs: Some(60),
        uses_max: None,
        returning: None,
    }))
}

#[test]
fn each_role_allows_exactly_its_actions() {
    let world = shop();
    let read = |name| Action::Secret(SecretAction::Read(vec![(id_of(name), 1)]));
    let scaled = ServiceSpec { replicas: 3, ..spec_with_secrets("shop-pay", &["bank-db"]) };
    let id = NodeId::from_entropy(entropy(2));
    let availability = Some(Availability::Drain);
    let drain = Action::Node(NodeAction::Update(NodeUpdate {
        id,
        expected: None,
        role: None,
        availability,
        labels: None,
    }));
    for (action, allowed) in [
        (secret("SHOP-new"), "lead dev boss"),
        (secret("shopper"), "boss"),
        (read("shop-db"), "lead dev app boss"),
        (read("shop-key"), "lead dev boss"),
        (read("shopping"), "boss"),
        (
            Action::Secret(SecretAction::Read(vec![(id_of("shop-db"), 1), (id_of("bank-db"), 1)])),
            "boss",
        ),
        (create(spec_with_secrets("shop-api", &[])), "lead dev ci ops boss"),
        (create(spec_with_secrets("shop-api", &["shop-db"])), "lead dev ci boss"),
        (create(spec_with_secrets("shop-api", &["bank-db"])), "boss"),
        (update(spec_with_secrets("shop-pay", &[])), "boss"),
        (update(with(scaled.clone(), |task| task.env = vec!["A=b".into()])), "boss"),
        (update(with(scaled, |task| task.forced = 1)), "lead dev ci ops boss"),
        (Action::Service(ServiceAction::Remove(id_of("shop-web").into())), "lead dev ci boss"),
        (drain, "ops boss"),
        (token(Role::Worker), "boss"),
        (token(Role::Manager), "boss"),
        (Action::Keys(KeysAction::SetAutolock(Some(sealed()))), "boss"),
        (
            Action::Cluster(ClusterAction::RaiseLevel(RaiseLevel {
                level: Level::FIRST,
                version: String::new(),
            })),
            "boss",
        ),
        (grant_role("ops developer shop-db", FOREVER), "lead boss"),
        (grant_role("lead admin *", FOREVER), "boss"),
        (revoke_role("app reader shop-db"), "lead boss"),
        (revoke_role("boss admin *"), "boss"),
        (invite("eve", "code"), "boss"),
        (join("empty", "lead"), "boss"),
    ] {
        let sessions = ["lead", "dev", "ci", "app", "ops", "audit", "boss", "stranger"];
        let passed =
            sessions.into_iter().filter(|name| world.error_for(name, action.clone()).is_empty());
        assert_eq!(passed.collect::<Vec<_>>().join(" "), allowed, "{action:?}");
    }
}

#[test]
fn registry_credentials_require_the_permission_to_use_them() {
    let world = shop();
    let registry_spec = |name| {
        with(spec_with_secrets("shop-x", &[name]), |task| {
            task.grants[0].purpose = crate::service::Purpose::Registry;
        })
    };
    assert_eq!(world.error_for("ci", create(registry_spec("shop-db"))), "");
    assert!(world.error_for("ci", create(registry_spec("bank-db"))).starts_with("ci may not use"));
}

#[test]
fn rollback_requires_use_of_restored_grants() {
    let mut world = shop();
    world.apply_as_root([update(spec_with_secrets("shop-pay", &[]))]);
    let rollback = || Action::Service(ServiceAction::Rollback(id_of("shop-pay").into(), None));
    assert!(world.error_for("dev", rollback()).starts_with("dev may not use secret/bank-db"));
    assert_eq!(world.error_for("boss", rollback()), "");
}

#[test]
fn denial_names_missing_permission_but_no_hidden_objects() {
    let world = shop();
    let hidden = id_of("bank-db");
    let remove = |name| Action::Secret(SecretAction::Remove(Class::Secret, id_of(name)));
    for (session, action, expected) in [
        (
            "ci",
            remove("shop-db"),
            "ci may not remove secret/shop-db. To see who can help: coffer can-i remove secret/shop-db --explain. To ask for it: coffer access request developer 'shop-db' --for 1h --reason TEXT",
        ),
        ("dev", remove("bank-db"), &format!("secret {hidden} not found, or not visible to dev")),
        (
            "dev",
            remove("shop-key"),
            "secret 'shop-key' is in use by the following service: (hidden from you)",
        ),
        ("stranger", secret("a"), "you are not logged in, or your login was revoked: coffer login"),
    ] {
        assert_eq!(world.error_for(session, action), expected);
    }
    let grant_error = |name| {
        world.error_for("dev", create(spec_with_secrets("shop-x", &[name]))).replace(name, "")
    };
    assert_eq!(
        grant_error("bank-db"),
        grant_error("bank-none"),
        "hidden and missing objects must look the same"
    );
}

#[test]
fn grant_cannot_outlast_the_granters_own_permissions() {
    let mut world = World::with_bindings(&["temp", "bob developer *", "eve"]);
    let hour = world.later(3_600);
    let past_hour = world.later(3_601);
    world.apply_as_root([
        grant_role("temp admin *", hour),
        join("ops", "bob"),
        grant_role("ops operator *", FOREVER),
    ]);
    let resume = change("bob", |bob| bob.is_suspended = Some(false));
    for action in [
        grant_role("temp admin *", past_hour),
        grant_role("eve reader a", FOREVER),
        invite("bob", "code"),
        join("ops", "temp"),
        resume,
    ] {
        assert!(
            world.error_for("temp", action.clone()).contains("only until 1970-01-01T01:00:01Z"),
            "{action:?}"
        );
    }
    assert_eq!(world.error_for("temp", grant_role("eve admin *", hour)), "");
    world.now = hour;
    assert!(!world.permissions("temp").may(Verb::See, Of::Node, ""));
}

#[test]
fn removing_an_identity_removes_its_bindings() {
    let mut world = World::with_bindings(&["bob developer *"]);
    world.apply_as_root([join("team", "bob"), grant_role("team admin *", FOREVER)]);
    world.apply_as_root(
        ["team", "bob"].map(|name| Action::Access(PolicyChange::Remove(name_of(name)))),
    );
    let mut untouched = World::with_bindings(&[]).state.policy().clone();
    untouched.set_index(world.state.index());

    // Only his SSH key is remembered, so that a case can block it.
    let (login, former) = world.state.policy().former_logins().next().unwrap();
    untouched.put_former_login(login.clone(), former.clone());
    assert_eq!(world.state.policy(), &untouched);
    assert!(world.error_for("boss", grant_role("bob admin *", FOREVER)).contains("not logged in"));
    assert!(
        world.apply(None, grant_role("bob admin *", FOREVER)).is_err(),
        "no name can be claimed in advance"
    );
}

#[test]
fn nested_groups_and_joining_built_in_groups_are_rejected() {
    let mut world = World::with_bindings(&["bob"]);
    world.apply_as_root([join("team", "bob")]);
    for action in [
        join("all", "team"),
        join("local:coffer", "bob"),
        join("bob", "bob"),
        invite("team", "a"),
        invite("tls-ca", "a"),
    ] {
        let refused = world.apply(None, action.clone());
        assert!(
            matches!(refused, Err(Refusal::Access(refusal)) if refusal.kind == RefusalKind::Invalid),
            "{action:?}"
        );
    }
}

#[test]
fn default_policy_binds_only_the_socket_group() {
    let bindings =
        |state: &State| state.policy().bindings().map(ToString::to_string).collect::<Vec<_>>();
    let mut world = World::with_bindings(&[]);
    assert_eq!(bindings(&world.state), ["local:coffer viewer *"]);

    let member = || Some(Actor { uid: 1000, caller: Some(Caller::Operator), ..Actor::CLUSTER });
    let refusal = world.apply(member(), token(Role::Worker)).unwrap_err().to_string();
    assert!(refusal.ends_with("coffer access grant local:coffer operator '*'"), "{refusal}");
    assert!(world.apply(member(), secret("a")).is_err());

    world.apply_as_root(socket_group_roles());
    assert_eq!(world.apply(member(), token(Role::Worker)), Ok(()));
    assert!(matches!(world.apply(member(), token(Role::Manager)), Err(Refusal::RootOnly { .. })));
    assert!(world.apply(member(), grant_role("local:coffer admin *", FOREVER)).is_err());
}

#[test]
fn attribution_includes_identity_login_and_binding() {
    let mut world = shop();
    world.apply_as_root([join("bank", "dev"), grant_role("bank admin bank-*", FOREVER)]);
    let attribution = world
        .state
        .attribute(&world.permissions("dev"), &grant_role("ci reader bank-db", FOREVER))
        .unwrap();
    assert!(
        attribution.login.starts_with("session 64657600 by SSH key SHA256:ZGV2"),
        "{}",
        attribution.login
    );
    assert_eq!(
        [attribution.identity, attribution.binding, attribution.detail],
        ["dev", "bank admin bank-*", "grant ci reader bank-db"]
    );
}

#[test]
fn binding_limit_ignores_expired_bindings() {
    let mut world = World::with_bindings(&["bob"]);
    let end = world.later(1);
    world.apply_as_root(
        (0..crate::limits::IDENTITY_BINDINGS_MAX)
            .map(|n| grant_role(&format!("bob reader s{n}"), end)),
    );
    assert!(
        matches!(world.apply(None, grant_role("bob reader a", FOREVER)), Err(Refusal::Access(refusal)) if refusal.kind == RefusalKind::Full)
    );
    world.now = end;
    world.apply_as_root([grant_role("bob reader a", FOREVER)]);
    assert_eq!(world.state.policy().bindings_of("bob").len(), 1);
}

#[test]
fn changing_a_template_requires_permissions_to_reachable_secrets() {
    let mut world = shop();
    let template =
        NewObject { id: id_of("shop-conf"), is_template: true, ..new_secret(0, "shop-conf") };
    world.apply_as_root([Action::Secret(SecretAction::Create(Class::Secret, vec![template]))]);
    let id = id_of("shop-conf");
    let number = 2;
    let version = NewVersion {
        form: Form::default(),
        id,
        number,
        sealed: sealed(),
        activate: true,
        canary: 0,
        label: None,
        expected: None,
        expires: None,
    };
    world.apply_as_root([update(spec_with_secrets("shop-web", &["shop-db", "shop-conf"]))]);
    assert_eq!(
        world.apply_as(
            "dev",
            Action::Secret(SecretAction::Rotate(Class::Secret, vec![version.clone()]))
        ),
        Ok(())
    );
    world.apply_as_root([update(spec_with_secrets("shop-pay", &["bank-db", "shop-conf"]))]);
    for action in [
        Action::Secret(SecretAction::Rotate(
            Class::Secret,
            vec![NewVersion { number: 3, ..version }],
        )),
        Action::Secret(SecretAction::Activate(Class::Secret, vec![(id, VersionRef::Number(1))], 0)),
        Action::Secret(SecretAction::Rollback(Class::Secret, vec![id], vec![])),
    ] {
        let refused = world.error_for("dev", action.clone());
        assert!(
            refused.starts_with("dev may not change this template") && !refused.contains("bank"),
            "{refused}"
        );
        assert_eq!(world.error_for("boss", action), "");
    }
}

#[test]
fn failing_task_cannot_regain_a_removed_secret() {
    for (after, expected) in [(&["shop-key"][..], "bank-db"), (&[], "")] {
        let mut world = shop();
        let id = id_of("shop-pay");
        world.apply_as_root([update(spec_with_secrets("shop-pay", after))]);
        let transition = UpdateTransition::RollBack(TaskId::from_entropy(entropy(9)));
        world.apply_as_root([Action::Service(ServiceAction::ChangeTasks(vec![
            TaskChange::UpdateTransition(id.into(), world.state.index(), transition),
        ]))]);
        let grants = &world.state.services().get(id).unwrap().spec.task.grants;
        assert_eq!(grants.first().map_or("", |grant| grant.name.as_str()), expected);
    }
}

#[test]
fn team_cannot_use_the_last_binding_slots() {
    let mut world = shop();
    world.apply_as_root((0..60).map(|n| grant_role(&format!("app reader other-{n}"), FOREVER)));
    let bound = (0..200).take_while(|n| {
        world.apply_as("lead", grant_role(&format!("app reader shop-{n}"), FOREVER)).is_ok()
    });
    assert_eq!(bound.count(), 29, "in addition to its 61 existing bindings");
    assert_eq!(world.error_for("boss", grant_role("app reader bank-db", FOREVER)), "");
}

#[test]
fn writer_can_see_which_services_read_a_value() {
    let world = shop();
    for (session, verb, name, expected) in [
        ("dev", Verb::Write, "shop-db", "shop-web"),
        ("dev", Verb::Write, "shop-key", "(hidden from you)"),
        ("boss", Verb::Write, "shop-key", "bank-web"),
        ("dev", Verb::Write, "bank-db", ""),
        ("dev", Verb::Read, "shop-db", ""),
    ] {
        let need = crate::access::RequiredPermission::new(verb, Of::Secret, name);
        let services = world.permissions(session).services_changed_by(&world.state, &need);
        assert_eq!(services.join(" "), expected, "{session}: {need}");
    }
}

#[test]
fn session_cannot_create_more_credentials_for_itself() {
    let world = shop();
    let ssh_key = crate::access::Login::SshKey(Fingerprint(bytes_of("another")));
    for action in [
        invite("lead", "code"),
        change("lead", |lead| lead.add_login = Some(ssh_key)),
        log_in("second", "another", None),
    ] {
        assert_ne!(world.error_for("lead", action.clone()), "", "{action:?}");
    }
}

#[test]
fn events_flag_changes_made_by_root() {
    let mut state = shop().state;
    let root = Actor { caller: Some(Caller::Root), ..Actor::CLUSTER };
    for (name, actor, expected) in
        [("a", Some(root), true), ("b", Some(actor("boss")), false), ("c", None, false)]
    {
        let command =
            Command { at: state.clock(), era: 0, request: None, actor, action: secret(name) };
        let events = state.apply(state.index() + 1, command).events;
        assert_eq!(events[0].is_by_root, expected, "{name}");
    }
}
