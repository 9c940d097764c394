//! Tests of the steps of scheduled rotations, and of the permissions that schedules need.

use super::exposure::{adopt, open_case, person};
use super::*;
use crate::cluster::hold::TimeChange;
use crate::exposure::{CaseAction, ItemState};
use crate::keys::seal::Plaintext;
use crate::limits::CASE_PATIENCE_SECS;
use crate::name::ServiceName;
use crate::node::{Machine, Node};
use crate::schedule::plan;
use crate::secret::canary::{Decision, Failure};
use crate::secret::rotation::{
    Rotation, RotationAction, RotationChange, RoundStep, SCHEDULES_PER_AUTHOR_MAX, Schedule,
    ScheduleError, Users,
};
use crate::service::{Grant, Mode};
use crate::state::command::{ManagerDescription, NodeAction};

const DAY: u64 = 86_400;

fn act(action: RotationAction) -> Action {
    Action::Secret(SecretAction::Rotation(Box::new(action)))
}

fn change_rotation(change: RotationChange) -> Action {
    act(RotationAction::Change(id_of("shop-db"), change))
}

fn request_rounds(is_forced: bool) -> Action {
    Action::Case(CaseAction::Rotate { case: 1, key: id_of("shop-db").to_string(), is_forced })
}

fn daily(job: &str) -> Schedule {
    Schedule { job: ServiceName::parse(job).ok(), ..Schedule::every(DAY) }
}

fn spec_following_version(name: &str, version: &str) -> ServiceSpec {
    let version = VersionRef::parse(version).unwrap();
    spec_with_grants(name, vec![Grant { version, ..grant(id_of("shop-db"), "shop-db", "db") }])
}

pub(super) fn job() -> ServiceSpec {
    ServiceSpec { mode: Mode::ReplicatedJob, ..spec_following_version("shop-job", "standby") }
}

fn write(number: u32) -> Action {
    rotate(vec![NewVersion { id: id_of("shop-db"), ..new_version(0, number) }])
}

/// Returns a cluster in which `dev` has scheduled `shop-db`, and the first round is due.
fn world_with_due_round(schedule: Schedule) -> World {
    let mut world = shop();
    world.apply_as_root(schedule.job.is_some().then(|| create(job())));
    world.apply_as("dev", change_rotation(RotationChange::Set(schedule))).unwrap();
    assert_eq!(world.take_steps(), [""; 0]);
    world.now = world.later(DAY);
    world
}

impl World {
    fn db(&self) -> &Secret {
        self.state.secrets().get(id_of("shop-db")).unwrap()
    }

    fn rotation(&self) -> &Rotation {
        self.db().rotation().unwrap()
    }

    fn create_version_action(&self, has_other_user: bool) -> Action {
        let id = self.db().id;
        let expected = Some(self.db().meta.version_index);
        let version = NewVersion { id, expected, ..new_version(0, self.db().next) };
        act(RotationAction::Create(version, has_other_user))
    }

    /// Takes all steps that are due, and returns their audit records.
    fn take_steps(&mut self) -> Vec<String> {
        let mut records = Vec::new();
        while self.state.due_step(self.db(), self.now).is_some() {
            let command = at(self.now.nanos(), self.create_version_action(false));
            let applied = self.state.apply(self.state.index() + 1, command);
            records.push(applied.attribution.unwrap().detail.replacen("rotation ", "", 1));
            assert!(records.len() < 10, "{records:?}");
        }
        records
    }

    fn start_job(&mut self) -> TaskId {
        let id = TaskId::from(id_of(&self.state.index().to_string()));
        let service = id_of("shop-job").into();
        let node = NodeId::from_entropy(entropy(2));
        let task = NewTask { id, service, slot: 1, node, attempt: 0, beside: Vec::new() };
        self.apply_as_root([Action::Service(ServiceAction::ChangeTasks(vec![
            TaskChange::Create(task),
        ]))]);
        id
    }

    fn exit(&mut self, task: TaskId, code: i32) {
        let existing = self.state.tasks().get(task).unwrap();
        let state = if code == 0 { TaskState::Complete } else { TaskState::Failed };
        let status = TaskStatus { state, exit_code: Some(code), ..existing.status.clone() };
        let report = TaskReport { task, status, held: None, seen: 0 };
        self.apply_as_root([Action::Service(ServiceAction::ReportTasks(
            existing.node,
            vec![report],
        ))]);
    }

