//! The task state that is saved with the supervisor. It has everything that the next daemon needs
//! to adopt the task without asking the cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use coffer_core::id::{ObjectId, ServiceId, TaskId};
use coffer_core::labels::Labels;
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::secret::fields::FieldDigest;
use coffer_core::service::TaskSpec;
use coffer_core::service::assignment::{TaskMetadata, ValueKey};
use coffer_core::template::WorkBudget;
use coffer_core::time::Timestamp;
use coffer_fusefs::{ExclusiveOwner, PidNamespace, SubtreeId};
use coffer_memory::{Guarded, memfd_secret};
use coffer_proto::processes as wire;
use coffer_proto::processes::task_files::Kind as FilesKind;
use coffer_runner::supervisor::client::{SavedDescriptors, SupervisorClient};
use coffer_runner::{DecodeError, TaskDescriptors, message};
use coffer_service_spec::message::{decode_task, encode_task};

use super::certificates::{CertificateSet, HeldCertificate};
use super::delivery::{DeliveredDirectory, FileBackend};
use super::opens::tasks::TaskOpens;
use super::task_files::{self, DeliveredFiles, Files};
use super::task_start::RunError;
use super::task_versions::{FileVersions, TaskVersions};
use super::templates::{Recipient, TemplateNode};
use super::work::Value;

/// The prefix of a task's key in the supervisor. The task ID follows it.
const KEY: &str = "task-";
/// The number of saved descriptors that belong to the task itself. The descriptors for its files
/// come after them.
const TASK_FD_COUNT: usize = 5;

/// The saved description of a task.
pub(super) struct SavedTaskRecord {
    pub spec: Arc<TaskSpec>,
    pub facts: Option<Arc<TaskMetadata>>,
    pub node: TemplateNode,
    pub init_pid: u32,
    /// The task's dynamic user ID, which is also its group ID.
    pub uid: u32,
    pub versions: TaskVersions,
    pub secrets: SavedBackend,
    pub configs: Option<SavedBackend>,
}

/// The kind of file backend, with the state needed to resume it other than its descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SavedBackend {
    Shared(SubtreeId),
    Dedicated { owner: ExclusiveOwner, key: [u8; 16], offered: u64 },
    Memory,
}

impl SavedBackend {
    pub(super) fn of(directory: &DeliveredDirectory) -> Self {
        match &directory.backend {
            FileBackend::Shared(_, id) => Self::Shared(*id),
            FileBackend::Dedicated(dedicated) => Self::Dedicated {
                owner: dedicated.owner,
                key: dedicated.key,
                offered: dedicated.system().capabilities(),
            },
            FileBackend::Memory(_) => Self::Memory,
        }
    }

    pub(super) fn subtree(self) -> Option<SubtreeId> {
        match self {
            Self::Shared(id) | Self::Dedicated { owner: ExclusiveOwner { id, .. }, .. } => Some(id),
            Self::Memory => None,
        }
    }

    /// Returns the number of descriptors saved for this backend.
    fn descriptors(self) -> usize {
        match self {
            Self::Shared(_) => 0,
            Self::Dedicated { .. } => 2,
            Self::Memory => 1,
        }
    }

    fn to_message(self) -> wire::TaskFiles {
        let kind = match self {
            Self::Shared(id) => FilesKind::Shared(id.number()),
            Self::Dedicated { owner: ExclusiveOwner { id, uid, gid }, key, offered } => {
                let id = id.number();
                let key = key.to_vec();
                FilesKind::Dedicated(wire::OwnFileSystem { id, uid, gid, key, offered })
            }
            Self::Memory => FilesKind::Memory(wire::Empty {}),
        };
        wire::TaskFiles { kind: Some(kind) }
    }

    fn from_message(message: wire::TaskFiles) -> Result<Self, DecodeError> {
        let to_subtree = |number: u64| SubtreeId::from_random(number.to_le_bytes());
        Ok(match message.kind.ok_or(DecodeError)? {
            FilesKind::Shared(id) => Self::Shared(to_subtree(id)),
            FilesKind::Dedicated(wire::OwnFileSystem { id, uid, gid, key, offered }) => {
                let key = key.try_into().map_err(|_| DecodeError)?;
                let owner = ExclusiveOwner { id: to_subtree(id), uid, gid };
                Self::Dedicated { owner, key, offered }
            }
            FilesKind::Memory(_) => Self::Memory,
        })
    }
}

