//! Descriptions of audit records.

use coffer_core::audit::ClusterAction;
use coffer_proto::v1::{AuditObject, AuditRecord};
use tonic::Code;

const SHORT_ID: usize = 12;
/// The maximum number of objects shown in one audit row. A single batch call can affect thousands.
const AUDIT_OBJECTS_SHOWN: usize = 3;
/// The UID that managers record for remote callers.
pub const REMOTE_UID: u32 = u32::MAX - 1;

/// Returns whether the record describes an action by the cluster itself rather than by a caller.
pub fn has_no_caller(record: &AuditRecord) -> bool {
    cluster_action(record).is_some()
}

/// Returns what the cluster did, if the record is about one of its own actions.
pub fn cluster_action(record: &AuditRecord) -> Option<ClusterAction> {
    ClusterAction::NAMES.iter().find(|(_, name)| *name == record.call).map(|(action, _)| *action)
}

pub fn code(record: &AuditRecord) -> Code {
    Code::from_i32(record.outcome.cast_signed())
}

/// Returns whether the record marks a period in which opens may not have been recorded.
pub fn is_gap(record: &AuditRecord) -> bool {
    code(record) == Code::Ok && record.open.as_ref().is_some_and(|open| !open.gap.is_empty())
}

/// Returns whether the caller was remote, in which case its UID and PID are unknown.
pub fn is_remote(record: &AuditRecord) -> bool {
    !record.client_serial.is_empty() || (record.uid, record.pid) == (REMOTE_UID, 0)
}

/// Returns the details of a record that have no column of their own.
pub fn notes(record: &AuditRecord) -> Vec<String> {
    let mut notes = Vec::new();
    if record.times > 1 {
        notes.push(format!("{} times", record.times));
    }

    if let Some(open) = &record.open {
        let actor = match open.task.as_str() {
            // A reader that is not a task is already shown as the caller.
            _ if !open.reader.is_empty() => String::new(),
            // An ID of zeros stands for several tasks.
            id if id.bytes().all(|byte| byte == b'0') => "by several tasks ".to_owned(),
            id => format!("by task {} ", shorten_id(id)),
        };
        notes.push(format!("{actor}on {}", host(record)));

        let details = [&open.program, &open.gap];
        notes.extend(details.into_iter().filter(|text| !text.is_empty()).cloned());
    }

    let certificate = format!("{} {}", record.client_serial, record.client);
    // Put caller-controlled text last, so that it cannot spoof another column.
    let labeled_notes = [
        ("", record.detail.as_str()),
        ("binding: ", &record.binding),
        ("from ", &record.address),
        ("via ", &record.balancer),
        ("by ", &record.login),
        ("by certificate ", certificate.trim()),
        ("note: ", &record.note),
    ];
    for (label, text) in labeled_notes {
        if !text.is_empty() {
            notes.push(format!("{label}{text}"));
        }
    }
    notes
}

fn shorten_id(id: &str) -> String {
    id.chars().take(SHORT_ID).collect()
}

pub fn host(record: &AuditRecord) -> String {
    match record.hostname.as_str() {
        "" if record.source == "self" => "this node".to_owned(),
        "" => shorten_id(if record.open.is_some() { &record.source } else { &record.node }),
        name => name.to_owned(),
    }
}

/// Formats the caller. Root has no identity, so it is identified by the manager that it called.
pub fn who(record: &AuditRecord) -> String {
    let reader = record.open.as_ref().map(|open| &open.reader).filter(|reader| !reader.is_empty());
    match (reader, record.login_user.as_str()) {
        (Some(reader), _) => reader.clone(),
        (None, "") => identity(record),
        (None, user) if record.identity.is_empty() && record.uid != 0 => {
            format!("{user}@{}", host(record))
        }
        (None, user) => format!("{} ({user})", identity(record)),
    }
}

fn identity(record: &AuditRecord) -> String {
    let is_root =
        record.uid == 0 && !is_remote(record) && !has_no_caller(record) && record.open.is_none();
    match (record.identity.as_str(), service(record)) {
        (_, Some(service)) if service.name.is_empty() => {
            format!("service/{}", shorten_id(&service.id))
        }
        (_, Some(service)) => format!("service/{}", service.name),
        ("", None) if is_root && record.node.is_empty() => "root".to_owned(),
        ("", None) if is_root => format!("root@{}", host(record)),
        ("", None) => "-".to_owned(),
        (identity, None) => identity.to_owned(),
    }
}

pub fn service(record: &AuditRecord) -> Option<&AuditObject> {
    record.open.as_ref()?.service.as_ref()
}

pub fn objects(record: &AuditRecord, separator: &str) -> String {
    let objects = record.objects.iter().take(AUDIT_OBJECTS_SHOWN);
    let format_name = |object: &AuditObject| {
        let name = if object.name.is_empty() { &object.id } else { &object.name };
        if object.version == 0 { name.clone() } else { format!("{name}@{}", object.version) }
    };
    let names: Vec<String> = objects.map(format_name).collect();
    match (&record.open, record.objects.len().saturating_sub(AUDIT_OBJECTS_SHOWN)) {
        (Some(open), _) => format!("{}@{}", names.join(separator), open.version),
        (None, 0) => names.join(separator),
        (None, omitted) => format!("{} and {omitted} more", names.join(separator)),
    }
}

/// Returns a record's outcome, such as `OK` or `NotFound`.
pub fn outcome(record: &AuditRecord) -> String {
    match code(record) {
        Code::Ok if is_gap(record) => "Gap".to_owned(),
        Code::Ok => "OK".to_owned(),
        code => format!("{code:?}"),
    }
}
