//! `coffer audit`: who called what with what outcome, and whether the record of it is whole.

mod names;

use serde_json::Value;
use serde_json::json;

use crate::args::TailArgs;
use crate::client::Client;
use crate::client::VerifyAuditResponse;
use crate::commands::service::SHORT_ID;
use crate::exit::Failure;
use crate::host::Host;
use crate::human;
use crate::limits::AUDIT_OBJECTS_SHOWN;
use crate::lines::LineFormat;
use crate::objects::AuditRecord;
use crate::objects::ClientHolder;
use crate::objects::Opened;
use crate::out;
use names::Names;

/// What is recorded though nobody called.
const ISSUED: &str = "certificate issued";

/// What is wrong with the audit, or with showing it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuditError {
    #[error("the audit is not whole after {records} records: {broken}")]
    Broken { records: u64, broken: String },
    #[error("cofferd ended the stream; go on with 'coffer audit tail -f'")]
    Ended,
}

/// Prints the last records, and those that come if so asked.
pub(crate) async fn tail(host: &Host, args: &TailArgs, changes: bool) -> Result<(), Failure> {
    let format = LineFormat::parse(args.format.as_deref())?;
    let client = Client::connect(host).await?;
    let mut records = client.audit(args.lines, args.follow, changes).await?;
    if format == LineFormat::Plain {
        out::line(in_columns(["TIME", "WHO", "UID", "PID", "CALL", "OUTCOME", "OBJECTS"]))?;
    }
    while let Some(record) = records.next().await? {
        out::line(format.render(&fields(&record), || plain(&record))?)?;
    }
    if args.follow { Err(AuditError::Ended.into()) } else { Ok(()) }
}

/// Records come one by one, so that the widths are those of what is usual.
fn in_columns([time, who, uid, pid, call, outcome, objects]: [&str; 7]) -> String {
    format!("{time:<30}   {who:<17}   {uid:<7}   {pid:<7}   {call:<23}   {outcome:<18}   {objects}")
}

fn plain(record: &AuditRecord) -> String {
    let [mut uid, mut pid] = [record.uid, record.pid].map(|number| number.to_string());
    let mut call = record.call.strip_prefix("/coffer.v1.").unwrap_or(&record.call);
    let time = human::rfc3339_fixed(record.at);
    let mut objects = short(&record.objects);
    if record.times > 1 {
        [pid, objects] = ["several".to_owned(), format!("{} calls", record.times)];
    }
    if record.has_no_caller() {
        [uid, pid] = ["-", "-"].map(str::to_owned);
        call = ISSUED;
    }
    if record.is_remote() {
        [uid, pid] = ["remote", "-"].map(str::to_owned);
    }
    let notes = [
        ("", &record.detail),
        ("binding: ", &record.binding),
        ("by ", &record.login),
        ("from ", &record.address),
        ("note: ", &record.note),
    ];
    for (label, note) in notes.into_iter().filter(|(_, note)| !note.is_empty()) {
        objects = format!("{objects}   {label}{note}");
    }
    if let Some(ClientHolder { name, serial }) = &record.client {
        // The name comes last: whoever chose it cannot write into another column.
        objects = format!("{objects}   by certificate {serial} {name}");
    }
    let who = who(record);
    out::printable(&in_columns([&time, &who, &uid, &pid, call, &record.outcome, objects.trim()]))
}

/// Root has no identity, and is told apart by the manager that it called.
fn who(record: &AuditRecord) -> String {
    let is_root = record.uid == 0 && !record.is_remote() && !record.has_no_caller();
    match record.identity.as_str() {
        "" if is_root && record.node.is_empty() => "root".to_owned(),
        "" if is_root => format!("root@{}", record.node.chars().take(SHORT_ID).collect::<String>()),
        "" => "-".to_owned(),
        identity => identity.to_owned(),
    }
}

fn short(objects: &[String]) -> String {
    let shown = objects.iter().take(AUDIT_OBJECTS_SHOWN).map(String::as_str).collect::<Vec<_>>();
    match objects.len().saturating_sub(AUDIT_OBJECTS_SHOWN) {
        0 => shown.join(","),
        more => format!("{} and {more} more", shown.join(",")),
    }
}

fn fields(record: &AuditRecord) -> Value {
    // 0 would be root.
    let called = |number: u32| (!record.has_no_caller()).then_some(number);
    json!({
        "Number": record.number,
        "Time": human::rfc3339_fixed(record.at),
        "UID": called(record.uid),
        "PID": called(record.pid),
        "Call": record.call,
        "Outcome": record.outcome,
        "Objects": record.objects,
        "RequestID": record.request_id,
        "Index": record.index,
        "Node": record.node,
        "Client": record.client.as_ref().map_or("", |client| &client.name),
        "ClientSerial": record.client.as_ref().map_or("", |client| &client.serial),
        "Times": record.times,
        "Identity": record.identity,
        "Login": record.login,
        "Binding": record.binding,
        "Detail": record.detail,
        "Address": record.address,
        "Note": record.note,
    })
}

