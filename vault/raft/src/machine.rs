//! The Raft state machine: applies entries, publishes views, and writes and reads snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fmt, io};

use coffer_audit::{Audit, Record as AuditRecord, RemovedObject};
use coffer_core::audit::ClusterAction;
use coffer_core::cluster::pending_actions::PendingActions;
use coffer_core::id::{ClusterId, ObjectId};
use coffer_core::keys::seal::{DataKey, Epoch};
use coffer_core::node::peer_set::MemberList;
#[cfg(feature = "planted")]
use coffer_core::planted::{Bug, on};
use coffer_core::state::command::{Action, Actor, Applied, Command, Outcome, SecretAction};
use coffer_core::state::event::{Change, Event};
use coffer_core::state::{COST_MAX, State, StateBuilder};
use coffer_core::time::Timestamp;
use coffer_os::clock::Stamps;
use coffer_os::{entropy, simulation};
use coffer_proto::stored;
use coffer_proto::stored::snapshot_record::Record;
use coffer_storage::dir::{self, Dir, FileReader};
use coffer_storage::keyring::Keyring;
use coffer_storage::keys::Keys;
use coffer_storage::snapshot::{SnapshotError, SnapshotWriter, read_records};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;

use super::adopt::IncompleteError;
use super::codec::{self, CodecError, decode_id, encode_id};
use super::digests::Digests;
use super::events::Events;
use super::types::{
    ApplyResponse, Entry, LogId, SnapshotMeta, StampedId, StoredMembership, Types, member_list,
};

/// The suffix of snapshot files. Names start with the last index, so the newest sorts last.
const SNAPSHOT_SUFFIX: &str = ".snap";
/// The suffix of a file that is still being written.
pub(super) const DRAFT_SUFFIX: &str = ".new";

/// The number of leaders whose first entry and first command a view remembers.
const TERM_STARTS_KEPT: usize = 256;

/// The state as of a particular log entry. Clones share structure.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub state: State,
    pub(super) applied: Option<LogId>,
    /// The first entry of each of the latest leaders. With these, another manager can tell whether
    /// a snapshot or a candidate continues its own log.
    pub(super) term_starts: Arc<Vec<LogId>>,
    /// The first command of each of the latest leaders, which reveals a term that was used twice.
    pub(super) first_commands: Arc<Vec<StampedId>>,
    pub(super) membership: StoredMembership,
}

pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>;

/// A snapshot file, either written locally or received from another manager.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    pub folder: Arc<dyn Dir>,
    pub name: String,
    /// A guard that removes the temporary file of a received snapshot when it is dropped.
    pub draft: Option<Arc<DraftFile>>,
    /// The view decoded from a received snapshot. Boxed to keep Raft's message type small.
    pub view: Option<Box<View>>,
}

/// A temporary file that is removed when its last owner is dropped. Raft may still read a received
/// snapshot after the RPC that delivered it has finished.
pub(crate) struct DraftFile {
    folder: Arc<dyn Dir>,
    name: String,
}

impl DraftFile {
    pub(crate) fn new(dir: &Arc<dyn Dir>, name: String) -> Arc<Self> {
        Arc::new(Self { folder: Arc::clone(dir), name })
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        self.folder.remove(&self.name).ok();
    }
}

