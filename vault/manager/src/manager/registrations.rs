//! Registers service instances, and passes updates of their TTL checks to the leader.

use std::time::Duration;

use coffer_core::catalog::Health;
use coffer_core::catalog::check_timers::CheckTimers;
use coffer_core::catalog::registration::{Registration, RegistrationAction};
use coffer_core::id::ObjectId;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::number::saturate;
use coffer_core::state::command::{Action, Refusal, ServiceAction};
use coffer_raft::View;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{CallError, Manager, RateLimitKind, RequestContext};
use crate::client::peers;

/// How long an update waits for its status to be replicated.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// The check timers, and the Raft term in which they are valid.
#[derive(Default)]
pub(super) struct LeaderTimers {
    timers: CheckTimers,
    term: Option<u64>,
    started: Option<Instant>,
}

impl Manager {
    /// Registers an instance. Repeating a registration writes nothing to the log.
    pub async fn register(
        &self,
        context: RequestContext,
        view: View,
        new: Registration,
    ) -> Result<(), CallError> {
        view.state.require_registrable(&new).map_err(Refusal::from)?;
        let old = view.state.registrations().replaced_by(&new);
        if old.is_some_and(|old| new.spec.clone().with_statuses_of(&old.spec) == old.spec) {
            return Ok(());
        }
        drop(view);
        self.charge_rate_limit(RateLimitKind::Registrations, LimitKey::Identity(new.owner.id))?;
        self.change_registrations(context, RegistrationAction::Register(Box::new(new))).await
    }

    pub async fn change_registrations(
        &self,
        context: RequestContext,
        action: RegistrationAction,
    ) -> Result<(), CallError> {
        self.act_for(context, Action::Service(ServiceAction::Registration(action))).await.map(drop)
    }

    /// Updates a TTL check on the leader, and waits until the local state has the status.
    pub async fn update_check(
        &self,
        serial: ObjectId,
        id: &str,
        status: Health,
    ) -> Result<(), Status> {
        let is_recorded = |view: &View| {
            let check =
                view.state.registrations().get(serial).and_then(|instance| instance.spec.check(id));
            check.is_none_or(|check| check.status == status)
        };
        let update = async {
            self.forward_check(serial, id, status).await?;
            self.consensus.views().wait_for(is_recorded).await.map(drop).map_err(|_| no_leader())
        };
        timeout(UPDATE_TIMEOUT, update).await.map_err(|_| {
            Status::deadline_exceeded("the check's status was not recorded in time: try again")
        })?
    }

    async fn forward_check(
        &self,
        serial: ObjectId,
        id: &str,
        status: Health,
    ) -> Result<(), Status> {
        let raft = self.consensus.raft_status();
        if raft.is_leader {
            return self.restart_ttl(serial, id, status);
        }
        let leader = &raft.leader_member().ok_or_else(no_leader)?.node_id;
        peers::restart_ttl(&self.dialer, leader, serial, id, status).await.map_err(|_| no_leader())
    }

    /// Updates a TTL check's timer. Fails unless this manager is the leader.
    pub fn restart_ttl(&self, serial: ObjectId, id: &str, status: Health) -> Result<(), Status> {
        let instance =
            self.consensus.with_state(|state| state.registrations().get(serial).cloned());
        let instance =
            instance.ok_or_else(|| Status::unavailable("the instance has changed: try again"))?;
        let update =
            |timers: &mut CheckTimers, now_ms| timers.update(&instance, id, status, now_ms);
        self.with_check_timers(update).ok_or_else(no_leader)
    }

    /// Calls `work` with the timers and their current time, if this manager leads a majority. The
    /// timers restart after any interruption, because clients could not update them during it.
    pub(crate) fn with_check_timers<T>(
        &self,
        work: impl FnOnce(&mut CheckTimers, u64) -> T,
    ) -> Option<T> {
        let raft = self.consensus.raft_status();
        let current = (raft.is_leader && raft.leader.is_some()).then_some(raft.term);
        let LeaderTimers { timers, term, started } = &mut *self.check_timers.lock();
        if std::mem::replace(term, current) != current {
            timers.reset();
        }
        let elapsed = started.get_or_insert_with(Instant::now).elapsed();
        current.map(|_| work(timers, saturate::<u64>(elapsed.as_millis())))
    }
}

fn no_leader() -> Status {
    Status::unavailable("cannot reach the leader to update the check: try again")
}