/// Prints who opened secrets lately, and who does if so asked.
pub(crate) async fn opens(host: &Host, args: &TailArgs) -> Result<(), Failure> {
    let format = LineFormat::parse(args.format.as_deref())?;
    let client = Client::connect(host).await?;
    let mut records = client.opens(args.lines, args.follow).await?;
    if format == LineFormat::Plain {
        let header = ["TIME", "OBJECT", "SERVICE", "TASK", "UID", "PID", "TIMES", "PROGRAM"];
        out::line(opens_in_columns(header))?;
    }
    let mut names = Names::default();
    while let Some(record) = records.next().await? {
        Box::pin(names.learn(host, &record)).await;
        let fields = opened_fields(&record, &names);
        out::line(format.render(&fields, || opened_line(&record, &names))?)?;
    }
    if args.follow { Err(AuditError::Ended.into()) } else { Ok(()) }
}

fn opens_in_columns([time, object, service, task, uid, pid, times, program]: [&str; 8]) -> String {
    format!(
        "{time:<30}   {object:<29}   {service:<16}   {task:<12}   {uid:<10}   {pid:<7}   {times:<7}   {program}"
    )
}

fn opened_line(record: &Opened, names: &Names) -> String {
    let time = human::rfc3339_fixed(record.at);
    let object = names.of(&record.object).unwrap_or(&record.object);
    let object = format!("{object}@{}", record.version);
    let short_id = || record.service.chars().take(SHORT_ID).collect();
    let service = names.of(&record.service).map_or_else(short_id, str::to_owned);
    let or_several = |one: String, several: &str| {
        if one == several { "several".to_owned() } else { one }
    };
    let task = record.task.chars().take(SHORT_ID).collect();
    let task = or_several(task, &"0".repeat(SHORT_ID));
    let pid = or_several(record.pid.to_string(), "0");
    let uid = or_several(record.uid.to_string(), &u32::MAX.to_string());
    let times = record.times.to_string();
    let program = match (record.is_refused, record.program.as_str()) {
        (false, program) => program.to_owned(),
        (true, program) => format!("{program} (refused)"),
    };
    let service = or_several(service, &"0".repeat(SHORT_ID));
    let cells = [&time, &object, &service, &task, &uid, &pid, &times, &program];
    out::printable(&opens_in_columns(cells.map(String::as_str)))
}

fn opened_fields(record: &Opened, names: &Names) -> Value {
    json!({
        "Number": record.number,
        "Time": human::rfc3339_fixed(record.at),
        "Task": record.task,
        "Service": record.service,
        "ServiceName": names.of(&record.service).unwrap_or_default(),
        "Object": record.object,
        "ObjectName": names.of(&record.object).unwrap_or_default(),
        "Version": record.version,
        "PID": record.pid,
        "UID": record.uid,
        "Program": record.program,
        "Outcome": if record.is_refused { "refused" } else { "opened" },
        "Times": record.times,
    })
}

/// Says what all records are, or where their chain breaks.
pub(crate) async fn verify(host: &Host, opens: bool) -> Result<(), Failure> {
    let report = Client::connect(host).await?.verify_audit(opens).await?;
    Ok(out::line(verdict(report)?)?)
}

