//! `Audit`: who called what.

use pki::client::Holder;
use pki::issued::{Record as Issued, Subject};
use proto::v1;
use proto::v1::audit_server::Audit as AuditService;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use vault_core::access::{AccessRefusal, Call, Kind, Rights, Verb};
use vault_core::attribution::Attribution;
use vault_core::limits::{PAGE_DEFAULT, PAGE_MAX};

use super::audit_scan::scan;
use crate::api::admission::{Answers, Reader};
use crate::api::convert;
use crate::audit::secret_access::{self, OpenLog, Opened, What};
use crate::audit::{Audit, Record};
use crate::node::Daemon;

/// Records that wait for a slow reader.
const WAITING_MAX: usize = 8;

#[tonic::async_trait]
impl AuditService for Daemon {
    type TailStream = Answers<v1::AuditRecord>;
    type OpensStream = Answers<v1::OpenedRecord>;

    async fn tail(
        &self,
        request: Request<v1::TailAuditRequest>,
    ) -> Result<Response<Self::TailStream>, Status> {
        let reader = Reader::of(self, &request)?;
        let v1::TailAuditRequest { limit, follow, changes } = request.into_inner();
        let wanted = Wanted { limit: bounded(limit), follow, is_of_changes: changes };
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(send(reader.manager.audit().clone(), wanted, sender));
        Ok(Response::new(reader.while_allowed(ReceiverStream::new(waiting), reads_audit)))
    }

    async fn opens(
        &self,
        request: Request<v1::TailOpensRequest>,
    ) -> Result<Response<Self::OpensStream>, Status> {
        let reader = Reader::of(self, &request);
        let v1::TailOpensRequest { limit, follow } = request.into_inner();
        let (opens, _) = self.opens()?;
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(tell_opens(opens, bounded(limit), follow, sender));
        let records = ReceiverStream::new(waiting);
        Ok(Response::new(match reader {
            Ok(reader) => reader.while_allowed(records, reads_audit),
            // A worker knows no bindings.
            Err(_) => Box::pin(records),
        }))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyAuditRequest>,
    ) -> Result<Response<v1::VerifyAuditResponse>, Status> {
        let is_owner = convert::is_owner(&request);
        let verified = if request.into_inner().opens {
            let (_, directory) = self.opens()?;
            scan(is_owner, move |is_wanted| secret_access::verify(&directory, is_wanted)).await?
        } else {
            let manager = self.manager()?;
            let verified = scan(is_owner, move |is_wanted| manager.audit().verify(is_wanted));
            verified.await?.map_err(|error| error.to_string())
        };
        Ok(Response::new(match verified {
            Ok((first, last)) => v1::VerifyAuditResponse {
                // Numbers begin with 1.
                records: if last == 0 { 0 } else { (last + 1).saturating_sub(first) },
                first,
                last,
                broken: String::new(),
            },
            Err(broken) => v1::VerifyAuditResponse { broken, ..v1::VerifyAuditResponse::default() },
        }))
    }
}

fn reads_audit(rights: &Rights) -> Result<(), AccessRefusal> {
    rights.require_some(Verb::Read, Kind::Audit)
}

fn bounded(limit: u32) -> usize {
    match usize::try_from(limit).unwrap_or(PAGE_MAX) {
        0 => PAGE_DEFAULT,
        limit => limit.min(PAGE_MAX),
    }
}

async fn tell_opens(
    opens: OpenLog,
    limit: usize,
    follow: bool,
    reader: mpsc::Sender<Result<v1::OpenedRecord, Status>>,
) {
    let mut numbers = opens.numbers();
    let mut batch = opens.since(0, usize::MAX);
    let surplus = batch.len().saturating_sub(limit);
    batch.drain(..surplus);
    let mut last = *numbers.borrow_and_update();
    loop {
        for record in batch {
            last = last.max(record.number);
            if reader.send(Ok(opened(record))).await.is_err() {
                return;
            }
        }
        if !follow {
            return;
        }
        tokio::select! {
            next = numbers.wait_for(|number| *number > last) => if next.is_err() { return },
            () = reader.closed() => return,
        }
        batch = opens.since(last, WAITING_MAX);
    }
}

fn opened(record: Opened) -> v1::OpenedRecord {
    let Opened { number, at, what, times } = record;
    let What { task, service, object, version, pid, uid, program, is_refused } = what;
    v1::OpenedRecord {
        number,
        at: i64::try_from(at.nanos()).unwrap_or(i64::MAX),
        task: task.to_string(),
        service: service.map_or_else(String::new, |service| service.to_string()),
        object,
        version: u32::try_from(version).unwrap_or(u32::MAX),
        pid,
        uid,
        program,
        refused: is_refused,
        times,
    }
}

/// What of the audit somebody wants to see.
#[derive(Clone, Copy)]
struct Wanted {
    limit: usize,
    follow: bool,
    is_of_changes: bool,
}

async fn send(audit: Audit, wanted: Wanted, reader: mpsc::Sender<Result<v1::AuditRecord, Status>>) {
    let Wanted { limit, follow, is_of_changes } = wanted;
    let Some(mut numbers) = audit.numbers() else { return };
    let mut last = *numbers.borrow_and_update();
    let mut batch = audit.tail(limit, is_of_changes);
    loop {
        for record in batch {
            last = last.max(record.number);
            if reader.send(Ok(message(&record))).await.is_err() {
                return;
            }
        }
        if !follow {
            return;
        }
        let newest = tokio::select! {
            next = numbers.wait_for(|number| *number > last) => match next {
                Ok(newest) => *newest,
                Err(_) => return,
            },
            () = reader.closed() => return,
        };
        batch = audit.since(last, WAITING_MAX, is_of_changes).unwrap_or_default();
        if batch.len() < WAITING_MAX {
            // What is not wanted is not waited for again.
            last = newest;
        }
    }
}

/// Whom a certificate is for, if not for an authority.
fn node(issued: &Issued) -> Option<String> {
    match &issued.facts.subject {
        Subject::Node { id, .. } => Some(id.clone()),
        Subject::Authority | Subject::Unread => None,
    }
}

fn message(record: &Record) -> v1::AuditRecord {
    let client = record.actor.client.as_deref();
    let call = Call::path_of_number(record.actor.call);
    let objects = record.touched.iter().map(ToString::to_string);
    // Where nobody called, the nodes that got certificates say what it is about.
    let issued = record.issued.iter().filter(|_| call.is_none()).filter_map(|one| node(one));
    let hex = |id: &[u8; 16]| id.map(|byte| format!("{byte:02x}")).concat();
    let Attribution { identity, login, binding, detail, .. } =
        record.attribution.as_deref().cloned().unwrap_or_default();
    v1::AuditRecord {
        identity,
        login,
        binding,
        detail,
        address: record.actor.address.map_or_else(String::new, |one| one.to_string()),
        note: record.actor.note.as_str().to_owned(),
        number: record.number,
        at: i64::try_from(record.at.nanos()).unwrap_or(i64::MAX),
        uid: record.actor.uid,
        pid: record.actor.pid,
        call: call.unwrap_or_default().to_owned(),
        objects: objects.chain(issued).collect(),
        outcome: record.outcome,
        request_id: record.request.as_ref().map_or_else(String::new, hex),
        index: record.index,
        node: record.actor.node.as_ref().map_or_else(String::new, ToString::to_string),
        times: record.times,
        client: client.map_or_else(String::new, |client| client.name().to_owned()),
        client_serial: client.map_or_else(String::new, Holder::serial_text),
    }
}
