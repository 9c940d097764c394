//! One task's control group in one hierarchy. The task's helper creates and removes it. The shared
//! parent group is created with the first task and removed with the last, so both groups outlive
//! the daemon only if a task does.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use coffer_memory::filters;

/// The maximum number of attempts to create a group. Retries are needed because another helper may
/// remove the parent group concurrently.
const CREATE_ATTEMPTS_MAX: usize = 100;
const OPTIONAL: [&str; 2] = ["memory.swap.max", "memory.kmem.tcp.limit_in_bytes"];

/// The description of a control group to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub(crate) path: PathBuf,
    pub(crate) is_v2: bool,
    /// Settings for the parent group, which contains all tasks.
    pub(crate) parent_settings: Vec<Setting>,
    pub(crate) task_settings: Vec<Setting>,
    /// Ports that the task may neither connect to nor listen on.
    pub(crate) closed_ports: Vec<u16>,
    /// Ports that the task may not listen on.
    pub(crate) reserved_ports: Vec<u16>,
}

/// A value to write to a cgroup file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) file: String,
    pub(crate) value: String,
}

/// An error from setting up a control group.
pub(crate) struct GroupError {
    pub(crate) subject: String,
    pub(crate) source: io::Error,
}

fn group_error(subject: &str) -> impl FnOnce(io::Error) -> GroupError {
    move |source| GroupError { subject: subject.to_owned(), source }
}

impl Setting {
    pub(super) fn new(file: &str, value: impl Display) -> Self {
        Self { file: file.to_owned(), value: value.to_string() }
    }

    pub(super) fn write(&self, group: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(group.join(&self.file));
        match file.and_then(|mut file| file.write_all(self.value.as_bytes())) {
            // Ignore a missing optional file. It means that the kernel has no swap support, or does
            // not account for socket memory.
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && OPTIONAL.contains(&self.file.as_str()) =>
            {
                Ok(())
            }
            other => other,
        }
    }
}

impl Group {
    fn parent_path(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Creates and configures the group without adding any process.
    pub(crate) fn create(&self) -> Result<(), GroupError> {
        create_dir(&self.path).map_err(group_error(&self.path.to_string_lossy()))?;

        for (group, settings) in
            [(self.parent_path(), &self.parent_settings), (&self.path, &self.task_settings)]
        {
            // Make the group readable, because runtimes such as the JVM read their limits from it.
            fs::set_permissions(group, fs::Permissions::from_mode(0o755))
                .map_err(group_error("chmod"))?;
            settings.iter().try_for_each(|setting| self.set(group, setting))?;
        }

        let unbindable = [self.closed_ports.as_slice(), &self.reserved_ports].concat();
        if unbindable.is_empty() {
            return Ok(());
        }
        block_ports(&self.path, &unbindable, &self.closed_ports)
            .map_err(group_error("blocking the node port"))
    }

    fn set(&self, group: &Path, setting: &Setting) -> Result<(), GroupError> {
        match setting.write(group) {
            // cgroup v1 cannot lower a limit below current usage, so the previous daemon's tasks
            // keep their limit.
            Err(error) if error.kind() == ErrorKind::ResourceBusy && !self.is_v2 => Ok(()),
            written => written.map_err(group_error(&setting.file)),
        }
    }

    /// Moves the calling process, which must be single-threaded, into the group.
    pub(crate) fn join(&self) -> Result<(), GroupError> {
        // On cgroup v1, move only the current thread. That needs no synchronization with other
        // CPUs, whereas moving a whole process takes milliseconds.
        let file = if self.is_v2 { "cgroup.procs" } else { "tasks" };
        Setting::new(file, 0).write(&self.path).map_err(group_error(file))
    }

    /// Returns whether the OOM killer has killed a process in the group.
    pub(crate) fn ran_out_of_memory(&self) -> bool {
        let file = if self.is_v2 { "memory.events" } else { "memory.oom_control" };
        self.has_nonzero_counter(file, "oom_kill ")
    }

    /// Returns whether the group has hit its own memory limit. cgroup v1 also counts hits that were
    /// resolved by reclaiming caches.
    pub(crate) fn reached_own_memory_limit(&self) -> bool {
        if self.is_v2 {
            self.has_nonzero_counter("memory.events", "oom ")
        } else {
            self.has_nonzero_counter("memory.failcnt", "")
        }
    }

    fn has_nonzero_counter(&self, file: &str, prefix: &str) -> bool {
        let counts = fs::read_to_string(self.path.join(file)).unwrap_or_default();
        counts.lines().any(|line| line.strip_prefix(prefix).is_some_and(|count| count != "0"))
    }

    /// Removes the group and its parent. The kernel keeps any group that is still in use.
    pub fn remove(&self) {
        fs::remove_dir(&self.path).ok();
        fs::remove_dir(self.parent_path()).ok();
    }
}

fn create_dir(path: &Path) -> io::Result<()> {
    for _ in 0..CREATE_ATTEMPTS_MAX {
        match DirBuilder::new().recursive(true).create(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => return result,
        }
    }
    Err(ErrorKind::NotFound.into())
}

pub(super) fn block_ports(
    group: &Path,
    bind_ports: &[u16],
    connect_ports: &[u16],
) -> io::Result<()> {
    filters::close_ports(File::open(group)?.as_fd(), bind_ports, connect_ports)
}
