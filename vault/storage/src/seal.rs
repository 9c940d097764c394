//! The common format of small encrypted files, such as the keyring and the node file.
//!
//! ```text
//! magic 8 | version u16 | reserved u16 = 0 | body length u32 | nonce 24 | body | tag 16
//! ```
//! The bytes before the nonce, and the context, are the associated data. Numbers are little-endian.

use chacha20poly1305::aead::{AeadInOut, KeyInit};
use chacha20poly1305::{Tag, XChaCha20Poly1305, XNonce};
use coffer_core::keys::seal::wipe_stack;
use zeroize::Zeroizing;

// The offsets of the header's fields.
const VERSION_AT: usize = 8;
const RESERVED_AT: usize = 10;
const LENGTH_AT: usize = 12;

const HEAD_BYTES: usize = 16;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// A file type's magic number, and the format version that this program reads and writes.
#[derive(Clone, Copy)]
pub struct FileFormat {
    pub magic: &'static [u8; 8],
    pub version: u16,
}

impl FileFormat {
    /// Checks that a file has at least `bytes_min` bytes, and starts with this magic and version.
    pub(crate) fn check(
        self,
        name: &'static str,
        file: &[u8],
        bytes_min: usize,
    ) -> Result<(), FileError> {
        if file.len() < bytes_min {
            return Err(FileError::TooShort { file: name, length: file.len() });
        }
        if !file.starts_with(self.magic) {
            return Err(FileError::OtherMagic { file: name });
        }

        let found = u16::from_le_bytes(array(file, VERSION_AT));
        if found != self.version {
            return Err(FileError::OtherVersion { file: name, found, supported: self.version });
        }
        Ok(())
    }
}

