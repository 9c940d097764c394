//! The backup file: the cluster's state and its data keys, encrypted to age recipients or with a
//! passphrase. Managers write and restore it. The client checks it by itself, so that the key need
//! not be on any node.

mod encryption;
mod format;

use std::io::Read;

use coffer_core::id::ObjectId;
use coffer_core::keys::seal::{self, DataKey, Epoch, KEY_BYTES, Kind, SealContext, Sealed};
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_proto::stored::snapshot_record::Record;
use coffer_proto::{bound, stored, v1};

pub use encryption::{Key, KeyError, Lock, LockError, UnlockError};
pub use format::{FormatError, Header, Reader, Writer};

/// An error from checking a backup.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("cannot open the backup: {0}")]
    Unlock(#[from] UnlockError),
    #[error("cannot open the backup: {0}")]
    Format(#[from] FormatError),
}

/// Reads only the header. The rest of the file may be damaged or missing.
pub fn read_header(file: impl Read, key: Key) -> Result<Header, VerifyError> {
    Ok(Reader::start(key.open(file)?)?.1)
}

/// Reads a whole backup, and decrypts every version of every secret and config. Returns the header
/// and the number of versions.
pub fn verify(file: impl Read, key: Key) -> Result<(Header, usize), VerifyError> {
    let (mut reader, header) = Reader::start(key.open(file)?)?;
    let keyring = reader.read_keyring()?;

    let mut values = 0;
    loop {
        let offset = reader.offset();
        let invalid = |reason| FormatError::Content { offset, reason };
        let Some(bytes) = reader.read_record()? else { return Ok((header, values)) };

        let decoded = bound::decode_stored::<stored::SnapshotRecord>(bytes.as_slice());
        let Ok(stored::SnapshotRecord { record: Some(record) }) = decoded else {
            return Err(invalid("invalid record, or one from a newer version").into());
        };

        if let Record::Value(object)
        | Record::DeletedSecret(stored::DeletedSecret { secret: Some(object), .. }) = record
        {
            decrypt_versions(&header, &keyring, &object)
                .ok_or_else(|| invalid("a value cannot be decrypted with the backup's keys"))?;
            values += object.versions.len();
        }
    }
}

fn decrypt_versions(header: &Header, keyring: &[u8], object: &stored::Secret) -> Option<()> {
    let kind = Kind::of_values(if object.class == 0 { Class::Secret } else { Class::Config });
    let id = ObjectId::parse(&object.id).ok()?;
    for version in &object.versions {
        let stored::Sealed { epoch, nonce, text } = version.sealed.as_ref()?;
        // The keyring is a count, followed by pairs of an epoch and a key.
        let mut entries = keyring.get(4..)?.as_chunks::<{ 4 + KEY_BYTES }>().0.iter();
        let bytes =
            entries.find_map(|entry| entry.strip_prefix(&epoch.to_le_bytes()))?.try_into().ok()?;
        let sealed = Sealed {
            epoch: Epoch(*epoch),
            nonce: nonce.as_slice().try_into().ok()?,
            text: text.as_ref().into(),
        };
        let context =
            SealContext { cluster: header.cluster, kind, object: id, version: version.number };
        seal::open(DataKey { epoch: sealed.epoch, bytes }, &context, &sealed).ok()?;
    }
    Some(())
}

impl From<Header> for v1::BackupHeader {
    fn from(header: Header) -> Self {
        Self {
            cluster_id: header.cluster.to_string(),
            node_id: header.node.to_string(),
            recovery_epoch: header.recovery_epoch,
            index: header.index,
            taken_at: saturate(header.taken_at.nanos()),
            secrets: header.secrets,
            configs: header.configs,
            services: header.services,
            volumes: header.volumes,
            nodes: header.nodes,
        }
    }
}

#[cfg(test)]
mod tests;