impl SnapshotFile {
    /// Refers to a snapshot that is already stored under its final name.
    fn stored(dir: &Arc<dyn Dir>, name: String) -> Self {
        Self { folder: Arc::clone(dir), name, draft: None, view: None }
    }
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// The directory, keys and other context needed to write snapshots.
pub(super) struct SnapshotContext {
    pub folder: Arc<dyn Dir>,
    pub keys: Arc<Keys>,
    pub audit: Audit,
    pub cluster: ClusterId,
}

/// An error from loading a snapshot from disk.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("snapshots: cannot read {name}")]
    Io {
        name: String,
        #[source]
        source: io::Error,
    },
    #[error("snapshots/{0}")]
    Snapshot(#[from] SnapshotError),
    #[error("snapshots/{name}: cannot decode a record")]
    Record {
        name: String,
        #[source]
        source: CodecError,
    },
    #[error("snapshots/{name}: found {found} records, expected {expected}")]
    Incomplete { name: String, found: u64, expected: u64 },
}

/// The Raft state machine. It publishes the state itself rather than a copy. Entries modify the
/// state in place, and parts are copied only while a reader holds a view.
pub(super) struct Machine {
    published: watch::Sender<View>,
    events: Events,
    context: Arc<SnapshotContext>,
    newest: NewestSnapshot,
    pub(super) stamps: Arc<Stamps>,
    pub(super) digests: Digests,
}

/// The newest snapshot, which the builder updates when it finishes.
type NewestSnapshot = Arc<Mutex<Option<(SnapshotMeta, SnapshotFile)>>>;

impl Machine {
    /// Removes leftover drafts, and loads the newest snapshot. Without one, the state is empty.
    pub(super) fn restore(context: SnapshotContext) -> Result<Self, RestoreError> {
        let names = context.folder.names().map_err(io_error("the directory"))?;
        // A draft is left over from a write or a transfer that was interrupted.
        for draft in names.iter().filter(|name| name.ends_with(DRAFT_SUFFIX)) {
            context.folder.remove(draft).map_err(io_error(draft))?;
        }
        // Flush the snapshot's directory entry: its writer may have crashed before doing so.
        context.folder.flush().map_err(io_error("the directory"))?;

        // The names are sorted, and the newest snapshot's sorts last.
        let newest_name = names.into_iter().rfind(|name| name.ends_with(SNAPSHOT_SUFFIX));
        let mut view = View::default();
        let mut snapshot = None;
        if let Some(name) = newest_name {
            let ring = context.keys.ring();
            view = read_view(&name, context.folder.as_ref(), &ring, context.cluster)?;
            snapshot = Some((view.meta(), SnapshotFile::stored(&context.folder, name)));
        }

        let events = Events::starting_after(view.state.index(), view.state.clock());
        let stamps = Arc::<Stamps>::default();
        view.report_time(&stamps);
        Ok(Self {
            stamps,
            digests: Digests::default(),
            published: watch::Sender::new(view),
            events,
            context: Arc::new(context),
            newest: Arc::new(Mutex::new(snapshot)),
        })
    }

    /// Applies one entry and wakes the affected watchers. Readers are blocked while it runs.
    pub(super) fn apply_one(&self, entry: Entry, effects: &mut ApplyEffects) -> Option<Outcome> {
        let mut outcome = None;
        self.published.send_if_modified(|view| {
            let before = view.watched_values();
            outcome = view.apply(entry, effects);
            view.report_time(&self.stamps);
            view.watched_values() != before
        });
        outcome
    }

    /// Applies an entry as `apply_one` does. An expensive one is applied to a copy on another
    /// thread, so that it delays neither Raft's heartbeats nor readers.
    async fn apply_any(
        &self,
        entry: Entry,
        effects: &mut ApplyEffects,
    ) -> io::Result<Option<Outcome>> {
        let is_expensive = matches!(&entry.payload, EntryPayload::Normal(proposal)
            if self.published.borrow().state.cost(&proposal.0.action) >= COST_MAX / 4);
        if !is_expensive {
            return Ok(self.apply_one(entry, effects));
        }
        let mut next = self.published.borrow().clone();
        let mut moved_effects = std::mem::take(effects);
        let applied = simulation::blocking(move || {
            (next.apply(entry, &mut moved_effects), next, moved_effects)
        });
        let (outcome, mut view, moved_effects) = applied.await?;
        *effects = moved_effects;
        self.published.send_if_modified(|published| {
            std::mem::swap(published, &mut view);
            published.report_time(&self.stamps);
            published.watched_values() != view.watched_values()
        });
        Ok(outcome)
    }

    /// Returns the index of the last applied entry.
    pub(super) fn applied_index(&self) -> Option<u64> {
        self.published.borrow().applied.map(|id| id.index())
    }

    pub(super) fn events(&self) -> Events {
        self.events.clone()
    }

    pub(super) fn views(&self) -> watch::Receiver<View> {
        self.published.subscribe()
    }
}

/// The events and audit records produced by one batch of entries.
#[derive(Default)]
pub(super) struct ApplyEffects {
    events: Vec<Event>,
    audited: Vec<AuditRecord>,
}

impl ApplyEffects {
    pub(super) fn into_audit_records(self) -> Vec<AuditRecord> {
        self.audited
    }
}

impl View {
    /// Returns the index of the last applied entry, including Raft's internal entries.
    pub fn applied_index(&self) -> u64 {
        self.applied.as_ref().map_or(0, |id| id.index())
    }

