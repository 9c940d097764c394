//! Changes volumes in place, and tracks their copies on the nodes.

use std::collections::BTreeMap;

use super::expansion::Expansion;
use crate::access::{Kind, Permissions, Verb};
use crate::id::{NodeId, ServiceId};
use crate::service::assignment::VolumeAssignment;
use crate::service::task::{Task, TaskState};
use crate::service::volume::{CopyState, VolumeInUse};
use crate::service::{Service, ServiceSpec};
use crate::state::command::{ObjectKind, Outcome, TaskChange};
use crate::state::event::EventAction;
use crate::state::{ActionResult, Stamp, State, invalid, not_found};
use crate::words::truncated_list;

const DISPLACED_NAMED_MAX: usize = 10;

/// A volume on a node that has it, or should have it.
pub struct VolumeCopy<'a> {
    pub state: CopyState,
    pub node: NodeId,
    /// The task that delivers the files, unless none has been assigned yet.
    pub task: Option<&'a Task>,
}

impl State {
    pub fn volumes(&self) -> impl Iterator<Item = &Service> {
        self.services.iter().map(AsRef::as_ref).filter(|service| service.spec.is_volume())
    }

    /// Returns the volume that a task is a copy of.
    pub fn volume_of(&self, task: &Task) -> Option<&Service> {
        let service = self.services.get(task.service.object())?;
        service.spec.is_volume().then_some(service)
    }

    /// Returns whether a task is a copy that its volume's placement no longer includes. It gets
    /// nothing new from that moment, even before the scheduler has noticed.
    pub(crate) fn is_displaced(&self, task: &Task) -> bool {
        self.volume_of(task).is_some_and(|volume| {
            task.desired > TaskState::Running || !self.is_placed_on(volume, task.node)
        })
    }

    pub(in crate::state) fn volume_assignment(
        &self,
        task: &Task,
        versions: &[Option<u32>],
    ) -> Option<VolumeAssignment> {
        let volume = self.volume_of(task)?;
        let authority = self.workload.authority.as_ref().filter(|_| volume.spec.task.has_roots);
        let keeps_newer = self.restore.keeps_newer();
        let grants = volume.spec.task.grants.iter().zip(versions).filter(|_| keeps_newer);
        Some(VolumeAssignment {
            roots: authority.map_or_default(|authority| authority.bundle()),
            restore_epoch: self.restore.epoch,
            restore_index: self.restore.index,
            keeps_newer,
            removed_paths: self.restore.removed_paths.get(&volume.id).cloned().unwrap_or_default(),
            is_from_backup: volume.meta.version_index <= self.restore.index,
            from_backup: grants
                .map(|(grant, version)| self.is_from_backup(grant, *version))
                .collect(),
        })
    }

    /// Returns every node that has or should have a volume, with the most serious state first.
    pub fn copies(&self, volume: &Service) -> Vec<VolumeCopy<'_>> {
        let placed = self.nodes().filter(|node| volume.spec.admits(node));
        let mut tasks: BTreeMap<_, _> = placed.map(|node| (node.id, None)).collect();
        tasks.extend(self.tasks.live(volume.id).map(|task| (task.node, Some(task.as_ref()))));

