//! Stores each node's report of the containers and systemd units that use its volumes.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::id::{NodeId, ObjectId, TaskId};
use crate::limits::HELD_REPORTED_MAX;
use crate::name::Folded;
use crate::node::NodeStatus;
use crate::service::holder::{HolderReport, certificate_slot};
use crate::service::task::{HeldVersion, Task};
use crate::service::volume::{
    OnRotation, Proof, ReportedHolder, Restart, VolumeInUse, VolumeReport, VolumeUse,
};
use crate::service::{Service, TaskSpec};
use crate::state::State;
use crate::state::command::Outcome;
use crate::state::secret::problems::is_latest;
use crate::time::Timestamp;

/// How many opened versions are stored for each of a task's grants, on average. A secret has
/// several if templates that contain it were opened at different times.
const OPENED_PER_GRANT_MAX: usize = 8;

/// Returns the IDs under which opens of a task's or volume's files are reported.
fn openable(spec: &TaskSpec) -> impl Iterator<Item = ObjectId> {
    let certificates = spec.certificates.iter().map(|grant| certificate_slot(&grant.target));
    spec.grants.iter().map(|grant| grant.object).chain(certificates)
}

/// Pairs the holders that differ between two reports. Returns `None` if anything has happened
/// besides their reopening files and settling, or if restarts depend on the report.
fn reloaded_holders<'a>(
    stored: &'a VolumeReport,
    report: &'a VolumeReport,
) -> Option<Vec<(&'a ReportedHolder, &'a ReportedHolder)>> {
    let holders = |report: &'a VolumeReport| report.volumes.iter().flat_map(|usage| &usage.holders);
    let mut updated = stored.clone();
    let before = updated.volumes.iter_mut().flat_map(|usage| &mut usage.holders);
    for (old, new) in before.zip(holders(report)) {
        let is_reloading = old.proof == Proof::Pending || old.opened != new.opened;
        if old.on_rotation != OnRotation::Restart && is_reloading {
            old.proof = new.proof;
        }
        old.opened.clone_from(&new.opened);
    }
    let is_idle = report.volumes.iter().all(|usage| usage.restart == Restart::Idle);
    let changed = holders(stored).zip(holders(report)).filter(|(old, new)| old != new);
    (is_idle && updated == *report).then(|| changed.collect())
}

/// The latest volume report from each node. Default (empty) reports are not stored.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct VolumeReports {
    by_node: OrdMap<NodeId, Arc<VolumeReport>>,
    /// An index from each secret or config to the nodes on which a container or systemd unit holds
    /// a version of it.
    holding: OrdSet<(ObjectId, NodeId)>,
}

impl VolumeReports {
    pub(in crate::state) fn set(&mut self, node: NodeId, report: VolumeReport) {
        for held in self.by_node.remove(&node).iter().flat_map(|before| before.held()) {
            self.holding.remove(&(held.object, node));
        }
        if report != VolumeReport::default() {
            self.holding.extend(report.held().map(|held| (held.object, node)));
            self.by_node.insert(node, Arc::new(report));
        }
    }

    /// Returns the node reports in which a container or systemd unit holds a version of the object.
    pub(in crate::state) fn holding(
        &self,
        object: ObjectId,
    ) -> impl Iterator<Item = (NodeId, &VolumeReport)> {
        let entries = self.holding.range((object, NodeId::from(ObjectId::MIN))..);
        let entries = entries.take_while(move |(id, _)| *id == object);
        entries.filter_map(|(_, node)| Some((*node, self.by_node.get(node)?.as_ref())))
    }
}

impl State {
    /// Returns the last report of every node that has one.
    pub fn volume_reports(&self) -> impl Iterator<Item = (NodeId, &VolumeReport)> {
        self.volume_reports.by_node.iter().map(|(node, report)| (*node, report.as_ref()))
    }

    /// Returns the last report of one node.
    pub fn volume_report(&self, node: NodeId) -> Option<&VolumeReport> {
        self.volume_reports.by_node.get(&node).map(AsRef::as_ref)
    }

    /// Returns each node's usage report for one volume, skipping nodes that do not report it.
    pub fn volume_uses(&self, volume: &str) -> impl Iterator<Item = (NodeId, &VolumeUse)> {
        self.volume_reports().filter_map(|(node, report)| Some((node, report.volume(volume)?)))
    }

