//! Publishes the heads of this manager's audit chains to the cluster, and signs checkpoints.

use std::io;
use std::sync::Arc;

use coffer_audit::{Audit, Settings};
use coffer_core::audit::{AuditChange, Checkpoint, Log, PublishedHeads, Report};
use coffer_core::cluster::Cluster;
use coffer_core::id::NodeId;
use coffer_core::keys::seal::{Kind, Plaintext};
use coffer_core::state::State;
use coffer_core::state::command::{Action, Refusal};
use coffer_os::{entropy, fail_stop, simulation};
use coffer_storage::dir::Dir;
use coffer_storage::log::{LogKey, LogLocation, MarkFile};

use super::{AUDIT, AUDIT_MARK, AccessError, CallError, Manager, ManagerError, SEAL_ATTEMPTS};

/// An error from publishing the audit heads.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error("cannot read the audit records")]
    Read(#[from] io::Error),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Key(#[from] AccessError),
}

/// Opens the audit log in the cluster directory. It uses the Raft log's key with a different
/// context.
pub fn open(
    cluster: &Arc<dyn Dir>,
    log_key: &LogKey,
    settings: Settings,
) -> Result<Audit, ManagerError> {
    let dir = cluster.subdir(AUDIT).map_err(|source| ManagerError::Io { file: AUDIT, source })?;
    let location = LogLocation {
        dir,
        mark: MarkFile { dir: Arc::clone(cluster), name: AUDIT_MARK.to_owned() },
    };
    let key = LogKey { context: [&log_key.context, AUDIT.as_bytes()].concat(), ..log_key.clone() };
    Audit::open(location, &key, settings, |fault| fail_stop::after_disk_fault(fault))
        .map_err(ManagerError::Audit)
}

/// Returns the heads that a manager last published.
pub fn published_heads(state: &State, node: NodeId) -> Option<PublishedHeads> {
    state.cluster()?.audit.published_by(state.node(node)?).copied()
}

/// Returns a signed checkpoint line for the heads that a manager last published.
pub fn checkpoint(state: &State, node: NodeId, key: &Plaintext) -> Option<String> {
    let PublishedHeads { at, chains, .. } = published_heads(state, node)?;
    Checkpoint { cluster: state.cluster()?.id, node, at, heads: chains.map(|chain| chain.head) }
        .sign(key)
}

/// Returns a report on the audit chain at each record number. The numbers come in groups of three,
/// one for each audit log.
fn reports(audit: &Audit, numbers: &[u64]) -> io::Result<Vec<Report>> {
    let chains = Log::ALL.into_iter().cycle().zip(numbers);
    chains.filter_map(|(log, number)| Some(audit.chain(log)?.report(*number))).collect()
}

impl Manager {
    /// Verifies all audit records, and returns a report on the audit chain at each of the given
    /// record numbers.
    pub fn check_audit(
        &self,
        numbers: &[u64],
        should_continue: &dyn Fn() -> bool,
    ) -> io::Result<Vec<Report>> {
        self.audit.sync()?;
        for (log, chain) in
            Log::ALL.into_iter().filter_map(|log| Some((log, self.audit.chain(log)?)))
        {
            chain
                .verify(should_continue)
                .map_err(|error| io::Error::other(format!("{}: {error}", log.name())))?;
        }
        reports(&self.audit, numbers)
    }

    /// Compares the audit chains with the heads that this manager last published. Returns `None` if
    /// there is no audit log.
    pub(crate) async fn audit_reports(
        &self,
        heads: Option<&PublishedHeads>,
    ) -> io::Result<Option<[Report; 3]>> {
        let numbers = heads.map_or([0; 3], |heads| heads.chains.map(|chain| chain.head.number));
        let audit = self.audit.clone();
        let task =
            simulation::blocking(move || audit.sync().and_then(|()| reports(&audit, &numbers)));
        Ok(task.await??.try_into().ok())
    }

    /// Publishes the heads of the audit chains and sends a checkpoint to the audit sinks. Does
    /// nothing if the heads have not changed, so that an idle cluster writes nothing.
    pub async fn publish_audit(&self) -> Result<(), PublishError> {
        let node = self.node_id();
        let keep_secs = self.audit.retention_secs();
        let heads = published_heads(&self.read().await?.state, node);
        let Some(reports) = self.audit_reports(heads.as_ref()).await? else { return Ok(()) };

        let chains = reports.map(|report| report.chain);
        if heads.is_some_and(|heads| (heads.chains, heads.keep_secs) == (chains, keep_secs)) {
            return Ok(());
        }

        let publish = AuditChange::Publish { node, keep_secs, reports: Box::new(reports) };
        self.act(Action::Audit(publish)).await?;

        if !self.audit.sinks().is_empty() {
            let key = Box::pin(self.audit_key()).await?;
            if let Some(line) = checkpoint(&self.read().await?.state, node, &key) {
                self.audit.send_checkpoint(&line);
            }
        }
        Ok(())
    }

    /// Returns the key that signs checkpoints, creating it on first use.
    pub async fn audit_key(&self) -> Result<Plaintext, AccessError> {
        let seal_context = Cluster::seal_context(self.membership.cluster, Kind::AuditKey);
        for _ in 0..SEAL_ATTEMPTS {
            let view = self.read().await?;
            if let Some(cluster) =
                view.state.cluster().filter(|cluster| cluster.audit.key.is_some())
            {
                return Ok(self.open_internal(cluster, Kind::AuditKey)?);
            }

            let mut seed = vec![0; 32];
            entropy::fill(&mut seed);
            let seed = Plaintext::new(seed);
            let sealed = self.seal_value(&view.state, &seal_context, &seed);

            match self.act(Action::Audit(AuditChange::SetKey(sealed))).await {
                Ok(_) | Err(CallError::Refused(Refusal::OldKey)) => {}
                Err(error) => return Err(error.into()),
            }
        }

        Err(CallError::from(Refusal::OldKey).into())
    }
}

#[cfg(test)]
mod tests {
    use coffer_audit::{Record, RecordedCall};
    use coffer_core::node::election::ElectionTimeout;
    use coffer_core::state::command::Actor;
    use coffer_os::disk_space::Space;
    use coffer_storage::log;

    use super::*;
    use crate::manager::{ClusterInitOptions, Limits, init_cluster};

    #[tokio::test(flavor = "multi_thread")]
    async fn heads_are_published_only_when_they_change() {
        let dir = coffer_testkit::temp_dir();
        let space = Space::watch(dir.path().to_owned()).unwrap();
        let audit = Settings::default();
        let log = log::Options { segment_bytes: 64 << 10, ..log::Options::default() };
        let limits = Limits {
            election_timeout: ElectionTimeout::default(),
            memory_budget: 1 << 20,
            prefix_share: 100,
            space,
            log,
            meters: Arc::default(),
            unlock_command: None,
            audit,
        };
        let options = ClusterInitOptions {
            hostname: "one".into(),
            addr: "127.0.0.1:1".into(),
            ..ClusterInitOptions::default()
        };
        let manager = init_cluster(dir.path(), options, limits).await.unwrap();
        let publish = async || {
            manager.publish_audit().await.unwrap();
            manager.read().await.unwrap().state.index()
        };
        let first = publish().await;
        assert_eq!(publish().await, first);
        let record = Record::new(manager.now(), Actor { call: 21, ..Actor::CLUSTER }, None);
        manager.audit().record_call(RecordedCall { record, key: None });
        assert_eq!([publish().await, publish().await], [first + 1; 2]);
        manager.consensus().stop().await;
    }
}
