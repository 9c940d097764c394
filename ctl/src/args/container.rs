//! Container options for services, which the node's container engine applies.

use clap::Args;
use clap::builder::{NonEmptyStringValueParser, TypedValueParser};
use coffer_core::labels::{Labels, LabelsError};
use coffer_core::service::{
    ContainerOptions, DnsConfig, LogDriver, Mount, Network, Port, Privileges, Ulimit,
};

use super::amount::{parse_bytes, parse_cpus};
use super::container_values::{
    NetworkArg, normalize_capability, parse_mount, parse_network, parse_port, parse_ulimit,
};
use super::parse_label;
use super::settings::set_if_some;
use crate::grant::{self, GrantRequest};

/// The help heading for options that apply to both containers and plain commands.
const LIMITS: &str = "Limits";

/// Container options shared by `service create` and `service update`.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Container options")]
pub(crate) struct SharedContainerArgs {
    /// CPU limit per task, such as 0.5 [default: unlimited]
    #[arg(long, help_heading = LIMITS, value_name = "CPUS", value_parser = parse_cpus)]
    pub(crate) limit_cpu: Option<u64>,
    /// Memory limit per task, such as 512m [default: no per-task limit]
    #[arg(long, help_heading = LIMITS, value_name = "BYTES", value_parser = parse_bytes)]
    pub(crate) limit_memory: Option<u64>,
    /// Process and thread limit per task, or 0 for the default [default: 4096 for commands,
    /// unlimited for images]
    #[arg(long, help_heading = LIMITS, value_name = "N")]
    pub(crate) limit_pids: Option<u64>,
    /// CPUs to reserve on the node
    #[arg(long, value_name = "CPUS", value_parser = parse_cpus)]
    pub(crate) reserve_cpu: Option<u64>,
    /// Memory to reserve on the node
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    pub(crate) reserve_memory: Option<u64>,
    /// OOM score adjustment, from -1000 (killed last) to 1000 (killed first) [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) oom_score_adj: Option<i16>,
    /// Network to attach to: host, none, or a named network shared by services on the same node,
    /// such as backend or name=backend,alias=db [default: set by the engine]
    #[arg(long = "network", value_name = "NETWORK", value_parser = parse_network)]
    pub(crate) networks: Vec<NetworkArg>,
    /// Log driver, such as json-file, local, journald or none [default: set by the engine]
    #[arg(long, value_name = "DRIVER")]
    pub(crate) log_driver: Option<String>,
    /// Log driver option, such as max-size=10m
    #[arg(long = "log-opt", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) log_options: Vec<(String, String)>,
    /// Allocate a pseudo-TTY
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) tty: Option<bool>,
    /// Mount the container's root file system as read only
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) read_only: Option<bool>,
    /// Use an init inside each container to forward signals and reap processes
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) init: Option<bool>,
    /// Secret holding registry credentials, as USER:PASSWORD or the config.json from docker login
    /// ('' for none)
    #[arg(long, value_name = "SECRET", value_parser = parse_registry)]
    pub(crate) registry_secret: Option<Registry>,
    /// Add a Linux capability, such as NET_ADMIN
    #[arg(long, value_name = "CAPABILITY", value_parser = capability_parser())]
    pub(crate) cap_add: Vec<String>,
    /// Drop a Linux capability, or ALL
    #[arg(long, value_name = "CAPABILITY", value_parser = capability_parser())]
    pub(crate) cap_drop: Vec<String>,
}

fn capability_parser() -> impl TypedValueParser<Value = String> {
    NonEmptyStringValueParser::new().map(|text| normalize_capability(&text))
}

/// The secret that holds registry credentials. `None` clears the current one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registry(pub(crate) Option<GrantRequest>);

fn parse_registry(text: &str) -> Result<Registry, grant::GrantError> {
    if text.is_empty() { Ok(Registry(None)) } else { grant::parse(text).map(Some).map(Registry) }
}

