//! Property tests over random histories of grants, group changes and logins. They also verify that
//! each property fails when the corresponding bug is deliberately enabled.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::requests::{close_request, open_request};
use super::*;
use crate::access::{Batch, PolicyFile, RequiredPermission, Verdict as Closed};
use crate::name::Folded;
use crate::state::command::{SecretAction, ServiceAction};

const PEOPLE_HERE: [&str; 4] = ["ann", "ben", "cat", "dan"];
const GROUPS: [&str; 2] = ["red", "blue"];
const PATTERNS: [&str; 6] = ["*", "a-*", "a-b-*", "a-x", "b-*", "b"];
const SECRETS: [&str; 6] = ["a-x", "A-b-y", "a-z", "ab", "b", "B-z"];
const SERVICES_HERE: [&str; 2] = ["a-web", "b-web"];
/// Expiry times in seconds. All test actions run before the first expiry, and sessions outlast the
/// second.
const ENDS: [u64; 3] = [100, 200, u64::MAX];

type Verdict = Result<(), TestCaseError>;

fn any_expiry() -> impl Strategy<Value = Timestamp> {
    select(&ENDS[..]).prop_map(|secs| Timestamp::from_nanos(secs.saturating_mul(SECOND)))
}

fn some_binding() -> impl Strategy<Value = Binding> {
    let identities = select([&PEOPLE_HERE[..], &GROUPS].concat());
    let roles = prop_oneof![Just(Bound::Admin), select(Bound::ALL)];
    (identities, roles, select(&PATTERNS[..]), any_expiry())
        .prop_map(|(name, role, names, until)| binding(&format!("{name} {role} {names}"), until))
}

fn access_action() -> impl Strategy<Value = Action> {
    let person = || select(&PEOPLE_HERE[..]);
    prop_oneof![
        4 => some_binding().prop_map(|binding| Action::Access(PolicyChange::Grant(binding))),
        1 => some_binding().prop_map(|binding| Action::Access(PolicyChange::Revoke(binding))),
        2 => (select(&GROUPS[..]), person()).prop_map(|(group, member)| join(group, member)),
        1 => person().prop_map(|name| invite(name, "stolen")),
        1 => (person(), any_expiry()).prop_map(|(name, until)| change(name, |change| change.until = Some(until))),
        1 => (person(), any::<bool>()).prop_map(|(name, is_suspended)| change(name, |change| change.is_suspended = Some(is_suspended))),
    ]
}

/// Generates a cluster with a random policy and all the test secrets and services.
fn world() -> impl Strategy<Value = World> {
    let mut start = World::with_bindings(&[&PEOPLE_HERE[..], &["nobody"]].concat());
    start.apply_as_root(
        GROUPS.map(|group| join(group, "nobody")).into_iter().chain(SECRETS.map(secret)),
    );
    start.apply_as_root([
        create(spec_with_secrets("a-web", &["a-x", "b"])),
        create(spec_with_secrets("b-web", &["B-z"])),
    ]);
    let actions = prop::collection::vec(access_action(), 0..14);
    actions.prop_map(move |actions| {
        let mut world = start.clone();
        for action in actions.into_iter().chain(PEOPLE_HERE.map(|name| invite(name, name))) {
            world.apply(None, action).ok();
        }
        world
    })
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let people = self.state.policy().identities().map(|identity| {
            (&identity.name, &identity.groups, identity.until, identity.is_suspended)
        });
        f.debug_list()
            .entries(self.state.policy().bindings().map(ToString::to_string))
            .entries(people)
            .finish()
    }
}

/// Returns everything that a session should be allowed to do, now and after each expiry time. This
/// is a reference implementation that does not use `Permissions`.
fn expected(world: &World, session: &str) -> Vec<(Timestamp, Verb, Of, &'static str)> {
    let permissions = world.permissions(session);
    let Some(identity) = permissions.identity().filter(|identity| !identity.is_suspended) else {
        return Vec::new();
    };
    let applies = |binding: &&Binding| {
        binding.identity == identity.name || identity.groups.contains(&binding.identity)
    };
    let mut allowed = Vec::new();
    for (binding, secs) in world
        .state
        .policy()
        .bindings()
        .filter(applies)
        .flat_map(|binding| [1, 100, 200].map(|secs| (binding, secs)))
    {
        let time = Timestamp::from_nanos(secs * SECOND);
        let pattern = binding.names.as_str();
        for (verb, kind, name) in
            access_queries().filter(|_| time < binding.until.min(identity.until))
        {
            let folded = name.to_lowercase();
            let is_match = match (kind.has_names(), pattern.strip_suffix('*')) {
                (false, _) => verb == Verb::See || pattern == "*",
                (true, Some(prefix)) => folded.starts_with(prefix),
                (true, None) => folded == pattern,
            };
            allowed.extend(
                (is_match && binding.role.allows(verb, kind)).then_some((time, verb, kind, name)),
            );
        }
    }
    allowed
}

