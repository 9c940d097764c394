//! Confines command tasks with a seccomp filter, and with control groups that limit memory,
//! processes and CPU and block the node port. The daemon probes the machine once and describes each
//! task's confinement, which the task's helper then sets up.
//!
//! All groups are nested under the daemon's, so limits on the daemon's service also apply to its
//! tasks.

mod group;
mod hierarchy;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use coffer_core::limits::{TASK_PIDS_DEFAULT, TASKS_MEMORY_LEFT_BYTES};
use coffer_core::service::Limits;

use super::seccomp;
pub use group::Group;
pub(super) use group::{GroupError, Setting};
use hierarchy::{Controller, Hierarchy};

/// The kernel scheduler's default period, in microseconds.
const CPU_PERIOD_US: u64 = 100_000;
/// The smallest CPU quota that the kernel accepts, in microseconds.
const CPU_QUOTA_MIN_US: u64 = 1_000;
/// The kernel's maximum number of process IDs.
const PIDS_MAX: u64 = 1 << 22;

/// The restrictions on one task. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Confinement {
    pub has_seccomp: bool,
    /// The task's control groups, one per cgroup hierarchy.
    pub groups: Vec<Group>,
}

/// The confinement features available on this machine.
#[derive(Debug, Clone, Default)]
pub struct Confiner {
    has_seccomp: bool,
    hierarchies: Vec<Hierarchy>,
    /// The name of the parent group of all this daemon's tasks.
    name: String,
    /// The combined limits for all tasks.
    memory_bytes: u64,
    pids: u64,
    /// The daemon's ports other than the node port. A task that bound one during a restart would
    /// prevent the daemon from starting.
    reserved_ports: Vec<u16>,
}

