//! Tests of isolation from other tasks, outside processes, forged file handles, and the host's
//! mounts.

use std::io::{Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use coffer_fusefs::{ExclusiveOwner, OpenOutcome, PidNamespace};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, MoveMountFlags};
use rustix::thread::UnshareFlags;

use crate::{
    MountedSubtree, Recorder, errno, file, fresh_id, needs_host_root, needs_mounts, path_in,
    started_for, wait_until,
};

/// A new PID namespace, whose init process runs until this value is dropped.
struct Namespace {
    outer: Child,
    init: u32,
}

impl Namespace {
    fn new() -> Self {
        let outer = Command::new("unshare")
            .args(["--pid", "--fork", "--kill-child", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let children = format!("/proc/{0}/task/{0}/children", outer.id());
        let mut init = None;
        wait_until("the namespace's init process has started", || {
            let text = fs::read_to_string(&children).unwrap();
            init = text.split_whitespace().next().map(|number| number.parse().unwrap());
            init.is_some()
        });
        Self { outer, init: init.unwrap() }
    }

    /// Runs a command inside the namespace.
    fn run(&self, args: &[&str]) -> std::process::Output {
        let target = self.init.to_string();
        Command::new("nsenter").args(["--target", &target, "--pid"]).args(args).output().unwrap()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        self.outer.kill().unwrap();
        self.outer.wait().unwrap();
    }
}

// Covers cases 62, D17 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn only_admitted_and_nested_namespaces_can_open_files() {
    needs_mounts();
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    let inside = Namespace::new();
    let elsewhere = Namespace::new();
    published.system.admit(published.id, PidNamespace::of(inside.init).unwrap()).unwrap();
    let path = published.path("token");
    let path = path.to_str().unwrap();

    assert_eq!(inside.run(&["cat", path]).stdout, b"sesame");
    let below = ["unshare", "--pid", "--fork", "cat", path];
    assert_eq!(inside.run(&below).stdout, b"sesame");
    let far_below = ["unshare", "--pid", "--fork", "unshare", "--pid", "--fork", "cat", path];
    assert_eq!(inside.run(&far_below).stdout, b"sesame");

    assert_eq!(published.read("token"), Err(Errno::ACCESS), "the host namespace should be denied");
    for args in [&["cat", path][..], &below] {
        let output = elsewhere.run(args);
        assert!(output.stdout.is_empty());
        assert!(String::from_utf8_lossy(&output.stderr).contains("Permission denied"));
    }
    let listed = elsewhere.run(&["ls", published.path("").to_str().unwrap()]);
    assert!(listed.stdout.is_empty(), "outsiders should not see file names");

    let outcomes: Vec<OpenOutcome> =
        published.recorder.records().iter().map(|record| record.outcome).collect();
    let yes = OpenOutcome::Admitted;
    let no = OpenOutcome::Outsider;
    assert_eq!(outcomes, [yes, yes, yes, no, no, no]);
}

// Covers case D27 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn file_permissions_apply_inside_the_namespace() {
    needs_host_root();
    let mut token = file("token", 1, b"sesame");
    (token.uid, token.gid, token.mode) = (12_345, 54_321, 0o440);
    let published = MountedSubtree::with(vec![token]);
    // Attach the mount, because other users cannot reach it through this process's descriptors.
    let output = in_private_mounts(&published, |place| {
        let path = place.join("token");
        let cat = |user: &str, groups: &str| {
            let ids = [format!("--reuid={user}"), format!("--regid={user}")];
            let groups = format!("--groups={groups}");
            let mut command = Command::new("setpriv");
            command.args(ids).arg(groups).arg("cat").arg(&path).output().unwrap().stdout
        };
        [cat("12345", "1"), cat("999", "54321"), cat("999", "1")]
    });
    assert_eq!(output, [b"sesame".to_vec(), b"sesame".to_vec(), vec![]]);
}

