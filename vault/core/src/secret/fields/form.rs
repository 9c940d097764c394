//! The form of a version: the part of a value's structure that is known without decrypting it.

use std::sync::{Arc, LazyLock};

use ring::digest;

use super::{FIELDS_MAX, FieldName, FieldsError, parse_members};
use crate::environment::{is_word, parse_value};
use crate::id::ObjectId;
use crate::keys::seal::Plaintext;

/// The size of the two allocations that hold an object's digests, excluding the digests.
const OVERHEAD_BYTES: u64 = 64;

type NameDigest = [u8; 8];

/// A plain word (the default), other text, other raw bytes, or a JSON object with certain fields.
///
/// It holds digests of the field names, salted with the secret's ID, so that `State::apply` can
/// protect a granted field. They confirm a guessed name, but reveal nothing about its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Form(Option<Arc<Structure>>);

/// The digest of a field's name, which identifies the field within one secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldDigest(pub u64);

impl FieldDigest {
    pub fn of(id: ObjectId, name: &str) -> Self {
        Self(u64::from_be_bytes(name_digest(id, name)))
    }
}

/// Any form but a word. The extra indirection keeps `Form` one word long.
#[derive(Debug, PartialEq, Eq)]
enum Structure {
    /// Text that a shell might expand.
    Text,
    /// Raw bytes that cannot be an environment variable.
    Binary,
    /// A JSON object, with the sorted digests of its fields.
    Object(Box<[NameDigest]>),
}

static TEXT: LazyLock<Form> = LazyLock::new(|| Form(Some(Arc::new(Structure::Text))));
static BINARY: LazyLock<Form> = LazyLock::new(|| Form(Some(Arc::new(Structure::Binary))));

impl Form {
    /// Returns the form of a value. An object must come from `parse_object` or `merge`.
    pub fn of(id: ObjectId, is_object: bool, value: &Plaintext) -> Result<Self, FieldsError> {
        if !is_object {
            return Ok(match parse_value(value.expose()) {
                Ok(text) if is_word(text.as_bytes()) => Self::default(),
                Ok(_) => TEXT.clone(),
                Err(_) => BINARY.clone(),
            });
        }
        let digests =
            parse_members(value.expose())?.keys().map(|name| name_digest(id, name)).collect();
        Self::of_digests(digests).ok_or(FieldsError::TooManyFields)
    }

    /// Parses the result of `to_stored`. Returns `None` if its length is invalid.
    pub fn parse_stored(stored: Option<&[u8]>) -> Option<Self> {
        match stored.map(<[u8]>::as_chunks) {
            None => Some(Self::default()),
            Some((digests, [])) => Self::of_digests(digests.into()),
            Some(([], [0])) => Some(BINARY.clone()),
            Some(([], [1])) => Some(TEXT.clone()),
            Some(_) => None,
        }
    }

    /// Returns an object's concatenated digests, `None` for a word, and otherwise one byte.
    pub fn to_stored(&self) -> Option<Vec<u8>> {
        Some(match self.0.as_deref()? {
            Structure::Binary => vec![0],
            Structure::Text => vec![1],
            Structure::Object(digests) => digests.concat(),
        })
    }

    pub fn is_object(&self) -> bool {
        self.digests().is_some()
    }

    /// Returns whether the value is raw text that fits in an environment variable.
    pub fn is_text(&self) -> bool {
        matches!(self.0.as_deref(), None | Some(Structure::Text))
    }

    /// Returns whether the value is text with only letters, digits, `-` and `_`.
    pub fn is_word(&self) -> bool {
        self.0.is_none()
    }

    fn digests(&self) -> Option<&[NameDigest]> {
        if let Structure::Object(digests) = self.0.as_deref()? { Some(digests) } else { None }
    }

    /// Returns whether the value is an object with this field. `id` is the secret's ID.
    pub fn has(&self, id: ObjectId, field: &FieldName) -> bool {
        let Some(digests) = self.digests() else { return false };
        digests.binary_search(&name_digest(id, field.as_str())).is_ok()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        let Some(digests) = self.digests() else { return 0 };
        u64::try_from(size_of_val(digests)).unwrap_or(u64::MAX).saturating_add(OVERHEAD_BYTES)
    }

    fn of_digests(mut digests: Box<[NameDigest]>) -> Option<Self> {
        digests.sort_unstable();
        (digests.len() <= FIELDS_MAX).then(|| Self(Some(Arc::new(Structure::Object(digests)))))
    }
}

fn name_digest(id: ObjectId, name: &str) -> NameDigest {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(id.as_bytes());
    context.update(name.as_bytes());
    *context.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}
