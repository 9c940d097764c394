//! The log of certificates as one manager has it: the newest records are in the state, and its audit remembers older ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_pki::issued::{self, ChainError, Record, Subject};

use crate::state::Issued;

/// Records by number.
pub type Records = BTreeMap<u64, Arc<Record>>;

/// What is known here of the log.
pub struct CertificateLog<'a> {
    issued: &'a Issued,
    known: Records,
    /// The first record of which state and audit say different things.
    changed: Option<u64>,
}

impl<'a> CertificateLog<'a> {
    /// The newest records alone.
    pub fn newest(issued: &'a Issued) -> Self {
        Self::with_audit(issued, Records::new())
    }

    /// With those that an audit remembers.
    pub fn with_audit(issued: &'a Issued, mut known: Records) -> Self {
        let kept: Records =
            issued.kept().map(|record| (record.number, Arc::clone(record))).collect();
        let changed = kept
            .iter()
            .find(|(number, record)| known.get(number).is_some_and(|other| other != *record));
        let changed = changed.map(|(number, _)| *number);
        known.extend(kept);
        // What came behind the view.
        known.retain(|number, _| *number <= issued.count());
        Self { issued, known, changed }
    }

    /// Whether as many records before a number are known as are asked for, or all that there are.
    pub fn has_page(&self, end: u64, limit: usize) -> bool {
        self.known.range(..end).count() >= limit || self.issued.is_whole()
    }

    /// The last records before a number, oldest first; of each, whether it crosses from one root to another.
    pub fn page(&self, end: u64, limit: usize) -> impl Iterator<Item = (&Record, bool)> {
        let older = self.known.range(..end).count().saturating_sub(limit);
        let page = self.known.range(..end).skip(older);
        page.map(move |(_, record)| (&**record, self.is_crossing(record)))
    }

    /// Whether an authority's key was there before: its root itself is recorded first.
    fn is_crossing(&self, record: &Record) -> bool {
        let is_authority = |record: &Record| record.facts.subject == Subject::Authority;
        let is_same =
            |before: &Record| is_authority(before) && before.facts.key == record.facts.key;
        is_authority(record) && self.known.range(..record.number).any(|(_, before)| is_same(before))
    }

    /// Checks the chain as far back as it is known without a hole. Gives the number of the first record that was checked.
    pub fn verify(&self) -> Result<Option<u64>, ChainError> {
        let count = self.issued.count();
        match self.changed {
            Some(number) => Err(ChainError::Changed { number }),
            None => issued::verify(unbroken(&self.known, count), count, self.issued.head()),
        }
    }
}

/// The records up to the last one that follow each other without a hole: before them this manager was not there yet,
/// or its audit has forgotten them.
fn unbroken(known: &Records, count: u64) -> impl Iterator<Item = &Record> {
    let expected = (1..=count).rev();
    let run =
        known.values().rev().zip(expected).take_while(|(record, next)| record.number == *next);
    let others = known.len().saturating_sub(run.count());
    known.values().skip(others).map(|record| &**record)
}

#[cfg(test)]
mod tests {
    use coffer_pki::issued::{CHAIN_START, Facts};

    use super::*;

    #[test]
    fn what_is_verified_begins_behind_the_last_hole() {
        let record = |number| {
            let facts = Facts::of("no certificate");
            (number, Arc::new(Record::after(number - 1, CHAIN_START, 1, facts)))
        };
        for (numbers, count, expected) in [
            (&[1, 2, 3][..], 3, &[1, 2, 3][..]),
            (&[1, 3, 4], 4, &[3, 4]),
            (&[1, 2], 4, &[]),
            (&[], 0, &[]),
        ] {
            let known: Records = numbers.iter().copied().map(record).collect();
            let found: Vec<_> = unbroken(&known, count).map(|record| record.number).collect();
            assert_eq!(found, expected, "{numbers:?}");
        }
    }
}