    fn run_job(&mut self, code: i32) -> Vec<String> {
        let task = self.start_job();
        self.exit(task, code);
        self.take_steps()
    }
}

#[test]
fn missed_rounds_run_once_and_destroy_older_versions() {
    let mut world = world_with_due_round(daily("shop-job"));
    assert_eq!(world.take_steps(), ["started", "created v2", "runs job shop-job"]);
    assert_eq!(world.db().current(), 1);
    assert_eq!(world.run_job(0), ["completed: v2 is current"]);
    world.now = world.later(9 * DAY);
    assert_eq!(world.take_steps(), [""; 0], "an outage this long starts a hold");
    world.apply_as_root([TimeChange::EndHold.into()]);
    assert_eq!(world.take_steps(), ["started", "created v3 and destroyed v1", "runs job shop-job"]);
    assert_eq!(world.run_job(0), ["completed: v3 is current"]);
    assert_eq!((world.rotation().rounds, world.rotation().next_at), (2, world.later(DAY)));
}

#[test]
fn failed_job_is_retried_with_the_same_version() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.take_steps();
    for delay in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 2_048, 3_600, 3_600] {
        assert!(world.run_job(3).concat().starts_with("failed: job shop-job exited with status 3"));
        world.now = world.later(delay);
        assert_eq!(world.rotation().retry_at, Some(world.now));
        assert_eq!(world.take_steps(), ["runs job shop-job"]);
        assert!(world.rotation().failure.is_some());
    }
    world.now = world.later(600);
    assert!(world.take_steps()[0].contains("did not finish within"));
    world.apply_as_root([update(job())]);
    assert_eq!(world.run_job(0), ["is no longer stuck", "completed: v2 is current"]);
}

#[test]
fn earlier_run_delays_a_round_and_proves_nothing() {
    let mut world = world_with_due_round(daily("shop-job"));
    let task = world.start_job();
    assert_eq!(world.take_steps(), ["started"]);
    world.now = world.later(60);
    assert!(world.take_steps()[0].starts_with("stuck: an earlier run of job shop-job"));
    world.now = world.later(540);
    assert_eq!(world.take_steps(), ["stops an earlier run of job shop-job"]);
    world.exit(task, 0);
    assert_eq!(world.take_steps(), ["created v2", "runs job shop-job"]);
}

#[test]
fn canceled_run_that_starts_late_delays_nothing() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.take_steps();
    world.apply_as_root([change_rotation(RotationChange::Cancel)]);
    world.start_job();
    world.apply_as_root([change_rotation(RotationChange::Start)]);
    assert_eq!(world.take_steps(), ["stops an earlier run of job shop-job"]);
}

#[test]
fn version_from_an_outdated_view_is_ignored() {
    let rollback =
        Action::Secret(SecretAction::Rollback(Class::Secret, vec![id_of("shop-db")], vec![]));
    for change in [
        rollback,
        create(spec_following_version("shop-old", "1")),
        change_rotation(RotationChange::Cancel),
    ] {
        let mut world = world_with_due_round(daily(""));
        world.apply_as_root([write(2), change_rotation(RotationChange::Start)]);
        world.apply_as_root([change, world.create_version_action(false)]);
        assert_eq!((world.db().next, world.db().versions.len()), (3, 2));
    }
}

#[test]
fn audit_does_not_name_another_teams_service() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.apply_as_root([write(2), create(spec_following_version("bank-old", "1"))]);
    assert_eq!(world.take_steps(), ["started", "stuck: it is waiting for another team's service"]);
}

#[test]
fn untested_version_can_never_be_activated() {
    let targets = vec![(id_of("shop-db"), VersionRef::Number(2))];
    let activate = Action::Secret(SecretAction::Activate(Class::Secret, targets, 0));
    for end in [RotationChange::Cancel, RotationChange::Remove] {
        let mut world = world_with_due_round(daily("shop-job"));
        world.take_steps();
        for action in [write(3), activate.clone(), change_rotation(RotationChange::Set(daily("")))]
        {
            assert!(world.apply(None, action).unwrap_err().to_string().contains("--cancel"));
        }
        world.apply_as_root([change_rotation(end)]);
        assert!(world.apply(None, activate.clone()).is_err());
        assert_eq!(world.run_job(0), [""; 0]);
    }
}

