//! Runs openraft's storage test suite against our log and snapshots, and tests how entries are
//! applied and proposals are batched.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coffer_audit::Audit;
use coffer_core::id::{ClusterId, NodeId, ObjectId};
use coffer_core::keys::seal::Epoch;
use coffer_core::labels::Labels;
use coffer_core::limits::LEADER_SILENT_MS;
use coffer_core::name::SecretName;
use coffer_core::node::KeyPin;
use coffer_core::node::election::ElectionTimeout;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::fields::Form;
use coffer_core::secret::{Class, VersionLimit};
use coffer_core::state::command::{
    Action, ClusterAction, Command, KeysAction, NewObject, Outcome, SecretAction,
};
use coffer_core::time::Timestamp;
use coffer_os::entropy;
use coffer_storage::dir::{Dir, RealDir};
use coffer_storage::disk_key::DiskKey;
use coffer_storage::keyring::Keyring;
use coffer_storage::keys::Keys;
use coffer_storage::log::{self, LogKey, Position};
use coffer_storage::watch::DiskTimeouts;
use coffer_testkit::TestDir;
use coffer_tls::Dialer;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{ErrorSubject, ErrorVerb, StorageError};
use tokio::time::{Instant, sleep, timeout};

use super::adopt::adopt;
use super::codec::tests::{create_cluster, sealed};
use super::conflict::LeaderLog;
use super::consensus::{Consensus, ConsensusOptions, ProposeError};
use super::machine::{ApplyEffects, Machine, SnapshotContext, SnapshotFile, ViewReader};
use super::members::MemberChange;
use super::store::LogStore;
use super::types::{Entry, Payload, Proposal, StampedId, Types, Vote, log_id};

/// A builder that creates an empty log and state machine in a new directory.
struct EmptyStoreBuilder;

impl StoreBuilder<Types, LogStore, Machine, TestDir> for EmptyStoreBuilder {
    async fn build(&self) -> Result<(TestDir, LogStore, Machine), StorageError<Types>> {
        let dir = coffer_testkit::temp_dir();
        let (log, machine) = stores(&dir).map_err(|error| {
            StorageError::from_io_error(ErrorSubject::Store, ErrorVerb::Read, error)
        })?;
        Ok((dir, log, machine))
    }
}

pub(crate) fn stores(dir: &TestDir) -> io::Result<(LogStore, Machine)> {
    let home: Arc<dyn Dir> = Arc::new(RealDir::open(dir.path())?);
    let key = LogKey {
        context: b"suite".to_vec(),
        disk_key: Arc::new(DiskKey::generate(entropy::fill).map_err(io::Error::other)?),
    };
    let options =
        log::Options { segment_bytes: 256 << 10, batch_bytes: 64 << 10, keep_bytes: 4 << 10 };
    let fault = Box::new(|fault: log::Fault| panic!("{fault}"));
    let mark = log::MarkFile { dir: Arc::clone(&home), name: "mark".into() };
    let location = log::LogLocation { dir: home.subdir("log")?, mark };
    let opened = log::open(location, key, options, Box::new(entropy::random), fault);
    let (recovered, writer) = opened.map_err(io::Error::other)?;
    let ring = Keyring::with_first_key(|key| key.fill(1)).map_err(io::Error::other)?;
    let disk_key = Arc::new(DiskKey::generate(entropy::fill).map_err(io::Error::other)?);
    let context = SnapshotContext {
        folder: home.subdir("snapshots")?,
        audit: Audit::none(),
        keys: Arc::new(Keys::new(ring, home, disk_key, Vec::new())),
        // Use a fixed cluster ID, because the suite copies a snapshot from one manager to another.
        cluster: ClusterId::from_entropy([1; 17]),
    };
    // Disable the cache, so that flushed entries are read from disk.
    let log = LogStore::with_cache(recovered, writer, 0).map_err(io::Error::other)?;
    Ok((log, Machine::restore(context).map_err(io::Error::other)?))
}

