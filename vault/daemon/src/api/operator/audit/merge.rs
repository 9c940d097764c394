//! Merges many audit logs into one sequence ordered by time. Every manager records every change, so
//! identical copies of a record are emitted only once. If the copies differ, each variant is
//! emitted.

use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use coffer_core::audit::Log;
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_manager::client::audit::PAGE_RECORDS_MAX;
use coffer_proto::v1;
use coffer_proto::v1::audit_response::Part;
use futures_util::future::join_all;
use prost::Message as _;
use tokio::time::Instant;

use super::nodes::{AuditFetcher, AuditNode};

/// The target for the number of records buffered across all logs. With very many logs it is
/// exceeded, because each log buffers at least `PAGE_RECORDS_MIN`.
const BUFFERED: u32 = 4_096;
const PAGE_RECORDS_MIN: u32 = 8;
/// The number of recent changes remembered for deduplication. A manager that lags further behind
/// produces duplicates.
const SEEN_MAX: usize = 16_384;

/// One log on one node, and the read position in it.
pub(super) struct Source {
    pub node: AuditNode,
    pub log: &'static str,
    filter: v1::AuditFilter,
    /// The next record number to request. `None` means the oldest, or the newest when reading
    /// backward.
    next: Option<u64>,
    /// The number of the log's last record when this round started. Reading stops there, so that a
    /// busy log cannot prolong the round forever.
    end: Option<u64>,
    buffer: VecDeque<v1::AuditRecord>,
    is_done: bool,
    /// While the node is unreachable, the time at which a `--follow` query retries it.
    retry_at: Option<Instant>,
    has_responded: bool,
}

impl Source {
    /// Creates a source that starts after record `after`, if given.
    pub(super) fn new(
        node: AuditNode,
        log: &'static str,
        filter: v1::AuditFilter,
        after: Option<u64>,
    ) -> Self {
        let next = after.map(|number| number.saturating_add(1));
        let buffer = VecDeque::new();
        Self {
            node,
            log,
            filter,
            next,
            end: None,
            buffer,
            is_done: false,
            retry_at: None,
            has_responded: false,
        }
    }

    /// Skips syncing the log before the first page. Use this only for lookups that can tolerate
    /// missing the last second of records.
    pub(super) fn without_sync(self) -> Self {
        Self { has_responded: true, ..self }
    }

    pub(super) fn key(node: &AuditNode, log: &str) -> String {
        format!("{}/{log}", node.name())
    }

    /// Returns whether this is a log of rescued records that has been read to the end. Any records
    /// rescued later have already been shown from the other logs, and must not be shown again.
    fn is_used_up(&self) -> bool {
        Log::parse_rescued(self.log).is_some() && self.is_done && self.buffer.is_empty()
    }

    /// Returns the number of the next record that this source will emit.
    fn position(&self) -> Option<u64> {
        self.buffer.front().map(|record| record.number).or(self.next)
    }

    /// Fetches pages until a record is buffered or the log is exhausted. Returns any notices for
    /// the reader.
    async fn fill(&mut self, fetcher: &AuditFetcher, backwards: bool, limit: u32) -> Vec<Part> {
        let mut notices = Vec::new();
        while self.buffer.is_empty() && !self.is_done {
            let request = v1::AuditPageRequest {
                node: String::new(),
                log: self.log.to_owned(),
                filter: Some(self.filter.clone()),
                from: self.next.unwrap_or(if backwards { u64::MAX } else { 0 }),
                backwards,
                limit,
                // Have the node flush its pending records before it serves the first page.
                sync: !self.has_responded,
            };

            let start = Instant::now();
            let page = match fetcher.fetch_page(&self.node, request).await {
                Ok(page) => page,
                Err(reason) => {
                    notices.extend(self.mark_unreachable(&reason, start.elapsed()));
                    break;
                }
            };

            if !backwards {
                notices.extend(self.gap_notice(&page));
            }
            self.buffer_page(page, backwards);
        }
        notices
    }

