//! The control group of one task in one hierarchy. The task's helper makes and removes it, and the group of all tasks with the first
//! and the last of them: so both outlive a daemon exactly if the task does.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use coffer_memory::filters;

/// Another helper may remove the group of all tasks between two steps of this one.
const TRIES: usize = 100;
const OPTIONAL: [&str; 2] = ["memory.swap.max", "memory.kmem.tcp.limit_in_bytes"];

/// A group to be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub(crate) path: PathBuf,
    pub(crate) is_v2: bool,
    /// For the group above, which has all tasks.
    pub(crate) of_all: Vec<Setting>,
    pub(crate) of_task: Vec<Setting>,
    /// Neither connected to nor listened on.
    pub(crate) closed_ports: Vec<u16>,
    /// Not listened on.
    pub(crate) reserved_ports: Vec<u16>,
}

/// What is written to a file of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) file: String,
    pub(crate) value: String,
}

/// What failed with a group.
pub(crate) struct GroupError {
    pub(crate) subject: String,
    pub(crate) source: io::Error,
}

fn at(subject: &str) -> impl FnOnce(io::Error) -> GroupError {
    move |source| GroupError { subject: subject.to_owned(), source }
}

impl Setting {
    pub(super) fn new(file: &str, value: impl Display) -> Self {
        Self { file: file.to_owned(), value: value.to_string() }
    }

    pub(super) fn write(&self, group: &Path) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(group.join(&self.file));
        match file.and_then(|mut file| file.write_all(self.value.as_bytes())) {
            // A kernel without swap, or one that does not count sockets.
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
    fn all(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Makes it, without a process.
    pub(crate) fn make(&self) -> Result<(), GroupError> {
        let mut tries = (0..TRIES).map(|_| DirBuilder::new().recursive(true).create(&self.path));
        let made = tries
            .find(|made| !made.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound));
        made.unwrap_or_else(|| Err(ErrorKind::NotFound.into()))
            .map_err(at(&self.path.to_string_lossy()))?;
        for (group, settings) in [(self.all(), &self.of_all), (&self.path, &self.of_task)] {
            // Runtimes such as Java's read their limits there.
            fs::set_permissions(group, fs::Permissions::from_mode(0o755)).map_err(at("chmod"))?;
            settings.iter().try_for_each(|setting| self.set(group, setting))?;
        }
        let taken = [self.closed_ports.as_slice(), &self.reserved_ports].concat();
        if taken.is_empty() {
            return Ok(());
        }
        close_ports(&self.path, &taken, &self.closed_ports).map_err(at("closing the node port"))
    }

    fn set(&self, group: &Path, setting: &Setting) -> Result<(), GroupError> {
        match setting.write(group) {
            // Version 1 lowers no limit below what is in use: the tasks of the daemon before keep theirs.
            Err(error) if error.kind() == ErrorKind::ResourceBusy && !self.is_v2 => Ok(()),
            written => written.map_err(at(&setting.file)),
        }
    }

    /// Moves the calling process, which has one thread, into it.
    pub(crate) fn join(&self) -> Result<(), GroupError> {
        // A thread that moves itself waits for no other CPU; a process takes milliseconds.
        let file = if self.is_v2 { "cgroup.procs" } else { "tasks" };
        Setting::new(file, 0).write(&self.path).map_err(at(file))
    }

    /// Whether the kernel killed a process of it for want of memory.
    pub(crate) fn ran_out_of_memory(&self) -> bool {
        let file = if self.is_v2 { "memory.events" } else { "memory.oom_control" };
        self.has_counted(file, "oom_kill ")
    }

    /// Whether its own limit on memory stood in its way. Version 1 also counts the times when caches could give way.
    pub(crate) fn reached_own_memory_limit(&self) -> bool {
        if self.is_v2 {
            self.has_counted("memory.events", "oom ")
        } else {
            self.has_counted("memory.failcnt", "")
        }
    }

    fn has_counted(&self, file: &str, prefix: &str) -> bool {
        let counts = fs::read_to_string(self.path.join(file)).unwrap_or_default();
        counts.lines().any(|line| line.strip_prefix(prefix).is_some_and(|count| count != "0"))
    }

    /// The kernel removes no group that is in use.
    pub fn remove(&self) {
        fs::remove_dir(&self.path).ok();
        fs::remove_dir(self.all()).ok();
    }
}

pub(super) fn close_ports(group: &Path, to_bind: &[u16], to_connect: &[u16]) -> io::Result<()> {
    filters::close_ports(File::open(group)?.as_fd(), to_bind, to_connect)
}
