//! What holds a task of a command: a seccomp filter, and control groups that bound its memory, processes and CPU and close the node
//! port. The daemon finds out once what this machine offers, and says for each task what is to be made; the task's helper makes it.
//!
//! All groups lie below the daemon's own, so that whatever bounds the daemon's service bounds its tasks, too.

mod group;
mod hierarchy;

use std::path::{Path, PathBuf};

use coffer_core::limits::{TASK_PIDS_DEFAULT, TASKS_MEMORY_LEFT_BYTES};
use coffer_core::service::Limits;

use super::seccomp;
pub use group::Group;
pub(super) use group::{GroupError, Setting};
use hierarchy::{Controller, Hierarchy};

/// The usual period of the kernel's scheduler, in microseconds; it takes quotas from a hundredth of it on.
const CPU_PERIOD_US: u64 = 100_000;
/// The most process IDs that a kernel has.
const PIDS_MAX: u64 = 1 << 22;

/// What holds one task. The default holds nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Confinement {
    pub has_seccomp: bool,
    /// One in each hierarchy.
    pub groups: Vec<Group>,
}

/// What this machine offers to hold tasks.
#[derive(Debug, Clone, Default)]
pub struct Confiner {
    has_seccomp: bool,
    hierarchies: Vec<Hierarchy>,
    /// Of the group that all tasks of this daemon are in.
    name: String,
    /// What all tasks together may take.
    memory_bytes: u64,
    pids: u64,
    /// Those of the daemon beside the node port. A task that took one during a restart would keep it from starting.
    reserved_ports: Vec<u16>,
}

/// A limit that this machine cannot keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node cannot keep --limit-{0}: its cofferd has no control group for that, and said why when it started"
)]
pub struct LimitError(&'static str);

impl Confiner {
    /// Looks at the machine, and says in the log what it lacks. On cgroup v2 it moves the daemon into a group below its own.
    pub fn of_machine(run_dir: &Path, memory_bytes: Option<u64>, reserved_ports: Vec<u16>) -> Self {
        // Several daemons may share one group.
        let digest =
            ring::digest::digest(&ring::digest::SHA256, run_dir.as_os_str().as_encoded_bytes());
        let number = digest.as_ref().first_chunk().copied().map_or(0, u32::from_be_bytes);
        let name = format!("coffer-tasks-{number:08x}");
        let hierarchies = hierarchy::find(&name);
        let machine = rustix::system::sysinfo();
        let memory = machine.totalram.saturating_mul(machine.mem_unit.into());
        let pids = ["pid_max", "threads-max"]
            .map(|file| hierarchy::number(&Path::new("/proc/sys/kernel").join(file)));
        let bound = |controller, most: u64| {
            hierarchies.iter().filter_map(|one| one.bound(controller)).fold(most, u64::min)
        };
        let confiner = Self {
            has_seccomp: seccomp::is_available(),
            memory_bytes: memory_bytes
                .unwrap_or_else(|| memory_for_tasks(bound(Controller::Memory, memory))),
            pids: bound(Controller::Pids, pids.into_iter().flatten().fold(PIDS_MAX, u64::min)) / 4
                * 3,
            hierarchies,
            name,
            reserved_ports,
        };
        confiner.tell();
        confiner
    }

    /// Returns the memory that all tasks of commands may take together.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn has(&self, controller: Controller) -> bool {
        self.hierarchies.iter().any(|one| one.controllers.contains(&controller))
    }

    fn tell(&self) {
        if !self.has_seccomp {
            tracing::warn!("tasks have no seccomp filter: this kernel or architecture has none");
        }
        let missing = Controller::ALL.into_iter().filter(|one| !self.has(*one));
        let missing: Vec<_> = missing.map(Controller::word).collect();
        if !missing.is_empty() {
            tracing::warn!(
                cure = "run cofferd as its systemd service, which has Delegate=yes, or by: systemd-run [--user] --scope -p Delegate=yes cofferd",
                "tasks are not limited in {}: cofferd has no control group of its own with these controllers",
                missing.join(", ")
            );
        }
        if !self.hierarchies.iter().any(|one| one.closes_ports) {
            tracing::warn!(
                "tasks can reach the node port: closing it needs root, cgroup v2 and BPF"
            );
        }
        if self.has(Controller::Memory) {
            tracing::info!(mib = self.memory_bytes >> 20, "memory for all tasks together");
        }
    }

    /// Where the hierarchies are mounted. A task of the daemon's own user could lift its limits there.
    pub fn mounts(&self) -> Vec<PathBuf> {
        self.hierarchies.iter().map(|one| one.mount.clone()).collect()
    }

    /// What holds a task with these limits, and keeps it from these ports.
    pub fn confine(
        &self,
        task: &str,
        limits: Limits,
        ports: &[u16],
    ) -> Result<Confinement, LimitError> {
        for (controller, limit) in [
            (Controller::Memory, limits.memory_bytes),
            (Controller::Pids, limits.pids),
            (Controller::Cpu, limits.nano_cpus),
        ] {
            if limit > 0 && !self.has(controller) {
                return Err(LimitError(controller.word()));
            }
        }
        // The first process of its namespace is ours.
        let pids = if limits.pids == 0 { TASK_PIDS_DEFAULT } else { limits.pids }.saturating_add(1);
        let own = Limits { pids: pids.min(PIDS_MAX), ..limits };
        let all = Limits { memory_bytes: self.memory_bytes, pids: self.pids, nano_cpus: 0 };
        let group = |hierarchy: &Hierarchy| Group {
            path: hierarchy.base.join(&self.name).join(task),
            is_v2: hierarchy.is_v2,
            of_all: hierarchy.delegation().into_iter().chain(settings(hierarchy, all)).collect(),
            of_task: settings(hierarchy, own),
            closed_ports: hierarchy.closable(ports),
            reserved_ports: hierarchy.closable(&self.reserved_ports),
        };
        Ok(Confinement {
            has_seccomp: self.has_seccomp,
            groups: self.hierarchies.iter().map(group).collect(),
        })
    }
}