/// A task that outlived the daemon that started it, and whose files are being served again.
pub struct HandedOverTask {
    pub(super) id: TaskId,
    pub(super) record: SavedTaskRecord,
    pub(super) task_fds: TaskDescriptors,
    pub(super) files: DeliveredFiles,
}

/// The files that a task can see.
pub(super) struct VisibleFiles {
    pub current: Files,
    /// The previous revision, for processes that still have it open.
    pub previous: Option<Files>,
    /// The PID namespace whose processes may open the files.
    pub namespace: PidNamespace,
}

/// A task restored from the supervisor's saved state, whose files are not being served yet.
pub(super) struct SavedTask {
    pub id: TaskId,
    pub record: SavedTaskRecord,
    pub task_fds: TaskDescriptors,
    /// The descriptors for the task's secrets directory and for its configs directory.
    pub descriptors: [Vec<OwnedFd>; 2],
}

impl SavedTaskRecord {
    /// Encodes a length-prefixed message followed by the raw values and keys, so that they are
    /// copied only once.
    fn encode(&self) -> Vec<u8> {
        let TaskVersions {
            seen,
            changed_at,
            // This is not saved, so the next daemon starts with `None`.
            ignored_index: _,
            opens,
            files,
            is_healthy,
            unhealthy,
            values,
            certificates,
        } = &self.versions;

        let message = message::encode(&wire::TaskRecord {
            spec: Some(encode_task(&self.spec)),
            init_pid: self.init_pid,
            uid: self.uid,
            seen: *seen,
            opened: opens.encode(),
            changed_at: changed_at.nanos(),
            is_healthy: *is_healthy,
            unhealthy: unhealthy.clone(),
            facts: self.facts.as_deref().map(encode_facts),
            node_id: self.node.node_id.clone(),
            hostname: self.node.hostname.clone(),
            secrets: Some(self.secrets.to_message()),
            configs: self.configs.map(SavedBackend::to_message),
            // Despite its name, this field holds the versions that the next daemon must serve.
            // Versions start at 1, so 0 stands for none.
            desired: files.iter().map(|file| file.current.unwrap_or(0)).collect(),
            // Either every file has a previous version or none does.
            previous: files.iter().map_while(|file| file.previous).collect(),
            values: values.iter().map(encode_value).collect(),
            certificates: certificates.iter().map(encode_certificate).collect(),
        });

        // `decode` takes the values and keys in the order in which the message lists them.
        let length = saturate::<u64>(message.len()).to_le_bytes();
        let mut parts = vec![&length[..], &message];
        parts.extend(values.values().map(|value| value.content.expose()));
        for certificate in certificates {
            parts.push(certificate.current.key.expose());
            parts.extend(certificate.previous.iter().map(|set| set.key.expose()));
        }
        parts.concat()
    }

    /// Decodes the output of [`Self::encode`], copying the values and keys into guarded memory.
    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (length, rest) = bytes.split_first_chunk().ok_or(DecodeError)?;
        let length = usize::try_from(u64::from_le_bytes(*length)).map_err(|_| DecodeError)?;
        let (encoded, mut contents) = rest.split_at_checked(length).ok_or(DecodeError)?;
        let message: wire::TaskRecord = message::decode(encoded)?;

        // The raw values come first in `contents`, followed by the keys of the certificates.
        // `decode_value` and `decode_certificate` each take their bytes off the front.
        let mut values = BTreeMap::new();
        for description in &message.values {
            let (key, value) = decode_value(description, &mut contents)?;
            values.insert(key, value);
        }

        let spec = decode_task(message.spec.ok_or(DecodeError)?).map_err(io::Error::other)?;
        let mut files = Vec::new();
        for (index, grant) in spec.grants.iter().enumerate() {
            // The record has only the current version, which is also the desired one until the next
            // assignment arrives. Versions start at 1, so 0 stands for none.
            let current = message.desired.get(index).copied().filter(|number| *number > 0);
            let previous = message.previous.get(index).copied().filter(|number| *number > 0);
            files.push(FileVersions { grant: grant.clone(), desired: current, current, previous });
        }