fn access_queries() -> impl Iterator<Item = (Verb, Of, &'static str)> {
    let permissions = [
        (Verb::See, Of::Secret),
        (Verb::Read, Of::Secret),
        (Verb::Use, Of::Secret),
        (Verb::Write, Of::Access),
    ];
    let named_questions =
        permissions.into_iter().flat_map(|(verb, kind)| SECRETS.map(|name| (verb, kind, name)));
    named_questions.chain([(Verb::See, Of::Node, ""), (Verb::Write, Of::Cluster, "")])
}

/// An action that one of the colluding users attempts.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a test has only a few")]
enum Attempt {
    Single(Action),
    /// Requests a temporary role, which each of the users then tries to approve.
    Request(Binding),
    Batch(Vec<Action>),
}

fn single_attempts() -> BoxedStrategy<Attempt> {
    access_action().prop_map(Attempt::Single).boxed()
}

fn requests() -> BoxedStrategy<Attempt> {
    some_binding().prop_map(Attempt::Request).boxed()
}

fn batches() -> BoxedStrategy<Attempt> {
    prop::collection::vec(access_action(), 1..4).prop_map(Attempt::Batch).boxed()
}

impl World {
    fn attempt(
        &mut self,
        session: &str,
        sessions: &[String],
        attempt: Attempt,
    ) -> Result<(), Refusal> {
        let name = |world: &Self, session: &str| {
            world
                .permissions(session)
                .identity()
                .map_or_else(|| "nobody".to_owned(), |identity| identity.name.to_string())
        };
        match attempt {
            Attempt::Single(action) => self.apply_as(session, action),
            Attempt::Batch(actions) => {
                let step = |action| if let Action::Access(step) = action { step } else { panic!() };
                let index = self.state.policy().index();
                let steps = actions.into_iter().map(step).collect();
                self.apply_as(session, Action::Access(PolicyChange::Apply(Batch { index, steps })))
            }
            Attempt::Request(Binding { role, names, until, .. }) => {
                let id = format!("r{}", self.state.index());
                let requester = name(self, session);
                self.apply_as(
                    session,
                    open_request(
                        &id,
                        &format!("{requester} {role} {names}"),
                        until.secs().min(300) - 1,
                    ),
                )?;
                for other in sessions {
                    let approver = name(self, other);
                    let approved =
                        self.apply_as(other, close_request(&id, Closed::Approved, Some(&approver)));
                    assert!(
                        approved.is_err() || approver != requester,
                        "{requester} approved their own request"
                    );
                }
                Ok(())
            }
        }
    }
}

/// Checks that Ann and Ben gain no permissions by colluding, even if they log in with every
/// invitation that they create.
fn check_no_escalation(bug: Option<Bug>, attempts: BoxedStrategy<Attempt>) -> Result<(), String> {
    let history = prop::collection::vec((any::<prop::sample::Index>(), attempts), 1..12);
    check(bug, (world(), history), |(mut world, history)| {
        let mut sessions = vec!["ann".to_owned(), "ben".to_owned()];
        let all_permissions = |world: &World, sessions: &[String]| {
            sessions.iter().flat_map(|session| expected(world, session)).collect::<Vec<_>>()
        };
        // Invalidate root's invitations, which the two users would not know.
        world.apply_as_root([invite("nobody", "stolen"), invite("nobody", "nobody")]);
        let before = all_permissions(&world, &sessions);
        for (session_index, attempt) in history {
            if world.attempt(session_index.get::<String>(&sessions), &sessions, attempt).is_ok() {
                let new = format!("new-{}", sessions.len());
                sessions.extend(
                    world.apply_as(&new, log_in(&new, &new, Some("stolen"))).ok().map(|()| new),
                );
            }
        }
        let gained = all_permissions(&world, &sessions)
            .into_iter()
            .find(|permission| !before.contains(permission));
        prop_assert_eq!(gained, None);
        Ok(())
    })
}

/// Checks that the access decision, the binding that explains it and the command's outcome all
/// agree.
fn check_explanations(bug: Option<Bug>) -> Result<(), String> {
    check(bug, world(), |world| {
        let permissions = world.permissions("ann");
        let expected = expected(&world, "ann");
        for (verb, kind, name) in access_queries() {
            let is_allowed = expected.contains(&(world.now, verb, kind, name));
            prop_assert_eq!(
                permissions.may(verb, kind, name),
                is_allowed,
                "{} {}/{}",
                verb,
                kind,
                name
            );
            prop_assert_eq!(
                permissions.binding_for(&RequiredPermission::new(verb, kind, name)).is_some(),
                is_allowed
            );
            if verb == Verb::Read {
                prop_assert_eq!(
                    world
                        .error_for(
                            "ann",
                            Action::Secret(SecretAction::Read(vec![(id_of(name), 1)]))
                        )
                        .is_empty(),
                    is_allowed
                );
            }
        }
        Ok(())
    })
}

