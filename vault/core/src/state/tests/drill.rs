//! Tests for root CA rotation while nodes join, leave and change roles, and for external signers.

use coffer_pki::rotation::{Generation, Options, Phase, RotationAction as Next, RotationMode};
use coffer_pki::url::HttpsUrl;

use super::nodes::{admit_by, change, demote, managers, node_id};
use super::*;
use crate::cluster::root::{BeginRotation, RootRefusal, RotationStep};
use crate::state::command::{ClusterAction, Issued, NodeAction};

const PHASES: [Phase; 4] = [Phase::Prepared, Phase::Trusting, Phase::Reissuing, Phase::Retiring];
/// An upper bound on the number of steps that a root CA rotation takes in a small cluster.
const STEPS_MAX: usize = 100;

/// A simulated cluster whose leader drives a rotation and whose nodes follow its instructions.
struct Drill {
    state: State,
    index: u64,
}

fn external_urls() -> Vec<HttpsUrl> {
    vec![HttpsUrl::parse("https://ca.internal/sign").unwrap()]
}

impl Drill {
    fn new() -> Self {
        Self { state: managers(4), index: 100 }
    }

    fn act(&mut self, action: Action) -> Outcome {
        self.index += 1;
        self.state.run(self.index, at(self.index, action))
    }

    fn begin(&mut self) {
        let begin = BeginRotation {
            id: 1,
            to: Generation(2),
            mode: RotationMode::Careful,
            options: Options { grace_secs: 30, waits_for_all: false },
            certificate: "new".into(),
            key: Some(sealed()),
            link: "link".into(),
            back_link: "back".into(),
            lifetime_secs: None,
            external: Vec::new(),
        };
        assert_eq!(
            self.act(Action::Cluster(ClusterAction::Root(RotationStep::Begin(Box::new(begin))))),
            Outcome::Done
        );
    }

    fn phase(&self) -> Option<Phase> {
        let change = self.state.cluster().unwrap().roots.change.as_ref();
        change.map(|change| change.rotation.phase)
    }

    /// Has each node follow its instructions, and then has the leader take its next step.
    fn step(&mut self) {
        let nodes: Vec<_> = self.state.nodes().map(|node| (node.id, node.role)).collect();
        for (n, (id, role)) in (100..).zip(nodes) {
            let instructions = self.state.trust_update_for(id).unwrap();
            if let Some(ack) = instructions.ack {
                self.act(Action::Cluster(ClusterAction::Root(RotationStep::Acknowledge(id, ack))));
            }
            if instructions.should_renew {
                let issued = Issued {
                    pin: KeyPin([n; 32]),
                    certificate: "renewed".into(),
                    expiry_secs: 2_000_000_000,
                    role,
                    request: Vec::new(),
                    issuer: self.state.cluster().unwrap().signer().generation,
                };
                assert_eq!(
                    self.act(Action::Node(NodeAction::Renew(id, issued, None))),
                    Outcome::Done
                );
                self.act(Action::Node(NodeAction::RetireOldKeys(id, KeyPin([n; 32]))));
            }
        }
        let statuses = self.state.nodes().map(|node| (node.id, NodeStatus::Ready)).collect();
        self.act(Action::Node(NodeAction::Report(statuses)));
        let Some(outlook) = self.state.root_outlook(Some(node_id(2)), 0) else { return };
        let step = match outlook.step {
            Next::Wait => return,
            Next::Enter(phase) => RotationStep::Enter(1, phase),
            Next::Renew(nodes) => RotationStep::RequestRenewal(1, nodes),
            Next::Finish(finish) => {
                assert_eq!(finish.signer, Generation(2));
                RotationStep::Finish(1, self.phase().unwrap(), Some(Box::new([sealed(), sealed()])))
            }
        };
        assert_eq!(self.act(Action::Cluster(ClusterAction::Root(step))), Outcome::Done);
    }

    #[track_caller]
    fn run_until_phase(&mut self, phase: Option<Phase>) {
        for _ in 0..STEPS_MAX {
            if self.phase() == phase {
                return;
            }
            self.step();
        }
        panic!("stuck in {:?} on the way to {phase:?}", self.phase());
    }

