//! Table tests for the rotation rules, and randomized simulations which check that live nodes
//! always trust each other.

use proptest::prelude::*;
use std::collections::BTreeSet;

use super::*;

const DAY: u64 = 86_400;
const NOW: u64 = 1_800_000_000;
const OPTIONS: Options = Options { grace_secs: DAY, waits_for_all: false };
const OLD: Generation = Generation(1);
const NEW: Generation = Generation(2);

fn rotation(mode: RotationMode, phase: Phase) -> Rotation {
    Rotation { id: 7, from: OLD, to: NEW, mode, phase, since_secs: NOW }
}

fn node(rank: RenewalRank, issuer: Generation, turn: u32) -> NodeProgress {
    let ack = (turn > 0).then_some(Ack { rotation: 7, turn });
    NodeProgress { rank, seen_secs: NOW, issuer, requested_secs: None, ack }
}

fn nodes<const N: usize>(progress: [NodeProgress; N]) -> BTreeMap<u32, NodeProgress> {
    (0..).zip(progress).collect()
}

fn step(
    rotation: Rotation,
    nodes: &BTreeMap<u32, NodeProgress>,
    now_secs: u64,
) -> RotationAction<u32> {
    rotation.evaluate(nodes, &OPTIONS, now_secs).step
}

#[test]
fn each_phase_has_expected_signer_trust_and_ack() {
    use Phase::{Prepared, Reissuing, Retiring, Trusting, Withdrawing};
    for (phase, signer, trusted, turn) in [
        (Prepared, OLD, (true, false), None),
        (Trusting, OLD, (true, true), Some(1)),
        (Reissuing, NEW, (true, true), Some(1)),
        (Retiring, NEW, (false, true), Some(2)),
        (Withdrawing, OLD, (true, false), Some(2)),
    ] {
        let rotation = rotation(RotationMode::Careful, phase);
        assert_eq!((rotation.signer(), rotation.trusted()), (signer, trusted), "{phase:?}");
        assert_eq!(rotation.expected_ack().map(|ack| ack.turn), turn, "{phase:?}");
        assert!(rotation.trusts(rotation.signer()), "the signer should be trusted in {phase:?}");
        assert!(!rotation.trusts(Generation(3)));
    }
    for (mode, old, new) in [
        (RotationMode::Careful, None, Some(OLD)),
        (RotationMode::Reversed, Some(NEW), Some(OLD)),
        (RotationMode::Compromised, None, None),
    ] {
        let rotation = rotation(mode, Reissuing);
        assert_eq!(
            (rotation.cross_signer(OLD), rotation.cross_signer(NEW)),
            (old, new),
            "{mode:?}"
        );
        assert_eq!(rotation.cross_signer(Generation(3)), None);
    }
}

#[test]
fn phases_advance_in_order_and_stale_transitions_fail() {
    use Phase::{Prepared, Reissuing, Retiring, Trusting, Withdrawing};
    let phases = [Prepared, Trusting, Reissuing, Retiring, Withdrawing];
    let transitions = [(Prepared, Trusting), (Trusting, Reissuing), (Reissuing, Retiring)];
    for (before, after) in phases.into_iter().flat_map(|from| phases.map(|to| (from, to))) {
        let entered = rotation(RotationMode::Careful, before).enter(7, after, NOW + 1);
        let expected = Rotation { since_secs: NOW + 1, ..rotation(RotationMode::Careful, after) };
        let is_allowed = transitions.contains(&(before, after));
        assert_eq!(
            entered,
            if is_allowed { Ok(expected) } else { Err(StaleTransition) },
            "{before:?} {after:?}"
        );
        assert_eq!(
            rotation(RotationMode::Careful, before).enter(6, after, NOW),
            Err(StaleTransition)
        );
    }
}

#[test]
fn rotations_are_exclusive_and_never_reuse_generations() {
    let begin = |running: Option<&Rotation>, last| {
        Rotation::begin(running, 9, OLD, Generation(last), RotationMode::Careful, NOW)
    };
    let started = begin(None, 4).unwrap();
    assert_eq!((started.from, started.to, started.phase), (OLD, Generation(5), Phase::Prepared));
    assert_eq!(begin(Some(&started), 5), Err(BeginError::Running { to: Generation(5) }));
    assert_eq!(begin(None, u32::MAX), Err(BeginError::Exhausted));
}