#[test]
fn openraft_storage_suite_passes() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(Suite::test_all(EmptyStoreBuilder)).unwrap();
}

pub(crate) fn command(action: Action) -> Command {
    Command { at: Timestamp::default(), era: 0, request: None, actor: None, action }
}

fn entry(index: u64, action: Action) -> Entry {
    let id = log_id(Position { term: 1, node: 1, index });
    Entry::new(id, Payload::Normal(Proposal(Arc::new(command(action)))))
}

#[test]
fn term_bounds_include_the_last_entry_of_each_leader() {
    let id = |term, index| log_id(Position { term, node: 1, index });
    let dir = coffer_testkit::temp_dir();
    let (_log, machine) = stores(&dir).unwrap();
    for log_id in [id(1, 1), id(1, 2), id(1, 3), id(4, 4), id(4, 5), id(4, 6)] {
        let entry = Entry { log_id, payload: Payload::Blank };
        machine.apply_one(entry, &mut ApplyEffects::default());
    }
    let mut bounds = machine.views().borrow().term_bounds();
    bounds.sort();
    assert_eq!(bounds, [id(1, 1), id(1, 3), id(4, 4), id(4, 6)]);
}

#[tokio::test]
async fn reused_log_id_is_recognized_by_its_timestamp() {
    for is_cached in [true, false] {
        let dir = coffer_testkit::temp_dir();
        let (mut log, machine) = stores(&dir).unwrap();
        let stored = entry(0, Action::Keys(KeysAction::UseEpoch(Epoch(1).into())));
        let id = stored.log_id;
        if is_cached {
            log.blocking_append([stored]).await.unwrap();
        } else {
            machine.apply_one(stored, &mut ApplyEffects::default());
        }
        let other_term = log_id(Position { term: 2, node: 1, index: 0 });
        for (id, stamp_ns, expected) in [(id, 0, false), (id, 7, true), (other_term, 7, false)] {
            let earlier_commands = &[StampedId { id, stamp: Timestamp::from_nanos(stamp_ns) }];
            let leader =
                LeaderLog { earlier_commands, ..LeaderLog::from_ids(Vote::new(2, 1), &[]) };
            assert_eq!(leader.reuses_ids(&log, &machine.views()), expected, "{id} {stamp_ns}");
        }
    }
}

#[test]
fn watchers_wake_only_for_workload_changes() {
    let dir = coffer_testkit::temp_dir();
    let (_log, machine) = stores(&dir).unwrap();
    let mut views = machine.views();
    let mut effects = ApplyEffects::default();
    machine.apply_one(
        entry(1, Action::Cluster(ClusterAction::Create(Box::new(create_cluster())))),
        &mut effects,
    );
    assert!(views.has_changed().unwrap());
    let old_view = views.borrow_and_update().clone();
    let secret = NewObject {
        id: ObjectId::from_entropy([1; 17]),
        name: SecretName::parse("a").unwrap(),
        labels: Labels::default(),
        limit: VersionLimit::default(),
        is_template: false,
        sealed: sealed(1),
        form: Form::default(),
        expiry: ExpiryChange::default(),
    };
    machine.apply_one(
        entry(2, Action::Secret(SecretAction::Create(Class::Secret, vec![secret]))),
        &mut effects,
    );
    assert!(!views.has_changed().unwrap(), "a new secret does not affect running tasks");
    assert_eq!(views.borrow().state.secrets().len(), 1);
    assert_eq!(old_view.state.secrets().len(), 0, "an existing view does not change");
}