        let mut certificates = Vec::new();
        for certificate in message.certificates {
            certificates.push(decode_certificate(certificate, &mut contents)?);
        }

        let versions = TaskVersions {
            seen: message.seen,
            opens: Arc::new(TaskOpens::decode(&message.opened)),
            changed_at: Timestamp::from_nanos(message.changed_at),
            ignored_index: None,
            certificates,
            files,
            is_healthy: message.is_healthy,
            unhealthy: message.unhealthy,
            values,
        };

        Ok(Self {
            spec: Arc::new(spec),
            facts: message.facts.map(decode_facts).transpose()?.map(Arc::new),
            node: TemplateNode { node_id: message.node_id, hostname: message.hostname },
            init_pid: message.init_pid,
            uid: message.uid,
            versions,
            secrets: SavedBackend::from_message(message.secrets.ok_or(DecodeError)?)?,
            configs: message.configs.map(SavedBackend::from_message).transpose()?,
        })
    }

    /// Saves this record and the task's descriptors with the supervisor.
    pub(super) fn save(
        &self,
        supervisor: &SupervisorClient,
        id: TaskId,
        task_fds: &TaskDescriptors,
        files: &DeliveredFiles,
    ) -> io::Result<()> {
        let bytes = self.encode();
        let record = match memfd_secret::create(&bytes) {
            // `memfd_secret` is off by default before Linux 6.5. On those kernels, tasks' secrets
            // are ordinary in-memory files anyway.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                coffer_fusefs::ram::anonymous_file(&bytes)
            }
            result => result,
        }?;
        let TaskDescriptors { socket, stdout, stderr, namespace } = task_fds;
        let mut fds = [&record, socket, stdout, stderr, namespace].map(AsFd::as_fd).to_vec();
        fds.extend(files.secrets.descriptors());
        fds.extend(files.configs.iter().flat_map(DeliveredDirectory::descriptors));
        supervisor.save_descriptors(&key(id), &[], &fds)
    }
}

fn encode_certificate(certificate: &HeldCertificate) -> wire::HeldCertificate {
    let set = |set: &CertificateSet| wire::CertificateSet {
        chain: set.chain().to_owned(),
        roots: set.roots().to_owned(),
        created_at: set.created_at.nanos(),
        key_bytes: saturate(set.key.len()),
    };
    wire::HeldCertificate {
        current: Some(set(&certificate.current)),
        previous: certificate.previous.as_deref().map(set),
        revision: certificate.revision,
        loaded_revision: certificate.loaded_revision,
        is_loaded: certificate.is_loaded,
    }
}

/// Decodes a certificate, taking its keys from the front of `keys`.
fn decode_certificate(
    certificate: wire::HeldCertificate,
    keys: &mut &[u8],
) -> io::Result<HeldCertificate> {
    let mut set = |set: wire::CertificateSet| {
        let length = usize::try_from(set.key_bytes).map_err(|_| DecodeError)?;
        let key = keys.split_off(..length).ok_or(DecodeError)?;
        let created_at = Timestamp::from_nanos(set.created_at);
        let set = CertificateSet::parse(key, &set.chain, &set.roots, created_at);
        set.map(Arc::new).map_err(io::Error::other)
    };
    Ok(HeldCertificate {
        current: set(certificate.current.ok_or(DecodeError)?)?,
        previous: certificate.previous.map(set).transpose()?,
        revision: certificate.revision,
        loaded_revision: certificate.loaded_revision,
        is_loaded: certificate.is_loaded,
    })
}

fn encode_facts(facts: &TaskMetadata) -> wire::TaskFacts {
    let TaskMetadata { service, service_name, labels, slot, team } = facts;
    wire::TaskFacts {
        team: team.clone(),
        service: service.to_string(),
        service_name: service_name.clone(),
        labels: labels.as_map().clone(),
        slot: *slot,
    }
}

