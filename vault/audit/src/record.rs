//! An audit record and its encoding (see "Audit" in `docs/reference/formats.md`).

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::access::{Call, CallRule};
use coffer_core::audit::attribution::{Attribution, Note};
use coffer_core::audit::{ClusterAction, Log};
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::name::Folded;
use coffer_core::number::saturate;
use coffer_core::state::command::{Actor, ObjectKind};
use coffer_core::state::event::{Event, EventAction};
use coffer_core::time::Timestamp;
use coffer_pki::client::ClientName;
use coffer_pki::fields::{put_short, take, take_short};
use coffer_pki::issued::Record as Issued;

const VERSION: u8 = 1;
/// The placeholder for an unknown node.
const NO_NODE: [u8; ID_BYTES] = [0; ID_BYTES];
const ID_BYTES: usize = 25;
const ENTRY_HEADER_BYTES: usize = 32;
/// The maximum number of objects in one record. A larger change is split across several records.
/// For other calls, the list is truncated.
const OBJECTS_MAX: usize = 1_000;
/// The maximum total size of the removed objects' names in one record.
const NAMES_BYTES_MAX: usize = 64 << 10;
/// The maximum number of objects in the record of a rejected change. It is small, so that repeating
/// the change cannot fill the log.
const REFUSED_OBJECTS_MAX: usize = 10;
/// The kinds of objects that can be removed. The index in this list is stored on disk.
const KINDS: [ObjectKind; 5] = [
    ObjectKind::Secret,
    ObjectKind::Config,
    ObjectKind::Service,
    ObjectKind::Node,
    ObjectKind::Volume,
];

/// A record of one call, its caller and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The sequence number. In each log it starts at 1 and has no gaps.
    pub number: u64,
    pub at: Timestamp,
    pub actor: Actor,
    /// The identity and binding behind the call. Its note is always empty, because `new` moves the
    /// note to `actor`.
    pub attribution: Attribution,
    pub touched: Vec<ObjectId>,
    /// The version of each touched object, for calls that involve versions.
    pub versions: Vec<u32>,
    /// The gRPC status code.
    pub outcome: u32,
    pub request: Option<[u8; 16]>,
    /// The Raft log index, for calls that went through Raft.
    pub index: u64,
    /// The certificates issued by the call's Raft entry.
    pub issued: Vec<Arc<Issued>>,
    pub removed: Vec<RemovedObject>,
    /// The number of calls that this record represents.
    pub times: u32,
}

/// The name of a removed object. The removal is the object's last record, so the name is retained
/// for as long as any of its other records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovedObject {
    pub kind: ObjectKind,
    pub id: ObjectId,
    pub name: String,
}

impl RemovedObject {
    /// Returns the object that an event removes, with its name in the form used for comparison.
    pub fn of(event: &Event) -> Option<Self> {
        (event.action == EventAction::Remove).then(|| Self {
            kind: event.kind,
            id: event.id,
            name: Folded::of(&event.name).as_str().to_owned(),
        })
    }
}

impl Record {
    /// Creates a record of a single successful call that touched no objects. Its number is 0,
    /// because it has no position in a log yet.
    pub fn new(timestamp: Timestamp, mut actor: Actor, attribution: Option<Attribution>) -> Self {
        let mut attribution = attribution.unwrap_or_default();
        // A refusal may quote what the caller sent, which must not be able to forge another line
        // of the log.
        attribution.detail = replace_controls(attribution.detail);

        // A record has only one note, which is stored in `actor`. The caller's own takes
        // precedence over the attribution's.
        let note = std::mem::take(&mut attribution.note);
        if actor.note.as_str().is_empty() {
            actor.note = note;
        }

        Self {
            number: 0,
            at: timestamp,
            actor,
            attribution,
            touched: Vec::new(),
            versions: Vec::new(),
            outcome: 0,
            request: None,
            index: 0,
            issued: Vec::new(),
            removed: Vec::new(),
            times: 1,
        }
    }

    /// Creates a notice about the audit log itself.
    pub(super) fn notice(timestamp: Timestamp, kind: ClusterAction, detail: String) -> Self {
        let actor = Actor { call: kind.number(), ..Actor::CLUSTER };
        Self::new(timestamp, actor, Some(Attribution { detail, ..Attribution::default() }))
    }