    /// Ends this round after a request that failed. Returns a notice unless the node was already
    /// unreachable.
    fn mark_unreachable(&mut self, reason: &str, waited: Duration) -> Option<Part> {
        let is_new = self.retry_at.is_none();
        // Back off so that a hung node delays the others at most a quarter of the time.
        self.retry_at = Some(Instant::now() + Duration::from_secs(1) + 3 * waited);
        self.is_done = true;
        is_new.then(|| {
            Part::Missing(format!("records from {} are missing: {reason}", self.node.hostname))
        })
    }

    /// Returns a notice if the log no longer has the records that should come next.
    fn gap_notice(&self, page: &v1::AuditPage) -> Option<Part> {
        let hostname = &self.node.hostname;
        let log = self.log;
        let Some(next) = self.next else {
            // On the first page, dropped records matter only if the query reaches back to them.
            // Records are numbered from 1, so a log that starts there has dropped none.
            if page.first <= 1 || page.first_at <= self.filter.since {
                return None;
            }
            let since = Timestamp::from_nanos(page.first_at).to_second();
            return Some(Part::Notice(format!(
                "'{log}' on {hostname} only goes back to {since}: older records were dropped"
            )));
        };

        let text = if next < page.first {
            format!(
                "records {next} to {} of '{log}' on {hostname} were dropped before they were read",
                page.first - 1
            )
        } else if next > page.last.saturating_add(1) {
            format!(
                "'{log}' on {hostname} had reached record {}, but now ends at {}: \
                 run coffer audit verify",
                next - 1,
                page.last
            )
        } else {
            return None;
        };
        Some(Part::Missing(text))
    }

    fn buffer_page(&mut self, page: v1::AuditPage, backwards: bool) {
        let end = *self.end.get_or_insert(page.last);
        // A node that makes no progress is not queried again in this round.
        let from = self.next.filter(|from| (page.first..=page.last).contains(from));
        let is_stuck =
            from.is_some_and(|from| if backwards { page.next >= from } else { page.next <= from });
        let is_exhausted = if backwards { page.next < page.first.max(1) } else { page.next > end };

        self.next = Some(page.next.min(end.saturating_add(1)));
        self.is_done = is_exhausted || is_stuck;
        self.retry_at = None;
        self.has_responded = true;
        self.buffer = page.records.into_iter().filter(|record| record.number <= end).collect();
    }
}

/// Returns whether a record counts repeated reads. Such a record is written late, so it can follow
/// newer records in its log.
pub(super) fn is_repeat_count(log: &str, record: &v1::AuditRecord) -> bool {
    log == Log::Reads.name()
        && record.index == 0
        && record.objects.iter().any(|object| object.version > 0)
}

/// All the sources of one query.
#[derive(Default)]
pub(super) struct Merge {
    pub sources: Vec<Source>,
    pub is_backwards: bool,
    /// Notices that have not yet been sent to the reader.
    pub notices: Vec<Part>,
    /// The times of the repeat counts that `step_back` has read but not yet returned.
    passed_counts: BinaryHeap<i64>,
    hasher: RandomState,
    seen: BTreeSet<u64>,
    seen_in_order: VecDeque<u64>,
}

impl Merge {
    /// Creates a merge that reads backward from the newest record.
    pub(super) fn backwards(sources: Vec<Source>) -> Self {
        Self { sources, is_backwards: true, ..Self::default() }
    }

    /// Returns the next record in this round.
    pub(super) async fn next(&mut self, fetcher: &AuditFetcher) -> Option<v1::AuditRecord> {
        let index = self.peek(fetcher).await?;
        let source = self.sources.get_mut(index)?;
        let record = source.buffer.pop_front()?;
        let log = Log::parse_rescued(source.log).map_or(source.log, Log::name).to_owned();
        let source = source.node.name().to_owned();
        if let Some(digest) = self.digest(&record) {
            self.seen.insert(digest);
            self.seen_in_order.push_back(digest);
            let surplus = self.seen_in_order.len().saturating_sub(SEEN_MAX);
            self.seen_in_order.drain(..surplus).for_each(|old| _ = self.seen.remove(&old));
        }
        Some(v1::AuditRecord { source, log, ..record })
    }

