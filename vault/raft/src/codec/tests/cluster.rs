//! Tests the encoding of cluster settings, backups, autolock, revocations, pending actions and peer
//! keys.

use coffer_core::cluster::api_port::{
    ApiAddr, ApiCertificate, ApiChange, ApiNames, ConsulAddr, TlsVersion,
};
use coffer_core::cluster::balancer::Balancers;
use coffer_core::cluster::hold::Hold;
use coffer_core::cluster::settings::SettingsChange;
use coffer_core::limits::HOLD_NS;
use coffer_core::node::raft_peer::{Demotion, RaftPeerChange};
use coffer_core::state::command::{ClusterAction, KeysAction, NodeAction};
use coffer_core::webhook::{self as hook, WebhookChange};

use super::*;

pub(super) fn settings() -> SettingsChange {
    let task_history = Some(0);
    let cert_expiry_secs = Some(7_200);
    SettingsChange {
        task_history,
        keep_deleted_secs: None,
        cert_expiry_secs,
        labels: Some(labels()),
        force_rotate: Some(3),
        api: ApiChange::default(),
    }
}

pub(super) fn api_settings() -> SettingsChange {
    let [chain, key] = [1, 2].map(|byte| ObjectId::from_entropy([byte; _]));
    let api = ApiChange {
        addr: Some(ApiAddr::Advertised(2376)),
        consul: ConsulAddr::parse("http://8500").ok(),
        dns: Some(ApiAddr::Advertised(8600)),
        names: ApiNames::parse(&["vault.example".into()]).ok(),
        certificate: Some(ApiCertificate::Secrets { chain, key }),
        balancers: Balancers::parse(&["10.0.0.0/28=proxy-protocol".into()]).ok(),
        min_tls: Some(TlsVersion::V13),
    };
    SettingsChange { api, ..SettingsChange::default() }
}

#[test]
fn cluster_settings_round_trip() {
    let mut cluster = create_cluster().cluster;
    cluster.configure(settings());
    cluster.configure(api_settings());
    assert_eq!(object::decode_cluster(object::encode_cluster(&cluster)).unwrap(), cluster);
}

#[test]
fn backup_schedule_round_trips() {
    let PendingBackup { node, at: timestamp } = pending_backup();
    let failed = FailedBackup { node, at: timestamp, reason: "no room".into(), consecutive: 3 };
    let backups = Backups {
        is_paused: false,
        restored_on: None,
        schedule: Some(schedule()),
        set_at: timestamp,
        pending: Some(pending_backup()),
        completed: Some(CompletedBackup { node, at: timestamp, index: 7, bytes: 900 }),
        failed: Some(failed),
    };
    let cluster = Cluster { backups, ..create_cluster().cluster };
    assert_eq!(object::decode_cluster(object::encode_cluster(&cluster)).unwrap(), cluster);
}

#[test]
fn webhook_and_its_changes_round_trip() {
    let warning = hook::ReportedWarning { text: "text".into(), digest: "digest".into() };
    let version = 7;
    let delivered = 2;
    let dropped = 1;
    let failure = Some("down".to_owned());
    let finished = ["msg_1".into()].into();
    let reported = [("id".into(), warning)].into();
    let progress = hook::Progress { version, finished, reported, delivered, dropped, failure };
    let hook::Progress { reported, failure, .. } = progress.clone();
    let message = hook::Message::from_body("{}");
    let queue = vec![hook::QueuedEvent { source: "secret db".into(), message }];
    let status =
        hook::DeliveryStatus { delivered, dropped, dropped_at: Some(pending_backup().at), failure };
    let sample = hook::Webhook { endpoint: sealed(16), version, queue, reported, status };
    let mut bytes = webhook::encode_webhook(&sample).encode_to_vec();
    let cluster = Cluster { webhook: Some(sample.into()), ..create_cluster().cluster };
    assert_eq!(object::decode_cluster(object::encode_cluster(&cluster)).unwrap(), cluster);
    let record = WebhookChange::Record(progress.into());
    for change in [WebhookChange::Set(sealed(16)), WebhookChange::Remove, record] {
        bytes.extend(webhook::encode_change(&change).encode_to_vec());
        assert_eq!(webhook::decode_change(webhook::encode_change(&change)).unwrap(), change);
    }
    assert_golden("webhook", &bytes);
}

#[test]
fn locked_cluster_round_trips() {
    let pending_unlock_key = Some(VersionedUnlockKey { version: 4, key: sealed(15) });
    let cluster = Cluster {
        unlock_key: Some(sealed(14)),
        lock_version: 3,
        pending_unlock_key,
        ..create_cluster().cluster
    };
    assert_eq!(object::decode_cluster(object::encode_cluster(&cluster)).unwrap(), cluster);
}

