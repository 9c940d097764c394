//! Feeds one holder's observations to the machine, for what the fake engine does not imitate.

use std::time::Duration;

use super::super::held::held;
use crate::restarts::{Condition, Mount, Observation, Probe, Restarts, Settings, Survey, Verb};
use crate::service::holder::Receipt;
use crate::service::volume::{HolderKind, OnRotation, Proof, ReportedHolder};

/// A node with one holder, which runs with version 1 while its volume has version 2.
struct Node {
    restarts: Restarts,
    seen: Observation,
    secs: u64,
    verbs: Vec<Verb>,
}

impl Node {
    fn new(kind: HolderKind, settings: Settings) -> Self {
        let mount =
            Mount { held: vec![held(5, 1)], next: Some(vec![held(5, 2)]), ..Mount::default() };
        let seen = Observation {
            key: format!("{kind} web"),
            kind,
            name: "web".into(),
            id: "web".into(),
            run: "1".into(),
            condition: Condition::Up,
            restarts: 0,
            settings,
            mounts: [("shop".into(), mount)].into(),
            credentials: Vec::new(),
            probe: None,
            has_reloaded: false,
            is_run_inherited: false,
        };
        Self { restarts: Restarts::default(), seen, secs: 0, verbs: Vec::new() }
    }

    /// Returns a node that has just restarted its holder.
    fn restarted(kind: HolderKind, settings: Settings) -> Self {
        let mut node = Self::new(kind, Settings { on_rotation: OnRotation::Restart, ..settings });
        node.observe(Condition::Up, 2);
        assert_eq!(std::mem::take(&mut node.verbs), [Verb::Restart]);
        node
    }

    fn get_new_version(&mut self) {
        self.seen.mounts.get_mut("shop").unwrap().held = vec![held(5, 2)];
    }

    fn begin_new_run(&mut self) {
        self.seen.run.push('+');
        self.get_new_version();
    }

    /// Shows the machine a condition once a second. It gets every turn, and every action succeeds.
    fn observe(&mut self, condition: Condition, secs: u64) -> Option<ReportedHolder> {
        for _ in 0..secs {
            self.secs += 1;
            let now = Duration::from_secs(self.secs);
            let seen = Observation { condition, ..self.seen.clone() };
            self.seen.has_reloaded = false;

            let survey = Survey {
                answering: [seen.kind].into(),
                holders: Vec::from_iter((condition != Condition::Removed).then_some(seen)),
                shown: [("shop".into(), vec![held(5, 2)])].into(),
                ..Survey::default()
            };
            for action in self.restarts.step(now, survey) {
                self.restarts.finish(now, &action, Ok(()));
                self.verbs.push(action.verb);
            }
            self.restarts
                .accept(Receipt { restart_turns: vec!["shop".into()], ..Receipt::default() });
        }
        self.restarts.report().first()?.holders.first().cloned()
    }
}

fn reason(holder: Option<ReportedHolder>) -> String {
    holder.and_then(|holder| holder.failure).map_or_default(|failure| failure.reason)
}

#[test]
fn restarted_holder_must_become_healthy_in_time() {
    for (condition, secs) in
        [(Condition::Unhealthy, 1), (Condition::Starting, 301), (Condition::Changing, 301)]
    {
        let mut node = Node::restarted(HolderKind::Container, Settings::default());
        node.begin_new_run();
        assert_eq!(node.observe(Condition::Starting, 100).unwrap().proof, Proof::Pending);
        assert!(reason(node.observe(condition, secs)).contains("unhealthy"), "{condition:?}");
    }
}

#[test]
fn failed_start_is_reported_but_not_repeated() {
    let settings = Settings { on_rotation: OnRotation::Restart, ..Settings::default() };
    let mut node = Node::new(HolderKind::Container, settings);
    node.get_new_version();
    node.observe(Condition::Up, 60);
    node.observe(Condition::Stopped, 60);

    let reported = node.observe(Condition::StartFailed, 60);

    assert_eq!(reason(reported), "it did not start; run 'docker start web'");
    assert_eq!(node.verbs, []);
}