/// Container options for `service create`.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Container options")]
pub(crate) struct ContainerArgs {
    #[command(flatten)]
    pub(crate) shared: SharedContainerArgs,
    /// Attach a filesystem mount, such as type=bind,source=/srv,target=/srv,readonly
    #[arg(long = "mount", value_name = "MOUNT", value_parser = parse_mount)]
    pub(crate) mounts: Vec<Mount>,
    /// Publish a port on each node that runs a container, such as 8080:80
    #[arg(short, long = "publish", value_name = "PORT", value_parser = parse_port)]
    pub(crate) ports: Vec<Port>,
    /// Container labels
    #[arg(long = "container-label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) container_labels: Vec<(String, String)>,
    /// Supplementary groups of the container's user
    #[arg(long = "group", value_name = "GROUP")]
    pub(crate) groups: Vec<String>,
    /// Add an entry to the container's hosts file (Docker's --host, which here selects the daemon)
    #[arg(long = "add-host", value_name = "NAME:ADDRESS")]
    pub(crate) hosts: Vec<String>,
    /// DNS servers
    #[arg(long = "dns", value_name = "ADDRESS")]
    pub(crate) dns_servers: Vec<String>,
    /// DNS search domains
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) dns_search: Vec<String>,
    /// DNS resolver options
    #[arg(long = "dns-option", value_name = "OPTION")]
    pub(crate) dns_options: Vec<String>,
    /// Sysctls for the container, such as net.core.somaxconn=1024
    #[arg(long = "sysctl", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) sysctls: Vec<(String, String)>,
    /// Ulimits, such as nofile=1024:2048
    #[arg(long = "ulimit", value_name = "NAME=SOFT[:HARD]", value_parser = parse_ulimit)]
    pub(crate) ulimits: Vec<Ulimit>,
}

/// Container options for `service update`.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Container options")]
pub(crate) struct ChangeContainerArgs {
    #[command(flatten)]
    pub(crate) shared: SharedContainerArgs,
    /// Add or update a mount (same syntax as 'create --mount')
    #[arg(long, value_name = "MOUNT", value_parser = parse_mount)]
    pub(crate) mount_add: Vec<Mount>,
    /// Remove a mount by its target
    #[arg(long, value_name = "TARGET")]
    pub(crate) mount_rm: Vec<String>,
    /// Join a network or update its aliases (same syntax as --network)
    #[arg(long, value_name = "NETWORK", value_parser = parse_network)]
    pub(crate) network_add: Vec<NetworkArg>,
    /// Leave a network
    #[arg(long, value_name = "NETWORK")]
    pub(crate) network_rm: Vec<String>,
    /// Add a published port, such as 8080:80
    #[arg(long, value_name = "PORT", value_parser = parse_port)]
    pub(crate) publish_add: Vec<Port>,
    /// Remove a published port by its target port
    #[arg(long, value_name = "PORT", value_parser = parse_port)]
    pub(crate) publish_rm: Vec<Port>,
    /// Add or change a container label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) container_label_add: Vec<(String, String)>,
    /// Remove a container label
    #[arg(long, value_name = "KEY")]
    pub(crate) container_label_rm: Vec<String>,
    /// Add a supplementary group
    #[arg(long, value_name = "GROUP")]
    pub(crate) group_add: Vec<String>,
    /// Remove a supplementary group
    #[arg(long, value_name = "GROUP")]
    pub(crate) group_rm: Vec<String>,
    /// Add an entry to the container's hosts file
    #[arg(long, value_name = "NAME:ADDRESS")]
    pub(crate) host_add: Vec<String>,
    /// Remove an entry from the container's hosts file
    #[arg(long, value_name = "NAME:ADDRESS")]
    pub(crate) host_rm: Vec<String>,
    /// Add a DNS server
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) dns_add: Vec<String>,
    /// Remove a DNS server
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) dns_rm: Vec<String>,
    /// Add a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) dns_search_rm: Vec<String>,
    /// Add a DNS resolver option
    #[arg(long, value_name = "OPTION")]
    pub(crate) dns_option_add: Vec<String>,
    /// Remove a DNS resolver option
    #[arg(long, value_name = "OPTION")]
    pub(crate) dns_option_rm: Vec<String>,
    /// Add or change a sysctl
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) sysctl_add: Vec<(String, String)>,
    /// Remove a sysctl
    #[arg(long, value_name = "KEY")]
    pub(crate) sysctl_rm: Vec<String>,
    /// Add or change a ulimit
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = parse_ulimit)]
    pub(crate) ulimit_add: Vec<Ulimit>,
    /// Remove a ulimit
    #[arg(long, value_name = "NAME")]
    pub(crate) ulimit_rm: Vec<String>,
}

