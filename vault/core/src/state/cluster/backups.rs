//! Applies scheduled backup actions.

use crate::cluster::backups::BackupChange;
use crate::state::command::{ObjectKind, Outcome};
use crate::state::event::EventAction;
use crate::state::{ActionResult, Stamp, State};

impl State {
    pub(in crate::state) fn backup(
        &mut self,
        stamp: &mut Stamp,
        step: BackupChange,
    ) -> ActionResult {
        let event = match &step {
            BackupChange::Set(_) => Some("default"),
            BackupChange::Request(_) => None,
            BackupChange::Report(_, Ok(_)) => Some("backup made"),
            BackupChange::Report(_, Err(_)) => Some("backup failed"),
        };
        let cluster = self.cluster_mut()?;
        if cluster.backups.apply(stamp.at, step)
            && let Some(name) = event
        {
            let id = cluster.id.object();
            stamp.record_event(ObjectKind::Cluster, EventAction::Update, id, name);
        }
        // Advance the workload index to wake the backup controller.
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }
}
