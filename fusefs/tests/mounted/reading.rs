//! Tests of reading file contents and attributes, including during rotation.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, thread};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::{MountedSubtree, errno, file, needs_host_root, needs_mounts};

fn names(path: impl AsRef<std::path::Path>) -> Vec<String> {
    let entries = fs::read_dir(path).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn file_has_expected_contents_mode_owner_and_mtime() {
    needs_host_root();
    let mut token = file("token", 3, b"sesame");
    (token.uid, token.gid, token.mode) = (1234, 4321, 0o7640);
    let mount = MountedSubtree::with_files(vec![token, file("empty", 1, b"")]);
    assert_eq!(mount.read("token"), Ok(b"sesame".to_vec()));
    assert_eq!(mount.read("empty"), Ok(vec![]));
    let metadata = fs::metadata(mount.path("token")).unwrap();
    assert_eq!((metadata.uid(), metadata.gid()), (1234, 4321));
    assert_eq!(metadata.mode(), 0o100_640);
    assert_eq!((metadata.len(), metadata.blocks(), metadata.nlink()), (6, 1, 1));
    assert_eq!((metadata.mtime(), metadata.mtime_nsec()), (1_700_000_000, 123_456_789));
}

// Covers case D35 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn directory_lists_only_its_files_in_order() {
    needs_mounts();
    let mount =
        MountedSubtree::with_files(["c", "a", "b"].map(|name| file(name, 1, b"x")).to_vec());
    assert_eq!(names(mount.path("")), ["a", "b", "c"]);
    assert_eq!(names(mount.path("..data")), ["a", "b", "c"]);
    let many_files = (0..3000).map(|number| file(&format!("file {number:05}"), 1, b"x")).collect();
    mount.system.replace(mount.id, many_files).unwrap();
    let listing = names(mount.path(""));
    assert_eq!(listing.len(), 3000);
    assert!(listing.is_sorted());
}

// Covers cases D22, D29, D37 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn missing_and_overlong_names_return_errors() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"x")]);
    assert_eq!(mount.read("other"), Err(Errno::NOENT));
    assert_eq!(mount.read("token/below"), Err(Errno::NOTDIR));
    assert_eq!(mount.read(&"n".repeat(255)), Err(Errno::NOENT));
    assert_eq!(mount.read(&"n".repeat(256)), Err(Errno::NAMETOOLONG));
    // A name that is added later is visible immediately, so the failed lookup was not cached.
    let files = vec![file("token", 1, b"x"), file("other", 1, b"here")];
    mount.system.replace(mount.id, files).unwrap();
    assert_eq!(mount.read("other"), Ok(b"here".to_vec()));
}

// Covers cases 65, D34 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn large_file_supports_random_access() {
    needs_mounts();
    let bytes: Vec<u8> = (0_u32..500_000).map(|number| number.to_le_bytes()[1]).collect();
    let mount = MountedSubtree::with_files(vec![file("long", 1, &bytes)]);
    assert_eq!(mount.read("long"), Ok(bytes.clone()));
    let mut open_file = fs::File::open(mount.path("long")).unwrap();
    for (offset, len) in [(0, 1), (4095, 2), (131_071, 300_000), (499_999, 1), (4096, 4096)] {
        let mut part = vec![0; len];
        open_file.read_exact_at(&mut part, u64::try_from(offset).unwrap()).unwrap();
        assert_eq!(part, bytes[offset..offset + len], "{offset} {len}");
    }
    assert_eq!(open_file.read_at(&mut [0; 9], 500_000).unwrap(), 0);
    assert_eq!(open_file.seek(SeekFrom::End(-3)).unwrap(), 499_997);
    let mut rest = [0; 9];
    assert_eq!(open_file.read(&mut rest).unwrap(), 3);
    assert_eq!(rest[..3], bytes[499_997..]);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn xattrs_report_secret_id_and_version() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 3, b"x")]);
    let path = mount.path("token");
    let get = |name: &str| {
        let mut value = vec![0; 100];
        let len = rustix::fs::getxattr(&path, name, &mut value)?;
        value.truncate(len);
        Ok(String::from_utf8(value).unwrap())
    };
    assert_eq!(get("user.secret.version"), Ok("3".to_owned()));
    assert_eq!(get("user.secret.id"), Ok("object of token".to_owned()));
    assert_eq!(get("user.other"), Err(Errno::NODATA));
    let mut short_buffer = [0; 1];
    assert_eq!(rustix::fs::getxattr(&path, "user.secret.id", &mut short_buffer), Err(Errno::RANGE));
    let mut buffer = vec![0; 100];
    let len = rustix::fs::listxattr(&path, &mut buffer).unwrap();
    assert_eq!(&buffer[..len], b"user.secret.id\0user.secret.version\0");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn statfs_reports_size_and_file_count() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("a", 1, &[1; 5000]), file("b", 1, b"x")]);
    let stats = rustix::fs::fstatvfs(&mount.tree).unwrap();
    assert_eq!((stats.f_blocks, stats.f_bfree, stats.f_files, stats.f_namemax), (2, 0, 2, 255));
}

