//! Rate-limits each caller's audit records. Once a caller exceeds the per-second or the long-term
//! limit, further calls of the same kind are merged into one record with a count. This stops a
//! flood of calls, even denied ones, from pushing other records out of the log. Changes are always
//! recorded individually.

use std::collections::BTreeMap;

use coffer_core::audit::Log;
use coffer_core::audit::attribution::Note;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::token_bucket::{Rate, TokenBucket};
use tonic::Code;

use super::Record;

/// The maximum number of individual records per caller in one batch.
const SINGLE_MAX: usize = 32;
/// The maximum number of aggregated records per caller, one for each call and outcome. One extra
/// record covers all other calls.
const KINDS_MAX: usize = 8;
/// The long-term rate limit per caller. It allows a burst of about 1% of the records that the log
/// retains, and about as many again per day. Calls over the limit are counted until a record can be
/// written.
const RECORDS: Rate = Rate { burst: 10_000, every_secs: 10 };

/// The aggregation state of each caller.
#[derive(Default)]
pub(super) struct Aggregator(BTreeMap<LimitKey, CallerRecords>);

struct CallerRecords {
    /// The number of individual records since the last batch.
    single: usize,
    bucket: TokenBucket,
    /// Aggregated records, by call and outcome.
    counted: BTreeMap<(u16, u32), Record>,
}

impl CallerRecords {
    /// Adds a record to the count for `kind`, which is a call and an outcome.
    fn count(&mut self, kind: (u16, u32), record: Record) {
        let index = record.index;
        let address = record.actor.address;
        let balancer = record.actor.balancer;
        let counted = self.counted.entry(kind).or_insert_with(|| {
            let mut counted = Record { touched: Vec::new(), request: None, times: 0, ..record };
            counted.actor.note = Note::NONE;
            counted.actor.pid = 0;
            (counted.actor.call, counted.outcome) = kind;
            counted
        });

        // Unauthenticated callers can come from many addresses, so keep the address only if all
        // calls share it.
        counted.actor.address.take_if(|first| Some(*first) != address);
        counted.actor.balancer.take_if(|first| Some(*first) != balancer);

        counted.times = counted.times.saturating_add(1);
        // Keep the highest index, so that crash recovery knows that everything up to it was
        // recorded.
        counted.index = counted.index.max(index);
    }
}

impl Aggregator {
    /// Returns the record if it should be written individually. Otherwise adds it to a count, and
    /// returns `None`. `key` identifies the caller to limit, and a record without one is exempt.
    pub(super) fn admit(
        &mut self,
        now_secs: u64,
        key: Option<LimitKey>,
        record: Record,
    ) -> Option<Record> {
        let Some(key) = key else { return Some(record) };
        let caller = self.0.entry(key).or_insert_with(|| CallerRecords {
            single: 0,
            bucket: TokenBucket::new(RECORDS, now_secs),
            counted: BTreeMap::new(),
        });

        // If aggregated records are waiting, they get the rate limit's tokens before any new
        // individual record does.
        let may_be_single = caller.single < SINGLE_MAX && caller.counted.is_empty();
        if may_be_single && caller.bucket.has_tokens(now_secs) {
            caller.single += 1;
            caller.bucket.take(1);
            return Some(record);
        }

        // Calls that return keys are never merged into the catch-all record. There are only a few
        // kinds of such calls, so the number of records stays bounded.
        let kind = (record.actor.call, record.outcome);
        let is_separate = caller.counted.contains_key(&kind)
            || caller.counted.len() < KINDS_MAX
            || record.log() == Log::Reads;
        // The catch-all record names no call, and its outcome is unknown.
        let catch_all = (0, i32::from(Code::Unknown).cast_unsigned());
        caller.count(if is_separate { kind } else { catch_all }, record);
        None
    }

    /// Returns the aggregated records that the rate limit allows, or all of them if `force` is set.
    /// Starts a new batch for every caller.
    pub(super) fn take_ready(&mut self, now_secs: u64, force: bool) -> Vec<Record> {
        let mut records = Vec::new();
        for caller in self.0.values_mut() {
            caller.single = 0;
            if force || caller.bucket.has_tokens(now_secs) {
                caller.bucket.take(caller.counted.len());
                records.extend(std::mem::take(&mut caller.counted).into_values());
            }
        }
        self.0.retain(|_, caller| !caller.counted.is_empty() || !caller.bucket.is_full(now_secs));
        records
    }

    /// Returns whether no aggregated records are pending.
    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(|caller| caller.counted.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::state::command::Actor;
    use coffer_core::time::Timestamp;

    use super::*;

    fn record(call: u16) -> Record {
        let actor = Actor { uid: 1000, pid: 9, call, ..Actor::CLUSTER };
        Record::new(Timestamp::default(), actor, None)
    }

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn call_flood_is_aggregated_without_losing_counts() {
        let mut aggregator = Aggregator::default();
        let mut count_admitted = |key| {
            let calls = (0..10_000).map(|count| record(200 + count % 100));
            calls.filter_map(|call| aggregator.admit(0, key, call)).count()
        };
        assert_eq!(count_admitted(Some(LimitKey::User(1000))), SINGLE_MAX);
        assert_eq!(
            count_admitted(Some(LimitKey::User(1001))),
            SINGLE_MAX,
            "each caller has its own limit"
        );
        assert_eq!(
            count_admitted(None),
            10_000,
            "root and replicated changes are never aggregated"
        );
        let counted = aggregator.take_ready(0, false);
        assert_eq!(counted.len(), 2 * (KINDS_MAX + 1));
        let times: usize =
            counted.iter().map(|record| usize::try_from(record.times).unwrap()).sum();
        assert_eq!(times, 2 * (10_000 - SINGLE_MAX));
        assert!(aggregator.is_empty() && counted.iter().all(|record| record.actor.pid == 0));
    }

    #[test]
    fn join_token_read_is_recorded_during_a_flood() {
        let mut aggregator = Aggregator::default();
        let call = coffer_core::access::Call::ClusterJoinTokens.number();
        for call in (200..300).chain([call]) {
            aggregator.admit(0, Some(LimitKey::User(1000)), record(call));
        }
        assert!(
            aggregator
                .take_ready(0, false)
                .iter()
                .any(|record| record.actor.call == call && record.log() == Log::Reads)
        );
    }

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn sustained_flood_does_not_evict_other_callers_records() {
        let mut aggregator = Aggregator::default();
        let mut written = Vec::new();
        let secs = 20_000;
        let key = Some(LimitKey::User(1000));
        let mut written_at = 0;
        for now_secs in 0..secs {
            let calls = (200..240).filter_map(|call| aggregator.admit(now_secs, key, record(call)));
            written.extend(calls.collect::<Vec<_>>());
            let counted = aggregator.take_ready(now_secs, now_secs + 1 == secs);
            written_at = if counted.is_empty() { written_at } else { now_secs };
            assert!(now_secs < written_at + 100, "counts are written promptly");
            written.extend(counted);
        }
        assert!(written.len() < 13_000, "{}", written.len());
        let times: u64 = written.iter().map(|record| u64::from(record.times)).sum();
        assert_eq!(times, secs * 40, "every call is counted");
    }
}