#[test]
fn failed_canary_halts_until_an_operator_decides() {
    let mut world = world_with_due_round(Schedule { canary: 1, ..daily("") });
    assert_eq!(world.take_steps(), ["started", "created v2", "started the canary of v2"]);
    let failure = Some(Failure { service: "shop-web".into(), reason: "it exited".into() });
    let decision = Decision { class: Class::Secret, targets: vec![(world.db().id, 2)], failure };
    world.apply_as_root([Action::Secret(SecretAction::EndCanary(Box::new(decision)))]);
    world.now = world.later(9 * DAY);
    assert_eq!(world.take_steps(), ["halted: the canary of v2 failed"]);
    let targets = vec![(world.db().id, VersionRef::Number(2))];
    for (decision, next) in [
        (Action::Secret(SecretAction::Activate(Class::Secret, targets, 0)), "completed: v2"),
        (change_rotation(RotationChange::Start), "created v3 and destroyed v2"),
        (write(3), "abandoned"),
    ] {
        let mut world = world.clone();
        world.apply_as_root([decision]);
        assert!(world.take_steps()[0].starts_with(next), "{next}");
        assert_eq!(world.rotation().failure, None);
        assert!([world.db().current(), world.db().standby()].contains(&1), "{next}");
    }
}

#[test]
fn schedule_needs_permissions_and_a_suitable_job() {
    let mut world = shop();
    let no_standby = ServiceSpec {
        mode: Mode::ReplicatedJob,
        ..spec_following_version("shop-blind", "current")
    };
    world.apply_as_root([create(no_standby), create(ServiceSpec { replicas: 0, ..job() })]);
    let users = Users::parse("a,b").ok();
    for (session, schedule, expected) in [
        ("ci", daily(""), "shop-db"),
        ("dev", daily("bank-job"), "bank-job"),
        ("dev", Schedule::every(3_599), "once an hour"),
        ("dev", daily("shop-web"), "--mode replicated-job"),
        ("dev", daily("shop-job"), "at least one replica"),
        ("dev", daily("shop-blind"), "shop-db@standby"),
        ("dev", Schedule { users, ..daily("shop-later") }, "must have the fields"),
        ("dev", Schedule { length: 7, ..daily("") }, "--rotate-length"),
    ] {
        let error = world.error_for(session, change_rotation(RotationChange::Set(schedule)));
        assert!(error.contains(expected), "{expected}: {error}");
    }
    world.apply_as("boss", change_rotation(RotationChange::Set(daily("bank-job")))).unwrap();
    assert!(world.take_steps()[0].contains("job bank-job does not exist"));
    assert!(world.error_for("dev", change_rotation(RotationChange::Start)).contains("bank-job"));
    assert_ne!(world.error_for("dev", world.create_version_action(false)), "");
}

#[test]
fn job_that_matches_only_dedicated_managers_stops_the_schedule() {
    let mut world = world_with_due_round(daily("shop-job"));
    let Node { id, addr, hostname, engine_version, level, .. } =
        Node::clone(world.state.nodes().next().unwrap());
    let machine = Some(Machine { is_dedicated: true, ..Machine::default() });
    let description = ManagerDescription { addr, hostname, engine_version, level, machine };
    world.apply_as_root([Action::Node(NodeAction::DescribeManager(id, description))]);

    let steps = world.take_steps();
    assert!(steps.concat().contains("only dedicated managers match job shop-job"), "{steps:?}");
    assert_eq!(world.db().versions.len(), 1);
}

#[test]
fn schedules_per_author_are_limited() {
    let mut world = shop();
    for name in (0..SCHEDULES_PER_AUTHOR_MAX).map(|number| format!("shop-{number}")) {
        world.apply_as_root([secret(&name)]);
        let set = RotationAction::Change(id_of(&name), RotationChange::Set(daily("")));
        world.apply_as("dev", act(set)).unwrap();
    }
    assert!(
        world
            .error_for("dev", change_rotation(RotationChange::Set(daily(""))))
            .contains("already has")
    );
    world.apply_as("lead", change_rotation(RotationChange::Set(daily("")))).unwrap();
}

