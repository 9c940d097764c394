//! Tests of the history of access, of exposure reports, and of cases.

use std::time::{Duration, Instant};

use super::programs::token as access_token;
use super::*;
use crate::cluster::hold::TimeChange;
use crate::exposure::{CaseAction, ItemState, Subject, fingerprints};
use crate::id::TaskId;
use crate::keys::seal::Plaintext;
use crate::limits::{LEDGER_LINKS_MAX, TEAM_CASES_MAX, VALUE_SIGHTINGS_MAX};
use crate::secret::fields::Form;
use crate::secret::trash::{TrashChange, TrashStep};
use crate::service::Grant;
use crate::state::command::{DestroyVersion, KeysAction};

const NONE: [&str; 0] = [];

pub(super) fn person(name: &str) -> Subject {
    Subject::Identity(name_of(name))
}

pub(super) fn open_case(subject: Subject) -> Action {
    Action::Case(CaseAction::Open { subject, since: Timestamp::default(), note: String::new() })
}

pub(super) fn adopt(key: &str) -> Action {
    Action::Case(CaseAction::Adopt(1, key.to_owned()))
}

/// Settles a secret's item, or another item by its key.
fn settle(name: &str, is_accepted: bool) -> Action {
    let keys = vec![if name.contains(':') { name.to_owned() } else { id_of(name).to_string() }];
    Action::Case(CaseAction::Settle { case: 1, keys, is_accepted, note: "why".to_owned() })
}

fn form(name: &str, value: &str) -> Form {
    let is_object = value.starts_with('{');
    let value = Plaintext::new(value.into());
    let parts = fingerprints(&[1; 32], id_of(name), is_object, &value);
    Form::of(id_of(name), is_object, &value).unwrap().with_fingerprints(parts)
}

fn purge(name: &str) -> Action {
    Action::Secret(SecretAction::Purge(id_of(name)))
}

fn rename(name: &str, to: &str) -> Action {
    Action::Secret(SecretAction::Rename(id_of(name), SecretName::parse(to).unwrap()))
}

fn roll_back(name: &str) -> Action {
    Action::Secret(SecretAction::Rollback(Class::Secret, vec![id_of(name)], Vec::new()))
}

fn worker() -> NodeId {
    nodes::node(7, Role::Worker).id
}

/// Returns the first task of a service, on the worker.
fn new_task(service: &str) -> NewTask {
    let id = id_of(service);
    NewTask {
        id: id.into(),
        service: id.into(),
        slot: 1,
        node: worker(),
        attempt: 0,
        beside: Vec::new(),
    }
}

/// Returns the action that starts that task.
fn place(service: &str) -> Action {
    Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(new_task(service))]))
}

fn world() -> World {
    let mut world = World::with_bindings(&["bob", "lead admin shop-*", "boss admin *"]);
    world.in_turn([Action::Node(NodeAction::Admit(Box::new(nodes::node(7, Role::Worker))))]);
    world
}

impl World {
    /// Applies actions as root, each at a time of its own.
    pub(super) fn in_turn(&mut self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            self.now = self.now.plus(1_000);
            self.apply_as_root([action]);
        }
        self.now = self.now.plus(1_000);
    }

    fn writing(&self, name: &str, value: &str) -> Action {
        let id = id_of(name);
        let form = form(name, value);
        match self.state.secrets().get(id) {
            Some(secret) => rotate(vec![NewVersion { id, form, ..new_version(0, secret.next) }]),
            None => Action::Secret(SecretAction::Create(
                Class::Secret,
                vec![NewObject { id, form, ..new_secret(0, name) }],
            )),
        }
    }

    pub(super) fn store(&mut self, name: &str, value: &str) {
        self.in_turn([self.writing(name, value)]);
    }

    fn lend(&mut self, binding: &str) {
        self.in_turn([grant_role(binding, FOREVER), revoke_role(binding)]);
    }

    /// Lists a subject's secrets with their versions, and marks those that are uncertain.
    pub(super) fn exposed(&self, subject: &Subject) -> Vec<String> {
        let mut derived = self.state.clone();
        derived.track_everything();
        assert_eq!(derived.exposure, self.state.exposure, "a change has missed a link");
        let entries = self.state.exposure_report(subject, None, self.now).entries.into_iter();
        let lines = entries.filter(|entry| entry.item.is_secret()).map(|Entry { item, .. }| {
            let mark = if item.reason.text.contains("cannot tell") { "?" } else { "" };
            format!("{} {:?}{mark}", item.name(), item.versions)
        });
        lines.collect()
    }

    /// Does the leader's work for the first case, and returns the state of an item.
    pub(super) fn item_state(&mut self, name: &str) -> ItemState {
        let report = self.state.case_report(&self.state.exposure.cases[&1], self.now);
        let steps = self.state.case_steps(&report, Duplicates::All, self.now);
        self.in_turn(steps.into_iter().map(Action::Case));
        self.state.exposure.cases[&1].items.values().find(|item| item.name() == name).unwrap().state
    }

    fn assigned(&self, service: &str) -> Vec<Option<u32>> {
        self.state.assignments(worker())[&id_of(service).into()].versions.clone()
    }
}

