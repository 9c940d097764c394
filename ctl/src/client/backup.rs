//! Streaming backup calls. Requests that carry a key or passphrase are wiped after encoding.

use std::fs::File;
use std::io::{self, Read};
use std::sync::{Arc, Mutex, PoisonError};

use coffer_core::number::saturate;
use coffer_proto::client::{self, Method};
use coffer_proto::codec::Decode;
use coffer_proto::{api, v1};
use futures_util::stream;
use tonic::{Request, Streaming};
use zeroize::{Zeroize, Zeroizing};

use super::{BackupHeader, CallError, Client, ResponseStream, invalid_response};
use crate::args::UpdateClusterArgs;
use crate::client::PendingKey;
use crate::codec::{Wipe, Wiped};
use crate::limits::{BACKUP_CHUNK_BYTES, BACKUP_DEADLINE, KEY_DERIVATION_DEADLINE};

/// The credential that decrypts a backup: an age identity (private key) or a passphrase. Only one
/// of the two is set.
pub(crate) struct BackupKey {
    pub(crate) identity: Zeroizing<Vec<u8>>,
    pub(crate) passphrase: Zeroizing<Vec<u8>>,
}

/// The result of `backup restore`.
pub(crate) struct RestoreResult {
    pub(crate) header: BackupHeader,
    pub(crate) node_id: String,
    pub(crate) recovery_epoch: u32,
    /// The new unlock key, if autolock is enabled.
    pub(crate) unlock_key: Option<PendingKey>,
}

/// A stream of backup data.
type BackupChunks = ResponseStream<v1::SaveBackupResponse, v1::SaveBackupResponse>;

impl Wipe for v1::SaveBackupRequest {
    fn wipe(&mut self) {
        self.passphrase.zeroize();
    }
}

impl Wipe for v1::BackupPiece {
    fn wipe(&mut self) {
        self.identity.zeroize();
        self.passphrase.zeroize();
    }
}

/// An iterator over a file's chunks, preceded by a message that carries the key. A read error ends
/// the stream early. The daemon sees only a truncated file, so the real error is stored in
/// `read_error`.
struct FileChunks {
    first: Option<v1::BackupPiece>,
    file: Box<dyn Read + Send + Sync>,
    read_error: SharedReadError,
}

type SharedReadError = Arc<Mutex<Option<io::Error>>>;

impl Iterator for FileChunks {
    type Item = Wiped<v1::BackupPiece>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.first.take() {
            return Some(Wiped(first));
        }
        let mut data = Vec::new();
        let max_bytes = saturate::<u64>(BACKUP_CHUNK_BYTES);
        match self.file.by_ref().take(max_bytes).read_to_end(&mut data) {
            Ok(0) => None,
            Ok(_) => Some(Wiped(v1::BackupPiece { data, ..v1::BackupPiece::default() })),
            Err(error) => {
                *self.read_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
                None
            }
        }
    }
}

impl Client {
    /// Updates the backup schedule, keeping any omitted settings. A dry run only validates the
    /// change.
    pub(crate) async fn schedule_backups(
        &self,
        args: &UpdateClusterArgs,
        dry_run: bool,
    ) -> Result<(), CallError> {
        let request = v1::ScheduleBackupsRequest {
            every_secs: args.backup_every,
            keep: args.backup_keep,
            recipients: args.backup_recipient.clone(),
            dir: args.backup_dir.clone(),
            dry_run,
        };
        self.call(api::backup::SCHEDULE, request).await?;
        Ok(())
    }

    /// Requests an encrypted backup, and returns its header and a stream of its contents.
    pub(crate) async fn save_backup(
        &self,
        recipients: Vec<String>,
        mut passphrase: Zeroizing<Vec<u8>>,
        stale: bool,
    ) -> Result<(BackupHeader, BackupChunks), CallError> {
        let has_passphrase = !passphrase.is_empty();
        let passphrase = std::mem::take(&mut *passphrase);
        let request = Wiped(v1::SaveBackupRequest { recipients, passphrase, stale });
        let call = self.stream(api::backup::SAVE, request);
        let mut responses = ResponseStream::new(&self.host, self.request(call).await?, false, Ok);
        let first =
            responses.next().await?.ok_or_else(|| invalid_response("the stream is empty"))?;
        if has_passphrase {
            responses = responses.with_min_timeout(KEY_DERIVATION_DEADLINE);
        }
        Ok((require_header(first.header)?, responses))
    }

    /// Restores a cluster onto this node.
    pub(crate) async fn restore_backup(
        &self,
        key: BackupKey,
        options: v1::BackupPiece,
        file: File,
    ) -> Result<RestoreResult, SendError> {
        let v1::RestoreBackupResponse { header, node_id, recovery_epoch, pending_key } =
            self.send_file(api::backup::RESTORE, key, options, Box::new(file)).await?;
        let unlock_key = pending_key.map(super::pending_key).transpose()?;
        Ok(RestoreResult { header: require_header(header)?, node_id, recovery_epoch, unlock_key })
    }

    /// Restores individual secrets into the running cluster.
    pub(crate) async fn restore_secrets(
        &self,
        key: BackupKey,
        only: Vec<String>,
        file: File,
    ) -> Result<v1::RestoreSecretsResponse, SendError> {
        let options = v1::BackupPiece { only, ..Default::default() };
        self.send_file(api::backup::RESTORE_SECRETS, key, options, Box::new(file)).await
    }

    /// Streams a backup file and its decryption key to the daemon.
    async fn send_file<R: Decode>(
        &self,
        method: Method<Streaming<v1::BackupPiece>, R>,
        mut key: BackupKey,
        options: v1::BackupPiece,
        file: Box<dyn Read + Send + Sync>,
    ) -> Result<R, SendError> {
        let first = v1::BackupPiece {
            identity: std::mem::take(&mut *key.identity),
            passphrase: std::mem::take(&mut *key.passphrase),
            ..options
        };
        let read_error = SharedReadError::default();
        let chunks = FileChunks { first: Some(first), file, read_error: Arc::clone(&read_error) };
        let mut grpc = self.grpc();
        let future =
            client::client_streaming(&mut grpc, method.path(), Request::new(stream::iter(chunks)));
        let response = self.request_within(BACKUP_DEADLINE, future).await;
        let read_error = read_error.lock().unwrap_or_else(PoisonError::into_inner).take();
        read_error.map_or_else(|| Ok(response?), |error| Err(SendError::Read(error)))
    }
}

/// An error from sending a backup file to the daemon.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot read the whole file")]
    Read(io::Error),
}

fn require_header(wire: Option<BackupHeader>) -> Result<BackupHeader, CallError> {
    let header = wire.filter(|header| !header.cluster_id.is_empty());
    header.ok_or_else(|| invalid_response("the backup's header is missing"))
}
