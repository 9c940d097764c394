//! Tests that writes, unaudited opens, and opens before admission are rejected.

use std::fs;
use std::sync::Arc;

use coffer_fusefs::{
    FileSystem, OpenObserver, OpenOutcome, OpenRecord, PidNamespace, PublishError, RecordStatus,
};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::{MountedSubtree, Recorder, errno, file, fresh_id, needs_mounts, path_in, start_system};

// Covers cases 63, D49 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn all_write_operations_are_rejected() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let tree = &mount.tree;
    let open =
        |name, flags| rustix::fs::openat(tree, name, flags | OFlags::CLOEXEC, Mode::RWXU).map(drop);
    let now = Timespec { tv_sec: 1, tv_nsec: 0 };
    let times = Timestamps { last_access: now, last_modification: now };
    let xattr_flags = XattrFlags::empty();
    let user = Some(Uid::from_raw(1));
    let group = Some(Gid::from_raw(1));
    let path = mount.path("token");
    for (operation, result) in [
        ("write", open("token", OFlags::WRONLY)),
        ("read and write", open("token", OFlags::RDWR)),
        ("truncate on open", open("token", OFlags::RDONLY | OFlags::TRUNC)),
        ("append", open("token", OFlags::WRONLY | OFlags::APPEND)),
        ("create", open("new", OFlags::WRONLY | OFlags::CREATE)),
        ("temporary file", open(".", OFlags::RDWR | OFlags::TMPFILE)),
        ("unlink", rustix::fs::unlinkat(tree, "token", AtFlags::empty())),
        ("rename", rustix::fs::renameat(tree, "token", tree, "other")),
        ("link", rustix::fs::linkat(tree, "token", tree, "other", AtFlags::empty())),
        ("symlink", rustix::fs::symlinkat("token", tree, "other")),
        ("mkdir", rustix::fs::mkdirat(tree, "other", Mode::RWXU)),
        ("mknod", rustix::fs::mknodat(tree, "other", FileType::Fifo, Mode::RWXU, 0)),
        ("chmod", rustix::fs::chmodat(tree, "token", Mode::RWXU, AtFlags::empty())),
        ("chown", rustix::fs::chownat(tree, "token", user, group, AtFlags::empty())),
        ("utimes", rustix::fs::utimensat(tree, "token", &times, AtFlags::empty())),
        ("setxattr", rustix::fs::setxattr(&path, "user.secret.id", b"x", xattr_flags)),
        ("removexattr", rustix::fs::removexattr(&path, "user.secret.id")),
    ] {
        assert_eq!(result, Err(Errno::ROFS), "{operation}");
    }
    assert_eq!(mount.read("token"), Ok(b"sesame".to_vec()));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn opens_are_denied_before_admission() {
    needs_mounts();
    let recorder = Arc::new(Recorder::default());
    let system = start_system(Arc::<Recorder>::clone(&recorder));
    let id = fresh_id();
    system.publish(id, vec![file("token", 1, b"sesame")]).unwrap();
    let tree = system.mount_subtree(id).unwrap();
    let read = || fs::read(path_in(&tree, "token")).map_err(|error| errno(&error));
    assert_eq!(read(), Err(Errno::ACCESS));
    let listing = fs::read_dir(path_in(&tree, "")).map_err(|error| errno(&error));
    assert_eq!(listing.err(), Some(Errno::ACCESS));
    system.admit(id, PidNamespace::for_process(std::process::id()).unwrap()).unwrap();
    assert_eq!(read(), Ok(b"sesame".to_vec()));
    let outcomes: Vec<OpenOutcome> =
        recorder.records().iter().map(|record| record.outcome).collect();
    assert_eq!(outcomes, [OpenOutcome::NotYetAdmitted, OpenOutcome::Admitted]);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn audit_record_identifies_caller_and_version() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"first")]);
    drop(mount.read("token"));
    mount.system.replace(mount.id, vec![file("token", 2, b"second")]).unwrap();
    drop(mount.read("token"));
    let expected = |version| OpenRecord {
        inputs_hash: 0,
        subtree: mount.id,
        name: "token".to_owned(),
        object: "object of token".to_owned(),
        version,
        pid: u32::try_from(rustix::thread::gettid().as_raw_nonzero().get()).unwrap(),
        program: std::env::current_exe().unwrap().display().to_string(),
        uid: 0,
        gid: 0,
        outcome: OpenOutcome::Admitted,
    };
    assert_eq!(mount.recorder.records(), [expected(1), expected(2)]);
}

/// An observer that panics on every record.
struct PanickingObserver;

impl OpenObserver for PanickingObserver {
    fn opened(&self, _record: OpenRecord) -> RecordStatus {
        std::panic::panic_any("simulated audit failure")
    }
}

// Covers cases D9, D30 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn open_fails_if_it_cannot_be_audited() {
    needs_mounts();
    let lossy_observer: Arc<dyn OpenObserver> =
        Arc::new(Recorder { loses: true, ..Recorder::default() });
    for observer in [lossy_observer, Arc::new(PanickingObserver)] {
        let system = start_system(observer);
        let id = fresh_id();
        system.publish(id, vec![file("token", 1, b"sesame")]).unwrap();
        system.admit(id, PidNamespace::for_process(std::process::id()).unwrap()).unwrap();
        let tree = system.mount_subtree(id).unwrap();
        for _ in 0..3 {
            let result = fs::read(path_in(&tree, "token")).map_err(|error| errno(&error));
            assert_eq!(result, Err(Errno::IO));
        }
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn operations_on_unknown_subtree_fail() {
    needs_mounts();
    let system: FileSystem = start_system(Arc::new(Recorder::default()));
    let id = fresh_id();
    assert_eq!(system.replace(id, vec![]), Err(PublishError::NotPublished));
    assert!(system.admit(id, PidNamespace::for_process(std::process::id()).unwrap()).is_err());
    assert_eq!(system.mount_subtree(id).unwrap_err().kind(), std::io::ErrorKind::NotFound);
    system.withdraw(id);
    system.publish(id, vec![]).unwrap();
    assert_eq!(system.publish(id, vec![]), Err(PublishError::AlreadyPublished));
}