    /// Completes the rotation, and checks that every node has a certificate from the new root and
    /// trusts only that root.
    #[track_caller]
    fn finish(&mut self) {
        self.run_until_phase(None);
        for node in self.state.nodes() {
            let instructions = self.state.trust_update_for(node.id).unwrap();
            assert_eq!((node.trust.issuer, instructions.bundle.as_str()), (Generation(2), "new"));
            assert!(!instructions.should_renew, "{:?}", node.id);
        }
    }
}

// Covers case C57 in docs/attacks.md.
#[test]
fn node_can_join_in_every_rotation_phase() {
    for phase in PHASES {
        let mut drill = Drill::new();
        drill.begin();
        drill.run_until_phase(Some(phase));
        let signer = drill.state.cluster().unwrap().signer().generation;
        let old = Generation(1);
        let new = Generation(2);
        let other = if signer == old { new } else { old };
        let refused = drill.act(admit_by(9, Role::Worker, other));
        assert_eq!(refused, Outcome::Refused(RootRefusal::Signer.into()), "{phase:?}");
        let admitted = drill.act(admit_by(9, Role::Worker, signer));
        assert_eq!(admitted, Outcome::Created(vec![node_id(9).object()]), "{phase:?}");
        drill.finish();
    }
}

// Covers case C58 in docs/attacks.md.
#[test]
fn roles_can_change_in_every_rotation_phase() {
    for phase in PHASES {
        let mut drill = Drill::new();
        drill.act(admit_by(9, Role::Worker, Generation(1)));
        drill.begin();
        drill.run_until_phase(Some(phase));
        let promoted = drill.act(Action::Node(NodeAction::Update(change(9, Role::Manager))));
        assert_eq!(promoted, Outcome::Done, "{phase:?}");
        drill.index += 1;
        demote(&mut drill.state, drill.index, node_id(3));
        drill.finish();
        let role = |n| drill.state.node(node_id(n)).unwrap().role;
        assert_eq!((role(9), role(3)), (Role::Manager, Role::Worker));
    }
}

#[test]
fn external_ca_works_with_or_without_local_root_key() {
    let mut drill = Drill::new();
    let sign_by = |external| Action::Cluster(ClusterAction::Root(RotationStep::SignBy(external)));
    assert_eq!(drill.act(sign_by(external_urls())), Outcome::Done);
    assert_eq!(drill.state.cluster().unwrap().signer().external, external_urls());
    assert_eq!(drill.act(sign_by(Vec::new())), Outcome::Done, "the managers have the key, too");
    drill.begin();
    let refused = drill.act(sign_by(external_urls()));
    assert_eq!(refused, Outcome::Refused(RootRefusal::Running.into()));
    drill.finish();

    let change = BeginRotation {
        id: 2,
        to: Generation(3),
        mode: RotationMode::Compromised,
        options: Options { grace_secs: 30, waits_for_all: false },
        certificate: "outside".into(),
        key: None,
        link: String::new(),
        back_link: String::new(),
        lifetime_secs: None,
        external: external_urls(),
    };
    drill.act(Action::Cluster(ClusterAction::Root(RotationStep::Begin(Box::new(change)))));
    for phase in [Phase::Trusting, Phase::Reissuing, Phase::Retiring] {
        drill.act(Action::Cluster(ClusterAction::Root(RotationStep::Enter(2, phase))));
    }
    let tokens = Some(Box::new([sealed(), sealed()]));
    drill.act(Action::Cluster(ClusterAction::Root(RotationStep::Finish(
        2,
        Phase::Retiring,
        tokens,
    ))));
    let cluster = Arc::clone(drill.state.cluster().unwrap());
    assert_eq!((cluster.root_certificate.as_str(), &cluster.root_key), ("outside", &None));
    assert!(
        cluster.sealed_values().all(|(_, location, _)| location.kind != Kind::RootKey),
        "there is no root key to seal"
    );
    let refused = drill.act(sign_by(Vec::new()));
    assert_eq!(refused, Outcome::Refused(RootRefusal::NoKey.into()));
}
