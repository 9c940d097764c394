//! Tasks and mounts shared by the runner tests, and the helper modes of the test binary.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use coffer_runner::{LaunchError, LaunchSpec, RunningTask, TaskExit, TaskOutput, TaskUser, launch};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, UnmountFlags};
use tokio::io::AsyncReadExt;

pub(crate) type Case = fn() -> Pin<Box<dyn Future<Output = ()>>>;

pub(crate) const SECRET: &str = "forty-two";
pub(crate) const UID: u32 = 61_234;
pub(crate) const GID: u32 = 61_235;
pub(crate) const BASE: u32 = 3 << 20;

pub(crate) const DYNAMIC: TaskUser = TaskUser::Dynamic { uid: UID, gid: GID };
pub(crate) const ROOT: TaskUser = TaskUser::NamespacedRoot { base: BASE };

/// The path prefix for world-executable copies of this binary. Tasks cannot see the usual temporary
/// directories.
const COPIES: &str = "/var/cache/coffer-runner-test-";

/// Returns the path of this binary's copy, even when called from the copy itself.
pub(crate) fn program() -> &'static str {
    static PATH: OnceLock<String> = OnceLock::new();
    PATH.get_or_init(|| {
        let exe = std::env::current_exe().unwrap().display().to_string();
        if exe.starts_with(COPIES) { exe } else { format!("{COPIES}{}", std::process::id()) }
    })
}

/// A guard that removes the installed copy of the test program on drop.
pub(crate) struct InstallGuard;

impl InstallGuard {
    pub(crate) fn new() -> Self {
        fs::copy("/proc/self/exe", program()).unwrap();
        Self
    }
}

impl Drop for InstallGuard {
    fn drop(&mut self) {
        fs::remove_file(program()).ok();
    }
}

/// Returns a unique sleep duration, so that a test can find the sleeping process by its arguments.
pub(crate) fn unique_sleep_duration() -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("1{:010}{count:03}", std::process::id())
}

/// The output of `attack` when every attempt fails. A locked mount gives `EINVAL`, and a locked
/// flag gives `EPERM`.
pub(crate) const REFUSED: &str = "umount /run/secrets: 22\numount /run: 22\n\
                                  umount /proc: 22\numount /tmp: 22\n\
                                  remount /run/secrets: 1\nremount /run: 1\n";

/// Gains all capabilities in new user and mount namespaces, and then tries to remove or remount the
/// task's mounts.
pub(crate) fn attack(extra_paths: &[String]) -> ExitCode {
    coffer_memory::sys::unshare_user().unwrap();
    coffer_memory::sys::unshare_mounts().unwrap();
    let errno_of =
        |result: Result<(), Errno>| result.map_or_else(|errno| errno.raw_os_error(), |()| 0);
    let default_paths = ["/run/secrets", "/run", "/proc", "/tmp"];
    let unmount = |path: &str| {
        let result = rustix::mount::unmount(path, UnmountFlags::DETACH);
        println!("umount {path}: {}", errno_of(result));
    };
    default_paths.into_iter().for_each(unmount);
    for path in ["/run/secrets", "/run"] {
        let result = rustix::mount::mount_remount(path, MountFlags::BIND, c"");
        println!("remount {path}: {}", errno_of(result));
    }
    extra_paths.iter().map(String::as_str).for_each(unmount);
    ExitCode::SUCCESS
}

pub(crate) fn spec(user: TaskUser, command: &[&str]) -> LaunchSpec {
    LaunchSpec {
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        env: Vec::new(),
        workdir: "/".into(),
        user,
        hostname: None,
        hide: Vec::new(),
        test: Vec::new(),
        variables: Vec::new(),
        confinement: coffer_runner::Confinement::default(),
        is_attached: false,
    }
}

pub(crate) fn shell(user: TaskUser, script: &str) -> LaunchSpec {
    spec(user, &["sh", "-c", script])
}

/// Returns a detached mount with one file owned by the task's user.
pub(crate) fn secrets(user: TaskUser) -> OwnedFd {
    let context = rustix::mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
    rustix::mount::fsconfig_create(context.as_fd()).unwrap();
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let mount = rustix::mount::fsmount(context.as_fd(), flags, MountAttrFlags::empty()).unwrap();
    let open_flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = rustix::fs::openat(&mount, "s", open_flags, Mode::RUSR).unwrap();
    rustix::io::write(&file, SECRET.as_bytes()).unwrap();
    let owner = match user {
        TaskUser::Dynamic { uid, .. } => uid,
        TaskUser::NamespacedRoot { base } => base,
        TaskUser::Rootless => 0,
    };
    let owner = rustix::fs::Uid::from_raw(owner);
    rustix::fs::fchown(&file, Some(owner), None).unwrap();
    mount
}

/// Returns a FUSE mount that never replies, so that any access blocks forever, and the device that
/// keeps it alive. Returns `None` without FUSE.
pub(crate) fn unresponsive_mount() -> Option<(OwnedFd, fs::File)> {
    let device = fs::File::options().read(true).write(true).open("/dev/fuse").ok()?;
    let context = rustix::mount::fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
    let fd = device.as_raw_fd().to_string();
    let options = [("fd", fd.as_str()), ("rootmode", "40000"), ("user_id", "0"), ("group_id", "0")];
    for (key, value) in options {
        rustix::mount::fsconfig_set_string(context.as_fd(), key, value).unwrap();
    }
    rustix::mount::fsconfig_create(context.as_fd()).unwrap();
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let mount = rustix::mount::fsmount(context.as_fd(), flags, MountAttrFlags::empty()).unwrap();
    Some((mount, device))
}

pub(crate) async fn start(spec: &LaunchSpec) -> Result<RunningTask, LaunchError> {
    launch(spec, secrets(spec.user)).await?.start().await
}

pub(crate) struct FinishedTask {
    pub(crate) exit: TaskExit,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// Runs a task to completion.
pub(crate) async fn run_task(spec: LaunchSpec) -> FinishedTask {
    let mut task = start(&spec).await.unwrap();
    let TaskOutput { mut stdout, mut stderr } = task.take_output().unwrap();
    let mut out = String::new();
    let mut err = String::new();
    let (stdout_result, stderr_result) =
        tokio::join!(stdout.read_to_string(&mut out), stderr.read_to_string(&mut err));
    stdout_result.unwrap();
    stderr_result.unwrap();
    FinishedTask { exit: task.wait().await, out, err }
}

/// Runs a task, asserts that it succeeds, and returns its output.
pub(crate) async fn task_stdout(spec: LaunchSpec) -> String {
    let FinishedTask { exit, out, err } = run_task(spec).await;
    assert_eq!((exit, err.as_str()), (TaskExit::Exited(0), ""), "{out}");
    out
}

/// Acts as a daemon that starts a task, prints its init PID, and waits to be killed.
pub(crate) fn run_daemon_until_killed(mark: &str) -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let task =
            start(&shell(DYNAMIC, &format!("sleep {mark} & setsid sleep {mark} & wait"))).await;
        println!("{}", task.as_ref().unwrap().init_pid());
        std::future::pending::<()>().await;
    });
    ExitCode::SUCCESS
}
