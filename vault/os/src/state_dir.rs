//! Permission checks and locking for the state and run directories.

use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::fs::{FlockOperation, Mode, OFlags};
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::error_chain::chain;

/// The group whose members may connect to the daemon's socket.
const GROUP: &str = "coffer";
const GROUPS: &str = "/etc/group";
const GROUP_POLL_INTERVAL: Duration = Duration::from_secs(2);
const LOCK: &str = "lock";

/// An error for a state directory that is unsafe or unusable.
#[derive(Debug, thiserror::Error)]
pub enum StateDirError {
    #[error("cannot {call} {}", path.display())]
    Io {
        call: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is not a directory; choose another one with {flag}", path.display())]
    NotADirectory { path: PathBuf, flag: &'static str },
    #[error(
        "{} can be read or written by others (mode {mode:04o}); fix it with: chmod 0700 {}",
        path.display(), path.display()
    )]
    Open { path: PathBuf, mode: u32 },
    #[error(
        "{} can be read or written by others (mode {mode:04o}), so the secrets that it protects may have been exposed. Fix it with: chmod 0600 {}", path.display(), path.display()
    )]
    OpenFile { path: PathBuf, mode: u32 },
    #[error("{} is not a regular file", path.display())]
    NotAFile { path: PathBuf },
    #[error("{} belongs to user {owner}, but this daemon runs as user {user}", path.display())]
    Owner { path: PathBuf, owner: u32, user: u32 },
    #[error(
        "{} belongs to user {owner}, but this daemon runs as user {user}. If a dedicated manager used it, start coffer-manager.service instead. To give it to this user, run: chown -hR {user} {}",
        path.display(), path.display()
    )]
    StateOwner { path: PathBuf, owner: u32, user: u32 },
    #[error("{} is held by another cofferd{}", path.display(), format_lock_holder(*.pid))]
    Held { path: PathBuf, pid: Option<u32> },
}

fn format_lock_holder(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

/// A state directory that is exclusively locked for as long as this value lives.
pub struct StateDir {
    path: PathBuf,
    /// Holds the lock, which the kernel releases no matter how the process exits.
    _lock: fs::File,
}

impl StateDir {
    /// Creates the directory if needed, checks its permissions and locks it.
    pub fn acquire(path: &Path) -> Result<Self, StateDirError> {
        let metadata = create_dir(path, "create the state directory", "--state-dir")?;

        let mode = metadata.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 {
            return Err(StateDirError::Open { path: path.to_owned(), mode });
        }

        let user = rustix::process::geteuid().as_raw();
        if metadata.uid() != user {
            return Err(StateDirError::StateOwner {
                path: path.to_owned(),
                owner: metadata.uid(),
                user,
            });
        }

        Ok(Self { path: path.to_owned(), _lock: lock(path)? })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Creates a directory if needed, and returns its metadata. `flag` is the option that selects it.
fn create_dir(
    path: &Path,
    call: &'static str,
    flag: &'static str,
) -> Result<fs::Metadata, StateDirError> {
    match fs::DirBuilder::new().recursive(true).mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        result => result.map_err(io_error(call, path))?,
    }

    let metadata = fs::symlink_metadata(path).map_err(io_error("inspect", path))?;
    if !metadata.is_dir() {
        return Err(StateDirError::NotADirectory { path: path.to_owned(), flag });
    }
    Ok(metadata)
}

fn io_error<E: Into<io::Error>>(
    call: &'static str,
    path: &Path,
) -> impl FnOnce(E) -> StateDirError {
    move |source| StateDirError::Io { call, path: path.to_owned(), source: source.into() }
}

/// Reads a key file, provided that no other user could have read or written it.
pub fn read_private(path: &Path) -> Result<Zeroizing<Vec<u8>>, StateDirError> {
    // The path could be a symlink or a FIFO, so do not follow links and do not block.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let file = match rustix::fs::open(path, flags, Mode::empty()) {
        Err(rustix::io::Errno::LOOP) => {
            return Err(StateDirError::NotAFile { path: path.to_owned() });
        }
        opened => fs::File::from(opened.map_err(io_error("open", path))?),
    };

    let metadata = file.metadata().map_err(io_error("inspect", path))?;
    if !metadata.is_file() {
        return Err(StateDirError::NotAFile { path: path.to_owned() });
    }

    let mode = metadata.permissions().mode() & 0o7777;
    // Neither the group nor others may have any access.
    if mode & 0o077 != 0 {
        return Err(StateDirError::OpenFile { path: path.to_owned(), mode });
    }

    let user = rustix::process::geteuid().as_raw();
    if metadata.uid() != user {
        return Err(StateDirError::Owner { path: path.to_owned(), owner: metadata.uid(), user });
    }

    // Allocate once, because growing the buffer would leave copies of the key in freed memory. The
    // spare byte leaves room for the read that finds the end of the file.
    let length = usize::try_from(metadata.len()).unwrap_or(0);
    let mut bytes = Zeroizing::new(Vec::with_capacity(length.saturating_add(1)));
    io::Read::read_to_end(&mut &file, &mut bytes).map_err(io_error("read", path))?;
    Ok(bytes)
}

fn lock(directory: &Path) -> Result<fs::File, StateDirError> {
    let path = directory.join(LOCK);
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let mode = Mode::RUSR | Mode::WUSR;
    let file = rustix::fs::open(&path, flags, mode).map_err(io_error("open", &path))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let pid = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            return Err(StateDirError::Held { path: directory.to_owned(), pid });
        }
        Err(other) => return Err(io_error("lock", &path)(other)),
    }

    let file = fs::File::from(file);
    let pid = format!("{}\n", std::process::id());
    file.set_len(0).map_err(io_error("write", &path))?;
    file.write_all_at(pid.as_bytes(), 0).map_err(io_error("write", &path))?;
    Ok(file)
}

