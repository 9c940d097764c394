//! Writes a backup from a view and its keys, and reads one back while checking that every sealed
//! value decrypts.

use std::io::{self, Read, Write};
use std::time::Duration;

pub use coffer_backup::{FormatError, Header, Key, KeyError, Lock, LockError, UnlockError};
use coffer_backup::{Reader, Writer};
use coffer_core::cluster::Cluster;
use coffer_core::keys::seal::{self, SealContext, Sealed};
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::state::State;
use coffer_raft::{CodecError, IncompleteError, View, ViewReader};
use coffer_storage::keyring::{Keyring, KeyringError};
use tokio::time::sleep;

use crate::manager::{CallError, Manager};

/// The number of times to check for a data key that the state already uses but that this manager
/// has not received yet.
const KEY_ATTEMPTS: u32 = 50;
const KEYS_WAIT: Duration = Duration::from_millis(100);

/// An error from preparing a backup.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(
        "this manager is missing data keys that the backup needs: take the backup on another manager"
    )]
    KeysMissing,
    #[error("there is no cluster yet")]
    NoCluster,
}

/// An error from opening a backup. Nothing has been changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot open the backup: {0}")]
    Unlock(#[from] UnlockError),
    #[error("cannot open the backup: {0}")]
    Format(#[from] FormatError),
    #[error("cannot open the backup: its keys cannot be parsed")]
    Keyring(#[from] KeyringError),
    #[error("cannot open the backup: offset {offset}: invalid record: {source}")]
    Record {
        offset: u64,
        #[source]
        source: CodecError,
    },
    #[error("cannot open the backup: {0}")]
    Incomplete(#[from] IncompleteError),
    #[error("cannot open the backup: its header does not match its contents")]
    Header,
    #[error(
        "cannot open the backup: a value sealed under epoch {epoch} cannot be decrypted with the backup's keys"
    )]
    Value { epoch: u32 },
}

/// The contents of a backup.
pub struct Contents {
    pub header: Header,
    pub keyring: Keyring,
    pub view: View,
}

/// Returns a backup header, a view of the state, and the keys that decrypt it.
pub async fn save(
    manager: &Manager,
    is_stale: bool,
) -> Result<(Header, View, std::sync::Arc<Keyring>), SaveError> {
    for _ in 0..KEY_ATTEMPTS {
        let view = if is_stale { manager.consensus().view() } else { manager.read().await? };
        let ring = manager.keys().ring();
        // Check that the keyring has the view's keys. The view was taken first, so this also
        // detects a key that has been destroyed since then.
        let epochs = [view.state.oldest_epoch(), view.state.epoch()];
        if epochs.into_iter().all(|epoch| ring.key(epoch).is_some()) {
            let cluster = view.state.cluster().ok_or(SaveError::NoCluster)?;
            let header = Header {
                node: manager.node_id(),
                recovery_epoch: manager.membership().recovery_epoch,
                taken_at: manager.wall_time(),
                ..build_header(cluster, &view.state)
            };
            return Ok((header, view, ring));
        }
        sleep(KEYS_WAIT).await;
    }
    Err(SaveError::KeysMissing)
}

/// Builds the header fields that derive from the state. The caller fills in the node and the time.
fn build_header(cluster: &Cluster, state: &State) -> Header {
    Header {
        cluster: cluster.id,
        node: coffer_core::id::NodeId::from_entropy([0; 17]),
        recovery_epoch: 0,
        index: state.index(),
        taken_at: state.clock(),
        secrets: saturate::<u64>(state.of_class(Class::Secret).len()),
        configs: saturate::<u64>(state.of_class(Class::Config).len()),
        services: saturate::<u64>(state.services().len() - state.volumes().count()),
        volumes: saturate::<u64>(state.volumes().count()),
        nodes: saturate::<u64>(state.nodes().count()),
    }
}

/// Writes a backup.
pub fn write(
    out: impl Write,
    lock: Lock,
    header: Header,
    view: &View,
    ring: &Keyring,
) -> io::Result<()> {
    // `backup verify` decrypts only secrets and configs, so check the cluster's own keys here.
    open_internal(&view.state, ring).map_err(io::Error::other)?;
    let mut writer = Writer::start(lock.seal(out)?, header, &ring.danger_to_body())?;
    view.push_records(|record| writer.write_record(record))?;
    writer.finish()?.finish()?.flush()
}

/// Reads a whole backup and decrypts every value in it.
pub fn open(file: impl Read, key: Key) -> Result<Contents, OpenError> {
    let (mut reader, header) = Reader::start(key.open(file)?)?;
    let keyring = Keyring::from_body(&reader.read_keyring()?)?;
    let mut view_reader = ViewReader::default();
    loop {
        let offset = reader.offset();
        let Some(record) = reader.read_record()? else { break };
        view_reader.add_record(&record).map_err(|source| OpenError::Record { offset, source })?;
    }
    let view = view_reader.finish()?;
    let cluster = view.state.cluster().ok_or(OpenError::Header)?;
    let node = header.node;
    let recovery_epoch = header.recovery_epoch;
    let taken_at = header.taken_at;
    let expected = Header { node, recovery_epoch, taken_at, ..build_header(cluster, &view.state) };
    if expected != header {
        return Err(OpenError::Header);
    }
    open_all(cluster, &view.state, &keyring)?;
    Ok(Contents { header, keyring, view })
}

fn decrypt(keyring: &Keyring, context: &SealContext, sealed: &Sealed) -> Result<(), OpenError> {
    let opened = keyring.key(sealed.epoch).and_then(|key| seal::open(key, context, sealed).ok());
    opened.map(drop).ok_or(OpenError::Value { epoch: sealed.epoch.0 })
}

fn open_internal(state: &State, keyring: &Keyring) -> Result<(), OpenError> {
    for (_, context, sealed) in state.internal_sealed() {
        decrypt(keyring, &context, sealed)?;
    }
    Ok(())
}

/// Decrypts every sealed value once.
fn open_all(cluster: &Cluster, state: &State, keyring: &Keyring) -> Result<(), OpenError> {
    open_internal(state, keyring)?;
    for class in [Class::Secret, Class::Config] {
        for object in state.objects_including_deleted(class) {
            for version in &object.versions {
                let kind = seal::Kind::of_values(class);
                let number = version.number;
                let context =
                    SealContext { cluster: cluster.id, kind, object: object.id, version: number };
                decrypt(keyring, &context, &version.sealed)?;
            }
        }
    }
    Ok(())
}