fn decode_facts(facts: wire::TaskFacts) -> io::Result<TaskMetadata> {
    let wire::TaskFacts { service, service_name, labels, slot, team } = facts;
    let service = ServiceId::parse(&service).map_err(io::Error::other)?;
    let labels = Labels::parse(labels).map_err(io::Error::other)?;
    Ok(TaskMetadata { service, service_name, labels, slot, team })
}

fn encode_value((key, value): (&ValueKey, &Value)) -> wire::TaskValue {
    wire::TaskValue {
        class: u32::from(!key.class.is_secret()),
        object: key.object.to_string(),
        version: key.version,
        field: key.field.map(|field| field.0),
        created_at: value.created_at.nanos(),
        is_template: value.is_template,
        bytes: saturate(value.content.expose().len()),
    }
}

/// Decodes a value, taking its bytes from the front of `contents`.
fn decode_value(value: &wire::TaskValue, contents: &mut &[u8]) -> io::Result<(ValueKey, Value)> {
    let length = usize::try_from(value.bytes).map_err(|_| DecodeError)?;
    let bytes = contents.split_off(..length).ok_or(DecodeError)?;

    let class = if value.class == 0 { Class::Secret } else { Class::Config };
    let object = ObjectId::parse(&value.object).map_err(io::Error::other)?;
    let field = value.field.map(FieldDigest);
    let key = ValueKey { class, object, version: value.version, field };

    let created_at = Timestamp::from_nanos(value.created_at);
    let content = Arc::new(Guarded::copy_of(bytes).map_err(io::Error::other)?);
    Ok((key, Value { created_at, is_template: value.is_template, content }))
}

fn key(id: TaskId) -> String {
    format!("{KEY}{id}")
}

/// Removes a finished task's saved state from the supervisor.
pub(super) fn forget(supervisor: &SupervisorClient, id: TaskId) {
    supervisor.remove_descriptors(&key(id));
}

