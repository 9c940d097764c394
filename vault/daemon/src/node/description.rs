//! The description that this node reports to the cluster, as a worker or as a manager.

use coffer_core::feature::Level;
use coffer_core::labels::Labels;
use coffer_core::node::{Machine, WorkerDescription};
use coffer_core::state::command::ManagerDescription;
use coffer_os::hostname;

use super::{Config, Daemon};

impl Daemon {
    /// Returns the description that is sent to the managers.
    pub(super) fn description(&self) -> WorkerDescription {
        let engine_version = env!("CARGO_PKG_VERSION").to_owned();
        let machine = machine(&self.config);
        WorkerDescription {
            hostname: hostname(),
            engine_version,
            level: Level::max_supported(),
            machine,
        }
    }

    /// Returns this node's description as a worker that joined with the address `join_addr`.
    pub(super) fn worker_description(&self, join_addr: &str) -> WorkerDescription {
        let mut description = self.description();
        let advertised = self.config.advertise.or_else(|| join_addr.parse().ok());
        description.machine.address = advertised.map(|addr| addr.ip());
        description
    }

    /// Returns this node's description as a manager at `addr`.
    pub(super) fn manager_description(&self, addr: String) -> ManagerDescription {
        let WorkerDescription { hostname, engine_version, level, machine } = self.description();
        ManagerDescription { addr, hostname, engine_version, level, machine: Some(machine) }
    }
}

fn machine(config: &Config) -> Machine {
    let uname = rustix::system::uname();
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let memory = rustix::system::sysinfo();
    let unit = u64::from(memory.mem_unit.max(1));
    #[expect(clippy::useless_conversion, reason = "the field is narrower on some architectures")]
    let total = u64::try_from(memory.totalram).unwrap_or(0);
    Machine {
        os: "linux".to_owned(),
        architecture: uname.machine().to_string_lossy().into_owned(),
        nano_cpus: u64::try_from(cpus).unwrap_or(1).saturating_mul(1_000_000_000),
        memory_bytes: total.saturating_mul(unit),
        labels: Labels::default(),
        runs_images: config.engine.is_some(),
        // This changes over time, so the code that sends the description fills it in.
        engine_silent_since: None,
        is_rootless: config.is_rootless,
        is_dedicated: config.is_dedicated,
        address: None,
    }
}
