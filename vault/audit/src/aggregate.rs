//! Limits the audit records of one caller: past a number within a second, or within days, further calls of a kind become one
//! record with a count. So nobody can push other records out of the files by calling often, or by asking for what is refused.
//! Changes are always recorded one by one.

use std::collections::BTreeMap;

use coffer_core::audit::Log;
use coffer_core::audit::attribution::Note;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::token_bucket::{Rate, TokenBucket};
use tonic::Code;

use super::Record;

/// Single records of one caller, until the next batch is written.
const SINGLE_MAX: usize = 32;
/// Records with a count: one for each call and outcome, and one for the rest.
const KINDS_MAX: usize = 8;
/// All records of one caller: a hundredth of those that are kept, then as many in a day. Meanwhile counts wait, and grow.
const RECORDS: Rate = Rate { burst: 10_000, every_secs: 10 };

/// What each caller was counted for.
#[derive(Default)]
pub(super) struct Aggregator(BTreeMap<LimitKey, Lines>);

struct Lines {
    /// Since the last batch.
    single: usize,
    bucket: TokenBucket,
    /// Records with a count, by call and outcome.
    counted: BTreeMap<(u16, u32), Record>,
}

impl Aggregator {
    /// Returns the record if it is to be written as it is: also where nobody is counted.
    pub(super) fn admit(
        &mut self,
        now_secs: u64,
        key: Option<LimitKey>,
        record: Record,
    ) -> Option<Record> {
        let Some(key) = key else { return Some(record) };
        let lines = self.0.entry(key).or_insert_with(|| Lines {
            single: 0,
            bucket: TokenBucket::new(RECORDS, now_secs),
            counted: BTreeMap::new(),
        });
        // Counts that wait come first.
        let may_be_single = lines.single < SINGLE_MAX && lines.counted.is_empty();
        if may_be_single && lines.bucket.has_tokens(now_secs) {
            lines.single += 1;
            lines.bucket.take(1);
            return Some(record);
        }
        let kind = (record.actor.call, record.outcome);
        // Keys that were handed out are never among the rest; few calls do that.
        let is_known = lines.counted.contains_key(&kind)
            || lines.counted.len() < KINDS_MAX
            || record.log() == Log::Reads;
        let kind =
            if is_known { kind } else { (0, u32::try_from(i32::from(Code::Unknown)).unwrap_or(0)) };
        let (index, address) = (record.index, record.actor.address);
        let counted = lines.counted.entry(kind).or_insert_with(|| {
            let mut counted = Record { touched: Vec::new(), request: None, times: 0, ..record };
            counted.actor.note = Note::NONE;
            (counted.actor.pid, counted.actor.call, counted.outcome) = (0, kind.0, kind.1);
            counted
        });
        // Strangers come from any number of addresses.
        counted.actor.address.take_if(|first| Some(*first) != address);
        counted.times = counted.times.saturating_add(1);
        // The last one: after a crash all up to it are known.
        counted.index = counted.index.max(index);
        None
    }

    /// The records with a count that may be written now, or all of them. A new batch begins for every caller.
    pub(super) fn take(&mut self, now_secs: u64, all: bool) -> Vec<Record> {
        let mut taken = Vec::new();
        for lines in self.0.values_mut() {
            lines.single = 0;
            if all || lines.bucket.has_tokens(now_secs) {
                lines.bucket.take(lines.counted.len());
                taken.extend(std::mem::take(&mut lines.counted).into_values());
            }
        }
        self.0.retain(|_, lines| !lines.counted.is_empty() || !lines.bucket.is_full(now_secs));
        taken
    }

    /// Whether no record with a count waits.
    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(|lines| lines.counted.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::state::command::Actor;
    use coffer_core::time::Timestamp;

    use super::*;

    fn record(call: u16) -> Record {
        let actor = Actor { uid: 1000, pid: 9, call, ..Actor::NOBODY };
        Record::new(Timestamp::default(), actor, None)
    }

    // Case 55.
    #[test]
    fn whoever_calls_very_often_has_few_records_and_none_is_missing() {
        let mut aggregator = Aggregator::default();
        let mut alone = |key| {
            let calls = (0..10_000).map(|count| record(200 + count % 100));
            calls.filter_map(|call| aggregator.admit(0, key, call)).count()
        };
        assert_eq!(alone(Some(LimitKey::User(1000))), SINGLE_MAX);
        assert_eq!(alone(Some(LimitKey::User(1001))), SINGLE_MAX, "each of them");
        assert_eq!(alone(None), 10_000, "root, and what went through the log");
        let counted = aggregator.take(0, false);
        assert_eq!(counted.len(), 2 * (KINDS_MAX + 1));
        let times: usize = counted.iter().map(|one| usize::try_from(one.times).unwrap()).sum();
        assert_eq!(times, 2 * (10_000 - SINGLE_MAX));
        assert!(aggregator.is_empty() && counted.iter().all(|one| one.actor.pid == 0));
    }

    #[test]
    fn a_join_token_that_is_fetched_in_a_flood_keeps_its_record() {
        let (mut aggregator, call) =
            (Aggregator::default(), coffer_core::access::Call::SwarmJoinTokens.number());
        for call in (200..300).chain([call]) {
            aggregator.admit(0, Some(LimitKey::User(1000)), record(call));
        }
        assert!(
            aggregator
                .take(0, false)
                .iter()
                .any(|one| one.actor.call == call && one.log() == Log::Reads)
        );
    }

    // Case 55.
    #[test]
    fn whoever_calls_for_hours_pushes_no_records_of_others_out() {
        let (mut aggregator, mut written) = (Aggregator::default(), Vec::new());
        let (secs, key, mut told_at) = (20_000, Some(LimitKey::User(1000)), 0);
        for now_secs in 0..secs {
            let calls = (200..240).filter_map(|call| aggregator.admit(now_secs, key, record(call)));
            written.extend(calls.collect::<Vec<_>>());
            let counted = aggregator.take(now_secs, now_secs + 1 == secs);
            told_at = if counted.is_empty() { told_at } else { now_secs };
            assert!(now_secs < told_at + 100, "nothing waits for long");
            written.extend(counted);
        }
        assert!(written.len() < 13_000, "{}", written.len());
        let times: u64 = written.iter().map(|one| u64::from(one.times)).sum();
        assert_eq!(times, secs * 40, "none is missing");
    }
}
