//! Paginated queries on the log of secret opens. There is no index, so each page is read directly
//! from one log file.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;

use super::OpenLogEntry;
use super::files::{FILES_KEPT, parse_line, path};
use crate::filter::{Matcher, Term};
use crate::{Filter, OPEN_CALL, Page, Span};

/// How many bytes to read at the start or end of a file. This is enough to find a complete line,
/// even if the adjacent line was truncated by a crash.
const END_BYTES: u64 = 8 << 10;

/// A non-empty log file.
struct LogFile {
    file: File,
    bytes: u64,
    first: OpenLogEntry,
    last: OpenLogEntry,
}

impl LogFile {
    fn open(path: &Path) -> Option<Self> {
        let file = File::open(path).ok()?;
        let bytes = file.metadata().ok()?.len();
        let record = |line: &str| Some(parse_line(line.as_bytes())?.0);
        let first = read_text(&file, 0, bytes.min(END_BYTES)).ok()?.lines().find_map(record)?;
        let end = read_text(&file, bytes.saturating_sub(END_BYTES), bytes).ok()?;
        Some(Self { last: end.lines().rev().find_map(record)?, file, bytes, first })
    }
}

fn read_text(file: &File, start: u64, end: u64) -> io::Result<String> {
    let mut bytes = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, start)?;
    Ok(String::from_utf8(bytes)
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

/// Returns the next page of matching records.
pub fn page(directory: &Path, filter: &Filter, span: Span) -> io::Result<Page<OpenLogEntry>> {
    // Open the newest file first. A concurrent rotation can then make a file appear twice, but
    // cannot hide one.
    let log_files: Vec<LogFile> =
        (0..FILES_KEPT).filter_map(|age| LogFile::open(&path(directory, age))).collect();
    let Some((newest, oldest)) = log_files.first().zip(log_files.last()) else {
        return Ok(Page::empty(span));
    };
    let mut page = Page::begin(span, oldest.first.number, oldest.first.at, newest.last.number);

    // A page reads only the file that has its first record.
    let log_file = if span.is_backwards {
        log_files.iter().find(|log_file| log_file.first.number <= page.next)
    } else {
        log_files.iter().rfind(|log_file| log_file.last.number >= page.next)
    };
    let Some(log_file) = log_file.filter(|_| !page.is_at_end()) else { return Ok(page) };

    // A client that is following the log needs only the last lines. `END_BYTES` is more than any
    // line takes, so this tail contains all of them.
    let lines_left = (log_file.last.number + 1).saturating_sub(page.next);
    let tail_bytes = lines_left.saturating_mul(END_BYTES);
    let start = if span.is_backwards { 0 } else { log_file.bytes.saturating_sub(tail_bytes) };
    let text = read_text(&log_file.file, start, log_file.bytes)?;

    let mut lines: Vec<&str> = text.lines().collect();
    if span.is_backwards {
        lines.reverse();
    }

    let matcher = Matcher::of(filter);
    let numbers = if span.is_backwards { 0..=page.next } else { page.next..=u64::MAX };
    page.records = lines
        .into_iter()
        .filter(|line| may_match(line, &numbers, filter, &matcher))
        .filter_map(|line| Some(parse_line(line.as_bytes())?.0))
        .filter(|record| matcher.matches(record.at, terms(record)))
        .take(span.limit)
        .collect();

    // Unless the page is full, the rest of the file has been scanned.
    let last_scanned = match page.records.last() {
        Some(last) if page.records.len() == span.limit => last.number,
        _ if span.is_backwards => log_file.first.number,
        _ => log_file.last.number,
    };
    page.advance_past(span, last_scanned);
    Ok(page)
}

/// Checks a line's raw text, which is much faster than parsing it.
fn may_match(
    line: &str,
    numbers: &RangeInclusive<u64>,
    filter: &Filter,
    matcher: &Matcher<'_>,
) -> bool {
    let timestamp = field(line, "\"At\":").map(Timestamp::from_nanos);
    field(line, "\"Number\":").is_some_and(|number| numbers.contains(&number))
        && timestamp.is_some_and(|timestamp| matcher.overlaps(timestamp, timestamp))
        && (filter.objects.is_empty() || filter.objects.iter().any(|id| line.contains(id.as_str())))
}

/// Returns the number after a field name. The name cannot match inside a string value, because its
/// quotes would be escaped there.
fn field(line: &str, name: &str) -> Option<u64> {
    line.split_once(name)?.1.split([',', '}']).next()?.parse().ok()
}

fn terms(record: &OpenLogEntry) -> impl Iterator<Item = Term<'_>> + Clone {
    let details = &record.details;
    let terms = [
        Some(Term::Call(OPEN_CALL)),
        Some(Term::Who(details.task.as_str())),
        details.service.as_ref().map(|service| Term::Who(service.as_str())),
        ObjectId::parse(&details.object).ok().map(Term::Object),
        details.is_refused.then_some(Term::Refused),
    ];
    terms.into_iter().flatten()
}