    /// Returns whether this is a notice that older records were dropped.
    pub(super) fn is_drop_notice(&self) -> bool {
        self.actor.call == ClusterAction::RecordsDropped.number()
    }

    /// Returns whether the cluster took this action on its own.
    pub fn has_no_caller(&self) -> bool {
        ClusterAction::name_of(self.actor.call).is_some() && self.outcome == 0
    }

    /// Returns the call's display name.
    pub fn call(&self) -> &'static str {
        if self.has_no_caller() {
            return ClusterAction::name_of(self.actor.call).unwrap_or_default();
        }
        Call::from_number(self.actor.call).map_or("", Call::path)
    }

    /// Returns whether the call changes Consul's keys.
    pub(super) fn changes_consul_keys(&self) -> bool {
        matches!(Call::from_number(self.actor.call), Some(Call::ConsulKvPut | Call::ConsulKvDelete))
    }

    /// Returns the log that a new record belongs in. Do not rely on it for a decoded record, which
    /// does not say whether it is a logout.
    pub fn log(&self) -> Log {
        if self.outcome != 0 {
            return Log::Calls;
        }
        if self.has_no_caller() {
            return Log::Changes;
        }

        let went_through_raft = self.index != 0;
        if went_through_raft {
            return if self.is_frequent() { Log::Reads } else { Log::Changes };
        }

        let returns_keys = matches!(
            Call::from_number(self.actor.call),
            Some(Call::BackupSave | Call::ClusterJoinTokens | Call::ClusterUnlockKey)
        );
        // Outside the Raft log, only the counts of repeated reads have versions.
        if returns_keys || !self.versions.is_empty() { Log::Reads } else { Log::Calls }
    }

    /// Returns whether a call that goes through Raft is too frequent to store with the changes.
    fn is_frequent(&self) -> bool {
        match Call::from_number(self.actor.call) {
            Some(
                Call::SecretsRead
                | Call::KvGet
                | Call::SessionsCreate
                | Call::SessionsRenew
                | Call::AccessLogout,
            ) => true,
            // Revoking an access token is a change, unlike revoking a session.
            Some(Call::SessionsRevoke) => self.attribution.is_logout,
            call => call.map(Call::rule) == Some(CallRule::Login) || self.changes_consul_keys(),
        }
    }

    /// Returns whether this is a change whose caller can be slowed down. Root never is.
    pub(super) fn is_paced(&self) -> bool {
        let is_root = self.actor.uid == 0
            && self.actor.client.is_none()
            && self.attribution.identity.is_empty();
        !is_root && !self.has_no_caller() && self.log() == Log::Changes
    }

    /// Estimates the space that the record takes on disk.
    pub(super) fn stored_bytes(&self) -> u64 {
        saturate(self.encode(&[0; 32]).len() + ENTRY_HEADER_BYTES)
    }

    /// Returns whether this record equals `other`, apart from the time and count.
    pub(super) fn repeats(&self, other: &Self) -> bool {
        (self.index, other.index) == (0, 0)
            && (&self.actor, self.outcome, &self.touched, &self.attribution)
                == (&other.actor, other.outcome, &other.touched, &other.attribution)
    }

    /// Splits a change into as many records as it takes to list every object. Truncating the list
    /// would let objects change without a trace.
    pub(super) fn split(mut self) -> Vec<Self> {
        // Keys are deleted by name or prefix, so their IDs are not in the command.
        if self.changes_consul_keys() {
            self.touched.extend(self.removed.iter().map(|object| object.id));
        }

        // Limit both the number of objects in a record and the size of their names. Starting at 1
        // avoids a division by zero if no object was removed.
        let longest_name = self.removed.iter().map(|object| object.name.len()).fold(1, usize::max);
        let chunk_size = (NAMES_BYTES_MAX / longest_name).clamp(1, OBJECTS_MAX);
        // A failed call has changed nothing, so its list may be truncated.
        if self.outcome != 0 || self.touched.len() <= chunk_size {
            return vec![self];
        }

        let touched = std::mem::take(&mut self.touched);
        let versions = std::mem::take(&mut self.versions);
        let mut version_chunks = versions.chunks(chunk_size);
        let mut removed_by_id: BTreeMap<_, _> =
            self.removed.drain(..).map(|object| (object.id, object)).collect();

        let mut records = Vec::new();
        for ids in touched.chunks(chunk_size) {
            let versions = version_chunks.next().unwrap_or_default().to_vec();
            let removed = ids.iter().filter_map(|id| removed_by_id.remove(id)).collect();
            records.push(Self { touched: ids.to_vec(), versions, removed, ..self.clone() });
        }
        records
    }

    /// Truncates the object lists to the per-record limit, which is much lower for a rejected
    /// change.
    pub(super) fn truncate(mut self) -> Self {
        let is_refused = self.index != 0 && self.outcome != 0;
        self.touched.truncate(if is_refused { REFUSED_OBJECTS_MAX } else { OBJECTS_MAX });
        self.touched.shrink_to_fit();
        self.versions.truncate(self.touched.len());
        self.versions.shrink_to_fit();
        self.removed.retain(|object| KINDS.contains(&object.kind));
        self.removed.truncate(OBJECTS_MAX);
        self
    }

    /// Encodes the record, chaining it to the `previous` digest. Its number is implied by its
    /// position in the log.
    pub(super) fn encode(&self, previous: &[u8; 32]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256 + self.touched.len() * ID_BYTES);
        bytes.push(VERSION);
        bytes.extend_from_slice(previous);
        bytes.extend_from_slice(&self.at.nanos().to_le_bytes());
        bytes.extend_from_slice(&self.actor.uid.to_le_bytes());
        bytes.extend_from_slice(&self.actor.pid.to_le_bytes());
        bytes.extend_from_slice(&self.actor.call.to_le_bytes());
        bytes.extend_from_slice(&self.outcome.to_le_bytes());
        bytes.extend_from_slice(&self.index.to_le_bytes());
        // The request ID takes up its space even if it is absent.
        bytes.push(u8::from(self.request.is_some()));
        bytes.extend_from_slice(&self.request.unwrap_or_default());

        put_count(&mut bytes, self.touched.len());
        for object in &self.touched {
            bytes.extend_from_slice(object.as_bytes());
        }
        bytes.push(saturate::<u8>(self.issued.len()));
        for issued in &self.issued {
            put_short(&mut bytes, &issued.encode());
        }

        bytes.push(u8::from(self.actor.client.is_some()));
        if let Some(client) = &self.actor.client {
            put_text(&mut bytes, client.name());
            put_short(&mut bytes, client.serial());
        }

        bytes.extend_from_slice(&self.times.to_le_bytes());
        let Attribution { identity, login, binding, detail, .. } = &self.attribution;
        // The load balancer's address, if there is one, shares a field with the caller's.
        let addresses = match self.actor.balancer {
            Some(balancer) => format!("{},{balancer}", self.address()),
            None => self.address(),
        };
        for text in [identity, login, binding, detail, &addresses] {
            put_text(&mut bytes, text);
        }
        put_text(&mut bytes, self.actor.note.as_str());

        put_count(&mut bytes, self.removed.len());
        for RemovedObject { kind, id, name } in &self.removed {
            // `truncate` has removed the objects of other kinds.
            bytes.extend(KINDS.iter().position(|candidate| candidate == kind).map(saturate::<u8>));
            bytes.extend_from_slice(id.as_bytes());
            put_text(&mut bytes, name);
        }

        put_count(&mut bytes, self.versions.len());
        bytes.extend(self.versions.iter().flat_map(|version| version.to_le_bytes()));

        put_text(&mut bytes, self.actor.login_user.as_deref().unwrap_or_default());
        bytes.extend_from_slice(&self.actor.node.map_or(NO_NODE, |node| *node.object().as_bytes()));
        bytes
    }

    /// Returns a remote caller's address, or an empty string.
    pub fn address(&self) -> String {
        self.actor.address.map_or_else(String::new, |address| address.to_string())
    }

    /// Returns the previous record's digest, as stored in an encoded record.
    pub(super) fn previous(bytes: &[u8]) -> Option<&[u8; 32]> {
        bytes.split_first()?.1.first_chunk()
    }

    /// Decodes the fields that `encode` writes, in the same order. Returns `None` if the record is
    /// malformed or has a different format version.
    pub fn decode(number: u64, mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        if take(rest)? != [VERSION] {
            return None;
        }
        let _previous_digest: [u8; 32] = take(rest)?;

        let timestamp = Timestamp::from_nanos(u64::from_le_bytes(take(rest)?));
        let mut record = Self { number, ..Self::new(timestamp, Actor::CLUSTER, None) };
        record.actor.uid = u32::from_le_bytes(take(rest)?);
        record.actor.pid = u32::from_le_bytes(take(rest)?);
        record.actor.call = u16::from_le_bytes(take(rest)?);
        record.outcome = u32::from_le_bytes(take(rest)?);
        record.index = u64::from_le_bytes(take(rest)?);
        // The request ID takes up its space even if it is absent.
        let has_request = take_flag(rest)?;
        record.request = has_request.then_some(take(rest)?);

        record.touched = (0..take_count(rest)?).map(|_| take_id(rest)).collect::<Option<_>>()?;
        // Unlike the other lists, the certificates have a one-byte count.
        let [issued_count] = take(rest)?;
        let issued = (0..issued_count).map(|_| Issued::decode(take_short(rest)?).map(Arc::new));
        record.issued = issued.collect::<Option<_>>()?;

        if take_flag(rest)? {
            let client = ClientName::new(take_text(rest)?, take_short(rest)?);
            record.actor.client = Some(Arc::new(client));
        }

        record.times = u32::from_le_bytes(take(rest)?);
        let Attribution { identity, login, binding, detail, .. } = &mut record.attribution;
        for text in [identity, login, binding, detail] {
            take_text(rest)?.clone_into(text);
        }

        // The load balancer's address, if there is one, follows the caller's after a comma.
        let mut addresses = take_text(rest)?.split(',').map(|address| address.parse().ok());
        record.actor.address = addresses.next().flatten();
        record.actor.balancer = addresses.next().flatten();
        record.actor.note = Note::new(take_text(rest)?);

        record.removed =
            (0..take_count(rest)?).map(|_| take_removed(rest)).collect::<Option<_>>()?;
        let versions = (0..take_count(rest)?).map(|_| take(rest).map(u32::from_le_bytes));
        record.versions = versions.collect::<Option<_>>()?;

        let login_user = take_text(rest)?;
        record.actor.login_user = (!login_user.is_empty()).then(|| Arc::from(login_user));
        let node = take(rest)?;
        if node != NO_NODE {
            record.actor.node = Some(NodeId::parse(std::str::from_utf8(&node).ok()?).ok()?);
        }

        rest.is_empty().then_some(record)
    }
}