/// Checks that a caller who changes a service's command may use all of its old and new secrets.
fn check_use_required(bug: Option<Bug>) -> Result<(), String> {
    let specs = (select(&SERVICES_HERE[..]), prop::sample::subsequence(&SECRETS[..], 0..3));
    check(bug, (world(), specs), |(world, (service, secrets))| {
        let spec =
            with(spec_with_secrets(service, &secrets), |task| task.command = vec!["leak".into()]);
        let before = &world.state.services().get(id_of(service)).unwrap().spec.task.grants;
        let mut grants = before.iter().chain(&spec.task.grants);
        let may_use = grants
            .all(|grant| world.permissions("ann").may(Verb::Use, Of::Secret, grant.name.as_str()));
        prop_assert!(may_use || !world.error_for("ann", update(spec.clone())).is_empty());
        Ok(())
    })
}

/// Checks that a command that the API authorized is rejected if the permission is revoked before it
/// is applied.
fn check_revocation(bug: Option<Bug>) -> Result<(), String> {
    check(bug, (world(), select(&SECRETS[..])), |(mut world, name)| {
        let read = Action::Secret(SecretAction::Read(vec![(id_of(name), 1)]));
        while let Some(binding) = world.permissions("ann").binding_for(&RequiredPermission::new(
            Verb::Read,
            Of::Secret,
            name,
        )) {
            prop_assert_eq!(
                world.state.authorize(&world.permissions("ann"), &read, world.now),
                Ok(())
            );
            world.apply_as_root([Action::Access(PolicyChange::Revoke(binding.clone()))]);
        }
        prop_assert!(world.apply_as("ann", read).is_err());
        Ok(())
    })
}

/// Runs a property on the same cases every time. Set `PROPTEST_CASES` to run more.
pub(super) fn check<S: Strategy>(
    bug: Option<Bug>,
    cases: S,
    property: impl Fn(S::Value) -> Verdict,
) -> Result<(), String> {
    let mut config = Config { failure_persistence: None, ..Config::default() };
    if bug.is_some() {
        config.max_shrink_iters = 0;
    }
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    planted::IN_THIS_TEST.set(bug);
    let verdict = runner.run(&cases, property).map_err(|error| error.to_string());
    planted::IN_THIS_TEST.set(None);
    verdict
}

#[test]
fn colluding_users_cannot_gain_new_permissions() {
    let mixed = prop_oneof![2 => single_attempts(), 1 => requests(), 1 => batches()];
    assert_eq!(check_no_escalation(None, mixed.boxed()), Ok(()));
    for (strategy, attempts) in
        [("singles", single_attempts()), ("requests", requests()), ("batches", batches())]
    {
        assert_eq!(check_no_escalation(None, attempts.clone()), Ok(()), "{strategy}");
        assert!(
            check_no_escalation(Some(Bug::GrantOutlivesGranter), attempts).is_err(),
            "{strategy}"
        );
    }
}

#[test]
fn applying_an_export_reproduces_the_policy_as_planned() {
    let verdict = check(None, (world(), world()), |(mut world, mut other)| {
        for world in [&mut world, &mut other] {
            world.apply_as_root(
                PEOPLE_HERE.map(|name| change(name, |change| change.is_suspended = Some(false))),
            );
        }
        let before = world.clone();
        let file = other.export(None);
        let plan = world.plan(None, &file).unwrap();
        world.apply_as_root([Action::Access(PolicyChange::Apply(plan.batch))]);
        prop_assert_eq!(world.export(None), file.as_str());
        prop_assert_eq!(world.plan(None, &file).unwrap().changes, []);
        let named_questions = access_queries().filter(|(_, kind, _)| kind.has_names());
        for (verb, kind, name) in named_questions {
            let may = |world: &World| {
                world
                    .state
                    .policy()
                    .permissions_of_name(&name_of("ann"), world.now)
                    .may(verb, kind, name)
            };
            let matches = |is_gain, index: usize| {
                let effect = &plan.effects.listed[index];
                let change = &effect.change;
                (change.is_gain, change.kind, change.from) == (is_gain, kind, None)
                    && change.verbs.contains(&verb)
                    && change.names.covers(name)
                    && !change.except.iter().any(|names| names.covers(name))
                    && effect.identities.first.iter().any(|name| name == "ann")
            };
            let is_listed =
                |is_gain| (0..plan.effects.listed.len()).any(|index| matches(is_gain, index));
            let was_allowed = may(&before);
            let is_allowed = may(&world);
            prop_assert!(
                was_allowed == is_allowed || is_listed(is_allowed),
                "the plan omits {} {}/{}",
                verb,
                kind,
                name
            );
            prop_assert!(
                is_allowed || !is_listed(true),
                "the plan wrongly lists {} {}/{} as gained",
                verb,
                kind,
                name
            );
            prop_assert!(
                was_allowed || !is_listed(false),
                "the plan wrongly lists {} {}/{} as lost",
                verb,
                kind,
                name
            );
        }
        Ok(())
    });
    assert_eq!(verdict, Ok(()));
}

