//! Builds FUSE replies for `stat` and extended attributes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{FileAttr, FileType, INodeNo, ReplyXattr};

use super::BLOCK_BYTES;
use crate::errno::errno;
use crate::saturate;
use crate::tree::{Attributes, FsError};

/// Replies with an extended attribute. The kernel asks for the size first, and then for the value.
pub(super) fn reply_xattr(reply: ReplyXattr, size: u32, value: Result<Vec<u8>, FsError>) {
    match value {
        Ok(value) if size == 0 => reply.size(saturate(value.len())),
        Ok(value) if value.len() <= saturate::<usize>(size) => reply.data(&value),
        Ok(_) => reply.error(errno(FsError::BufferTooSmall)),
        Err(error) => reply.error(errno(error)),
    }
}

fn time(ns: i64) -> SystemTime {
    let distance = Duration::from_nanos(ns.unsigned_abs());
    let time =
        if ns < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) };
    time.unwrap_or(UNIX_EPOCH)
}

/// Converts a node's attributes to the form that the kernel expects.
pub(super) fn attr(attributes: &Attributes) -> FileAttr {
    let modified = time(attributes.modified_ns);
    let (kind, nlink) = if attributes.is_directory {
        // A directory is linked from its parent, its own `.`, and each subdirectory's `..`.
        (FileType::Directory, attributes.subdirectories.saturating_add(2))
    } else {
        (FileType::RegularFile, 1)
    };
    FileAttr {
        ino: INodeNo(attributes.ino.0),
        size: attributes.size,
        // `st_blocks` counts 512-byte units, whatever the block size is.
        blocks: attributes.size.div_ceil(512),
        atime: modified,
        mtime: modified,
        ctime: modified,
        crtime: modified,
        kind,
        perm: saturate(attributes.mode & 0o777),
        nlink,
        uid: attributes.uid,
        gid: attributes.gid,
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}
