//! Handles nodes' requests for their tasks' certificates.

use coffer_core::id::NodeId;
use coffer_core::state::command::Action;
use coffer_core::state::{State, TaskCertificatePlan};
use coffer_core::workload::{
    CertAction, CertificateRequest, Record, SharedCertificate, TaskCertificateReport,
    TaskCertificateRequest,
};
use coffer_memory::Guarded;
use coffer_os::entropy;
use coffer_pki::workload::{Csr, KeyType, NewKey, Serial};
use coffer_raft::Freshness;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    CallError, CertError, Manager, Refusal, invalid, require_authority, retry_on_conflict,
};

/// The number of one team's certificates that are being signed or recorded at once.
const TEAM_SIGNATURES_MAX: usize = 8;

/// The current certificate of a task.
pub struct TaskCertificate {
    pub serial: Serial,
    /// `None` if the task keeps the certificate and key that it holds.
    pub chain: Option<String>,
    /// The key as PEM, if there is a chain and the service's tasks share the key.
    pub key: Option<Guarded>,
    pub roots: String,
    /// The log index that the response reflects.
    pub revision: u64,
    pub renew_in_secs: u64,
    pub expires_at_secs: u64,
    /// Why a renewal that is due has failed. The roots are still up to date.
    pub error: Option<String>,
}

impl TaskCertificate {
    fn of(
        state: &State,
        record: &Record,
        leaf: Option<&str>,
        now_secs: u64,
    ) -> Result<Self, CertError> {
        let authority = require_authority(state)?;
        let issuer = authority.ca(record.issuer).ok_or(Refusal::NumberTaken);
        Ok(Self {
            serial: record.serial,
            chain: leaf
                .map(|leaf| issuer.map(|issuer| authority.chain(leaf, issuer)))
                .transpose()?,
            key: None,
            roots: authority.bundle(),
            revision: state.index(),
            renew_in_secs: record.renewal_window().start.saturating_sub(now_secs).max(1),
            expires_at_secs: record.expiry_secs,
            error: None,
        })
    }
}

impl Manager {
    /// Returns the certificate for one of a node's tasks, and issues a new one first if it is due.
    pub async fn task_certificate(
        &self,
        node: NodeId,
        request: TaskCertificateRequest,
    ) -> Result<TaskCertificate, CertError> {
        let error =
            match retry_on_conflict(|| self.try_task_certificate(node, request.clone())).await {
                Err(
                    error @ (CertError::Sign(_)
                    | CertError::Call(CallError::Refused(Refusal::Access(_)))),
                ) => error,
                other => return other,
            };
        let state = self.consensus.view().state;
        let Some(plan) = state.plan_after_refusal(node, &request, self.wall_time().secs()) else {
            return Err(error);
        };
        Ok(TaskCertificate {
            error: Some(error.to_string()),
            renew_in_secs: 0,
            ..self.respond(&state, plan, None)?
        })
    }

    /// Makes one attempt to return a task's certificate, issuing or renewing it first if needed.
    async fn try_task_certificate(
        &self,
        node: NodeId,
        mut params: TaskCertificateRequest,
    ) -> Result<TaskCertificate, CertError> {
        let plan = |state: &State, params: &_| {
            state.plan_task_certificate(node, params, self.wall_time().secs())
        };
        let mut state = self.workload_view().await?.state;
        let mut signed_leaf = None;

        match plan(&state, &params)? {
            TaskCertificatePlan::Sign(request) => {
                let _permit = self.acquire_team_permit(&request).await;
                let csr = Csr::parse(&params.csr).map_err(invalid)?;
                let signed = self.sign_certificate(&state, &request, &csr.key)?;
                // Treat the new certificate as the task's own, so that the final plan keeps it.
                params.held = Some(signed.record.serial);
                signed_leaf = Some(signed.leaf);
                state = self.commit(CertAction::Record(Box::new(signed.record), None)).await?;
            }
            TaskCertificatePlan::Generate(request, _) => {
                // A service's tasks all ask at once. The first renews the shared certificate, and
                // the others find that done when they get the lock.
                let service = request.requester.service();
                let renewing = self.signing.renewing.get_or_create(service, Default::default);
                let _guard = renewing.lock().await;
                state = self.consensus.view().state;
                if let TaskCertificatePlan::Generate(request, key_type) = plan(&state, &params)? {
                    let _permit = self.acquire_team_permit(&request).await;
                    let action = self.generate_shared_key(&state, &request, key_type)?;
                    state = self.commit(action).await?;
                }
            }
            TaskCertificatePlan::Keep(_) | TaskCertificatePlan::Share(..) => {}
        }

        // Plan again, so that the response is valid as of the revision that it carries.
        self.respond(&state, plan(&state, &params)?, signed_leaf.as_deref())
    }

    async fn acquire_team_permit(
        &self,
        request: &CertificateRequest,
    ) -> Option<OwnedSemaphorePermit> {
        let teams = &self.signing.teams;
        let team =
            teams.get_or_create(request.owner.clone(), || Semaphore::new(TEAM_SIGNATURES_MAX));
        team.acquire_owned().await.ok()
    }

    fn respond(
        &self,
        state: &State,
        plan: TaskCertificatePlan,
        leaf: Option<&str>,
    ) -> Result<TaskCertificate, CertError> {
        let now_secs = self.wall_time().secs();
        match plan {
            TaskCertificatePlan::Keep(record) => {
                TaskCertificate::of(state, &record, leaf, now_secs)
            }
            TaskCertificatePlan::Share(record, shared) => Ok(TaskCertificate {
                key: Some(self.open_shared_key(state, shared.key)?),
                ..TaskCertificate::of(state, &record, Some(&shared.leaf), now_secs)?
            }),
            TaskCertificatePlan::Sign(_) | TaskCertificatePlan::Generate(..) => {
                Err(Refusal::NumberTaken.into())
            }
        }
    }

    fn generate_shared_key(
        &self,
        state: &State,
        request: &CertificateRequest,
        key_type: KeyType,
    ) -> Result<CertAction, CertError> {
        let new = NewKey::generate(key_type, &entropy::source())?;
        let signed = self.sign_certificate(state, request, &new.public)?;
        let (key, sealed) = self.seal_workload_key(state, new.key.expose_pem().as_bytes());
        let shared = SharedCertificate { serial: signed.record.serial, key, leaf: signed.leaf };
        Ok(CertAction::Record(Box::new(signed.record), Some((shared, sealed))))
    }

    /// Proposes an action, and returns a state that reflects it or the conflicting change that was
    /// applied first.
    async fn commit(&self, action: CertAction) -> Result<State, CertError> {
        let freshness = match self.act(Action::Cert(action)).await.map_err(CertError::from) {
            Ok(changed) => Freshness::AtLeast(changed.index),
            Err(error) if error.is_conflict() => Freshness::Newest,
            Err(error) => return Err(error),
        };
        Ok(self.read_as(freshness).await?.state)
    }

    /// Records a node's reports. Those that change nothing are not written to the log.
    pub async fn report_certificates(
        &self,
        node: NodeId,
        reports: Vec<TaskCertificateReport>,
    ) -> Result<(), CertError> {
        let state = self.read().await?.state;
        let new =
            reports.into_iter().filter_map(|report| state.filter_certificate_report(node, report));
        let new: Vec<_> = new.collect();
        drop(state);
        if !new.is_empty() {
            self.act(Action::Cert(CertAction::Report(node, new))).await?;
        }
        Ok(())
    }
}
