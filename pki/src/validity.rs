//! Reads the validity period of certificates embedded in other text, such as stored secrets.
//! Nothing is verified, so they may have any issuer and key type.

use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use crate::pem;

/// The start of 2025. A clock that shows an earlier date is certainly wrong.
pub const CLOCK_EARLIEST_SECS: u64 = 1_735_689_600;

const BEGIN: &[u8] = b"-----BEGIN CERTIFICATE-----";
const END: &[u8] = b"-----END CERTIFICATE-----";
/// The maximum number of base64 characters to read. This fits a 12 KiB certificate with hundreds of
/// names.
const DIGITS_MAX: usize = 16_384;

/// A certificate's first and last second of validity, as Unix timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before_secs: u64,
    pub not_after_secs: u64,
}

impl Validity {
    /// Like `from_first_certificate`, if only whitespace comes before the certificate.
    pub fn from_leading_certificate(text: &[u8]) -> Option<Self> {
        text.trim_ascii_start().starts_with(BEGIN).then(|| Self::from_first_certificate(text))?
    }

    /// Returns the validity of the first PEM certificate in `text`, which is the leaf in a server's
    /// chain. Returns `None` if it is missing or malformed.
    pub fn from_first_certificate(text: &[u8]) -> Option<Self> {
        let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        lines.find(|line| *line == BEGIN)?;
        let count = lines.clone().position(|line| line == END)?;
        let digits: Vec<u8> = lines.take(count).flatten().copied().take(DIGITS_MAX).collect();
        let der = pem::decode(std::str::from_utf8(&digits).ok()?)?;
        let (_, certificate) = X509Certificate::from_der(&der).ok()?;
        Some(Self::of(&certificate))
    }

    /// Returns a certificate's validity. A time before 1970 becomes 0.
    pub(crate) fn of(certificate: &X509Certificate<'_>) -> Self {
        let validity = certificate.validity();
        Self {
            not_before_secs: u64::try_from(validity.not_before.timestamp()).unwrap_or(0),
            not_after_secs: u64::try_from(validity.not_after.timestamp()).unwrap_or(0),
        }
    }

    /// Returns the period in which both are valid.
    pub(crate) fn intersection(self, other: Self) -> Self {
        Self {
            not_before_secs: self.not_before_secs.max(other.not_before_secs),
            not_after_secs: self.not_after_secs.min(other.not_after_secs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = include_str!("../vectors/authority-p384.pem");
    const SECOND: &str = include_str!("../vectors/root-openssl-2.pem");
    const KEY: &str = include_str!("../vectors/authority-p384-key.pem");

    #[test]
    fn first_certificate_is_found_in_surrounding_text() {
        // 2026-12-17T16:54:41Z, 2046-12-12T16:54:41Z
        let first = Validity { not_before_secs: 1_797_526_481, not_after_secs: 2_428_246_481 };
        for (text, case) in [
            (FIRST.to_owned(), "alone"),
            (FIRST.trim_end().to_owned(), "no trailing newline"),
            (FIRST.replace('\n', "\r\n"), "CRLF line endings"),
            (format!("{FIRST}{SECOND}"), "a chain"),
            (format!("{KEY}subject=CN=a\n{FIRST}"), "after its key"),
        ] {
            assert_eq!(Validity::from_first_certificate(text.as_bytes()), Some(first), "{case}");
        }
        let truncated = FIRST.lines().take(3).collect::<Vec<_>>().join("\n");
        for text in
            ["", KEY, "-----BEGIN CERTIFICATE-----\nAAEC\n-----END CERTIFICATE-----", &truncated]
        {
            assert_eq!(Validity::from_first_certificate(text.as_bytes()), None, "{text}");
        }
        assert_eq!(
            Validity::from_first_certificate(b"\xff\n-----BEGIN CERTIFICATE-----\n\xff"),
            None
        );
    }
}
