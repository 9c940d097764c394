//! Keeps this manager's trusted roots up to date and, on the leader, drives root CA rotation.
//!
//! The cluster state specifies which roots each node should trust and whether it should renew its
//! certificate. Each manager applies these instructions to itself. The leader checks the nodes'
//! progress and proposes the next step. A step has no effect if another one was applied first, so a
//! new leader can safely resume a rotation.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::root::{RotationStep, TrustInstructions};
use coffer_core::state::State;
use coffer_core::state::command::{Action, ClusterAction, Refusal};
use coffer_os::throttle::Throttle;
use coffer_pki::identity::verify_chain;
use coffer_pki::pem::pem_to_der;
use coffer_pki::public::KeyDigest;
use coffer_pki::rotation::RotationAction;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::own_certificate::{self, RenewError};
use crate::manager::{CallError, Manager};

/// The retry delay, which is also the polling interval during a rotation.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An error from applying or driving a root rotation.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Renew(#[from] RenewError),
}

/// The controller that updates this manager's trusted roots and, on the leader, drives root
/// rotation.
pub struct RootRotation;

impl Controller for RootRotation {
    const NAME: &'static str = "root-rotation";
    const RETRY: Duration = POLL_INTERVAL;
    type Watched = u64;
    type Error = FollowError;