// Covers cases 64, D32 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn rotation_updates_paths_but_not_open_descriptors() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"first")]);
    let mut old = fs::File::open(mount.path("token")).unwrap();
    assert_eq!(fs::metadata(mount.path("token")).unwrap().len(), 5);
    mount.system.replace(mount.id, vec![file("token", 2, b"the second")]).unwrap();
    assert_eq!(mount.read("token"), Ok(b"the second".to_vec()));
    assert_eq!(fs::metadata(mount.path("token")).unwrap().len(), 10);
    let mut bytes = [0; 9];
    assert_eq!(old.read(&mut bytes).unwrap(), 5);
    assert_eq!(&bytes[..5], b"first");
    assert_eq!(old.metadata().unwrap().len(), 5);
    // A rollback restores the first version, even if the second is still held.
    mount.system.replace(mount.id, vec![file("token", 1, b"first")]).unwrap();
    assert_eq!(mount.read("token"), Ok(b"first".to_vec()));
}

// Covers case 64 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn data_directory_descriptor_gives_a_consistent_snapshot() {
    needs_mounts();
    let files = |version: u64| {
        let value = version.to_string();
        vec![file("cert", version, value.as_bytes()), file("key", version, value.as_bytes())]
    };
    let mount = MountedSubtree::with_files(files(1));
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let set = rustix::fs::openat(&mount.tree, "..data", flags, Mode::empty()).unwrap();
    mount.system.replace(mount.id, files(2)).unwrap();
    for name in ["cert", "key"] {
        assert_eq!(fs::read(crate::path_in(&set, name)).unwrap(), b"1", "{name}");
        assert_eq!(mount.read(&format!("..data/{name}")), Ok(b"2".to_vec()), "{name}");
        assert_eq!(mount.read(name), Ok(b"2".to_vec()), "{name}");
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn open_data_directory_outlasts_many_rotations() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("key", 1, b"old")]);
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let set = rustix::fs::openat(&mount.tree, "..data", flags, Mode::empty()).unwrap();
    for version in 2..30 {
        mount.system.replace(mount.id, vec![file("key", version, b"new")]).unwrap();
        assert_eq!(fs::read(crate::path_in(&set, "key")).unwrap(), b"old", "{version}");
    }
}

// Covers cases 64, D31 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn concurrent_reader_never_sees_torn_or_stale_data() {
    needs_mounts();
    // Each version repeats a single byte, and versions differ in length.
    let value = |version: u64| {
        let byte = u8::try_from(version % 251).unwrap();
        vec![byte; 3000 + usize::try_from(version % 7).unwrap() * 1000]
    };
    let mount = MountedSubtree::with_files(vec![file("token", 1, &value(1))]);
    let newest = AtomicU64::new(1);
    let is_done = AtomicBool::new(false);
    let read_loop = || {
        let mut reads = 0_u64;
        while !is_done.load(Ordering::SeqCst) {
            let min_version = newest.load(Ordering::SeqCst);
            let bytes = mount.read("token").unwrap();
            let max_version = newest.load(Ordering::SeqCst) + 1;
            let is_valid = (min_version..=max_version).any(|version| bytes == value(version));
            assert!(
                is_valid,
                "torn or stale read of {} bytes; expected a version in {min_version}..{max_version}",
                bytes.len()
            );
            reads += 1;
        }
        reads
    };
    thread::scope(|scope| {
        let readers = [scope.spawn(read_loop), scope.spawn(read_loop)];
        for version in 2..=400 {
            let files = vec![file("token", version, &value(version))];
            mount.system.replace(mount.id, files).unwrap();
            newest.store(version, Ordering::SeqCst);
        }
        is_done.store(true, Ordering::SeqCst);
        let reads: u64 = readers.into_iter().map(|reader| reader.join().unwrap()).sum();
        assert!(reads > 0);
    });
}