#[test]
fn round_stops_when_its_author_loses_permissions() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.take_steps();
    world.apply_as_root([revoke_role("dev developer shop-*")]);
    assert!(world.run_job(0).concat().ends_with("--rotate-every 1d shop-db"));
    world.apply_as_root([change_rotation(RotationChange::Set(daily("shop-job")))]);
    assert_eq!(world.take_steps(), ["completed: v2 is current"]);
}

#[test]
fn restored_round_is_paused_and_tested_again() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.take_steps();
    let task = world.start_job();
    world.exit(task, 0);
    let node = Node::clone(world.state.nodes().next().unwrap());
    world.state = world.state.into_single_node(node);
    assert!(world.take_steps().concat().starts_with("stuck: it is paused"));
    world.apply_as_root([change_rotation(RotationChange::Start)]);
    assert_eq!(world.take_steps(), ["runs job shop-job"]);
    assert!(matches!(world.rotation().step, RoundStep::Testing { version: 2, .. }));
}

#[test]
fn restored_job_does_not_run_while_paused() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.take_steps();
    let node = Node::clone(world.state.nodes().next().unwrap());
    let starts_job = |world: &World| {
        let changes = plan(&world.state, world.now, &mut || id_of("task").into()).changes;
        let job = id_of("shop-job").into();
        changes
            .iter()
            .any(|change| matches!(change, TaskChange::Create(task) if task.service == job))
    };
    assert!(starts_job(&world));
    world.state = world.state.into_single_node(node);
    assert!(!starts_job(&world));
    world.apply_as_root([change_rotation(RotationChange::Start)]);
    world.take_steps();
    assert!(starts_job(&world));
}

#[test]
fn setting_the_time_back_repairs_a_schedule() {
    let mut world = world_with_due_round(daily("shop-job"));
    let correct_time = world.now;
    world.now = world.later(400 * DAY);
    world.apply_as_root([change_rotation(RotationChange::Start)]);
    world.take_steps();
    world.run_job(0);
    world.set_back(correct_time);
    assert_eq!(world.rotation().next_at, world.later(DAY));
    assert_eq!(world.rotation().last_at, Some(world.now));
}

#[test]
fn users_alternate_and_other_fields_are_kept() {
    let schedule = Schedule { users: Users::parse("a,b").ok(), ..daily("job") };
    let object =
        |user, password| format!(r#"{{"password":"{password}","port":1,"username":"{user}"}}"#);
    for (before, after) in [("a", "b"), ("b", "a"), ("old", "a")] {
        let current = Plaintext::new(object(before, "x").into());
        let next = schedule.next_object(&current, &Plaintext::new(b"y".into())).unwrap();
        assert_eq!(next.expose(), object(after, "y").as_bytes());
    }
    for text in ["a", "a,A", "a,", "a,b,c", "a,b'"] {
        assert_eq!(Users::parse(text), Err(ScheduleError::Users), "{text}");
    }
}

#[test]
fn manual_write_cannot_displace_a_version_in_use() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.apply_as_root([write(2), create(spec_following_version("shop-old", "1"))]);
    assert!(world.apply(None, write(3)).unwrap_err().to_string().contains("would disable it"));
    world.apply_as_root([change_rotation(RotationChange::Remove), write(3)]);
}

#[test]
fn round_waits_for_the_schedules_former_job() {
    let mut world = world_with_due_round(daily("shop-job"));
    let task = world.start_job();
    let other =
        ServiceSpec { mode: Mode::ReplicatedJob, ..spec_following_version("shop-new", "standby") };
    world.apply_as_root([create(other), change_rotation(RotationChange::Set(daily("shop-new")))]);
    assert_eq!(world.take_steps(), ["started"]);
    world.exit(task, 0);
    assert_eq!(world.take_steps(), ["created v2", "runs job shop-new"]);
}

#[test]
fn repaired_job_gets_its_full_timeout() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.take_steps();
    world.apply_as_root([update(ServiceSpec { replicas: 0, ..job() })]);
    world.take_steps();
    assert_eq!(world.rotation().failure.as_ref().unwrap().service, "shop-job");
    world.now = world.later(DAY);
    world.apply_as_root([update(job())]);
    assert_eq!(world.take_steps(), ["is no longer stuck"]);
}