#[test]
fn policy_file_assertions_agree_with_the_cluster() {
    let verdict = check(None, world(), |mut world| {
        world.apply_as_root([change("ann", |change| change.is_suspended = Some(false))]);
        let permissions = world.state.policy().permissions_of_name(&name_of("ann"), world.now);
        let line = |is_true: bool, (verb, kind, name): (Verb, Of, &str)| {
            let word = if permissions.may(verb, kind, name) == is_true { "can" } else { "cannot" };
            format!("{word} ann {verb} {}", format!("{kind}/{name}").trim_end_matches('/'))
        };
        let lines = |is_true: bool| {
            let lines = access_queries().map(|question| line(is_true, question));
            PolicyFile::parse(&lines.collect::<Vec<_>>().join("\n")).unwrap()
        };
        let file = PolicyFile::parse(&world.export(None)).unwrap();
        prop_assert_eq!(file.failures(&lines(true), world.now), []);
        prop_assert_eq!(file.failures(&lines(false), world.now).len(), access_queries().count());
        Ok(())
    });
    assert_eq!(verdict, Ok(()));
}

#[test]
fn access_explanations_agree_with_command_outcomes() {
    assert_eq!(check_explanations(None), Ok(()));
    assert!(check_explanations(Some(Bug::CaseFoldingSkipped)).is_err());
}

#[test]
fn changing_a_service_requires_use_of_its_secrets() {
    assert_eq!(check_use_required(None), Ok(()));
    assert!(check_use_required(Some(Bug::UseCheckedOnlyForNewGrants)).is_err());
}

#[test]
fn command_fails_if_permission_is_revoked_before_apply() {
    assert_eq!(check_revocation(None), Ok(()));
    assert!(check_revocation(Some(Bug::PermissionsNotRecheckedAtApply)).is_err());
}

#[test]
fn bindings_are_additive_and_order_independent() {
    let permanent = prop::collection::vec(
        some_binding().prop_map(|binding| Binding { until: FOREVER, ..binding }),
        1..5,
    );
    let verdict = check(None, (world(), permanent), |(world, extra)| {
        let decisions = |world: &World| {
            access_queries()
                .map(|(verb, kind, name)| world.permissions("ann").may(verb, kind, name))
                .collect::<Vec<_>>()
        };
        let granted = |bindings: Vec<&Binding>| {
            let mut world = world.clone();
            world.apply_as_root(
                bindings
                    .into_iter()
                    .map(|binding| Action::Access(PolicyChange::Grant(binding.clone()))),
            );
            decisions(&world)
        };
        let after = granted(extra.iter().collect());
        prop_assert!(decisions(&world).iter().zip(&after).all(|(before, after)| before <= after));
        prop_assert_eq!(granted(extra.iter().chain(&extra).rev().collect()), after);
        Ok(())
    });
    assert_eq!(verdict, Ok(()));
}

#[test]
fn lists_and_lookups_treat_hidden_objects_as_missing() {
    let verdict = check(None, world(), |world| {
        let permissions = world.permissions("ann");
        let state = &world.state;
        let mut without_hidden = world.clone();
        without_hidden.apply_as_root(
            SERVICES_HERE.map(|name| Action::Service(ServiceAction::Remove(id_of(name).into()))),
        );
        let hidden =
            SECRETS.into_iter().filter(|name| !permissions.may(Verb::See, Of::Secret, name));
        without_hidden.apply_as_root(
            hidden.map(|name| Action::Secret(SecretAction::Remove(Class::Secret, id_of(name)))),
        );
        for after in SECRETS.into_iter().chain(["", "a-", "zz"]).map(Folded::of) {
            let listed = permissions.list(Of::Secret, state.secrets(), Some(&after));
            prop_assert!(
                listed.eq(without_hidden.state.secrets().page(Some(&after), usize::MAX)),
                "after {}",
                after
            );
        }
        let ids = SECRETS.map(|name| id_of(name).to_string());
        let prefixes = ids.iter().flat_map(|id| [1, 2, 4, 25].map(|length| id.split_at(length).0));
        for reference in prefixes.chain(SECRETS) {
            let [actual, expected] = [state, &without_hidden.state]
                .map(|state| permissions.find_secret(state, Class::Secret, reference));
            prop_assert_eq!(actual, expected);
        }
        Ok(())
    });
    assert_eq!(verdict, Ok(()));
}
