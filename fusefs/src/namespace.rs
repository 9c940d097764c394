//! Access checks based on whether a thread is in a PID namespace or a nested one.
//!
//! This module reads only `/proc`. A thread that it cannot inspect is treated as an outsider.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::{fs, io};

use rustix::fs::Stat;

/// The maximum number of ancestors to check before treating a caller as an outsider.
const ANCESTORS_MAX: usize = 256;

/// A handle to a PID namespace. It holds one descriptor, which keeps the namespace alive so that
/// its inode number cannot be reused.
///
/// To decide whether a thread is inside, we compare the thread's own namespace first, and then that
/// of each ancestor. The kernel puts a child in its parent's namespace or a nested one, and
/// reparents orphans only within the dead parent's namespace. A process with an ancestor in the
/// namespace is therefore in that namespace or a nested one. A process that entered a nested
/// namespace from outside has no such ancestor and is rejected, as is a process with more than 256
/// ancestors in nested namespaces.
#[derive(Debug, Clone)]
pub struct PidNamespace {
    identity: Identity,
    pin: Arc<fs::File>,
}

/// The set of processes that may open a task's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessScope {
    Namespace(PidNamespace),
    /// The processes of a container that is about to start. The container's PID namespace is
    /// unknown until its first process runs, and that process may open a file immediately. We check
    /// the thread's cgroup instead, since container engines name a container's cgroup after its ID.
    Container(Arc<str>),
}

impl From<PidNamespace> for AccessScope {
    fn from(namespace: PidNamespace) -> Self {
        Self::Namespace(namespace)
    }
}

impl AccessScope {
    /// Returns whether the thread is in this scope. The thread must be blocked in the kernel, so
    /// that its ID cannot be reused.
    pub(crate) fn covers(&self, tid: u32) -> bool {
        match self {
            Self::Namespace(namespace) => namespace.covers(tid),
            Self::Container(_) if tid == 0 => false,
            Self::Container(id) => fs::read_to_string(format!("/proc/{tid}/cgroup"))
                .is_ok_and(|cgroups| is_container_cgroup(id, &cgroups)),
        }
    }
}

/// Returns whether the contents of a `cgroup` file name the container, as `0::/docker/ID`,
/// `0::/system.slice/docker-ID.scope`, or a child of either.
fn is_container_cgroup(container: &str, cgroups: &str) -> bool {
    let is_container = |part: &str| {
        let scope = part.strip_prefix("docker-").and_then(|part| part.strip_suffix(".scope"));
        scope.unwrap_or(part) == container
    };
    !container.is_empty() && cgroups.lines().flat_map(|line| line.split('/')).any(is_container)
}

/// A namespace's device and inode numbers, which are unique while the namespace exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
}

impl PartialEq for PidNamespace {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
    }
}

impl Eq for PidNamespace {}

impl AsFd for PidNamespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pin.as_fd()
    }
}

impl PidNamespace {
    /// Opens the PID namespace of a process. The caller must ensure that the PID is not reused
    /// during the call, for example by not reaping the process.
    pub fn for_process(pid: u32) -> io::Result<Self> {
        Self::from_file(fs::File::open(format!("/proc/{pid}/ns/pid"))?)
    }

    /// Wraps an open namespace descriptor.
    pub fn from_file(file: fs::File) -> io::Result<Self> {
        let identity = Identity::from(rustix::fs::fstat(&file)?);
        Ok(Self { identity, pin: Arc::new(file) })
    }

    /// Returns whether the thread is in this namespace or a nested one.
    ///
    /// The thread must be blocked in the kernel, so that its ID cannot be reused. This is the case
    /// while it waits for a FUSE reply.
    pub(crate) fn covers(&self, tid: u32) -> bool {
        // The kernel reports 0 for a caller that is not visible in the daemon's namespace.
        if tid == 0 {
            return false;
        }
        match namespace_of(tid) {
            Ok(identity) if identity == self.identity => true,
            Ok(_) => self.covers_ancestor_of(tid).unwrap_or(false),
            Err(_) => false,
        }
    }