/// A tenth stays for the daemon and the system, and more on a small machine.
fn memory_for_tasks(total: u64) -> u64 {
    total - (total / 10).max(TASKS_MEMORY_LEFT_BYTES).min(total / 2)
}

/// Swap would be a way around a limit on memory, and would put secrets on a disk.
fn settings(hierarchy: &Hierarchy, limits: Limits) -> Vec<Setting> {
    let Limits { nano_cpus, memory_bytes, pids } = limits;
    let quota = (nano_cpus / (1_000_000_000 / CPU_PERIOD_US)).max(CPU_PERIOD_US / 100);
    let of = |controller: &Controller| match (controller, hierarchy.is_v2) {
        (Controller::Memory, _) if memory_bytes == 0 => vec![],
        (Controller::Memory, true) => {
            vec![Setting::new("memory.max", memory_bytes), Setting::new("memory.swap.max", 0)]
        }
        (Controller::Memory, false) => {
            vec![
                Setting::new("memory.limit_in_bytes", memory_bytes),
                Setting::new("memory.swappiness", 0),
                // Version 1 counts the buffers of sockets apart.
                Setting::new("memory.kmem.tcp.limit_in_bytes", memory_bytes),
            ]
        }
        (Controller::Pids, _) => vec![Setting::new("pids.max", pids)],
        (Controller::Cpu, _) if nano_cpus == 0 => vec![],
        (Controller::Cpu, true) => {
            vec![Setting::new("cpu.max", format_args!("{quota} {CPU_PERIOD_US}"))]
        }
        (Controller::Cpu, false) => vec![Setting::new("cpu.cfs_quota_us", quota)],
    };
    hierarchy.controllers.iter().flat_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confiner(is_v2: bool, controllers: &[Controller]) -> Confiner {
        let (mount, base, controllers) = ("/c".into(), "/c/unit".into(), controllers.to_vec());
        let hierarchies = vec![Hierarchy { mount, base, is_v2, controllers, closes_ports: is_v2 }];
        Confiner {
            has_seccomp: true,
            hierarchies,
            name: "all".into(),
            memory_bytes: 900,
            pids: 75,
            reserved_ports: Vec::new(),
        }
    }

    fn text(settings: &[Setting]) -> String {
        let each = settings.iter().map(|Setting { file, value }| format!("{file}={value}"));
        each.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn limits_become_the_files_of_each_version() {
        let some = Limits { nano_cpus: 500_000_000, memory_bytes: 64, pids: 5 };
        for (is_v2, limits, expected) in [
            (true, Limits::default(), "pids.max=4097"),
            (true, some, "memory.max=64, memory.swap.max=0, pids.max=6, cpu.max=50000 100000"),
            (
                false,
                some,
                "memory.limit_in_bytes=64, memory.swappiness=0, memory.kmem.tcp.limit_in_bytes=64, pids.max=6, cpu.cfs_quota_us=50000",
            ),
            (
                false,
                Limits { nano_cpus: 1_000_000, memory_bytes: 0, pids: u64::MAX },
                "pids.max=4194304, cpu.cfs_quota_us=1000",
            ),
        ] {
            let held = confiner(is_v2, &Controller::ALL).confine("t", limits, &[7]).unwrap();
            assert_eq!(text(&held.groups[0].of_task), expected);
            assert_eq!(held.groups[0].path, Path::new("/c/unit/all/t"));
            assert_eq!(held.groups[0].closed_ports.len(), usize::from(is_v2));
        }
        let held = confiner(true, &Controller::ALL).confine("t", some, &[]).unwrap();
        assert_eq!(
            text(&held.groups[0].of_all),
            "cgroup.subtree_control=+memory +pids +cpu, memory.max=900, memory.swap.max=0, pids.max=75"
        );
    }

    #[test]
    fn a_limit_that_the_machine_cannot_keep_is_refused_and_not_passed_over() {
        let machine = confiner(false, &[Controller::Pids]);
        let limits = Limits { pids: 5, ..Limits::default() };
        machine.confine("t", limits, &[]).unwrap();
        let refused = machine.confine("t", Limits { memory_bytes: 64, ..limits }, &[]);
        assert_eq!(refused, Err(LimitError("memory")));
    }

    #[test]
    fn tasks_leave_memory_for_the_daemon() {
        for (total_mib, expected) in [(512, 256), (2_048, 1_536), (102_400, 92_160)] {
            assert_eq!(memory_for_tasks(total_mib << 20) >> 20, expected);
        }
    }
}