/// Attaches the mount in a private mount namespace, and calls `run` with its path.
fn in_private_mounts<R: Send>(
    published: &MountedSubtree,
    run: impl FnOnce(&Path) -> R + Send,
) -> R {
    let name = format!("fusefs-{}-{}", std::process::id(), published.id.number());
    let place = std::env::temp_dir().join(name);
    fs::create_dir(&place).unwrap();
    let result = thread::scope(|scope| {
        let attached = scope.spawn(|| {
            #[expect(deprecated, reason = "safe with these flags, and avoids an unsafe block")]
            rustix::thread::unshare(UnshareFlags::FS | UnshareFlags::NEWNS).unwrap();
            let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
            rustix::mount::mount_change("/", private).unwrap();
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            let tree = published.tree.as_fd();
            rustix::mount::move_mount(tree, "", rustix::fs::CWD, &place, flags).unwrap();
            run(&place)
        });
        attached.join().unwrap()
    });
    fs::remove_dir(&place).unwrap();
    result
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn attached_subtree_is_restricted_and_hidden_from_host() {
    needs_mounts();
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    let before = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let (read, line, host) = in_private_mounts(&published, |place| {
        let read = fs::read(place.join("token")).unwrap();
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        let line = mounts.lines().find(|line| line.contains("fusefs")).unwrap().to_owned();
        let host = fs::read_to_string("/proc/self/mountinfo").unwrap();
        (read, line, host)
    });
    assert_eq!(read, b"sesame");
    assert_eq!(host, before);
    let (of_mount, of_superblock) = line.split_once(" - ").unwrap();
    for word in ["ro", "nosuid", "nodev", "noexec"] {
        assert!(of_mount.split([' ', ',']).any(|given| given == word), "{word}: {line}");
    }
    for word in ["ro", "default_permissions", "allow_other"] {
        assert!(of_superblock.split([' ', ',']).any(|given| given == word), "{word}: {line}");
    }
}

// Covers case D23 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn subtree_cannot_reach_other_subtrees() {
    needs_mounts();
    let published = MountedSubtree::with(vec![file("token", 1, b"mine")]);
    let other = fresh_id();
    published.system.publish(other, vec![file("token", 1, b"theirs")]).unwrap();
    let own = PidNamespace::of(std::process::id()).unwrap();
    published.system.admit(other, own).unwrap();
    let segment = format!("{:016x}", other.number());
    for path in [format!("../{segment}/token"), format!("../../{segment}/token"), segment] {
        assert_eq!(published.read(&path), Err(Errno::NOENT), "{path}");
    }
    assert_eq!(
        published.read("../token"),
        Ok(b"mine".to_vec()),
        "`..` should not leave the subtree"
    );
    let seen = in_private_mounts(&published, |place| {
        let ls = Command::new("ls").arg(place.join("..data/../..")).output().unwrap();
        String::from_utf8(ls.stdout).unwrap()
    });
    assert!(seen.contains("fusefs-"), "`..` should lead to the parent of the mount point");
}

// Covers case D50 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn hidden_root_is_accessible_only_to_the_daemon() {
    needs_mounts();
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    let root = published.system.root().try_clone_to_owned().unwrap();
    assert_eq!(fs::read_dir(path_in(&root, "")).unwrap().count(), 0);
    let segment = format!("{:016x}", published.id.number());
    let path = path_in(&root, &format!("{segment}/token"));
    assert_eq!(fs::read(&path).unwrap(), b"sesame", "the daemon's own threads should have access");
    let output = Command::new("cat").arg(&path).output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("No such file"), "{message}");
    assert!(output.stdout.is_empty());
}

// Covers cases 67, D33 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn withdrawal_invalidates_private_mappings() {
    needs_mounts();
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    let program = "import mmap,sys\n\
        f=open(sys.argv[1],'rb')\n\
        m=mmap.mmap(f.fileno(),0,mmap.MAP_PRIVATE,mmap.PROT_READ)\n\
        sys.stdout.write(chr(m[0])); sys.stdout.flush()\n\
        sys.stdin.read(1)\n\
        sys.stdout.write(chr(m[1])); sys.stdout.flush()\n";
    let spawned = Command::new("python3")
        .args(["-c", program])
        .arg(published.path("token"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let mut child = spawned.expect("this test needs python3");
    let mut stdout = child.stdout.take().unwrap();
    let mut first = [0];
    stdout.read_exact(&mut first).unwrap();
    assert_eq!(&first, b"s");
    published.system.withdraw(published.id);
    child.stdin.take().unwrap().write_all(b"x").unwrap();
    let mut rest = String::new();
    stdout.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "");
    assert!(!child.wait().unwrap().success());
}