// Covers cases 66, D37 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn revocation_immediately_fails_open_descriptors() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("a", 1, b"one"), file("b", 1, b"two")]);
    let open = |name| fs::File::open(mount.path(name)).unwrap();
    let a = open("a");
    let b = open("b");
    let read_start = |file: &fs::File| file.read_at(&mut [0; 9], 0).map_err(|error| errno(&error));
    mount.system.replace(mount.id, vec![file("b", 1, b"two")]).unwrap();
    assert_eq!(read_start(&a), Err(Errno::ACCESS));
    assert_eq!(mount.read("a"), Err(Errno::NOENT));
    assert_eq!(read_start(&b), Ok(3));

    mount.system.revoke(mount.id, "object of b", 2);
    assert_eq!(read_start(&b), Ok(3), "revoking a different version should have no effect");
    mount.system.revoke(mount.id, "object of b", 1);
    assert_eq!(read_start(&b), Err(Errno::ACCESS));
    assert_eq!(mount.read("b"), Err(Errno::NOENT));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn withdrawal_immediately_fails_open_descriptors() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let open_file = fs::File::open(mount.path("token")).unwrap();
    let listing = fs::read_dir(mount.path("")).unwrap();
    mount.system.withdraw(mount.id);
    let result = open_file.read_at(&mut [0; 9], 0).map_err(|error| errno(&error));
    assert_eq!(result, Err(Errno::ACCESS));
    assert_eq!(open_file.metadata().map_err(|error| errno(&error)).err(), Some(Errno::STALE));
    let error = mount.read("token").unwrap_err();
    assert!([Errno::NOENT, Errno::STALE].contains(&error), "{error}");
    let error = errno(&fs::metadata(mount.path("token")).unwrap_err());
    assert!([Errno::NOENT, Errno::STALE].contains(&error), "{error}");
    assert!(listing.flatten().next().is_none());
    let error = mount.system.mount_subtree(mount.id).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
}

// Covers case D15 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn stopping_the_file_system_fails_all_mounts() {
    needs_host_root();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let open_file = fs::File::open(mount.path("token")).unwrap();
    let MountedSubtree { system, tree, .. } = mount;
    system.stop().unwrap();
    let expected = [Errno::NOTCONN, Errno::CONNABORTED];
    let error = errno(&open_file.read_at(&mut [0; 9], 0).unwrap_err());
    assert!(expected.contains(&error), "{error}");
    let error = errno(&fs::read(crate::path_in(&tree, "token")).unwrap_err());
    assert!(expected.contains(&error), "{error}");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn nested_files_rotate_atomically_in_both_backends() {
    needs_mounts();
    let names = ["token", "tls/cert", "tls/private/key"];
    let files =
        |version: u64| names.map(|name| file(name, version, version.to_string().as_bytes()));
    let mount = MountedSubtree::with_files(files(1).into());
    let in_memory = coffer_fusefs::ram::RamFiles::publish(&files(1)).unwrap();
    let trees = [&mount.tree, &in_memory.tree().unwrap()];
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let sets = trees.map(|tree| rustix::fs::openat(tree, "..data", flags, Mode::empty()).unwrap());
    let read = |tree, name| fs::read_to_string(crate::path_in(tree, name)).unwrap();
    assert_eq!(trees.map(|tree| read(tree, "tls/private/key")), ["1", "1"]);
    mount.system.replace(mount.id, files(2).into()).unwrap();
    in_memory.replace(&files(2)).unwrap();
    for (tree, set) in trees.into_iter().zip(&sets) {
        assert_eq!(names.map(|name| read(tree, name)), ["2"; 3]);
        assert_eq!(names.map(|name| read(set, name)), ["1"; 3]);
        let entries = fs::read_dir(crate::path_in(tree, "tls")).unwrap().map(Result::unwrap);
        let mut kinds: Vec<_> =
            entries.map(|entry| (entry.file_name(), entry.file_type().unwrap().is_dir())).collect();
        kinds.sort();
        assert_eq!(kinds, [("cert".into(), false), ("private".into(), true)]);
    }
    // Make enough changes for the first revision and its directories to be removed.
    (3..20).for_each(|version| in_memory.replace(&files(version)).unwrap());
    assert!(!crate::path_in(trees[1], "..1").exists());
    in_memory.truncate_all();
    assert_eq!(read(trees[1], "tls/private/key"), "");
}