#[test]
fn recreated_schedule_must_specify_its_job() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.apply_as_root([change_rotation(RotationChange::Remove)]);
    let refusal = world.apply(None, change_rotation(RotationChange::Set(daily("")))).unwrap_err();
    assert!(refusal.to_string().contains("Pass --rotate-job"));
}

#[test]
fn wrong_manual_value_can_still_be_rolled_back() {
    let mut world = world_with_due_round(daily("shop-job"));
    world.apply_as_root([write(2)]);
    assert_eq!(world.take_steps(), ["started", "runs job shop-job"]);
    assert_eq!(world.clone().run_job(0)[0], "created v3 and destroyed v1");
    assert!(world.run_job(1).concat().starts_with("failed"));
    world.apply_as_root([Action::Secret(SecretAction::Rollback(
        Class::Secret,
        vec![world.db().id],
        vec![],
    ))]);
    world.now = world.later(1);
    assert_eq!(world.take_steps()[0], "created v3 and destroyed v2");
}

#[test]
fn failed_run_outside_a_round_is_reported() {
    let mut world = shop();
    world.apply_as_root([change_rotation(RotationChange::Set(daily("shop-job"))), create(job())]);
    assert!(world.run_job(1).concat().starts_with("stuck: the last run of job shop-job failed"));
    assert_eq!(world.run_job(0), ["is no longer stuck"]);
}

#[test]
fn canary_without_services_is_skipped() {
    let mut world = world_with_due_round(Schedule { canary: 1, ..daily("") });
    world.apply_as_root([Action::Service(ServiceAction::Remove(id_of("shop-web").into()))]);
    assert!(world.take_steps()[2].ends_with("no service could take part in a canary"));
    assert_eq!(world.state.canary_outcome(world.db().id), None);
}

#[test]
fn round_warns_about_an_untested_canary_and_continues() {
    let mut world = world_with_due_round(Schedule { canary: 1, ..daily("") });
    world.take_steps();
    let decision =
        Decision { class: Class::Secret, targets: vec![(world.db().id, 2)], failure: None };
    world.apply_as_root([Action::Secret(SecretAction::EndCanary(Box::new(decision)))]);
    assert_eq!(world.take_steps(), ["completed: v2 is current"]);
    assert_eq!(world.state.delivery_problems(world.now).untested_canaries.len(), 1);
}

#[test]
fn whoever_may_rotate_can_force_only_a_waiting_round() {
    let mut world = shop();
    world.apply_as_root([
        write(2),
        create(spec_following_version("shop-old", "1")),
        create(ServiceSpec {
            mode: Mode::ReplicatedJob,
            ..spec_following_version("bank-job", "standby")
        }),
        change_rotation(RotationChange::Set(daily("bank-job"))),
    ]);
    let force = || change_rotation(RotationChange::Force);
    assert!(world.error_for("dev", force()).contains("bank-job"));
    world.apply_as_root([change_rotation(RotationChange::Start)]);
    world.take_steps();
    assert!(world.error_for("ci", force()).contains("shop-db"));
    world.apply_as("dev", force()).unwrap();
}

#[test]
fn case_runs_rounds_until_the_job_disables_the_version() {
    let mut world = shop();
    world.in_turn([Action::Service(ServiceAction::Remove(id_of("shop-web").into()))]);
    // The subject's own service would hold up the second round.
    for action in [
        create(job()),
        create(spec_following_version("shop-pin", "1")),
        change_rotation(RotationChange::Set(daily("shop-job"))),
    ] {
        world.apply_as("dev", action).unwrap();
    }
    world.in_turn([open_case(person("dev"))]);
    let request = || request_rounds(false);
    for key in ["schedule:shop-db", "service:shop-job"] {
        assert!(!world.item_state(key).is_closed());
        assert!(world.error_for("lead", request()).contains(key));
        world.apply_as("lead", adopt(key)).unwrap();
    }
    world.apply_as("lead", request()).unwrap();
    assert_eq!(world.item_state("shop-db"), ItemState::Exposed);
    world.take_steps();
    assert_eq!(world.run_job(0), ["completed: v2 is current"]);
    assert_eq!(world.item_state("shop-db"), ItemState::Held);
    assert_eq!(world.take_steps()[0], "created v3 and destroyed v1");
    assert_eq!(world.item_state("shop-db"), ItemState::Replaced);
    world.run_job(0);
    assert_eq!(world.item_state("shop-db"), ItemState::Disabled);
    assert_eq!(world.take_steps(), [""; 0]);
}