/// An error for a limit that this machine cannot enforce.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node cannot enforce --limit-{0}: cofferd has no control group for it; see cofferd's startup log for the reason"
)]
pub struct LimitError(&'static str);

impl Confiner {
    /// Probes the machine and logs any missing features. On cgroup v2, this moves the daemon into a
    /// child of its current group.
    pub fn detect(run_dir: &Path, memory_bytes: Option<u64>, reserved_ports: Vec<u16>) -> Self {
        let name = parent_group_name(run_dir);
        let hierarchies = hierarchy::find(&name);

        let machine = rustix::system::sysinfo();
        let machine_memory = machine.totalram.saturating_mul(machine.mem_unit.into());
        let memory_bytes = memory_bytes.unwrap_or_else(|| {
            memory_for_tasks(lowest_limit(&hierarchies, Controller::Memory, machine_memory))
        });

        let kernel_limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"]
            .map(|file| hierarchy::read_number(Path::new(file)));
        let machine_pids = kernel_limits.into_iter().flatten().fold(PIDS_MAX, u64::min);
        // Leave a quarter of the process IDs to the daemon and the system.
        let pids = lowest_limit(&hierarchies, Controller::Pids, machine_pids) / 4 * 3;

        let has_seccomp = seccomp::is_available();
        Self { has_seccomp, hierarchies, name, memory_bytes, pids, reserved_ports }
    }

    /// Returns a copy that also prevents tasks from binding `ports`.
    #[must_use]
    pub fn with_reserved_ports(&self, ports: &[u16]) -> Self {
        let mut confiner = self.clone();
        confiner.reserved_ports.extend(ports);
        confiner
    }

    /// Returns the combined memory limit for all command tasks.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn has(&self, controller: Controller) -> bool {
        self.hierarchies.iter().any(|hierarchy| hierarchy.controllers.contains(&controller))
    }

    /// Warns about each restriction that this machine cannot enforce, and logs the combined memory
    /// limit if it can.
    pub fn log_capabilities(&self) {
        if !self.has_seccomp {
            tracing::warn!(
                "tasks have no seccomp filter: it is not supported on this kernel or architecture"
            );
        }

        let missing = Controller::ALL.into_iter().filter(|controller| !self.has(*controller));
        let missing: Vec<_> = missing.map(Controller::kernel_name).collect();
        if !missing.is_empty() {
            tracing::warn!(
                hint = "run cofferd as its systemd service, which sets Delegate=yes, or with: \
                        systemd-run [--user] --scope -p Delegate=yes cofferd",
                "tasks are not limited by these cgroup controllers, which were not delegated to \
                 cofferd: {}",
                missing.join(", ")
            );
        }

        if !self.hierarchies.iter().any(|hierarchy| hierarchy.closes_ports) {
            tracing::warn!(
                "tasks can reach the node port: blocking it requires root, cgroup v2 and BPF"
            );
        }

        if self.has(Controller::Memory) {
            tracing::info!(mib = self.memory_bytes >> 20, "combined memory limit for all tasks");
        }
    }

    /// Returns the cgroup mount points. A task running as the daemon's user could use them to raise
    /// its own limits.
    pub fn mounts(&self) -> Vec<PathBuf> {
        self.hierarchies.iter().map(|hierarchy| hierarchy.mount.clone()).collect()
    }

    /// Returns the daemon's ports other than the node port.
    pub fn reserved_ports(&self) -> &[u16] {
        &self.reserved_ports
    }

    /// Builds the confinement that applies `limits` to a task and blocks `ports`. Fails if a limit
    /// is set whose controller this machine lacks.
    pub fn confine(
        &self,
        task: &str,
        limits: Limits,
        ports: &[u16],
    ) -> Result<Confinement, LimitError> {
        // A limit of 0 means that the service sets none.
        for (controller, limit) in [
            (Controller::Memory, limits.memory_bytes),
            (Controller::Pids, limits.pids),
            (Controller::Cpu, limits.nano_cpus),
        ] {
            if limit > 0 && !self.has(controller) {
                return Err(LimitError(controller.kernel_name()));
            }
        }

        let pids = if limits.pids == 0 { TASK_PIDS_DEFAULT } else { limits.pids };
        // Add one for our init process in the task's PID namespace.
        let task_limits = Limits { pids: pids.saturating_add(1).min(PIDS_MAX), ..limits };
        // All tasks together are limited in memory and processes, but not in CPU time.
        let shared_limits =
            Limits { memory_bytes: self.memory_bytes, pids: self.pids, nano_cpus: 0 };

        let mut groups = Vec::new();
        for hierarchy in &self.hierarchies {
            let mut parent_settings = Vec::from_iter(hierarchy.delegation());
            parent_settings.extend(settings(hierarchy, shared_limits));
            groups.push(Group {
                path: hierarchy.base.join(&self.name).join(task),
                is_v2: hierarchy.is_v2,
                parent_settings,
                task_settings: settings(hierarchy, task_limits),
                closed_ports: hierarchy.blockable_ports(ports),
                reserved_ports: hierarchy.blockable_ports(&self.reserved_ports),
            });
        }

        Ok(Confinement { has_seccomp: self.has_seccomp, groups })
    }
}

/// Returns the lowest of the machine's limit and those that the daemon's groups impose.
fn lowest_limit(hierarchies: &[Hierarchy], controller: Controller, machine_limit: u64) -> u64 {
    let limits = hierarchies.iter().filter_map(|hierarchy| hierarchy.inherited_limit(controller));
    limits.fold(machine_limit, u64::min)
}

/// Names the parent group after the run directory, because several daemons may run in the same
/// cgroup. The device tells apart daemons that have the same path in different mount namespaces.
fn parent_group_name(run_dir: &Path) -> String {
    let device = run_dir.metadata().map_or(0, |metadata| metadata.dev());
    let identity = [run_dir.as_os_str().as_encoded_bytes(), &device.to_be_bytes()].concat();
    let digest = ring::digest::digest(&ring::digest::SHA256, &identity);
    let hash = digest.as_ref().first_chunk().copied().map_or(0, u32::from_be_bytes);
    format!("coffer-tasks-{hash:08x}")
}

/// Returns the memory available to tasks. A tenth is reserved for the daemon and the system, or
/// more on a small machine.
fn memory_for_tasks(total: u64) -> u64 {
    total - (total / 10).max(TASKS_MEMORY_LEFT_BYTES).min(total / 2)
}

