//! Seals and opens values. No other module converts between plaintext and sealed values.
//!
//! It uses XChaCha20-Poly1305 with random 24-byte nonces. Each sealed value is bound to its
//! cluster, kind, object, version and epoch (see "Sealed values" in `docs/reference/formats.md`).
//! The caller is responsible for looking up the key for an epoch.

use std::iter::repeat_n;
use std::sync::Arc;

use coffer_pki::rotation::Generation;
use zeroize::{Zeroizing, zeroize_stack};

use crate::id::{ClusterId, ObjectId};
use crate::limits::{CONFIG_BYTES_END, SECRET_BYTES_END};
#[cfg(any(test, feature = "planted"))]
use crate::planted::{self, Bug};
use crate::secret::class::Class;

/// The length of a data key in bytes.
pub const KEY_BYTES: usize = 32;
/// The length of a nonce in bytes.
pub const NONCE_BYTES: usize = 24;
/// The length of the authentication tag that sealing appends.
pub const TAG_BYTES: usize = 16;

/// How much stack `wipe_stack` overwrites. This is twice the cipher's measured usage in an
/// unoptimized build.
const STACK_WIPED_BYTES: usize = 16 << 10;

/// The generation of a data key, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u32);

/// A digest that identifies a data key without revealing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyDigest(pub [u8; 32]);

/// The location of a sealed value in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealedAt {
    Version(Class, ObjectId, u32),
    /// A value in the cluster record, other than a root CA key.
    Own(Kind),
    /// A root CA key.
    Root(Generation),
    /// A key of the workload CA or of a service's certificate.
    Workload(ObjectId),
}

/// An unencrypted value. It deliberately does not implement `Debug`, `Clone` or `PartialEq`.
pub struct Plaintext(Zeroizing<Box<[u8]>>);

/// An error for a value whose size is outside Swarm's limits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{class} data must be larger than 0 and less than {end} bytes")]
pub struct ValueSizeError {
    class: Class,
    end: usize,
}

impl Plaintext {
    /// Takes ownership of the bytes, which are wiped on drop.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes.into_boxed_slice()))
    }

    /// Checks that the size is valid for a secret (1 to 511,999 bytes) or a config (1 to 1,023,999
    /// bytes).
    pub fn checked(self, class: Class) -> Result<Self, ValueSizeError> {
        let end = match class {
            Class::Secret => SECRET_BYTES_END,
            Class::Config => CONFIG_BYTES_END,
        };
        let is_valid = (1..end).contains(&self.expose().len());
        if is_valid { Ok(self) } else { Err(ValueSizeError { class, end }) }
    }

    /// Returns the plaintext bytes.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

/// A data key borrowed from guarded memory.
#[derive(Clone, Copy)]
pub struct DataKey<'a> {
    /// The key's generation.
    pub epoch: Epoch,
    pub bytes: &'a [u8; KEY_BYTES],
}

/// The type of a sealed value. Its number is part of the associated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    SecretValue,
    RootKey,
    WorkerToken,
    ManagerToken,
    ConfigValue,
    UnlockKey,
    ApiRootKey,
    AuditKey,
    PendingUnlockKey,
    WorkloadKey,
    Webhook,
    FingerprintKey,
}

impl Kind {
    /// The kinds of values that are stored in the cluster record.
    pub const IN_CLUSTER_RECORD: [Self; 9] = [
        Self::RootKey,
        Self::WorkerToken,
        Self::ManagerToken,
        Self::UnlockKey,
        Self::ApiRootKey,
        Self::AuditKey,
        Self::PendingUnlockKey,
        Self::Webhook,
        Self::FingerprintKey,
    ];

    /// Returns the kind used for a secret's or config's values.
    pub const fn of_values(class: Class) -> Self {
        match class {
            Class::Secret => Self::SecretValue,
            Class::Config => Self::ConfigValue,
        }
    }

    /// Returns the number used in the associated data.
    pub const fn number(self) -> u8 {
        match self {
            Self::SecretValue => 1,
            Self::RootKey => 2,
            Self::WorkerToken => 3,
            Self::ManagerToken => 4,
            Self::ConfigValue => 5,
            Self::UnlockKey => 6,
            Self::ApiRootKey => 7,
            Self::AuditKey => 8,
            Self::PendingUnlockKey => 9,
            Self::WorkloadKey => 10,
            Self::Webhook => 11,
            Self::FingerprintKey => 12,
        }
    }
}

