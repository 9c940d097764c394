//! Summarizes a run of records by its time range and a Bloom filter of its search terms, so that a
//! query reads only the runs that may match. Summaries take about 2 bytes of memory per record, and
//! are rebuilt from the files at startup.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use coffer_core::audit::DAY_SECS;
use coffer_core::time::Timestamp;

use super::Record;
use super::filter::{Matcher, Term};

/// The maximum number of records in a run.
const RECORDS_MAX: u64 = 256;
const WORDS: usize = 64;
/// A new run starts once this many bits are set, which keeps the false positive rate below 1%.
const BITS_SET_MAX: u16 = 1_200;

/// The positions of the Bloom filter bits that represent one search term.
type Bits = [usize; 4];

pub(super) struct Summary {
    pub first: u64,
    pub last: u64,
    pub earliest: Timestamp,
    pub latest: Timestamp,
    bits_set: u16,
    words: [u64; WORDS],
}

/// The Bloom filter bits of a matcher's clauses.
pub(super) struct Probe<'a> {
    matcher: &'a Matcher<'a>,
    clauses: Vec<Vec<Bits>>,
}

impl Summary {
    pub(super) fn new(number: u64, timestamp: Timestamp) -> Self {
        Self {
            first: number,
            last: number,
            earliest: timestamp,
            latest: timestamp,
            bits_set: 0,
            words: [0; WORDS],
        }
    }

    /// Returns whether a record with this timestamp fits in the run. Runs expire as a whole, so
    /// each spans at most a day.
    pub(super) fn has_room(&self, timestamp: Timestamp) -> bool {
        self.last + 1 - self.first < RECORDS_MAX
            && self.bits_set < BITS_SET_MAX
            && timestamp.secs().saturating_sub(self.earliest.secs()) < DAY_SECS
    }

    pub(super) fn add(&mut self, record: &Record) {
        (self.earliest, self.latest) = (self.earliest.min(record.at), self.latest.max(record.at));
        for bit in record.terms().flat_map(bits) {
            self.bits_set += u16::from(!self.has(bit));
            self.words[bit / 64] |= 1 << (bit % 64);
        }
    }

    fn has(&self, bit: usize) -> bool {
        self.words[bit / 64] & (1 << (bit % 64)) != 0
    }
}

impl<'a> Probe<'a> {
    pub(super) fn of(matcher: &'a Matcher<'a>) -> Self {
        let clauses = matcher.clauses.iter().map(|terms| terms.iter().copied().map(bits).collect());
        Self { matcher, clauses: clauses.collect() }
    }

    /// Returns false only if no record in the run can match.
    pub(super) fn may_match(&self, summary: &Summary) -> bool {
        let contains = |bits: &Bits| bits.iter().all(|bit| summary.has(*bit));
        self.matcher.overlaps(summary.earliest, summary.latest)
            && self.clauses.iter().all(|clause| clause.iter().any(contains))
    }
}

fn bits(term: Term<'_>) -> Bits {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(term).to_le_bytes();
    [0, 2, 4, 6].map(|offset| {
        usize::from(u16::from_le_bytes([hash[offset], hash[offset + 1]])) % (WORDS * 64)
    })
}
