//! Formats an audit record as a table row or as `--format` fields. Records of API calls and of file
//! opens use the same layout.

use std::num::NonZeroU32;

use coffer_shared::wording::audit::{has_no_caller, is_remote, notes, objects, outcome, service};
pub(super) use coffer_shared::wording::audit::{host, who};
use serde_json::{Value, json};

use crate::client::audit::AuditRecord;
use crate::human;
use crate::page::{Page, Tone, wrap};

/// The `uid` of a record that covers several users, or whose user is unknown.
const NO_UID: u32 = u32::MAX;

pub(super) fn append_header(mut page: Page) -> Page {
    let text = match page.width() {
        Some(_) => narrow_columns("TIME (UTC)", "WHO", "CALL") + "OBJECTS",
        None => format_columns(["TIME", "WHO", "UID", "PID", "CALL", "OUTCOME", "OBJECTS"]),
    };
    page.line(Tone::Heading, &text);
    page
}

/// Appends a record to `page`. When writing to a pipe, the record is one long line. On a terminal,
/// it is a short line followed by details, which are indented so that they cannot be mistaken for
/// other records.
pub(super) fn append_row(mut page: Page, record: &AuditRecord) -> Page {
    const INDENT: &str = "    ";
    let Some(width) = page.width() else {
        page.line(Tone::Plain, &format_plain(record));
        return page;
    };

    // Keep the line short: the header names the time zone, and the call's package is left out.
    let time = human::rfc3339_seconds(record.at).replace('T', " ").replace('Z', "");
    let caller = who(record);
    let call = record.call.rsplit('.').next().unwrap_or_default();
    let line = narrow_columns(&time, &caller, call) + &objects(record, ",");

    // The outcome is a gRPC status code, so 0 means success.
    let has_failed = record.outcome != 0;
    let tone = if has_failed { Tone::Bad } else { Tone::Plain };

    // Wrap the overflow again, because its indentation leaves less room.
    let lines = wrap(&line, width);
    page.line(tone, &lines[0]);
    if lines.len() > 1 {
        page.entry(tone, INDENT, &lines[1..].join(" "));
    }

    let mut details = Vec::new();
    if has_failed {
        details.push(outcome(record));
    }
    // The terminal has no UID column, so add the UID of a local caller whose name is shown as "-".
    let has_local_uid = !has_no_caller(record) && !is_remote(record) && record.uid != NO_UID;
    if caller == "-" && has_local_uid {
        details.push(format!("uid {}", record.uid));
    }
    details.extend(notes(record));
    if !details.is_empty() {
        page.entry(if has_failed { Tone::Bad } else { Tone::Faint }, INDENT, &details.join("; "));
    }

    page
}

fn narrow_columns(time: &str, who: &str, call: &str) -> String {
    format!("{time:<19}  {who:<15}  {call:<22}  ")
}

/// Formats one row. The column widths are fixed and sized for typical values, because records are
/// printed as they arrive.
fn format_columns([time, who, uid, pid, call, outcome, objects]: [&str; 7]) -> String {
    format!(
        "{time:<30}   {who:<17}   {uid:<10}   {pid:<7}   {call:<23}   {outcome:<18}   {objects}"
    )
}

fn format_plain(record: &AuditRecord) -> String {
    let [uid, pid] = match (record.uid, record.pid) {
        _ if has_no_caller(record) => ["-", "-"].map(str::to_owned),
        _ if is_remote(record) => ["remote", "-"].map(str::to_owned),
        (NO_UID, 0) if record.times == 1 && record.open.is_some() => ["-", "-"].map(str::to_owned),
        (NO_UID, 0) if record.times > 1 => ["several", "several"].map(str::to_owned),
        (uid, 0) if record.times > 1 => [uid.to_string(), "several".to_owned()],
        (NO_UID, pid) if record.open.is_some() => ["-".to_owned(), pid.to_string()],
        (uid, pid) => [uid, pid].map(|number| number.to_string()),
    };
    let mut rest = [vec![objects(record, ",")], notes(record)].concat();
    rest.retain(|text| !text.is_empty());
    let time = human::rfc3339_fixed(record.at);
    let call = record.call.trim_start_matches("/coffer.v1.");
    format_columns([&time, &who(record), &uid, &pid, call, &outcome(record), &rest.join("   ")])
}