// Covers case C56 in docs/attacks.md.
#[test]
fn abort_result_depends_on_mode_and_phase() {
    use Phase::{Prepared, Reissuing, Retiring, Trusting, Withdrawing};
    let since_secs = NOW + 1;
    let rolled_back =
        |phase| Ok(Some(Rotation { id: 8, since_secs, ..rotation(RotationMode::Careful, phase) }));
    let reversed = rotation(RotationMode::Reversed, Reissuing);
    let reversed = Rotation { id: 8, from: NEW, to: OLD, since_secs, ..reversed };
    for (mode, phase, expected) in [
        (RotationMode::Careful, Prepared, Ok(None)),
        (RotationMode::Careful, Trusting, rolled_back(Withdrawing)),
        (RotationMode::Careful, Reissuing, Ok(Some(reversed))),
        (RotationMode::Careful, Retiring, Err(AbortError::TooLate)),
        (RotationMode::Careful, Withdrawing, Err(AbortError::AlreadyAborted)),
        (RotationMode::Reversed, Reissuing, Err(AbortError::AlreadyAborted)),
        (RotationMode::Compromised, Prepared, Ok(None)),
        (RotationMode::Compromised, Trusting, Err(AbortError::Compromised)),
        (RotationMode::Compromised, Retiring, Err(AbortError::Compromised)),
    ] {
        let aborted = rotation(mode, phase).abort(7, 8, since_secs);
        assert_eq!(aborted, expected, "{mode:?} {phase:?}");
    }
    assert_eq!(rotation(RotationMode::Careful, Trusting).abort(6, 8, NOW), Err(AbortError::Other));
}

#[test]
fn rotation_waits_for_live_nodes_and_reports_stale_ones() {
    let careful = |phase| rotation(RotationMode::Careful, phase);
    let worker = |issuer, turn| node(RenewalRank::Worker, issuer, turn);
    let half_acked = nodes([worker(OLD, 1), worker(OLD, 0)]);
    assert_eq!(
        step(careful(Phase::Prepared), &half_acked, NOW),
        RotationAction::Enter(Phase::Trusting)
    );
    assert_eq!(step(careful(Phase::Trusting), &half_acked, NOW + 599), RotationAction::Wait);
    let action = step(careful(Phase::Trusting), &half_acked, NOW + 600);
    assert_eq!(
        action,
        RotationAction::Enter(Phase::Reissuing),
        "cross certificates should cover the late node"
    );
    let acked = nodes([worker(OLD, 1), worker(OLD, 1)]);
    assert_eq!(
        step(careful(Phase::Trusting), &acked, NOW),
        RotationAction::Enter(Phase::Reissuing)
    );
    let half_renewed = nodes([worker(NEW, 1), worker(OLD, 1)]);
    let outlook = careful(Phase::Reissuing).evaluate(&half_renewed, &OPTIONS, NOW + DAY);
    assert_eq!(outlook.step, RotationAction::Renew(vec![1]));
    assert_eq!((outlook.counted, outlook.trusting, outlook.certified), (2, 2, 1));
    assert_eq!(outlook.missing, [1]);
    // After its grace period, a node no longer blocks the rotation and catches up on its own.
    let mut with_stale = half_renewed.clone();
    with_stale.get_mut(&0).unwrap().seen_secs = NOW + 1;
    let outlook = careful(Phase::Reissuing).evaluate(&with_stale, &OPTIONS, NOW + DAY + 1);
    assert_eq!((outlook.step, outlook.stale), (RotationAction::Enter(Phase::Retiring), vec![1]));
    let for_all = Options { waits_for_all: true, ..OPTIONS };
    let outlook = careful(Phase::Reissuing).evaluate(&with_stale, &for_all, NOW + 30 * DAY);
    assert_eq!((outlook.step, outlook.stale), (RotationAction::Renew(vec![1]), vec![]));
    // The node reconnects while the old root is being retired.
    assert_eq!(step(careful(Phase::Retiring), &half_renewed, NOW), RotationAction::Renew(vec![1]));
    let retired = nodes([worker(NEW, 2), worker(NEW, 1)]);
    assert_eq!(step(careful(Phase::Retiring), &retired, NOW + 600), RotationAction::Wait);
    let finish = RotationOutcome { signer: NEW, dropped: OLD, is_denied: false };
    let finished = nodes([worker(NEW, 2), worker(NEW, 2)]);
    assert_eq!(step(careful(Phase::Retiring), &finished, NOW), RotationAction::Finish(finish));
    let finish = RotationOutcome { signer: OLD, dropped: NEW, is_denied: true };
    assert_eq!(step(careful(Phase::Withdrawing), &retired, NOW), RotationAction::Wait);
    assert_eq!(step(careful(Phase::Withdrawing), &finished, NOW), RotationAction::Finish(finish));
    assert_eq!(
        step(careful(Phase::Reissuing), &BTreeMap::new(), NOW),
        RotationAction::Enter(Phase::Retiring)
    );
}