impl SavedTask {
    /// Parses an entry that a previous daemon saved. Returns `None` if it is not a task.
    pub(super) fn read(saved: SavedDescriptors) -> io::Result<Option<Self>> {
        let Some(id) = saved.key.strip_prefix(KEY) else { return Ok(None) };
        let id = TaskId::parse(id).map_err(io::Error::other)?;
        let mut fds = saved.files;
        if fds.len() < TASK_FD_COUNT {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut secrets = fds.split_off(TASK_FD_COUNT);
        let fds: Result<[OwnedFd; TASK_FD_COUNT], _> = fds.try_into();
        let [record, socket, stdout, stderr, namespace] =
            fds.map_err(|_| io::ErrorKind::InvalidData)?;
        let record = memfd_secret::read(record.as_fd(), SavedTaskRecord::decode)??;
        let configs = secrets.split_off(record.secrets.descriptors().min(secrets.len()));
        let task_fds = TaskDescriptors { socket, stdout, stderr, namespace };
        Ok(Some(Self { id, record, task_fds, descriptors: [secrets, configs] }))
    }

    /// Stops the task. Its helper kills it once the last descriptor is closed.
    pub(super) fn end(self, supervisor: &SupervisorClient) {
        tracing::warn!(task = %self.id, "stopping an orphaned task");
        forget(supervisor, self.id);
    }

    /// Rebuilds the task's files, and identifies the namespace that may open them.
    pub(super) fn visible_files(&self) -> io::Result<VisibleFiles> {
        let versions = &self.record.versions;
        let current = self
            .build_files(|file| file.current, |certificate| &certificate.current)
            .map_err(|error| io::Error::other(coffer_os::error_chain::chain(&error)))?;

        // The previous revision is optional. The current files work without it, and most tasks
        // never had one.
        let has_changed = versions.files.iter().any(|file| file.previous != file.current)
            || versions.certificates.iter().any(|certificate| certificate.previous.is_some());
        let previous = if has_changed {
            self.build_files(|file| file.previous, HeldCertificate::previous).ok()
        } else {
            None
        };

        let namespace = File::from(self.task_fds.namespace.try_clone()?);
        Ok(VisibleFiles { current, previous, namespace: PidNamespace::from_file(namespace)? })
    }

    /// Builds one revision of the task's files.
    fn build_files(
        &self,
        select_version: fn(&FileVersions) -> Option<u32>,
        select_set: fn(&HeldCertificate) -> &CertificateSet,
    ) -> Result<Files, RunError> {
        let SavedTaskRecord { spec, uid, versions, facts, node, .. } = &self.record;
        let recipient = Recipient {
            task: self.id,
            spec: Arc::clone(spec),
            facts: facts.clone(),
            node: node.clone(),
            platform: None,
        };
        let renderer = recipient.renderer(WorkBudget::default());
        let owner = task_files::owner(spec, *uid);

        let mut files = task_files::build_files(&renderer, owner, versions, select_version)?;
        let sets = versions.certificates.iter().map(select_set);
        files.secrets.extend(task_files::certificate_files(spec, facts.as_deref(), owner, sets)?);
        Ok(files)
    }
}

impl HandedOverTask {
    /// Stops the task and removes its files.
    pub fn end(mut self, supervisor: &SupervisorClient) {
        self.files.take_ownership();
        tracing::warn!(task = %self.id, "stopping an orphaned task");
        forget(supervisor, self.id);
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::service::Grant;

    use super::*;

    // Covers case 31 in docs/attacks.md.
    #[test]
    fn record_round_trips_and_truncation_is_rejected() {
        let content =
            Arc::new(Guarded::filled(3, |buffer| buffer.copy_from_slice(b"abc")).unwrap());
        let object = ObjectId::from_entropy([1; 17]);
        let key =
            ValueKey { class: Class::Config, object, version: 2, field: Some(FieldDigest(7)) };
        let value = Value { created_at: Timestamp::from_nanos(5), is_template: true, content };
        let grant = Grant::for_registry(object.as_str(), "a").unwrap();
        let file = FileVersions { grant, desired: Some(2), current: Some(2), previous: Some(1) };
        let absent = FileVersions { desired: None, current: None, previous: None, ..file.clone() };
        let grants = vec![file.grant.clone(), absent.grant.clone()];
        let spec = TaskSpec { command: vec!["true".to_owned()], grants, ..TaskSpec::default() };
        let versions = TaskVersions {
            opens: Arc::default(),
            seen: 9,
            changed_at: Timestamp::from_nanos(6),
            ignored_index: None,
            files: vec![file, absent],
            is_healthy: true,
            unhealthy: Some("why".to_owned()),
            values: BTreeMap::from([(key, value)]),
            certificates: Vec::new(),
        };
        let labels = Labels::parse(BTreeMap::from([("a".to_owned(), "b".to_owned())])).unwrap();
        let service = ServiceId::from_entropy([4; 17]);
        let facts = TaskMetadata {
            service,
            service_name: "web".to_owned(),
            labels,
            slot: 2,
            team: String::new(),
        };
        let id = SubtreeId::from_random([1; 8]);
        let record = SavedTaskRecord {
            spec: Arc::new(spec),
            init_pid: 7,
            uid: 8,
            versions,
            facts: Some(Arc::new(facts)),
            node: TemplateNode { node_id: "n".to_owned(), hostname: "h".to_owned() },
            secrets: SavedBackend::Dedicated {
                owner: ExclusiveOwner { id, uid: 5, gid: 6 },
                key: [3; 16],
                offered: 4,
            },
            configs: Some(SavedBackend::Shared(id)),
        };
        let bytes = record.encode();
        let decoded = SavedTaskRecord::decode(&bytes).unwrap();
        assert_eq!(decoded.encode(), bytes);
        assert_eq!((&decoded.facts, decoded.secrets), (&record.facts, record.secrets));
        let TaskVersions { files, values, .. } = &decoded.versions;
        let versions = files.iter().map(|file| (file.current, file.previous)).collect::<Vec<_>>();
        assert_eq!((versions, decoded.init_pid), (vec![(Some(2), Some(1)), (None, None)], 7));
        assert_eq!((values[&key].content.expose(), &decoded.node), (&b"abc"[..], &record.node));
        for length in 0..bytes.len() {
            assert!(SavedTaskRecord::decode(&bytes[..length]).is_err(), "{length}");
        }
        // If a record is unreadable, the task is stopped and replaced.
        assert!(SavedTaskRecord::decode(&[3; 99]).is_err());
    }
}