#[test]
fn report_stays_valid_until_a_change_or_expiry() {
    let mut world = world();
    world.store("shop-db", "one");
    let expiry = world.later(60);
    world.in_turn([grant_role("bob reader shop-*", expiry)]);
    let validity = world.state.report_validity(&person("bob"), world.now);

    let read = Action::Secret(SecretAction::Read(vec![(id_of("shop-db"), 1)]));
    world.in_turn([read.clone()]);
    assert!(validity.holds(&world.state, world.later(59)));
    assert!(!validity.holds(&world.state, expiry));

    // The state's clock passes the expiry only with the next entry.
    world.now = world.later(61);
    let validity = world.state.report_validity(&person("bob"), world.now);
    assert!(validity.holds(&world.state, world.later(1_000)));
    world.in_turn([read]);
    assert!(!validity.holds(&world.state, world.now));

    let validity = world.state.report_validity(&person("bob"), world.now);
    world.store("shop-db", "two");
    assert!(!validity.holds(&world.state, world.now));
}

#[test]
fn expired_binding_exposes_only_the_values_of_its_time() {
    let mut world = world();
    world.store("shop-db", "one");
    world.store("bank-db", "one");
    world.in_turn([
        grant_role("bob deployer shop-*", world.later(60)),
        grant_role("bob auditor *", FOREVER),
    ]);
    world.store("shop-db", "two");
    world.now = world.later(61);
    world.store("shop-db", "three");
    world.in_turn([Action::Access(PolicyChange::Remove(name_of("bob")))]);
    assert_eq!(world.exposed(&person("bob")), ["shop-db [1, 2]"]);
    assert!(
        world.state.exposure_report(&person("bob"), Some(world.now), world.now).entries.is_empty()
    );
}

#[test]
fn group_counts_only_while_its_member_is_active() {
    let mut world = world();
    world.store("shop-db", "one");
    world.store("bank-db", "one");
    world.in_turn([join("team", "lead")]);
    world.lend("team reader bank-*");
    world.in_turn([join("team", "bob"), grant_role("team reader shop-*", FOREVER)]);
    world.in_turn([change("bob", |change| change.is_suspended = Some(true))]);
    world.store("shop-db", "two");
    assert_eq!(world.exposed(&person("bob")), ["shop-db [1]"]);
}

