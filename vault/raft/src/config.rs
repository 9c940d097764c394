//! Raft configuration: its timeouts, and the automatic behavior that must be disabled.

use coffer_core::id::ClusterId;
use coffer_os::simulation::simulation;
use openraft::{Config, SnapshotPolicy};

pub(super) fn config(cluster: &ClusterId) -> Result<Config, String> {
    let config = Config {
        cluster_name: cluster.to_string(),
        heartbeat_interval: 100,
        // Raft counts this from the expiry of the leader's lease, which equals the maximum timeout.
        // An election therefore starts after 550 to 700 ms of silence.
        election_timeout_min: 200,
        election_timeout_max: 350,
        install_snapshot_timeout: 120_000,
        enable_pre_vote: Some(true),
        // A restarted leader may have sent entries that never reached its own disk. If it resumed
        // in the same term, it would write different entries at those indexes.
        enable_leader_restore: Some(false),
        // Without this, a leader that has lost its quorum still looks alive to any manager it can
        // reach.
        quorum_loss_probe_interval: Some(1_600),
        // A follower whose disk was replaced by an older copy catches up instead of staying behind.
        // Simulated disks are never replaced, so there a shorter log means a lost flush.
        allow_log_reversion: Some(simulation().is_none()),
        max_payload_entries: 4_096,
        snapshot_policy: SnapshotPolicy::Never,
        // Disable Raft's automatic purge, which keeps a thousand entries before each snapshot.
        // `housekeeping` retains entries by size instead, and purging to an index below a pending
        // purge panics.
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    };
    config.validate().map_err(|invalid| invalid.to_string())
}