    /// Returns the log index and the voter sets of the last membership that was applied.
    pub fn voter_sets(&self) -> (u64, &[BTreeSet<u64>]) {
        let index = self.membership.log_id().map_or(0, |id| id.index());
        (index, self.membership.membership().get_joint_config())
    }

    /// Returns the first and the last applied entry of each of the latest leaders.
    pub(crate) fn term_bounds(&self) -> Vec<LogId> {
        let ends = self.term_starts.iter().zip(self.term_starts.iter().skip(1));
        let ends = ends.map(|(start, next)| {
            LogId::new(*start.committed_leader_id(), next.index().saturating_sub(1))
        });
        self.term_starts.iter().copied().chain(ends).chain(self.applied).collect()
    }

    /// Runs slow work on a blocking thread, so that it does not delay Raft.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&State) -> T + Send + 'static,
    ) -> T {
        let state = self.state.clone();
        simulation::blocking_or_never(move || work(&state)).await
    }

    /// Returns the members of the last membership that was applied.
    pub fn members(&self) -> MemberList {
        member_list(&self.membership)
    }

    /// Returns whether a manager is a voter and no voter change is in progress.
    pub fn is_settled_voter(&self, raft_id: u64) -> bool {
        let sets = self.membership.membership().get_joint_config();
        matches!(sets.as_slice(), [voters] if voters.contains(&raft_id))
    }

    /// Passes the state's time on. Do this before readers see the view, so that the current time is
    /// never behind what they read.
    fn report_time(&self, stamps: &Stamps) {
        stamps.observe(self.state.time_history().era, self.state.clock());
    }

    /// Returns the values whose changes wake watchers: the workload, delivery and catalog indexes,
    /// the data key epochs, the unlock key version, and the pending actions.
    fn watched_values(&self) -> ([u64; 3], [Epoch; 3], u32, PendingActions) {
        let state = &self.state;
        let epochs = [state.requested_epoch(), state.epoch(), state.oldest_epoch()];
        let indexes = [state.workload_index(), state.delivery_index(), state.catalog_index()];
        (indexes, epochs, state.lock_version(), state.pending_actions())
    }

    /// Applies an entry, and returns its outcome if it is a command.
    fn apply(&mut self, entry: Entry, effects: &mut ApplyEffects) -> Option<Outcome> {
        let id = entry.log_id;
        let leader = id.committed_leader_id();

        // Remember each leader's first entry and first command, for comparing logs later.
        let previous = self.applied.replace(id);
        if previous.is_none_or(|previous| previous.committed_leader_id() != leader) {
            push_latest(&mut self.term_starts, id);
        }

        let last_recorded = self.first_commands.last();
        if last_recorded.is_none_or(|command| command.id.committed_leader_id() != leader)
            && let Some(command) = StampedId::of(&entry)
        {
            push_latest(&mut self.first_commands, command);
        }

        match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(proposal) => {
                let command = Arc::unwrap_or_clone(proposal.0);
                Some(self.apply_command(id.index(), command, effects))
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
                None
            }
        }
    }

    /// Applies a command, and produces an audit record if a client requested it.
    fn apply_command(
        &mut self,
        index: u64,
        command: Command,
        effects: &mut ApplyEffects,
    ) -> Outcome {
        let is_purge = command.action.purges_deleted();
        let draft = AuditDraft::new(&self.state, &command);
        let mut applied = self.state.apply(index, command);
        if let Some(record) = draft.finish(index, &self.state, &mut applied) {
            effects.audited.push(record);
        }

        // Watchers were told when the secrets were removed, and the names may be in use again by
        // the time that they are purged.
        if !is_purge {
            effects.events.extend(applied.events);
        }
        applied.outcome
    }

    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

/// The parts of an audit record that must be collected before its command is applied.
struct AuditDraft {
    at: Timestamp,
    request: Option<[u8; 16]>,
    actor: Option<Actor>,
    touched: Vec<ObjectId>,
    /// The versions that the command names, unless it activates others instead.
    versions: Vec<u32>,
    activates: bool,
    canary_author: Option<String>,
    issued_before: u64,
}

impl AuditDraft {
    fn new(state: &State, command: &Command) -> Self {
        let touched = audited_objects(state, command);
        // Ending a canary has no caller, so the record counts toward the audit quota of the user
        // who started the canary.
        let canary_author = match touched.first() {
            Some(id) if command.actor.is_none() => state.canary_author(*id),
            _ => None,
        };

        Self {
            at: command.at,
            request: command.request.map(|id| id.0),
            actor: command.actor.clone(),
            touched,
            versions: command.action.versions(),
            activates: matches!(
                command.action,
                Action::Secret(SecretAction::Activate(..) | SecretAction::Rollback(..))
            ),
            canary_author: canary_author.map(ToString::to_string),
            issued_before: state.issued().count(),
        }
    }

