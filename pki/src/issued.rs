//! The issuance log, which has one record per issued certificate. Records are hash-chained, so
//! removing, inserting or changing one changes the final digest.

use ring::digest::{self, SHA256};

use crate::certificate::{Certificate, CertificateError};
use crate::fields::{put_short, take, take_short};
use crate::identity::Claim;
use crate::leaf::Role;
use crate::pem::pem_to_der;
use crate::profile::{SERIAL_BYTES, is_id};

/// The length of a SHA-256 digest.
pub const DIGEST_BYTES: usize = 32;
/// The chain's digest before the first record.
pub const CHAIN_START: Digest = Digest([0; DIGEST_BYTES]);

/// The domain separation prefix for chain digests.
const CONTEXT: &[u8] = b"coffer issued 1\0";
const VERSION: u8 = 1;

/// The SHA-256 digest of a DER certificate, a public key, or the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub [u8; DIGEST_BYTES]);

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        Self::from_ring(digest::digest(&SHA256, bytes))
    }

    fn from_ring(digest: digest::Digest) -> Self {
        Self(digest.as_ref().try_into().expect("a SHA-256 digest is 32 bytes"))
    }
}

/// The subject of a logged certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A root or cross certificate.
    Authority,
    Node {
        id: String,
        role: Role,
    },
    /// A certificate that does not parse as any type that we issue.
    Unread,
}

/// The certificate fields stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateSummary {
    pub subject: Subject,
    /// The digest of the DER certificate, or of the PEM text if it cannot be parsed.
    pub certificate: Digest,
    /// The digest of the public key.
    pub key: Digest,
    pub not_before_secs: u64,
    pub not_after_secs: u64,
    /// The big-endian serial number, without leading zeros.
    pub serial: Vec<u8>,
}

impl CertificateSummary {
    /// Summarizes the first certificate in `pem`. Invalid input still produces a summary with the
    /// text's digest.
    pub fn from_pem(pem: &str) -> Self {
        let der = pem_to_der(pem).ok().and_then(|certificates| certificates.into_iter().next());
        der.and_then(|der| Self::from_der(&der).ok()).unwrap_or_else(|| Self {
            subject: Subject::Unread,
            certificate: Digest::of(pem.as_bytes()),
            key: CHAIN_START,
            not_before_secs: 0,
            not_after_secs: 0,
            serial: Vec::new(),
        })
    }

    fn from_der(der: &[u8]) -> Result<Self, CertificateError> {
        let certificate = Certificate::read_any(der)?;
        let subject = match Claim::from_der(der) {
            Ok(claim) => Subject::Node { id: claim.node, role: claim.role },
            Err(_) if certificate.is_authority() == Some(true) => Subject::Authority,
            Err(_) => Subject::Unread,
        };
        let serial = certificate.parsed.raw_serial();
        let zeros = serial.iter().take_while(|byte| **byte == 0).count();
        Ok(Self {
            subject,
            certificate: Digest::of(der),
            key: Digest(*certificate.key.digest().bytes()),
            not_before_secs: certificate.not_before_secs,
            not_after_secs: certificate.not_after_secs,
            serial: serial.get(zeros..).unwrap_or_default().to_vec(),
        })
    }
}

/// The log record for one issued certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The sequence number, which starts at 1 and has no gaps.
    pub number: u64,
    /// When the record was added, in seconds since the Unix epoch.
    pub at_secs: u64,
    pub summary: CertificateSummary,
    /// The digest of all records up to and including this one.
    pub chain: Digest,
}

/// A sign that the issuance log is incomplete or was modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("certificate {number} is missing from the issuance log")]
    Missing { number: u64 },
    #[error("certificate {number} in the issuance log has been modified")]
    Changed { number: u64 },
    #[error("the last entry in the issuance log does not match the cluster's record")]
    Head,
}

impl Record {
    /// Creates the record that follows the given sequence number and chain digest.
    pub fn new_after(
        number: u64,
        chain: Digest,
        at_secs: u64,
        summary: CertificateSummary,
    ) -> Self {
        let unchained = Self { number: number.saturating_add(1), at_secs, summary, chain };
        Self { chain: unchained.chain_digest(chain), ..unchained }
    }