/// The run directory, which contains the socket. Members of the `coffer` group can enter it if that
/// group exists. Otherwise only the daemon's user can.
#[derive(Clone)]
pub struct RunDir {
    path: PathBuf,
    is_rootless: bool,
    group: Option<u32>,
}

impl RunDir {
    /// Creates the directory if needed and sets its mode. A rootless daemon's directory is private
    /// to its user.
    pub fn prepare(path: &Path, is_rootless: bool) -> Result<Self, StateDirError> {
        let metadata = create_dir(path, "create the run directory", "--run-dir")?;

        let user = rustix::process::geteuid().as_raw();
        if metadata.uid() != user {
            return Err(StateDirError::Owner {
                path: path.to_owned(),
                owner: metadata.uid(),
                user,
            });
        }

        // The group's ID is not mapped in a user namespace, so it cannot be assigned.
        let groups = fs::read_to_string(GROUPS).unwrap_or_default();
        let group = group_id(&groups).filter(|_| !is_rootless);
        let dir = Self { path: path.to_owned(), is_rootless, group };
        dir.grant_group_access()?;
        Ok(dir)
    }

    /// Keeps the socket's group ownership up to date, because the `coffer` group may be created
    /// after the daemon has started. Membership needs no tracking, because the kernel checks it.
    pub async fn sync_group_ownership(mut self) {
        if self.is_rootless {
            return;
        }

        loop {
            sleep(GROUP_POLL_INTERVAL).await;
            let Ok(groups) = fs::read_to_string(GROUPS) else { continue };
            let group = group_id(&groups);
            if group == self.group {
                continue;
            }

            // Remember the group first, so that a failure is not logged again on every poll.
            self.group = group;
            match self.grant_group_access().and_then(|()| self.grant_group_socket_access()) {
                Ok(()) => tracing::info!(
                    ?group,
                    "the coffer group changed: updated the socket's permissions"
                ),
                Err(error) => {
                    let error = chain(&error);
                    tracing::warn!(error, "cannot give the coffer group access to the socket");
                }
            }
        }
    }

    /// Returns the socket's path.
    pub fn socket(&self) -> PathBuf {
        self.path.join("coffer.sock")
    }

