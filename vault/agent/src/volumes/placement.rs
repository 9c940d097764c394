//! Which volumes belong on this node, and how long the others keep their files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::service::assignment::Assignment;
use coffer_core::service::task::{HeldVersion, TaskMetadata, TaskState};
use tokio::time::Instant;

use super::ledger::Ledger;
use super::survey::Surveyor;
use super::{Inner, Source, Volumes};

/// How long a volume that is no longer placed on this node keeps its files for stopped holders.
pub(super) const RETENTION: Duration = Duration::from_mins(10);
/// How long replaced files stay readable for a holder that has their directory open.
const REPLACED_RETENTION: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct Placement {
    /// The volumes that are placed on this node. `None` until the first assignment arrives.
    pub assigned: Option<BTreeMap<String, TaskId>>,
    /// The volumes that are no longer placed on this node, and when their last holder stopped.
    idle_since: BTreeMap<String, Instant>,
    /// Those of them that the cluster knows to be here. It has lost or forgotten the others.
    pub displaced: BTreeSet<String>,
}

impl Inner {
    /// Returns `true` if the assignments have arrived, and do not place this volume here.
    pub(super) fn is_absent(&self, name: &str) -> bool {
        self.placement.assigned.as_ref().is_some_and(|placed| !placed.contains_key(name))
    }

    /// Returns whether a holder of a volume is running, or may be because the engine is not
    /// answering.
    fn may_have_running_holder(&self, name: &str, surveyor: &Surveyor) -> bool {
        let Ledger { containers, loads, shown, .. } = &self.ledger;
        let is_unknown = surveyor.engine_error.is_some() && shown.contains_key(name);
        is_unknown
            || containers.keys().any(|(_, volume)| volume == name)
            || loads.values().any(|load| load.name == name)
    }

    /// Lists the files that the cluster has lost, as `VolumeReport::newer_files` does.
    pub(super) fn newer_files(&self) -> Vec<String> {
        let paths = self.files.sources.iter().flat_map(|(name, source)| {
            let is_unknown = self.is_absent(name) && !self.placement.displaced.contains(name);
            let paths = if is_unknown { vec!["*"] } else { source.newer_paths().collect() };
            paths.into_iter().map(move |path| format!("{name}/{path}"))
        });
        paths.collect()
    }
}

impl Volumes {
    /// Sets the volumes that are placed on this node.
    pub fn assign(&self, placed: BTreeMap<String, TaskId>) {
        let assigned = &mut self.inner.lock().placement.assigned;
        if assigned.as_ref() != Some(&placed) {
            *assigned = Some(placed);
            self.changed.notify_one();
            self.published.notify_waiters();
        }
    }

    /// Applies the assignment of a volume that is no longer placed here, which can only remove
    /// files. Returns the versions that remain, or `None` if the volume is gone.
    pub(crate) fn retain(
        &self,
        facts: &TaskMetadata,
        assignment: &Assignment,
    ) -> Option<Vec<HeldVersion>> {
        let name = &facts.service_name;
        let mut source = self.source(facts)?;
        let inner = &mut *self.inner.lock();
        if !inner.was_used(name) || assignment.desired >= TaskState::Remove {
            self.remove_files(inner, name);
            return None;
        }
        if inner.placement.displaced.insert(name.clone()) {
            self.changed.notify_one();
        }
        if assignment.spec.as_ref().is_some_and(|spec| source.remove_ungranted(spec))
            && let Err(error) = self.replace_files(inner, name, source)
        {
            tracing::error!(name, %error, "cannot remove a file from a volume");
        }
        inner.source(name).map(Source::held)
    }

    /// Removes replaced files and unused volumes. A volume that is no longer placed on this node
    /// stays while a holder may be running, and then for `RETENTION` if one may start again.
    /// Returns whether any volume stays for those reasons.
    pub(super) fn release_unused(&self, surveyor: &Surveyor) -> bool {
        let inner = &mut *self.inner.lock();
        for volume in inner.files.volumes.values() {
            volume.files.remove_replaced(REPLACED_RETENTION);
        }

        let previous_idle_since = std::mem::take(&mut inner.placement.idle_since);
        let mut absent = inner.names();
        absent.retain(|name| inner.is_absent(name));
        for name in absent {
            let may_be_running = inner.may_have_running_holder(&name, surveyor);
            // A volume that the cluster has not displaced may be about to be placed here again.
            let may_restart = !inner.placement.displaced.contains(&name)
                || inner.ledger.unit_volumes.contains(&name)
                || surveyor.containers.values().any(|container| container.volumes.contains(&name));

            // The retention period begins when the last holder has stopped.
            let since = match previous_idle_since.get(&name) {
                Some(&since) if !may_be_running => since,
                _ => Instant::now(),
            };
            if may_be_running || (may_restart && since.elapsed() < RETENTION) {
                inner.placement.idle_since.insert(name, since);
            } else {
                self.remove_files(inner, &name);
            }
        }

        !inner.placement.idle_since.is_empty()
    }

    /// Empties all volumes, because this node is no longer in a cluster.
    pub fn clear(&self) {
        let mut inner = self.inner.lock();
        inner.placement.assigned = Some(BTreeMap::new());
        for name in inner.names() {
            self.remove_files(&mut inner, &name);
        }
        drop(inner);
        self.save_ledger();
    }
}
