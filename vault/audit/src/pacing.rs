//! Slows a caller down before a record of one of its changes could be lost.
//!
//! The rescue log keeps such records beyond the caller's share, in an overflow area. A caller who
//! has used half of that area must spread the rest over the retention period. So must every busy
//! caller once the whole log is three quarters spoken for, which no caller can cause alone. Every
//! manager sees all changes, so using several managers gains a caller nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use coffer_core::number::saturate;

use super::rescue::{self, Caller};
use super::{Record, Settings};

/// Usage is tracked in this many periods, each of which expires as a whole.
const PERIODS: u64 = 12;
/// A slowed caller may be ahead of its pace by the retention period divided by this.
const BURST_DIVISOR: u32 = 1_000;
/// A caller counts as busy once it has used its share divided by this.
const BUSY_DIVISOR: u64 = 16;

/// The space that each caller's changes need, in the main log and the rescue log together.
pub(super) struct Pacer {
    share_bytes: u64,
    overflow_capacity: u64,
    total_bytes: u64,
    keep: Duration,
    started_at: Instant,
    oldest_period: u64,
    callers: BTreeMap<Caller, Usage>,
}

#[derive(Default)]
struct Usage {
    bytes: u64,
    bytes_by_period: BTreeMap<u64, u64>,
    /// The time since the start until which the caller has used up its pace.
    spent_until: Duration,
}

impl Pacer {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            share_bytes: rescue::share_bytes(settings.max_bytes),
            overflow_capacity: rescue::capacity(settings.max_bytes),
            total_bytes: 0,
            keep: Duration::from_secs(settings.keep_secs),
            started_at: Instant::now(),
            oldest_period: 0,
            callers: BTreeMap::new(),
        }
    }

    /// Counts a record. Only a new one, unlike one loaded at startup, uses up its caller's pace.
    pub(super) fn add(&mut self, record: &Record, is_new: bool) {
        if !record.is_paced() {
            return;
        }
        let bytes = record.stored_bytes();
        let period = self.period_of(record.at.secs());
        let caller = rescue::caller_of(record);
        let bytes_left = self.callers.get(&caller).and_then(|usage| self.bytes_left(usage));
        let usage = self.callers.entry(caller).or_default();
        usage.bytes += bytes;
        *usage.bytes_by_period.entry(period).or_default() += bytes;
        self.total_bytes += bytes;
        if let Some(bytes_left) = bytes_left.filter(|_| is_new) {
            let records_left = bytes_left / bytes;
            let cost = self.keep / saturate::<u32>(records_left.max(1));
            usage.spent_until =
                usage.spent_until.max(self.started_at.elapsed()).saturating_add(cost);
        }
    }

    /// Forgets the periods that ended before `oldest_secs`.
    pub(super) fn expire(&mut self, oldest_secs: u64) {
        let period = self.period_of(oldest_secs);
        if std::mem::replace(&mut self.oldest_period, period) == period {
            return;
        }
        self.total_bytes = 0;
        self.callers.retain(|_, usage| {
            usage.bytes_by_period = usage.bytes_by_period.split_off(&period);
            usage.bytes = usage.bytes_by_period.values().sum();
            self.total_bytes += usage.bytes;
            usage.bytes > 0
        });
    }

    /// Returns whether any caller may be slowed.
    pub(super) fn is_slowing(&self) -> bool {
        self.total_bytes >= self.overflow_capacity / 2
    }

    /// Returns how long a caller must wait before its next change.
    pub(super) fn delay(&self, caller: &Caller) -> Option<Duration> {
        let usage = self.callers.get(caller).filter(|usage| self.bytes_left(usage).is_some())?;
        if self.bytes_left(usage) == Some(0) {
            return Some(self.keep);
        }
        usage.spent_until.checked_sub(self.started_at.elapsed() + self.keep / BURST_DIVISOR)
    }

    pub(super) fn slowed_callers(&self) -> Vec<String> {
        let slowed = self.callers.iter().filter(|(_, usage)| self.bytes_left(usage).is_some());
        slowed.map(|(caller, _)| caller.to_string()).collect()
    }

    /// Returns the space that must last a caller for the retention period, if it is slowed.
    fn bytes_left(&self, usage: &Usage) -> Option<u64> {
        let left = (self.share_bytes + self.overflow_capacity).saturating_sub(usage.bytes);
        let is_crowded = self.total_bytes > self.overflow_capacity / 2 * 3;
        if is_crowded && usage.bytes > self.share_bytes / BUSY_DIVISOR {
            return Some(left.min(self.share_bytes));
        }
        (left < self.overflow_capacity / 2).then_some(left)
    }

    fn period_of(&self, secs: u64) -> u64 {
        secs / (self.keep.as_secs() / PERIODS).max(1)
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::access::Call;
    use coffer_core::id::ObjectId;
    use coffer_core::state::command::Actor;
    use coffer_core::time::Timestamp;

    use super::*;

    #[test]
    fn other_callers_are_slowed_only_by_several_floods() {
        let mut pacer = Pacer::new(&Settings { max_bytes: 0, ..Settings::default() });
        for (uid, megabytes, slowed) in [(1, 3, 0), (2, 20, 1), (3, 1, 1), (4, 2, 4)] {
            let actor = Actor { uid, call: Call::SecretsRotate.number(), ..Actor::CLUSTER };
            let touched = vec![ObjectId::MIN; 1_000];
            let record =
                Record { index: 1, touched, ..Record::new(Timestamp::default(), actor, None) };
            (0..megabytes * 40).for_each(|_| pacer.add(&record, true));
            assert_eq!(pacer.slowed_callers().len(), slowed, "after user {uid}");
        }
    }
}
