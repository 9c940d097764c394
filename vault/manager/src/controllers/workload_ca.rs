//! Renews the workload signing CA, advances root rotations, and cleans up the records of expired
//! certificates. Runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::state::State;
use coffer_core::state::command::Action;
use coffer_core::workload::{CertAction, Phase};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CaChange, CertError, Manager, RequestContext};

const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a rotation is making progress by itself.
const ROTATION_INTERVAL: Duration = Duration::from_secs(1);

pub struct WorkloadCa;

impl Controller for WorkloadCa {
    const NAME: &'static str = "workload-ca";
    const RETRY: Duration = Duration::from_secs(5);
    type Watched = u64;
    type Error = CertError;

    fn watched(&self, state: &State) -> u64 {
        state.workload().revision
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CertError> {
        let workload = view.state.workload();
        let times = manager.times();
        let Some(authority) = &workload.authority else { return Ok(Next::Change) };
        if !is_leader {
            return Ok(Next::Change);
        }

        // Certificates from a CA that is gone must not count against a quota.
        let untrusted = workload.records.untrusted(authority);
        if !untrusted.is_empty() {
            manager.release_certificates(&RequestContext::default(), &untrusted, None).await?;
            return Ok(Next::Now);
        }

        // A certificate counts as expired only if both the clock and the cluster's time say so.
        let expired_by = times.wall.min(times.stamp);
        let is_on_hold = view.state.time_history().hold.is_some();
        let has_root_key = workload.keys.contains_key(&authority.root().id);

        // In order of priority: sweep expired records, replace the signer, advance a root rotation.
        let action = if workload.records.needs_sweep(expired_by.secs(), is_on_hold) {
            Some(CertAction::Sweep(expired_by.secs()))
        } else if authority.is_signer_due(times.wall.secs()) && has_root_key {
            manager.ca_action(&view.state, &CaChange::Signer)?
        } else if authority.phase == Phase::Stable {
            None
        } else {
            // During a hold, a certificate that seems to have expired still keeps its root.
            let trusted_secs = view.state.trusted_time(expired_by).secs();
            let blockers =
                view.run_blocking(move |state| state.rotation_blockers(trusted_secs)).await;

            // Check again soon if a blocker can clear up by itself. One that needs an operator only
            // gets the idle interval.
            if blockers.iter().any(|blocker| !blocker.needs_operator) {
                return Ok(Next::Within(ROTATION_INTERVAL));
            }
            blockers.is_empty().then_some(CertAction::Advance(authority.version))
        };

        let Some(action) = action else { return Ok(Next::Within(IDLE_INTERVAL)) };
        manager.act(Action::Cert(action)).await?;
        Ok(Next::Now)
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::cluster::hold::TimeChange;
    use coffer_core::limits::HOLD_NS;
    use coffer_core::workload::{
        CertificateRequest, DEFAULT_PROFILE, Record, Requester, Variables,
    };
    use coffer_pki::public::KeyDigest;
    use coffer_pki::workload::{Name, Serial};

    use super::*;
    use crate::manager::RequestContext;
    use crate::testing;

    /// Returns the record of a user's certificate that expired an hour before `now_secs`.
    fn expired_record(state: &State, now_secs: u64) -> Record {
        let workload = state.workload();
        Record {
            charge: coffer_core::workload::Charge::Owner,
            serial: Serial::from_random([1; 20]),
            issuer: workload.authority.as_ref().unwrap().active,
            key: KeyDigest::from_bytes([1; 32]),
            request: CertificateRequest {
                profile: DEFAULT_PROFILE.into(),
                requester: Requester::User,
                owner: String::new(),
                variables: Variables { service: Some("web".into()), ..Variables::default() },
                names: vec![Name::parse("web").unwrap()],
                usage: None,
                ttl_secs: None,
                replaces: None,
            },
            profile_version: workload.profile(DEFAULT_PROFILE).unwrap().version,
            issued_secs: 0,
            expiry_secs: now_secs - 3_600,
            index: 0,
            revoked: None,
            is_replaced: false,
            is_archived: false,
        }
    }

    /// Runs the controller until it has nothing left to do, and returns the resulting view.
    async fn settle(manager: &Arc<Manager>) -> View {
        let mut controller = WorkloadCa;
        loop {
            let view = manager.read().await.unwrap();
            let next = Box::pin(controller.step(manager, &view, true)).await.unwrap();
            if next != Next::Now {
                return view;
            }
        }
    }

    #[tokio::test]
    async fn old_root_is_retired_only_after_the_hold() {
        let dir = coffer_testkit::temp_dir();
        let manager = Arc::new(testing::manager(&dir).await);
        let state = Box::pin(manager.workload_view()).await.unwrap().state;
        let old_root = state.workload().authority.as_ref().unwrap().root().id;
        let record = expired_record(&state, manager.now().secs());
        manager.act(Action::Cert(CertAction::Record(Box::new(record), None))).await.unwrap();
        let context = RequestContext::default();
        for change in [CaChange::Root, CaChange::Continue] {
            Box::pin(manager.change_workload_ca(&context, &change)).await.unwrap();
        }
        // A lead of two days starts a hold that puts the expiry in doubt. A lead of 0 ends it.
        for (lead_ns, is_kept) in [(2 * HOLD_NS, true), (0, false)] {
            manager.act(TimeChange::Tick { lead_ns, compares_states: false }.into()).await.unwrap();
            let view = settle(&manager).await;
            assert_eq!(view.state.workload().keys.contains_key(&old_root), is_kept, "{lead_ns}");
        }
    }
}
