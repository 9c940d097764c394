//! Secret memory files (`memfd_secret`), which are only reachable through a descriptor. The kernel
//! removes their pages from its own address space and never swaps them. A process can keep the
//! bytes alive by holding the descriptor, without having to read them.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

/// Creates a secret memory file containing `bytes`, which must not be empty.
pub fn create(bytes: &[u8]) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointers.
    let raw_fd = unsafe { libc::syscall(libc::SYS_memfd_secret, libc::O_CLOEXEC) };
    let raw_fd = libc::c_int::try_from(raw_fd).unwrap_or(-1);
    if raw_fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel just created this descriptor, and nothing else owns it.
    let file = unsafe { OwnedFd::from_raw_fd(raw_fd) };
    let len = libc::off_t::try_from(bytes.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    // SAFETY: the descriptor is open for the whole call.
    if unsafe { libc::ftruncate(file.as_raw_fd(), len) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let map = Map::new(&file, bytes.len(), libc::PROT_READ | libc::PROT_WRITE)?;
    // SAFETY: the mapping is writable, has the same length as `bytes` and does not overlap it.
    unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), map.start.cast(), map.len) };
    Ok(file)
}

/// Calls `inspect` with a secret memory file's contents. The file must not be written concurrently,
/// and nothing writes to it after `create`.
pub fn read<T>(file: BorrowedFd<'_>, inspect: impl FnOnce(&[u8]) -> T) -> io::Result<T> {
    // SAFETY: the struct only contains integers, so all zeros is a valid value.
    let mut file_stat: libc::stat = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open and the struct lives for the whole call.
    if unsafe { libc::fstat(file.as_raw_fd(), &raw mut file_stat) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let len = usize::try_from(file_stat.st_size).map_err(|_| io::ErrorKind::InvalidData)?;
    let map = Map::new(&file, len, libc::PROT_READ)?;
    // SAFETY: the mapping has `len` readable bytes and lives until `inspect` returns.
    Ok(inspect(unsafe { std::slice::from_raw_parts(map.start.cast(), map.len) }))
}

struct Map {
    start: *mut libc::c_void,
    len: usize,
}

impl Map {
    fn new(file: &impl AsRawFd, len: usize, protection: libc::c_int) -> io::Result<Self> {
        let any_address = std::ptr::null_mut();
        let file = file.as_raw_fd();
        // SAFETY: this creates a new mapping at an address that the kernel chooses. The kernel
        // rejects a zero length.
        let start = unsafe { libc::mmap(any_address, len, protection, libc::MAP_SHARED, file, 0) };
        if start == libc::MAP_FAILED {
            Err(io::Error::last_os_error())
        } else {
            Ok(Self { start, len })
        }
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        // SAFETY: the mapping was created with this length, and nothing refers to it anymore.
        unsafe { libc::munmap(self.start, self.len) };
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    #[ignore = "needs memfd_secret: run .ci/run"]
    fn contents_are_readable_through_a_duplicated_descriptor() {
        for len in [1, 4_096, 100_000] {
            let bytes = vec![0x5a; len];
            let file = create(&bytes).expect("the kernel should have secretmem.enable=1");
            let duplicate = file.try_clone().unwrap();
            drop(file);
            assert!(read(duplicate.as_fd(), |contents| contents == bytes).unwrap(), "{len}");
        }
        assert!(create(&[]).is_err());
    }
}