// Covers case C60 in docs/attacks.md.
#[test]
fn acks_from_other_rotations_are_ignored() {
    let trusting = rotation(RotationMode::Careful, Phase::Trusting);
    let with_ack = |rotation, turn| {
        let ack = Some(Ack { rotation, turn });
        nodes([NodeProgress { ack, ..node(RenewalRank::Worker, OLD, 0) }])
    };
    assert_eq!(
        step(trusting, &with_ack(6, 2), NOW),
        RotationAction::Wait,
        "an old acknowledgment should be ignored"
    );
    assert_eq!(step(trusting, &with_ack(7, 1), NOW), RotationAction::Enter(Phase::Reissuing));
    // With late, duplicate or reordered acknowledgments, the highest one wins.
    let acks = [Some(Ack { rotation: 7, turn: 2 }), None, Some(Ack { rotation: 6, turn: 2 })];
    assert_eq!(acks.into_iter().max().unwrap(), Some(Ack { rotation: 7, turn: 2 }));
}

#[test]
fn managers_renew_first_and_the_leader_last() {
    let reissuing = rotation(RotationMode::Careful, Phase::Reissuing);
    let ranks =
        [RenewalRank::Leader, RenewalRank::Worker, RenewalRank::Manager, RenewalRank::Worker];
    let mut cluster = nodes(ranks.map(|rank| node(rank, OLD, 1)));
    assert_eq!(step(reissuing, &cluster, NOW), RotationAction::Renew(vec![2, 1, 3]));
    for id in [1, 2, 3] {
        cluster.get_mut(&id).unwrap().requested_secs = Some(NOW);
    }
    assert_eq!(step(reissuing, &cluster, NOW + 59), RotationAction::Wait);
    assert_eq!(
        step(reissuing, &cluster, NOW + 60),
        RotationAction::Renew(vec![2, 1, 3]),
        "the request should be repeated"
    );
    for id in [1, 2, 3] {
        cluster.get_mut(&id).unwrap().issuer = NEW;
    }
    assert_eq!(step(reissuing, &cluster, NOW + 60), RotationAction::Renew(vec![0]));
    let workers: BTreeMap<_, _> =
        (0..100).map(|id| (id, node(RenewalRank::Worker, OLD, 1))).collect();
    let RotationAction::Renew(batch) = step(reissuing, &workers, NOW) else {
        panic!("expected a renewal batch")
    };
    assert_eq!(batch, (0..30).collect::<Vec<_>>());
    let compromised = rotation(RotationMode::Compromised, Phase::Reissuing);
    let RotationAction::Renew(batch) = step(compromised, &workers, NOW) else {
        panic!("expected a renewal batch")
    };
    assert_eq!(batch.len(), 100);
}

#[test]
fn large_cluster_renews_a_fortieth_of_its_nodes_at_a_time() {
    let reissuing = rotation(RotationMode::Careful, Phase::Reissuing);
    let mut workers: BTreeMap<_, _> =
        (0..8_000).map(|id| (id, node(RenewalRank::Worker, OLD, 1))).collect();
    assert_eq!(step(reissuing, &workers, NOW), RotationAction::Renew((0..200).collect()));

    // Of that batch, 150 nodes have finished, and 50 are still renewing.
    workers.values_mut().take(200).for_each(|node| node.requested_secs = Some(NOW));
    workers.values_mut().take(150).for_each(|node| node.issuer = NEW);
    assert_eq!(step(reissuing, &workers, NOW), RotationAction::Renew((200..350).collect()));
}

