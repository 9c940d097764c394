//! Transfers pages of audit records between nodes. This module reads pages from this node's files,
//! encodes them as messages, and requests pages from workers over their sessions.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use coffer_audit::secret_access::{self, OpenLogEntry};
use coffer_audit::{Audit, Filter, Page, Record, Span};
use coffer_core::audit::Log;
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_pki::client::ClientName;
use coffer_pki::issued::Subject;
use coffer_proto::v1;
use coffer_proto::v1::audit_relay_client::AuditRelayClient;
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::wire::encode_object_kind;

/// The name of the audit log that records each time a secret file is opened. Every node has one.
pub const OPENS: &str = "opens";
/// The maximum number of records per page.
pub const PAGE_RECORDS_MAX: u32 = 256;
/// The maximum number of requests queued for one worker.
const QUEUED_REQUESTS_MAX: usize = 16;

/// A semaphore that allows one page read at a time, so that audit queries use at most one CPU. The
/// root user on this node bypasses the limit.
static READING: Semaphore = Semaphore::const_new(1);

/// The audit logs on this node's disk.
#[derive(Clone)]
pub struct Files {
    /// The manager's audit logs. On a worker, this contains no logs.
    pub audit: Audit,
    pub opens: PathBuf,
}

impl Files {
    pub async fn page(
        &self,
        request: v1::AuditPageRequest,
        is_root: bool,
    ) -> Result<v1::AuditPage, Status> {
        let permit = if is_root { None } else { READING.acquire().await.ok() };
        let files = self.clone();
        let page = spawn_blocking(move || {
            let _permit = permit;
            files.read(request)
        });
        let page = page.await.map_err(|error| Status::internal(error.to_string()))?;
        page.map_err(|error| Status::data_loss(format!("cannot read the audit log: {error}")))
    }

    fn read(&self, request: v1::AuditPageRequest) -> io::Result<v1::AuditPage> {
        let limit = usize::try_from(request.limit.clamp(1, PAGE_RECORDS_MAX)).unwrap_or(1);
        let span = Span { from: request.from, is_backwards: request.backwards, limit };
        let filter = parse_filter(request.filter.unwrap_or_default());
        let filter = filter.ok_or_else(|| io::Error::other("invalid filter"))?;
        if request.log == OPENS {
            return Ok(encode_page(secret_access::page(&self.opens, &filter, span)?, encode_open));
        }
        if let Some(log) = Log::parse_rescued(&request.log) {
            let page =
                self.audit.rescued(log).map(|chain| chain.page(&filter, span)).transpose()?;
            return Ok(encode_page(page.unwrap_or_else(|| Page::empty(span)), encode_record));
        }
        let chain = Log::parse(&request.log).and_then(|log| self.audit.chain(log));
        let chain = chain.ok_or_else(|| io::Error::other("no such log on this node"))?;
        if request.sync {
            self.audit.sync()?;
        }
        Ok(encode_page(chain.page(&filter, span)?, encode_record))
    }
}

fn parse_filter(filter: v1::AuditFilter) -> Option<Filter> {
    let v1::AuditFilter { since, until, who, objects, calls, refused, removed } = filter;
    Some(Filter {
        since: Timestamp::from_nanos(since),
        until: until.map(Timestamp::from_nanos),
        who,
        objects: objects.iter().map(|id| ObjectId::parse(id).ok()).collect::<Option<_>>()?,
        calls: calls.into_iter().map(|call| call.try_into().ok()).collect::<Option<_>>()?,
        is_refused: refused,
        removed: Some(removed).filter(|removed| !removed.is_empty()),
    })
}

fn encode_page<T>(page: Page<T>, encode: fn(T) -> v1::AuditRecord) -> v1::AuditPage {
    let Page { records, next, first, first_at, last } = page;
    let records = records.into_iter().map(encode).collect();
    v1::AuditPage { records, next, first, first_at: first_at.nanos(), last, error: String::new() }
}

fn object(id: String) -> v1::AuditObject {
    v1::AuditObject { id, ..v1::AuditObject::default() }
}

/// Encodes a record, including the names of removed objects. The manager that received the query
/// redacts any names that the caller may not see.
fn encode_record(record: Record) -> v1::AuditRecord {
    let call = record.call().to_owned();
    let address = record.address();
    let objects = encode_objects(&record);
    let client = record.actor.client.as_deref();

    v1::AuditRecord {
        number: record.number,
        at: saturate(record.at.nanos()),
        uid: record.actor.uid,
        pid: record.actor.pid,
        call,
        objects,
        outcome: record.outcome,
        request_id: record.request.map_or_default(|id| HEXLOWER.encode(&id)),
        index: record.index,
        node: record.actor.node.map_or_default(|node| node.to_string()),
        times: record.times.into(),
        client: client.map_or_default(|client| client.name().to_owned()),
        client_serial: client.map_or_default(ClientName::serial_text),
        address,
        balancer: record.actor.balancer.map_or_default(|address| address.to_string()),
        note: record.actor.note.as_str().to_owned(),
        login_user: record.actor.login_user.as_deref().unwrap_or_default().to_owned(),
        identity: record.attribution.identity,
        login: record.attribution.login,
        binding: record.attribution.binding,
        detail: record.attribution.detail,
        ..v1::AuditRecord::default()
    }
}