    /// Completes the record from the state after the command, taking the attribution out of
    /// `applied`. Returns `None` if the command is not audited.
    fn finish(self, index: u64, state: &State, applied: &mut Applied) -> Option<AuditRecord> {
        let Self { at, request, actor, touched, mut versions, .. } = self;
        let Applied { outcome, events, attribution, audit_kind } = applied;
        let issued: Vec<_> = state.issued().since(self.issued_before).cloned().collect();
        let is_refused = matches!(outcome, Outcome::Refused(_));

        // If the command changed a canary, record its new status and any author found by `new`.
        let mut first_changes = events.iter().filter_map(|event| event.changes.as_ref()?.first());
        let canary_change = first_changes.find(|change| change.attribute == Change::CANARY);
        if let Some(change) = canary_change {
            let attribution = attribution.get_or_insert_default();
            attribution.detail = format!("canary {}", change.new);
            if let Some(author) = self.canary_author {
                attribution.identity = author;
            }
        }

        // The cluster's own commands are audited only if they have an attribution, as the end of a
        // canary does, or if they issue certificates.
        if actor.is_none() && attribution.is_none() && issued.is_empty() {
            return None;
        }

        // Without a call to name the record after, name it after what happened.
        let mut actor = actor.unwrap_or(Actor::CLUSTER);
        if actor.call == Actor::CLUSTER.call {
            let kind = match *audit_kind {
                _ if is_refused => ClusterAction::Other,
                Some(kind) => kind,
                None if canary_change.is_some() => ClusterAction::Canary,
                None if !issued.is_empty() => ClusterAction::CertificateIssued,
                None => ClusterAction::Other,
            };
            actor.call = kind.number();
        }

        // Only the state after an activation or a rollback shows which versions it selected.
        if self.activates && !is_refused {
            versions = touched.iter().map(|id| activated_version(state, *id)).collect();
        }

        Some(AuditRecord {
            index,
            request,
            outcome: Audit::code_of(outcome),
            touched,
            versions,
            issued,
            removed: events.iter().filter_map(RemovedObject::of).collect(),
            ..AuditRecord::new(at, actor, attribution.take())
        })
    }
}

/// Returns the objects that a command's audit record lists. Of the cluster's own commands, only
/// purges and the steps of canaries and rotations list theirs.
fn audited_objects(state: &State, command: &Command) -> Vec<ObjectId> {
    let action = &command.action;
    let lists_objects = command.actor.is_some()
        || action.purges_deleted()
        || matches!(action, Action::Secret(SecretAction::EndCanary(_) | SecretAction::Rotation(_)));
    let mut objects = if lists_objects { action.objects() } else { Vec::new() };
    if let Action::Access(step) = action {
        objects.extend(state.client_secrets_sent_by(step));
    }
    objects
}

fn io_error(name: &str) -> impl FnOnce(io::Error) -> RestoreError {
    move |source| RestoreError::Io { name: name.to_owned(), source }
}

/// Appends an item, and drops the oldest ones beyond `TERM_STARTS_KEPT`.
fn push_latest<T: Clone>(items: &mut Arc<Vec<T>>, item: T) {
    let items = Arc::make_mut(items);
    items.push(item);
    items.drain(..items.len().saturating_sub(TERM_STARTS_KEPT));
}

