//! Raft configuration: its timeouts, and the automatic behavior that must be disabled.

use coffer_core::id::ClusterId;
use coffer_core::node::election::{ElectionTimeout, HEARTBEAT_MS};
use coffer_os::simulation::simulation;
use openraft::{Config, SnapshotPolicy};

/// How long a follower has to respond to a snapshot. The transport measures this from the last
/// chunk that it sent.
const INSTALL_SNAPSHOT_TIMEOUT_MS: u64 = 120_000;

/// Returns the setting that a configuration was derived from.
pub(super) fn election_timeout(config: &Config) -> ElectionTimeout {
    ElectionTimeout::from_millis(config.election_timeout_max - HEARTBEAT_MS)
        .expect("the configuration was derived from a valid timeout")
}

/// Builds Raft's configuration, with all its timing derived from the election timeout.
pub(super) fn config(cluster: &ClusterId, timeout: ElectionTimeout) -> Result<Config, String> {
    // The leader's lease starts when it sends the last heartbeat that a majority acknowledges,
    // which can be a whole interval before a stall.
    let lease_ms = timeout.millis() + HEARTBEAT_MS;
    let campaign_delay_ms_min = timeout.millis() / 2;

    let config = Config {
        cluster_name: cluster.to_string(),
        heartbeat_interval: HEARTBEAT_MS,
        // Raft uses the maximum as the lease, and a follower campaigns a random time between these
        // two after the lease has expired. By default, that is 1.6 to 2.2 s after the last contact.
        election_timeout_min: campaign_delay_ms_min,
        election_timeout_max: lease_ms,
        install_snapshot_timeout: INSTALL_SNAPSHOT_TIMEOUT_MS,
        enable_pre_vote: Some(true),
        // A restarted leader waits for a normal election. Otherwise it would campaign at once
        // without a pre-vote, and its higher term could depose the leader that replaced it.
        enable_leader_restore: Some(false),
        // Without this, a leader that has lost its quorum still looks alive to any manager it can
        // reach. It stays silent until even the slowest follower has had time to campaign, which
        // takes one lease and then a delay of up to another lease. The rest is a margin.
        quorum_loss_probe_interval: Some(2 * lease_ms + campaign_delay_ms_min),
        // Let a follower whose disk was replaced by an older copy catch up instead of staying
        // behind. This is disabled in the simulation, where disks are never replaced and a shorter
        // log means that flushed data was lost.
        allow_log_reversion: Some(simulation().is_none()),
        // The log store also limits each batch by its size in bytes.
        max_payload_entries: 4_096,
        // `housekeeping` triggers snapshots by the size of the log, not by its number of entries.
        snapshot_policy: SnapshotPolicy::Never,
        // Disable Raft's automatic purge, which keeps the last 1,000 entries before each snapshot.
        // `housekeeping` keeps entries by size instead.
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    };
    config.validate().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_allowed_timeout_gives_a_valid_configuration() {
        let cluster = ClusterId::from_entropy([1; 17]);
        for timeout in (0..10_000).filter_map(|millis| ElectionTimeout::from_millis(millis).ok()) {
            let config = config(&cluster, timeout).unwrap();
            assert_eq!((election_timeout(&config), config.heartbeat_interval), (timeout, 100));
        }
    }
}