/// The context that a sealed value is bound to. Opening it with any other context fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealContext {
    pub cluster: ClusterId,
    pub kind: Kind,
    pub object: ObjectId,
    pub version: u32,
}

impl SealContext {
    /// Returns the associated data to authenticate with the value. Every field has a fixed length.
    fn associated_data(&self, epoch: Epoch) -> Vec<u8> {
        #[cfg(any(test, feature = "planted"))]
        if planted::on(Bug::SealedWithoutAssociatedData) {
            return Vec::new();
        }
        let mut data = Vec::with_capacity(80);
        data.extend_from_slice(b"coffer value v1\0");
        data.extend_from_slice(self.cluster.object().as_bytes());
        data.push(self.kind.number());
        data.extend_from_slice(self.object.as_bytes());
        data.extend_from_slice(&self.version.to_le_bytes());
        data.extend_from_slice(&epoch.0.to_le_bytes());
        data
    }
}

/// A sealed value. It reveals only its length, so it is safe to print and compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// The epoch of the data key that sealed the value.
    pub epoch: Epoch,
    pub nonce: [u8; NONCE_BYTES],
    /// The ciphertext, followed by its tag.
    pub text: Arc<[u8]>,
}

impl Sealed {
    /// Returns the length of the plaintext.
    pub fn value_len(&self) -> usize {
        self.text.len().saturating_sub(TAG_BYTES)
    }
}

/// An error from opening a sealed value. It does not distinguish between a wrong key, a wrong
/// context and modified data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot open the sealed value")]
pub struct OpenError;

/// Seals a value for the given context. The nonce must be unique. It is long enough to be chosen at
/// random.
///
/// # Panics
/// Does not panic in practice, because values are far below the cipher's limit of 256 GiB.
pub fn seal(
    key: DataKey<'_>,
    context: &SealContext,
    nonce: [u8; NONCE_BYTES],
    value: &Plaintext,
) -> Sealed {
    let value = value.expose();
    // Encrypt in the final buffer, because an intermediate copy would have to be wiped.
    let mut text: Arc<[u8]> = repeat_n(0, value.len().saturating_add(TAG_BYTES)).collect();
    let buffer = Arc::get_mut(&mut text).expect("the buffer has not been shared yet");
    let (value_buf, tag_buf) =
        buffer.split_last_chunk_mut::<TAG_BYTES>().expect("there is room for a tag");
    value_buf.copy_from_slice(value);

    let aad = context.associated_data(key.epoch);
    *tag_buf = coffer_aead::encrypt(key.bytes, &nonce, &aad, value_buf);
    wipe_stack();
    Sealed { epoch: key.epoch, nonce, text }
}

/// Overwrites the stack below the caller. Ciphers leave plaintext blocks and derived keys there,
/// which could later leak through the padding of other values built on the stack.
pub fn wipe_stack() {
    zeroize_stack::<STACK_WIPED_BYTES>();
}

/// Opens a sealed value into a buffer of exactly `value_len()` bytes. If authentication fails, the
/// buffer is zeroed.
pub fn open_into(
    key: DataKey<'_>,
    context: &SealContext,
    sealed: &Sealed,
    value: &mut [u8],
) -> Result<(), OpenError> {
    let (text, tag) = sealed.text.split_last_chunk::<TAG_BYTES>().ok_or(OpenError)?;
    if key.epoch != sealed.epoch || value.len() != text.len() {
        return Err(OpenError);
    }

    value.copy_from_slice(text);
    let aad = context.associated_data(key.epoch);
    let is_authentic = coffer_aead::decrypt(key.bytes, &sealed.nonce, &aad, value, tag);
    wipe_stack();
    if !is_authentic {
        value.fill(0);
        return Err(OpenError);
    }
    Ok(())
}

/// Opens a sealed value.
pub fn open(
    key: DataKey<'_>,
    context: &SealContext,
    sealed: &Sealed,
) -> Result<Plaintext, OpenError> {
    let mut value = Zeroizing::new(vec![0; sealed.value_len()].into_boxed_slice());
    open_into(key, context, sealed, &mut value)?;
    Ok(Plaintext(value))
}

