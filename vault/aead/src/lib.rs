//! Calls XChaCha20-Poly1305 for sealed values.
//!
//! The cipher is generic, so it is compiled with the settings of its caller. This crate is always
//! optimized. Without it, `cargo build` would give a daemon that seals 7 MB per second.

use chacha20poly1305::{AeadInOut as _, KeyInit as _, XChaCha20Poly1305};

/// Encrypts in place, and returns the tag.
///
/// Both functions leave keys on the stack. They are never inlined, so the caller can wipe it.
#[inline(never)]
pub fn encrypt(key: &[u8; 32], nonce: &[u8; 24], aad: &[u8], text: &mut [u8]) -> [u8; 16] {
    let cipher = XChaCha20Poly1305::new(key.into());
    let tag = cipher.encrypt_inout_detached(nonce.into(), aad, text.into());
    tag.expect("a value is far below the cipher's limit of 256 GiB").into()
}

/// Decrypts in place, and returns whether the text was authentic.
#[inline(never)]
#[must_use]
pub fn decrypt(
    key: &[u8; 32],
    nonce: &[u8; 24],
    aad: &[u8],
    text: &mut [u8],
    tag: &[u8; 16],
) -> bool {
    let cipher = XChaCha20Poly1305::new(key.into());
    cipher.decrypt_inout_detached(nonce.into(), aad, text.into(), tag.into()).is_ok()
}
