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
    start_system_for, wait_until,
};

/// A new PID namespace, whose init process runs until this value is dropped.
struct Namespace {
    unshare: Child,
    init: u32,
}

impl Namespace {
    fn new() -> Self {
        let unshare = Command::new("unshare")
            .args(["--pid", "--fork", "--kill-child", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let children_path = format!("/proc/{0}/task/{0}/children", unshare.id());
        let mut init = None;
        wait_until("the namespace's init process has started", || {
            let text = fs::read_to_string(&children_path).unwrap();
            init = text.split_whitespace().next().map(|number| number.parse().unwrap());
            init.is_some()
        });
        Self { unshare, init: init.unwrap() }
    }

    /// Runs a command inside the namespace.
    fn run(&self, args: &[&str]) -> std::process::Output {
        let target = self.init.to_string();
        Command::new("nsenter").args(["--target", &target, "--pid"]).args(args).output().unwrap()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        self.unshare.kill().unwrap();
        self.unshare.wait().unwrap();
    }
}

// Covers cases 62, D17 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn only_admitted_and_nested_namespaces_can_open_files() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let task_ns = Namespace::new();
    let other_ns = Namespace::new();
    mount.system.admit(mount.id, PidNamespace::for_process(task_ns.init).unwrap()).unwrap();
    let path = mount.path("token");
    let path = path.to_str().unwrap();

    assert_eq!(task_ns.run(&["cat", path]).stdout, b"sesame");
    let nested = ["unshare", "--pid", "--fork", "cat", path];
    assert_eq!(task_ns.run(&nested).stdout, b"sesame");
    let doubly_nested = ["unshare", "--pid", "--fork", "unshare", "--pid", "--fork", "cat", path];
    assert_eq!(task_ns.run(&doubly_nested).stdout, b"sesame");

    assert_eq!(mount.read("token"), Err(Errno::ACCESS), "the host namespace should be denied");
    for args in [&["cat", path][..], &nested] {
        let output = other_ns.run(args);
        assert!(output.stdout.is_empty());
        assert!(String::from_utf8_lossy(&output.stderr).contains("Permission denied"));
    }
    let listing = other_ns.run(&["ls", mount.path("").to_str().unwrap()]);
    assert!(listing.stdout.is_empty(), "outsiders should not see file names");

    let outcomes: Vec<OpenOutcome> =
        mount.recorder.records().iter().map(|record| record.outcome).collect();
    let admitted = OpenOutcome::Admitted;
    let outsider = OpenOutcome::Outsider;
    assert_eq!(outcomes, [admitted, admitted, admitted, outsider, outsider, outsider]);
}

// Covers case D27 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn file_permissions_apply_inside_the_namespace() {
    needs_host_root();
    let mut token = file("token", 1, b"sesame");
    (token.uid, token.gid, token.mode) = (12_345, 54_321, 0o440);
    let mount = MountedSubtree::with_files(vec![token]);
    // Attach the mount, because other users cannot reach it through this process's descriptors.
    let output = in_private_mounts(&mount, |mount_point| {
        let path = mount_point.join("token");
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
fn in_private_mounts<R: Send>(mount: &MountedSubtree, run: impl FnOnce(&Path) -> R + Send) -> R {
    let name = format!("fusefs-{}-{}", std::process::id(), mount.id.number());
    let mount_point = std::env::temp_dir().join(name);
    fs::create_dir(&mount_point).unwrap();
    let result = thread::scope(|scope| {
        let worker = scope.spawn(|| {
            #[expect(deprecated, reason = "safe with these flags, and avoids an unsafe block")]
            rustix::thread::unshare(UnshareFlags::FS | UnshareFlags::NEWNS).unwrap();
            let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
            rustix::mount::mount_change("/", private).unwrap();
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            let tree = mount.tree.as_fd();
            rustix::mount::move_mount(tree, "", rustix::fs::CWD, &mount_point, flags).unwrap();
            run(&mount_point)
        });
        worker.join().unwrap()
    });
    fs::remove_dir(&mount_point).unwrap();
    result
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn attached_subtree_is_restricted_and_hidden_from_host() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let before = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let (contents, line, host_mounts) = in_private_mounts(&mount, |mount_point| {
        let contents = fs::read(mount_point.join("token")).unwrap();
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        let line = mounts.lines().find(|line| line.contains("fusefs")).unwrap().to_owned();
        let host_mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        (contents, line, host_mounts)
    });
    assert_eq!(contents, b"sesame");
    assert_eq!(host_mounts, before);
    let (mount_options, superblock_options) = line.split_once(" - ").unwrap();
    for expected in ["ro", "nosuid", "nodev", "noexec"] {
        assert!(
            mount_options.split([' ', ',']).any(|option| option == expected),
            "{expected}: {line}"
        );
    }
    for expected in ["ro", "default_permissions", "allow_other"] {
        assert!(
            superblock_options.split([' ', ',']).any(|option| option == expected),
            "{expected}: {line}"
        );
    }
}

// Covers case D23 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn subtree_cannot_reach_other_subtrees() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"mine")]);
    let other_id = fresh_id();
    mount.system.publish(other_id, vec![file("token", 1, b"theirs")]).unwrap();
    let namespace = PidNamespace::for_process(std::process::id()).unwrap();
    mount.system.admit(other_id, namespace).unwrap();
    let segment = format!("{:016x}", other_id.number());
    for path in [format!("../{segment}/token"), format!("../../{segment}/token"), segment] {
        assert_eq!(mount.read(&path), Err(Errno::NOENT), "{path}");
    }
    assert_eq!(mount.read("../token"), Ok(b"mine".to_vec()), "`..` should not leave the subtree");
    let listing = in_private_mounts(&mount, |mount_point| {
        let ls = Command::new("ls").arg(mount_point.join("..data/../..")).output().unwrap();
        String::from_utf8(ls.stdout).unwrap()
    });
    assert!(listing.contains("fusefs-"), "`..` should lead to the parent of the mount point");
}

// Covers case D50 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn hidden_root_is_accessible_only_to_the_daemon() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let root = mount.system.root().try_clone_to_owned().unwrap();
    assert_eq!(fs::read_dir(path_in(&root, "")).unwrap().count(), 0);
    let segment = format!("{:016x}", mount.id.number());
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
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let program = "import mmap,sys\n\
        f=open(sys.argv[1],'rb')\n\
        m=mmap.mmap(f.fileno(),0,mmap.MAP_PRIVATE,mmap.PROT_READ)\n\
        sys.stdout.write(chr(m[0])); sys.stdout.flush()\n\
        sys.stdin.read(1)\n\
        sys.stdout.write(chr(m[1])); sys.stdout.flush()\n";
    let spawned = Command::new("python3")
        .args(["-c", program])
        .arg(mount.path("token"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let mut child = spawned.expect("this test needs python3");
    let mut stdout = child.stdout.take().unwrap();
    let mut first_byte = [0];
    stdout.read_exact(&mut first_byte).unwrap();
    assert_eq!(&first_byte, b"s");
    mount.system.withdraw(mount.id);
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
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    // Keep the file open so that the kernel caches its node, which is the attacker's best case.
    let open_file = fs::File::open(mount.path("token")).unwrap();
    let ino = std::os::unix::fs::MetadataExt::ino(&open_file.metadata().unwrap());
    // From here on the file belongs to another task.
    let owner = Namespace::new();
    mount.system.admit(mount.id, PidNamespace::for_process(owner.init).unwrap()).unwrap();
    // The attacker reaches the shared superblock through its own directory.
    let attacker_id = fresh_id();
    mount.system.publish(attacker_id, vec![]).unwrap();
    mount
        .system
        .admit(attacker_id, PidNamespace::for_process(std::process::id()).unwrap())
        .unwrap();
    let attacker_tree = mount.system.mount_subtree(attacker_id).unwrap();
    // A handle consists of the node ID and its generation.
    let program = "use strict; use Errno; my ($open, $dir, $ino) = @ARGV;\n\
        opendir(my $d, $dir) or die $!;\n\
        my $made = pack('IiLLL', 12, 0x81, $ino >> 32, $ino & 0xffffffff, 1);\n\
        my $r = syscall($open+0, fileno($d), $made, 0);\n\
        print $r >= 0 ? 'opened' : $!{ESTALE} ? 'stale' : $!{EACCES} ? 'refused' : \"? $!\";\n";
    let output = Command::new("perl")
        .args(["-e", program, open_by_handle])
        .arg(path_in(&attacker_tree, ""))
        .arg(ino.to_string())
        .output();
    let output = output.expect("this test needs perl");
    let outcome = String::from_utf8(output.stdout).unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let no_export = fuser::InitFlags::FUSE_NO_EXPORT_SUPPORT.bits();
    if mount.system.capabilities() & no_export != 0 {
        return assert_eq!(outcome, "stale", "{stderr}");
    }
    assert_eq!(outcome, "refused", "{stderr}");
    assert_eq!(mount.recorder.records().pop().unwrap().outcome, OpenOutcome::Outsider);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn mounts_of_a_subtree_are_independent() {
    needs_host_root();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let second = mount.system.mount_subtree(mount.id).unwrap();
    let MountedSubtree { system, tree, .. } = mount;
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
    let owner = ExclusiveOwner { id, uid: 12_345, gid: 54_321 };
    let recorder = Arc::new(Recorder::default());
    let system = start_system_for(Arc::<Recorder>::clone(&recorder), Some(owner));
    let mut token = file("token", 1, b"sesame");
    (token.uid, token.gid, token.mode) = (owner.uid, owner.gid, 0o400);
    system.publish(id, vec![token]).unwrap();
    system.admit(id, PidNamespace::for_process(std::process::id()).unwrap()).unwrap();
    let tree = system.mount_subtree(id).unwrap();
    let mount = MountedSubtree { system, id, tree, recorder };
    let results = in_private_mounts(&mount, |mount_point| {
        let path = mount_point.join("token");
        let cat = |user: &str, group: &str| {
            let ids = [format!("--reuid={user}"), format!("--regid={group}")];
            let mut command = Command::new("setpriv");
            command.args(ids).arg("--clear-groups").arg("cat").arg(&path).output().unwrap()
        };
        // Try root first, before the owner's lookup populates the kernel's name cache.
        let as_root = fs::read(&path).map_err(|error| errno(&error));
        let as_owner = cat("12345", "54321").stdout;
        let listing = fs::read_dir(mount_point).map_err(|error| errno(&error)).map(Iterator::count);
        (as_root, as_owner, cat("12345", "1").stdout, listing, fs::read(&path).is_err())
    });
    let as_root = Err(Errno::ACCESS);
    let listing = Err(Errno::ACCESS);
    assert_eq!(results, (as_root, b"sesame".to_vec(), vec![], listing, true));
    let mut rotated = file("token", 2, b"open");
    (rotated.uid, rotated.gid, rotated.mode) = (owner.uid, owner.gid, 0o400);
    mount.system.replace(id, vec![rotated]).unwrap();
    mount.system.stop().unwrap();
}

// Covers case D15 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn file_system_detects_an_external_abort() {
    needs_host_root();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    assert!(!mount.system.is_closed());
    let abort_file = mount.system.abort_handle().unwrap();
    rustix::io::write(abort_file, b"1").unwrap();
    wait_until("the file system has stopped", || mount.system.is_closed());
}

// Covers cases 66, D18, D19 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn passed_descriptor_is_readable_until_revoked() {
    needs_mounts();
    let mount = MountedSubtree::with_files(vec![file("token", 1, b"sesame")]);
    let other_ns = Namespace::new();
    let target = other_ns.init.to_string();
    let cat = |open_file: &fs::File| {
        let mut command = Command::new("nsenter");
        command.args(["--target", &target, "--pid", "head", "-c", "9"]);
        command.stdin(open_file.try_clone().unwrap()).output().unwrap().stdout
    };
    let open_file = fs::File::open(mount.path("token")).unwrap();
    // A process with access could pass on the contents anyway, so it may also pass on its
    // descriptor. The audit record names the process that opened the file.
    assert_eq!(cat(&open_file), b"sesame");
    let open_file = fs::File::open(mount.path("token")).unwrap();
    mount.system.revoke(mount.id, "object of token", 1);
    assert_eq!(cat(&open_file), b"");
}

fn flood(mount: &MountedSubtree, is_done: &AtomicBool) {
    let mut buffer = vec![0; 1 << 20];
    while !is_done.load(Ordering::Relaxed) {
        let mut open_file = fs::File::open(mount.path("f7")).unwrap();
        assert_eq!(open_file.read(&mut buffer).unwrap(), 4096);
        assert_eq!(fs::read_dir(mount.path("")).unwrap().count(), 200);
        assert_eq!(mount.read("not there"), Err(Errno::NOENT));
    }
}

/// While one task floods the file system with requests, other tasks should see no more latency than
/// they would on any busy machine.
// Covers case D21 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn request_flood_does_not_starve_other_tasks() {
    needs_mounts();
    let mount = MountedSubtree::with_files(
        (0..200).map(|n| file(&format!("f{n}"), 1, &[1; 4096])).collect(),
    );
    let other_id = fresh_id();
    mount.system.publish(other_id, vec![file("token", 1, b"sesame")]).unwrap();
    mount.system.admit(other_id, PidNamespace::for_process(std::process::id()).unwrap()).unwrap();
    let tree = mount.system.mount_subtree(other_id).unwrap();
    let is_done = AtomicBool::new(false);
    let mut longest = Duration::ZERO;
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| flood(&mount, &is_done));
        }
        for _ in 0..300 {
            let start = Instant::now();
            assert_eq!(fs::read(path_in(&tree, "token")).unwrap(), b"sesame");
            longest = longest.max(start.elapsed());
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(longest < Duration::from_secs(2), "{longest:?}");
}