#[test]
fn received_snapshot_is_installed_from_temporary_file() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let first_dir = coffer_testkit::temp_dir();
        let second_dir = coffer_testkit::temp_dir();
        let (_log, mut machine) = stores(&first_dir).unwrap();
        let create_action = Action::Cluster(ClusterAction::Create(Box::new(create_cluster())));
        machine.apply_one(entry(1, create_action), &mut ApplyEffects::default());
        let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let snapshot_dir = Arc::clone(&built.snapshot.folder);
        snapshot_dir.rename(&built.snapshot.name, "incoming.new").unwrap();
        let incoming = SnapshotFile {
            folder: snapshot_dir,
            name: "incoming.new".into(),
            draft: None,
            view: None,
        };
        let (_log, mut second) = stores(&second_dir).unwrap();
        second.install_snapshot(&built.meta, incoming).await.unwrap();
        assert_eq!(second.applied_index(), Some(1));
        let current = second.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(current.meta, built.meta);
        let SnapshotFile { folder: snapshot_dir, name, .. } = current.snapshot;
        assert_eq!(
            snapshot_dir.names().unwrap(),
            [name],
            "the snapshot has its final name and directory"
        );
    });
}

pub(crate) fn member(n: u8) -> ListedManager {
    let id = NodeId::from_entropy([n; 17]);
    let addr = format!("192.0.2.{n}:2377");
    ListedManager { id, raft_id: n.into(), addr, keys: vec![KeyPin([n; 32])] }
}

async fn consensus(dir: &TestDir) -> Consensus {
    consensus_with_id(dir, 1).await
}

/// Returns the key of the log that `consensus` writes.
fn log_key() -> LogKey {
    let disk_key = Arc::new(DiskKey::generate(|key| key.fill(9)).unwrap());
    LogKey { context: Vec::new(), disk_key }
}

async fn consensus_with_id(dir: &TestDir, raft_id: u64) -> Consensus {
    let home: Arc<dyn Dir> = Arc::new(RealDir::open(dir.path()).unwrap());
    let log_key = log_key();
    let disk_key = Arc::clone(&log_key.disk_key);
    let ring = Keyring::with_first_key(|key| key.fill(1)).unwrap();
    let started = Consensus::start(ConsensusOptions {
        election_timeout: ElectionTimeout::default(),
        cluster: ClusterId::from_entropy([1; 17]),
        raft_id,
        recovery_epoch: 1,
        dialer: Arc::new(Dialer::disconnected()),
        log_key,
        log_location: log::LogLocation {
            dir: home.subdir("log").unwrap(),
            mark: log::MarkFile { dir: Arc::clone(&home), name: "log.mark".into() },
        },
        log_options: log::Options {
            segment_bytes: 256 << 10,
            batch_bytes: 64 << 10,
            keep_bytes: 0,
        },
        snapshot_folder: home.subdir("snapshots").unwrap(),
        keys: Arc::new(Keys::new(ring, home, disk_key, Vec::new())),
        audit: Audit::none(),
        on_fault: Box::new(|fault| panic!("{fault}")),
        disk_timeouts: DiskTimeouts::default(),
        on_disk_timeout: Box::new(|writer, _| panic!("{writer}")),
    });
    started.await.unwrap()
}

/// Starts a manager, runs `test`, and stops the manager. It has its own runtime, so that its tasks
/// have ended and its log is closed when this function returns.
pub(crate) fn with_consensus(dir: &TestDir, test: impl AsyncFnOnce(&Consensus)) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let consensus = consensus(dir).await;
        test(&consensus).await;
        consensus.stop().await;
    });
}

pub(crate) async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for: {description}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Commits a command as the only manager of a new cluster, and returns its index.
async fn commit_first_command(consensus: &Consensus) -> u64 {
    consensus.bootstrap(member(1)).await.unwrap();
    consensus.wait_until_leader().await.unwrap();
    let use_epoch = command(Action::Keys(KeysAction::UseEpoch(Epoch(1).into())));
    consensus.propose(use_epoch).await.unwrap().0
}

