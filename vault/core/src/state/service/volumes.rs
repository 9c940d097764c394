//! Stores each node's report of the containers and systemd units that use its volumes, and decides
//! which node may restart them next.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::id::{NodeId, ObjectId};
use crate::name::Folded;
use crate::node::NodeStatus;
use crate::service::Service;
use crate::service::task::HeldVersion;
use crate::service::volume::{Restart, VolumeInUse, VolumeReport, VolumeUse};
use crate::state::State;
use crate::state::command::Outcome;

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

    /// Returns the volumes whose containers and systemd units the node may restart now.
    pub fn restart_turns(&self, node: NodeId) -> Vec<String> {
        let uses = self.volume_report(node).into_iter().flat_map(|report| &report.volumes);
        uses.filter(|usage| usage.restart == Restart::Granted)
            .map(|usage| usage.volume.clone())
            .collect()
    }

    /// Returns the report as it would be stored, or `None` if it changes nothing.
    ///
    /// A node may only report the volumes and objects of its own tasks, and those that it has
    /// reported before. Otherwise it could block other users' restarts and `destroy` commands.
    pub fn filter_volume_report(&self, node: NodeId, report: VolumeReport) -> Option<VolumeReport> {
        self.node(node)?;
        let empty = VolumeReport::default();
        let before = self.volume_report(node).unwrap_or(&empty);
        let tasks = || self.tasks.on_node(node);
        let mut volumes: BTreeSet<_> = tasks().map(|task| self.holder_name(task.service)).collect();
        volumes.extend(before.volumes.iter().map(|usage| usage.volume.clone()));
        let grants = tasks().filter_map(|task| self.task_spec(task)).flat_map(|spec| &spec.grants);
        let objects = grants.map(|grant| grant.object).chain(before.held().map(|held| held.object));
        let certificates = tasks().map(|task| task.service.object());
        let objects: BTreeSet<_> = objects.chain(certificates).collect();
        let mut report = report.bounded();
        report.volumes.retain(|usage| volumes.remove(&usage.volume));
        for usage in &mut report.volumes {
            for consumer in &mut usage.consumers {
                consumer.held = self.filter_held(&consumer.held, &objects);
            }
            match usage.restart {
                Restart::Idle | Restart::Failed(_) => {}
                _ if self.may_restart(node, usage) => usage.restart = Restart::Granted,
                Restart::Wanted | Restart::Granted => usage.restart = Restart::Wanted,
            }
        }
        (report != *before).then_some(report)
    }

    pub(in crate::state) fn report_volumes(
        &mut self,
        node: NodeId,
        report: VolumeReport,
    ) -> Outcome {
        if let Some(report) = self.filter_volume_report(node, report) {
            self.volume_reports.set(node, report);
        }
        Outcome::Done
    }

    /// Returns whether a node may now restart the containers and systemd units that use a volume.
    /// This requires that the node has the newest versions, that no other running node is
    /// restarting them, and that no restart with these versions has failed on another node.
    fn may_restart(&self, node: NodeId, usage: &VolumeUse) -> bool {
        let blocks = |(other, other_usage): (NodeId, &VolumeUse)| match other_usage.restart {
            Restart::Granted => other != node && self.is_ready(other),
            Restart::Failed(_) => other != node && self.shows_newest(other_usage),
            Restart::Idle | Restart::Wanted => false,
        };
        self.shows_newest(usage) && !self.volume_uses(&usage.volume).any(blocks)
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
        let tasks = self.tasks.of_service(service.id);
        tasks.filter(|task| !task.status.state.has_ended()).map(|task| task.node).collect()
    }

    /// Rejects the removal of a volume that a container or systemd unit uses, or may be using.
    pub fn require_unused(&self, service: &Service) -> Result<(), VolumeInUse> {
        let volume = service.spec.name.to_string();
        let first_consumer = |(node, usage): (NodeId, &VolumeUse)| {
            usage
                .consumers
                .first()
                .map(|consumer| (node, format!("{} {}", consumer.kind, consumer.name)))
        };
        if let Some((node, consumer)) = self.volume_uses(&volume).find_map(first_consumer) {
            return Err(VolumeInUse::By {
                volume: volume.clone(),
                consumer,
                node: self.node_name(node),
            });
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
