//! Finds the cgroup hierarchies in which this daemon can create groups: the v2 hierarchy, and any
//! v1 hierarchies with a controller that it needs.

use std::fs;
use std::path::{Path, PathBuf};

use super::group::{Setting, block_ports};

/// The child group that the daemon's processes move to. In cgroup v2, a group cannot both contain
/// processes and enable controllers for its children.
const DAEMON: &str = "coffer-daemon";

/// A cgroup controller, which limits one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Controller {
    Memory,
    Pids,
    Cpu,
}

impl Controller {
    pub(super) const ALL: [Self; 3] = [Self::Memory, Self::Pids, Self::Cpu];

    /// Returns the kernel's name for the controller, which is also the suffix of its `--limit-`
    /// flag.
    pub(super) fn kernel_name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Pids => "pids",
            Self::Cpu => "cpu",
        }
    }

    fn parse_list(names: &str) -> Vec<Self> {
        let is_listed = |controller: &Self| {
            names.split([',', ' ', '\n']).any(|word| word == controller.kernel_name())
        };
        Self::ALL.into_iter().filter(is_listed).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hierarchy {
    pub(super) mount: PathBuf,
    /// The group that the daemon was started in.
    pub(super) base: PathBuf,
    pub(super) is_v2: bool,
    pub(super) controllers: Vec<Controller>,
    pub(super) closes_ports: bool,
}

/// Returns the usable hierarchies in which a group with this name can be created.
pub(super) fn find(name: &str) -> Vec<Hierarchy> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let hierarchies = parse(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"));
    hierarchies.into_iter().filter_map(|hierarchy| hierarchy.detect_features(name)).collect()
}

/// Parses `/proc/self/cgroup` and `/proc/self/mountinfo`. Neither lists the v2 controllers.
fn parse(groups: &str, mounts: &str) -> Vec<Hierarchy> {
    groups.lines().filter_map(|line| parse_group(line, mounts)).collect()
}

/// Finds the mount for one line of `/proc/self/cgroup`, which is `ID:CONTROLLERS:PATH`. The v2
/// hierarchy's line lists no controllers. Returns `None` if the line is malformed, names only
/// controllers that Coffer does not use, or has no mount that contains its group.
fn parse_group(line: &str, mounts: &str) -> Option<Hierarchy> {
    let (_id, rest) = line.split_once(':')?;
    let (names, group) = rest.split_once(':')?;
    let is_v2 = names.is_empty();
    let controllers = Controller::parse_list(names);

    // A mount is `ID PARENT DEVICE ROOT MOUNT_POINT ... - TYPE SOURCE OPTIONS`. Later mounts hide
    // earlier ones.
    for (mount_info, fs_info) in mounts.lines().rev().filter_map(|line| line.split_once(" - ")) {
        let is_match = match fs_info.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => is_v2,
            ["cgroup", _, options] => {
                !controllers.is_empty() && Controller::parse_list(options) == controllers
            }
            _ => false,
        };
        if !is_match {
            continue;
        }

        let [_, _, _, root, mount, ..] = mount_info.split(' ').collect::<Vec<_>>()[..] else {
            continue;
        };
        let Ok(relative) = Path::new(group).strip_prefix(root) else { continue };

        // If this process is already in the daemon's child group, use the parent as the base. This
        // happens when a supervisor that was moved there starts the next daemon.
        let parent = relative.parent().filter(|_| relative.ends_with(DAEMON));
        let base = Path::new(mount).join(parent.unwrap_or(relative));
        let mount = mount.into();
        return Some(Hierarchy { mount, base, is_v2, controllers, closes_ports: false });
    }
    None
}

impl Hierarchy {
    /// Detects which features work in this hierarchy, and returns `None` if none do. `name` is the
    /// name of the tasks' parent group. On cgroup v2, this also enables the controllers, which may
    /// move the daemon into a child group.
    fn detect_features(mut self, name: &str) -> Option<Self> {
        // Check for a file that only cgroups have, because another mount may hide this one.
        fs::metadata(self.base.join("cgroup.procs")).ok()?;

        let parent = self.base.join(name);
        let probe = parent.join("probe");

        // Remove groups left by helpers that were killed. The kernel keeps any that are in use.
        for group in fs::read_dir(&parent).into_iter().flatten().flatten() {
            fs::remove_dir(group.path()).ok();
        }

        // Try a throwaway group, to learn whether this daemon may create groups and block ports.
        fs::create_dir_all(&probe).ok()?;
        self.closes_ports = self.is_v2 && block_ports(&probe, &[], &[]).is_ok();
        fs::remove_dir(probe).and_then(|()| fs::remove_dir(parent)).ok();

        // A v2 group lists its controllers in a file. Tasks can only use them once delegated.
        if self.is_v2 {
            let available = fs::read_to_string(self.base.join("cgroup.controllers"));
            self.controllers = Controller::parse_list(&available.unwrap_or_default());
            if self.delegate().is_none() {
                self.controllers.clear();
            }
        }

        let is_useful = self.closes_ports || !self.controllers.is_empty();
        is_useful.then_some(self)
    }

