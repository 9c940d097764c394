//! Tests of change notifications.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::thread;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::inotify;
use rustix::io::Errno;

use crate::{MountedSubtree, errno, file, needs_host_root, needs_mounts, path_in};

/// Returns whether `events` becomes readable within `ms` milliseconds.
fn is_readable(events: &File, ms: u32) -> bool {
    let timeout = Timespec { tv_sec: (ms / 1000).into(), tv_nsec: (ms % 1000 * 1_000_000).into() };
    let mut poll_fds = [PollFd::new(events, PollFlags::IN)];
    rustix::event::poll(&mut poll_fds, Some(&timeout)).unwrap() == 1
}

fn read_events(events: &File) -> String {
    let mut bytes = [0; 100];
    let length = events.read_at(&mut bytes, 0).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn polling_events_wakes_on_change_and_reports_versions() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("a", 1, b"x"), file("b", 7, b"y")]);
    let events = File::open(mount.path("..events")).unwrap();
    assert!(!is_readable(&events, 0));
    thread::scope(|scope| {
        let waiter = scope.spawn(|| is_readable(&events, 10_000));
        // The waiter sees the change whether or not it has started polling.
        mount.system.replace(mount.id, vec![file("a", 2, b"x"), file("b", 7, b"y")]).unwrap();
        assert!(waiter.join().unwrap());
    });
    assert_eq!(read_events(&events), "a 2\nb 7\n");
    assert!(!is_readable(&events, 0), "the change has already been read");
    // Publishing the same files again does not count as a change.
    mount.system.replace(mount.id, vec![file("a", 2, b"x"), file("b", 7, b"y")]).unwrap();
    assert!(!is_readable(&events, 0));
    mount.system.withdraw(mount.id);
    assert!(is_readable(&events, 10_000), "withdrawing the subtree should wake waiters");
    let result = events.read_at(&mut [0; 9], 0).map_err(|error| errno(&error));
    assert_eq!(result, Err(Errno::ACCESS));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn events_file_is_readable_but_not_listed() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("a", 3, b"x")]);
    assert_eq!(mount.read("..events"), Ok(b"a 3\n".to_vec()));
    assert_eq!(mount.read("..data/..events"), Err(Errno::NOENT));
    assert_eq!(mount.read("..events/x"), Err(Errno::NOTDIR));
    let open_files: Vec<_> =
        (0..100).map_while(|_| File::open(mount.path("..events")).ok()).collect();
    assert!(open_files.len() < 100, "the per-task limit should apply");
    assert_eq!(mount.read("a"), Ok(b"x".to_vec()));
}

/// Applications that watch their files detect a rotation by the rename that replaces `..data`.
// Covers case D36 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn inotify_sees_ram_file_rotation_as_a_rename() {
    needs_host_root();
    let file_pair = |version| vec![file("cert", version, b"c"), file("key", version, b"k")];
    let files = coffer_fusefs::ram::RamFiles::publish(&file_pair(1)).unwrap();
    let tree = files.tree().unwrap();
    let watcher = inotify::init(inotify::CreateFlags::CLOEXEC).unwrap();
    let flags = inotify::WatchFlags::MOVED_TO;
    inotify::add_watch(&watcher, path_in(&tree, ""), flags).unwrap();
    files.replace(&file_pair(2)).unwrap();
    let mut buffer = [std::mem::MaybeUninit::uninit(); 512];
    let mut events = inotify::Reader::new(watcher.as_fd(), &mut buffer);
    let event = events.next().unwrap();
    assert_eq!(event.file_name().unwrap().to_str(), Ok("..data"));
}
