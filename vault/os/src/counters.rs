//! Counters and histograms for the metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coffer_core::number::saturate;
use parking_lot::Mutex;

/// A monotonic counter.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increments the counter.
    pub fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A set of monotonic counters, keyed by a small fixed set of labels.
pub struct LabeledCounter<K>(Mutex<BTreeMap<K, u64>>);

impl<K> Default for LabeledCounter<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord + Copy> LabeledCounter<K> {
    /// Increments the counter for `key`.
    pub fn increment(&self, key: K) {
        let mut counts = self.0.lock();
        let count = counts.entry(key).or_default();
        *count = count.saturating_add(1);
    }

    pub fn values(&self) -> BTreeMap<K, u64> {
        self.0.lock().clone()
    }
}

/// The bucket bounds for disk latency, in microseconds. They range from a battery-backed disk to a
/// hung one.
pub const FLUSH_MICROS: [u64; 14] = [
    50, 100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 204_800, 1_000_000,
    5_000_000,
];

/// A latency histogram.
#[derive(Default)]
pub struct Histogram {
    /// One count per bound, plus an overflow bucket.
    counts: [AtomicU64; FLUSH_MICROS.len() + 1],
    sum_micros: AtomicU64,
}

impl Histogram {
    /// Records a sample.
    pub fn record(&self, elapsed: Duration) {
        let micros = saturate::<u64>(elapsed.as_micros());
        let bucket = FLUSH_MICROS.partition_point(|bound| *bound < micros);
        if let Some(count) = self.counts.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Returns the cumulative count for each bound followed by the total count, and the sum in
    /// microseconds.
    pub fn totals(&self) -> ([u64; FLUSH_MICROS.len() + 1], u64) {
        let mut total = 0;
        let totals = self.counts.each_ref().map(|count| {
            total += count.load(Ordering::Relaxed);
            total
        });
        (totals, self.sum_micros.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_buckets_are_cumulative() {
        let histogram = Histogram::default();
        for micros in [0, 50, 51, 400, 10_000_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let (totals, sum) = histogram.totals();
        assert_eq!(totals[..5], [2, 3, 3, 4, 4]);
        assert_eq!((totals[FLUSH_MICROS.len() - 1], totals[FLUSH_MICROS.len()]), (4, 5));
        assert_eq!(sum, 10_000_501);
        assert!(FLUSH_MICROS.is_sorted());
    }
}
