//! Maps the errors of the tree and the server to error numbers.

use fuser::Errno;

use crate::tree::Refusal;

/// Returns the error number for the caller's system call.
pub(crate) fn errno(refusal: Refusal) -> Errno {
    match refusal {
        Refusal::NoEntry => Errno::ENOENT,
        Refusal::NameTooLong => Errno::ENAMETOOLONG,
        Refusal::NotADirectory => Errno::ENOTDIR,
        Refusal::IsADirectory => Errno::EISDIR,
        // The kernel responds to `ESTALE` by looking the name up again and retrying.
        Refusal::Stale => Errno::ESTALE,
        Refusal::Revoked | Refusal::Stranger => Errno::EACCES,
        Refusal::ReadOnly => Errno::EROFS,
        Refusal::NoAttribute => Errno::ENODATA,
        Refusal::BufferTooSmall => Errno::ERANGE,
        Refusal::Unrecorded => Errno::EIO,
        // The kernel remembers `ENOSYS` and does not send that kind of request again.
        Refusal::NotOffered => Errno::ENOSYS,
        Refusal::NoSuchControl => Errno::ENOTTY,
        Refusal::TooManyOpen => Errno::EMFILE,
    }
}
