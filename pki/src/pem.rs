//! Strict PEM parsing. All blocks must have the same type, no headers, and canonical base64, with
//! only blank lines around them.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

/// An error from parsing PEM. It reports the line number, but never the line's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("line {line}: expected a PEM BEGIN line with the correct label")]
    Outside { line: usize },
    #[error("line {line}: invalid base64 (PEM headers are not supported)")]
    Base64 { line: usize },
    #[error("the last PEM block has no END line")]
    MissingEnd,
    #[error("no PEM block found")]
    Empty,
}

/// The paths of the system CA bundle on Debian and Alpine, Fedora, and SUSE, in that order.
pub const SYSTEM_BUNDLES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
];

/// The PEM label for certificates.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
/// The number of base64 characters per line.
const LINE: usize = 64;

/// Decodes a non-empty certificate bundle to DER. Accepts both LF and CRLF line endings.
pub fn pem_to_der(pem: &str) -> Result<Vec<Vec<u8>>, PemError> {
    decode_blocks(pem, CERTIFICATE)
}

/// Decodes all blocks, each of which must have the label `kind`.
pub(crate) fn decode_blocks(pem: &str, kind: &str) -> Result<Vec<Vec<u8>>, PemError> {
    let begin = format!("-----BEGIN {kind}-----");
    let end = format!("-----END {kind}-----");

    let mut bodies = Vec::new();
    // The base64 digits so far, while between a BEGIN and an END line.
    let mut current_block = None::<String>;
    for (line, text) in (1..).zip(pem.lines()) {
        // Only blank lines are allowed between blocks.
        current_block = match current_block {
            None if text.is_empty() => None,
            None if text == begin => Some(String::new()),
            None => return Err(PemError::Outside { line }),
            Some(digits) if text == end => {
                bodies.push(decode(&digits).ok_or(PemError::Base64 { line })?);
                None
            }
            Some(digits) if is_base64(text) => Some(digits + text),
            Some(_) => return Err(PemError::Base64 { line }),
        };
    }

    if current_block.is_some() {
        return Err(PemError::MissingEnd);
    }
    if bodies.is_empty() { Err(PemError::Empty) } else { Ok(bodies) }
}

/// Decodes the blocks with the label `kind`, and ignores everything around them, such as the
/// descriptions that other tools print. Yields `None` for a damaged block.
pub(crate) fn decode_embedded(text: &str, kind: &str) -> impl Iterator<Item = Option<Vec<u8>>> {
    let begin = format!("-----BEGIN {kind}-----");
    let end = format!("-----END {kind}-----");
    let blocks: Vec<&str> = text.split(&begin).skip(1).collect();
    blocks.into_iter().map(move |block| {
        let (digits, _) = block.split_at(block.find('-')?);
        block.strip_prefix(digits)?.strip_prefix(&end)?;
        decode(&digits.lines().map(str::trim).collect::<String>())
    })
}

/// Encodes DER bytes as one PEM block with the label `kind`.
pub(crate) fn format(kind: &str, der: &[u8]) -> String {
    let begin = format!("-----BEGIN {kind}-----\n");
    let end = format!("-----END {kind}-----\n");
    let lines = der.chunks(LINE / 4 * 3);
    // Growing the buffer would leave copies of a private key in freed memory.
    let sizes = [begin.len(), lines.len().saturating_mul(LINE + 1), end.len()];
    let mut pem = String::with_capacity(sizes.iter().sum());
    pem.push_str(&begin);
    for line in lines {
        STANDARD.encode_string(line, &mut pem);
        pem.push('\n');
    }
    pem + &end
}

fn is_base64(line: &str) -> bool {
    line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
}

/// Decodes base64, accepting only the canonical encoding: padded, with zero in the unused bits.
pub(crate) fn decode(digits: &str) -> Option<Vec<u8>> {
    STANDARD.decode(digits).ok()
}

/// Encodes bytes as unpadded base64url (RFC 7515).
pub fn encode_url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes unpadded base64url, accepting only the canonical encoding.
pub(crate) fn decode_url(digits: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(digits).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(body: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n")
    }

    #[test]
    fn pem_block_round_trips() {
        for length in 0..200 {
            let der: Vec<u8> = (0..=255).cycle().skip(length).take(length).collect();
            assert_eq!(pem_to_der(&format(CERTIFICATE, &der)).unwrap(), [der], "{length}");
        }
        assert_eq!(format(CERTIFICATE, &[0, 1, 2, 255]), block("AAEC/w=="));
    }

    #[test]
    fn blocks_are_read_in_order() {
        let bundle = format!("\n{}\n{}", block("AAEC\n/w=="), block("//8="));
        assert_eq!(pem_to_der(&bundle).unwrap(), [vec![0, 1, 2, 255], vec![255, 255]]);
        assert_eq!(pem_to_der(&bundle.replace('\n', "\r\n")), pem_to_der(&bundle));
        assert_eq!(pem_to_der(bundle.trim_end()), pem_to_der(&bundle));
    }

    #[test]
    fn malformed_pem_is_rejected() {
        let base64 = |line| Err(PemError::Base64 { line });
        let outside = |line| Err(PemError::Outside { line });
        for (text, expected) in [
            (String::new(), Err(PemError::Empty)),
            ("\n\n".to_owned(), Err(PemError::Empty)),
            ("text".to_owned(), outside(1)),
            (format!("text\n{}", block("AAEC")), outside(1)),
            (format!("{}text", block("AAEC")), outside(4)),
            (format!(" {}", block("AAEC")), outside(1)),
            (block("AAEC").replace("CERTIFICATE", "PRIVATE KEY"), outside(1)),
            (block("AAEC").replace("END CERT", "END A CERT"), base64(3)),
            ("-----BEGIN CERTIFICATE-----\nAAEC\n".to_owned(), Err(PemError::MissingEnd)),
            (block("Proc-Type: 4,ENCRYPTED\n\nAAEC"), base64(2)),
            (block("AAEC "), base64(2)),
            (block("AAE"), base64(3)),
            (block("AA=="), Ok(vec![vec![0]])),
            (block("AB=="), base64(3)),
            (block("AAF="), base64(3)),
            (block("A==="), base64(3)),
            (block("===="), base64(3)),
            (block("AA=A"), base64(3)),
            (block("AA==AAEC"), base64(3)),
        ] {
            assert_eq!(pem_to_der(&text), expected, "{text:?}");
        }
    }
}