/// Returns the fields of a record for `--format`. Every record has the same fields, so those that
/// describe a file open are empty for an API call.
pub(super) fn fields(record: &AuditRecord) -> Value {
    let open = record.open.as_ref();
    let service = service(record);
    let first_object = record.objects.first();

    // Use null when there is no caller, since UID 0 would mean root.
    let has_caller = !has_no_caller(record);
    // An object's version is 0 if the call concerned no particular one.
    let versions: Vec<_> =
        record.objects.iter().map(|object| NonZeroU32::new(object.version)).collect();
    let version = match open {
        Some(open) => json!(open.version),
        None => json!(versions.first()),
    };

    json!({
        "Source": record.source,
        "Log": record.log,
        "Number": record.number,
        "Time": human::rfc3339_fixed(record.at),
        "Who": who(record),
        "UID": has_caller.then_some(record.uid),
        "PID": has_caller.then_some(record.pid),
        "Call": record.call,
        "Outcome": outcome(record),
        "Objects": record.objects.iter().map(|object| &object.id).collect::<Vec<_>>(),
        "ObjectNames": record.objects.iter().map(|object| &object.name).collect::<Vec<_>>(),
        "Object": first_object.map_or("", |object| &object.id),
        "ObjectName": first_object.map_or("", |object| &object.name),
        "RequestID": record.request_id,
        "Index": record.index,
        "Node": record.node,
        "Hostname": record.hostname,
        "Client": record.client,
        "ClientSerial": record.client_serial,
        "Times": record.times,
        "Identity": record.identity,
        "Login": record.login,
        "Binding": record.binding,
        "Detail": record.detail,
        "Address": record.address,
        "Balancer": record.balancer,
        "Note": record.note,
        "Task": open.map_or("", |open| &open.task),
        "Service": service.map_or("", |service| &service.id),
        "ServiceName": service.map_or("", |service| &service.name),
        "Version": version,
        "Versions": versions,
        "Reader": open.map_or("", |open| &open.reader),
        "Gap": open.map_or("", |open| &open.gap),
        "LoginUser": record.login_user,
        "Program": open.map_or("", |open| &open.program),
    })
}

#[cfg(test)]
mod tests {
    use coffer_proto::v1::AuditObject;
    use coffer_shared::wording::audit::REMOTE_UID;

    use super::*;

    fn object(id: &str, name: &str) -> AuditObject {
        AuditObject { id: id.into(), name: name.into(), ..AuditObject::default() }
    }

    #[test]
    fn audit_record_renders_as_one_line() {
        let root = AuditRecord {
            pid: 7,
            call: "/coffer.v1.Secrets/Create".into(),
            objects: vec![object("id1", "db")],
            node: "n1".into(),
            hostname: "one".into(),
            times: 1,
            ..AuditRecord::default()
        };
        let remote = AuditRecord { uid: REMOTE_UID, pid: 0, address: "::1".into(), ..root.clone() };
        let [identity, login, binding, note] =
            ["lea", "session 3f", "lea admin *", "sub=x"].map(str::to_owned);
        let mut open =
            AuditRecord { call: "open".into(), outcome: 7, times: 70, pid: 0, ..root.clone() };
        let details = open.open.get_or_insert_default();
        (details.task, details.program) = ("t".repeat(25), "/bin/cat".into());
        (details.service, details.version) = (Some(object("s", "web")), 3);
        for (record, expected) in [
            (root.clone(), "root@one 0 7 Secrets/Create OK db"),
            (
                AuditRecord { objects: vec![object("i", ""); 5], ..root.clone() },
                "root@one 0 7 Secrets/Create OK i,i,i and 2 more",
            ),
            (
                AuditRecord { call: "certificate issued".into(), ..root },
                "- - - certificate issued OK db",
            ),
            (
                AuditRecord {
                    client: "laptop".into(),
                    client_serial: "4A".into(),
                    ..remote.clone()
                },
                "- remote - Secrets/Create OK db from ::1 by certificate 4A laptop",
            ),
            (
                AuditRecord { identity, login, binding, note, ..remote },
                "lea remote - Secrets/Create OK db binding: lea admin * from ::1 by session 3f note: sub=x",
            ),
            (
                open,
                "service/web 0 several open PermissionDenied db@3 70 times by task tttttttttttt on one /bin/cat",
            ),
        ] {
            let line = format_plain(&record);
            assert_eq!(line.split_whitespace().skip(1).collect::<Vec<_>>().join(" "), expected);
            assert_eq!(
                fields(&record)["UID"].is_null(),
                expected.starts_with("- - -"),
                "{expected}"
            );
        }
    }
}
