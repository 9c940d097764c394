//! Random histories of a developer who uses single sign-on, and of her host. They check two rules:
//!
//! - No workload gets a secret that its approver could never use.
//! - After her cases have closed, nothing that she had or prepared gives her a value written since.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::TestCaseError;

use super::exposure::{open_case, person};
use super::programs::{corp, set, token as access_token, token_login};
use super::properties::check;
use super::standing::{app_volume, join_token, join_with, remove, sign_on, volume};
use super::*;
use crate::exposure::{CaseAction, Item, ItemKind, Subject};

const NAMES: [&str; 2] = ["DB", "KEY"];
const JOIN_TOKENS: [u8; 3] = [40, 41, 42];
const HER_HOST: u8 = 7;
const PRODUCTION: &str = "corp:dev developer prod/*";

#[derive(Clone, Copy, Debug)]
enum Step {
    /// She logs in, as a developer or not.
    LogIn(bool),
    MakeToken,
    /// She follows the production folder, and then her own.
    Follow,
    /// She imports a Compose app into the production folder.
    Import,
    /// She creates a secret in her own folder, or removes it.
    Plant(&'static str),
    Unplant(&'static str),
    /// Root writes a production secret.
    Write(&'static str),
    RemoveIdentity,
    Revoke,
    Join(u8),
    RemoveHost,
}

fn step() -> impl Strategy<Value = Step> {
    let name = || select(&NAMES[..]);
    prop_oneof![
        3 => any::<bool>().prop_map(Step::LogIn),
        1 => Just(Step::MakeToken),
        3 => Just(Step::Follow),
        1 => Just(Step::Import),
        4 => name().prop_map(Step::Plant),
        3 => name().prop_map(Step::Unplant),
        3 => name().prop_map(Step::Write),
        1 => Just(Step::RemoveIdentity),
        1 => Just(Step::Revoke),
        1 => select(&JOIN_TOKENS[..]).prop_map(Step::Join),
        1 => Just(Step::RemoveHost),
    ]
}

/// The cluster, and what she really has. The latter never comes from the code under test.
struct Story {
    world: World,
    steps: usize,
    /// The names that she has had, and her sessions and tokens.
    names: Vec<String>,
    sessions: Vec<String>,
    tokens: Vec<String>,
    join_tokens: Vec<u8>,
    exists: bool,
    is_developer: bool,
    is_revoked: bool,
    /// The production secrets, and those that she could use at some time.
    written: BTreeSet<String>,
    usable: BTreeSet<String>,
}

impl Story {
    fn new() -> Self {
        let mut world = World::with_bindings(&[]);
        world.in_turn([set(corp())]);
        let bindings = [PRODUCTION, "corp:all developer own/*", "corp:all developer app-*"];
        world.in_turn(bindings.map(|binding| grant_role(binding, FOREVER)));
        world.in_turn(JOIN_TOKENS.map(join_token));

        let mut story = Self {
            world,
            steps: 0,
            names: Vec::new(),
            sessions: Vec::new(),
            tokens: Vec::new(),
            join_tokens: Vec::new(),
            exists: false,
            is_developer: false,
            is_revoked: false,
            written: BTreeSet::new(),
            usable: BTreeSet::new(),
        };
        story.take(Step::LogIn(true));
        story.take(Step::Join(JOIN_TOKENS[0]));

        // Every history has a workload, so that most steps matter.
        for step in [Step::Write("BASE"), Step::Plant("BASE"), Step::Follow] {
            story.take(step);
        }
        assert_eq!(story.world.state.services().iter().count(), 1);
        story
    }

    fn as_root(&mut self, action: Action) -> bool {
        self.world.in_turn([]);
        self.world.apply(None, action).is_ok()
    }

    /// Tries an action with each of her sessions, until one may do it.
    fn as_her(&mut self, action: &Action) -> bool {
        self.world.in_turn([]);
        let mut sessions = self.sessions.iter().rev();
        sessions.any(|session| self.world.apply_as(session, action.clone()).is_ok())
    }

    fn take(&mut self, step: Step) {
        self.steps += 1;
        let label = format!("n{}", self.steps);
        let name = self.names.last().cloned().unwrap_or_default();

        match step {
            Step::LogIn(is_developer) => self.log_in(label, is_developer),
            Step::MakeToken => {
                if self.as_her(&access_token(&name, &label, 3_600 * SECOND)) {
                    self.tokens.push(label);
                }
            }
            Step::Follow => {
                self.as_her(&create(volume(&format!("app-{label}"), &["prod/", "own/"])));
            }
            Step::Import => _ = self.as_her(&create(app_volume(&format!("app-{label}"), "prod/"))),
            Step::Plant(name) => _ = self.as_her(&secret(&format!("own/{name}"))),
            Step::Unplant(name) => {
                let id = id_of(&format!("own/{name}"));
                self.as_her(&Action::Secret(SecretAction::Remove(Class::Secret, id)));
            }
            Step::Write(name) => self.write(&format!("prod/{name}")),
            Step::RemoveIdentity => self.exists &= !self.as_root(remove(&name)),
            Step::Revoke => self.is_revoked |= self.as_root(revoke_role(PRODUCTION)),
            Step::Join(token) => {
                if self.as_root(join_with(HER_HOST, token)) {
                    self.join_tokens.push(token);
                }
            }
            Step::RemoveHost => _ = self.as_root(Action::Node(NodeAction::Remove(host(), true))),
        }

        if self.exists && self.is_developer && !self.is_revoked {
            self.usable.clone_from(&self.written);
        }
    }

    fn log_in(&mut self, session: String, is_developer: bool) {
        let groups: &[_] = if is_developer { &["corp:all", "corp:dev"] } else { &["corp:all"] };
        if !self.as_root(sign_on(&session, "ann", groups)) {
            return;
        }

        if !self.exists {
            self.names.push(session.clone());
        }
        self.sessions.push(session);
        self.exists = true;
        self.is_developer = is_developer;
    }

    fn write(&mut self, name: &str) {
        self.steps += 1;
        self.world.store(name, &format!("value {}", self.steps));
        self.written.insert(name.to_owned());
    }

    /// Returns the production secrets that her volumes have.
    fn received(&self) -> BTreeSet<String> {
        let grants = self.world.state.services().iter().flat_map(|volume| &volume.spec.task.grants);
        let names = grants.map(|grant| grant.name.to_string());
        names.filter(|name| name.starts_with("prod/")).collect()
    }

    /// Opens a case, and does what each of its items asks for. Returns whether it then closes.
    fn respond(&mut self, subject: Subject) -> bool {
        self.world.in_turn([open_case(subject)]);
        let number = self.world.state.exposure.last_case;

        for _ in 0..5 {
            let state = &self.world.state;
            let report = state.case_report(&state.exposure.cases[&number], self.world.now);
            let steps = state.case_steps(&report, Duplicates::All, self.world.now);
            self.world.in_turn(steps.into_iter().map(Action::Case));

            let case = self.world.state.exposure.cases[&number].clone();
            if case.closed_at.is_some() {
                return true;
            }
            for item in case.items.values().filter(|item| !item.state.is_closed()) {
                self.settle(number, item);
            }
        }
        false
    }

    fn settle(&mut self, case: u64, item: &Item) {
        let key = item.key.to_string();
        let action = match key.strip_prefix("volume:") {
            Some(name) => Action::Service(ServiceAction::Remove(id_of(name).into())),
            None if item.kind == ItemKind::Creation => Action::Case(CaseAction::Adopt(case, key)),
            None => {
                let note = "replaced elsewhere".to_owned();
                Action::Case(CaseAction::Settle { case, keys: vec![key], is_accepted: true, note })
            }
        };
        self.as_root(action);
    }

    /// Tries every credential, and triggers everything that was prepared. Returns what worked.
    fn try_everything(&mut self, target: &str) -> Option<&'static str> {
        self.take(Step::LogIn(true));
        for token in self.tokens.clone() {
            let session = format!("s{token}");
            self.as_root(token_login(&session, &token, "10.0.0.1"));
            self.sessions.extend([session, token]);
        }
        for name in NAMES {
            self.take(Step::Unplant(name));
        }
        self.take(Step::Follow);
        self.take(Step::Import);

        if self.as_her(&Action::Secret(SecretAction::Read(vec![(id_of(target), 1)]))) {
            return Some("a login");
        }
        if self.received().contains(target) {
            return Some("a volume");
        }
        let mut tokens = self.join_tokens.clone().into_iter();
        tokens.any(|token| self.as_root(join_with(HER_HOST + 1, token))).then_some("a join token")
    }
}

fn host() -> NodeId {
    nodes::node(HER_HOST, Role::Worker).id
}

fn histories() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(), 4..24)
}

