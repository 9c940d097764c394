//! Tests of the in-memory files that are used when FUSE is unavailable.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::{fs, thread};

use coffer_fusefs::ram::RamFiles;
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::io::Errno;

use crate::{file, needs_host_root, needs_mounts, path_in};

// Covers case D28 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn ram_files_keep_metadata_and_are_read_only() {
    needs_host_root();
    let mut token = file("token", 1, b"sesame");
    (token.uid, token.gid, token.mode) = (1234, 4321, 0o440);
    let files = RamFiles::publish(&[token, file("empty", 1, b"")]).unwrap();
    let tree = files.tree().unwrap();
    assert_eq!(fs::read(path_in(&tree, "token")).unwrap(), b"sesame");
    assert_eq!(fs::read(path_in(&tree, "empty")).unwrap(), b"");
    let metadata = fs::metadata(path_in(&tree, "token")).unwrap();
    assert_eq!((metadata.uid(), metadata.gid(), metadata.mode()), (1234, 4321, 0o100_440));
    assert_eq!((metadata.mtime(), metadata.mtime_nsec()), (1_700_000_000, 123_456_789));
    let link = fs::symlink_metadata(path_in(&tree, "token")).unwrap();
    assert_eq!((link.uid(), link.gid()), (1234, 4321));
    let flags = rustix::fs::fstatvfs(&tree).unwrap().f_flag;
    let expected = StatVfsMountFlags::RDONLY
        | StatVfsMountFlags::NOSUID
        | StatVfsMountFlags::NODEV
        | StatVfsMountFlags::NOEXEC;
    assert!(flags.contains(expected), "{flags:?}");
    let create_flags = OFlags::WRONLY | OFlags::CREATE | OFlags::CLOEXEC;
    for (name, flags) in [("token", OFlags::WRONLY), ("new", create_flags)] {
        let result = rustix::fs::openat(&tree, name, flags, Mode::RWXU).map(drop);
        assert_eq!(result, Err(Errno::ROFS), "{name}");
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn ram_files_reject_duplicate_names() {
    needs_mounts();
    let duplicates = [file("token", 1, b"x"), file("token", 2, b"y")];
    let error = RamFiles::publish(&duplicates).err().unwrap();
    assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
    // A failed replacement leaves the existing files intact.
    let files = RamFiles::publish(&[file("token", 1, b"x")]).unwrap();
    files.replace(&duplicates).unwrap_err();
    files.replace(&[file("token", 3, b"z")]).unwrap();
    assert_eq!(fs::read(path_in(&files.tree().unwrap(), "token")).unwrap(), b"z");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn ram_files_rotate_atomically_during_reads() {
    needs_mounts();
    let value = |version: u64| vec![u8::try_from(version % 251).unwrap(); 3000];
    let file_pair =
        |version| [file("a", version, &value(version)), file("b", version, &value(version))];
    let files = RamFiles::publish(&file_pair(1)).unwrap();
    let tree = files.tree().unwrap();
    let open_file = fs::File::open(path_in(&tree, "a")).unwrap();
    let is_done = AtomicBool::new(false);
    let reads = AtomicU32::new(0);
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
            while !is_done.load(Ordering::SeqCst) {
                let bytes = fs::read(path_in(&tree, "a")).unwrap();
                assert!(bytes.len() == 3000 && bytes.iter().all(|byte| *byte == bytes[0]));
                let set = rustix::fs::openat(&tree, "..data", flags, Mode::empty()).unwrap();
                let read = |name| fs::read(path_in(&set, name)).ok();
                // A replaced revision is kept only briefly, so the files may be gone.
                let is_consistent = read("a").zip(read("b")).is_none_or(|(a, b)| a == b);
                assert!(is_consistent);
                reads.fetch_add(1, Ordering::SeqCst);
            }
        });
        for version in 2..200 {
            files.replace(&file_pair(version)).unwrap();
            // Only the last 16 revisions are kept, so do not get further ahead of the reader than
            // that.
            let before = reads.load(Ordering::SeqCst);
            while version % 8 == 0 && reads.load(Ordering::SeqCst) == before {
                assert!(!reader.is_finished(), "the reader failed");
                thread::yield_now();
            }
        }
        is_done.store(true, Ordering::SeqCst);
        reader.join().unwrap();
    });
    let mut first_bytes = [0; 2];
    open_file.read_exact_at(&mut first_bytes, 0).unwrap();
    assert_eq!(first_bytes, [1, 1], "an open descriptor should keep its contents");

    let resumed = RamFiles::resume(files.root().try_clone_to_owned().unwrap()).unwrap();
    resumed.replace(&file_pair(200)).unwrap();
    assert_eq!(fs::read(path_in(&tree, "b")).unwrap(), value(200));
    resumed.truncate_all();
    assert_eq!(fs::read(path_in(&tree, "b")).unwrap(), b"");
}
