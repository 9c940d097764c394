//! The `Backup` service, which saves and restores backups as streams. Encryption and
//! decryption run on separate threads, because scrypt and large states are slow.

use std::io::{self, BufWriter, Read, Write};
use std::pin::Pin;
use std::time::Duration;

use coffer_core::cluster::backups::{BackupChange, ScheduleChange};
use coffer_core::cluster::restore::RestoreChange;
use coffer_core::limits::{
    BACKUP_KEY_BYTES_MAX, BACKUP_PIECE_BYTES, BACKUP_PIECE_MS_MAX, BACKUPS_AT_ONCE, BATCH_MAX,
};
use coffer_core::name::SecretName;
use coffer_core::node::Role;
use coffer_core::state::command::{Action, ClusterAction};
use coffer_manager::recovery::backup::{self, Key, Lock};
use coffer_proto::v1;
use coffer_proto::v1::backup_server::Backup;
use futures_util::Stream;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use zeroize::Zeroizing;

use super::cluster::{pending_key, would_change};
use crate::api::convert::{self, request_context};
use crate::api::errors;
use crate::api::request_error::RequestError;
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
    type SaveStream = Pin<Box<dyn Stream<Item = Result<v1::SaveBackupResponse, Status>> + Send>>;

    async fn save(
        &self,
        request: Request<v1::SaveBackupRequest>,
    ) -> Result<Response<Self::SaveStream>, Status> {
        let v1::SaveBackupRequest { recipients, passphrase, stale } = request.into_inner();
        let passphrase = Zeroizing::new(passphrase);
        let lock = Lock::new(&recipients, &passphrase);
        let lock = lock.map_err(|error| Status::invalid_argument(error.to_string()))?;

        let permit = acquire_permit(&ROOT_PERMITS)?;
        let manager = self.manager()?;
        let saved = backup::save(&manager, stale).await;
        let (header, view, keyring) = saved.map_err(|error| errors::save_status(&error))?;

        let (sender, receiver) = mpsc::channel(PIECES_WAITING_MAX);
        let first = v1::SaveBackupResponse { header: Some(header.into()), data: Vec::new() };
        sender
            .try_send(Ok(first))
            .map_err(|_| Status::internal("the response stream is closed"))?;

        spawn_blocking(move || {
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
    ) -> Result<Response<v1::RestoreBackupResponse>, Status> {
        if self.manager().is_ok() {
            return Err(errors::init_status(&InitError::Exists));
        }
        let is_owner = convert::is_owner(&request);
        let (contents, options) = read_upload(request, |file, key| {
            backup::open(file, key).map_err(|error| errors::backup_status(&error))
        })
        .await?;

        let volumes = self.volumes_to_enable(options.volumes, is_owner)?;
        let restored =
            Box::pin(self.restore(contents, &options.advertise_addr, &options.replaces)).await;
        let restored = restored.map_err(|error| errors::init_status(&error))?;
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
    ) -> Result<Response<v1::FinishRestoreResponse>, Status> {
        let context = request_context(&request, &[])?;
        let (manager, view) = self.view().await?;
        let restore = view.state.last_restore();
        if restore.epoch == 0 {
            return Err(Status::failed_precondition("this cluster was not restored from a backup"));
        }

        if request.get_ref().confirm_nodes {
            manager.act_for(context.clone(), RestoreChange::ConfirmNodes.into()).await?;
        }
        if request.get_ref().accept_versions {
            manager.act_for(context, RestoreChange::AcceptVersions.into()).await?;
        }

        let dormant = restore.dormant_nodes().map(|node| v1::DormantNode {
            id: node.id.to_string(),
            hostname: node.hostname.clone(),
            was_manager: node.role == Role::Manager,
        });
        let newer_files =
            view.state.newer_files().map(|(_, file)| file).take(FILES_LISTED_MAX).collect();
        Ok(Response::new(v1::FinishRestoreResponse {
            dormant_nodes: dormant.collect(),
            newer_files,
        }))
    }

    async fn restore_secrets(
        &self,
        request: Request<Streaming<v1::BackupPiece>>,
    ) -> Result<Response<v1::RestoreSecretsResponse>, Status> {
        let context = request_context(&request, &[])?;
        let (contents, RestoreOptions { only, .. }) = read_upload(request, |file, key| {
            backup::open(file, key).map_err(|error| errors::backup_status(&error))
        })
        .await?;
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
    ) -> Result<Response<v1::ScheduleBackupsResponse>, Status> {
        let context = request_context(&request, &[])?;
        let (manager, view) = self.view().await?;
        let before = view.state.cluster().and_then(|cluster| cluster.backups.schedule.clone());
        let v1::ScheduleBackupsRequest { every_secs, keep, recipients, dir, dry_run } =
            request.into_inner();

        let is_paused = view.state.cluster().is_some_and(|cluster| cluster.backups.is_paused);
        if is_paused && every_secs.is_none() {
            return Err(Status::failed_precondition(
                "the schedule came from a backup, and is paused. To change and confirm it, add --backup-every",
            ));
        }

        let schedule = ScheduleChange { every_secs, keep, recipients, dir }.apply_to(before);
        let schedule = schedule.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if let Some(schedule) = &schedule {
            let lock = Lock::new(&schedule.recipients, &Zeroizing::new(Vec::new()));
            lock.map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        if dry_run {
            return would_change(&manager, &context, Some("schedule backups")).await;
        }
        let index = manager
            .act_for(context, Action::Cluster(ClusterAction::Backup(BackupChange::Set(schedule))))
            .await?
            .index;
        Ok(Response::new(v1::ScheduleBackupsResponse { index }))
    }
}

/// Runs `process` on an uploaded backup, using the key in its first chunk. Returns the result and
/// the options from the request.
async fn read_upload<T: Send + 'static>(
    request: Request<Streaming<v1::BackupPiece>>,
    process: impl FnOnce(UploadReader, Key) -> Result<T, Status> + Send + 'static,
) -> Result<(T, RestoreOptions), Status> {
    let is_owner = convert::is_owner(&request);
    let mut chunks = request.into_inner();
    let first = read_next_chunk(&mut chunks).await?;
    let first = first.ok_or_else(|| Status::invalid_argument("the backup is missing"))?;
    let v1::BackupPiece { identity, passphrase, advertise_addr, only, replaces, volumes, data } =
        first;

    let identity = Zeroizing::new(identity);
    let passphrase = Zeroizing::new(passphrase);
    if identity.len().max(passphrase.len()) > BACKUP_KEY_BYTES_MAX {
        return Err(Status::invalid_argument("the key is too long"));
    }
    let key = Key::new(&identity, &passphrase);
    let key = key.map_err(|error| Status::invalid_argument(error.to_string()))?;
    drop((identity, passphrase));

    let permit = acquire_permit(if is_owner { &ROOT_PERMITS } else { &NON_ROOT_PERMITS })?;
    let (sender, receiver) = mpsc::channel(PIECES_WAITING_MAX);
    let file = UploadReader { receiver, piece: data, offset: 0 };
    let task = spawn_blocking(move || {
        let _permit = permit;
        process(file, key)
    });

    let mut upload_error = None;
    loop {
        match read_next_chunk(&mut chunks).await {
            // Drain the upload even if the file was rejected early, because the client only sees
            // the error afterward.
            Ok(Some(chunk)) => drop(sender.send(Ok(chunk.data)).await),
            Ok(None) => break,
            Err(status) => {
                // Send an error, so that the reader does not mistake the failed upload for the end
                // of the file.
                sender.send(Err(io::ErrorKind::ConnectionAborted.into())).await.ok();
                upload_error = Some(status);
                break;
            }
        }
    }
    drop(sender);

    let result = task.await.map_err(|error| Status::internal(error.to_string()))?;
    match upload_error {
        Some(status) => Err(status),
        None => Ok((result?, RestoreOptions { advertise_addr, only, replaces, volumes })),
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