impl SharedContainerArgs {
    /// Overwrites the options whose flags were passed.
    fn apply(self, options: &mut ContainerOptions) {
        set_if_some(&mut options.limits.nano_cpus, self.limit_cpu);
        set_if_some(&mut options.limits.memory_bytes, self.limit_memory);
        set_if_some(&mut options.limits.pids, self.limit_pids);
        set_if_some(&mut options.reserved.nano_cpus, self.reserve_cpu);
        set_if_some(&mut options.reserved.memory_bytes, self.reserve_memory);
        set_if_some(&mut options.oom_score_adj, self.oom_score_adj);

        // Unlike `--network-add`, `--network` replaces all of the networks.
        if !self.networks.is_empty() {
            options.network = Network::default();
            options.networks.clear();
            attach_networks(options, self.networks);
        }

        if let Some(name) = self.log_driver {
            // Drop the old driver's options, which the new driver would reject.
            options.log = LogDriver { name, ..LogDriver::default() };
        }
        options.log.options.extend(self.log_options);

        set_if_some(&mut options.has_tty, self.tty);
        set_if_some(&mut options.is_read_only, self.read_only);
        set_if_some(&mut options.init, self.init.map(Some));

        // Remove each capability from both lists before adding it to one, so that the latest change
        // wins. Normalize the stored names first, because other clients may spell them differently.
        let Privileges { added, dropped, .. } = &mut options.privileges;
        for name in self.cap_add.iter().chain(&self.cap_drop) {
            added.retain(|existing| normalize_capability(existing) != *name);
            dropped.retain(|existing| normalize_capability(existing) != *name);
        }
        added.extend(self.cap_add);
        dropped.extend(self.cap_drop);
    }
}

fn attach_networks(options: &mut ContainerOptions, networks: Vec<NetworkArg>) {
    for network in networks {
        match network {
            NetworkArg::Predefined(network) => options.network = network,
            NetworkArg::Named(attachment) => {
                options.networks.retain(|existing| existing.network != attachment.network);
                options.networks.push(attachment);
            }
        }
    }
}

impl ContainerArgs {
    /// Builds the container options for a new service.
    pub(crate) fn options(self) -> Result<ContainerOptions, LabelsError> {
        let mut options = ContainerOptions {
            labels: Labels::parse(self.container_labels.into_iter().collect())?,
            mounts: self.mounts,
            ports: self.ports,
            privileges: Privileges { groups: self.groups, ..Privileges::default() },
            dns: DnsConfig {
                hosts: self.hosts,
                servers: self.dns_servers,
                search: self.dns_search,
                options: self.dns_options,
            },
            sysctls: self.sysctls.into_iter().collect(),
            ulimits: self.ulimits,
            ..ContainerOptions::default()
        };
        self.shared.apply(&mut options);
        Ok(options)
    }
}

/// Removes the elements whose key is in `removals` or `additions`, and appends `additions`.
fn replace<T, K: PartialEq>(
    list: &mut Vec<T>,
    additions: Vec<T>,
    key: impl Fn(&T) -> K,
    removals: &[K],
) {
    list.retain(|element| {
        let element_key = key(element);
        !removals.contains(&element_key) && additions.iter().all(|added| key(added) != element_key)
    });
    list.extend(additions);
}