#[test]
fn value_is_followed_after_its_version_is_gone() {
    let mut world = world();
    world.store("shop-db", "pin");
    world.store("shop-key", "long enough to recognize");
    world.lend("bob reader shop-*");
    for _ in 0..20 {
        world.store("shop-db", "pin\n");
    }
    world.store("bank-pin", "pin");
    world.store("bank-key", r#"{"key":"long enough to recognize"}"#);
    world.in_turn([rename("shop-db", "moved"), purge("shop-key")]);
    let exposed = world.exposed(&person("bob"));
    assert!(exposed[0].starts_with("moved") && exposed[0].ends_with("21]"), "{exposed:?}");
    assert_eq!(exposed[1..], ["bank-key [1]"]);
    world.in_turn([purge("shop-db"), purge("bank-key"), purge("bank-pin")]);
    assert_eq!(world.state.exposure.sightings, State::default().exposure.sightings);
}

#[test]
fn object_is_exposed_until_each_private_field_changes() {
    let mut world = world();
    world.store("shop-db", r#"{"key":"a","password":"b","username":"app"}"#);
    world.lend("bob reader shop-*");
    world.store("shop-db", r#"{"key":"c","password":"b","username":"app"}"#);
    world.store("shop-db", r#"{"key":"c","password":"d","username":"app"}"#);
    assert_eq!(world.exposed(&person("bob")), ["shop-db [1, 2]"]);
}

#[test]
fn many_renames_do_not_hide_a_value() {
    let mut world = world();
    world.store("shop-db", "one");
    world.lend("bob reader shop-db");
    world.in_turn((0..3 * VALUE_SIGHTINGS_MAX).map(|n| rename("shop-db", &format!("shop-{n}"))));
    assert_eq!(world.exposed(&person("bob")), ["shop-23 [1]?"]);
    assert!(
        world.state.exposure.sightings.past.values().all(|past| past.len() == VALUE_SIGHTINGS_MAX)
    );
}

#[test]
fn node_is_exposed_to_the_versions_it_was_sent() {
    let mut world = world();
    world.store("shop-db", "one");
    world.store("shop-db", "two");
    world.in_turn([create(spec_with_secrets("web", &["shop-db"])), place("web")]);
    world.store("shop-db", "three");
    world.in_turn([update(spec_with_secrets("web", &[]))]);
    world.store("shop-db", "four");
    // The node claims that its task, which has not started, was created with the new version.
    let task = id_of("web").into();
    let status = world.state.tasks().get(task).unwrap().status.clone();
    let held = Some(vec![crate::service::task::HeldVersion::new(id_of("shop-db"), 4)]);
    world.in_turn([Action::Service(ServiceAction::ReportTasks(
        worker(),
        vec![TaskReport { task, status, held, seen: 0 }],
    ))]);
    assert_eq!(world.assigned("web"), [Some(2)]);
    world.in_turn([Action::Node(NodeAction::Remove(worker(), true))]);
    assert_eq!(world.exposed(&Subject::Node(worker())), ["shop-db [2, 3]"]);
    assert!(world.state.exposure_facts(&Permissions::root(), world.now).note().is_some());
}

/// Applies changes to tasks, and returns the shortest of three times that this takes.
#[expect(clippy::disallowed_methods, reason = "the test measures elapsed time")]
fn change_tasks(world: &mut World, changes: Vec<TaskChange>) -> Duration {
    let before = world.state.clone();
    let durations = std::iter::repeat_n(changes, 3).map(|changes| {
        world.state = before.clone();
        let start = Instant::now();
        world.in_turn([Action::Service(ServiceAction::ChangeTasks(changes))]);
        start.elapsed()
    });
    durations.min().unwrap()
}

/// Managers apply changes one at a time, so a slow one delays those of every other team.
#[test]
fn node_receives_until_its_last_task_ends_which_is_cheap_to_detect() {
    let replicas = 2_000;
    let mut world = world();
    world.store("shop-db", "one");
    world.in_turn([create(ServiceSpec { replicas, ..spec_with_secrets("web", &["shop-db"]) })]);

    let id = |slot: u64| TaskId::from(id_of(&format!("web.{slot}")));
    let start = |slot| TaskChange::Create(NewTask { id: id(slot), slot, ..new_task("web") });
    let end = |slot| TaskChange::Orphan(id(slot));

    let starting = change_tasks(&mut world, (1..=replicas).map(start).collect());
    assert_eq!(world.state.tasks().len(), 2_000);
    let ending = change_tasks(&mut world, (1..replicas).map(end).collect());
    assert!(ending < starting * 10, "{ending:?} against {starting:?}");

    world.store("shop-db", "two");
    change_tasks(&mut world, vec![end(replicas)]);
    world.store("shop-db", "three");
    assert_eq!(world.exposed(&Subject::Node(worker())), ["shop-db [1, 2]"]);
}

#[test]
fn manager_and_cluster_admin_expose_the_clusters_keys() {
    let mut world = world();
    world.store("bank-db", "one");
    for subject in [person("boss"), Subject::Node(NodeId::from_entropy(entropy(2)))] {
        assert_eq!(world.exposed(&subject), ["bank-db [1]"]);
        let report = world.state.exposure_report(&subject, None, world.now);
        assert!(report.entries.iter().any(|entry| entry.item.name() == "cluster:root-ca"));
    }
}

#[test]
fn planted_service_gets_new_values_until_it_is_frozen() {
    let mut world = world();
    world.store("shop-db", "one");
    world.apply_as("lead", create(spec_with_secrets("shop-web", &["shop-db"]))).unwrap();
    world.in_turn([place("shop-web"), Action::Access(PolicyChange::Remove(name_of("lead")))]);
    world.store("shop-db", "two");
    world.in_turn([open_case(person("lead"))]);
    world.store("shop-db", "three");
    assert_eq!(world.assigned("shop-web"), [Some(2)]);
    assert_eq!(world.item_state("shop-db"), ItemState::Held);
    world.store("shop-key", "one");
    assert!(
        world
            .error_for("boss", update(spec_with_secrets("shop-web", &["shop-key"])))
            .contains("is frozen")
    );
    world.apply_as("boss", adopt("service:shop-web")).unwrap();
    assert_eq!(world.assigned("shop-web"), [Some(3)]);
    assert_eq!(world.exposed(&person("lead")), ["shop-db [1, 2]"]);
}

#[test]
fn case_stops_tokens_and_invitations_and_distrusts_logins() {
    let mut world = world();
    for action in [
        access_token("ci", "token", 3_600 * SECOND),
        invite("later", "later"),
        invite("puppet", "puppet"),
        log_in("puppet", "puppet", Some("puppet")),
        grant_role("puppet admin *", FOREVER),
        token(Role::Worker),
    ] {
        world.apply_as("boss", action).unwrap();
    }
    world.in_turn([open_case(person("boss"))]);
    for session in ["boss", "token"] {
        world.permissions(session).require_login().unwrap_err();
    }
    world.apply(None, log_in("later", "later", Some("later"))).unwrap_err();
    assert!(world.state.tokens.iter().all(|token| token.revoked_at.is_some()));
    world.store("shop-db", "one");
    assert_eq!(world.item_state("shop-db"), ItemState::Exposed);
    for action in
        [settle("shop-db", true), adopt("invitation:later"), Action::Case(CaseAction::Remove(1))]
    {
        assert!(world.error_for("puppet", action).contains("your access came from boss"));
    }
    world.in_turn([Action::Case(CaseAction::Remove(1))]);
    world.permissions("token").require_login().unwrap();
}

#[test]
fn item_closes_only_by_a_decision_and_can_reopen() {
    let mut world = world();
    world.store("shop-db", "one");
    world.store("shop-key", "one");
    world.in_turn([grant_role("bob reader shop-*", FOREVER), open_case(person("bob"))]);
    assert_eq!(world.item_state("shop-db"), ItemState::Exposed);
    assert!(world.error_for("lead", settle("shop-db", false)).contains("Rotate it first"));
    world.store("shop-db", "two");
    world.in_turn([purge("shop-key"), settle("shop-db", false)]);
    assert_eq!(world.item_state("shop-key"), ItemState::Replaced);
    for action in [roll_back("shop-db"), world.writing("shop-db", "one")] {
        world.state.refuse_exposed(&Permissions::root(), &action).unwrap_err();
        let mut forced = world.clone();
        forced.in_turn([action]);
        assert_eq!(forced.item_state("shop-db"), ItemState::Exposed);
    }
    world.in_turn([
        settle("shop-key", true),
        change("bob", |change| change.is_suspended = Some(false)),
    ]);
    assert_eq!(world.item_state("cluster:access"), ItemState::Exposed);
    assert_eq!(world.item_state("shop-db"), ItemState::Exposed);
    world.in_turn([open_case(person("bob")), settle("shop-db", true)]);
    assert_eq!(world.item_state("cluster:access"), ItemState::Removed);
    assert_eq!(world.state.exposure.open_cases().count(), 0);
}

#[test]
fn automatic_rollback_does_not_deliver_an_exposed_version() {
    let mut world = world();
    world.store("shop-db", "one");
    let pinned =
        Grant { version: VersionRef::Number(1), ..grant(id_of("shop-db"), "shop-db", "db") };
    world.in_turn([
        create(spec_with_grants("web", vec![pinned])),
        open_case(Subject::Version(id_of("shop-db"), 1)),
    ]);
    world.store("shop-db", "two");
    assert_eq!(world.item_state("shop-db"), ItemState::Held);
    world.in_turn([update(spec_with_secrets("web", &["shop-db"]))]);
    let id = id_of("web");
    let failure = TaskChange::UpdateTransition(
        id.into(),
        world.state.index(),
        UpdateTransition::RollBack(id.into()),
    );
    world.in_turn([Action::Service(ServiceAction::ChangeTasks(vec![failure]))]);
    let message = &world.state.services().get(id).unwrap().update.as_ref().unwrap().message;
    assert!(message.contains("would deliver an exposed version (case 1)"), "{message}");
}

#[test]
fn lead_cannot_use_a_case_to_test_guesses() {
    let mut world = world();
    world.store("bank-db", "a guessable password");
    world.store("shop-db", r#"{"kept":"one"}"#);
    world.lend("bob reader *");
    world.in_turn([open_case(person("bob"))]);
    let lead = world.permissions("lead");
    let views = ["a guessable password", "a wrong guess"].map(|guess| {
        let mut world = world.clone();
        world.store("shop-db", &format!(r#"{{"guess":"{guess}","kept":"one"}}"#));
        world.store("shop-db", guess);
        world.store("shop-db", "three");
        world.item_state("shop-db");
        world.state.refuse_exposed(&lead, &roll_back("shop-db")).unwrap();
        assert!(world.error_for("lead", settle("bank-db", true)).contains("may not"));
        let entries =
            world.state.exposure_report(&person("bob"), None, world.now).entries.into_iter();
        entries
            .map(|entry| entry.item)
            .filter(|item| lead.may_see_item(&person("bob"), item))
            .collect::<Vec<_>>()
    });
    assert_eq!(views[0], views[1]);
    assert_eq!(views[0].len(), 1);
}

#[test]
fn right_guess_takes_as_many_entries_as_a_wrong_one() {
    let mut world = world();
    world.store("bank-db", "a guessable password");
    world.lend("bob reader bank-*");
    world.in_turn([open_case(person("bob"))]);
    world.item_state("bank-db");

    for (duplicates, expected) in [(Duplicates::Deferred, 0), (Duplicates::OneEntry, 1)] {
        for guess in ["a guessable password", "a wrong guess"] {
            let mut world = world.clone();
            world.store("shop-db", guess);

            let report = world.state.exposure_report(&person("bob"), None, world.now);
            assert_eq!(world.state.case_steps(&report, duplicates, world.now).len(), expected);
        }
    }
}

#[test]
fn team_blurs_only_its_own_bounded_history() {
    let mut world = world();
    for name in ["shop-db", "shop-key", "bank-db", "bank-key"] {
        world.store(name, "one");
    }
    world.lend("bob reader bank-db");
    let remove = |name: &str| Action::Service(ServiceAction::Remove(id_of(name).into()));
    world.in_turn([
        create(spec_with_secrets("shop-web", &["bank-db"])),
        place("shop-web"),
        remove("shop-web"),
    ]);
    let names = (0..2 * LEDGER_LINKS_MAX).map(|n| format!("bob reader shop-{n}"));
    for binding in ["bob reader shop-db".to_owned()].into_iter().chain(names) {
        world.now = world.now.plus(1);
        world.apply_as("lead", grant_role(&binding, FOREVER)).unwrap();
        world.apply_as("lead", revoke_role(&binding)).unwrap();
    }
    world.store("shop-db", "two");
    assert_eq!(world.exposed(&person("bob")), ["bank-db [1]", "shop-db [1]?", "shop-key [1]?"]);
    assert_eq!(world.exposed(&Subject::Node(worker())), ["bank-db [1]?"]);
    // One merged link each for Bob's permissions, the lead's gifts, the placement and the grant.
    for ledger in world.state.exposure.links.ledgers.values() {
        assert!(ledger.exact.len() <= LEDGER_LINKS_MAX && ledger.merged.len() <= 4);
    }
}

#[test]
fn team_cannot_use_up_the_cases() {
    let mut world = world();
    let leak =
        |number: usize| open_case(Subject::Version(id_of("shop-db"), number.try_into().unwrap()));
    world.store("shop-db", "one");
    (1..=TEAM_CASES_MAX).for_each(|number| world.apply_as("lead", leak(number)).unwrap());
    assert!(world.error_for("lead", leak(99)).contains("at most 10 cases"));
    assert!(world.error_for("lead", open_case(person("bob"))).contains("admin over '*'"));
    world.apply_as("boss", leak(99)).unwrap();
}

#[test]
fn restore_exposes_its_values_until_the_gap_is_accepted() {
    let mut world = world();
    world.store("shop-db", "one");
    world.state = world.state.into_single_node(nodes::node(9, Role::Manager));
    world.in_turn([open_case(person("bob"))]);
    world.store("shop-new", "one");
    assert_eq!(world.exposed(&person("bob")), ["shop-db [1]?"]);
    assert_eq!(world.item_state("cluster:restore"), ItemState::Exposed);
    world.in_turn([Action::Case(CaseAction::AcceptGap("quiet night".to_owned()))]);
    assert_eq!(world.item_state("shop-db"), ItemState::Accepted);
    assert_eq!(world.exposed(&Subject::Node(worker())), NONE);
}

#[test]
fn accepting_the_gap_clears_a_replacement_from_its_time() {
    let mut world = world();
    world.store("shop-db", "one");
    world.in_turn([open_case(person("lead"))]);
    world.store("shop-db", "two");
    world.state = world.state.into_single_node(nodes::node(9, Role::Manager));
    world.store("bank-new", "one");
    world.item_state("shop-db");
    assert!(world.exposed(&person("lead")).contains(&"shop-db [2]?".to_owned()));
    world.in_turn([Action::Case(CaseAction::AcceptGap("quiet night".to_owned()))]);
    assert_eq!(world.item_state("shop-db"), ItemState::Replaced);
}

#[test]
fn setting_the_time_back_keeps_the_order_of_events() {
    let mut world = world();
    let correct = world.later(1);
    world.now = world.later(400 * 86_400);
    world.store("shop-db", "one");
    world.lend("bob reader shop-*");
    world.in_turn([TimeChange::SetBack(correct).into()]);
    world.now = correct;
    world.store("shop-db", "two");
    assert_eq!(world.exposed(&person("bob")), ["shop-db [1]"]);
}

#[test]
fn service_with_an_older_task_cannot_be_adopted() {
    let mut world = world();
    world.store("shop-db", "one");
    let spec = spec_with_secrets("shop-web", &["shop-db"]);
    world.apply_as("lead", create(spec.clone())).unwrap();
    world.in_turn([place("shop-web")]);
    world.apply_as("lead", update(with(spec, |task| task.forced = 1))).unwrap();
    world.in_turn([open_case(person("lead"))]);
    world.item_state("service:shop-web");
    assert!(world.error_for("boss", adopt("service:shop-web")).contains("an earlier version"));
    let stop = TaskChange::Desire(id_of("shop-web").into(), TaskState::Shutdown);
    world.in_turn([
        Action::Service(ServiceAction::ChangeTasks(vec![stop])),
        adopt("service:shop-web"),
    ]);
    assert_eq!(world.state.services().get(id_of("shop-web")).unwrap().previous, None);
}

#[test]
fn subjects_grantee_decides_nothing_until_adopted() {
    let mut world = world();
    world.store("shop-db", "one");
    world.apply_as("lead", grant_role("bob admin shop-*", FOREVER)).unwrap();
    world.in_turn([open_case(person("lead"))]);
    world.item_state("shop-db");
    let key = "binding:bob:admin:shop-*";
    for action in [adopt(key), settle("shop-db", true)] {
        assert!(world.error_for("bob", action).contains("your access came from lead"));
    }
    // Whether the new value is exposed depends on what becomes of the binding.
    world.store("shop-db", "two");
    let mut distrusted = world.clone();
    distrusted.in_turn([revoke_role("bob admin shop-*")]);
    distrusted.store("shop-db", "three");
    assert_eq!(distrusted.exposed(&person("lead")), ["shop-db [1, 2]?"]);
    assert_eq!(distrusted.item_state("shop-db"), ItemState::Replaced);
    world.in_turn([adopt(key)]);
    assert_eq!(world.item_state("shop-db"), ItemState::Replaced);
    world.apply_as("bob", settle("shop-db", false)).unwrap();
}

#[test]
fn unrelated_binding_does_not_freeze_another_team() {
    let mut world = world();
    world.apply_as("lead", grant_role("boss admin shop-*", FOREVER)).unwrap();
    world.apply_as("boss", create(spec_with_secrets("bank-web", &[]))).unwrap();
    world.in_turn([open_case(person("lead"))]);
    assert!(!world.state.is_frozen(id_of("bank-web").into()));
}

/// Returns a world in which a service is granted the config `shop-hook`.
fn world_with_hook() -> World {
    let mut world = world();
    let id = id_of("shop-hook");
    let hook = Grant { class: Class::Config, ..grant(id, "shop-hook", "hook") };
    world.in_turn([
        Action::Secret(SecretAction::Create(
            Class::Config,
            vec![NewObject { id, ..new_secret(0, "shop-hook") }],
        )),
        create(spec_with_grants("web", vec![hook])),
    ]);
    world
}

#[test]
fn granted_config_of_the_subjects_time_needs_review() {
    let mut world = world_with_hook();
    world.in_turn([grant_role("bob deployer shop-*", FOREVER), open_case(person("lead"))]);
    assert_eq!(world.item_state("config:shop-hook"), ItemState::Active);
    assert!(world.state.exposure_report(&person("bob"), None, world.now).entries.is_empty());
}

#[test]
fn config_needs_review_after_each_suspect_change() {
    let mut world = world_with_hook();
    let id = id_of("shop-hook");
    let write = |number| {
        let versions = vec![NewVersion { id, ..new_version(0, number) }];
        Action::Secret(SecretAction::Rotate(Class::Config, versions))
    };
    let destroy = DestroyVersion { id, number: 2, is_forced: true };
    world.in_turn([
        grant_role("bob admin shop-*", FOREVER),
        invite("puppet", "puppet"),
        write(2),
        Action::Secret(SecretAction::Rollback(Class::Config, vec![id], Vec::new())),
        Action::Secret(SecretAction::DestroyVersion(Class::Config, destroy)),
    ]);
    world.apply_as("bob", grant_role("puppet deployer shop-*", FOREVER)).unwrap();
    world.in_turn([open_case(person("bob"))]);
    assert_eq!(world.item_state("config:shop-hook"), ItemState::Active);
    world.in_turn([settle("config:shop-hook", false), write(3)]);
    assert_eq!(world.item_state("config:shop-hook"), ItemState::Confirmed);
    world.in_turn([revoke_role("puppet deployer shop-*")]);
    assert_eq!(world.item_state("config:shop-hook"), ItemState::Active);
}

#[test]
fn writer_of_a_variable_is_exposed_until_it_is_reviewed() {
    let mut world = world();
    world.store("base/DB", "one");
    world.store("prod/LEVEL", "info");
    world.in_turn([create(standing::volume("shop", &["base/", "prod/"]))]);
    world.lend("lead deployer prod/*");
    world.lend("bob developer prod/*");
    assert_eq!(world.exposed(&person("lead")), ["prod/LEVEL [1]"]);

    world.in_turn([open_case(person("bob"))]);
    world.store("base/DB", "two");
    assert_eq!(world.item_state("variables:prod/*"), ItemState::Active);

    world.in_turn([settle("variables:prod/*", false)]);
    world.store("base/DB", "three");
    assert_eq!(world.exposed(&person("bob")), ["base/DB [1, 2]?", "prod/LEVEL [1]"]);
}

#[test]
fn writer_of_a_compose_apps_value_needs_a_review() {
    let mut world = world();
    world.store("prod/LEVEL", "info");
    world.in_turn([create(standing::app_volume("shop", "prod/"))]);
    world.lend("bob developer prod/*");

    world.in_turn([open_case(person("bob"))]);
    assert_eq!(world.item_state("variables:prod/*"), ItemState::Active);
}

#[test]
fn destroyed_version_stays_in_the_report() {
    let mut world = world();
    world.store("shop-db", "one");
    world.lend("bob reader shop-*");
    world.store("shop-db", "two");
    let destroy = DestroyVersion { id: id_of("shop-db"), number: 1, is_forced: false };
    world.in_turn([Action::Secret(SecretAction::DestroyVersion(Class::Secret, destroy))]);
    assert_eq!(world.exposed(&person("bob")), ["shop-db [1]?"]);
}

#[test]
fn token_made_by_a_puppet_is_followed() {
    let mut world = world();
    world.in_turn([
        access_token("ci", "first", 3_600 * SECOND),
        grant_role("ci reader shop-*", FOREVER),
    ]);
    world.apply_as("boss", grant_role("bob admin *", FOREVER)).unwrap();
    world.apply_as("bob", access_token("ci", "token", 3_600 * SECOND)).unwrap();
    world.in_turn(["bob", "boss"].map(|name| Action::Access(PolicyChange::Remove(name_of(name)))));
    world.store("shop-db", "one");
    assert_eq!(world.exposed(&person("boss")), ["shop-db [1]"]);
}

#[test]
fn gift_that_ended_before_the_case_still_counts() {
    let mut world = world();
    world.apply_as("lead", grant_role("bob reader shop-*", FOREVER)).unwrap();
    world.in_turn([change("lead", |change| change.is_suspended = Some(true))]);
    world.store("shop-db", "one");
    world.in_turn([revoke_role("bob reader shop-*")]);
    world.store("shop-db", "two");
    assert_eq!(world.exposed(&person("lead")), ["shop-db [1]?"]);
}

#[test]
fn key_counts_as_replaced_only_after_the_last_access() {
    let mut world = world();
    let replace_keys = |world: &mut World, epoch| {
        let epoch = Epoch(epoch);
        let tokens = [Role::Worker, Role::Manager].map(|role| {
            Action::Cluster(ClusterAction::RotateToken(role, Sealed { epoch, ..sealed() }))
        });
        world.in_turn([Action::Keys(KeysAction::UseEpoch(epoch.into()))].into_iter().chain(tokens));
    };
    let states = |world: &mut World| {
        ["manager-token", "data-key", "nodes"]
            .map(|key| world.item_state(&format!("cluster:{key}")))
    };
    world.apply_as("boss", grant_role("bob admin *", FOREVER)).unwrap();
    world.in_turn([open_case(person("boss"))]);
    assert_eq!(states(&mut world), [ItemState::Exposed; 3]);
    world.apply(None, settle("cluster:data-key", false)).unwrap_err();
    let replaced = [ItemState::Disabled, ItemState::Replaced, ItemState::Active];
    replace_keys(&mut world, 2);
    assert_eq!(states(&mut world), replaced);
    world.in_turn([settle("cluster:data-key", false), settle("cluster:nodes", false)]);
    // No one vouches for this binding, so its holder may have passed the new keys on.
    world.in_turn([revoke_role("bob admin *")]);
    assert_eq!(states(&mut world), [ItemState::Exposed; 3]);
    replace_keys(&mut world, 3);
    assert_eq!(states(&mut world), replaced);
}

#[test]
fn teams_case_hides_no_duplicate_and_reopens_on_undelete() {
    let mut world = world();
    world.store("shop-key", "a long value");
    world.store("bank-key", "a long value");
    let id = id_of("shop-key");
    world.apply_as("lead", open_case(Subject::Version(id, 1))).unwrap();
    world.item_state("shop-key");
    world.in_turn([
        Action::Secret(SecretAction::Remove(Class::Secret, id)),
        settle("shop-key", false),
    ]);
    world.item_state("shop-key");
    assert_eq!(world.state.exposure.open_cases().count(), 0);
    assert_eq!(world.exposed(&Subject::Version(id, 1)), ["shop-key [1]", "bank-key [1]"]);
    let undelete =
        TrashChange { ids: vec![id], seen: world.state.index(), step: TrashStep::Undelete };
    world.in_turn([Action::Secret(SecretAction::Trash(undelete))]);
    assert_eq!(world.item_state("shop-key"), ItemState::Exposed);
}

#[test]
fn only_a_long_field_needs_force_to_return() {
    let mut world = world();
    world.store("shop-db", r#"{"key":"the first key","level":"info"}"#);
    world.in_turn([open_case(person("lead"))]);
    world.store("shop-db", r#"{"key":"the second key","level":"debug"}"#);
    world.item_state("shop-db");
    for (value, is_allowed) in [
        (r#"{"key":"the second key","level":"info"}"#, true),
        (r#"{"key":"the first key","level":"debug"}"#, false),
    ] {
        let result =
            world.state.refuse_exposed(&Permissions::root(), &world.writing("shop-db", value));
        assert_eq!(result.is_ok(), is_allowed, "{value}");
    }
}
