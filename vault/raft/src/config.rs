//! Raft configuration: its timeouts, and the automatic behavior that must be disabled.

use coffer_core::id::ClusterId;
use coffer_os::simulation::simulation;
use openraft::{Config, SnapshotPolicy};

pub(super) fn config(cluster: &ClusterId) -> Result<Config, String> {
    let config = Config {
        cluster_name: cluster.to_string(),
        heartbeat_interval: 100,
        // Raft starts the election timeout only after the leader's lease expires, and the lease
        // lasts as long as the maximum timeout. An election therefore starts after 550 to 700 ms
        // without contact from the leader.
        election_timeout_min: 200,
        election_timeout_max: 350,
        // The transport measures this timeout from the last chunk that it sent.
        install_snapshot_timeout: 120_000,
        enable_pre_vote: Some(true),
        // A restarted leader waits for a normal election. Otherwise it would campaign at once
        // without a pre-vote, and its higher term could depose the leader that replaced it.
        enable_leader_restore: Some(false),
        // Without this, a leader that has lost its quorum still looks alive to any manager it can
        // reach.
        quorum_loss_probe_interval: Some(1_600),
        // Let a follower whose disk was replaced by an older copy catch up instead of staying
        // behind. This is disabled in the simulation, where disks are never replaced and a shorter
        // log means that flushed data was lost.
        allow_log_reversion: Some(simulation().is_none()),
        max_payload_entries: 4_096,
        snapshot_policy: SnapshotPolicy::Never,
        // Disable Raft's automatic purge, which keeps the last 1,000 entries before each snapshot.
        // `housekeeping` keeps entries by size instead.
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    };
    config.validate().map_err(|error| error.to_string())
}