// Covers cases D16, D42 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn forged_file_handle_is_rejected() {
    needs_host_root();
    let open_by_handle = match std::env::consts::ARCH {
        "x86_64" => "304",
        "aarch64" => "265",
        _ => panic!("the open_by_handle_at syscall number is unknown for this architecture"),
    };
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    // Keep the file open so that the kernel caches its node, which is the attacker's best case.
    let held = fs::File::open(published.path("token")).unwrap();
    let ino = std::os::unix::fs::MetadataExt::ino(&held.metadata().unwrap());
    // From here on the file belongs to another task.
    let owner = Namespace::new();
    published.system.admit(published.id, PidNamespace::of(owner.init).unwrap()).unwrap();
    // The attacker reaches the shared superblock through its own directory.
    let own = fresh_id();
    published.system.publish(own, vec![]).unwrap();
    published.system.admit(own, PidNamespace::of(std::process::id()).unwrap()).unwrap();
    let own = published.system.tree_of(own).unwrap();
    // A handle consists of the node ID and its generation.
    let program = "use strict; use Errno; my ($open, $dir, $ino) = @ARGV;\n\
        opendir(my $d, $dir) or die $!;\n\
        my $made = pack('IiLLL', 12, 0x81, $ino >> 32, $ino & 0xffffffff, 1);\n\
        my $r = syscall($open+0, fileno($d), $made, 0);\n\
        print $r >= 0 ? 'opened' : $!{ESTALE} ? 'stale' : $!{EACCES} ? 'refused' : \"? $!\";\n";
    let output = Command::new("perl")
        .args(["-e", program, open_by_handle])
        .arg(path_in(&own, ""))
        .arg(ino.to_string())
        .output();
    let output = output.expect("this test needs perl");
    let outcome = String::from_utf8(output.stdout).unwrap();
    let fault = String::from_utf8_lossy(&output.stderr);
    let no_export = fuser::InitFlags::FUSE_NO_EXPORT_SUPPORT.bits();
    if published.system.offered() & no_export != 0 {
        return assert_eq!(outcome, "stale", "{fault}");
    }
    assert_eq!(outcome, "refused", "{fault}");
    assert_eq!(published.recorder.records().pop().unwrap().outcome, OpenOutcome::Outsider);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn mounts_of_a_subtree_are_independent() {
    needs_host_root();
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    let second = published.system.tree_of(published.id).unwrap();
    let MountedSubtree { system, tree, .. } = published;
    drop(tree);
    assert_eq!(fs::read(path_in(&second, "token")).unwrap(), b"sesame");
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let dir = rustix::fs::openat(&second, ".", flags, Mode::empty()).unwrap();
    drop(second);
    // The open descriptor keeps the mount alive.
    assert_eq!(fs::read(path_in(&dir, "token")).unwrap(), b"sesame");
    system.stop().unwrap();
}

