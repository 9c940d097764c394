//! The node certificate profile, shared by issuance and verification.

use std::time::Duration;

use rcgen::{CertificateParams, SerialNumber};
use time::OffsetDateTime;

use crate::validity::CLOCK_EARLIEST_SECS;

/// The length of the serial numbers that we issue, which is the maximum that RFC 5280 allows.
pub const SERIAL_BYTES: usize = 20;
/// How far certificates are backdated, to allow for slow clocks on other nodes.
pub(crate) const BACKDATE_SECS: u64 = 3_600;
/// The end of the year 9999, which is the latest time that a certificate can express.
const TIMESTAMP_SECS_MAX: u64 = 253_402_300_799;
/// The maximum length of a cluster or node ID, which must fit in one DNS label.
const ID_BYTES_MAX: usize = 63;
/// The server name that a node expects when it requests a certificate from a manager.
const AUTHORITY_NAME: &str = "swarm-ca";

/// The role stated in a node's certificate. The node's record determines its actual permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Worker,
    Manager,
}

impl Role {
    /// Returns the organizational unit, using Swarm's names.
    pub fn ou(self) -> &'static str {
        match self {
            Self::Worker => "swarm-worker",
            Self::Manager => "swarm-manager",
        }
    }

    /// Returns the role that an organizational unit stands for.
    pub fn parse(ou: &str) -> Option<Self> {
        [Self::Worker, Self::Manager].into_iter().find(|role| role.ou() == ou)
    }

    /// Returns the DNS names of a node with this role.
    pub(crate) fn names(self, node: &str) -> Vec<&str> {
        let authority = match self {
            Self::Worker => None,
            Self::Manager => Some(AUTHORITY_NAME),
        };
        [self.ou(), node].into_iter().chain(authority).collect()
    }
}

/// Returns whether `text` is a valid cluster or node ID, which must be usable in a subject, a DNS
/// name and a SPIFFE ID.
pub(crate) fn is_id(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (1..=ID_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Returns the node's SPIFFE ID. It omits the role, so that it is stable across role changes.
pub(crate) fn spiffe_id(cluster: &str, node: &str) -> String {
    format!("spiffe://{cluster}.coffer.internal/node/{node}")
}

/// Returns the start of a new root's validity. Other certificates are reissued if the clock turns
/// out to have been ahead, but clients pin a root, so it must be valid at any plausible time.
pub(crate) fn root_start_secs(now_secs: u64) -> u64 {
    now_secs.saturating_sub(BACKDATE_SECS).min(CLOCK_EARLIEST_SECS)
}

/// Sets a certificate's serial number and validity period.
pub(crate) fn set_serial_and_validity(
    params: &mut CertificateParams,
    mut serial: [u8; SERIAL_BYTES],
    not_before_secs: u64,
    not_after_secs: u64,
) {
    if let Some(first) = serial.first_mut() {
        // Force the random serial number to be positive and full length.
        *first = (*first & 0x3f) | 0x40;
    }
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.not_before = to_datetime(not_before_secs);
    params.not_after = to_datetime(not_after_secs);
}

/// Converts Unix seconds to a date, clamped to the latest that a certificate can express.
#[expect(clippy::arithmetic_side_effects, reason = "the timestamp is clamped before the addition")]
pub(crate) fn to_datetime(secs: u64) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + Duration::from_secs(secs.min(TIMESTAMP_SECS_MAX))
}
