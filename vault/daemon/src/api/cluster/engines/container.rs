//! Converts container options to the format of a stock Docker Engine.

use coffer_core::number::saturate;
use coffer_core::service::{self, ContainerOptions, Source};
use coffer_manager::client::wire::encode_port;
use coffer_proto::swarmkit::{
    Annotations, BindOptions, ContainerSpec, DnsConfig, Driver, Endpoint, EngineUlimit, Flag,
    Mount, Network, NetworkAttachment, NetworkSpec, ResourceRequirements, Resources, TmpfsOptions,
    VolumeOptions,
};

/// Docker's enum values for the types of mounts. The default, 0, is a bind mount.
const VOLUME_MOUNT: i32 = 1;
const TMPFS_MOUNT: i32 = 2;
/// Mount propagation modes, indexed by Docker's enum values.
const PROPAGATIONS: [&str; 6] = ["rprivate", "private", "rshared", "shared", "rslave", "slave"];
/// The label that marks a predefined network, which every engine has.
const PREDEFINED: &str = "com.docker.swarm.predefined";

/// Adds the options to a container spec.
pub(super) fn add_options(container: ContainerSpec, options: &ContainerOptions) -> ContainerSpec {
    // List every field, so that adding one causes a compile error here.
    let ContainerOptions {
        labels,
        mounts,
        // Named networks are omitted, because a stock engine would create the bridge but not give
        // the container its aliases.
        networks: _,
        // These four belong to the task rather than the container spec.
        log: _,
        network: _,
        ports: _,
        reserved: _,
        limits,
        privileges,
        dns,
        sysctls,
        ulimits,
        is_read_only,
        init,
        // This option is converted together with the health check.
        has_no_health_check: _,
        oom_score_adj,
        has_tty,
        is_stdin_open,
    } = options;

    let dns_config = DnsConfig {
        nameservers: dns.servers.clone(),
        search: dns.search.clone(),
        options: dns.options.clone(),
    };

    ContainerSpec {
        labels: labels.as_map().clone(),
        mounts: mounts.iter().map(mount).collect(),
        groups: privileges.groups.clone(),
        dns_config: Some(dns_config).filter(|config| *config != DnsConfig::default()),
        hosts: dns.hosts.iter().map(|entry| host(entry)).collect(),
        read_only: *is_read_only,
        init: init.map(|value| Flag { value }),
        pids_limit: saturate::<i64>(limits.pids),
        sysctls: sysctls.clone(),
        capability_add: privileges.added.clone(),
        capability_drop: privileges.dropped.clone(),
        ulimits: ulimits.iter().map(ulimit).collect(),
        oom_score_adj: (*oom_score_adj).into(),
        tty: *has_tty,
        open_stdin: *is_stdin_open,
        ..container
    }
}

/// Converts a mount to SwarmKit's message, which has separate options for each type.
fn mount(mount: &service::Mount) -> Mount {
    let mut message =
        Mount { target: mount.target.clone(), readonly: mount.is_read_only, ..Mount::default() };
    match &mount.source {
        // The message's type defaults to a bind mount.
        Source::Bind { path, propagation } => {
            let index = PROPAGATIONS.iter().position(|mode| mode == propagation);
            let wire_value = index.and_then(|index| i32::try_from(index).ok());
            message.source.clone_from(path);
            message.bind_options = wire_value.map(|propagation| BindOptions { propagation });
        }
        Source::Volume(volume) => {
            let name = volume.driver.clone();
            let options = volume.options.clone();
            let has_driver = !name.is_empty() || !options.is_empty();
            message.r#type = VOLUME_MOUNT;
            message.source.clone_from(&volume.name);
            message.volume_options = Some(VolumeOptions {
                nocopy: volume.skips_copy,
                labels: volume.labels.as_map().clone(),
                driver_config: has_driver.then_some(Driver { name, options }),
            });
        }
        Source::Tmpfs { bytes, mode } => {
            message.r#type = TMPFS_MOUNT;
            message.tmpfs_options =
                Some(TmpfsOptions { size_bytes: saturate::<i64>(*bytes), mode: *mode });
        }
    }
    message
}

/// Returns the task's resource limits and reservations.
pub(super) fn resources(options: &ContainerOptions) -> ResourceRequirements {
    let to_resources = |nano_cpus, memory_bytes| {
        let nano_cpus = saturate::<i64>(nano_cpus);
        let memory_bytes = saturate::<i64>(memory_bytes);
        Some(Resources { nano_cpus, memory_bytes })
    };
    ResourceRequirements {
        limits: to_resources(options.limits.nano_cpus, options.limits.memory_bytes),
        reservations: to_resources(options.reserved.nano_cpus, options.reserved.memory_bytes),
    }
}

pub(super) fn log_driver(options: &ContainerOptions) -> Option<Driver> {
    let service::LogDriver { name, options } = options.log.clone();
    Some(Driver { name, options }).filter(|driver| *driver != Driver::default())
}

/// Returns an attachment to the predefined `host` or `none` network, if the task uses one.
pub(super) fn networks(options: &ContainerOptions) -> Vec<NetworkAttachment> {
    let name = match options.network {
        service::Network::Runner => return Vec::new(),
        service::Network::Host => "host",
        service::Network::None => "none",
    };
    let labels = [(PREDEFINED.to_owned(), "true".to_owned())].into();
    let annotations = Some(Annotations { name: name.to_owned(), labels });
    let driver_state = Some(Driver { name: name.to_owned(), ..Driver::default() });
    let spec = Some(NetworkSpec { annotations });
    let network = Some(Network { id: name.to_owned(), spec, driver_state });
    vec![NetworkAttachment { network }]
}

pub(super) fn endpoint(options: &ContainerOptions) -> Option<Endpoint> {
    let ports: Vec<_> = options.ports.iter().copied().map(encode_port).collect();
    (!ports.is_empty()).then_some(Endpoint { ports })
}

fn ulimit(ulimit: &service::Ulimit) -> EngineUlimit {
    EngineUlimit { name: ulimit.name.clone(), soft: ulimit.soft, hard: ulimit.hard }
}

/// Converts `NAME:ADDRESS` to an engine's format, which has the address first.
fn host(entry: &str) -> String {
    let (name, address) = entry.split_once(':').unwrap_or((entry, ""));
    format!("{address} {name}")
}