// Covers case D45 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn exclusive_superblock_denies_other_users_including_root() {
    needs_host_root();
    let id = fresh_id();
    let alone = ExclusiveOwner { id, uid: 12_345, gid: 54_321 };
    let recorder = Arc::new(Recorder::default());
    let system = started_for(Arc::<Recorder>::clone(&recorder), Some(alone));
    let mut token = file("token", 1, b"sesame");
    (token.uid, token.gid, token.mode) = (alone.uid, alone.gid, 0o400);
    system.publish(id, vec![token]).unwrap();
    system.admit(id, PidNamespace::of(std::process::id()).unwrap()).unwrap();
    let tree = system.tree_of(id).unwrap();
    let published = MountedSubtree { system, id, tree, recorder };
    let read = in_private_mounts(&published, |place| {
        let path = place.join("token");
        let cat = |user: &str, group: &str| {
            let ids = [format!("--reuid={user}"), format!("--regid={group}")];
            let mut command = Command::new("setpriv");
            command.args(ids).arg("--clear-groups").arg("cat").arg(&path).output().unwrap()
        };
        // Try root first, before the owner's lookup populates the kernel's name cache.
        let root = fs::read(&path).map_err(|fault| errno(&fault));
        let mine = cat("12345", "54321").stdout;
        let listed = fs::read_dir(place).map_err(|fault| errno(&fault)).map(Iterator::count);
        (root, mine, cat("12345", "1").stdout, listed, fs::read(&path).is_err())
    });
    let root = Err(Errno::ACCESS);
    let list = Err(Errno::ACCESS);
    assert_eq!(read, (root, b"sesame".to_vec(), vec![], list, true));
    let mut next = file("token", 2, b"open");
    (next.uid, next.gid, next.mode) = (alone.uid, alone.gid, 0o400);
    published.system.replace(id, vec![next]).unwrap();
    published.system.stop().unwrap();
}

// Covers case D15 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn file_system_detects_an_external_abort() {
    needs_host_root();
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    assert!(!published.system.is_closed());
    let abort_file = published.system.abort_handle().unwrap();
    rustix::io::write(abort_file, b"1").unwrap();
    wait_until("the file system has stopped", || published.system.is_closed());
}

// Covers cases 66, D18, D19 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn passed_descriptor_is_readable_until_revoked() {
    needs_mounts();
    let published = MountedSubtree::with(vec![file("token", 1, b"sesame")]);
    let elsewhere = Namespace::new();
    let target = elsewhere.init.to_string();
    let cat = |opened: &fs::File| {
        let mut command = Command::new("nsenter");
        command.args(["--target", &target, "--pid", "head", "-c", "9"]);
        command.stdin(opened.try_clone().unwrap()).output().unwrap().stdout
    };
    let opened = fs::File::open(published.path("token")).unwrap();
    // A process with access could pass on the contents anyway, so it may also pass on its
    // descriptor. The audit record names the process that opened the file.
    assert_eq!(cat(&opened), b"sesame");
    let opened = fs::File::open(published.path("token")).unwrap();
    published.system.revoke(published.id, "object of token", 1);
    assert_eq!(cat(&opened), b"");
}

fn flood(published: &MountedSubtree, is_over: &AtomicBool) {
    let mut room = vec![0; 1 << 20];
    while !is_over.load(Ordering::Relaxed) {
        let mut opened = fs::File::open(published.path("f7")).unwrap();
        assert_eq!(opened.read(&mut room).unwrap(), 4096);
        assert_eq!(fs::read_dir(published.path("")).unwrap().count(), 200);
        assert_eq!(published.read("not there"), Err(Errno::NOENT));
    }
}

/// While one task floods the file system with requests, other tasks should see no more latency than
/// they would on any busy machine.
// Covers case D21 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn request_flood_does_not_starve_other_tasks() {
    needs_mounts();
    let published =
        MountedSubtree::with((0..200).map(|n| file(&format!("f{n}"), 1, &[1; 4096])).collect());
    let other = fresh_id();
    published.system.publish(other, vec![file("token", 1, b"sesame")]).unwrap();
    published.system.admit(other, PidNamespace::of(std::process::id()).unwrap()).unwrap();
    let tree = published.system.tree_of(other).unwrap();
    let is_over = AtomicBool::new(false);
    let mut longest = Duration::ZERO;
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| flood(&published, &is_over));
        }
        for _ in 0..300 {
            let begun = Instant::now();
            assert_eq!(fs::read(path_in(&tree, "token")).unwrap(), b"sesame");
            longest = longest.max(begun.elapsed());
        }
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(longest < Duration::from_secs(2), "{longest:?}");
}
