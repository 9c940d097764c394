//! Tests the encoding of root CA rotation: its commands, and its state in cluster and node records.

use coffer_core::cluster::root::{BeginRotation, RootChange, RootRefusal, RotationStep};
use coffer_core::state::command::{ClusterAction, KeysAction, NodeAction};
use coffer_pki::rotation::{Ack, Options, Phase, Rotation, RotationMode};
use coffer_pki::url::HttpsUrl;

use super::*;

const OPTIONS: Options = Options { grace_secs: 30, waits_for_all: true };
const ACK: Ack = Ack { rotation: 7, turn: 2 };

fn begin_rotation() -> BeginRotation {
    BeginRotation {
        id: 7,
        to: Generation(2),
        mode: RotationMode::Careful,
        options: OPTIONS,
        certificate: "new".into(),
        key: Some(sealed(15)),
        link: "link".into(),
        back_link: "back".into(),
        lifetime_secs: Some(3_600),
        external: Vec::new(),
    }
}

fn external_ca_urls() -> Vec<HttpsUrl> {
    vec![HttpsUrl::parse("https://ca.internal:8888/api/v1/cfssl/sign").unwrap()]
}

pub(super) fn actions() -> Vec<(&'static str, Action)> {
    let node = NodeId::from_entropy([2; 17]);
    let tokens = Some(Box::new([sealed(16), sealed(17)]));
    let resealed = Resealed { location: SealedAt::Root(Generation(2)), sealed: sealed(18) };
    let renewed = Issued { issuer: Generation(2), ..issued() };
    let external_begin =
        BeginRotation { key: None, external: external_ca_urls(), ..begin_rotation() };
    let steps = [
        ("begin-root", RotationStep::Begin(Box::new(begin_rotation()))),
        ("begin-root-external", RotationStep::Begin(Box::new(external_begin))),
        ("sign-by", RotationStep::SignBy(external_ca_urls())),
        ("enter-root", RotationStep::Enter(7, Phase::Retiring)),
        ("ask-root", RotationStep::RequestRenewal(7, vec![node])),
        ("acknowledge-root", RotationStep::Acknowledge(node, ACK)),
        ("abort-root", RotationStep::Abort(7)),
        ("finish-root", RotationStep::Finish(7, Phase::Retiring, tokens)),
        ("finish-root-back", RotationStep::Finish(7, Phase::Withdrawing, None)),
    ];
    let steps =
        steps.into_iter().map(|(name, step)| (name, Action::Cluster(ClusterAction::Root(step))));
    let others = [
        ("configure", Action::Cluster(ClusterAction::Configure(cluster::settings()))),
        ("configure-api-port", Action::Cluster(ClusterAction::Configure(cluster::api_settings()))),
        ("reseal-root", Action::Keys(KeysAction::Reseal(vec![resealed]))),
        ("renew-node-root", Action::Node(NodeAction::Renew(node, renewed, None))),
    ];
    steps.chain(others).collect()
}

#[test]
fn cluster_round_trips_during_root_rotation() {
    let id = 7;
    let from = Generation(3);
    let to = Generation(4);
    let rotation = Rotation {
        id,
        from,
        to,
        mode: RotationMode::Reversed,
        phase: Phase::Reissuing,
        since_secs: 9,
    };
    let BeginRotation { certificate, key, link, back_link, external: no_urls, .. } =
        begin_rotation();
    let options = OPTIONS;
    let generation = to;
    let change = RootChange {
        rotation,
        options,
        generation,
        certificate,
        key,
        link,
        back_link,
        external: no_urls,
    };
    let roots = Roots {
        generation: from,
        last_used: to,
        last_rotation: id,
        change: Some(Box::new(change)),
        links: vec!["a".into(), "b".into()],
        denied: vec![KeyPin([4; 32])],
        lifetime_secs: Some(7_200),
        resumed_at_secs: 8,
        external: external_ca_urls(),
    };
    let cluster = Cluster { roots, root_key: None, ..create_cluster().cluster };
    assert_eq!(object::decode_cluster(object::encode_cluster(&cluster)).unwrap(), cluster);
    assert!(
        object::encode_cluster(&create_cluster().cluster).roots.is_none(),
        "the default is not stored"
    );
    let keyless = Cluster { root_key: None, ..create_cluster().cluster };
    assert!(
        object::decode_cluster(object::encode_cluster(&keyless)).is_err(),
        "a root CA needs a key or an external CA"
    );
}

#[test]
fn node_trust_round_trips() {
    let issuer = Generation(2);
    let ack = Some(ACK);
    let renewal_requested_secs = Some(5);
    let last_seen_secs = 6;
    let rejoin_deadline_secs = 7;
    let trust =
        NodeTrust { issuer, renewal_requested_secs, ack, last_seen_secs, rejoin_deadline_secs };
    let node = Node { trust, ..full_node() };
    assert_eq!(node::decode_node(node::encode_node(&node)).unwrap(), node);
    assert!(node::encode_node(&full_node()).trust.is_none(), "the default is not stored");
}

#[test]
fn root_rotation_refusals_round_trip() {
    use RootRefusal::{
        AlreadyAborted, Compromised, Exhausted, NoKey, NoRotation, OutOfStep, Running, Signer,
        TooLate,
    };
    let refusals = [
        Running,
        Exhausted,
        NoRotation,
        OutOfStep,
        TooLate,
        AlreadyAborted,
        Compromised,
        Signer,
        NoKey,
    ];
    for refusal in refusals {
        let outcome = Outcome::Refused(Refusal::Root(refusal));
        assert_eq!(decode_outcome(Some(encode_outcome(&outcome))).unwrap(), outcome);
    }
}
