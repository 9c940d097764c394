//! This node's credentials: its key, certificate and root bundle. They share one file, sealed under
//! the disk key, so that the key and certificate change atomically.
//!
//! The file body has three parts (key, chain, roots), each encoded as `length u32 | bytes`.

use coffer_pki::Credentials;
use zeroize::Zeroizing;

use super::seal::{FileError, FileFormat, join_parts, open_file, seal_file, split_parts};

/// The file name in the cluster directory.
pub const NAME: &str = "identity";
const FORM: FileFormat = FileFormat { magic: b"COFFIDN1", version: 1 };

/// Encodes and seals the file. The nonce must be random.
pub fn to_file(credentials: &Credentials, disk_key: &[u8; 32], nonce: [u8; 24]) -> Vec<u8> {
    let parts =
        [credentials.key.as_slice(), credentials.chain.as_bytes(), credentials.roots.as_bytes()];
    seal_file(FORM, disk_key, nonce, &[], &join_parts(&parts))
}

/// Decrypts and parses the file.
pub fn parse(disk_key: &[u8; 32], file: &[u8]) -> Result<Credentials, FileError> {
    let body = open_file(NAME, FORM, disk_key, &[], file)?;
    let content_error = || FileError::Content { file: NAME, offset: 40 };
    let [key, chain, roots] = split_parts(&body).ok_or_else(content_error)?;
    let to_text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| content_error());
    Ok(Credentials {
        key: Zeroizing::new(key.to_vec()),
        chain: to_text(chain)?,
        roots: to_text(roots)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips_and_rejects_corruption() {
        let credentials = Credentials {
            key: Zeroizing::new(vec![1, 2, 3]),
            chain: "chain".into(),
            roots: "roots".into(),
        };
        let file = to_file(&credentials, &[1; 32], [2; 24]);
        coffer_testkit::assert_golden("identity", &file);
        let parsed = parse(&[1; 32], &file).ok().unwrap();
        assert_eq!(parsed.key.as_slice(), &[1, 2, 3]);
        assert_eq!((parsed.chain.as_str(), parsed.roots.as_str()), ("chain", "roots"));
        for offset in 0..file.len() {
            let mut altered = file.clone();
            altered[offset] ^= 1;
            assert!(parse(&[1; 32], &altered).is_err(), "byte {offset}");
        }
    }
}