fn verdict(report: VerifyAuditResponse) -> Result<String, AuditError> {
    let VerifyAuditResponse { records, first, last, broken } = report;
    match (records, broken.as_str()) {
        (0, "") => Ok("0 records, chain whole".to_owned()),
        (_, "") => Ok(format!("{records} records, {first} to {last}, chain whole")),
        _ => Err(AuditError::Broken { records, broken }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(objects: usize) -> AuditRecord {
        AuditRecord {
            number: 5,
            at: 1_500_000_000,
            uid: 0,
            pid: 4_194_304,
            call: "/coffer.v1.Secrets/Create".to_owned(),
            objects: (1..=objects).map(|id| format!("id{id}")).collect(),
            outcome: "OK".to_owned(),
            request_id: "ab".to_owned(),
            index: 9,
            node: "n1".to_owned(),
            client: None,
            times: 1,
            identity: String::new(),
            login: String::new(),
            binding: String::new(),
            detail: String::new(),
            address: String::new(),
            note: String::new(),
        }
    }

    #[test]
    fn a_record_is_one_line_however_many_objects_it_has() {
        let start = "1970-01-01T00:00:01.500000000Z   root@n1             0         4194304   Secrets/Create            \
                     OK                   ";
        for (objects, expected) in
            [(0, ""), (1, "id1"), (3, "id1,id2,id3"), (5, "id1,id2,id3 and 2 more")]
        {
            assert_eq!(plain(&record(objects)), format!("{start}{expected}"));
        }
    }

    #[test]
    fn json_has_all_that_is_recorded() {
        assert_eq!(
            fields(&record(1)).to_string(),
            "{\"Number\":5,\"Time\":\"1970-01-01T00:00:01.500000000Z\",\"UID\":0,\"PID\":4194304,\
             \"Call\":\"/coffer.v1.Secrets/Create\",\"Outcome\":\"OK\",\"Objects\":[\"id1\"],\
             \"RequestID\":\"ab\",\"Index\":9,\"Node\":\"n1\",\"Client\":\"\",\"ClientSerial\":\"\",\"Times\":1,\
             \"Identity\":\"\",\"Login\":\"\",\"Binding\":\"\",\"Detail\":\"\",\"Address\":\"\",\"Note\":\"\"}"
        );
    }

    #[test]
    fn a_caller_on_another_machine_is_named_behind_everything_else() {
        let client = |name: &str| ClientHolder { name: name.to_owned(), serial: "4A3F".to_owned() };
        let remote = AuditRecord { client: Some(client("laptop")), ..record(1) };
        let start = "1970-01-01T00:00:01.500000000Z   -                   remote    -         Secrets/Create            \
                     OK                   ";
        assert_eq!(plain(&remote), format!("{start}id1   by certificate 4A3F laptop"));
        assert_eq!(fields(&remote)["Client"], "laptop");
        assert_eq!(fields(&remote)["ClientSerial"], "4A3F");
        let several = AuditRecord { times: 9, ..record(0) };
        assert!(
            plain(&several)
                .ends_with("   several   Secrets/Create            OK                   9 calls")
        );
        let nameless = AuditRecord { client: Some(client("")), ..record(0) };
        assert_eq!(plain(&nameless), format!("{start}by certificate 4A3F"));
    }

    #[test]
    fn a_person_is_shown_with_the_login_and_the_binding() {
        let [identity, login, binding, detail] =
            ["lea", "session 3f", "lea admin shop-*", "grant bob reader shop-*"].map(str::to_owned);
        let uid = crate::objects::REMOTE_UID;
        let line =
            plain(&AuditRecord { identity, login, binding, detail, uid, pid: 0, ..record(0) });
        assert!(line.contains("Z   lea                 remote    -   "), "{line}");
        let end = "   grant bob reader shop-*   binding: lea admin shop-*   by session 3f";
        assert!(line.ends_with(end), "{line}");
    }

    #[test]
    fn what_nobody_called_for_is_not_said_to_be_roots() {
        let issued = AuditRecord { uid: 0, pid: 0, call: String::new(), ..record(1) };
        let start = "1970-01-01T00:00:01.500000000Z   -                   -         -         certificate issued        ";
        assert_eq!(plain(&issued), format!("{start}OK                   id1"));
        assert_eq!(
            (&fields(&issued)["UID"], &fields(&issued)["PID"]),
            (&Value::Null, &Value::Null)
        );
    }

    #[test]
    fn an_open_is_one_line_with_who_and_what() {
        let record = Opened {
            number: 1,
            at: 1_500_000_000,
            task: "t".repeat(25),
            service: "s".repeat(25),
            object: "o".repeat(25),
            version: 3,
            pid: 0,
            uid: 1_879_048_192,
            program: "/bin/cat".to_owned(),
            is_refused: true,
            times: 70,
        };
        let (object, service, task) = ("o".repeat(25), "s".repeat(12), "t".repeat(12));
        assert_eq!(
            opened_line(&record, &Names::default()),
            format!(
                "1970-01-01T00:00:01.500000000Z   {object}@3     {service}       {task}   1879048192   several   70        /bin/cat (refused)"
            )
        );
        assert_eq!(opened_fields(&record, &Names::default())["Outcome"], "refused");
    }

    #[test]
    fn a_verdict_names_the_records_or_the_break() {
        let report = |records, broken: &str| VerifyAuditResponse {
            records,
            first: 3,
            last: 12,
            broken: broken.to_owned(),
        };
        for (report, expected) in [
            (report(10, ""), Ok("10 records, 3 to 12, chain whole")),
            (report(0, ""), Ok("0 records, chain whole")),
            (
                report(4, "audit-1 at 96: bad digest"),
                Err("the audit is not whole after 4 records: audit-1 at 96: bad digest"),
            ),
        ] {
            let verdict = verdict(report).map_err(|error| error.to_string());
            assert_eq!(verdict.as_deref().map_err(String::as_str), expected);
        }
    }
}
