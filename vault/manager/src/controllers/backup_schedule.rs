//! Scheduled backups. The leader assigns each backup to a manager, that manager writes it, and the
//! result is recorded in the cluster state. A file gets its final name only after it has been
//! flushed and verified.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::backups::{BackupChange, Candidate, PendingBackup, Schedule};
use coffer_core::id::{ClusterId, NodeId};
use coffer_core::node::NodeStatus;
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_core::state::command::{Action, ClusterAction};
use coffer_core::time::Timestamp;
use coffer_os::disk_space::RESERVE_BYTES;
use coffer_os::sandbox;
use coffer_raft::View;
use coffer_storage::keyring::Keyring;
use ring::digest::{Context, Digest, SHA256};
use rustix::fs::Advice;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::{Controller, Next};
use crate::manager::Manager;
use crate::recovery::backup::{Header, Lock, LockError, SaveError, save, write};

/// The interval between checks for a due backup.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The first line of every age file.
const AGE: &[u8] = b"age-encryption.org/v1\n";
/// The start of a recipient stanza in an age header. There is one stanza for each recipient.
const STANZA: &[u8] = b"\n-> X25519 ";
/// The maximum size of a file's header, including all recipient stanzas.
const HEAD_BYTES_MAX: u64 = 16 << 10;

