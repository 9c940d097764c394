//! The filters of `coffer audit` and the position of a page, as they appear in a URL.

use coffer_core::time::{Timestamp, parse_duration_secs};
use coffer_proto::v1;
use serde::Deserialize;

use crate::error::ConsoleError;
use crate::show::{NS_PER_SEC, url};

/// The selectable logs and their labels.
pub(super) const LOGS: [(&str, &str); 6] = [
    ("", "Changes and reads"),
    ("changes", "Changes"),
    ("reads", "Reads and logins"),
    ("calls", "Other calls"),
    ("opens", "Files opened by tasks"),
    ("changes,reads,calls,opens", "Everything"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filters {
    pub(super) who: String,
    pub(super) object: String,
    pub(super) call: String,
    pub(super) log: String,
    pub(super) since: String,
    pub(super) until: String,
    pub(super) node: String,
    pub(super) refused: String,
    /// The time of the last record on the previous page.
    pub(super) before: Option<i64>,
    /// The number of records with exactly that time that earlier pages showed.
    pub(super) skip: u16,
}

impl Filters {
    /// Builds the query for this page. Times such as `30m` count back from `now`.
    pub(super) fn parse_query(&self, now: i64) -> Result<v1::AuditQuery, ConsoleError> {
        let since = parse_time(&self.since, now)?;
        let until = parse_time(&self.until, now)?;
        if since.zip(until).is_some_and(|(since, until)| until < since) {
            return Err(ConsoleError::invalid("Until is before Since, so no record can match."));
        }

        // `refused` is a checkbox, so any value means that it is checked.
        let refused = !self.refused.is_empty();

        // By default, leave out the `calls` log, where the console's own calls would fill the first
        // page. A search for refusals or for a particular call needs that log too.
        let logs = match self.log.as_str() {
            "" if refused || !self.call.is_empty() => "changes,reads,calls",
            "" => "changes,reads",
            logs => logs,
        };

        Ok(v1::AuditQuery {
            logs: split(logs),
            since,
            // A later page ends where the previous one stopped.
            until: self.before.or(until),
            who: split(&self.who),
            // This is not split, because a path may contain commas.
            objects: if self.object.is_empty() { Vec::new() } else { vec![self.object.clone()] },
            calls: split(&self.call),
            refused,
            node: self.node.trim().to_owned(),
            ..v1::AuditQuery::default()
        })
    }

    /// Trims the records (newest first) to this page. Returns the URL of the next page.
    pub(super) fn trim_to_page(
        &self,
        rows: &mut Vec<v1::AuditRecord>,
        size: usize,
    ) -> Option<String> {
        let end = size + usize::from(self.skip);
        let has_more = rows.len() > end;
        rows.truncate(end);
        let before = rows.last()?.at;
        let ties = rows.iter().filter(|record| record.at == before).count();
        rows.drain(..rows.len().min(self.skip.into()));
        has_more.then(|| self.address(&before.to_string(), &ties.to_string()))
    }

    pub(super) fn address(&self, before: &str, skip: &str) -> String {
        let parameters = [
            ("who", self.who.as_str()),
            ("object", &self.object),
            ("call", &self.call),
            ("log", &self.log),
            ("since", &self.since),
            ("until", &self.until),
            ("node", &self.node),
            ("refused", &self.refused),
            ("before", before),
            ("skip", skip),
        ];
        url("audit", &parameters)
    }
}

fn split(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

fn parse_time(text: &str, now: i64) -> Result<Option<i64>, ConsoleError> {
    let text = text.trim().replace(' ', "T");
    if text.is_empty() {
        return Ok(None);
    }
    let time_ago = |secs| now.checked_sub(i64::try_from(secs).ok()?.checked_mul(NS_PER_SEC)?);
    let parse_exact = || i64::try_from(Timestamp::parse(&text)?.nanos()).ok();
    parse_duration_secs(&text).and_then(time_ago).or_else(parse_exact).map(Some).ok_or_else(|| {
        ConsoleError::invalid("Enter a time such as 30m, 7d, 2026-01-02 or 2026-01-02T15:04:05Z.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paging_shows_simultaneous_records_exactly_once() {
        let to_record =
            |(time, number)| v1::AuditRecord { number, at: time, ..v1::AuditRecord::default() };
        let records: Vec<_> = [9, 5, 5, 5, 5, 2, 1].into_iter().zip(0..).map(to_record).collect();
        let mut next = Some("audit?".to_owned());
        let mut paged_rows = Vec::new();
        while let Some(address) = next {
            let filters: Filters =
                serde_urlencoded::from_str(address.trim_start_matches("audit?")).unwrap();
            let mut rows = records.clone();
            rows.retain(|row| filters.before.is_none_or(|before| row.at <= before));
            next = filters.trim_to_page(&mut rows, 2);
            paged_rows.append(&mut rows);
        }
        assert_eq!(paged_rows, records);
    }
}
