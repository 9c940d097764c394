//! The form of a version: the part of a value's structure that is known without decrypting it.

use std::sync::{Arc, LazyLock};

use coffer_pki::validity::Validity;
use ring::digest;

use super::{FIELDS_MAX, FieldName, FieldsError, parse_members, split};
use crate::environment::{is_word, parse_value};
use crate::exposure::Fingerprint;
use crate::id::ObjectId;
use crate::keys::seal::Plaintext;
use crate::number::saturate;
use crate::time::Timestamp;

/// The size of the two allocations that hold an object's digests, excluding the digests.
const OVERHEAD_BYTES: usize = 64;

/// The size of a fingerprint, with its entry in the index of `Sightings`.
const FINGERPRINT_BYTES: usize = 48;
/// The number of fingerprints that a copy takes over, which bounds a chain of copies.
const INHERITED_MAX: usize = 128;

type NameDigest = [u8; 8];

/// A plain word (the default), other text, other raw bytes, or a JSON object with certain fields.
///
/// It holds digests of the field names, salted with the secret's ID, so that `State::apply` can
/// protect a granted field. They confirm a guessed name, but reveal nothing about its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Form {
    details: Option<Arc<Details>>,
    /// Empty for a config.
    fingerprints: Fingerprints,
}

/// A list that needs no allocation for a raw value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Fingerprints {
    #[default]
    None,
    One([Fingerprint; 1]),
    Two([Fingerprint; 2]),
    Many(Arc<[Fingerprint]>),
}

/// The digest of a field's name, which identifies the field within one secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldDigest(pub u64);

impl FieldDigest {
    pub fn of(id: ObjectId, name: &str) -> Self {
        Self(u64::from_be_bytes(name_digest(id, name)))
    }
}

/// Any form but a word.
#[derive(Debug, PartialEq, Eq)]
struct Details {
    structure: Structure,
    /// When the certificate at the start of the value, or of one of its fields, expires.
    expiry_secs: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Structure {
    /// Text that a shell might expand.
    Text,
    /// Raw bytes that cannot be an environment variable.
    Binary,
    /// A JSON object, with the sorted digests of its fields.
    Object(Box<[NameDigest]>),
}

static TEXT: LazyLock<Form> = LazyLock::new(|| Form::new(Structure::Text));
static BINARY: LazyLock<Form> = LazyLock::new(|| Form::new(Structure::Binary));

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

    fn new(structure: Structure) -> Self {
        Self {
            details: Some(Arc::new(Details { structure, expiry_secs: None })),
            ..Self::default()
        }
    }

    fn structure(&self) -> Option<&Structure> {
        Some(&self.details.as_ref()?.structure)
    }

    /// Adds the expiry of the certificate that the value starts with, or the earliest in its fields.
    /// A malformed certificate has none, and neither has one that lasts beyond the year 2106.
    #[must_use]
    pub fn with_certificate_expiry(self, value: &Plaintext) -> Self {
        let value = value.expose();
        let expiry_of =
            |text: &[u8]| Some(Validity::from_leading_certificate(text)?.not_after_secs);

        let expiry_secs = if !self.is_object() {
            expiry_of(value)
        } else if str::from_utf8(value).is_ok_and(|text| text.contains("-BEGIN CERTIFICATE-")) {
            split(value).iter().flatten().filter_map(|(_, field)| expiry_of(field.expose())).min()
        } else {
            None
        };

        // A time of zero would mean "never".
        self.expiring(expiry_secs.and_then(|secs| secs.max(1).try_into().ok()))
    }

    fn expiring(mut self, expiry_secs: Option<u32>) -> Self {
        if let Some(structure) = self.structure().filter(|_| expiry_secs.is_some()).cloned() {
            self.details = Some(Arc::new(Details { structure, expiry_secs }));
        }
        self
    }

    pub fn certificate_expiry(&self) -> Option<Timestamp> {
        Some(Timestamp::from_secs(self.details.as_ref()?.expiry_secs?.into()))
    }

