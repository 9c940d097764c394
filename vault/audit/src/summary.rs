//! What a run of records may hold: its times, and a Bloom filter of its terms. A question reads only the runs that may match.
//! Summaries are in memory, some 2 bytes for each record, and are made anew when the files are read at a start.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use coffer_core::audit::DAY_SECS;
use coffer_core::time::Timestamp;

use super::Record;
use super::filter::{Matcher, Term};

/// Records of one run.
const RECORDS_MAX: u64 = 256;
const WORDS: usize = 64;
/// Bits that may be set before another run begins: up to there, fewer than one run in 100 is read in vain.
const BITS_SET_MAX: u16 = 1_200;

/// The bits of one term.
type Bits = [usize; 4];

pub(super) struct Summary {
    pub first: u64,
    pub last: u64,
    pub earliest: Timestamp,
    pub latest: Timestamp,
    bits_set: u16,
    words: [u64; WORDS],
}

/// The bits of a matcher's clauses.
pub(super) struct Probe<'a> {
    matcher: &'a Matcher<'a>,
    clauses: Vec<Vec<Bits>>,
}

impl Summary {
    pub(super) fn new(number: u64, at: Timestamp) -> Self {
        Self {
            first: number,
            last: number,
            earliest: at,
            latest: at,
            bits_set: 0,
            words: [0; WORDS],
        }
    }

    /// Whether a record of this time still fits. Runs expire as a whole, so none is longer than a day.
    pub(super) fn has_room(&self, at: Timestamp) -> bool {
        self.last + 1 - self.first < RECORDS_MAX
            && self.bits_set < BITS_SET_MAX
            && at.secs().saturating_sub(self.earliest.secs()) < DAY_SECS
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

    /// False only if no record of the run matches.
    pub(super) fn may_match(&self, summary: &Summary) -> bool {
        let has = |bits: &Bits| bits.iter().all(|bit| summary.has(*bit));
        self.matcher.overlaps(summary.earliest, summary.latest)
            && self.clauses.iter().all(|clause| clause.iter().any(has))
    }
}

fn bits(term: Term<'_>) -> Bits {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(term).to_le_bytes();
    [0, 2, 4, 6].map(|at| usize::from(u16::from_le_bytes([hash[at], hash[at + 1]])) % (WORDS * 64))
}