#[test]
fn certificate_revocation_survives_snapshot() {
    let revoked = stored::Revoked { serial: vec![7; 20], at_secs: 5, expiry_secs: 9 };
    let record = stored::snapshot_record::Record::Revoked(revoked);
    let mut builder = StateBuilder::default();
    restore(record.clone(), &mut builder).unwrap();
    let state = builder.finish();
    assert_eq!(snapshot_records(&state).collect::<Vec<_>>(), std::slice::from_ref(&record));
    let stored = stored::SnapshotRecord { record: Some(record) };
    assert_golden("snapshot-revoked", &stored.encode_to_vec());
}

#[test]
fn pending_actions_and_active_key_are_restored() {
    let mut state = state();
    let epoch = Epoch(9);
    let key = Sealed { epoch, ..sealed(12) };
    let actions = [
        Action::Keys(KeysAction::UseEpoch(UseEpoch { epoch, ..sample_use_epoch() })),
        Action::Keys(KeysAction::SetAutolock(Some(key.clone()))),
        Action::Keys(KeysAction::ActivateUnlockKey(VersionedUnlockKey { version: 1, key })),
        Action::Cluster(ClusterAction::ForceNewCluster(NodeId::from_entropy([2; 17]))),
    ];
    for (index, action) in (50..).zip(actions) {
        let timestamp = Timestamp::from_nanos(index);
        state.apply(index, Command { at: timestamp, era: 0, request: None, actor: None, action });
    }
    let pending = PendingActions {
        key_after_loss: Some(53),
        key_after_lock: Some(52),
        manager_token: Some(53),
        root_rotation: Some(1),
    };
    assert_eq!(state.pending_actions(), pending);
    let mut builder = StateBuilder::default();
    restore(stored::snapshot_record::Record::Start(snapshot_start_record(&state)), &mut builder)
        .unwrap();
    let restored = builder.finish();
    assert_eq!((restored.pending_actions(), restored.key_in_use()), (pending, state.key_in_use()));
    assert_eq!(restored.key_in_use().1, sample_use_epoch().digest);
}

#[test]
fn hold_era_and_gaps_survive_snapshot() {
    const DAY: u64 = 86_400;
    let tick = |lead_ns| Action::from(TimeChange::Tick { lead_ns, compares_states: false });
    let token = NewToken { ttl_secs: Some(90 * DAY), ..new_token() };
    let actions = [
        (10, Action::from(TimeChange::SetBack(Timestamp::from_secs(5)))),
        (10, Action::Cluster(ClusterAction::CreateToken(token))),
        (2 * DAY, tick(0)),
        (4 * DAY, tick(0)),
        (4 * DAY + 60, tick(HOLD_NS)),
    ];
    let mut state = state();
    for (index, (secs, action)) in (50..).zip(actions) {
        let timestamp = Timestamp::from_secs(secs);
        let era = state.time_history().era;
        state.apply(index, Command { at: timestamp, era, request: None, actor: None, action });
    }
    let mut builder = StateBuilder::default();
    let start = stored::snapshot_record::Record::Start(snapshot_start_record(&state));
    for record in std::iter::once(start).chain(snapshot_records(&state)) {
        let bytes = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
        restore(decode_record(&bytes).unwrap(), &mut builder).unwrap();
    }
    let restored = builder.finish();
    let history = restored.time_history();
    assert_eq!(history, state.time_history());
    let hold = Hold { since: Timestamp::from_secs(10), left_ns: HOLD_NS - 60_000_000_000 };
    assert_eq!((history.era, history.is_ahead, history.hold), (1, true, Some(hold)));
    let expiry_counts: Vec<_> = history.gaps.iter().map(|gap| gap.earlier_expiries.len()).collect();
    assert_eq!(expiry_counts, [1, 1], "the join token outlasts both gaps");
}

#[test]
fn peer_key_and_demotion_changes_round_trip() {
    let old = KeyPin([1; 32]);
    let new = KeyPin([2; 32]);
    let changes = [
        RaftPeerChange::Admit { replaces: None, key: old },
        RaftPeerChange::Admit { replaces: Some(old), key: new },
        RaftPeerChange::AddKey { current: old, next: new },
        RaftPeerChange::ConfirmKey(new),
        RaftPeerChange::UseKey(new),
        RaftPeerChange::StartDemotion,
        RaftPeerChange::FinishDemotion,
        RaftPeerChange::SeeRemoval(9),
    ];
    let changes =
        changes.map(|change| Action::Node(NodeAction::ChangeRaftPeer(full_node().id, 7, change)));
    let admissions = [Demotion::Requested, Demotion::Started].map(|demotion| {
        let raft_peer = RaftPeer {
            peer_key: Some(old),
            next_key: Some(new),
            is_next_key_known: true,
            is_key_due: true,
            demotion: Some(demotion),
            unseen_removal: Some(9),
        };
        Action::Node(NodeAction::Admit(Box::new(Node { raft_peer, ..full_node() })))
    });
    for payload in changes.into_iter().chain(admissions).map(payload) {
        assert_eq!(decode_payload(&encode_payload(&payload)[..]).unwrap(), payload);
    }
}
