//! `coffer audit reads`: summarizes who read a value, with one line per reader and version.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::access::Call;
use coffer_core::name::Folded;

use super::{CODE_INCOMPLETE, record};
use crate::client::audit::{AuditQuery, AuditRecord, Part};
use crate::client::{Client, Labels};
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{clock, human, out};

const COLUMNS: &[Column] = &[
    shown("Reader", "READER"),
    shown("Node", "NODE"),
    shown("Version", "VERSION"),
    shown("Access", "ACCESS"),
    shown("Times", "TIMES"),
    shown("Last", "LAST"),
    hidden("FirstAt", "FIRST AT"),
    hidden("LastAt", "LAST AT"),
];
/// The maximum number of summary lines. Readers beyond this limit are grouped as `(others)`. It
/// also limits how many gaps in the recorded opens are listed.
const LINES_MAX: usize = 100_000;

/// What the records of one summary line have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    reader: String,
    node: String,
    /// 0 if unknown.
    version: u64,
    access: &'static str,
}

/// The number of accesses, and the times of the first and last one.
struct Accesses {
    times: u64,
    first_at: i64,
    last_at: i64,
}

#[derive(Default)]
struct Summary {
    lines: BTreeMap<Key, Accesses>,
    /// Explanations of why the summary may be incomplete.
    gaps: BTreeSet<String>,
}

/// Fetches all matching records and prints a summary of them, followed by the reasons why it may be
/// incomplete. If the daemon reports that records are missing, fails after printing both.
pub(super) async fn summarize(
    host: &Host,
    query: AuditQuery,
    format: Option<&str>,
) -> Result<(), Failure> {
    let format = Format::parse(format, false)?;
    let references = query.objects.clone();
    let mut stream = Client::connect(host).await?.audit(query).await?;

    let mut summary = Summary::default();
    let mut outcome = Ok(());
    while let Some(message) = stream.next().await? {
        match message {
            Some(Part::Record(record)) => summary.add(&record, &references),
            Some(Part::Notice(text)) => {
                summary.gaps.insert(text);
            }
            Some(Part::Missing(text)) => {
                summary.gaps.insert(text);
                outcome = Err(Failure::silent(CODE_INCOMPLETE));
            }
            Some(Part::Cursor(_)) | None => {}
        }
    }

    summary.listing(clock::now_ns()).print(&format)?;
    for gap in &summary.gaps {
        out::error_line(format_args!("incomplete: {}", out::printable(gap)));
    }
    outcome
}

impl Summary {
    fn add(&mut self, record: &AuditRecord, references: &[String]) {
        let is_requested = |text: &String| {
            references.iter().any(|reference| Folded::of(reference) == Folded::of(text))
        };
        // A secret that was queried by an old name is listed under its current one.
        let is_only_object = record.objects.len() == 1;
        let objects = record.objects.iter().filter(|object| {
            is_only_object || is_requested(&object.name) || is_requested(&object.id)
        });

        // One call can read several versions.
        let mut versions: BTreeSet<u64> = match &record.open {
            Some(open) => [open.version].into(),
            None => objects.map(|object| object.version.into()).collect(),
        };
        if versions.is_empty() {
            versions.insert(0);
        }

        for version in versions {
            self.tally(record, version);
        }
    }

    /// Adds a record to its line for one version, or to the gaps if it reports lost records.
    fn tally(&mut self, record: &AuditRecord, version: u64) {
        let mut reader = record::who(record);
        let node = record::host(record);
        if let Some(open) = &record.open
            && !open.gap.is_empty()
        {
            if self.gaps.len() < LINES_MAX {
                let opens = format!("opens of v{version} by {reader} on {node}");
                self.gaps.insert(format!("{opens} may be missing: {}", open.gap));
            }
            return;
        }

        let (access, grantee_kind) = match Call::from_path(&record.call) {
            // The outcome is a gRPC status code, so 0 means success.
            _ if record.outcome != 0 => ("refused", None),
            Some(Call::ServicesCreate | Call::ServicesUpdate) => ("granted", Some("service")),
            Some(Call::VolumesCreate | Call::VolumesUpdate) => ("granted", Some("volume")),
            Some(Call::SecretsCopy) => ("copied", None),
            _ => ("read", None),
        };
        // The record of a grant lists the service or volume before its secrets.
        if let Some(kind) = grantee_kind
            && let Some(grantee) = record.objects.first()
        {
            let name = if grantee.name.is_empty() { &grantee.id } else { &grantee.name };
            reader = format!("{reader} to {kind}/{name}");
        }

        // Bound the memory that a log with very many readers takes.
        let mut key = Key { reader, node, version, access };
        if self.lines.len() >= LINES_MAX && !self.lines.contains_key(&key) {
            key = Key { reader: "(others)".to_owned(), node: "-".to_owned(), ..key };
        }

        let initial = Accesses { times: 0, first_at: record.at, last_at: record.at };
        let line = self.lines.entry(key).or_insert(initial);
        line.times = line.times.saturating_add(record.times);
        line.first_at = line.first_at.min(record.at);
        line.last_at = line.last_at.max(record.at);
    }

    fn listing(&self, now: i64) -> Listing {
        let mut rows = Vec::new();
        for (Key { reader, node, version, access }, line) in &self.lines {
            let cells = vec![
                out::printable(reader),
                out::printable(node),
                if *version == 0 { "-".to_owned() } else { version.to_string() },
                (*access).to_owned(),
                line.times.to_string(),
                human::age(now, line.last_at),
                human::rfc3339(line.first_at),
                human::rfc3339(line.last_at),
            ];
            rows.push(Row { cells, labels: Labels::new(), mark: "" });
        }
        Listing { columns: COLUMNS, rows }
    }
}

#[cfg(test)]
mod tests {
    use coffer_proto::v1::AuditObject;

    use super::*;

    #[test]
    fn grants_name_their_service_or_volume() {
        let objects = ["shop", "pw"]
            .map(|name| AuditObject { name: name.to_owned(), ..AuditObject::default() });
        for (call, outcome, reader, access) in [
            (Call::ServicesCreate, 0, "lea to service/shop", "granted"),
            (Call::ServicesUpdate, 0, "lea to service/shop", "granted"),
            (Call::VolumesCreate, 0, "lea to volume/shop", "granted"),
            (Call::VolumesUpdate, 0, "lea to volume/shop", "granted"),
            (Call::VolumesCreate, 7, "lea", "refused"),
            (Call::SecretsCopy, 0, "lea", "copied"),
            (Call::SecretsRead, 0, "lea", "read"),
        ] {
            let record = AuditRecord {
                call: call.path().to_owned(),
                identity: "lea".to_owned(),
                objects: objects.to_vec(),
                outcome,
                ..AuditRecord::default()
            };
            let mut summary = Summary::default();
            summary.add(&record, &["pw".to_owned()]);

            let lines: Vec<_> =
                summary.lines.keys().map(|key| (key.reader.as_str(), key.access)).collect();
            assert_eq!(lines, [(reader, access)], "{call:?}");
        }
    }
}
