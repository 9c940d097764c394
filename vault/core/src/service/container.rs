//! Container options that are passed to a node's engine: storage, networking, limits and
//! privileges. The engine decides what it supports. This module only rejects options that would
//! harm other workloads or could never work.

use std::collections::{BTreeMap, BTreeSet};

use super::log_driver::LogDriver;
use super::network::{Attachment, NetworkError};
use crate::labels::Labels;
use crate::limits::{
    CONTAINER_ENTRIES_MAX, MEMORY_LIMIT_BYTES_MIN, MOUNTS_BYTES_MAX, NANO_CPUS_MIN,
};

/// A container's options. Unset options use the engine's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is an independent Docker option")]
pub struct ContainerOptions {
    /// Labels on the container, as opposed to its service.
    pub labels: Labels,
    pub mounts: Vec<Mount>,
    pub network: Network,
    /// Named networks to join instead of the runner's network.
    pub networks: Vec<Attachment>,
    pub ports: Vec<Port>,
    pub limits: Limits,
    /// The resources that the node must have free for the container.
    pub reserved: Reserved,
    pub privileges: Privileges,
    pub dns: DnsConfig,
    /// Kernel parameters that apply only to this container.
    pub sysctls: BTreeMap<String, String>,
    pub ulimits: Vec<Ulimit>,
    pub is_read_only: bool,
    /// Whether to run an init process that reaps zombies. `None` uses the engine's default.
    pub init: Option<bool>,
    /// Disables the image's built-in health check.
    pub has_no_health_check: bool,
    /// How likely the OOM killer is to pick the container, from -1000 (never) to 1000.
    pub oom_score_adj: i16,
    pub log: LogDriver,
    pub has_tty: bool,
    /// Keeps standard input open for `docker attach`.
    pub is_stdin_open: bool,
}

/// Node storage that is mounted at a path in the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub target: String,
    pub is_read_only: bool,
    pub source: Source,
}

/// The source of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A path on the node.
    Bind {
        path: String,
        /// The engine's name for the propagation mode. Empty means `rprivate`.
        propagation: String,
    },
    /// A volume managed by the engine.
    Volume(Volume),
    /// An in-memory file system that is removed with the container. A value of 0 uses the kernel's
    /// default.
    Tmpfs { bytes: u64, mode: u32 },
}

/// An engine-managed volume, which the engine creates if it does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The volume's name. Empty for an anonymous volume, which is removed with the container.
    pub name: String,
    /// Starts the volume empty instead of copying the image's contents into it.
    pub skips_copy: bool,
    pub labels: Labels,
    /// The volume driver, or empty for the engine's default.
    pub driver: String,
    pub options: BTreeMap<String, String>,
}

/// A container's network mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Network {
    /// The runner's default network.
    #[default]
    Runner,
    /// The node's own network.
    Host,
    /// No network.
    None,
}

/// A port's transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

/// A container port that is published on the node's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    pub protocol: Protocol,
    pub target: u16,
    /// The port on the node, or 0 to let the engine choose.
    pub published: u16,
    /// Whether the port was requested in routing mesh mode. Docker clients use that mode by
    /// default, and compare the mode when they look up a port.
    pub is_mesh: bool,
}

/// A task's resource limits. A value of 0 sets no task-specific limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    pub pids: u64,
}

/// The resources reserved for a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    pub nano_cpus: u64,
    pub memory_bytes: u64,
}

/// Capabilities to add to or drop from the default set, and supplementary groups for the
/// container's user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Privileges {
    pub added: Vec<String>,
    pub dropped: Vec<String>,
    pub groups: Vec<String>,
}

/// A container's name resolution settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsConfig {
    /// Extra host entries, as `NAME:ADDRESS`.
    pub hosts: Vec<String>,
    pub servers: Vec<String>,
    pub search: Vec<String>,
    pub options: Vec<String>,
}

/// A per-process resource limit enforced by the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ulimit {
    pub name: String,
    pub soft: i64,
    pub hard: i64,
}