impl ChangeContainerArgs {
    /// Applies removals before additions, so that one command can replace an entry.
    pub(crate) fn apply(self, options: &mut ContainerOptions) -> Result<(), LabelsError> {
        let dns = &mut options.dns;
        replace(&mut dns.hosts, self.host_add, String::clone, &self.host_rm);
        replace(&mut dns.servers, self.dns_add, String::clone, &self.dns_rm);
        replace(&mut dns.search, self.dns_search_add, String::clone, &self.dns_search_rm);
        replace(&mut dns.options, self.dns_option_add, String::clone, &self.dns_option_rm);
        replace(&mut options.privileges.groups, self.group_add, String::clone, &self.group_rm);

        let mut labels = options.labels.as_map().clone();
        labels.retain(|key, _| !self.container_label_rm.contains(key));
        labels.extend(self.container_label_add);
        options.labels = Labels::parse(labels)?;

        options.sysctls.retain(|key, _| !self.sysctl_rm.contains(key));
        options.sysctls.extend(self.sysctl_add);

        let mounts = &mut options.mounts;
        let ulimits = &mut options.ulimits;
        replace(mounts, self.mount_add, |mount| mount.target.clone(), &self.mount_rm);
        replace(ulimits, self.ulimit_add, |ulimit| ulimit.name.clone(), &self.ulimit_rm);

        // As in Docker, a port is removed by its target, whichever port it is published on.
        let ports = &mut options.ports;
        for removed in &self.publish_rm {
            ports.retain(|port| port.protocol != removed.protocol || port.target != removed.target);
        }
        ports.retain(|port| !self.publish_add.iter().any(|added| supersedes(*added, *port)));
        ports.extend(self.publish_add);

        options.networks.retain(|attachment| !self.network_rm.contains(&attachment.network));
        // A predefined network, such as `host`, is a mode rather than an attachment.
        if self.network_rm.iter().any(|name| Network::predefined(name) == Some(options.network)) {
            options.network = Network::default();
        }
        attach_networks(options, self.network_add);

        self.shared.apply(options);
        Ok(())
    }
}

/// Returns whether both are published on the same port, or on any free port for the same target.
fn supersedes(added: Port, existing: Port) -> bool {
    added.protocol == existing.protocol
        && added.published == existing.published
        && (added.published > 0 || added.target == existing.target)
}

#[cfg(test)]
mod tests {
    use coffer_core::service::{Source, Volume};

    use super::*;

    #[test]
    fn update_changes_only_specified_options() {
        let mount = |name: &str, target: &str| Mount {
            target: target.to_owned(),
            is_read_only: false,
            source: Source::Volume(Volume { name: name.to_owned(), ..Volume::default() }),
        };
        let port = |text: &str| parse_port(text).unwrap();
        let texts =
            |strings: &[&str]| strings.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let args = ContainerArgs {
            mounts: vec![mount("a", "/a"), mount("b", "/b")],
            ports: vec![port("8080:80"), port("443:80"), port("53:53/udp")],
            groups: texts(&["1", "2"]),
            container_labels: vec![("a".to_owned(), "1".to_owned())],
            shared: SharedContainerArgs {
                cap_drop: texts(&["ALL"]),
                ..SharedContainerArgs::default()
            },
            ..ContainerArgs::default()
        };
        let mut options = args.options().unwrap();
        let args = ChangeContainerArgs {
            mount_add: vec![mount("c", "/b")],
            mount_rm: texts(&["/a"]),
            publish_add: vec![port("8081:80"), port("8080:81")],
            publish_rm: vec![port("53/udp")],
            group_rm: texts(&["1"]),
            container_label_add: vec![("b".to_owned(), "2".to_owned())],
            shared: SharedContainerArgs {
                cap_add: texts(&["ALL"]),
                limit_pids: Some(5),
                oom_score_adj: Some(-5),
                ..SharedContainerArgs::default()
            },
            ..ChangeContainerArgs::default()
        };
        args.apply(&mut options).unwrap();
        assert_eq!(options.mounts, [mount("c", "/b")]);
        assert_eq!(options.ports, [port("443:80"), port("8081:80"), port("8080:81")]);
        assert_eq!((options.privileges.groups, options.limits.pids), (texts(&["2"]), 5));
        assert_eq!(options.oom_score_adj, -5);
        assert_eq!(options.labels.as_map().len(), 2);
        assert_eq!(
            (options.privileges.added, options.privileges.dropped.len()),
            (texts(&["ALL"]), 0)
        );
    }
}
