//! Verifies signatures from `ssh-keygen -Y sign` (see OpenSSH's `PROTOCOL.sshsig`). Supports
//! Ed25519 and P-256 keys, including hardware-backed ones, and RSA keys of at least 2,048 bits. SSH
//! certificates are not accepted.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::digest::{SHA256, SHA512, digest};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA512,
    RsaPublicKeyComponents, UnparsedPublicKey,
};

use crate::number::saturate;
use crate::pem;

const MAGIC: &[u8] = b"SSHSIG";
const VERSION: [u8; 4] = [0, 0, 0, 1];
/// The flag that a hardware key sets when the user has touched it.
const USER_PRESENT: u8 = 1;
const SCALAR_BYTES: usize = 32;

/// The SHA-256 fingerprint of an SSH public key, as shown by `ssh-add -l`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Parses a fingerprint of the form `SHA256:...`.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.strip_prefix("SHA256:")?;
        STANDARD_NO_PAD.decode(digits).ok()?.try_into().ok().map(Self)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SHA256:{}", STANDARD_NO_PAD.encode(self.0))
    }
}

/// An error for a malformed or invalid signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the SSH signature is not valid: use an Ed25519, ECDSA P-256 or RSA key (2048 bits or more), not an SSH certificate"
)]
pub struct SignatureError;

/// Verifies a signature of `message` in `namespace`, and returns the signing key's fingerprint.
pub fn verify(
    armored: &str,
    namespace: &str,
    message: &[u8],
) -> Result<Fingerprint, SignatureError> {
    let blocks = pem::decode_blocks(armored, "SSH SIGNATURE").map_err(|_| SignatureError)?;
    let [bytes] = blocks.as_slice() else { return Err(SignatureError) };
    verify_blob(bytes, namespace, message).ok_or(SignatureError)
}

fn verify_blob(bytes: &[u8], namespace: &str, message: &[u8]) -> Option<Fingerprint> {
    let body = bytes.strip_prefix(MAGIC)?.strip_prefix(&VERSION)?;
    let ([key, signed_namespace, reserved, hash, signature], []) = parse_fields(body)? else {
        return None;
    };
    let hashed = match hash {
        b"sha256" => digest(&SHA256, message),
        b"sha512" => digest(&SHA512, message),
        _ => return None,
    };
    let parts = [namespace.as_bytes(), reserved, hash, hashed.as_ref()];
    let signed: Vec<u8> =
        MAGIC.iter().copied().chain(parts.into_iter().flat_map(encode_string)).collect();
    let is_valid =
        signed_namespace == namespace.as_bytes() && verify_signature(key, signature, &signed)?;
    digest(&SHA256, key).as_ref().try_into().ok().filter(|_| is_valid).map(Fingerprint)
}

/// Returns whether a signature over `signed` was made by the key. Returns `None` if the key or the
/// signature is malformed or unsupported, or if a hardware key was not touched.
fn verify_signature(key_blob: &[u8], signature_blob: &[u8], signed: &[u8]) -> Option<bool> {
    let ([kind], key) = parse_fields(key_blob)?;
    // Only a hardware key's signature is followed by more bytes: its flags and counter.
    let ([algorithm, signature], token) = parse_fields(signature_blob)?;

    // The signature must name the key's type, except with RSA, where it names the hash function.
    if kind != b"ssh-rsa" && algorithm != kind {
        return None;
    }

    match (kind, token) {
        (b"ssh-ed25519", []) => {
            let ([point], []) = parse_fields(key)? else { return None };
            Some(verify_ed25519(point, signature, signed))
        }
        (b"ecdsa-sha2-nistp256", []) => {
            let ([b"nistp256", point], []) = parse_fields(key)? else { return None };
            verify_p256(point, signature, signed)
        }
        (b"sk-ssh-ed25519@openssh.com", _) => {
            let ([point, application], []) = parse_fields(key)? else { return None };
            Some(verify_ed25519(point, signature, &hardware_message(application, token, signed)?))
        }
        (b"sk-ecdsa-sha2-nistp256@openssh.com", _) => {
            let ([b"nistp256", point, application], []) = parse_fields(key)? else { return None };
            verify_p256(point, signature, &hardware_message(application, token, signed)?)
        }
        (b"ssh-rsa", []) => {
            let ([e, n], []) = parse_fields(key)? else { return None };
            let hash = match algorithm {
                b"rsa-sha2-256" => &RSA_PKCS1_2048_8192_SHA256,
                b"rsa-sha2-512" => &RSA_PKCS1_2048_8192_SHA512,
                _ => return None,
            };
            let rsa = RsaPublicKeyComponents { n: strip_sign_byte(n), e: strip_sign_byte(e) };
            Some(rsa.verify(hash, signed, signature).is_ok())
        }
        _ => None,
    }
}

/// Builds the data that a hardware key signs (see `PROTOCOL.u2f`). `token` holds its flags and
/// counter.
fn hardware_message(application: &[u8], token: &[u8], signed: &[u8]) -> Option<Vec<u8>> {
    let [flags, _, _, _, _] = token else { return None };
    let application = digest(&SHA256, application);
    let signed = digest(&SHA256, signed);
    (flags & USER_PRESENT != 0).then(|| [application.as_ref(), token, signed.as_ref()].concat())
}

fn verify_ed25519(point: &[u8], signature: &[u8], signed: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, point).verify(signed, signature).is_ok()
}

fn verify_p256(point: &[u8], signature: &[u8], signed: &[u8]) -> Option<bool> {
    let ([r, s], []) = parse_fields(signature)? else { return None };
    let mut fixed = Vec::new();
    for number in [r, s] {
        let is_negative = *number.first()? >= 0x80;
        let scalar = (!is_negative).then(|| strip_sign_byte(number))?;
        fixed.extend(std::iter::repeat_n(0, SCALAR_BYTES.checked_sub(scalar.len())?));
        fixed.extend_from_slice(scalar);
    }
    Some(UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signed, &fixed).is_ok())
}

/// Strips the leading zero that keeps an integer positive.
fn strip_sign_byte(number: &[u8]) -> &[u8] {
    number.strip_prefix(&[0]).unwrap_or(number)
}

/// Parses `COUNT` length-prefixed SSH strings, and returns them with the remaining bytes.
fn parse_fields<const COUNT: usize>(mut bytes: &[u8]) -> Option<([&[u8]; COUNT], &[u8])> {
    let mut fields = [&[][..]; COUNT];
    for field in &mut fields {
        let (length, rest) = bytes.split_first_chunk()?;
        (*field, bytes) = rest.split_at_checked(u32::from_be_bytes(*length).try_into().ok()?)?;
    }
    Some((fields, bytes))
}

/// Encodes bytes as a length-prefixed SSH string.
pub(crate) fn encode_string(bytes: &[u8]) -> impl Iterator<Item = u8> {
    saturate::<u32>(bytes.len()).to_be_bytes().into_iter().chain(bytes.iter().copied())
}

#[cfg(test)]
mod tests;
