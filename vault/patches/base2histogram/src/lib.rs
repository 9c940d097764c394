//! A no-op replacement for the parts of the `base2histogram` crate that openraft uses.
//!
//! The real crate builds lookup tables for sixteen widths, about 25 MiB, when a node records its
//! first sample. openraft records samples in every build but only exposes them with its
//! `runtime-stats` feature, which is off here. With that feature on, openraft would need APIs that
//! this stub lacks and would not compile.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that records nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram that is always empty.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Discards a sample.
    #[expect(clippy::unused_self, reason = "matches the upstream signature")]
    pub fn record(&mut self, _sample: u64) {}

    /// Discards a repeated sample.
    #[expect(clippy::unused_self, reason = "matches the upstream signature")]
    pub fn record_n(&mut self, _sample: u64, _times: u64) {}

    /// Returns empty statistics.
    #[expect(clippy::unused_self, reason = "matches the upstream signature")]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// A sample count and percentiles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("not counted")
    }
}

/// A stub for a chart of several histograms, which is never displayed.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates a chart that is always empty.
    pub fn new() -> Self {
        Self
    }

    /// Discards a histogram.
    #[must_use]
    pub fn add(self, _title: &str, _histogram: Histogram) -> Self {
        self
    }
}
