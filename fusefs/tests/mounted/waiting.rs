//! Who waits for a change, and is woken by it.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::thread;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::inotify;
use rustix::io::Errno;

use crate::{Published, can_mount, can_mount_as_host_root, errno, file, path_in};

/// Whether there is something to read within so many milliseconds.
fn has_news(events: &File, ms: u32) -> bool {
    let timeout = Timespec { tv_sec: (ms / 1000).into(), tv_nsec: (ms % 1000 * 1_000_000).into() };
    let mut asked = [PollFd::new(events, PollFlags::IN)];
    rustix::event::poll(&mut asked, Some(&timeout)).unwrap() == 1
}

fn told(events: &File) -> String {
    let mut bytes = [0; 100];
    let length = events.read_at(&mut bytes, 0).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

#[test]
fn whoever_waits_for_events_is_woken_by_a_change_and_told_the_versions() {
    if !can_mount() {
        return;
    }
    let published = Published::with(vec![file("a", 1, b"x"), file("b", 7, b"y")]);
    let events = File::open(published.path("..events")).unwrap();
    assert!(!has_news(&events, 0));
    thread::scope(|scope| {
        let waiter = scope.spawn(|| has_news(&events, 10_000));
        // Whether it waits already or not, it hears of it.
        published
            .system
            .replace(published.id, vec![file("a", 2, b"x"), file("b", 7, b"y")])
            .unwrap();
        assert!(waiter.join().unwrap());
    });
    assert_eq!(told(&events), "a 2\nb 7\n");
    assert!(!has_news(&events, 0), "it was told");
    // The same again is no change.
    published.system.replace(published.id, vec![file("a", 2, b"x"), file("b", 7, b"y")]).unwrap();
    assert!(!has_news(&events, 0));
    published.system.withdraw(published.id);
    assert!(has_news(&events, 10_000), "nobody waits for what is gone");
    let fault = events.read_at(&mut [0; 9], 0).map_err(|fault| errno(&fault));
    assert_eq!(fault, Err(Errno::ACCESS));
}

#[test]
fn events_are_read_like_any_file_and_are_not_listed() {
    if !can_mount() {
        return;
    }
    let published = Published::with(vec![file("a", 3, b"x")]);
    assert_eq!(published.read("..events"), Ok(b"a 3\n".to_vec()));
    assert_eq!(published.read("..data/..events"), Err(Errno::NOENT));
    assert_eq!(published.read("..events/x"), Err(Errno::NOTDIR));
    let all: Vec<_> = (0..100).map_while(|_| File::open(published.path("..events")).ok()).collect();
    assert!(all.len() < 100, "one task cannot take them all");
    assert_eq!(published.read("a"), Ok(b"x".to_vec()));
}

/// What file watchers in programs look for: the rename over `..data`.
// Case D36.
#[test]
fn files_in_memory_change_by_a_rename_that_watchers_see() {
    if !can_mount_as_host_root() {
        return;
    }
    let both = |version| vec![file("cert", version, b"c"), file("key", version, b"k")];
    let files = coffer_fusefs::ram::RamFiles::publish(&both(1)).unwrap();
    let tree = files.tree().unwrap();
    let watcher = inotify::init(inotify::CreateFlags::CLOEXEC).unwrap();
    let wanted = inotify::WatchFlags::MOVED_TO;
    inotify::add_watch(&watcher, path_in(&tree, ""), wanted).unwrap();
    files.replace(&both(2)).unwrap();
    let mut room = [std::mem::MaybeUninit::uninit(); 512];
    let mut events = inotify::Reader::new(watcher.as_fd(), &mut room);
    let event = events.next().unwrap();
    assert_eq!(event.file_name().unwrap().to_str(), Ok("..data"));
}
