//! `coffer audit`: searching and verifying the audit log. The subcommands that list records share
//! one query, with different defaults.

mod readers;
mod record;
mod verify;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, IsTerminal as _};
use std::path::{Path, PathBuf};

use coffer_core::limits::PAGE_DEFAULT;
use coffer_proto::v1::AuditRecord;
use coffer_shared::private_file::{self, WriteError};

use crate::args::{AuditArgs, AuditCommand, QueryArgs};
use crate::client::Client;
use crate::client::audit::{AuditCursor, AuditQuery, Part};
use crate::exit::Failure;
use crate::host::Host;
use crate::lines::LineFormat;
use crate::page::Page;
use crate::{clock, out};

/// The calls that count as reading a value. They include those that give it to a service or volume,
/// because a program can print the value and not every file open is recorded.
const READ_CALLS: [&str; 10] = [
    "Secrets/Read",
    "Secrets/Copy",
    "Kv/Get",
    "Configs/Inspect",
    "ConsulKv/Get",
    "open",
    "Services/CreateService",
    "Services/UpdateService",
    "Volumes/CreateVolume",
    "Volumes/UpdateVolume",
];

/// The `node` of a query that searches every node's logs.
const ALL_NODES: &str = "";

/// The exit code when some of the requested records are missing.
const CODE_INCOMPLETE: u8 = 1;

/// An error from an audit query.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum AuditError {
    #[error(
        "cofferd closed the stream; with --cursor-file, rerun the command to resume where it stopped"
    )]
    Ended,
    #[error("cannot read a cursor from {}; delete the file to start over", .0.display())]
    Cursor(PathBuf),
    #[error("--until is before --since, so no record can match")]
    Reversed,
}

pub(crate) async fn run(host: &Host, args: AuditArgs) -> Result<(), Failure> {
    const CALLS: &[&str] = &["changes", "reads", "calls"];
    let (args, logs, node) = match args.command {
        Some(AuditCommand::Verify { since, opens, format }) => {
            return verify::verify(host, opens, &since, format.as_deref()).await;
        }
        Some(AuditCommand::Checkpoint(format)) => return verify::checkpoint(host, format).await,
        None => (args.query, CALLS, ALL_NODES),
        Some(AuditCommand::Tail(query)) => (query, CALLS, "self"),
        Some(AuditCommand::Opens(query)) => (query, &["opens"][..], "self"),
        Some(AuditCommand::Reads { name, records, query }) => {
            return show_reads(host, name, records, query).await;
        }
    };

    let format = LineFormat::parse(args.format.as_deref())?;
    let query = build_query(&args, logs, node)?;
    out::until_stdout_closes(show(host, query, &format, args.cursor_file.as_deref(), None)).await
}

/// Shows who has read a secret or config: as a summary, unless a flag asks for single records.
async fn show_reads(
    host: &Host,
    name: String,
    records: bool,
    mut args: QueryArgs,
) -> Result<(), Failure> {
    args.object.push(name);
    if args.call.is_empty() {
        args.call = READ_CALLS.map(str::to_owned).into();
    }
    let mut query = build_query(&args, &["changes", "reads", "calls", "opens"], ALL_NODES)?;
    // Without a starting point, the daemon would return only the latest records.
    if args.lines.is_none() && !args.follow {
        query.since.get_or_insert(0);
    }

    let lists_records =
        records || args.lines.is_some() || args.follow || args.cursor_file.is_some();
    if !lists_records {
        return readers::summarize(host, query, args.format.as_deref()).await;
    }

    let format = LineFormat::parse(args.format.as_deref())?;
    let warn_at = if args.follow { None } else { args.lines };
    out::until_stdout_closes(show(host, query, &format, args.cursor_file.as_deref(), warn_at)).await
}