    /// Returns the path of the socket that systemd reads credentials from.
    pub fn credentials_socket(&self) -> PathBuf {
        self.path.join("credentials.sock")
    }

    fn grant_group_access(&self) -> Result<(), StateDirError> {
        self.set_access(&self.path, if self.group.is_some() { 0o710 } else { 0o700 })
    }

    /// Gives the group access to the socket, which must already exist.
    pub fn grant_group_socket_access(&self) -> Result<(), StateDirError> {
        self.set_access(&self.socket(), if self.group.is_some() { 0o660 } else { 0o600 })
    }

    fn set_access(&self, path: &Path, mode: u32) -> Result<(), StateDirError> {
        // A dedicated manager's files have this group already, and its sandbox forbids the call.
        let current = fs::metadata(path).map_err(io_error("inspect", path))?.gid();
        if let Some(group) = self.group.filter(|group| *group != current) {
            std::os::unix::fs::chown(path, None, Some(group))
                .map_err(io_error("change the group of", path))?;
        }
        let mode = fs::Permissions::from_mode(mode);
        fs::set_permissions(path, mode).map_err(io_error("set the mode of", path))
    }
}

/// Returns the ID of the `coffer` group, if this host has one.
fn group_id(groups: &str) -> Option<u32> {
    groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        fields.nth(1).filter(|_| name == GROUP)?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 36 in docs/attacks.md.
    #[test]
    fn state_directory_accessible_to_others_is_rejected() {
        let dir = coffer_testkit::temp_dir();
        let path = dir.path().join("state");
        fs::create_dir(&path).unwrap();
        for mode in [0o755, 0o710, 0o701, 0o770] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            match StateDir::acquire(&path).err() {
                Some(StateDirError::Open { mode: actual, .. }) => assert_eq!(actual, mode),
                other => panic!("mode {mode:o}: {other:?}"),
            }
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        StateDir::acquire(&path).map(drop).unwrap();
    }

    #[test]
    fn state_directory_lock_is_exclusive() {
        let dir = coffer_testkit::temp_dir();
        let path = dir.path().join("state");
        let first = StateDir::acquire(&path).ok().unwrap();
        let pid = Some(std::process::id());
        match StateDir::acquire(&path).err() {
            Some(StateDirError::Held { pid: actual, .. }) => assert_eq!(actual, pid),
            other => panic!("{other:?}"),
        }
        drop(first);
        StateDir::acquire(&path).map(drop).unwrap();
    }

    // Covers case 36 in docs/attacks.md.
    #[test]
    fn key_file_must_be_private_and_not_a_symlink() {
        let dir = coffer_testkit::temp_dir();
        let path = dir.path().join("key");
        let link = dir.path().join("link");
        fs::write(&path, "key").unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        for mode in [0o600, 0o400] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(read_private(&path).unwrap().as_slice(), b"key");
        }
        assert!(matches!(read_private(&link), Err(StateDirError::NotAFile { .. })));
        assert!(matches!(read_private(dir.path()), Err(StateDirError::NotAFile { .. })));
        for mode in [0o644, 0o640, 0o602, 0o666, 0o700 | 0o010] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            match read_private(&path).err() {
                Some(StateDirError::OpenFile { mode: actual, .. }) => assert_eq!(actual, mode),
                other => panic!("mode {mode:o}: {other:?}"),
            }
        }
    }

    // Covers case 36 in docs/attacks.md.
    #[test]
    fn symlink_or_file_is_rejected_as_state_directory() {
        let dir = coffer_testkit::temp_dir();
        let real = dir.path().join("real");
        let link = dir.path().join("link");
        fs::DirBuilder::new().mode(0o700).create(&real).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        for path in [link, file] {
            let error = StateDir::acquire(&path).err().unwrap();
            let is_expected =
                matches!(error, StateDirError::NotADirectory { .. } | StateDirError::Io { .. });
            assert!(is_expected, "{error}");
        }
    }
}