/// Replaces the characters that break or reorder a line. Escaping them could make a long text too
/// long to store, and so hide its end.
fn replace_controls(text: String) -> String {
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if text.contains(is_control) { text.replace(is_control, "?") } else { text }
}

fn put_count(bytes: &mut Vec<u8>, count: usize) {
    bytes.extend_from_slice(&saturate::<u16>(count).to_le_bytes());
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let length = text.floor_char_boundary(u16::MAX.into());
    put_count(bytes, length);
    bytes.extend_from_slice(&text.as_bytes()[..length]);
}

fn take_flag(bytes: &mut &[u8]) -> Option<bool> {
    take(bytes).filter(|[flag]| *flag <= 1).map(|[flag]| flag == 1)
}

fn take_count(bytes: &mut &[u8]) -> Option<usize> {
    Some(u16::from_le_bytes(take(bytes)?).into())
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = take_count(bytes)?;
    std::str::from_utf8(bytes.split_off(..length)?).ok()
}

fn take_id(bytes: &mut &[u8]) -> Option<ObjectId> {
    ObjectId::parse(std::str::from_utf8(bytes.split_off(..ID_BYTES)?).ok()?).ok()
}

fn take_removed(bytes: &mut &[u8]) -> Option<RemovedObject> {
    let [index] = take(bytes)?;
    let kind = *KINDS.get(usize::from(index))?;
    Some(RemovedObject { kind, id: take_id(bytes)?, name: take_text(bytes)?.to_owned() })
}