#[test]
fn renewals_wait_for_a_crowd_of_reconnecting_workers_unless_the_root_is_compromised() {
    let careful = rotation(RotationMode::Careful, Phase::Reissuing);
    assert!(!careful.waits_for_sessions(30));
    assert!(careful.waits_for_sessions(31));

    let compromised = rotation(RotationMode::Compromised, Phase::Reissuing);
    assert!(!compromised.waits_for_sessions(1_000));
}

/// With a compromised key, every wait is short regardless of which nodes respond.
#[test]
fn compromised_root_is_denied_within_a_minute() {
    let mut world = World::new(3);
    world.begin(RotationMode::Compromised);
    let started = world.now_secs;
    while world.rotation.is_some() {
        // Only the first node syncs. The others do not respond, but are still within their grace
        // period.
        world.sync(0);
        world.drive();
        world.now_secs += 1;
        assert!(world.now_secs - started < 60, "{:?}", world.rotation);
    }
    assert_eq!((world.steady, world.denied.contains(&OLD)), (NEW, true));
    assert_eq!(world.nodes[0].leaf, NEW);
    assert_eq!(world.nodes[0].cross_signer, None, "the old key must not cross-sign");
}

/// The persistent state of a simulated node.
#[derive(Clone, Debug)]
struct Node {
    trust: BTreeSet<Generation>,
    leaf: Generation,
    /// The issuer of the cross certificate in the node's chain.
    cross_signer: Option<Generation>,
    seen_secs: u64,
    requested_secs: Option<u64>,
    ack: Option<Ack>,
}

/// A simulated cluster.
#[derive(Clone, Debug)]
struct World {
    nodes: Vec<Node>,
    rotation: Option<Rotation>,
    /// The root that signs while no rotation is in progress. The next field is the root that
    /// cross-signed it in the last rotation.
    steady: Generation,
    cross_signer: Option<Generation>,
    last_used: Generation,
    last_id: u64,
    denied: BTreeSet<Generation>,
    now_secs: u64,
}

impl World {
    fn new(count: usize) -> Self {
        let trust = BTreeSet::from([OLD]);
        let leaf = OLD;
        let cross_signer = None;
        let requested_secs = None;
        let ack = None;
        let node = Node { trust, leaf, cross_signer, seen_secs: NOW, requested_secs, ack };
        let denied = BTreeSet::new();
        let rotation = None;
        let nodes = vec![node; count];
        let steady = OLD;
        let last_used = OLD;
        let last_id = 0;
        let now_secs = NOW;
        Self { nodes, rotation, steady, cross_signer, last_used, last_id, denied, now_secs }
    }

    fn begin(&mut self, mode: RotationMode) {
        let id = self.last_id + 1;
        let result = Rotation::begin(
            self.rotation.as_ref(),
            id,
            self.steady,
            self.last_used,
            mode,
            self.now_secs,
        );
        if let Ok(rotation) = result {
            (self.last_used, self.last_id) = (rotation.to, id);
            self.rotation = Some(rotation);
        }
    }

    fn abort(&mut self) {
        let Some(rotation) = self.rotation else { return };
        let new_id = self.last_id + 1;
        if let Ok(aborted) = rotation.abort(rotation.id, new_id, self.now_secs) {
            (self.rotation, self.last_id) = (aborted, new_id);
        }
    }