/// An error from a scheduled backup.
#[derive(Debug, thiserror::Error)]
pub enum ScheduledBackupError {
    #[error(transparent)]
    Save(#[from] SaveError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("{what} {path} failed: {source}")]
    Io { what: &'static str, path: String, source: io::Error },
    #[error("{path} is writable by other users; run 'chmod go-w {path}'")]
    Open { path: String },
    #[error("not enough space in {path}: {free} bytes are free, but {needed} are needed")]
    Space { path: String, free: u64, needed: u64 },
    #[error("the data read back from {path} differs from what was written: check the disk")]
    Differs { path: String },
    #[error("the backup was aborted")]
    Aborted,
}

/// The controller that assigns and writes scheduled backups.
#[derive(Default)]
pub struct BackupSchedule {
    last_started: Option<PendingBackup>,
}

impl Controller for BackupSchedule {
    const NAME: &'static str = "backup-schedule";
    const RETRY: Duration = POLL_INTERVAL;
    type Watched = ();
    type Error = ScheduledBackupError;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        _view: &View,
        is_leader: bool,
    ) -> Result<Next, ScheduledBackupError> {
        let view = manager.consensus().view();
        if is_leader {
            assign_next(manager, &view).await;
        }
        let local_id = manager.node_id();
        if let Some(cluster) = view.state.cluster()
            && let Some(schedule) = &cluster.backups.schedule
            && let Some(pending) =
                cluster.backups.pending.filter(|pending| pending.node == local_id)
            && self.last_started != Some(pending)
        {
            self.last_started = Some(pending);
            back_up_and_report(manager, pending, schedule).await?;
        }
        Ok(Next::Within(POLL_INTERVAL))
    }

    fn log_failure(error: &str) {
        tracing::warn!(error, "a scheduled backup failed");
    }
}

/// Assigns the next backup to a manager if one is due. Runs on the leader.
async fn assign_next(manager: &Manager, view: &View) {
    let Some(cluster) = view.state.cluster() else { return };
    let local_id = manager.node_id();
    let is_ready = |status| matches!(status, NodeStatus::Ready);
    let ready = view.state.managers().filter(|node| node.id == local_id || is_ready(node.status));
    let ready: Vec<_> =
        ready.map(|node| Candidate { node: node.id, is_leader: node.id == local_id }).collect();
    let now = manager.now();
    let Some(assignee) = cluster.backups.choose_manager(now, &ready) else { return };
    if let Err(error) =
        manager.act(Action::Cluster(ClusterAction::Backup(BackupChange::Request(assignee)))).await
    {
        tracing::debug!(%error, "cannot assign the next backup yet");
    }
}

/// Writes a backup and reports the result to the cluster. A failed report is retried for as long as
/// the backup is still assigned to this manager.
async fn back_up_and_report(
    manager: &Manager,
    pending: PendingBackup,
    schedule: &Schedule,
) -> Result<(), ScheduledBackupError> {
    let outcome = create_backup(manager, schedule).await;
    if let Ok(file) = &outcome {
        tracing::info!(file = %file.path.display(), bytes = file.bytes, "scheduled backup completed");
    }
    let summary = outcome.as_ref().map(|file| (file.index, file.bytes));
    let summary = summary.map_err(ToString::to_string);
    loop {
        let current = manager.consensus().view();
        let current = current.state.cluster().and_then(|cluster| cluster.backups.pending);
        let report =
            Action::Cluster(ClusterAction::Backup(BackupChange::Report(pending, summary.clone())));
        if current != Some(pending) || manager.act(report).await.is_ok() {
            return outcome.map(drop);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A finished backup file.
struct BackupFile {
    path: PathBuf,
    index: u64,
    bytes: u64,
}

async fn create_backup(
    manager: &Manager,
    schedule: &Schedule,
) -> Result<BackupFile, ScheduledBackupError> {
    let lock = Lock::new(&schedule.recipients, &Zeroizing::new(Vec::new()))?;
    let (header, view, ring) = save(manager, false).await?;
    let schedule = schedule.clone();
    let task = tokio::task::spawn_blocking(move || {
        write_backup_file(&schedule, lock, header, &view, &ring)
    });
    task.await.map_err(|_| ScheduledBackupError::Aborted)?
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ScheduledBackupError {
    let path = path.display().to_string();
    move |source| ScheduledBackupError::Io { what: action, path, source }
}

/// Writes and verifies a backup in the schedule's directory, and then prunes the older ones.
fn write_backup_file(
    schedule: &Schedule,
    lock: Lock,
    header: Header,
    view: &View,
    ring: &Keyring,
) -> Result<BackupFile, ScheduledBackupError> {
    let dir = Path::new(&schedule.dir);
    prepare_dir(dir, view.state.memory_bytes().saturating_add(RESERVE_BYTES))?;

    let restored_on = view.state.cluster().and_then(|cluster| cluster.backups.restored_on);
    let series = Series::new(header.cluster, restored_on);
    let path = dir.join(series.file_name(header.taken_at, header.index));
    // Include the node ID, because other managers may share the directory.
    let temp_path = dir.join(format!(".coffer-{}.part", header.node));

    let written = write_draft(&temp_path, lock, header, view, ring).and_then(|(bytes, digest)| {
        verify(&temp_path, bytes, &digest, schedule.recipients.len())?;
        fs::rename(&temp_path, &path).map_err(failed("renaming to", &path))?;
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed("flushing", dir))?;
        Ok(bytes)
    });
    if written.is_err() {
        // Ignore a failure, because the next backup replaces any leftover temporary file.
        fs::remove_file(&temp_path).ok();
    }
    let bytes = written?;

    // Prune only after the new backup is complete.
    prune(dir, &series, schedule.keep, header.taken_at);
    Ok(BackupFile { path, index: header.index, bytes })
}

fn prepare_dir(dir: &Path, needed: u64) -> Result<(), ScheduledBackupError> {
    let writable = fs::create_dir_all(dir)
        .and_then(|()| Ok(rustix::fs::access(dir, rustix::fs::Access::WRITE_OK)?));
    writable.map_err(|error| sandbox::explain(dir, error)).map_err(failed("creating", dir))?;

    let metadata = fs::metadata(dir).map_err(failed("inspecting", dir))?;
    let path = dir.display().to_string();
    if metadata.permissions().mode() & 0o022 != 0 {
        return Err(ScheduledBackupError::Open { path });
    }
    let disk = rustix::fs::statvfs(dir).map_err(io::Error::from);
    let disk = disk.map_err(failed("inspecting", dir))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < needed { Err(ScheduledBackupError::Space { path, free, needed }) } else { Ok(()) }
}

/// A writer that counts and hashes the bytes that pass through it.
struct HashingWriter<W> {
    out: W,
    bytes: u64,
    digest: Context,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.digest.update(&bytes[..written]);
        self.bytes += u64::try_from(written).unwrap_or_default();
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes and flushes the temporary file, and returns its size and digest.
fn write_draft(
    temp_path: &Path,
    lock: Lock,
    header: Header,
    view: &View,
    ring: &Keyring,
) -> Result<(u64, Digest), ScheduledBackupError> {
    match fs::remove_file(temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(failed("removing", temp_path)(error));
        }
        Err(_) | Ok(()) => {}
    }
    // Use `create_new`, which does not follow symlinks. The old file was just removed, so anything
    // at this path now was created by another process.
    let file = File::options().write(true).create_new(true).open(temp_path);
    let file = file.map_err(failed("creating", temp_path))?;
    let out = BufWriter::new(&file);
    let mut writer = HashingWriter { out, bytes: 0, digest: Context::new(&SHA256) };
    let written = write(&mut writer, lock, header, view, ring).and_then(|()| writer.flush());
    written.map_err(failed("writing", temp_path))?;
    let bytes = writer.bytes;
    let digest = writer.digest.clone().finish();
    drop(writer);
    file.sync_all().map_err(failed("flushing", temp_path))?;
    Ok((bytes, digest))
}

/// Reads the file back from disk, and checks that it matches what was written and is an age file
/// with the expected number of recipients. Decryption cannot be tested, because the cluster does
/// not have the recipients' keys.
fn verify(
    temp_path: &Path,
    bytes: u64,
    digest: &Digest,
    recipients: usize,
) -> Result<(), ScheduledBackupError> {
    let file = File::open(temp_path).map_err(failed("opening", temp_path))?;
    // Drop the page cache so that the read really comes from the disk.
    rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)
        .map_err(|errno| failed("reading", temp_path)(errno.into()))?;
    let mut reader = BufReader::with_capacity(1 << 18, file);
    let mut head = Vec::new();
    let result = reader.by_ref().take(HEAD_BYTES_MAX).read_to_end(&mut head);
    result.map_err(failed("reading", temp_path))?;
    let stanzas = head.windows(STANZA.len()).filter(|window| *window == STANZA).count();
    let mut writer = HashingWriter { out: io::sink(), bytes: 0, digest: Context::new(&SHA256) };
    let copied = writer.write_all(&head).and_then(|()| io::copy(&mut reader, &mut writer));
    copied.map_err(failed("reading", temp_path))?;
    let is_intact = writer.bytes == bytes && writer.digest.finish().as_ref() == digest.as_ref();
    if is_intact && head.starts_with(AGE) && stanzas >= recipients {
        return Ok(());
    }
    Err(ScheduledBackupError::Differs { path: temp_path.display().to_string() })
}

/// The parts of a file name that mark it as one of this cluster's backups.
struct Series {
    prefix: String,
    suffix: String,
}

impl Series {
    fn new(cluster: ClusterId, restored_on: Option<NodeId>) -> Self {
        let origin = restored_on.map_or_default(|node| format!("-{node}"));
        Self { prefix: format!("coffer-{cluster}-"), suffix: format!("{origin}.age") }
    }

    /// Returns a backup's file name. Names sort in chronological order.
    fn file_name(&self, time: Timestamp, index: u64) -> String {
        format!("{}{}-{index:012}{}", self.prefix, format_timestamp(time), self.suffix)
    }

    fn contains(&self, name: &str) -> bool {
        name.len() == self.file_name(Timestamp::default(), 0).len()
            && name.starts_with(&self.prefix)
            && name.ends_with(&self.suffix)
    }
}

/// Formats a time as, for example, `20260131T235959Z`.
fn format_timestamp(time: Timestamp) -> String {
    time.to_second().replace(['-', ':'], "")
}

/// Removes all but the newest `keep` of this cluster's scheduled backups. A file dated after
/// `newest` counts as the oldest: it was named by a wrong clock, and would otherwise never go.
fn prune(dir: &Path, series: &Series, keep: u32, newest: Timestamp) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut backups: Vec<_> = names.filter(|name| series.contains(name)).collect();

    let latest_name = series.file_name(newest.plus(1_000_000_000), 0);
    backups.sort_by_key(|name| (*name < latest_name, name.clone()));
    let surplus = backups.len().saturating_sub(saturate::<usize>(keep));
    for name in &backups[..surplus] {
        if let Err(error) = fs::remove_file(dir.join(name)) {
            tracing::warn!(%error, file = name, "cannot remove an old backup");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_timestamp_is_formatted_correctly() {
        for (secs, expected) in [
            (0, "19700101T000000Z"),
            (951_782_399, "20000228T235959Z"),
            (951_782_400, "20000229T000000Z"),
            (951_868_800, "20000301T000000Z"),
            (1_798_761_599, "20261231T235959Z"),
            (4_107_542_400, "21000301T000000Z"),
        ] {
            assert_eq!(format_timestamp(Timestamp::from_nanos(secs * 1_000_000_000)), expected);
        }
    }

    #[test]
    fn pruning_removes_only_this_clusters_oldest_backups() {
        let dir = coffer_testkit::temp_dir();
        let cluster = ClusterId::from_entropy([1; 17]);
        let series = Series::new(cluster, None);
        let restored = Series::new(cluster, Some(NodeId::from_entropy([3; 17])));
        let other = Series::new(ClusterId::from_entropy([2; 17]), None);
        let name = |series: &Series, n| series.file_name(Timestamp::from_secs(n), n);

        let mut expected: Vec<_> = [3, 4].map(|n| name(&series, n)).into();
        expected.extend([name(&other, 1), name(&restored, 2), "mine.age".into()]);
        expected.push(format!("{}note.age", series.prefix));
        let surplus = [1, 2, 999].map(|n| name(&series, n));
        for name in expected.iter().chain(&surplus).chain([&name(&restored, 1)]) {
            fs::write(dir.path().join(name), b"x").unwrap();
        }

        prune(dir.path(), &series, 2, Timestamp::from_secs(4));
        prune(dir.path(), &restored, 1, Timestamp::from_secs(4));
        let remaining = fs::read_dir(dir.path()).unwrap().flatten();
        let mut remaining: Vec<_> =
            remaining.map(|entry| entry.file_name().into_string().unwrap()).collect();
        remaining.sort();
        expected.sort();
        assert_eq!(remaining, expected);
    }

    #[test]
    fn corrupted_backup_fails_verification() {
        let dir = coffer_testkit::temp_dir();
        let path = dir.path().join("draft");
        let contents = [AGE, b"-> X25519 a\nb", STANZA, b"c\nd\n--- mac\nsealed"].concat();
        let digest = ring::digest::digest(&SHA256, &contents);
        let length = u64::try_from(contents.len()).unwrap();
        let verifies = |bytes: &[u8], recipients| {
            fs::write(&path, bytes).unwrap();
            verify(&path, length, &digest, recipients).is_ok()
        };
        assert!(verifies(&contents, 2));
        assert!(!verifies(&contents, 3), "a recipient is missing");
        assert!(!verifies(&contents[..contents.len() - 1], 2), "cut");
        let mut flipped = contents;
        *flipped.last_mut().unwrap() ^= 1;
        assert!(!verifies(&flipped, 2));
    }

    #[test]
    fn world_writable_or_full_directory_is_rejected() {
        let temp_dir = coffer_testkit::temp_dir();
        let dir = temp_dir.path().join("backups");
        prepare_dir(&dir, 0).unwrap();
        let message = prepare_dir(&dir, u64::MAX).unwrap_err().to_string();
        assert!(message.contains("are needed"), "{message}");
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).unwrap();
        let message = prepare_dir(&dir, 0).unwrap_err().to_string();
        assert!(message.contains("chmod go-w"), "{message}");
        assert!(prepare_dir(Path::new("/proc/no"), 0).is_err());
    }
}
