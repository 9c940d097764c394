//! An independent linearizability checker that ignores indexes and versions. It searches for an
//! order of one key's calls, consistent with their start and end times, in which every read returns
//! the latest write. This is Wing and Gong's algorithm with Lowe's memoization.

use std::collections::HashSet;

use super::history::Call;

/// The number of steps after which the search gives up. A valid history needs far fewer.
const STEPS_MAX: usize = 3_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    NotLinearizable,
    /// The search reached its step limit.
    Unknown,
}

/// Checks whether the calls on a single key are linearizable.
pub fn check_linearizable(calls: &[Call]) -> Verdict {
    let mut calls = calls.to_vec();
    // A write with an unknown outcome can be dropped if it was never read.
    let read_values: HashSet<u64> =
        calls.iter().filter(|call| !call.is_write()).map(Call::value).collect();
    calls.retain(|call| call.end != u64::MAX || read_values.contains(&call.value()));
    calls.sort_by_key(|call| (call.start, call.end));
    Search { calls: &calls, seen: HashSet::new(), steps: 0 }.run()
}

struct Search<'a> {
    calls: &'a [Call],
    /// The visited states. Each is a set of calls that have been ordered so far, and the register's
    /// resulting value.
    seen: HashSet<(Vec<u64>, u64)>,
    steps: usize,
}

/// A call that has been added to the order, with the state needed to backtrack.
struct OrderedCall {
    call: usize,
    value_before: u64,
}

impl Search<'_> {
    fn run(&mut self) -> Verdict {
        let mut ordered = vec![0_u64; self.calls.len().div_ceil(64)];
        let mut value = 0;
        let mut from = 0;
        let mut path = Vec::<OrderedCall>::new();
        loop {
            self.steps += 1;
            if self.steps > STEPS_MAX {
                return Verdict::Unknown;
            }
            if self.is_complete(&ordered) {
                return Verdict::Linearizable;
            }

            if let Some(call) = self.next(&ordered, value, from) {
                path.push(OrderedCall { call, value_before: value });
                set(&mut ordered, call, true);
                value = self.calls[call].value();
                from = 0;
                continue;
            }

            let Some(OrderedCall { call, value_before }) = path.pop() else {
                return Verdict::NotLinearizable;
            };
            set(&mut ordered, call, false);
            (value, from) = (value_before, call + 1);
        }
    }

    /// Returns whether every completed call has been added to the order.
    fn is_complete(&self, ordered: &[u64]) -> bool {
        (0..self.calls.len())
            .all(|index| is_set(ordered, index) || self.calls[index].end == u64::MAX)
    }

    /// Returns the first call, at index `from` or later, that may be ordered next and leads to a
    /// state that the search has not visited.
    fn next(&mut self, ordered: &[u64], value: u64, from: usize) -> Option<usize> {
        let is_pending = |index: &usize| !is_set(ordered, *index);
        let first_end =
            (0..self.calls.len()).filter(is_pending).map(|index| self.calls[index].end).min()?;
        for index in (from..self.calls.len()).filter(is_pending) {
            let call = &self.calls[index];
            if call.start > first_end {
                return None;
            }
            if !call.is_write() && call.value() != value {
                continue;
            }
            let mut next_ordered = ordered.to_vec();
            set(&mut next_ordered, index, true);
            if self.seen.insert((next_ordered, call.value())) {
                return Some(index);
            }
        }
        None
    }
}

fn is_set(bits: &[u64], index: usize) -> bool {
    bits[index / 64] & (1 << (index % 64)) != 0
}

fn set(bits: &mut [u64], index: usize, bit: bool) {
    if bit {
        bits[index / 64] |= 1 << (index % 64);
    } else {
        bits[index / 64] &= !(1 << (index % 64));
    }
}