#[test]
fn failed_canary_says_that_an_exposed_version_stays() {
    let mut world = shop();
    world.in_turn([open_case(person("dev"))]);
    world.item_state("shop-db");
    let id = id_of("shop-db");
    let failure = Some(Failure { service: "shop-web".to_owned(), reason: "it failed".to_owned() });
    let decision = Decision { class: Class::Secret, targets: vec![(id, 2)], failure };
    world.in_turn([
        rotate(vec![NewVersion { id, activate: false, canary: 1, ..new_version(0, 2) }]),
        Action::Secret(SecretAction::EndCanary(Box::new(decision))),
    ]);
    let outcome = format!("{:?}", world.state.canary_outcome(id));
    assert!(outcome.contains("was exposed (case 1)"), "{outcome}");
}

#[test]
fn puppets_schedule_without_a_job_disables_nothing() {
    let mut world = shop();
    world.apply_as("lead", grant_role("app developer shop-*", FOREVER)).unwrap();
    world.apply_as("app", change_rotation(RotationChange::Set(daily("")))).unwrap();
    world.in_turn([open_case(person("lead"))]);
    assert_eq!(world.item_state("schedule:shop-db"), ItemState::Active);
    for _ in 0..2 {
        world.apply_as("dev", change_rotation(RotationChange::Start)).unwrap();
        world.take_steps();
    }
    assert_eq!((world.db().current(), world.item_state("shop-db")), (3, ItemState::Replaced));
}

#[test]
fn rounds_disable_only_what_the_job_manages() {
    type Preparation = fn(&mut World);
    let rows: [(&str, &str, Preparation); 4] = [
        ("no job", "", |_| {}),
        ("a manual write", "shop-job", |world| world.in_turn([write(2)])),
        ("an earlier schedule", "", |world| {
            world.in_turn([change_rotation(RotationChange::Start)]);
            world.take_steps();
            world.in_turn([create(job()), change_rotation(RotationChange::Set(daily("shop-job")))]);
        }),
        ("another user", "shop-job", |world| {
            world.in_turn([change_rotation(RotationChange::Start)]);
            world.in_turn([world.create_version_action(true)]);
        }),
    ];
    for (row, job_name, prepare) in rows {
        let mut world = shop();
        world.in_turn((!job_name.is_empty()).then(|| create(job())));
        world.in_turn([
            change_rotation(RotationChange::Set(daily(job_name))),
            open_case(person("app")),
        ]);
        world.item_state("shop-db");
        prepare(&mut world);
        world.in_turn([request_rounds(false)]);
        for _ in 0..5 {
            world.item_state("shop-db");
            let mut steps = world.take_steps();
            while steps.iter().any(|step| step.starts_with("runs job")) {
                steps = world.run_job(0);
            }
        }
        assert!(world.rotation().rounds >= 2, "{row}");
        assert_eq!(world.item_state("shop-db"), ItemState::Replaced, "{row}");
    }
}

#[test]
fn case_forces_a_later_round_once_it_is_late() {
    let mut world = shop();
    world.in_turn([
        create(spec_following_version("shop-pin", "1")),
        change_rotation(RotationChange::Set(daily(""))),
        open_case(person("app")),
    ]);
    world.item_state("shop-db");
    world.in_turn([request_rounds(true)]);
    for _ in 0..3 {
        world.item_state("shop-db");
        world.take_steps();
    }
    assert_eq!((world.rotation().step, world.rotation().is_forced), (RoundStep::Waiting, false));
    world.now = world.later(CASE_PATIENCE_SECS);
    world.item_state("shop-db");
    assert!(world.rotation().is_forced);
}

#[test]
fn user_outside_the_schedule_is_noticed() {
    let schedule = Schedule { users: Users::parse("app_a,app_b").ok(), ..daily("shop-job") };
    for (user, expected) in [("APP_A", false), ("app_b", false), ("legacy", true)] {
        let current = Plaintext::new(format!(r#"{{"password":"x","username":"{user}"}}"#).into());
        assert_eq!(schedule.has_other_user(&current), expected, "{user}");
    }
}