/// Translates limits into cgroup settings. Swap is disabled because it would bypass the memory
/// limit and put secrets on disk.
fn settings(hierarchy: &Hierarchy, limits: Limits) -> Vec<Setting> {
    let Limits { nano_cpus, memory_bytes, pids } = limits;
    // The quota is the CPU time per period, so one CPU (a billion nano-CPUs) is a whole period.
    let nano_cpus_per_us = 1_000_000_000 / CPU_PERIOD_US;
    let quota_us = (nano_cpus / nano_cpus_per_us).max(CPU_QUOTA_MIN_US);

    let mut settings = Vec::new();
    for controller in &hierarchy.controllers {
        match controller {
            // A limit of 0 means that there is none.
            Controller::Memory if memory_bytes == 0 => {}
            Controller::Cpu if nano_cpus == 0 => {}
            Controller::Memory if hierarchy.is_v2 => {
                settings.push(Setting::new("memory.max", memory_bytes));
                settings.push(Setting::new("memory.swap.max", 0));
            }
            Controller::Memory => {
                settings.push(Setting::new("memory.limit_in_bytes", memory_bytes));
                settings.push(Setting::new("memory.swappiness", 0));
                // cgroup v1 accounts for socket buffers separately.
                settings.push(Setting::new("memory.kmem.tcp.limit_in_bytes", memory_bytes));
            }
            Controller::Cpu if hierarchy.is_v2 => {
                settings.push(Setting::new("cpu.max", format_args!("{quota_us} {CPU_PERIOD_US}")));
            }
            Controller::Cpu => settings.push(Setting::new("cpu.cfs_quota_us", quota_us)),
            Controller::Pids => settings.push(Setting::new("pids.max", pids)),
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confiner(is_v2: bool, controllers: &[Controller]) -> Confiner {
        let mount = "/c".into();
        let base = "/c/unit".into();
        let controllers = controllers.to_vec();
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
        let pairs = settings.iter().map(|Setting { file, value }| format!("{file}={value}"));
        pairs.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn limits_map_to_cgroup_v1_and_v2_files() {
        let custom = Limits { nano_cpus: 500_000_000, memory_bytes: 64, pids: 5 };
        for (is_v2, limits, expected) in [
            (true, Limits::default(), "pids.max=4097"),
            (true, custom, "memory.max=64, memory.swap.max=0, pids.max=6, cpu.max=50000 100000"),
            (
                false,
                custom,
                "memory.limit_in_bytes=64, memory.swappiness=0, memory.kmem.tcp.limit_in_bytes=64, pids.max=6, cpu.cfs_quota_us=50000",
            ),
            (
                false,
                Limits { nano_cpus: 1_000_000, memory_bytes: 0, pids: u64::MAX },
                "pids.max=4194304, cpu.cfs_quota_us=1000",
            ),
        ] {
            let confinement = confiner(is_v2, &Controller::ALL).confine("t", limits, &[7]).unwrap();
            assert_eq!(text(&confinement.groups[0].task_settings), expected);
            assert_eq!(confinement.groups[0].path, Path::new("/c/unit/all/t"));
            assert_eq!(confinement.groups[0].closed_ports.len(), usize::from(is_v2));
        }
        let confinement = confiner(true, &Controller::ALL).confine("t", custom, &[]).unwrap();
        assert_eq!(
            text(&confinement.groups[0].parent_settings),
            "cgroup.subtree_control=+memory +pids +cpu, memory.max=900, memory.swap.max=0, pids.max=75"
        );
    }

    #[test]
    fn same_path_on_another_device_gets_another_group() {
        let dir = coffer_testkit::temp_dir();
        let run_dir = dir.path().join("run");
        let [first, other, again] = ["/proc", "/dev", "/proc"].map(|target| {
            std::fs::remove_file(&run_dir).ok();
            std::os::unix::fs::symlink(target, &run_dir).unwrap();
            parent_group_name(&run_dir)
        });
        assert_eq!(first, again);
        assert_ne!(first, other);
    }

    #[test]
    fn unenforceable_limit_is_rejected() {
        let machine = confiner(false, &[Controller::Pids]);
        let limits = Limits { pids: 5, ..Limits::default() };
        machine.confine("t", limits, &[]).unwrap();
        let refused = machine.confine("t", Limits { memory_bytes: 64, ..limits }, &[]);
        assert_eq!(refused, Err(LimitError("memory")));
    }

    #[test]
    fn task_memory_limit_leaves_room_for_the_daemon() {
        for (total_mib, expected) in [(512, 256), (2_048, 1_536), (102_400, 92_160)] {
            assert_eq!(memory_for_tasks(total_mib << 20) >> 20, expected);
        }
    }
}