    /// Returns the report as it would be stored, or `None` if it changes nothing.
    pub fn filter_holder_report(
        &self,
        node: NodeId,
        report: HolderReport,
        now: Timestamp,
    ) -> Option<HolderReport> {
        match report {
            HolderReport::Volumes(report) => {
                self.filter_volume_report(node, report, now).map(HolderReport::Volumes)
            }
            HolderReport::Tasks(tasks) => {
                let mut budget = HELD_REPORTED_MAX;
                let changed = tasks.into_iter().filter_map(|(task, opened)| {
                    budget = budget.checked_sub(opened.len().max(1))?;
                    Some((task, self.filter_opens(node, task, &opened)?))
                });
                let changed: Vec<_> = changed.collect();
                (!changed.is_empty()).then_some(HolderReport::Tasks(changed))
            }
        }
    }

    /// Returns the log index of the latest change to the objects in a filtered report, if all that
    /// the report says is that programs have opened the newest versions. Storing such a report can
    /// wait, because the programs merely stay stale or settling until then. Returns `None` for any
    /// other report.
    pub fn caught_up_with(&self, node: NodeId, report: &HolderReport) -> Option<u64> {
        // The versions that each program had opened before, and has opened now.
        let mut changes = Vec::new();
        match report {
            HolderReport::Tasks(tasks) => {
                for (id, opened) in tasks {
                    changes.push((&self.tasks.get(*id)?.opened, opened));
                }
            }
            HolderReport::Volumes(report) => {
                let reloads = reloaded_holders(self.volume_report(node)?, report)?;
                changes.extend(reloads.into_iter().map(|(old, new)| (&old.opened, &new.opened)));
            }
        }

        // A program that has opened more or fewer files has done more than reload.
        for (old, new) in &changes {
            let mut versions = old.iter().zip(*new);
            if old.len() != new.len() || !versions.all(|(old, new)| self.is_reload(old, new)) {
                return None;
            }
        }

        let opened = changes.into_iter().flat_map(|(_, new)| new);
        opened.filter_map(|held| Some(self.any_value(held.object)?.meta.version_index)).max()
    }

    /// Returns whether a program has kept a version, or has gone on to the latest one.
    fn is_reload(&self, old: &HeldVersion, new: &HeldVersion) -> bool {
        let is_same_grant = old.object == new.object && old.is_standby == new.is_standby;
        let object = self.any_value(new.object);
        old == new || (is_same_grant && object.is_some_and(|object| is_latest(object, new)))
    }

    fn filter_opens(
        &self,
        node: NodeId,
        task: TaskId,
        opened: &[HeldVersion],
    ) -> Option<Vec<HeldVersion>> {
        let task = self.tasks.get(task)?;
        if task.node != node || task.status.state.has_ended() {
            return None;
        }
        let spec = self.task_spec(task)?;
        let mut opened = self.filter_held(opened, &openable(spec).collect());
        opened.truncate(openable(spec).count().saturating_mul(OPENED_PER_GRANT_MAX));
        (opened != task.opened).then_some(opened)
    }

    /// Returns a node's report as it would be stored, or `None` if it changes nothing. A node may
    /// only report the volumes and objects of its own tasks, and those that it has reported before.
    /// Otherwise it could block other users' restarts and `destroy` commands.
    fn filter_volume_report(
        &self,
        node: NodeId,
        report: VolumeReport,
        now: Timestamp,
    ) -> Option<VolumeReport> {
        // Ignore a node that is no longer a member.
        self.node(node)?;
        let empty = VolumeReport::default();
        let stored = self.volume_report(node).unwrap_or(&empty);

        let mut allowed_volumes: BTreeSet<_> =
            stored.volumes.iter().map(|usage| usage.volume.clone()).collect();
        let mut allowed_objects: BTreeSet<_> = stored.held().map(|held| held.object).collect();
        for task in self.tasks.on_node(node) {
            allowed_volumes.insert(self.holder_name(task.service));
            let spec = self.task_spec(task);
            allowed_objects.extend(spec.into_iter().flat_map(|spec| openable(spec)));
            // A volume's certificates are reported under its own ID.
            allowed_objects.insert(task.service.object());
        }

        let mut report = report.bounded();

        // A node can have newer files than the cluster only after a restore (`epoch > 0`). The
        // backup may not place their volume on the node, so take the node's word for a whole volume
        // until an admin accepts the backup. After that, such an entry must be stored already.
        report.newer_files.retain(|entry| {
            // An entry is `VOLUME/PATH`, or `VOLUME/*` for a whole volume.
            let (volume, path) = entry.split_once('/').unwrap_or_default();
            let may_be_lost = self.restore.keeps_newer() || stored.newer_files.contains(entry);
            let is_lost_volume = path == "*" && may_be_lost;
            self.restore.epoch > 0 && (allowed_volumes.contains(volume) || is_lost_volume)
        });

        // Removing each name as it is seen also drops duplicates.
        report.volumes.retain(|usage| allowed_volumes.remove(&usage.volume));
        for usage in &mut report.volumes {
            // The code that grants turns does a binary search of this list.
            usage.shown.sort_unstable();
        }
        for holder in report.volumes.iter_mut().flat_map(|usage| &mut usage.holders) {
            holder.held = self.filter_held(&holder.held, &allowed_objects);
            holder.opened = self.filter_held(&holder.opened, &allowed_objects);
            if let Some(failure) = &mut holder.failure {
                failure.worked_with = self.filter_held(&failure.worked_with, &allowed_objects);
            }
        }

        self.grant_turns(node, &mut report, now);
        (report != *stored).then_some(report)
    }