    fn covers_ancestor_of(&self, tid: u32) -> io::Result<bool> {
        let mut ancestry = vec![tid];
        while ancestry.len() <= ANCESTORS_MAX {
            let Some(parent) = ancestry.last().map(|child| parent_of(*child)).transpose()? else {
                return Ok(false);
            };
            if parent == 0 {
                return Ok(false);
            }
            ancestry.push(parent);
            if namespace_of(parent)? == self.identity {
                return ancestry_is_unchanged(&ancestry);
            }
        }
        Ok(false)
    }
}

impl From<Stat> for Identity {
    fn from(stat: Stat) -> Self {
        Self { device: stat.st_dev, inode: stat.st_ino }
    }
}

fn namespace_of(tid: u32) -> io::Result<Identity> {
    Ok(Identity::from(rustix::fs::stat(format!("/proc/{tid}/ns/pid"))?))
}

/// Returns whether each process in `ancestry` still has the next one as its parent. Children are
/// reparented when their parent dies, so an unchanged chain proves that none of its PIDs was
/// reused.
fn ancestry_is_unchanged(ancestry: &[u32]) -> io::Result<bool> {
    for pair in ancestry.windows(2) {
        if let [child, parent] = pair
            && parent_of(*child)? != *parent
        {
            return Ok(false);
        }
    }
    Ok(true)
}

fn parent_of(tid: u32) -> io::Result<u32> {
    // A process name can contain arbitrary bytes.
    let status = fs::read(format!("/proc/{tid}/status"))?;
    parse_parent_pid(&String::from_utf8_lossy(&status))
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Extracts the parent PID from a `status` file. A process cannot forge the line through its name,
/// because the kernel escapes newlines there.
fn parse_parent_pid(status: &str) -> Option<u32> {
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

/// Returns the path of a thread's executable, or an empty string if unavailable. The thread must be
/// blocked in the kernel, so that its ID cannot be reused.
pub(crate) fn program_of(tid: u32) -> String {
    let link = rustix::fs::readlink(format!("/proc/{tid}/exe"), Vec::new());
    link.map_or_else(|_| String::new(), |path| path.to_string_lossy().into_owned())
}

/// Returns whether the thread belongs to this process.
pub(crate) fn is_own_thread(tid: u32) -> bool {
    tid != 0 && rustix::fs::stat(format!("/proc/self/task/{tid}")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_inside_its_own_namespace() {
        let namespace = PidNamespace::for_process(std::process::id()).unwrap();
        assert!(namespace.covers(std::process::id()));
        assert_eq!(namespace, PidNamespace::for_process(std::process::id()).unwrap());
    }

    #[test]
    fn invisible_thread_is_outside_the_namespace() {
        let namespace = PidNamespace::for_process(std::process::id()).unwrap();
        for tid in [0, u32::MAX] {
            assert!(!namespace.covers(tid), "{tid}");
        }
    }

    #[test]
    fn container_is_identified_by_its_cgroup() {
        for (cgroups, expected) in [
            ("9:name=systemd:/\n0::/docker/0af1\n", true),
            ("0::/system.slice/docker-0af1.scope\n", true),
            ("0::/docker/0af1/inner\n", true),
            ("0::/docker/0af12\n", false),
            ("0::/docker-0af1\n", false),
            ("0::/\n", false),
        ] {
            assert_eq!(is_container_cgroup("0af1", cgroups), expected, "{cgroups}");
        }
        assert!(!is_container_cgroup("", "0::/\n"));
        assert!(!AccessScope::Container("".into()).covers(std::process::id()));
    }

    #[test]
    fn parent_pid_is_parsed_from_the_ppid_line() {
        for (status, expected) in [
            ("Name:\tx\nPPid:\t17\n", Some(17)),
            ("Name:\tPPid:\t3\nPPid:\t17\n", Some(17)),
            ("Name:\tx\n", None),
            ("PPid:\tx\n", None),
        ] {
            assert_eq!(parse_parent_pid(status), expected, "{status:?}");
        }
    }

    #[test]
    fn own_thread_check_rejects_other_processes() {
        assert!(is_own_thread(std::process::id()));
        assert!(!is_own_thread(0));
        assert!(!is_own_thread(1) || std::process::id() == 1);
    }
}