/// Returns the version that an activation selected: the canary's, or else the current one.
fn activated_version(state: &State, id: ObjectId) -> u32 {
    let Some(object) = state.any_value(id) else { return 0 };
    object.canary_version().unwrap_or_else(|| object.current())
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let view = self.published.borrow();
        Ok((view.applied, view.membership.clone()))
    }

    /// Sends responses only after the resulting state is visible to readers.
    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut responses = Vec::new();
        let mut effects = ApplyEffects::default();
        let mut last_index = None;
        while let Some((entry, responder)) = entries.try_next().await? {
            last_index = Some(entry.log_id.index());
            let compares_states = matches!(&entry.payload, EntryPayload::Normal(proposal)
                if proposal.0.action.compares_states());
            let outcome = self.apply_any(entry, &mut effects).await?;
            if compares_states {
                // Every manager digests its state at this same index, so they can be compared.
                self.digests.request_digest(self.published.borrow().clone());
            }
            if let Some(responder) = responder {
                responses.push((responder, ApplyResponse(outcome)));
            }
        }

        self.context.audit.record_applied(effects.audited);
        if let Some(index) = last_index {
            self.events.push(index, effects.events);
        }

        for (responder, response) in responses {
            responder.send(response);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            view: self.published.borrow().clone(),
            context: Arc::clone(&self.context),
            newest: Arc::clone(&self.newest),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        // Dropping the draft would remove the received file, so keep it until the end.
        let SnapshotFile { folder: dir, name: received_name, draft: _draft, view: decoded } =
            snapshot;
        let ring = self.context.keys.ring();
        let view = match decoded {
            Some(view) => *view,
            None => read_view(&received_name, dir.as_ref(), &ring, self.context.cluster)
                .map_err(io::Error::other)?,
        };
        if view.meta() != *meta {
            return Err(io::Error::other("the snapshot does not match its metadata"));
        }

        // Make the file durable under its final name before anything relies on it.
        let final_name = snapshot_name(&view);
        dir::replace(self.context.folder.as_ref(), &final_name, &dir.read(&received_name)?)?;
        let stored = SnapshotFile::stored(&self.context.folder, final_name);
        *self.newest.lock() = Some((meta.clone(), stored));

        // The events before the snapshot are unknown here, so the event ring starts over.
        let index = view.state.index();
        let timestamp = view.state.clock();
        view.report_time(&self.stamps);
        self.published.send_replace(view);
        self.events.restart(index, timestamp);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let newest = self.newest.lock().clone();
        Ok(newest.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// A builder that writes a snapshot of one view while entries continue to be applied.
pub(super) struct Builder {
    view: View,
    context: Arc<SnapshotContext>,
    newest: NewestSnapshot,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let view = self.view.clone();
        let context = Arc::clone(&self.context);
        let name = simulation::blocking(move || write_view(&view, &context)).await??;
        let meta = self.view.meta();
        let snapshot = SnapshotFile::stored(&self.context.folder, name);
        *self.newest.lock() = Some((meta.clone(), snapshot.clone()));
        Ok(Snapshot { meta, snapshot })
    }
}

/// Returns the file name for a snapshot of `view`.
fn snapshot_name(view: &View) -> String {
    format!("{:016x}{SNAPSHOT_SUFFIX}", view.applied_index())
}

/// Writes a snapshot of `view` and removes older snapshots. Returns the file name.
pub(super) fn write_view(view: &View, context: &SnapshotContext) -> io::Result<String> {
    // Entries covered by a snapshot may be purged, so their audit records must be flushed first.
    context.audit.flush()?;
    let ring = context.keys.ring();
    let name = write_snapshot(
        view,
        Arc::clone(&context.folder),
        ring.sealing_key(view.state.key_in_use()),
        context.cluster,
    )?;
    for old in context.folder.names()? {
        if old.ends_with(SNAPSHOT_SUFFIX) && old < name {
            context.folder.remove(&old)?;
        }
    }
    Ok(name)
}

/// Writes a view to a snapshot file, and returns the file name.
pub(super) fn write_snapshot(
    view: &View,
    dir: Arc<dyn Dir>,
    key: DataKey<'_>,
    cluster: ClusterId,
) -> io::Result<String> {
    let name = snapshot_name(view);
    let mut writer = SnapshotWriter::create(dir, &name, key, cluster, entropy::random())?;
    push_records(view, |record| writer.push(record))?;
    writer.finish()?;
    Ok(name)
}

/// Passes each of the view's records to a callback, in the order in which they are restored.
pub(super) fn push_records(
    view: &View,
    mut emit: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let start = stored::SnapshotStart {
        last: view.applied.as_ref().map(encode_id),
        term_starts: view.term_starts.iter().map(encode_id).collect(),
        first_commands: view.first_commands.iter().copied().map(StampedId::encode).collect(),
        membership_at: view.membership.log_id().as_ref().map(encode_id),
        membership: Some(codec::encode_membership(view.membership.membership())),
        ..codec::snapshot_start_record(&view.state)
    };

    // Reuse one buffer, because allocating for each large value costs more than copying the value.
    let mut encoded = Vec::new();
    let mut push = |record| {
        encoded.clear();
        let record = stored::SnapshotRecord { record: Some(record) };
        record.encode(&mut encoded).expect("encoding into a Vec cannot fail");
        emit(&encoded)
    };

    push(Record::Start(start))?;
    let mut count = 0;
    let records = codec::snapshot_records(&view.state);
    #[cfg(feature = "planted")]
    let records = omit_newest_if_planted(records);
    for record in records {
        push(record)?;
        count += 1;
    }

    push(Record::End(stored::SnapshotEnd { records: count }))
}

/// Drops the newest value, to implement the planted bug `SnapshotOmitsNewest`.
#[cfg(feature = "planted")]
fn omit_newest_if_planted<'a>(
    records: impl Iterator<Item = Record> + 'a,
) -> Box<dyn Iterator<Item = Record> + 'a> {
    if !on(Bug::SnapshotOmitsNewest) {
        return Box::new(records);
    }

    let mut records: Vec<_> = records.collect();
    let version_index = |record: &Record| match record {
        Record::Value(value) => value.meta.as_ref().map(|meta| meta.version_index),
        _ => None,
    };
    let newest = records.iter().filter_map(version_index).max();
    records.retain(|record| newest.is_none() || version_index(record) != newest);
    Box::new(records.into_iter())
}