/// Each directory stands for a copy of the same disk, on a machine whose clock is too coarse to tell
/// the runs apart. Any two of them can still agree by chance, but not all four.
#[test]
fn copies_of_a_log_get_different_timestamps_from_the_same_clock_reading() {
    let mut first_commands = Vec::new();
    for _ in 0..4 {
        with_consensus(&coffer_testkit::temp_dir(), async |consensus| {
            commit_first_command(consensus).await;
            first_commands.push(consensus.view().first_commands[0]);
        });
    }

    let first = first_commands[0];
    assert!(first_commands.iter().all(|command| command.id == first.id));
    assert!(first_commands.iter().any(|command| command.stamp != first.stamp));
}

/// Reads the commit index from the log's files, which may be in use.
fn stored_commit_index(dir: &TestDir) -> Option<u64> {
    let log_dir = RealDir::open(&dir.path().join("log")).unwrap();
    let recovered = log::verify(&log_dir, &log_key(), &|| true).ok()?;
    recovered.committed.map(|position| position.index)
}

#[test]
fn idle_manager_writes_its_commit_index_to_disk() {
    let dir = coffer_testkit::temp_dir();
    with_consensus(&dir, async |consensus| {
        let index = commit_first_command(consensus).await;
        wait_until("the commit index is stored", || stored_commit_index(&dir) == Some(index)).await;
    });
}

#[test]
fn stopping_manager_writes_its_commit_index_to_disk() {
    let dir = coffer_testkit::temp_dir();
    let mut index = 0;
    with_consensus(&dir, async |consensus| index = commit_first_command(consensus).await);
    assert_eq!(stored_commit_index(&dir), Some(index));
}

#[test]
fn concurrent_proposals_succeed_until_raft_stops() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let dir = coffer_testkit::temp_dir();
        let consensus = Arc::new(consensus(&dir).await);
        consensus.bootstrap(member(1)).await.unwrap();
        consensus.wait_until_leader().await.unwrap();
        let propose = |_| {
            let consensus = Arc::clone(&consensus);
            let use_epoch = command(Action::Keys(KeysAction::UseEpoch(Epoch(1).into())));
            tokio::spawn(async move { consensus.propose(use_epoch).await.unwrap().0 })
        };
        let proposals: Vec<_> = (0..300).map(propose).collect();
        let mut indexes = Vec::new();
        for proposal in proposals {
            indexes.push(proposal.await.unwrap());
        }
        indexes.sort_unstable();
        indexes.dedup();
        assert_eq!(indexes.len(), 300, "each proposal has its own entry");
        consensus.stop().await;
        assert!(
            matches!(consensus.no_response_error(), ProposeError::Busy),
            "a single manager reports Busy, not NoLeader"
        );
        let after_stop =
            consensus.propose(command(Action::Keys(KeysAction::UseEpoch(Epoch(1).into())))).await;
        assert!(matches!(after_stop, Err(ProposeError::Stopped)), "{after_stop:?}");
    });
}

/// Raft drops a snapshot request while it is writing an older snapshot.
#[test]
fn snapshot_request_during_a_running_snapshot_is_honored() {
    // Snapshots are written on a blocking thread. Allow only one such thread, and keep it busy.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let dir = coffer_testkit::temp_dir();
        let consensus = consensus(&dir).await;
        consensus.bootstrap(member(1)).await.unwrap();
        consensus.wait_until_leader().await.unwrap();
        let (release, gate) = std::sync::mpsc::channel::<()>();
        let blocker = tokio::task::spawn_blocking(move || gate.recv());
        let mut older = pin!(consensus.snapshot_now());
        timeout(Duration::ZERO, &mut older).await.unwrap_err();
        // By the time a proposal completes, Raft has seen the snapshot request.
        let propose =
            || consensus.propose(command(Action::Keys(KeysAction::UseEpoch(Epoch(1).into()))));
        propose().await.unwrap();
        let mut newer = pin!(consensus.snapshot_now());
        timeout(Duration::ZERO, &mut newer).await.unwrap_err();
        propose().await.unwrap();
        release.send(()).unwrap();
        blocker.await.unwrap().unwrap();
        let time_limit = Duration::from_secs(30);
        timeout(time_limit, older).await.unwrap().unwrap();
        timeout(time_limit, newer).await.expect("the second snapshot is written").unwrap();
        consensus.stop().await;
    });
}

