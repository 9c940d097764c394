//! Maps file system errors to `errno` values.

use fuser::Errno;

use crate::tree::FsError;

/// Returns the error number for the caller's system call.
pub(crate) fn errno(error: FsError) -> Errno {
    match error {
        FsError::NoEntry => Errno::ENOENT,
        FsError::NameTooLong => Errno::ENAMETOOLONG,
        FsError::NotADirectory => Errno::ENOTDIR,
        FsError::IsADirectory => Errno::EISDIR,
        // The kernel responds to `ESTALE` by looking the name up again and retrying.
        FsError::Stale => Errno::ESTALE,
        FsError::Revoked | FsError::AccessDenied => Errno::EACCES,
        FsError::ReadOnly => Errno::EROFS,
        FsError::NoAttribute => Errno::ENODATA,
        FsError::BufferTooSmall => Errno::ERANGE,
        FsError::Unrecorded => Errno::EIO,
        // The kernel remembers `ENOSYS` and does not send that kind of request again.
        FsError::NotSupported => Errno::ENOSYS,
        FsError::UnknownIoctl => Errno::ENOTTY,
        FsError::TooManyOpen => Errno::EMFILE,
    }
}