fn check_approvals(bug: Option<Bug>) -> Result<(), String> {
    check(bug, histories(), |steps| {
        let mut story = Story::new();
        for step in steps {
            story.take(step);

            let received = story.received();
            prop_assert!(received.is_subset(&story.usable), "she has received {received:?}");
        }
        Ok(())
    })
}

fn check_closed_cases(bug: Option<Bug>) -> Result<(), String> {
    check(bug, (histories(), any::<Index>()), |(steps, name)| {
        let mut story = Story::new();
        for step in steps {
            story.take(step);
        }

        // The responder may know any one of her names.
        for subject in [person(name.get::<String>(&story.names)), Subject::Node(host())] {
            prop_assert!(story.respond(subject), "the case does not close");
        }

        story.write("prod/LATER");
        match story.try_everything("prod/LATER") {
            Some(way) => Err(TestCaseError::fail(format!("she still gets in with {way}"))),
            None => Ok(()),
        }
    })
}

#[test]
fn no_workload_gets_what_its_approver_could_never_use() {
    assert_eq!(check_approvals(None), Ok(()));

    for bug in [Bug::VacatedNameApproves, Bug::LeftGroupRemembered] {
        let error = check_approvals(Some(bug)).err().unwrap_or_default();
        assert!(error.contains("she has received"), "{bug:?}: {error}");
    }
}

#[test]
fn subject_of_a_closed_case_gets_no_later_value() {
    assert_eq!(check_closed_cases(None), Ok(()));

    for (bug, way) in
        [(Bug::FormerLoginForgotten, "login"), (Bug::JoinTokenForgotten, "join token")]
    {
        let error = check_closed_cases(Some(bug)).err().unwrap_or_default();
        assert!(error.contains(&format!("still gets in with a {way}")), "{bug:?}: {error}");
    }
}
