//! Keyed digests, which let the state recognize a value without decrypting it.

use ring::{digest, hmac};

use crate::id::ObjectId;
use crate::keys::seal::{Plaintext, wipe_stack};
use crate::secret::fields;

/// Shorter values, such as `true` or `5432`, are equal in unrelated secrets by chance.
const PORTABLE_BYTES_MIN: usize = 8;
/// The number of an object's fields that are followed individually.
const FIELDS_FOLLOWED_MAX: usize = 32;
/// The fields that say where a credential is used. They stay the same when it is replaced.
const PUBLIC_FIELDS: [&str; 9] =
    ["database", "dbname", "engine", "host", "hostname", "port", "sslmode", "user", "username"];

/// A digest of a value or field. Its two lowest bits say which kind it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// A whole value, within one secret and its copies.
    const WHOLE: u64 = 0;
    /// A field, within one secret and its copies.
    const FIELD: u64 = 1;
    /// A value or field in any secret.
    const PORTABLE: u64 = 2;
    const KIND_MASK: u64 = 3;

    pub(crate) fn is_whole(self) -> bool {
        self.0 & Self::KIND_MASK == Self::WHOLE
    }

    /// Returns whether unrelated secrets can share it. Such a match would confirm a guess, so only
    /// a caller who may read every secret can learn of it.
    pub(crate) fn is_portable(self) -> bool {
        self.0 & Self::KIND_MASK == Self::PORTABLE
    }

    fn new(kind: u64, digest: &[u8]) -> Self {
        let bits = u64::from_be_bytes(*digest.first_chunk().expect("SHA-256 has 32 bytes"));
        Self(bits & !Self::KIND_MASK | kind)
    }
}

/// Returns the fingerprints of a value of the secret `id`.
pub fn fingerprints(
    key: &[u8],
    id: ObjectId,
    is_object: bool,
    value: &Plaintext,
) -> Vec<Fingerprint> {
    let mut fingerprints = compute(key, id, is_object, value);
    wipe_stack();
    fingerprints.sort_unstable();
    fingerprints.dedup();
    fingerprints
}

/// Computes the fingerprints of the whole value, and of an object's private fields.
///
/// This must not be inlined, because `wipe_stack` cannot reach its caller's own frame.
#[inline(never)]
fn compute(key: &[u8], id: ObjectId, is_object: bool, value: &Plaintext) -> Vec<Fingerprint> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    let mut fingerprints = Vec::new();
    let mut add = |kind, text: &[u8]| {
        // A trailing newline does not make a new password.
        let text = text.trim_ascii();
        let tag = hmac::sign(&key, text);

        // Salt with the ID, so that equal values in unrelated secrets do not match.
        let mut salted = digest::Context::new(&digest::SHA256);
        salted.update(id.as_bytes());
        salted.update(tag.as_ref());
        fingerprints.push(Fingerprint::new(kind, salted.finish().as_ref()));

        // Other secrets can match an object's fields, but not the object as a whole.
        let is_portable = kind == Fingerprint::FIELD || !is_object;
        if is_portable && text.len() >= PORTABLE_BYTES_MIN {
            fingerprints.push(Fingerprint::new(Fingerprint::PORTABLE, tag.as_ref()));
        }
    };

    add(Fingerprint::WHOLE, value.expose());

    let fields =
        if is_object { fields::split(value.expose()).unwrap_or_default() } else { Vec::new() };
    // Empty values, booleans and nulls cannot be credentials.
    let mut private = fields.iter().filter(|(name, value)| {
        !PUBLIC_FIELDS.iter().any(|public| public.eq_ignore_ascii_case(name))
            && !matches!(value.expose(), b"" | b"true" | b"false" | b"null")
    });
    for (_, value) in private.by_ref().take(FIELDS_FOLLOWED_MAX) {
        add(Fingerprint::FIELD, value.expose());
    }

    if private.next().is_some() {
        // There are too many fields to follow. A constant fingerprint stands for the rest, so they
        // count as unchanged in every version.
        add(Fingerprint::FIELD, b"");
    }

    fingerprints
}