#[test]
fn signaled_holder_needs_a_later_health_check() {
    let settings = Settings { on_rotation: OnRotation::Signal, ..Settings::default() };
    let mut node = Node::new(HolderKind::Container, settings);
    node.seen.probe = Some(Probe { started_at: "before".into(), has_passed: true });
    node.observe(Condition::Up, 1);

    node.get_new_version();
    node.seen.has_reloaded = true;
    assert_eq!(node.observe(Condition::Up, 20).unwrap().proof, Proof::Pending);

    node.seen.probe = Some(Probe { started_at: "after".into(), has_passed: true });
    assert_eq!(node.observe(Condition::Up, 1).unwrap().proof, Proof::None);
    assert_eq!(node.verbs, [Verb::Signal]);
}

#[test]
fn only_removal_by_a_person_ends_an_intent_quietly() {
    for (is_removed_on_exit, expected) in
        [(false, ""), (true, "it exited, and --rm removed it; run it again")]
    {
        let settings = Settings { is_removed_on_exit, ..Settings::default() };
        let mut node = Node::restarted(HolderKind::Container, settings);
        assert_eq!(reason(node.observe(Condition::Removed, 30)), expected);
        assert_eq!(node.verbs, []);
    }
}

/// Docker 26 finishes a restart while it shuts down. Its successor stops that run like a person would.
#[test]
fn stop_by_a_restarting_engine_does_not_end_an_intent() {
    let mut node = Node::restarted(HolderKind::Container, Settings::default());
    node.restarts.step(Duration::from_secs(node.secs), Survey::default());

    node.begin_new_run();
    node.seen.is_run_inherited = true;
    node.observe(Condition::Stopped, 2);
    assert_eq!(node.verbs.first(), Some(&Verb::Start));
}

#[test]
fn manual_stop_of_an_unseen_run_ends_an_intent() {
    let mut node = Node::restarted(HolderKind::Container, Settings::default());
    node.restarts.step(Duration::from_secs(node.secs), Survey::default());

    node.begin_new_run();
    node.observe(Condition::Stopped, 60);
    assert_eq!(node.verbs, []);
}

#[test]
fn container_of_a_swarm_is_never_started() {
    let settings = Settings { is_replaced: true, ..Settings::default() };
    let mut node = Node::restarted(HolderKind::Container, settings);
    assert!(reason(node.observe(Condition::Stopped, 60)).contains("it is stopped"));
    assert_eq!(node.observe(Condition::Stopped, 300), None);
    assert_eq!(node.verbs, []);
}

/// systemd calls a simple unit active before it has loaded its credentials.
#[test]
fn unit_that_loads_and_fails_between_surveys_runs_once() {
    let mut node = Node::restarted(HolderKind::Unit, Settings::default());
    node.begin_new_run();
    node.seen.mounts.get_mut("shop").unwrap().held.clear();
    node.observe(Condition::Up, 1);

    node.get_new_version();
    let reported = node.observe(Condition::Crashed, 5);

    assert_eq!(node.verbs, []);
    assert!(reason(reported).starts_with("after its restart, it exited"));
}

#[test]
fn resetting_a_failed_unit_ends_its_failure() {
    let mut node = Node::restarted(HolderKind::Unit, Settings::default());
    node.begin_new_run();
    assert!(reason(node.observe(Condition::Crashed, 60)).contains("journalctl -u web"));
    assert_eq!(node.observe(Condition::Inactive, 12), None);
}

/// Losing this file in an upgrade would leave stopped holders down.
#[test]
fn saved_intent_can_still_be_read() {
    let mut node = Node::new(HolderKind::Container, Settings::default());
    node.restarts =
        serde_json::from_str(include_str!("../../../../../vectors/restarts.json")).unwrap();
    node.observe(Condition::Inactive, 1);
    assert_eq!(node.verbs, [Verb::Start]);
}
