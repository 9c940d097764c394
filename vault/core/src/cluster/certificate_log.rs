//! One manager's view of the certificate log. The newest records come from the state, and older
//! ones from its audit log.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_pki::issued::{self, ChainError, Record, Subject};

use crate::state::IssuedCertificates;

/// Certificate log records, keyed by sequence number.
pub type Records = BTreeMap<u64, Arc<Record>>;

/// The part of the certificate log that is available on this manager.
pub struct CertificateLog<'a> {
    issued: &'a IssuedCertificates,
    records: Records,
    /// The first record on which the state and the audit log disagree.
    changed: Option<u64>,
}

impl<'a> CertificateLog<'a> {
    /// Builds the log from only the recent records in the state.
    pub fn newest(issued: &'a IssuedCertificates) -> Self {
        Self::with_audit(issued, Records::new())
    }

    /// Builds the log from the state plus the records found in the audit log.
    pub fn with_audit(issued: &'a IssuedCertificates, mut records: Records) -> Self {
        let recent: Records =
            issued.records().map(|record| (record.number, Arc::clone(record))).collect();
        let changed = recent
            .iter()
            .find(|(number, record)| records.get(number).is_some_and(|other| other != *record));
        let changed = changed.map(|(number, _)| *number);
        records.extend(recent);
        // Ignore records that are newer than this view of the state.
        records.retain(|number, _| *number <= issued.count());
        Self { issued, records, changed }
    }

    /// Returns whether a page can be served from the available records. It can if there are at
    /// least `limit` records before `end`, or if no records are missing.
    pub fn has_page(&self, end: u64, limit: usize) -> bool {
        self.records.range(..end).count() >= limit || self.issued.is_complete()
    }

    /// Returns the last `limit` records before `end`, oldest first. Each comes with a flag that is
    /// true for a cross-signed certificate.
    pub fn page(&self, end: u64, limit: usize) -> impl Iterator<Item = (&Record, bool)> {
        let older = self.records.range(..end).count().saturating_sub(limit);
        let page = self.records.range(..end).skip(older);
        page.map(move |(_, record)| (&**record, self.is_cross_signed(record)))
    }

    /// Returns whether a record is a cross-signed certificate. A root certificate is always logged
    /// first, so any later CA certificate with the same key must be cross-signed.
    fn is_cross_signed(&self, record: &Record) -> bool {
        let is_authority = |record: &Record| record.summary.subject == Subject::Authority;
        let is_same =
            |before: &Record| is_authority(before) && before.summary.key == record.summary.key;
        is_authority(record)
            && self.records.range(..record.number).any(|(_, before)| is_same(before))
    }

    /// Verifies the chain back to the most recent gap, and returns the number of the first verified
    /// record.
    pub fn verify(&self) -> Result<Option<u64>, ChainError> {
        let count = self.issued.count();
        match self.changed {
            Some(number) => Err(ChainError::Changed { number }),
            None => {
                issued::verify(contiguous_records(&self.records, count), count, self.issued.head())
            }
        }
    }
}

/// Returns the newest records, back to the most recent gap. Earlier records may be missing because
/// they predate this manager or were dropped from its audit log.
fn contiguous_records(records: &Records, count: u64) -> impl Iterator<Item = &Record> {
    let expected = (1..=count).rev();
    let run =
        records.values().rev().zip(expected).take_while(|(record, next)| record.number == *next);
    let others = records.len().saturating_sub(run.count());
    records.values().skip(others).map(|record| &**record)
}

#[cfg(test)]
mod tests {
    use coffer_pki::issued::{CHAIN_START, CertificateSummary};

    use super::*;

    #[test]
    fn verification_starts_after_the_last_gap() {
        let record = |number| {
            let facts = CertificateSummary::from_pem("no certificate");
            (number, Arc::new(Record::new_after(number - 1, CHAIN_START, 1, facts)))
        };
        for (numbers, count, expected) in [
            (&[1, 2, 3][..], 3, &[1, 2, 3][..]),
            (&[1, 3, 4], 4, &[3, 4]),
            (&[1, 2], 4, &[]),
            (&[], 0, &[]),
        ] {
            let records: Records = numbers.iter().copied().map(record).collect();
            let actual: Vec<_> =
                contiguous_records(&records, count).map(|record| record.number).collect();
            assert_eq!(actual, expected, "{numbers:?}");
        }
    }
}