/// The reason that a container's options are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ContainerError {
    #[error("too many {what} for a container: {count}, the limit is {CONTAINER_ENTRIES_MAX}")]
    TooMany { what: &'static str, count: usize },
    #[error(
        "mount paths and names are too long: {0} bytes in total, the limit is {MOUNTS_BYTES_MAX}"
    )]
    MountsLong(usize),
    /// Matches Swarm's message.
    #[error("invalid mount target, must be an absolute path: {0}")]
    Target(String),
    /// Matches Swarm's message.
    #[error("invalid bind mount source, must be an absolute path: {0}")]
    Path(String),
    #[error("a mount at {0} would overlap the task's secrets and configs: choose another target")]
    Taken(String),
    #[error("duplicate mount target {0}")]
    MountTwice(String),
    #[error("port {0} is published twice")]
    PortTwice(u16),
    #[error("a port must be a number from 1 to 65535")]
    Port,
    #[error("cannot publish ports when the network is 'host' or 'none'")]
    PortWithoutNetwork,
    /// Matches Swarm's message.
    #[error("invalid cpu value {}: Must be at least 0.001", format_cpus(*.0))]
    Cpus(u64),
    /// Matches Swarm's message.
    #[error("invalid memory value {0}: Must be at least 4MiB")]
    Memory(u64),
    #[error("the container's reservations exceed its limits")]
    Reserved,
    #[error("invalid value {0} for oom score adj, the range is [-1000, 1000]")]
    OomScore(i16),
    #[error("invalid host {0:?}: expected NAME:ADDRESS")]
    Host(String),
    #[error(transparent)]
    Network(#[from] NetworkError),
}

