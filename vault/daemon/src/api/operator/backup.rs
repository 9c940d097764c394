//! The `Backup` service, which saves and restores backups as streams. Encryption and
//! decryption run on separate threads, because scrypt and large states are slow.

use std::io::{self, BufWriter, Read, Write};
use std::time::Duration;

use coffer_core::cluster::backups::{BackupChange, ScheduleChange};
use coffer_core::cluster::restore::RestoreChange;
use coffer_core::limits::{
    BACKUP_KEY_BYTES_MAX, BACKUP_PIECE_BYTES, BACKUP_PIECE_MS_MAX, BACKUPS_AT_ONCE, BATCH_MAX,
};
use coffer_core::name::SecretName;
use coffer_core::node::Role;
use coffer_core::state::command::{Action, ClusterAction};
use coffer_manager::recovery::backup::{self, Contents, Key, Lock};
use coffer_proto::v1;
use coffer_proto::v1::backup_server::Backup;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use zeroize::Zeroizing;

use super::cluster::{pending_key, would_change};
use crate::api::admission::ResponseStream;
use crate::api::convert::{self, request_context};
use crate::api::errors::{internal, invalid};
use crate::api::request_error::RequestError;
use crate::api::{Reply, errors};
use crate::node::{Daemon, InitError};

/// The number of chunks buffered between the socket and the thread that encrypts or decrypts.
const PIECES_WAITING_MAX: usize = 4;
const FILES_LISTED_MAX: usize = 1_000;
const PIECE_TIMEOUT: Duration = Duration::from_millis(BACKUP_PIECE_MS_MAX);

/// Root has its own permits, so that other callers cannot exhaust them.
static ROOT_PERMITS: Semaphore = Semaphore::const_new(BACKUPS_AT_ONCE);
static NON_ROOT_PERMITS: Semaphore = Semaphore::const_new(BACKUPS_AT_ONCE);

type ChunkSender = mpsc::Sender<Result<v1::SaveBackupResponse, Status>>;

/// The options in the first chunk of an upload.
struct RestoreOptions {
    advertise_addr: String,
    only: Vec<String>,
    replaces: String,
    volumes: bool,
}