#[cfg(test)]
mod tests {
    use std::fmt::{Debug, Display};

    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(Plaintext: Debug, Display, Clone, PartialEq);
    assert_not_impl_any!(DataKey<'static>: Debug, Display, PartialEq);

    const KEY: DataKey<'static> = DataKey { epoch: Epoch(3), bytes: &[7; KEY_BYTES] };

    fn context() -> SealContext {
        SealContext {
            cluster: ClusterId::from_entropy([1; 17]),
            kind: Kind::SecretValue,
            object: ObjectId::from_entropy([2; 17]),
            version: 1,
        }
    }

    fn sealed() -> Sealed {
        seal(KEY, &context(), [9; NONCE_BYTES], &Plaintext::new(b"value".to_vec()))
    }

    #[test]
    fn sealed_value_opens_with_its_context() {
        assert_eq!(open(KEY, &context(), &sealed()).unwrap().expose(), b"value");
    }

    #[test]
    fn sealed_format_is_stable() {
        // The expected bytes were checked against another implementation of the cipher.
        let hex = sealed().text.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
        assert_eq!(hex.concat(), "c8138eff19010ccbdea8dbfb255b2725c3ea5337bb");
        let aad = context().associated_data(Epoch(3));
        assert_eq!(aad.len(), 16 + 25 + 1 + 25 + 4 + 4);
        assert_eq!(&aad[..16], b"coffer value v1\0");
        assert_eq!(aad[aad.len() - 8..], [1, 0, 0, 0, 3, 0, 0, 0]);
    }

    // Covers case 28 in docs/attacks.md.
    #[test]
    fn wrong_context_or_key_is_rejected() {
        let original = context();
        for wrong_context in [
            SealContext { cluster: ClusterId::from_entropy([8; 17]), ..original },
            SealContext { kind: Kind::RootKey, ..original },
            SealContext { object: ObjectId::from_entropy([8; 17]), ..original },
            SealContext { version: 2, ..original },
        ] {
            assert!(open(KEY, &wrong_context, &sealed()).is_err(), "{wrong_context:?}");
        }
        for key in [DataKey { epoch: Epoch(4), ..KEY }, DataKey { bytes: &[8; KEY_BYTES], ..KEY }] {
            assert!(open(key, &original, &sealed()).is_err(), "epoch {:?}", key.epoch);
        }
    }

    // Covers case 27 in docs/attacks.md.
    #[test]
    fn flipped_bit_is_rejected_and_buffer_is_zeroed() {
        for offset in 0..sealed().text.len() {
            let mut text = sealed().text.to_vec();
            text[offset] ^= 1;
            let mut value = [1; 5];
            let altered = Sealed { text: text.into(), ..sealed() };
            assert_eq!(
                open_into(KEY, &context(), &altered, &mut value),
                Err(OpenError),
                "byte {offset}"
            );
            assert_eq!(value, [0; 5], "byte {offset}");
        }
    }

    #[test]
    fn ciphertext_shorter_than_a_tag_is_rejected() {
        let short = Sealed { text: Arc::from([1_u8; 15].as_slice()), ..sealed() };
        assert!(open(KEY, &context(), &short).is_err());
    }

    #[test]
    fn value_sizes_follow_swarms_limits() {
        use Class::{Config, Secret};
        for (class, len, is_valid) in [
            (Secret, 0, false),
            (Secret, 1, true),
            (Secret, 511_999, true),
            (Secret, 512_000, false),
            (Config, 0, false),
            (Config, 1_023_999, true),
            (Config, 1_024_000, false),
        ] {
            assert_eq!(
                Plaintext::new(vec![1; len]).checked(class).is_ok(),
                is_valid,
                "{class} {len} bytes"
            );
        }
    }

    #[test]
    fn kind_numbers_are_stable() {
        use Kind::{
            ApiRootKey, AuditKey, ConfigValue, ManagerToken, PendingUnlockKey, RootKey,
            SecretValue, UnlockKey, WorkerToken,
        };
        let kinds = [
            SecretValue,
            RootKey,
            WorkerToken,
            ManagerToken,
            ConfigValue,
            UnlockKey,
            ApiRootKey,
            AuditKey,
            PendingUnlockKey,
            Kind::Webhook,
            Kind::FingerprintKey,
        ];
        assert_eq!(kinds.map(Kind::number), [1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 12]);
        let cluster_kinds =
            kinds.into_iter().filter(|kind| ![SecretValue, ConfigValue].contains(kind));
        assert!(cluster_kinds.eq(Kind::IN_CLUSTER_RECORD));
    }

    #[test]
    fn wrong_length_buffer_is_rejected_and_untouched() {
        assert_eq!(sealed().value_len(), 5);
        for length in [0, 4, 6] {
            let mut value = vec![1; length];
            assert_eq!(
                open_into(KEY, &context(), &sealed(), &mut value),
                Err(OpenError),
                "{length}"
            );
            assert_eq!(value, vec![1; length]);
        }
    }
}