/// Formats nano-CPUs as a decimal number, such as `0.5` for half a CPU.
fn format_cpus(nanos: u64) -> String {
    let digits = format!("{nanos:010}");
    let (whole, fraction) = digits.split_at(digits.len().saturating_sub(9));
    format!("{whole}.{fraction}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The directories that hold a task's secrets and configs.
const RESERVED_DIRS: [&str; 2] = ["/run/secrets", "/run/configs"];

/// Returns whether a path is, or is inside, the secrets or configs directory.
pub(super) fn is_reserved(path: &str) -> bool {
    RESERVED_DIRS.iter().any(|dir| is_in(&resolve_var_run(path), dir))
}

/// Resolves the `/var/run` symlink that most images have.
fn resolve_var_run(path: &str) -> String {
    let path = path.trim_end_matches('/');
    match path.strip_prefix("/var/run") {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("/run{rest}"),
        _ => path.to_owned(),
    }
}

/// The ulimits that only root may set. Raising them lets a task run at a higher priority than the
/// daemon, or lock the node's memory.
const HOST_ULIMITS: [&str; 3] = ["rtprio", "nice", "memlock"];

/// Returns whether `path` is `directory` or is inside it.
pub(super) fn is_in(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn keys_and_values(map: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    map.iter().flat_map(|(key, value)| [key, value])
}

impl Mount {
    /// Returns whether the volume has a name or a driver's settings, and so may hold anyone's data.
    fn is_persistent_volume(&self) -> bool {
        let Source::Volume(volume) = &self.source else { return false };
        let Volume { name, driver, options, skips_copy: _, labels: _ } = volume;
        !name.is_empty() || !driver.is_empty() || !options.is_empty()
    }

    fn strings(&self) -> Vec<&String> {
        let mut texts = vec![&self.target];
        match &self.source {
            Source::Bind { path, propagation } => texts.extend([path, propagation]),
            Source::Volume(volume) => {
                texts.extend([&volume.name, &volume.driver]);
                texts.extend(
                    keys_and_values(&volume.options).chain(keys_and_values(volume.labels.as_map())),
                );
            }
            Source::Tmpfs { .. } => {}
        }
        texts
    }
}

impl ContainerOptions {
    /// Returns whether any logging, terminal or stdin option is set.
    pub(super) fn has_streams(&self) -> bool {
        self.log != LogDriver::default() || self.has_tty || self.is_stdin_open
    }

    /// Returns the display name and length of each list of options.
    fn counts(&self) -> [(&'static str, usize); 15] {
        let Self { mounts, ports, privileges, dns, sysctls, ulimits, .. } = self;
        let volume_entries = mounts.iter().map(|mount| {
            let Source::Volume(volume) = &mount.source else { return 0 };
            volume.options.len().saturating_add(volume.labels.as_map().len())
        });

        [
            ("labels", self.labels.as_map().len()),
            ("mounts", mounts.len()),
            ("volume options and labels", volume_entries.fold(0, usize::saturating_add)),
            ("ports", ports.len()),
            ("networks and aliases", self.network_names().count()),
            ("log options", self.log.options.len()),
            ("capabilities to add", privileges.added.len()),
            ("capabilities to drop", privileges.dropped.len()),
            ("groups", privileges.groups.len()),
            ("hosts", dns.hosts.len()),
            ("name servers", dns.servers.len()),
            ("search domains", dns.search.len()),
            ("DNS options", dns.options.len()),
            ("sysctls", sysctls.len()),
            ("ulimits", ulimits.len()),
        ]
    }

    fn network_names(&self) -> impl Iterator<Item = &String> {
        self.networks
            .iter()
            .flat_map(|attachment| attachment.aliases.iter().chain([&attachment.network]))
    }

    /// Returns every string in the options. They count toward the task's size limit.
    pub(super) fn strings(&self) -> impl Iterator<Item = &String> {
        let Self { mounts, privileges, dns, sysctls, ulimits, .. } = self;
        let lists = [
            &privileges.added,
            &privileges.dropped,
            &privileges.groups,
            &dns.hosts,
            &dns.servers,
            &dns.search,
            &dns.options,
        ];
        let log = keys_and_values(&self.log.options).chain([&self.log.name]);
        let lists = lists.into_iter().flatten().chain(self.network_names()).chain(log);
        let mounts = mounts.iter().flat_map(Mount::strings);
        let ulimits = ulimits.iter().map(|ulimit| &ulimit.name);
        lists
            .chain(mounts)
            .chain(ulimits)
            .chain(keys_and_values(sysctls))
            .chain(keys_and_values(self.labels.as_map()))
    }

    /// Describes the first option that gives a task root-equivalent access to its node. Only root
    /// may request such an option.
    pub(super) fn root_only_option(&self) -> Option<&'static str> {
        if self.mounts.iter().any(|mount| matches!(mount.source, Source::Bind { .. })) {
            Some("mount host paths")
        } else if self.mounts.iter().any(Mount::is_persistent_volume) {
            Some("use persistent volumes")
        } else if self.network == Network::Host {
            Some("use the host network")
        } else if !self.privileges.added.is_empty() {
            Some("have extra capabilities")
        } else if self.oom_score_adj < 0 {
            Some("lower their OOM score")
        } else if self.ulimits.iter().any(|ulimit| HOST_ULIMITS.contains(&ulimit.name.as_str())) {
            Some("set the ulimits rtprio, nice or memlock")
        } else {
            self.log.root_only_option()
        }
    }

    /// Checks that the options are valid and do not interfere with the task's secrets and configs.
    pub fn validate(&self) -> Result<(), ContainerError> {
        for (what, count) in self.counts() {
            if count > CONTAINER_ENTRIES_MAX {
                return Err(ContainerError::TooMany { what, count });
            }
        }

        self.validate_mounts()?;
        self.validate_ports()?;
        self.validate_networks()?;
        self.validate_resources()?;

        for host in &self.dns.hosts {
            let (name, address) = host.split_once(':').unwrap_or_default();
            if name.is_empty() || address.is_empty() {
                return Err(ContainerError::Host(host.clone()));
            }
        }
        Ok(())
    }

    /// Checks the limits, the reservations and the OOM score. A value of 0 means that none is set.
    fn validate_resources(&self) -> Result<(), ContainerError> {
        let Self { limits, reserved, .. } = self;
        for nano_cpus in [limits.nano_cpus, reserved.nano_cpus] {
            if nano_cpus > 0 && nano_cpus < NANO_CPUS_MIN {
                return Err(ContainerError::Cpus(nano_cpus));
            }
        }
        for bytes in [limits.memory_bytes, reserved.memory_bytes] {
            if bytes > 0 && bytes < MEMORY_LIMIT_BYTES_MIN {
                return Err(ContainerError::Memory(bytes));
            }
        }

        // A container cannot reserve more than it may use.
        let exceeds_cpus = limits.nano_cpus > 0 && reserved.nano_cpus > limits.nano_cpus;
        let exceeds_memory = limits.memory_bytes > 0 && reserved.memory_bytes > limits.memory_bytes;
        if exceeds_cpus || exceeds_memory {
            return Err(ContainerError::Reserved);
        }

        // This is the range that the kernel accepts.
        if !(-1_000..=1_000).contains(&self.oom_score_adj) {
            return Err(ContainerError::OomScore(self.oom_score_adj));
        }
        Ok(())
    }

    /// Returns whether a path is a mount point or is inside one.
    pub(super) fn is_mounted_over(&self, path: &str) -> bool {
        let path = resolve_var_run(path);
        self.mounts.iter().any(|mount| is_in(&path, &resolve_var_run(&mount.target)))
    }

    /// Returns whether there is a mount below a path. If the engine replaced that path, it would
    /// empty the mount.
    pub(super) fn is_mounted_below(&self, path: &str) -> bool {
        let path = resolve_var_run(path);
        self.mounts.iter().any(|mount| is_in(&resolve_var_run(&mount.target), &path))
    }

    /// Checks that the mounts have distinct, absolute targets that leave the task's files visible,
    /// that bind sources are absolute, and that the paths and names fit in the size limit.
    fn validate_mounts(&self) -> Result<(), ContainerError> {
        let lengths = self.mounts.iter().map(|mount| match &mount.source {
            Source::Bind { path, .. } => mount.target.len().saturating_add(path.len()),
            Source::Volume(volume) => mount.target.len().saturating_add(volume.name.len()),
            Source::Tmpfs { .. } => mount.target.len(),
        });
        let bytes = lengths.fold(0, usize::saturating_add);
        if bytes > MOUNTS_BYTES_MAX {
            return Err(ContainerError::MountsLong(bytes));
        }

        let mut targets = BTreeSet::new();
        for mount in &self.mounts {
            let target = mount.target.trim_end_matches('/');
            // Require a normalized path. Otherwise only the engine would notice that two spellings
            // refer to the same location.
            let mut parts = target.split('/').skip(1);
            if !target.starts_with('/') || parts.any(|part| matches!(part, "" | "." | "..")) {
                return Err(ContainerError::Target(mount.target.clone()));
            }

            let resolved = resolve_var_run(target);
            let hides_reserved = RESERVED_DIRS.iter().any(|dir| is_in(dir, &resolved));
            // Allow a tmpfs at exactly `/run`. Engines mount shorter paths first, so the secrets
            // and configs are mounted on top of it. `/var/run` could be mounted later and hide
            // them.
            let is_run_tmpfs = target == "/run" && matches!(mount.source, Source::Tmpfs { .. });
            if !is_run_tmpfs && (hides_reserved || is_reserved(target)) {
                return Err(ContainerError::Taken(mount.target.clone()));
            }

            if !targets.insert(target) {
                return Err(ContainerError::MountTwice(mount.target.clone()));
            }
            if let Source::Bind { path, .. } = &mount.source
                && !path.starts_with('/')
            {
                return Err(ContainerError::Path(path.clone()));
            }
        }

        Ok(())
    }

    fn validate_networks(&self) -> Result<(), NetworkError> {
        if !self.networks.is_empty() && self.network != Network::Runner {
            return Err(NetworkError::ExclusiveMode);
        }
        let mut names = BTreeSet::new();
        match self.networks.iter().find(|attachment| !names.insert(&attachment.network)) {
            Some(duplicate) => Err(NetworkError::Twice(duplicate.network.clone())),
            None => Ok(()),
        }
    }

    fn validate_ports(&self) -> Result<(), ContainerError> {
        if !self.ports.is_empty() && self.network != Network::Runner {
            return Err(ContainerError::PortWithoutNetwork);
        }
        let mut published = BTreeSet::new();
        for port in &self.ports {
            if port.target == 0 {
                return Err(ContainerError::Port);
            }
            if port.published > 0 && !published.insert((port.protocol, port.published)) {
                return Err(ContainerError::PortTwice(port.published));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bind(path: &str, target: &str) -> Mount {
        let source = Source::Bind { path: path.into(), propagation: String::new() };
        Mount { target: target.into(), is_read_only: false, source }
    }

    fn port(target: u16, published: u16) -> Port {
        Port { protocol: Protocol::Tcp, target, published, is_mesh: false }
    }

    #[test]
    fn invalid_container_options_are_rejected() {
        let mounts =
            |mounts: Vec<Mount>| ContainerOptions { mounts, ..ContainerOptions::default() };
        let ports = |ports: Vec<Port>| ContainerOptions { ports, ..ContainerOptions::default() };
        let host = |text: &str| ContainerOptions {
            dns: DnsConfig { hosts: vec![text.into()], ..DnsConfig::default() },
            ..ContainerOptions::default()
        };
        let tmpfs = |target: &str| Mount {
            source: Source::Tmpfs { bytes: 0, mode: 0 },
            ..bind("/a", target)
        };
        let limits = |nano_cpus, memory_bytes| ContainerOptions {
            limits: Limits { nano_cpus, memory_bytes, pids: 0 },
            ..ContainerOptions::default()
        };
        let over_reserved = ContainerOptions {
            reserved: Reserved { nano_cpus: 2_000_000, memory_bytes: 0 },
            ..limits(1_000_000, 0)
        };
        for (options, expected) in [
            (mounts(vec![bind("/a", "/a"), bind("/a", "/b")]), Ok(())),
            (mounts(vec![bind("/a", "a")]), Err(ContainerError::Target("a".into()))),
            (mounts(vec![bind("a", "/a")]), Err(ContainerError::Path("a".into()))),
            (mounts(vec![bind("/a", "/")]), Err(ContainerError::Target("/".into()))),
            (
                mounts(vec![bind("/a", "/a"), bind("/b", "/a/")]),
                Err(ContainerError::MountTwice("/a/".into())),
            ),
            (mounts(vec![bind("/a", "/run")]), Err(ContainerError::Taken("/run".into()))),
            (
                mounts(vec![bind("/a", "/a/../run/secrets")]),
                Err(ContainerError::Target("/a/../run/secrets".into())),
            ),
            (mounts(vec![bind("/a", "/run//x")]), Err(ContainerError::Target("/run//x".into()))),
            (
                mounts(vec![bind("/a", "/run/secrets/x")]),
                Err(ContainerError::Taken("/run/secrets/x".into())),
            ),
            (mounts(vec![bind("/a", "/run/secretsx")]), Ok(())),
            (mounts(vec![tmpfs("/run")]), Ok(())),
            (mounts(vec![tmpfs("/var/run")]), Err(ContainerError::Taken("/var/run".into()))),
            (mounts(vec![tmpfs("/var/run/x"), tmpfs("/var/runner")]), Ok(())),
            (
                mounts(vec![bind("/a", "/var/run/secrets/x")]),
                Err(ContainerError::Taken("/var/run/secrets/x".into())),
            ),
            (ports(vec![port(80, 80), port(81, 0), port(82, 0)]), Ok(())),
            (ports(vec![port(80, 80), port(81, 80)]), Err(ContainerError::PortTwice(80))),
            (ports(vec![port(0, 80)]), Err(ContainerError::Port)),
            (
                ContainerOptions { network: Network::Host, ..ports(vec![port(80, 80)]) },
                Err(ContainerError::PortWithoutNetwork),
            ),
            (host("db:10.0.0.1"), Ok(())),
            (host("db"), Err(ContainerError::Host("db".into()))),
            (limits(1_000_000, 4 << 20), Ok(())),
            (limits(1, 0), Err(ContainerError::Cpus(1))),
            (limits(0, 1), Err(ContainerError::Memory(1))),
            (over_reserved, Err(ContainerError::Reserved)),
            (
                ports(vec![port(80, 0); CONTAINER_ENTRIES_MAX + 1]),
                Err(ContainerError::TooMany { what: "ports", count: CONTAINER_ENTRIES_MAX + 1 }),
            ),
        ] {
            assert_eq!(options.validate(), expected, "{options:?}");
        }
        let text = ContainerError::Cpus(500_000).to_string();
        assert_eq!(text, "invalid cpu value 0.0005: Must be at least 0.001");
    }

    #[test]
    fn oom_score_adj_must_be_in_kernel_range() {
        for (oom_score_adj, expected) in [
            (-1_000, Ok(())),
            (1_000, Ok(())),
            (1_001, Err(ContainerError::OomScore(1_001))),
            (-1_001, Err(ContainerError::OomScore(-1_001))),
        ] {
            let options = ContainerOptions { oom_score_adj, ..ContainerOptions::default() };
            assert_eq!(options.validate(), expected);
        }
    }

    #[test]
    fn options_that_expose_the_node_require_root() {
        let volume = |volume: Volume| {
            let source = Source::Volume(volume);
            ContainerOptions {
                mounts: vec![Mount { source, ..bind("/", "/a") }],
                ..ContainerOptions::default()
            }
        };
        let with_options =
            Volume { options: [("device".into(), "/".into())].into(), ..Volume::default() };
        let log = |name: &str, option: &str| ContainerOptions {
            log: LogDriver { name: name.into(), options: [(option.into(), "x".into())].into() },
            ..ContainerOptions::default()
        };
        let empty = Volume { skips_copy: true, ..Volume::default() };
        let privileges = Privileges { added: vec!["SYS_ADMIN".into()], ..Privileges::default() };
        for (options, needs_root) in [
            (ContainerOptions::default(), false),
            (volume(empty), false),
            (log("", "max-size"), false),
            (log("syslog", "tag"), true),
            (volume(with_options), true),
            (volume(Volume { name: "of-another".into(), ..Volume::default() }), true),
            (volume(Volume { driver: "nfs".into(), ..Volume::default() }), true),
            (
                ContainerOptions { mounts: vec![bind("/", "/a")], ..ContainerOptions::default() },
                true,
            ),
            (ContainerOptions { network: Network::Host, ..ContainerOptions::default() }, true),
            (ContainerOptions { network: Network::None, ..ContainerOptions::default() }, false),
            (ContainerOptions { privileges, ..ContainerOptions::default() }, true),
            (ContainerOptions { oom_score_adj: 5, ..ContainerOptions::default() }, false),
            (ContainerOptions { oom_score_adj: -5, ..ContainerOptions::default() }, true),
        ] {
            assert_eq!(options.root_only_option().is_some(), needs_root, "{options:?}");
        }
    }
}