/// An error from reading a stored file. Every variant says where the problem is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    #[error("{file}: file is too short ({length} bytes)")]
    TooShort { file: &'static str, length: usize },
    #[error("{file}: offset 0: wrong file type")]
    OtherMagic { file: &'static str },
    #[error(
        "{file}: offset 8: format version {found} is not supported; this program reads up to {supported}"
    )]
    OtherVersion { file: &'static str, found: u16, supported: u16 },
    #[error("{file}: offset {RESERVED_AT}: the reserved bytes are not zero")]
    Reserved { file: &'static str },
    #[error("{file}: offset {offset}: the stored length is invalid")]
    Length { file: &'static str, offset: usize },
    #[error("{file}: offset {offset}: cannot decrypt: damaged, or belongs to another node")]
    DoesNotOpen { file: &'static str, offset: usize },
    #[error("{file}: offset {offset}: the contents are malformed")]
    Content { file: &'static str, offset: usize },
}

/// Joins parts into a file body, encoding each as `length u32 | bytes`.
pub(super) fn join_parts(parts: &[&[u8]]) -> Zeroizing<Vec<u8>> {
    let length = parts.iter().map(|part| 4 + part.len()).sum();
    let mut body = Zeroizing::new(Vec::with_capacity(length));
    for part in parts {
        let length = u32::try_from(part.len()).expect("keys and certificates are small");
        body.extend_from_slice(&length.to_le_bytes());
        body.extend_from_slice(part);
    }
    body
}

/// Splits a body created by `join_parts` into exactly `COUNT` parts.
pub(super) fn split_parts<const COUNT: usize>(mut body: &[u8]) -> Option<[&[u8]; COUNT]> {
    let mut parts = [&body[..0]; COUNT];
    for part in &mut parts {
        let (length, rest) = body.split_first_chunk::<4>()?;
        (*part, body) =
            rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    }
    body.is_empty().then_some(parts)
}

/// Encrypts a body and returns the complete file contents. The nonce must be random.
pub(crate) fn seal_file(
    format: FileFormat,
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    context: &[u8],
    body: &[u8],
) -> Vec<u8> {
    let mut file = Vec::with_capacity(HEAD_BYTES + NONCE_BYTES + body.len() + TAG_BYTES);
    file.extend_from_slice(format.magic);
    file.extend_from_slice(&format.version.to_le_bytes());
    file.extend_from_slice(&[0, 0]);
    let length = u32::try_from(body.len()).expect("these files are a few kilobytes long");
    file.extend_from_slice(&length.to_le_bytes());
    let aad = [file.as_slice(), context].concat();
    file.extend_from_slice(&nonce);
    let start = file.len();
    file.extend_from_slice(body);
    let tag = encrypt(key, nonce, &aad, &mut file[start..]);
    wipe_stack();
    file.extend_from_slice(&tag);
    file
}

/// Encrypts a body in place. This function must not be inlined, because `wipe_stack` cannot wipe
/// its caller's own frame.
#[inline(never)]
pub(crate) fn encrypt(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    aad: &[u8],
    body: &mut [u8],
) -> Tag {
    XChaCha20Poly1305::new(key.into())
        .encrypt_inout_detached(&XNonce::from(nonce), aad, body.into())
        .expect("the body is far below the cipher's limit")
}

/// Decrypts a sealed file. `name` is used in errors.
pub(crate) fn open_file(
    name: &'static str,
    format: FileFormat,
    key: &[u8; 32],
    context: &[u8],
    file: &[u8],
) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let body = checked_body(name, format, file)?;
    let (head, rest) = file.split_at(HEAD_BYTES);
    let nonce: [u8; NONCE_BYTES] = array(rest, 0);
    let tag: [u8; TAG_BYTES] = array(file, file.len() - TAG_BYTES);
    let mut plaintext = Zeroizing::new(body.to_vec());
    let aad = [head, context].concat();
    let is_decrypted = decrypt(key, nonce, &aad, Tag::from(tag), &mut plaintext);
    wipe_stack();
    if is_decrypted {
        Ok(plaintext)
    } else {
        Err(FileError::DoesNotOpen { file: name, offset: HEAD_BYTES })
    }
}

/// Decrypts a body in place. Like `encrypt`, this function must not be inlined.
#[inline(never)]
pub(crate) fn decrypt(
    key: &[u8; 32],
    nonce: [u8; NONCE_BYTES],
    aad: &[u8],
    tag: Tag,
    body: &mut [u8],
) -> bool {
    let cipher = XChaCha20Poly1305::new(key.into());
    cipher.decrypt_inout_detached(&XNonce::from(nonce), aad, body.into(), &tag).is_ok()
}

/// Validates the header, and returns the ciphertext between the nonce and the tag.
fn checked_body<'a>(
    name: &'static str,
    format: FileFormat,
    file: &'a [u8],
) -> Result<&'a [u8], FileError> {
    let overhead = HEAD_BYTES + NONCE_BYTES + TAG_BYTES;
    format.check(name, file, overhead)?;

    if array(file, RESERVED_AT) != [0_u8; 2] {
        return Err(FileError::Reserved { file: name });
    }
    let length = u32::from_le_bytes(array(file, LENGTH_AT));
    if usize::try_from(length) != Ok(file.len() - overhead) {
        return Err(FileError::Length { file: name, offset: LENGTH_AT });
    }
    Ok(&file[HEAD_BYTES + NONCE_BYTES..file.len() - TAG_BYTES])
}

/// Returns the `N` bytes at `offset`. The caller must have checked the length.
pub fn array<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let rest = bytes.get(offset..).unwrap_or_default();
    *rest.first_chunk().expect("the length was checked")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: FileFormat = FileFormat { magic: b"COFFTEST", version: 1 };

    fn open(file: &[u8]) -> Result<Vec<u8>, FileError> {
        open_file("test", FORM, &[1; 32], b"here", file).map(|body| body.to_vec())
    }

    // Covers case 27 in docs/attacks.md.
    #[test]
    fn corrupted_file_is_rejected_with_its_name() {
        let file = seal_file(FORM, &[1; 32], [2; 24], b"here", b"some body");
        coffer_testkit::assert_golden("sealed-file", &file);
        assert_eq!(open(&file).unwrap(), b"some body");
        for offset in 0..file.len() {
            let mut altered = file.clone();
            altered[offset] ^= 0x10;
            assert!(open(&altered).unwrap_err().to_string().starts_with("test: "), "byte {offset}");
            assert!(open(&file[..offset]).is_err(), "truncated at {offset}");
        }
        assert!(open(&[file.as_slice(), &[0]].concat()).is_err(), "a trailing byte is rejected");
    }

    #[test]
    fn error_names_the_damaged_header_field() {
        for (offset, expected) in [
            (RESERVED_AT, FileError::Reserved { file: "test" }),
            (LENGTH_AT, FileError::Length { file: "test", offset: LENGTH_AT }),
        ] {
            let mut file = seal_file(FORM, &[1; 32], [2; 24], b"here", b"some body");
            file[offset] ^= 1;
            assert_eq!(open(&file), Err(expected));
        }
    }

    #[test]
    fn wrong_key_or_context_is_rejected() {
        let file = seal_file(FORM, &[1; 32], [2; 24], b"here", b"some body");
        let expected = Err(FileError::DoesNotOpen { file: "test", offset: HEAD_BYTES });
        assert_eq!(open_file("test", FORM, &[2; 32], b"here", &file), expected);
        assert_eq!(open_file("test", FORM, &[1; 32], b"there", &file), expected);
    }
}