    fn watched(&self, state: &State) -> u64 {
        state.workload_index()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, FollowError> {
        let throttle = Throttle::begin();
        deny_old_roots(manager, &view.state);
        let is_up_to_date = is_up_to_date(manager, &view.state);
        let pause = throttle.end();
        if is_up_to_date {
            pause.wait().await;
            // Keep polling, because a renewal that started earlier may reinstall the old roots.
            return Ok(Next::Within(Duration::from_secs(5)));
        }
        // Use an up-to-date view. While a manager replays its log, it passes through roots that
        // were retired long ago.
        let followed = sync_trusted_roots(manager, &manager.read().await?.state).await;
        let driven = if is_leader { drive(manager).await } else { Ok(()) };
        followed.and(driven)?;
        Ok(Next::After(POLL_INTERVAL))
    }

    fn log_failure(error: &str) {
        tracing::warn!(error, "root rotation is stalled; retrying");
    }
}

/// Makes all future handshakes reject the denied roots.
fn deny_old_roots(manager: &Manager, state: &State) {
    let denied = state.cluster().into_iter().flat_map(|cluster| &cluster.roots.denied);
    manager.tls().deny_roots(denied.map(|pin| KeyDigest::from_bytes(pin.0)).collect());
}

/// Returns whether no rotation is in progress and this manager's roots and certificate are up to
/// date.
fn is_up_to_date(manager: &Manager, state: &State) -> bool {
    let is_rotating = state.cluster().is_some_and(|cluster| cluster.roots.change.is_some());
    let instructions = state.trust_update_for(manager.node_id());
    let is_done = |instructions: TrustInstructions| {
        let is_trusted =
            instructions.ack.is_none() && instructions.bundle == *manager.tls().roots();
        is_trusted && !instructions.should_renew && !has_lost_certificate(manager, state)
    };
    !is_rotating && instructions.is_none_or(is_done)
}

/// Returns whether this manager's certificate is no longer valid and its node record has a
/// different one. This happens if the manager stopped before saving a new key and the old root has
/// since been retired.
fn has_lost_certificate(manager: &Manager, state: &State) -> bool {
    let chain = manager.tls().chain();
    let is_recorded = state.node(manager.node_id()).is_none_or(|node| node.certificate == *chain);
    let is_rejected = |der: Vec<Vec<u8>>| {
        let der: Vec<&[u8]> = der.iter().map(Vec::as_slice).collect();
        verify_chain(&der, &manager.tls().roots(), manager.wall_time().secs()).is_err()
    };
    !is_recorded && pem_to_der(&chain).is_ok_and(is_rejected)
}

/// Installs the required roots, acknowledges them once they are on disk, and renews the certificate
/// if requested.
async fn sync_trusted_roots(manager: &Arc<Manager>, state: &State) -> Result<(), FollowError> {
    let id = manager.node_id();
    let Some(instructions) = state.trust_update_for(id) else { return Ok(()) };
    if instructions.bundle != *manager.tls().roots() {
        own_certificate::replace_trusted_roots(manager, instructions.bundle).await?;
        tracing::info!("this manager's trusted roots changed");
    }
    if let Some(ack) = instructions.ack {
        propose_step(manager, RotationStep::Acknowledge(id, ack)).await?;
    }
    if instructions.should_renew || has_lost_certificate(manager, state) {
        own_certificate::renew(manager).await?;
        tracing::info!("this manager has a new certificate, as requested");
    }
    Ok(())
}

/// Proposes a step. It is not an error if another step was applied first.
async fn propose_step(manager: &Manager, step: RotationStep) -> Result<(), CallError> {
    ignore_stale_step(manager.act(Action::Cluster(ClusterAction::Root(step))).await.map(drop))
}

fn ignore_stale_step(result: Result<(), CallError>) -> Result<(), CallError> {
    match result {
        Err(CallError::Refused(Refusal::Root(refusal))) => {
            tracing::debug!("skipped a root rotation step: {refusal}");
            Ok(())
        }
        result => result,
    }
}

/// Proposes the next step of the rotation in progress, if one is due. Runs on the leader.
async fn drive(manager: &Manager) -> Result<(), FollowError> {
    let view = manager.read().await?;
    let change = view.state.cluster().and_then(|cluster| cluster.roots.change.as_ref());
    let Some(rotation) = change.map(|change| change.rotation) else { return Ok(()) };

    let now = manager.now();
    // If the cluster's time has jumped, wait until the log records that gap. Until then, the time
    // that each node has been silent and the grace period would be miscalculated.
    if view.state.is_before_gap(now) {
        return Ok(());
    }
    let Some(outlook) = view.state.root_outlook(Some(manager.node_id()), now.secs()) else {
        return Ok(());
    };

    match outlook.step {
        RotationAction::Wait => {}
        RotationAction::Enter(phase) => {
            let stale = outlook.stale.len();
            tracing::info!(?phase, stale, "the root rotation is entering a new phase");
            propose_step(manager, RotationStep::Enter(rotation.id, phase)).await?;
        }
        RotationAction::Renew(nodes) => {
            if !rotation.waits_for_sessions(manager.sessions().count_missing(&view.state)) {
                propose_step(manager, RotationStep::RequestRenewal(rotation.id, nodes)).await?;
            }
        }
        RotationAction::Finish(finish) => {
            let result = manager.finish_root_rotation(rotation.id, rotation.phase, finish).await;
            ignore_stale_step(result)?;
            tracing::info!(root = finish.signer.0, "the root rotation is complete");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use coffer_core::cluster::hold::TimeChange;
    use coffer_core::limits::HOLD_NS;
    use coffer_core::node::NodeStatus;
    use coffer_core::state::command::NodeAction;
    use coffer_pki::rotation::Phase;

    use super::*;
    use crate::manager::{RequestContext, RootRotationOptions};
    use crate::testing;

    /// Moves the cluster's time forward, drives the rotation once, and returns its phase.
    async fn phase_after(manager: &Manager, elapsed_ns: u64) -> Phase {
        manager.consensus().stamps().observe(0, manager.now().plus(elapsed_ns));
        Box::pin(drive(manager)).await.unwrap();
        let view = manager.read().await.unwrap();
        view.state.cluster().unwrap().roots.change.as_ref().unwrap().rotation.phase
    }

    #[tokio::test]
    async fn jump_does_not_time_out_a_rotation_phase() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let options = RootRotationOptions::default();
        Box::pin(manager.rotate_root(RequestContext::default(), &options)).await.unwrap();
        // No node acknowledges the new root, so only the ten-minute timeout can end this phase.
        assert_eq!(phase_after(&manager, 0).await, Phase::Trusting);
        assert_eq!(phase_after(&manager, 2 * HOLD_NS).await, Phase::Trusting);
        // The tick records the gap in the log.
        manager.act(TimeChange::Tick { lead_ns: 0, compares_states: false }.into()).await.unwrap();
        assert_eq!(phase_after(&manager, 0).await, Phase::Trusting);
        assert_eq!(phase_after(&manager, 660_000_000_000).await, Phase::Reissuing);
    }

    /// Drives the rotation once, and returns the number of nodes that have been asked to renew.
    async fn renewals_after_step(manager: &Manager) -> usize {
        Box::pin(drive(manager)).await.unwrap();
        let state = manager.read().await.unwrap().state;
        state.nodes().filter(|node| state.should_renew(node)).count()
    }

    #[tokio::test]
    async fn renewals_wait_while_many_workers_are_reconnecting() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let workers = testing::add_workers(&manager, 31).await;

        let options = RootRotationOptions::default();
        Box::pin(manager.rotate_root(RequestContext::default(), &options)).await.unwrap();
        assert_eq!(phase_after(&manager, 0).await, Phase::Trusting);
        assert_eq!(phase_after(&manager, 660_000_000_000).await, Phase::Reissuing);
        assert_eq!(renewals_after_step(&manager).await, 0);

        // A worker that is down is no longer expected to reconnect.
        let report = NodeAction::Report(vec![(workers[0], NodeStatus::Down)]);
        manager.act(Action::Node(report)).await.unwrap();
        assert_eq!(renewals_after_step(&manager).await, 30);
    }
}