    /// Syncs a node with the current state. A node whose certificate is no longer trusted recovers
    /// and gets a new one.
    fn sync(&mut self, n: usize) {
        let steady = self.steady;
        let rotation = self.rotation;
        let signer = rotation.map_or(steady, |rotation| rotation.signer());
        let trusts = |generation| {
            rotation.map_or(generation == steady, |rotation| rotation.trusts(generation))
        };
        let cross_signer =
            rotation.map_or(self.cross_signer, |rotation| rotation.cross_signer(signer));
        let generations = (1..=self.last_used.0).map(Generation);
        let node = &mut self.nodes[n];
        node.trust = generations.filter(|generation| trusts(*generation)).collect();
        node.seen_secs = self.now_secs;
        node.ack = node.ack.max(rotation.and_then(|rotation| rotation.expected_ack()));
        let is_trusted = trusts(node.leaf) && !self.denied.contains(&node.leaf);
        if node.requested_secs.take().is_some() || !is_trusted {
            (node.leaf, node.cross_signer) = (signer, cross_signer);
        }
    }

    fn progress(&self) -> BTreeMap<usize, NodeProgress> {
        let to_progress = |node: &Node| NodeProgress {
            rank: RenewalRank::Worker,
            seen_secs: node.seen_secs,
            issuer: node.leaf,
            requested_secs: node.requested_secs,
            ack: node.ack,
        };
        self.nodes.iter().map(to_progress).enumerate().collect()
    }

    /// Evaluates the rotation as the leader would, and performs the next action.
    fn drive(&mut self) {
        let Some(rotation) = self.rotation else { return };
        match rotation.evaluate(&self.progress(), &OPTIONS, self.now_secs).step {
            RotationAction::Enter(phase) => {
                self.rotation = Some(rotation.enter(rotation.id, phase, self.now_secs).unwrap());
            }
            RotationAction::Renew(batch) => {
                for n in batch {
                    self.nodes[n].requested_secs = Some(self.now_secs);
                }
            }
            RotationAction::Wait => {}
            RotationAction::Finish(RotationOutcome { signer, dropped, is_denied }) => {
                self.cross_signer = rotation.cross_signer(signer).filter(|_| !is_denied);
                self.steady = signer;
                if is_denied {
                    self.denied.insert(dropped);
                }
                self.rotation = None;
            }
        }
    }

    /// Returns whether all live nodes trust each other's certificates.
    fn is_connected(&self) -> bool {
        let is_live = |node: &&Node| self.now_secs - node.seen_secs <= OPTIONS.grace_secs;
        let live_nodes: Vec<_> = self.nodes.iter().filter(is_live).collect();
        let trusts = |verifier: &Node, peer: &Node| {
            let is_cross_signed = peer
                .cross_signer
                .is_some_and(|cross_signer| verifier.trust.contains(&cross_signer));
            (verifier.trust.contains(&peer.leaf) || is_cross_signed)
                && !self.denied.contains(&peer.leaf)
        };
        live_nodes.iter().all(|verifier| live_nodes.iter().all(|peer| trusts(verifier, peer)))
    }
}

#[derive(Clone, Debug)]
enum Event {
    Sync(usize),
    Drive,
    Pass(u64),
    Begin,
    Abort,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => (0..4_usize).prop_map(Event::Sync),
        6 => Just(Event::Drive),
        2 => prop_oneof![1..700_u64, Just(DAY / 2), Just(DAY + 1)].prop_map(Event::Pass),
        1 => Just(Event::Begin),
        1 => Just(Event::Abort),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    // Covers cases 25, C54, C55 in docs/attacks.md.
    #[test]
    fn live_nodes_always_trust_each_other(
        events in prop::collection::vec(event(), 1..120),
    ) {
        let mut world = World::new(4);
        for event in &events {
            match event {
                Event::Sync(n) => world.sync(*n),
                Event::Drive => world.drive(),
                Event::Pass(secs) => world.now_secs += secs,
                Event::Begin => world.begin(RotationMode::Careful),
                Event::Abort => world.abort(),
            }
            prop_assert!(world.is_connected(), "after {event:?}: {world:?}");
        }
        // Once all nodes are reachable again, the rotation must finish with every node in the same
        // state.
        for _ in 0..40 {
            (0..4).for_each(|n| world.sync(n));
            world.drive();
            world.now_secs += 1;
        }
        (0..4).for_each(|n| world.sync(n));
        prop_assert_eq!(world.rotation, None);
        for node in &world.nodes {
            prop_assert_eq!((node.leaf, &node.trust), (world.steady, &BTreeSet::from([world.steady])));
        }
    }
}