fn acquire_permit(permits: &'static Semaphore) -> Result<SemaphorePermit<'static>, Status> {
    let busy = |_| Status::resource_exhausted("too many backups are in progress: try again later");
    permits.try_acquire().map_err(busy)
}

impl Backup for Daemon {
    type SaveStream = ResponseStream<v1::SaveBackupResponse>;

    async fn save(&self, request: Request<v1::SaveBackupRequest>) -> Reply<Self::SaveStream> {
        let v1::SaveBackupRequest { recipients, passphrase, stale } = request.into_inner();
        let passphrase = Zeroizing::new(passphrase);
        let lock = Lock::new(&recipients, &passphrase).map_err(invalid)?;

        let permit = acquire_permit(&ROOT_PERMITS)?;
        let manager = self.manager()?;
        let (header, view, keyring) =
            backup::save(&manager, stale).await.map_err(errors::save_status)?;

        let (sender, receiver) = mpsc::channel(PIECES_WAITING_MAX);
        // The header goes ahead of the file, in a message of its own.
        let first = v1::SaveBackupResponse { header: Some(header.into()), data: Vec::new() };
        sender.try_send(Ok(first)).map_err(|_| internal("the response stream is closed"))?;

        spawn_blocking(move || {
            // Hold the permit until the backup is written, which is after this call returns.
            let _permit = permit;
            let writer =
                BufWriter::with_capacity(BACKUP_PIECE_BYTES, DownloadWriter(sender.clone()));
            if let Err(error) = backup::write(writer, lock, header, &view, &keyring) {
                tracing::warn!(%error, "cannot finish writing a backup");
                // The client may have disconnected.
                sender.blocking_send(Err(Status::internal(error.to_string()))).ok();
            }
        });

        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn restore(
        &self,
        request: Request<Streaming<v1::BackupPiece>>,
    ) -> Reply<v1::RestoreBackupResponse> {
        if self.manager().is_ok() {
            return Err(errors::init_status(InitError::Exists));
        }
        let is_owner = convert::is_owner(&request);
        let (contents, options) = open_upload(request).await?;

        let volumes = self.volumes_to_enable(options.volumes, is_owner)?;
        let restored =
            Box::pin(self.restore(contents, &options.advertise_addr, &options.replaces)).await;
        let restored = restored.map_err(errors::init_status)?;
        super::cluster::enable(volumes);

        Ok(Response::new(v1::RestoreBackupResponse {
            header: Some(restored.header.into()),
            node_id: restored.node_id.to_string(),
            recovery_epoch: restored.recovery_epoch,
            pending_key: restored.locked.as_ref().map(pending_key),
        }))
    }

    async fn finish_restore(
        &self,
        request: Request<v1::FinishRestoreRequest>,
    ) -> Reply<v1::FinishRestoreResponse> {
        let context = request_context(&request);
        let (manager, view) = self.view().await?;
        let restore = view.state.last_restore();
        let was_restored = restore.epoch > 0;
        if !was_restored {
            return Err(Status::failed_precondition("this cluster was not restored from a backup"));
        }

        if request.get_ref().confirm_nodes {
            manager.act_for(context.clone(), RestoreChange::ConfirmNodes.into()).await?;
        }
        if request.get_ref().accept_versions {
            manager.act_for(context, RestoreChange::AcceptVersions.into()).await?;
        }

        // Report what was pending before these changes.
        let dormant = restore.dormant_nodes().map(|node| v1::DormantNode {
            id: node.id.to_string(),
            hostname: node.hostname.clone(),
            was_manager: node.role == Role::Manager,
        });
        let dormant_nodes = dormant.collect();
        let newer_files =
            view.state.newer_files().map(|(_, file)| file).take(FILES_LISTED_MAX).collect();
        Ok(Response::new(v1::FinishRestoreResponse { dormant_nodes, newer_files }))
    }

    async fn restore_secrets(
        &self,
        request: Request<Streaming<v1::BackupPiece>>,
    ) -> Reply<v1::RestoreSecretsResponse> {
        let context = request_context(&request);
        let (contents, RestoreOptions { only, .. }) = open_upload(request).await?;
        if only.len() > BATCH_MAX {
            return Err(RequestError::Batch { count: only.len() }.into());
        }
        let names: Result<Vec<_>, _> = only.iter().map(|name| SecretName::parse(name)).collect();
        let names = names.map_err(RequestError::from)?;
        let manager = self.manager()?;
        let restored = Box::pin(manager.restore_secrets(context, contents, &names)).await?;
        let secrets = restored
            .into_iter()
            .map(|(name, number)| v1::RestoredSecret { name: name.to_string(), number });
        Ok(Response::new(v1::RestoreSecretsResponse { secrets: secrets.collect() }))
    }

    async fn schedule(
        &self,
        request: Request<v1::ScheduleBackupsRequest>,
    ) -> Reply<v1::ScheduleBackupsResponse> {
        let context = request_context(&request);
        let (manager, view) = self.view().await?;
        let backups = view.state.cluster().map(|cluster| &cluster.backups);
        let v1::ScheduleBackupsRequest { every_secs, keep, recipients, dir, dry_run } =
            request.into_inner();

        if backups.is_some_and(|backups| backups.is_paused) && every_secs.is_none() {
            return Err(Status::failed_precondition(
                "the schedule came from a backup, and is paused. \
                 To change and confirm it, add --backup-every",
            ));
        }

        let previous = backups.and_then(|backups| backups.schedule.clone());
        let change = ScheduleChange { every_secs, keep, recipients, dir };
        let schedule = change.apply_to(previous).map_err(invalid)?;
        if let Some(schedule) = &schedule {
            // Reject invalid recipients now, and not when the first backup is due.
            Lock::new(&schedule.recipients, &Zeroizing::new(Vec::new())).map_err(invalid)?;
        }

        if dry_run {
            return would_change(&manager, &context, Some("schedule backups")).await;
        }
        let action = Action::Cluster(ClusterAction::Backup(BackupChange::Set(schedule)));
        let index = manager.act_for(context, action).await?.index;
        Ok(Response::new(v1::ScheduleBackupsResponse { index }))
    }
}

/// Decrypts an uploaded backup. The key and the options are in its first chunk.
async fn open_upload(
    request: Request<Streaming<v1::BackupPiece>>,
) -> Result<(Contents, RestoreOptions), Status> {
    let is_owner = convert::is_owner(&request);
    let mut chunks = request.into_inner();
    let Some(first) = read_next_chunk(&mut chunks).await? else {
        return Err(Status::invalid_argument("the backup is missing"));
    };
    let v1::BackupPiece { identity, passphrase, advertise_addr, only, replaces, volumes, data } =
        first;
    let key = parse_key(Zeroizing::new(identity), Zeroizing::new(passphrase))?;

    let permit = acquire_permit(if is_owner { &ROOT_PERMITS } else { &NON_ROOT_PERMITS })?;
    let (sender, receiver) = mpsc::channel(PIECES_WAITING_MAX);
    let file = UploadReader { receiver, piece: data, offset: 0 };
    let decryption = spawn_blocking(move || {
        let _permit = permit;
        backup::open(file, key).map_err(invalid)
    });

    let uploaded = forward_chunks(&mut chunks, sender).await;
    let decrypted = decryption.await.map_err(internal)?;
    // A failed upload also makes the decryption fail, so report the upload's error first.
    uploaded?;
    Ok((decrypted?, RestoreOptions { advertise_addr, only, replaces, volumes }))
}

fn parse_key(identity: Zeroizing<Vec<u8>>, passphrase: Zeroizing<Vec<u8>>) -> Result<Key, Status> {
    if identity.len().max(passphrase.len()) > BACKUP_KEY_BYTES_MAX {
        return Err(Status::invalid_argument("the key is too long"));
    }
    Key::new(&identity, &passphrase).map_err(invalid)
}

/// Passes the rest of an upload to an `UploadReader`.
async fn forward_chunks(
    chunks: &mut Streaming<v1::BackupPiece>,
    reader: mpsc::Sender<io::Result<Vec<u8>>>,
) -> Result<(), Status> {
    loop {
        match read_next_chunk(chunks).await {
            // Drain the upload even if the file was rejected early, because the client only sees
            // the error afterward.
            Ok(Some(chunk)) => drop(reader.send(Ok(chunk.data)).await),
            Ok(None) => return Ok(()),
            Err(status) => {
                // Send an error, so that the reader does not mistake the failed upload for the end
                // of the file.
                reader.send(Err(io::ErrorKind::ConnectionAborted.into())).await.ok();
                return Err(status);
            }
        }
    }
}

async fn read_next_chunk(
    chunks: &mut Streaming<v1::BackupPiece>,
) -> Result<Option<v1::BackupPiece>, Status> {
    let timeout_error =
        |_| Status::deadline_exceeded("timed out waiting for the next chunk of the backup");
    timeout(PIECE_TIMEOUT, chunks.message()).await.map_err(timeout_error)?
}

/// A writer that streams bytes to the client.
struct DownloadWriter(ChunkSender);

impl Write for DownloadWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = v1::SaveBackupResponse { header: None, data: bytes.to_vec() };
        let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        self.0.blocking_send(Ok(chunk)).map_err(broken_pipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader for the bytes that the client uploads.
struct UploadReader {
    receiver: mpsc::Receiver<io::Result<Vec<u8>>>,
    piece: Vec<u8>,
    offset: usize,
}

impl Read for UploadReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.offset == self.piece.len() {
            match self.receiver.blocking_recv() {
                None => return Ok(0),
                Some(chunk) => (self.piece, self.offset) = (chunk?, 0),
            }
        }
        let rest = &self.piece[self.offset..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        self.offset += count;
        Ok(count)
    }
}