/// Builds an audit query from the flags. `logs` and `node` are the subcommand's defaults, which are
/// used unless a flag overrides them.
fn build_query(args: &QueryArgs, logs: &[&str], node: &str) -> Result<AuditQuery, AuditError> {
    let now = clock::now_ns();
    let since = args.since.map(|moment| moment.resolve(now));
    let until = args.until.map(|moment| moment.resolve(now));
    if since.zip(until).is_some_and(|(since, until)| until < since) {
        return Err(AuditError::Reversed);
    }

    let logs = match args.log.as_slice() {
        [] if args.changes => vec!["changes".to_owned()],
        [] => logs.iter().map(ToString::to_string).collect(),
        named => named.to_vec(),
    };

    Ok(AuditQuery {
        logs,
        since,
        until,
        who: args.who.clone(),
        objects: args.object.clone(),
        calls: args.call.clone(),
        refused: args.refused,
        node: args.node.as_deref().unwrap_or(node).to_owned(),
        // With a limit of 0, the daemon chooses how many records to send.
        limit: args.lines.unwrap_or(0),
        follow: args.follow,
        // On the first run, the cursor file does not exist yet and there is no cursor.
        after: args.cursor_file.as_deref().map(load_cursor).transpose()?.flatten(),
    })
}

/// Prints the matching records. If the daemon reports that some records are missing, prints a
/// warning immediately and fails at the end, so that partial results never look complete.
///
/// `warn_at` is the value of `-n` if the user should be warned on reaching it, because there may be
/// more records.
async fn show(
    host: &Host,
    query: AuditQuery,
    format: &LineFormat,
    cursor_file: Option<&Path>,
    warn_at: Option<u32>,
) -> Result<(), Failure> {
    // A followed stream never ends normally, unless `-n` is combined with a starting point
    // (`--since` or a cursor). In that case, it ends after that many records.
    let has_start = query.since.is_some() || query.after.is_some();
    let is_endless = query.follow && (query.limit == 0 || !has_start);
    // Without `--follow`, `-n` or a starting point, the daemon sends only the latest records.
    let has_default_limit = !query.follow && query.limit == 0 && !has_start;

    let mut stream = Client::connect(host).await?.audit(query).await?;
    if *format == LineFormat::Plain {
        record::append_header(Page::for_stdout()).print()?;
    }

    let mut outcome = Ok(());
    let mut count = 0;
    while let Some(message) = stream.next().await? {
        match message {
            Some(Part::Record(record)) => {
                print_record(format, &record)?;
                count += 1;
            }
            Some(Part::Notice(text)) => out::error_line(out::printable(&text)),
            Some(Part::Missing(text)) => {
                out::error_line(out::printable(&text));
                outcome = Err(Failure::silent(CODE_INCOMPLETE));
            }
            Some(Part::Cursor(cursor)) if let Some(path) = cursor_file => {
                store_cursor(path, cursor)?;
            }
            Some(Part::Cursor(_)) | None => {}
        }
    }

    if warn_at == Some(count) {
        out::error_line(format_args!(
            "only {count} records are shown, and there may be more; omit -n to see them all"
        ));
    }
    // The default limit is documented, so scripts do not need a reminder.
    let may_have_more = usize::try_from(count).is_ok_and(|count| count >= PAGE_DEFAULT);
    if has_default_limit && may_have_more && io::stderr().is_terminal() {
        out::error_line(format_args!(
            "Showing the last {count} records. Use --since or -n to see more."
        ));
    }

    if is_endless { Err(AuditError::Ended.into()) } else { outcome }
}

fn print_record(format: &LineFormat, record: &AuditRecord) -> Result<(), Failure> {
    if *format == LineFormat::Plain {
        return Ok(record::append_row(Page::for_stdout(), record).print()?);
    }
    Ok(out::line(format.render(&record::fields(record), String::new)?)?)
}

fn load_cursor(path: &Path) -> Result<Option<AuditCursor>, AuditError> {
    let numbers: Option<BTreeMap<String, u64>> = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()),
    };
    let numbers = numbers.ok_or_else(|| AuditError::Cursor(path.to_owned()))?;
    Ok(Some(AuditCursor { numbers: numbers.into_iter().collect() }))
}

/// Saves the cursor atomically, so that the position is not lost if this process is killed.
fn store_cursor(path: &Path, cursor: AuditCursor) -> Result<(), WriteError> {
    let numbers = serde_json::Value::from_iter(cursor.numbers);
    let temp_path = path.with_added_extension("new");
    private_file::replace(&temp_path, format!("{numbers}\n").as_bytes())?;
    fs::rename(&temp_path, path).map_err(|error| WriteError::new(path, &error))
}
