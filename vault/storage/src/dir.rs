//! The storage layer's directory abstraction. It has a few operations of one system call each, so
//! that tests can simulate the disk and inject failures, torn writes or lost writes at any point.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{AtFlags, FallocateFlags, Mode, OFlags};

/// Files are readable and writable only by the daemon's user.
const FILE_MODE: Mode = Mode::from_raw_mode(0o600);
/// Directories are accessible only to the daemon's user.
const DIR_MODE: Mode = Mode::from_raw_mode(0o700);
/// The unit of `st_blocks`, regardless of the file system's block size.
const BLOCK_BYTES: u64 = 512;

/// A directory of files.
pub trait Dir: Send + Sync {
    /// Lists the file names.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Reads a whole file.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Returns a file's size in bytes.
    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(self.read(name)?.len().try_into().expect("sizes fit in 64 bits"))
    }
    /// Reads from a file at `offset`. Returns the number of bytes read, which is short at the end
    /// of the file.
    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.read(name)?;
        let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..));
        let rest = rest.unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }
    /// Creates a file, which must not already exist.
    fn create(&self, name: &str) -> io::Result<Arc<dyn StoredFile>>;
    /// Renames a file, replacing any existing file with the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Flushes the directory entries to disk.
    fn flush(&self) -> io::Result<()>;
    /// Opens a subdirectory, creating it if necessary.
    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>>;
    /// Opens an existing file for writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn StoredFile>>;
}

/// A file that is written at explicit offsets.
pub trait StoredFile: Send + Sync {
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Flushes the written data to disk.
    fn flush(&self) -> io::Result<()>;
    /// Flushes a file that will not be read soon, and drops it from the page cache.
    fn flush_and_drop_cache(&self) -> io::Result<()> {
        self.flush()
    }
    /// Frees the disk space after `offset`. The file keeps its length, and that range reads as
    /// zeros. Does nothing if the file system does not support this.
    fn free_after(&self, _offset: u64) {}
}

/// A sequential reader for a file in a `Dir`.
pub struct FileReader<'a> {
    dir: &'a dyn Dir,
    name: &'a str,
    offset: u64,
}

impl<'a> FileReader<'a> {
    /// Creates a reader that starts at the beginning of the file.
    pub fn new(dir: &'a dyn Dir, name: &'a str) -> Self {
        Self { dir, name, offset: 0 }
    }
}

impl io::Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.dir.read_at(self.name, self.offset, buffer)?;
        self.offset += u64::try_from(count).expect("sizes fit in 64 bits");
        Ok(count)
    }
}

/// Creates a file, after removing any that an interrupted write has left under that name.
pub(crate) fn create_afresh(dir: &dyn Dir, name: &str) -> io::Result<Arc<dyn StoredFile>> {
    match dir.remove(name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(_) | Ok(()) => dir.create(name),
    }
}

/// Replaces a file atomically, so that it has either its old contents or all of the new ones.
pub fn replace(dir: &dyn Dir, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temp_name = format!("{name}.new");
    let file = create_afresh(dir, &temp_name)?;
    file.write_at(0, bytes)?;
    file.flush()?;
    dir.rename(&temp_name, name)?;
    dir.flush()
}

/// Replaces a file atomically and overwrites the old contents, which would otherwise stay on disk
/// until the space is reused. Overwriting has no effect on copy-on-write storage.
pub fn replace_and_wipe(dir: &dyn Dir, name: &str, bytes: &[u8]) -> io::Result<()> {
    let old_file = match dir.open(name) {
        Ok(file) => Some((file, dir.length(name)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    replace(dir, name, bytes)?;
    let Some((file, length)) = old_file else { return Ok(()) };
    let length = usize::try_from(length).map_err(io::Error::other)?;
    file.write_at(0, &vec![0; length])?;
    file.flush()
}

/// A directory on the real disk. It is accessed through a file descriptor, so it stays usable if it
/// or one of its parents is renamed.
pub struct RealDir {
    descriptor: OwnedFd,
}

impl RealDir {
    /// Opens an existing directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC;
        Ok(Self { descriptor: rustix::fs::open(path, flags, Mode::empty())? })
    }
}

impl RealDir {
    fn open_for_reading(&self, name: &str) -> io::Result<fs::File> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        Ok(rustix::fs::openat(&self.descriptor, name, flags, Mode::empty())?.into())
    }
}

impl Dir for RealDir {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in rustix::fs::Dir::read_from(&self.descriptor)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name != "." && name != ".." {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        io::Read::read_to_end(&mut self.open_for_reading(name)?, &mut bytes)?;
        Ok(bytes)
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(self.open_for_reading(name)?.metadata()?.len())
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.open_for_reading(name)?;
        let mut count = 0;
        while count < buffer.len() {
            let position = offset + u64::try_from(count).expect("sizes fit in 64 bits");
            match file.read_at(&mut buffer[count..], position) {
                Ok(0) => break,
                Ok(n) => count += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(count)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = rustix::fs::openat(&self.descriptor, name, flags, FILE_MODE)?;
        // The umask may have cleared bits, so set the mode explicitly.
        rustix::fs::fchmod(&file, FILE_MODE)?;
        Ok(Arc::new(RealFile(file.into())))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let file = rustix::fs::openat(&self.descriptor, name, flags, Mode::empty())?;
        Ok(Arc::new(RealFile(file.into())))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.descriptor, from, &self.descriptor, to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(&self.descriptor, name, AtFlags::empty())?)
    }

    fn flush(&self) -> io::Result<()> {
        Ok(rustix::fs::fsync(&self.descriptor)?)
    }

    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        match rustix::fs::mkdirat(&self.descriptor, name, DIR_MODE) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        // Sync even if the directory existed, because the process that created it may have crashed
        // before syncing.
        rustix::fs::fsync(&self.descriptor)?;
        let flags = OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let descriptor = rustix::fs::openat(&self.descriptor, name, flags, Mode::empty())?;
        rustix::fs::fchmod(&descriptor, DIR_MODE)?;
        Ok(Arc::new(Self { descriptor }))
    }
}

struct RealFile(fs::File);

impl StoredFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn flush(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn flush_and_drop_cache(&self) -> io::Result<()> {
        self.0.sync_data()?;
        // This is only advisory. If it fails, the pages stay cached a little longer.
        rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed).ok();
        Ok(())
    }

    fn free_after(&self, offset: u64) {
        let Ok(metadata) = self.0.metadata() else { return };
        // Check the allocated size first, because an earlier run has usually freed the space
        // already.
        if metadata.blocks().saturating_mul(BLOCK_BYTES) > offset && metadata.len() > offset {
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(&self.0, hole, offset, metadata.len() - offset).ok();
        }
    }
}