    /// Moves back past the next record in order of time, and returns its time.
    pub(super) async fn step_back(&mut self, fetcher: &AuditFetcher) -> Option<i64> {
        loop {
            let index = self.peek(fetcher).await;
            let count = self.sources.iter_mut().find_map(|source| {
                source.buffer.pop_front_if(|record| is_repeat_count(source.log, record))
            });
            if let Some(count) = count {
                self.passed_counts.push(count.at);
                continue;
            }
            let next_at = index.and_then(|index| Some(self.sources.get(index)?.buffer.front()?.at));
            if self.passed_counts.peek().copied() > next_at {
                return self.passed_counts.pop();
            }
            return Some(self.next(fetcher).await?.at);
        }
    }

    /// Skips duplicates, and returns the index of the source with the next record.
    pub(super) async fn peek(&mut self, fetcher: &AuditFetcher) -> Option<usize> {
        loop {
            self.fill(fetcher).await;
            let heads = self.sources.iter().enumerate();
            let heads = heads.filter_map(|(index, source)| Some((index, source.buffer.front()?)));
            let sort_key = |(_, record): &(usize, &v1::AuditRecord)| (record.at, record.index);
            let (index, record) = if self.is_backwards {
                heads.max_by_key(sort_key)
            } else {
                heads.min_by_key(sort_key)
            }?;
            let is_seen = self.digest(record).is_some_and(|digest| self.seen.contains(&digest));
            if !is_seen && !self.is_refusal_from_other_manager(index, record) {
                return Some(index);
            }
            self.sources.get_mut(index)?.buffer.pop_front();
        }
    }

    /// Hashes a replicated record, ignoring its manager-specific number. Returns `None` for other
    /// records.
    fn digest(&self, record: &v1::AuditRecord) -> Option<u64> {
        let bytes = || v1::AuditRecord { number: 0, ..record.clone() }.encode_to_vec();
        (record.index != 0).then(|| self.hasher.hash_one(bytes()))
    }

    /// Returns whether this is a copy of a rejected change that another manager handled. Managers
    /// aggregate rejections differently, so only the one that received the call reports them.
    fn is_refusal_from_other_manager(&self, index: usize, record: &v1::AuditRecord) -> bool {
        let is_origin = |source: &Source| {
            source.log == Log::Calls.name()
                && source.node.name() == record.node
                && source.retry_at.is_none()
        };
        record.index != 0
            && record.outcome != 0
            && self.sources.get(index).is_some_and(|source| source.node.name() != record.node)
            && self.sources.iter().any(is_origin)
    }

    async fn fill(&mut self, fetcher: &AuditFetcher) {
        let share = BUFFERED / saturate::<u32>(self.sources.len().max(1));
        let limit = share.clamp(PAGE_RECORDS_MIN, PAGE_RECORDS_MAX);
        let backwards = self.is_backwards;
        let mut fills = Vec::new();
        for source in
            self.sources.iter_mut().filter(|source| source.buffer.is_empty() && !source.is_done)
        {
            fills.push(source.fill(fetcher, backwards, limit));
        }
        for notice in join_all(fills).await.into_iter().flatten() {
            // An unreachable node produces the same notice for each of its logs.
            if !self.notices.contains(&notice) {
                self.notices.push(notice);
            }
        }
    }

    /// Switches from reading backward to reading forward, at the current position. Sources whose
    /// node did not respond start at the time `since` instead.
    pub(super) fn switch_to_forward(&mut self, since: u64) {
        for source in &mut self.sources {
            source.next = source.position().map(|number| number.saturating_add(1));
            if source.next.is_none() {
                source.filter.since = since;
            }
            source.is_done = source.retry_at.is_some();
            source.buffer.clear();
        }

        self.is_backwards = false;
        self.seen.clear();
        self.seen_in_order.clear();
    }

    /// Starts a new round, to pick up records added since the last one.
    pub(super) fn begin_round(&mut self) {
        for source in &mut self.sources {
            source.end = None;
            source.is_done = source.retry_at.is_some_and(|retry_at| retry_at > Instant::now());
        }
    }

    /// Returns a cursor from which the query can be resumed.
    pub(super) fn cursor(&self) -> v1::AuditCursor {
        let to_position = |source: &Source| {
            Some((Source::key(&source.node, source.log), source.position()?.saturating_sub(1)))
        };
        let sources = self.sources.iter().filter(|source| !source.is_used_up());
        v1::AuditCursor { numbers: sources.filter_map(to_position).collect() }
    }
}