/// Lists the objects that a record is about.
fn encode_objects(record: &Record) -> Vec<v1::AuditObject> {
    // Not every call names versions. In the API, version 0 stands for none.
    let versions = record.versions.iter().copied().chain(std::iter::repeat(0));
    let mut objects = Vec::new();
    for (id, version) in record.touched.iter().zip(versions) {
        // A record has the kind and name of an object only if the call removed it.
        let removed = record.removed.iter().find(|object| object.id == *id);
        let kind = removed.map_or_default(|object| encode_object_kind(object.kind)).into();
        let name = removed.map_or_default(|object| object.name.clone());
        objects.push(v1::AuditObject { id: id.to_string(), kind, name, version });
    }

    // If the record has no caller, list the nodes that received certificates, so that the reader
    // can see what the record is about.
    if record.has_no_caller() {
        for certificate in &record.issued {
            if let Subject::Node { id, .. } = &certificate.summary.subject {
                objects.push(object(id.clone()));
            }
        }
    }
    objects
}

/// Encodes an entry of the secret access log as an audit record. Its outcome is a gRPC status code.
fn encode_open(entry: OpenLogEntry) -> v1::AuditRecord {
    let OpenLogEntry { number, at, details: access, times } = entry;
    let outcome = if access.is_refused { Code::PermissionDenied } else { Code::Ok };
    let service = access.service.map(|service| object(service.to_string()));
    sanitize_open_record(v1::AuditRecord {
        number,
        at: saturate(at.nanos()),
        uid: access.uid,
        pid: access.pid,
        objects: vec![object(access.object)],
        outcome: i32::from(outcome).cast_unsigned(),
        times,
        open: Some(v1::AuditOpen {
            task: access.task.to_string(),
            service,
            version: access.version,
            program: access.program,
            reader: access.reader,
            gap: access.gap,
        }),
        ..v1::AuditRecord::default()
    })
}

/// Strips every field that does not belong in a file-open record, so that a worker cannot forge a
/// record of a user's API call.
pub fn sanitize_open_record(record: v1::AuditRecord) -> v1::AuditRecord {
    let v1::AuditRecord { number, at, uid, pid, objects, outcome, times, open, .. } = record;
    let objects = objects.into_iter().take(1).map(|target| object(target.id)).collect();
    let open = open.unwrap_or_default();
    let open =
        Some(v1::AuditOpen { service: open.service.map(|service| object(service.id)), ..open });
    let call = "open".to_owned();
    v1::AuditRecord {
        number,
        at,
        uid,
        pid,
        call,
        objects,
        outcome,
        times,
        open,
        ..v1::AuditRecord::default()
    }
}

/// Serves the leader's page requests on a worker until the session ends.
pub async fn serve(channel: Channel, opens: PathBuf) -> Result<(), Status> {
    let files = Files { audit: Audit::none(), opens };
    let (pages, outgoing) = mpsc::channel(1);
    let mut requests =
        AuditRelayClient::new(channel).serve(ReceiverStream::new(outgoing)).await?.into_inner();
    while let Some(request) = requests.message().await? {
        let error_page = |status: Status| v1::AuditPage {
            error: status.message().to_owned(),
            ..v1::AuditPage::default()
        };
        // Ignore a failed send: it means that the session is closing, which also ends this loop.
        pages.send(files.page(request, false).await.unwrap_or_else(error_page)).await.ok();
    }
    Ok(())
}

/// A page request for a worker, and the channel for its response.
pub type RelayedRequest = (v1::AuditPageRequest, oneshot::Sender<v1::AuditPage>);

/// The workers that accept audit requests from this manager.
#[derive(Default)]
pub struct Relay(Mutex<BTreeMap<NodeId, mpsc::Sender<RelayedRequest>>>);

impl Relay {
    /// Registers a worker to receive requests, replacing its previous channel.
    pub fn listen(&self, node: NodeId) -> mpsc::Receiver<RelayedRequest> {
        let (sender, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let mut workers = self.0.lock();
        // A sweep for every worker would take quadratic time when they all reconnect.
        if workers.len().is_power_of_two() {
            workers.retain(|_, sender| !sender.is_closed());
        }
        workers.insert(node, sender);
        requests
    }

    pub async fn request_page(
        &self,
        node: NodeId,
        request: v1::AuditPageRequest,
    ) -> Result<v1::AuditPage, Status> {
        let no_session = || Status::unavailable("the node has no session with the leader");
        let worker = self.0.lock().get(&node).cloned();
        let (sender, receiver) = oneshot::channel();
        worker.ok_or_else(no_session)?.send((request, sender)).await.map_err(|_| no_session())?;
        receiver.await.map_err(|_| no_session())
    }
}