    /// Returns the chain digest after appending this record to `previous`.
    fn chain_digest(&self, previous: Digest) -> Digest {
        let mut context = digest::Context::new(&SHA256);
        context.update(CONTEXT);
        context.update(&previous.0);
        context.update(&self.body());
        Digest::from_ring(context.finish())
    }

    /// Encodes everything but the chain digest, which is computed over these bytes.
    fn body(&self) -> Vec<u8> {
        let summary = &self.summary;
        let (kind, id) = match &summary.subject {
            Subject::Unread => (0, ""),
            Subject::Authority => (1, ""),
            Subject::Node { id, role: Role::Worker } => (2, id.as_str()),
            Subject::Node { id, role: Role::Manager } => (3, id.as_str()),
        };

        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&self.number.to_le_bytes());
        bytes.extend_from_slice(&self.at_secs.to_le_bytes());
        bytes.push(kind);
        put_short(&mut bytes, id.as_bytes());

        bytes.extend_from_slice(&summary.certificate.0);
        bytes.extend_from_slice(&summary.key.0);
        bytes.extend_from_slice(&summary.not_before_secs.to_le_bytes());
        bytes.extend_from_slice(&summary.not_after_secs.to_le_bytes());
        put_short(&mut bytes, &summary.serial);
        bytes
    }

    /// Encodes the record as described in `docs/reference/formats.md`.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.body();
        bytes.extend_from_slice(&self.chain.0);
        bytes
    }

    /// Decodes a record. Returns `None` if it is malformed, has another version, or is followed by
    /// more data. Use `verify` to check its digest.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        if take(rest)? != [VERSION] {
            return None;
        }

        let number = u64::from_le_bytes(take(rest)?);
        let at_secs = u64::from_le_bytes(take(rest)?);
        let summary = CertificateSummary {
            subject: take_subject(rest)?,
            certificate: Digest(take(rest)?),
            key: Digest(take(rest)?),
            not_before_secs: u64::from_le_bytes(take(rest)?),
            not_after_secs: u64::from_le_bytes(take(rest)?),
            serial: take_short(rest)?.to_vec(),
        };
        let chain = Digest(take(rest)?);

        // Serial numbers are stored without leading zeros.
        let is_valid_serial =
            summary.serial.len() <= SERIAL_BYTES && !summary.serial.starts_with(&[0]);
        if !is_valid_serial || !rest.is_empty() {
            return None;
        }
        Some(Self { number, at_secs, summary, chain })
    }
}

fn take_subject(bytes: &mut &[u8]) -> Option<Subject> {
    let [kind] = take(bytes)?;
    let id = str::from_utf8(take_short(bytes)?).ok()?;
    match kind {
        0 if id.is_empty() => Some(Subject::Unread),
        1 if id.is_empty() => Some(Subject::Authority),
        2 if is_id(id) => Some(Subject::Node { id: id.to_owned(), role: Role::Worker }),
        3 if is_id(id) => Some(Subject::Node { id: id.to_owned(), role: Role::Manager }),
        _ => None,
    }
}

/// Checks that the records are consecutive, correctly chained, and end at the cluster's `count` and
/// `head`. The first record's digest is taken on trust unless it is record 1.
///
/// Returns the number of the first record, or `None` if there are no records.
pub fn verify<'a>(
    records: impl IntoIterator<Item = &'a Record>,
    count: u64,
    head: Digest,
) -> Result<Option<u64>, ChainError> {
    // `first` and `last` are record numbers.
    let mut first = None;
    let mut last = 0_u64;
    let mut last_digest = CHAIN_START;

    for record in records {
        let number = record.number;
        // If earlier records are gone, the first one has no predecessor to check it against.
        if first.is_some() || number == 1 {
            let expected = last.saturating_add(1);
            if number != expected {
                return Err(ChainError::Missing { number: expected });
            }
            if record.chain != record.chain_digest(last_digest) {
                return Err(ChainError::Changed { number });
            }
        }

        first.get_or_insert(number);
        last = number;
        last_digest = record.chain;
    }

    if last < count {
        return Err(ChainError::Missing { number: last.saturating_add(1) });
    }
    if last == count && last_digest == head { Ok(first) } else { Err(ChainError::Head) }
}

#[cfg(test)]
mod tests;