    /// Returns `ports` if this hierarchy can block ports, and an empty list otherwise.
    pub(super) fn blockable_ports(&self, ports: &[u16]) -> Vec<u16> {
        if self.closes_ports { ports.to_vec() } else { Vec::new() }
    }

    /// Returns the setting that enables the controllers for a group's children, if one is needed.
    pub(super) fn delegation(&self) -> Option<Setting> {
        let names: Vec<_> = self
            .controllers
            .iter()
            .map(|controller| format!("+{}", controller.kernel_name()))
            .collect();
        (self.is_v2 && !names.is_empty())
            .then(|| Setting::new("cgroup.subtree_control", names.join(" ")))
    }

    /// Enables the controllers for the children of the daemon's group.
    fn delegate(&self) -> Option<()> {
        let delegation = self.delegation()?;
        // Move the processes into a child group first. The root cgroup, which has no `cgroup.type`
        // file, is exempt because it may contain processes.
        if self.base.join("cgroup.type").exists() {
            let processes = fs::read_to_string(self.base.join("cgroup.procs")).ok()?;
            self.is_ours(&processes).then_some(())?;
            let daemon = self.base.join(DAEMON);
            fs::create_dir_all(&daemon).ok()?;
            for process in processes.lines() {
                // Ignore errors, because the process may have exited.
                Setting::new("cgroup.procs", process).write(&daemon).ok();
            }
        }
        delegation.write(&self.base).ok()
    }

    /// Returns whether the daemon may manage this group. systemd marks the groups that it delegates
    /// to services. Adding children to any other group would prevent systemd from running the
    /// service's reload command in that group.
    fn is_ours(&self, processes: &str) -> bool {
        let has_xattr =
            |attribute| rustix::fs::getxattr(&self.base, attribute, &mut [0; 8]).is_ok();
        let is_cofferd = |process| {
            fs::read_to_string(format!("/proc/{process}/comm"))
                .is_ok_and(|name| name.starts_with("cofferd"))
        };
        let has_systemd = Path::new("/run/systemd/system").exists();
        has_xattr("trusted.delegate")
            || has_xattr("user.delegate")
            || !has_systemd && processes.lines().all(is_cofferd)
    }

    /// Returns the lowest limit among the daemon's group and its ancestors.
    pub(super) fn inherited_limit(&self, controller: Controller) -> Option<u64> {
        let file = match (controller, self.is_v2) {
            (Controller::Memory, true) => "memory.max",
            (Controller::Memory, false) => "memory.limit_in_bytes",
            (Controller::Pids, _) => "pids.max",
            (Controller::Cpu, _) => return None,
        };
        let groups = self.base.ancestors().take_while(|group| group.starts_with(&self.mount));
        groups.filter_map(|group| read_number(&group.join(file))).min()
    }
}

/// Reads a kernel file that contains a single number.
pub(super) fn read_number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_cgroup_is_found_in_every_cgroup_layout() {
        let v2 = "30 2 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";
        let v1 = "31 2 0:27 /docker/1f /c/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                  32 2 0:28 / /c/cpuset rw - cgroup cgroup rw,cpuset\n\
                  33 2 0:29 / /c/memory rw - cgroup cgroup rw,memory";
        for (groups, mounts, expected) in [
            (
                "0::/system.slice/coffer.service",
                v2,
                &["/sys/fs/cgroup/system.slice/coffer.service"][..],
            ),
            ("0::/coffer.service/coffer-daemon", v2, &["/sys/fs/cgroup/coffer.service"]),
            (
                "3:cpuset:/\n2:cpu,cpuacct:/docker/1f/a\n1:memory:/b\n0::/",
                v1,
                &["/c/cpu,cpuacct/a", "/c/memory/b"],
            ),
            ("2:cpu,cpuacct:/elsewhere\n1:pids:/", v1, &[]),
        ] {
            let bases: Vec<_> =
                parse(groups, mounts).into_iter().map(|hierarchy| hierarchy.base).collect();
            assert_eq!(bases, expected.iter().map(PathBuf::from).collect::<Vec<_>>(), "{groups}");
        }
    }
}