#[cfg(test)]
mod tests {
    use coffer_pki::issued::{CHAIN_START, CertificateSummary};
    use coffer_testkit::assert_golden;

    use super::*;

    #[test]
    fn kind_is_stored_and_independent_of_the_detail() {
        for (kind, name) in ClusterAction::NAMES {
            let record = Record::notice(Timestamp::default(), kind, "purged".to_owned());
            let decoded = Record::decode(1, &record.encode(&[0; 32])).unwrap();
            assert_eq!((decoded.call(), decoded.has_no_caller()), (name, true));
        }
    }

    #[test]
    fn large_removal_keeps_each_name_with_its_object() {
        let touched: Vec<_> = (0..100).map(|n| ObjectId::from_entropy([n; 17])).collect();
        let kind = ObjectKind::Secret;
        let name = "a".repeat(1_024);
        let removed = touched.iter().map(|id| RemovedObject { kind, id: *id, name: name.clone() });
        let empty = Record::new(Timestamp::default(), Actor::CLUSTER, None);
        let parts = Record { removed: removed.collect(), touched, ..empty }.split();
        assert_eq!(parts.len(), 2);
        for part in parts {
            assert!(part.removed.iter().map(|object| object.id).eq(part.touched));
        }
    }

    #[test]
    fn record_round_trips_and_truncation_is_rejected() {
        let node = Some(NodeId::from_entropy([3; 17]));
        let actor = Actor { uid: 1000, pid: 77, call: 20, node, ..Actor::CLUSTER };
        let record = Record {
            number: 7,
            touched: vec![ObjectId::from_entropy([1; 17]), ObjectId::from_entropy([2; 17])],
            outcome: 6,
            request: Some([8; 16]),
            index: 42,
            ..Record::new(Timestamp::from_nanos(9), actor.clone(), None)
        };
        let certificate = |n| {
            Issued::new_after(n, CHAIN_START, 9, CertificateSummary::from_pem("no certificate"))
        };
        let issued = vec![Arc::new(certificate(0)), Arc::new(certificate(1))];
        let with_issued = Record { issued, ..record.clone() };
        let client =
            Actor { client: Some(Arc::new(ClientName::new("laptop", &[0x4a, 0x3f]))), ..actor };
        let [identity, login, binding, detail] =
            ["alice", "session 1", "shop admin shop-*", "logout"].map(str::to_owned);
        let attribution =
            Attribution { identity, login, binding, detail, ..Attribution::default() };
        let newest = Record {
            actor: Actor {
                address: "2001:db8::1".parse().ok(),
                note: Note::new("sub=x"),
                ..client
            },
            attribution,
            removed: KINDS
                .map(|kind| RemovedObject { kind, id: ObjectId::MIN, name: "db".into() })
                .into(),
            ..with_issued
        };
        let by_sudo = Actor { login_user: Some("lea".into()), ..newest.actor.clone() };
        let with_versions = Record { actor: by_sudo, versions: vec![3, 1], ..newest };
        assert_golden("audit-record", &with_versions.encode(&[5; 32]));
        for record in [with_versions, Record { times: 9, ..record }] {
            let bytes = record.encode(&[5; 32]);
            assert_eq!(Record::previous(&bytes), Some(&[5; 32]));
            assert_eq!(Record::decode(7, &bytes), Some(record));
            assert!((0..bytes.len()).all(|length| Record::decode(7, &bytes[..length]).is_none()));
        }
    }

    #[test]
    fn revoking_a_session_is_logged_with_the_reads() {
        let actor = Actor { call: 549, ..Actor::CLUSTER };
        assert_eq!(Call::from_number(actor.call), Some(Call::SessionsRevoke));
        for (is_logout, log) in [(true, Log::Reads), (false, Log::Changes)] {
            let attribution = Attribution { is_logout, ..Attribution::default() };
            let record = Record::new(Timestamp::default(), actor.clone(), Some(attribution));
            assert_eq!(Record { index: 1, ..record }.log(), log);
        }
    }
}