    #[must_use]
    pub fn with_fingerprints(self, fingerprints: impl IntoIterator<Item = Fingerprint>) -> Self {
        let fingerprints = match *Vec::from_iter(fingerprints) {
            [] => Fingerprints::None,
            [only] => Fingerprints::One([only]),
            [first, second] => Fingerprints::Two([first, second]),
            ref many => Fingerprints::Many(many.into()),
        };
        Self { fingerprints, ..self }
    }

    /// Adds the fingerprints of the version that this one is a copy of.
    #[must_use]
    pub fn copied_from(&self, source: &Self) -> Self {
        let inherited =
            source.fingerprints().iter().filter(|part| !part.is_portable()).take(INHERITED_MAX);
        self.clone().with_fingerprints(inherited.chain(self.fingerprints()).copied())
    }

    pub fn fingerprints(&self) -> &[Fingerprint] {
        match &self.fingerprints {
            Fingerprints::None => &[],
            Fingerprints::One(list) => list,
            Fingerprints::Two(list) => list,
            Fingerprints::Many(list) => list,
        }
    }

    /// Parses the result of `to_stored`. Returns `None` if its length is invalid.
    pub fn parse_stored(stored: Option<&[u8]>) -> Option<Self> {
        let Some(stored) = stored else { return Some(Self::default()) };

        let (digests, rest) = stored.as_chunks();
        let (kind, expiry_secs) = match rest.split_last_chunk() {
            Some((kind, expiry)) => (kind, Some(u32::from_be_bytes(*expiry))),
            None => (rest, None),
        };

        let form = match (digests, kind) {
            (digests, []) => Self::of_digests(digests.into())?,
            ([], [0]) => BINARY.clone(),
            ([], [1]) => TEXT.clone(),
            _ => return None,
        };
        Some(form.expiring(expiry_secs))
    }

    /// Returns an object's concatenated digests, `None` for a word, and otherwise one byte. A
    /// certificate's expiry follows in four more.
    pub fn to_stored(&self) -> Option<Vec<u8>> {
        let Details { structure, expiry_secs } = self.details.as_deref()?;

        let mut stored = match structure {
            Structure::Binary => vec![0],
            Structure::Text => vec![1],
            Structure::Object(digests) => digests.concat(),
        };
        stored.extend(expiry_secs.iter().flat_map(|secs| secs.to_be_bytes()));
        Some(stored)
    }

    pub fn is_object(&self) -> bool {
        self.digests().is_some()
    }

    /// Returns whether the value is raw text that fits in an environment variable.
    pub fn is_text(&self) -> bool {
        matches!(self.structure(), None | Some(Structure::Text))
    }

    /// Returns whether the value is text with only letters, digits, `-` and `_`.
    pub fn is_word(&self) -> bool {
        self.details.is_none()
    }

    fn digests(&self) -> Option<&[NameDigest]> {
        if let Structure::Object(digests) = self.structure()? { Some(digests) } else { None }
    }

    /// Returns the digests of an object's fields.
    pub(crate) fn fields(&self) -> impl Iterator<Item = FieldDigest> {
        self.digests().into_iter().flatten().map(|digest| FieldDigest(u64::from_be_bytes(*digest)))
    }

    /// Returns whether the value is an object with this field. `id` is the secret's ID.
    pub fn has(&self, id: ObjectId, field: &FieldName) -> bool {
        let Some(digests) = self.digests() else { return false };
        digests.binary_search(&name_digest(id, field.as_str())).is_ok()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        let fields =
            self.digests().map_or(0, |digests| size_of_val(digests).saturating_add(OVERHEAD_BYTES));
        let fingerprints = self.fingerprints().len().saturating_mul(FINGERPRINT_BYTES);
        saturate::<u64>(fields.saturating_add(fingerprints))
    }

    fn of_digests(mut digests: Box<[NameDigest]>) -> Option<Self> {
        digests.sort_unstable();
        (digests.len() <= FIELDS_MAX).then(|| Self::new(Structure::Object(digests)))
    }
}

fn name_digest(id: ObjectId, name: &str) -> NameDigest {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(id.as_bytes());
    context.update(name.as_bytes());
    *context.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}