        let (last_change, _) = self.last_change(volume.id, &volume.spec.task.grants);
        let mut copies = Vec::new();
        for (node, task) in tasks {
            let state = self.copy_state(volume, node, task, last_change);
            copies.push(VolumeCopy { state, node, task });
        }
        copies.sort_by_key(|copy| copy.state);
        copies
    }

    /// Returns the state of a volume on one node. `last_change` is the index of its latest change.
    fn copy_state(
        &self,
        volume: &Service,
        node: NodeId,
        copy: Option<&Task>,
        last_change: u64,
    ) -> CopyState {
        if !self.is_ready(node) {
            return CopyState::Down;
        }
        let Some(copy) = copy else { return CopyState::Updating };

        if copy.desired >= TaskState::Remove {
            CopyState::Removing
        } else if copy.status.state < TaskState::Running {
            CopyState::Updating
        } else if !self.is_placed_on(volume, node) {
            let has_seen_placement = copy.seen >= volume.meta.version_index;
            if has_seen_placement { CopyState::Retained } else { CopyState::Removing }
        } else if copy.seen < last_change || copy.desired != TaskState::Running {
            CopyState::Updating
        } else if copy.status.error.is_empty() {
            CopyState::Ready
        } else {
            CopyState::Failed
        }
    }

    /// Returns whether a volume with this name exists, and belongs on a node.
    fn places(&self, volume: &str, node: NodeId) -> bool {
        self.service_named(volume).is_some_and(|volume| self.is_placed_on(volume, node))
    }

    fn is_placed_on(&self, volume: &Service, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| volume.spec.admits(node))
    }

    /// Rejects a change that takes a volume from a node that has, or may have, holders of it.
    /// `after` is the state with that change applied. The error names a holder only if
    /// `permissions` allow the caller to see its volume.
    pub fn refuse_displacement(
        &self,
        after: &Self,
        permissions: &Permissions,
    ) -> Result<(), VolumeInUse> {
        let mut holders = Vec::new();
        let uses = self.volume_reports().flat_map(|(node, report)| {
            report.volumes.iter().map(move |usage| (node, report, usage))
        });
        for (node, report, usage) in uses {
            let volume = &usage.volume;
            let is_displaced = self.places(volume, node) && !after.places(volume, node);
            if !is_displaced {
                continue;
            }

            let reported = usage.holders.iter();
            let names = reported.map(|holder| format!("{} {}", holder.kind, holder.name));
            let is_incomplete = usage.is_truncated || !report.blind_spot.is_empty();
            let names = names.chain(is_incomplete.then(|| "unknown holders".to_owned()));

            let host = self.node_name(node);
            if permissions.may(Verb::See, Kind::Service, volume) {
                holders.extend(names.map(|name| format!("{name} on {host} (volume {volume})")));
            } else {
                holders.extend(names.map(|_| format!("a holder on {host} (hidden from you)")));
            }
        }

        if holders.is_empty() {
            return Ok(());
        }
        Err(VolumeInUse::Displaced(truncated_list(&holders, DISPLACED_NAMED_MAX)))
    }

    pub(super) fn update_volume(
        &mut self,
        stamp: &mut Stamp,
        volume: Service,
        spec: ServiceSpec,
    ) -> ActionResult {
        let Expansion { spec, is_incomplete, .. } =
            self.resolve_folders(stamp, Some(&volume), spec)?;
        let spec = self.resolve_grants(spec)?;
        if spec.task.certificates != volume.spec.task.certificates {
            self.require_certifiable(&spec)?;
            // Reports identify a certificate by its position, so the nodes send them again.
            for copy in self.tasks.clone().of_service(volume.id) {
                self.forget_certificate_reports(copy.id);
            }
            self.workload_mut().services.entry(volume.id).or_default().changed = stamp.index;
        }
        self.restore.record_removals(&volume, Some(&spec));
        let meta = stamp.updated(volume.meta);
        let changed_by = stamp.author.clone();
        let volume = Service { meta, spec, changed_by, is_incomplete, ..volume };
        self.put_service(stamp, EventAction::Update, volume);
        Ok(Outcome::Done)
    }

    /// Removes a volume's files from a node that is no longer part of its placement.
    pub(in crate::state) fn evict_volume(
        &mut self,
        stamp: &mut Stamp,
        id: ServiceId,
        node: NodeId,
    ) -> ActionResult {
        let volume = self.services.get(id.object());
        let name = &volume.ok_or_else(|| not_found(ObjectKind::Volume, id.object()))?.spec.name;
        let host = self.node_name(node);
        let copy = self.tasks.live(id).find(|task| task.node == node);

        let text = match copy {
            Some(copy) if self.is_displaced(copy) => {
                let change = TaskChange::Desire(copy.id, TaskState::Remove);
                return Ok(self.change_tasks(stamp, vec![change]));
            }
            Some(_) => format!(
                "volume {name} is still placed on {host}, and would return: first change the node's labels, or the placement with 'coffer volume update --force'"
            ),
            None => format!(
                "volume {name} is not on {host}: see 'coffer volume inspect --pretty {name}'"
            ),
        };
        Err(invalid(text))
    }
}