/// Reads a snapshot. Fails if it is incomplete or any record is invalid.
pub(crate) fn read_view(
    name: &str,
    dir: &dyn Dir,
    ring: &Keyring,
    cluster: ClusterId,
) -> Result<View, RestoreError> {
    let reader = FileReader::new(dir, name);
    let mut view_reader = ViewReader::default();
    let mut decode_error = None;
    let result = read_records(name, reader, ring, cluster, |record| {
        view_reader.add_record(record).map_err(|source| decode_error = Some(source)).ok()
    });

    let name = name.to_owned();
    if let Some(source) = decode_error {
        return Err(RestoreError::Record { name, source });
    }
    result?;
    let incomplete =
        |IncompleteError { found, expected }| RestoreError::Incomplete { name, found, expected };
    view_reader.finish().map_err(incomplete)
}

/// A view that is being restored from snapshot records.
#[derive(Default)]
pub struct ViewReader {
    state: StateBuilder,
    applied: Option<LogId>,
    term_starts: Vec<LogId>,
    first_commands: Vec<StampedId>,
    membership: StoredMembership,
    records: u64,
    expected: Option<u64>,
}

impl ViewReader {
    /// Decodes and restores the next record.
    pub fn add_record(&mut self, record: &[u8]) -> Result<(), CodecError> {
        self.restore_record(codec::decode_record(record)?)
    }

    /// Returns the view, provided that it has as many records as its end marker says.
    pub fn finish(self) -> Result<View, IncompleteError> {
        let found = self.records;
        let expected = self.expected.unwrap_or(u64::MAX);
        if found != expected {
            return Err(IncompleteError { found, expected });
        }
        let Self { state, applied, term_starts, first_commands, membership, .. } = self;
        Ok(View {
            state: state.finish(),
            applied,
            term_starts: term_starts.into(),
            first_commands: first_commands.into(),
            membership,
        })
    }

    /// Restores one record. The start and end markers do not count toward the expected number.
    fn restore_record(&mut self, record: Record) -> Result<(), CodecError> {
        match record {
            Record::Start(start) => {
                self.applied = start.last.map(decode_id);
                self.term_starts = start.term_starts.iter().copied().map(decode_id).collect();
                let first_commands = start.first_commands.iter().copied().map(StampedId::decode);
                self.first_commands = first_commands.collect::<Result<_, _>>()?;
                let membership_id = start.membership_at.map(decode_id);
                let membership = codec::decode_membership(start.membership.clone())?;
                self.membership = StoredMembership::new(membership_id, membership);
                codec::restore(Record::Start(start), &mut self.state)
            }
            Record::End(end) => {
                self.expected = Some(end.records);
                Ok(())
            }
            other => {
                self.records += 1;
                codec::restore(other, &mut self.state)
            }
        }
    }
}

impl StampedId {
    pub(crate) fn encode(self) -> stored::StampedId {
        stored::StampedId { id: Some(encode_id(&self.id)), stamp_ns: self.stamp.nanos() }
    }

    pub(crate) fn decode(encoded: stored::StampedId) -> Result<Self, CodecError> {
        let id = encoded.id.ok_or(CodecError::Missing { field: "the command's ID" })?;
        Ok(Self { id: decode_id(id), stamp: Timestamp::from_nanos(encoded.stamp_ns) })
    }
}