    pub(in crate::state) fn report_holders(
        &mut self,
        reports: Vec<(NodeId, HolderReport)>,
        now: Timestamp,
    ) -> Outcome {
        for (node, report) in reports {
            match self.filter_holder_report(node, report, now) {
                Some(HolderReport::Volumes(report)) => self.volume_reports.set(node, report),
                Some(HolderReport::Tasks(tasks)) => self.set_opens(tasks),
                None => {}
            }
        }
        Outcome::Done
    }

    fn set_opens(&mut self, tasks: Vec<(TaskId, Vec<HeldVersion>)>) {
        for (id, opened) in tasks {
            if let Some(task) = self.tasks.get(id) {
                self.tasks.insert(Task { opened, ..Task::clone(task) });
            }
        }
    }

    /// Returns whether a volume on a node contains only the versions that it should have now, and
    /// those that it keeps after a restore.
    pub(in crate::state) fn shows_newest(&self, usage: &VolumeUse) -> bool {
        let Some(service) = self.service_named(&usage.volume) else { return false };
        let is_expected = |held: &HeldVersion| {
            let object = self.any_value(held.object);
            let is_lost = object.is_none_or(|object| held.version >= object.next)
                || !service.spec.task.grants.iter().any(|grant| grant.delivers(held));
            object.is_some_and(|object| service.expects(object, held))
                || is_lost && self.restore.keeps_newer()
        };
        let mut followed = service.spec.task.grants.iter().filter(|grant| grant.is_followed());
        let lacks_name =
            followed.any(|grant| HeldVersion::of_object(&usage.shown, grant.object).is_empty());
        if lacks_name && !usage.shown.is_empty() && !usage.is_truncated {
            return false;
        }
        // Certificates are exempt, because each node may have its own.
        usage.shown.iter().filter(|held| held.object != service.id.object()).all(is_expected)
    }

    /// Returns whether the part that a node left out of its report may concern this object.
    pub fn may_omit(&self, usage: &VolumeUse, object: ObjectId) -> bool {
        usage.is_truncated
            && self
                .service_named(&usage.volume)
                .is_some_and(|volume| self.granted.contains(&(object, volume.id)))
    }

    pub fn service_named(&self, name: &str) -> Option<&Service> {
        self.services.by_name(&Folded::of(name)).map(AsRef::as_ref)
    }

    pub(in crate::state) fn is_ready(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.status == NodeStatus::Ready)
    }

    /// Returns a node's hostname, or its ID if the node was removed.
    pub fn node_name(&self, node: NodeId) -> String {
        self.node(node).map_or_else(|| node.to_string(), |node| node.hostname.clone())
    }

    /// Returns the nodes on which a service has a task that has not exited.
    pub fn nodes_running(&self, service: &Service) -> BTreeSet<NodeId> {
        self.tasks.live(service.id).map(|task| task.node).collect()
    }

    /// Rejects the removal of a volume that a container or systemd unit uses, or may be using.
    pub fn require_unused(&self, service: &Service) -> Result<(), VolumeInUse> {
        let volume = service.spec.name.to_string();
        let first_holder = |(node, usage): (NodeId, &VolumeUse)| {
            usage.holders.first().map(|holder| (node, format!("{} {}", holder.kind, holder.name)))
        };
        if let Some((node, holder)) = self.volume_uses(&volume).find_map(first_holder) {
            let node = self.node_name(node);
            return Err(VolumeInUse::By { volume: volume.clone(), holder, node });
        }
        let blind_spot = self.nodes_running(service).into_iter().find_map(|node| {
            let reason =
                self.volume_report(node)?.incomplete_reason(|usage| usage.volume == volume)?;
            Some((self.node_name(node), reason.to_owned()))
        });
        blind_spot
            .map_or(Ok(()), |(node, reason)| Err(VolumeInUse::Unknown { volume, node, reason }))
    }
}