/// With a single voter, Raft does not refresh the time of its last quorum acknowledgment.
#[test]
fn single_voter_never_loses_quorum() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let dir = coffer_testkit::temp_dir();
        let consensus = consensus(&dir).await;
        consensus.bootstrap(member(1)).await.unwrap();
        consensus.wait_until_leader().await.unwrap();
        for has_learner in [false, true] {
            if has_learner {
                // Add a manager that disappears before it becomes a voter.
                let index = consensus.raft_status().membership_index;
                consensus.change_members(index, MemberChange::SetMember(member(2))).await.unwrap();
            }
            sleep(Duration::from_millis(LEADER_SILENT_MS + 100)).await;
            let status = consensus.raft_status();
            assert!(!status.has_lost_quorum() && status.leader.is_some(), "{status:?}");
            let proposed = consensus
                .propose(command(Action::Keys(KeysAction::UseEpoch(Epoch(1).into()))))
                .await;
            assert!(proposed.is_ok(), "with a learner: {has_learner}: {proposed:?}");
        }
        consensus.stop().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn new_manager_with_partial_log_starts_no_election() {
    let dir = coffer_testkit::temp_dir();
    let founder = consensus(&dir).await;
    founder.bootstrap(member(1)).await.unwrap();
    founder.wait_until_leader().await.unwrap();
    founder.stop().await;
    drop(founder);
    let learner = consensus_with_id(&dir, 2).await;
    learner.wait_until_leader_if_alone().await.unwrap();
    assert!(!learner.raft_status().is_leader);
    learner.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_fails_after_raft_stops() {
    let dir = coffer_testkit::temp_dir();
    let consensus = consensus(&dir).await;
    consensus.pause().await.unwrap();
    consensus.stop().await;
    let paused = consensus.pause().await;
    assert!(matches!(paused, Err(ProposeError::Stopped)), "{paused:?}");
}

#[test]
fn restored_state_starts_with_one_new_manager() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let dir = coffer_testkit::temp_dir();
        let restore_dir = coffer_testkit::temp_dir();
        let before = consensus(&dir).await;
        before.bootstrap(member(1)).await.unwrap();
        before.wait_until_leader().await.unwrap();
        let create_command =
            command(Action::Cluster(ClusterAction::Create(Box::new(create_cluster()))));
        before.propose(create_command).await.unwrap();
        let view = before.read().await.unwrap();
        let term = before.raft_status().term;
        before.stop().await;

        let raft_id = view.applied_index() + 1;
        let mut reader = ViewReader::default();
        view.push_records(|record| reader.add_record(record).map_err(io::Error::other)).unwrap();
        let adopted = adopt(reader.finish().unwrap(), ListedManager { raft_id, ..member(2) });
        let home = RealDir::open(restore_dir.path()).unwrap();
        let ring = Keyring::with_first_key(|key| key.fill(1)).unwrap();
        let cluster = ClusterId::from_entropy([1; 17]);
        adopted.write_snapshot(home.subdir("snapshots").unwrap(), ring.newest(), cluster).unwrap();
        let after = consensus_with_id(&restore_dir, raft_id).await;
        after.wait_until_leader().await.unwrap();
        let members = after.raft_status().members;
        assert_eq!(members.len(), 1);
        assert_eq!(
            (members[0].raft_id, members[0].node_id.as_str()),
            (raft_id, member(2).id.as_str())
        );
        assert!(after.raft_status().term > term, "the term has increased");
        let (index, outcome) = after
            .propose(command(Action::Keys(KeysAction::UseEpoch(Epoch(1).into()))))
            .await
            .unwrap();
        assert!(index > raft_id);
        assert_eq!(outcome, Outcome::Done, "the state was restored");
        after.stop().await;
    });
}
