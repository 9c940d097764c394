//! Tests a hung flush. It is detected and reported, new writes fail immediately, reads continue,
//! and the daemon is eventually notified that the disk is lost.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use coffer_audit::Audit;
use coffer_core::id::{ClusterId, NodeId};
use coffer_core::keys::seal::Epoch;
use coffer_core::node::election::ElectionTimeout;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::state::command::{Action, Command, KeysAction};
use coffer_core::time::Timestamp;
use coffer_raft::{Consensus, ConsensusOptions, ProposeError};
use coffer_storage::disk_key::DiskKey;
use coffer_storage::keyring::Keyring;
use coffer_storage::keys::Keys;
use coffer_storage::log::LogKey;
use coffer_storage::watch::{DiskState, DiskTimeouts};
use coffer_tests::disk::FaultyDisk;
use coffer_tls::Dialer;

const TIMEOUT: Duration = Duration::from_secs(20);
const HANGS_AFTER: Duration = Duration::from_millis(200);
const LOST_AFTER: Duration = Duration::from_millis(600);

/// Starts a single manager with its log on `disk`. Also returns a channel that receives a
/// notification when the manager considers its disk lost.
async fn start_manager(disk: &FaultyDisk) -> (Arc<Consensus>, Receiver<(&'static str, Duration)>) {
    let disk_key = Arc::new(DiskKey::generate(|bytes| bytes.fill(1)).unwrap());
    let ring = Keyring::with_first_key(|key| key.fill(3)).unwrap();
    let healthy_disk = Arc::new(FaultyDisk::default());
    let keys = Keys::new(ring, healthy_disk.clone(), Arc::clone(&disk_key), Vec::new());

    let (sender, lost_receiver) = mpsc::channel();
    let consensus = Consensus::start(ConsensusOptions {
        election_timeout: ElectionTimeout::default(),
        cluster: ClusterId::from_entropy([1; 17]),
        raft_id: 1,
        recovery_epoch: 1,
        dialer: Arc::new(Dialer::disconnected()),
        keys: Arc::new(keys),
        log_key: LogKey { context: b"node".to_vec(), disk_key },
        log_location: Arc::new(disk.clone()).into(),
        log_options: crate::crash::model::OPTIONS,
        snapshot_folder: healthy_disk,
        audit: Audit::none(),
        on_fault: Box::new(|fault| panic!("{fault}")),
        disk_timeouts: DiskTimeouts { hangs_after: HANGS_AFTER, lost_after: LOST_AFTER },
        on_disk_timeout: Box::new(move |files, elapsed| {
            sender.send((files, elapsed)).unwrap_or_default()
        }),
    });
    let consensus = consensus.await.unwrap();

    let id = NodeId::from_entropy([2; 17]);
    let addr = "127.0.0.1:1".to_owned();
    consensus.bootstrap(ListedManager { id, raft_id: 1, addr, keys: Vec::new() }).await.unwrap();
    consensus.wait_until_leader().await.unwrap();
    (Arc::new(consensus), lost_receiver)
}

/// Returns an arbitrary command to append to the log.
fn command() -> Command {
    let action = Action::Keys(KeysAction::UseEpoch(Epoch(1).into()));
    Command { at: Timestamp::from_nanos(1), era: 0, request: None, actor: None, action }
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_flush_rejects_writes_but_allows_reads() {
    let disk = FaultyDisk::default();
    let (manager, lost_receiver) = start_manager(&disk).await;
    manager.propose(command()).await.unwrap();
    let mut states = manager.disk().states();
    disk.hang(true);
    let in_flight = tokio::spawn({
        let manager = Arc::clone(&manager);
        async move { manager.propose(command()).await }
    });
    let is_hung = |state: &DiskState| matches!(state, DiskState::Hangs { .. });
    tokio::time::timeout(TIMEOUT, states.wait_for(is_hung)).await.unwrap().unwrap();
    assert!(matches!(manager.propose(command()).await, Err(ProposeError::DiskHangs { .. })));
    manager.read().await.unwrap();
    let (files, elapsed) = lost_receiver.recv_timeout(TIMEOUT).unwrap();
    assert!(files == "log" && elapsed >= LOST_AFTER, "{files}: {elapsed:?}");
    assert!(!in_flight.is_finished(), "acknowledged while its flush hangs");

    disk.hang(false);
    in_flight.await.unwrap().unwrap();
    let is_responsive = |state: &DiskState| *state == DiskState::Responsive;
    tokio::time::timeout(TIMEOUT, states.wait_for(is_responsive)).await.unwrap().unwrap();
    manager.propose(command()).await.unwrap();
    assert!(lost_receiver.try_recv().is_err(), "the loss was reported twice");
    manager.stop().await;
}
