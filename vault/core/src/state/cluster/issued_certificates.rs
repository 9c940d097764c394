//! The log of issued certificates and the list of revoked ones.

use std::sync::Arc;

use coffer_pki::issued::{CHAIN_START, CertificateSummary, Digest, Record, Subject};
use coffer_pki::leaf;
use imbl::OrdMap;

use crate::id::NodeId;
use crate::limits::{ISSUED_KEPT, REMOVED_KEPT_SECS, REVOKED_KEPT};
use crate::node::{Node, Role};
use crate::state::State;
use crate::time::Timestamp;

/// The allowed difference between a certificate's date and the time at which it was recorded.
/// External issuers backdate certificates by a different amount than managers do.
const DATES_DIFFER_SECS: u64 = 2 * 3_600;

/// The most recent records of issued certificates, and the digest of the hash chain over all
/// records.
#[derive(Clone, Debug)]
pub struct IssuedCertificates {
    count: u64,
    head: Digest,
    /// The retained records, keyed by sequence number.
    kept: OrdMap<u64, Arc<Record>>,
    /// Maps a certificate's digest to its sequence number.
    by_digest: OrdMap<Digest, u64>,
    /// The revoked certificates, keyed by serial number.
    revoked: OrdMap<Vec<u8>, Revoked>,
}

/// A certificate that was revoked before it expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revoked {
    pub at_secs: u64,
    /// The certificate's original expiry.
    pub expiry_secs: u64,
}

impl Default for IssuedCertificates {
    fn default() -> Self {
        Self {
            count: 0,
            head: CHAIN_START,
            kept: OrdMap::new(),
            by_digest: OrdMap::new(),
            revoked: OrdMap::new(),
        }
    }
}

impl IssuedCertificates {
    /// Returns the total number of certificates ever issued.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the digest of the hash chain over all records, including those that were dropped.
    pub fn head(&self) -> Digest {
        self.head
    }

    /// Returns the retained records, oldest first.
    pub fn records(&self) -> impl DoubleEndedIterator<Item = &Arc<Record>> {
        self.kept.values()
    }

    /// Returns the records after a sequence number, oldest first.
    pub fn since(&self, number: u64) -> impl Iterator<Item = &Arc<Record>> {
        self.kept.range(number.saturating_add(1)..).map(|(_, record)| record)
    }

    /// Returns whether a certificate is among the retained records.
    pub fn contains(&self, certificate: Digest) -> bool {
        self.by_digest.contains_key(&certificate)
    }

    /// Returns whether a certificate issued at `issued_secs` should be among the retained records
    /// but is missing.
    pub fn is_missing(&self, certificate: Digest, issued_secs: u64) -> bool {
        // Allow some slack, because external issuers backdate certificates less than managers do,
        // which makes their certificates look newer than they are.
        let slack_secs = if self.is_complete() { 0 } else { DATES_DIFFER_SECS };
        let oldest = self.kept.get_min().map(|(_, oldest)| oldest.at_secs);
        let is_in_range =
            oldest.is_some_and(|oldest| issued_secs.saturating_sub(slack_secs) > oldest);
        is_in_range && !self.contains(certificate)
    }

    /// Returns whether the records of all certificates ever issued are still retained.
    pub fn is_complete(&self) -> bool {
        u64::try_from(self.kept.len()).is_ok_and(|retained| retained == self.count)
    }

    /// Returns the revoked certificates, ordered by serial number.
    pub fn revoked(&self) -> impl Iterator<Item = (&[u8], Revoked)> {
        self.revoked.iter().map(|(serial, revoked)| (serial.as_slice(), *revoked))
    }

    /// Records a certificate, unless it is already among the retained records.
    fn push(&mut self, now: Timestamp, pem: &str) {
        let summary = CertificateSummary::from_pem(pem);
        if !self.contains(summary.certificate) {
            self.insert(Record::new_after(self.count, self.head, now.secs(), summary));
        }
    }

    /// Appends a record, which must be newer than all others.
    pub(in crate::state) fn insert(&mut self, record: Record) {
        (self.count, self.head) = (record.number, record.chain);
        self.by_digest.insert(record.summary.certificate, record.number);
        self.kept.insert(record.number, Arc::new(record));
        while self.kept.len() > ISSUED_KEPT {
            let Some((number, oldest)) = self.kept.get_min().cloned() else { return };
            self.kept.remove(&number);
            self.by_digest.remove(&oldest.summary.certificate);
        }
    }

    pub(in crate::state) fn insert_revoked(&mut self, serial: Vec<u8>, revoked: Revoked) {
        self.revoked.insert(serial, revoked);
    }

    /// Revokes a node's certificates, optionally only those for one role. Those that had expired by
    /// the `trusted` time are skipped.
    fn revoke(&mut self, now: Timestamp, trusted: Timestamp, node: &Node, role: Option<Role>) {
        let role = role.map(|role| match role {
            Role::Worker => leaf::Role::Worker,
            Role::Manager => leaf::Role::Manager,
        });

        // Also check the certificate in the node's record, because its entry may already have been
        // dropped from the log of issued certificates.
        let last = CertificateSummary::from_pem(&node.certificate);
        for summary in self.kept.values().map(|record| &record.summary).chain([&last]) {
            let Subject::Node { id, role: certified } = &summary.subject else { continue };
            let is_match = id == node.id.as_str() && role.is_none_or(|role| role == *certified);
            if is_match && summary.not_after_secs > trusted.secs() {
                let revoked = Revoked { at_secs: now.secs(), expiry_secs: summary.not_after_secs };
                self.revoked.entry(summary.serial.clone()).or_insert(revoked);
            }
        }
        self.prune_revoked(trusted);
    }

    /// Forgets the revoked certificates that expired long ago. If too many remain, also forgets
    /// those that expire first.
    fn prune_revoked(&mut self, trusted: Timestamp) {
        for (serial, revoked) in &self.revoked.clone() {
            if revoked.expiry_secs.saturating_add(REMOVED_KEPT_SECS) <= trusted.secs() {
                self.revoked.remove(serial);
            }
        }

        while self.revoked.len() > REVOKED_KEPT {
            let first = self.revoked.iter().min_by_key(|(_, revoked)| revoked.expiry_secs);
            let Some(serial) = first.map(|(serial, _)| serial.clone()) else { return };
            self.revoked.remove(&serial);
        }
    }
}

impl State {
    /// Returns the log of issued certificates.
    pub fn issued(&self) -> &IssuedCertificates {
        &self.issued
    }

    /// Returns whether a certificate is forged, meaning that no manager issued it: it is missing
    /// from the log, or it names a node that never existed. The node is checked as well because a
    /// forger can choose dates that predate the retained records.
    pub fn is_forged(&self, certificate: Digest, issued_secs: u64, node: &str) -> bool {
        let is_known =
            NodeId::parse(node).is_ok_and(|id| self.node(id).is_some() || self.was_removed(id));
        !is_known || self.issued.is_missing(certificate, issued_secs)
    }

    /// Records the first certificate in a PEM bundle.
    pub(in crate::state) fn record_issued(&mut self, now: Timestamp, pem: &str) {
        self.issued.push(now, pem);
    }

    /// Revokes a node's certificates, optionally only those for one role.
    pub(in crate::state) fn revoke_certificates(
        &mut self,
        now: Timestamp,
        id: NodeId,
        role: Option<Role>,
    ) {
        let Some(node) = self.nodes.get(&id).cloned() else { return };
        self.issued.revoke(now, self.trusted_time(now), &node, role);
    }
}

#[cfg(test)]
mod tests;
