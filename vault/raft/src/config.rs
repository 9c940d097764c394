//! How Raft is set up: its times, and what it must leave to others.

use coffer_core::id::ClusterId;
use coffer_os::simulation::simulation;
use openraft::{Config, SnapshotPolicy};

pub(super) fn config(cluster: &ClusterId) -> Result<Config, String> {
    let config = Config {
        cluster_name: cluster.to_string(),
        heartbeat_interval: 100,
        // Raft counts this from the end of a leader's lease, which is the longer of the two: silence of 550
        // to 700 ms ends in an election.
        election_timeout_min: 200,
        election_timeout_max: 350,
        install_snapshot_timeout: 120_000,
        enable_pre_vote: Some(true),
        // A leader that starts again may have sent entries to others that its own disk does not have: in
        // the same term it would write others under their numbers.
        enable_leader_restore: Some(false),
        // Without it, one manager that is still reached keeps a leader without a majority alive for it.
        quorum_loss_probe_interval: Some(1_600),
        // A follower whose disk was replaced by an older copy catches up instead of staying behind.
        // Simulated disks are never replaced, so there a shorter log means a lost flush.
        allow_log_reversion: Some(simulation().is_none()),
        max_payload_entries: 4_096,
        snapshot_policy: SnapshotPolicy::Never,
        // Nor may Raft purge by itself, a thousand entries behind each snapshot: `housekeeping` keeps by bytes, and
        // a purge to below one that still waits is a panic.
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    };
    config.validate().map_err(|invalid| invalid.to_string())
}
