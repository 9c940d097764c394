//! Converts container options to and from protobuf messages and Docker's JSON. A new option must be
//! added to each conversion.

use std::num::NonZeroI16;

use coffer_core::labels::Labels;
use coffer_core::service::task::ContainerStatus;
use coffer_core::service::{
    Attachment, ContainerOptions, DnsConfig, Keyword, Limits, LogDriver, Mount, Network, Port,
    Privileges, Protocol, Reserved, Source, TaskSpec, Ulimit, Volume,
};
use coffer_proto::spec;
use serde_json::{Map, Value, json};

use crate::docker::parse_field;
use crate::fields::{null_if_zero, omit_empty};
use crate::message_error::{MessageError, decode_keyword};
use crate::request_json::{JsonObject, RequestJsonError, invalid_request};

/// Converts container options to a message. Returns `None` if no option is set.
pub(super) fn to_message(options: &ContainerOptions) -> Option<spec::ContainerOptions> {
    if *options == ContainerOptions::default() {
        return None;
    }

    let ContainerOptions { limits, reserved, privileges, dns, .. } = options;
    Some(spec::ContainerOptions {
        labels: options.labels.as_map().clone(),
        mounts: options.mounts.iter().map(mount_message).collect(),
        network: options.network.number(),
        ports: options.ports.iter().copied().map(port_message).collect(),
        limit_nano_cpus: limits.nano_cpus,
        limit_memory_bytes: limits.memory_bytes,
        limit_pids: limits.pids,
        reserved_nano_cpus: reserved.nano_cpus,
        reserved_memory_bytes: reserved.memory_bytes,
        capabilities_added: privileges.added.clone(),
        capabilities_dropped: privileges.dropped.clone(),
        groups: privileges.groups.clone(),
        hosts: dns.hosts.clone(),
        dns_servers: dns.servers.clone(),
        dns_search: dns.search.clone(),
        dns_options: dns.options.clone(),
        sysctls: options.sysctls.clone(),
        ulimits: options.ulimits.iter().map(ulimit_message).collect(),
        is_read_only: options.is_read_only,
        init: options.init,
        has_no_health_check: options.has_no_health_check,
        oom_score_adj: options.oom_score_adj.into(),
        networks: options.networks.iter().map(attachment_message).collect(),
        log_driver: options.log.name.clone(),
        log_options: options.log.options.clone(),
        has_tty: options.has_tty,
        is_stdin_open: options.is_stdin_open,
    })
}

fn ulimit_message(Ulimit { name, soft, hard }: &Ulimit) -> spec::Ulimit {
    spec::Ulimit { name: name.clone(), soft: *soft, hard: *hard }
}

fn attachment_message(Attachment { network, aliases }: &Attachment) -> spec::Attachment {
    spec::Attachment { network: network.clone(), aliases: aliases.clone() }
}

/// Converts a message back to container options.
pub(super) fn from_message(
    message: spec::ContainerOptions,
) -> Result<ContainerOptions, MessageError> {
    let attachments = message.networks.into_iter().map(attachment_from_message);
    Ok(ContainerOptions {
        labels: Labels::parse(message.labels)?,
        mounts: message.mounts.into_iter().map(mount_from_message).collect::<Result<_, _>>()?,
        network: decode_keyword("a network", message.network)?,
        ports: message.ports.iter().map(port_from_message).collect::<Result<_, _>>()?,
        limits: Limits {
            nano_cpus: message.limit_nano_cpus,
            memory_bytes: message.limit_memory_bytes,
            pids: message.limit_pids,
        },
        reserved: Reserved {
            nano_cpus: message.reserved_nano_cpus,
            memory_bytes: message.reserved_memory_bytes,
        },
        privileges: Privileges {
            added: message.capabilities_added,
            dropped: message.capabilities_dropped,
            groups: message.groups,
        },
        dns: DnsConfig {
            hosts: message.hosts,
            servers: message.dns_servers,
            search: message.dns_search,
            options: message.dns_options,
        },
        sysctls: message.sysctls,
        ulimits: message.ulimits.into_iter().map(ulimit_from_message).collect(),
        is_read_only: message.is_read_only,
        init: message.init,
        has_no_health_check: message.has_no_health_check,
        oom_score_adj: i16::try_from(message.oom_score_adj)
            .map_err(|_| MessageError::Range { field: "oom_score_adj" })?,
        networks: attachments.collect::<Result<_, _>>()?,
        log: LogDriver { name: message.log_driver, options: message.log_options },
        has_tty: message.has_tty,
        is_stdin_open: message.is_stdin_open,
    })
}

fn attachment_from_message(message: spec::Attachment) -> Result<Attachment, MessageError> {
    Ok(Attachment::parse(message.network, message.aliases)?)
}

fn ulimit_from_message(spec::Ulimit { name, soft, hard }: spec::Ulimit) -> Ulimit {
    Ulimit { name, soft, hard }
}

/// Encodes the status of a task's container, for the log and the API.
pub fn encode_container(container: &ContainerStatus) -> spec::ContainerStatus {
    let ports = container.ports.iter().copied().map(port_message).collect();
    spec::ContainerStatus { id: container.id.clone(), ports }
}

pub fn decode_container(container: spec::ContainerStatus) -> Result<ContainerStatus, MessageError> {
    let ports = container.ports.iter().map(port_from_message).collect::<Result<_, _>>()?;
    Ok(ContainerStatus { id: container.id, ports })
}

pub fn port_message(port: Port) -> spec::Port {
    spec::Port {
        protocol: port.protocol.number(),
        target: port.target.into(),
        published: port.published.into(),
        is_mesh: port.is_mesh,
    }
}

pub fn port_from_message(port: &spec::Port) -> Result<Port, MessageError> {
    let number = |number: u32| {
        u16::try_from(number).map_err(|_| MessageError::Range { field: "a port number" })
    };
    let protocol = decode_keyword("a port's protocol", port.protocol)?;
    let target = number(port.target)?;
    let published = number(port.published)?;
    Ok(Port { protocol, target, published, is_mesh: port.is_mesh })
}

fn mount_message(mount: &Mount) -> spec::Mount {
    let mut message = spec::Mount {
        target: mount.target.clone(),
        is_read_only: mount.is_read_only,
        ..spec::Mount::default()
    };
    match mount.source.clone() {
        Source::Bind { path, propagation } => {
            message.bind = Some(spec::BindMount { path, propagation });
        }
        Source::Volume(Volume { name, skips_copy, labels, driver, options }) => {
            let labels = labels.as_map().clone();
            message.volume = Some(spec::VolumeMount { name, skips_copy, labels, driver, options });
        }
        Source::Tmpfs { bytes, mode } => message.tmpfs = Some(spec::TmpfsMount { bytes, mode }),
    }
    message
}

fn mount_from_message(mount: spec::Mount) -> Result<Mount, MessageError> {
    let spec::Mount { target, is_read_only, bind, volume, tmpfs } = mount;
    let source = match (bind, volume, tmpfs) {
        (Some(bind), None, None) => Source::Bind { path: bind.path, propagation: bind.propagation },
        (None, Some(volume), None) => {
            let spec::VolumeMount { name, skips_copy, labels, driver, options } = volume;
            let labels = Labels::parse(labels)?;
            Source::Volume(Volume { name, skips_copy, labels, driver, options })
        }
        (None, None, Some(tmpfs)) => Source::Tmpfs { bytes: tmpfs.bytes, mode: tmpfs.mode },
        _ => return Err(MessageError::Range { field: "a mount source" }),
    };
    Ok(Mount { target, is_read_only, source })
}

/// The `ContainerSpec` fields that this module reads and writes.
pub(super) const FIELDS: &[&str] = &[
    "Labels",
    "Mounts",
    "Groups",
    "Hosts",
    "DNSConfig",
    "ReadOnly",
    "Init",
    "Sysctls",
    "CapabilityAdd",
    "CapabilityDrop",
    "Ulimits",
    "OomScoreAdj",
    "TTY",
    "OpenStdin",
];

/// Returns the options as JSON fields, in the order in which Docker's clients print them. The
/// caller must drop the null and empty fields with `omit_empty`.
pub(super) fn fields(options: &ContainerOptions) -> Vec<(&'static str, Value)> {
    let ContainerOptions { labels, mounts, privileges, dns, sysctls, ulimits, .. } = options;
    let dns_config = omit_empty(vec![
        ("Nameservers", json!(dns.servers)),
        ("Search", json!(dns.search)),
        ("Options", json!(dns.options)),
    ]);
    vec![
        ("Labels", null_if_empty(json!(labels.as_map()))),
        ("Mounts", mounts.iter().map(mount).collect()),
        ("Groups", json!(privileges.groups)),
        ("Hosts", dns.hosts.iter().map(|host| format_hosts_line(host)).collect()),
        ("DNSConfig", dns_config),
        ("TTY", null_if_false(options.has_tty)),
        ("OpenStdin", null_if_false(options.is_stdin_open)),
        ("ReadOnly", null_if_false(options.is_read_only)),
        ("Init", json!(options.init)),
        ("Sysctls", null_if_empty(json!(sysctls))),
        ("CapabilityAdd", json!(privileges.added)),
        ("CapabilityDrop", json!(privileges.dropped)),
        ("Ulimits", ulimits.iter().map(ulimit).collect()),
        // An adjustment of 0 becomes null.
        ("OomScoreAdj", json!(NonZeroI16::new(options.oom_score_adj))),
    ]
}

/// Parses the container options, which Docker's JSON spreads over the container spec, the task
/// template and the service spec.
pub(super) fn read(
    container: JsonObject<'_>,
    task: JsonObject<'_>,
    service: JsonObject<'_>,
    warnings: &mut Vec<String>,
) -> Result<ContainerOptions, RequestJsonError> {
    let dns = container.object("DNSConfig")?;
    dns.reject_unknown_fields(&["Nameservers", "Search", "Options"])?;

    let resources = task.object("Resources")?;
    resources.reject_unknown_fields(&["Limits", "Reservations"])?;
    let limits = resources.object("Limits")?;
    let reserved = resources.object("Reservations")?;
    limits.reject_unknown_fields(&["NanoCPUs", "MemoryBytes", "Pids"])?;
    reserved.reject_unknown_fields(&["NanoCPUs", "MemoryBytes"])?;

    let mounts = container.objects("Mounts")?.into_iter().map(read_mount);
    let (network, attachments) = read_networks(task, service)?;

    let log = task.object("LogDriver")?;
    log.reject_unknown_fields(&["Name", "Options"])?;

    Ok(ContainerOptions {
        labels: read_labels(container, "Labels")?,
        mounts: mounts.collect::<Result<_, _>>()?,
        network,
        networks: attachments,
        ports: read_ports(service.object("EndpointSpec")?, warnings)?,
        limits: Limits {
            nano_cpus: limits.number("NanoCPUs")?.unwrap_or(0),
            memory_bytes: limits.number("MemoryBytes")?.unwrap_or(0),
            pids: limits.number("Pids")?.unwrap_or(0),
        },
        reserved: Reserved {
            nano_cpus: reserved.number("NanoCPUs")?.unwrap_or(0),
            memory_bytes: reserved.number("MemoryBytes")?.unwrap_or(0),
        },
        privileges: Privileges {
            added: container.texts("CapabilityAdd")?,
            dropped: container.texts("CapabilityDrop")?,
            groups: container.texts("Groups")?,
        },
        dns: DnsConfig {
            hosts: container.texts("Hosts")?.into_iter().flat_map(parse_hosts_line).collect(),
            servers: dns.texts("Nameservers")?,
            search: dns.texts("Search")?,
            options: dns.texts("Options")?,
        },
        sysctls: container.labels("Sysctls")?,
        ulimits: read_ulimits(container)?,
        is_read_only: container.flag("ReadOnly")?,
        // An absent `Init` leaves the choice to the engine, so it differs from `false`.
        init: if container.has("Init") { Some(container.flag("Init")?) } else { None },
        has_no_health_check: has_no_health_check(container.object("Healthcheck")?, warnings)?,
        oom_score_adj: i16::try_from(container.signed_number("OomScoreAdj")?)
            .map_err(|_| invalid_request("invalid OomScoreAdj"))?,
        log: LogDriver { name: log.text("Name")?, options: log.labels("Options")? },
        has_tty: container.flag("TTY")?,
        is_stdin_open: container.flag("OpenStdin")?,
    })
}

fn read_labels(json: JsonObject<'_>, name: &str) -> Result<Labels, RequestJsonError> {
    Labels::parse(json.labels(name)?).map_err(invalid_request)
}

/// Parses a hosts file line: an address followed by names. A line without a name is kept, so that
/// later validation rejects it.
fn parse_hosts_line(line: String) -> Vec<String> {
    let mut words = line.split_whitespace();
    let address = words.next().unwrap_or_default();
    let first = words.next().unwrap_or_default();
    [first].into_iter().chain(words).map(|name| format!("{name}:{address}")).collect()
}

/// Returns whether the image's health check is disabled. Adds a warning if the check has timing
/// options but no test, because those options are ignored.
fn has_no_health_check(
    check: JsonObject<'_>,
    warnings: &mut Vec<String>,
) -> Result<bool, RequestJsonError> {
    let fields = ["Test", "Interval", "Timeout", "Retries", "StartPeriod", "StartInterval"];
    check.reject_unknown_fields(&fields)?;
    let test = check.texts("Test")?;
    if test.is_empty() && check.reject_unknown_fields(&[]).is_err() {
        let text = "Healthcheck has no Test, so the image's check keeps its own timing; specify the test to change it";
        warnings.push(text.to_owned());
    }
    Ok(test == ["NONE"])
}

fn format_hosts_line(host: &str) -> String {
    let (name, address) = host.split_once(':').unwrap_or((host, ""));
    format!("{address} {name}")
}

/// Parses either one predefined network or a list of named networks. Older clients put them in the
/// service spec instead of the task template.
fn read_networks(
    task: JsonObject<'_>,
    service: JsonObject<'_>,
) -> Result<(Network, Vec<Attachment>), RequestJsonError> {
    let task_networks = task.objects("Networks")?;
    let networks =
        if task_networks.is_empty() { service.objects("Networks")? } else { task_networks };
    let mut attachments = Vec::new();
    for network in &networks {
        network.reject_unknown_fields(&["Target", "Aliases"])?;
        let name = network.text("Target")?;
        match Network::predefined(&name) {
            Some(predefined) if networks.len() == 1 => return Ok((predefined, attachments)),
            Some(_) => {
                return Err(invalid_request(format!(
                    "network {name} cannot be combined with other networks"
                )));
            }
            None => attachments
                .push(Attachment::parse(name, network.texts("Aliases")?).map_err(invalid_request)?),
        }
    }
    Ok((Network::default(), attachments))
}

fn read_ulimits(container: JsonObject<'_>) -> Result<Vec<Ulimit>, RequestJsonError> {
    let mut ulimits = Vec::new();
    for ulimit in container.objects("Ulimits")? {
        let soft = ulimit.signed_number("Soft")?;
        let hard = ulimit.signed_number("Hard")?;
        ulimits.push(Ulimit { name: ulimit.text("Name")?, soft, hard });
    }
    Ok(ulimits)
}

fn read_ports(
    endpoint: JsonObject<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<Port>, RequestJsonError> {
    endpoint.reject_unknown_fields(&["Mode", "Ports"])?;
    match endpoint.text("Mode")?.to_lowercase().as_str() {
        "" | "vip" => {}
        "dnsrr" => warnings.push(
            "endpoint mode dnsrr is shown as vip: in both modes, a name resolves to the containers on the same node"
                .to_owned(),
        ),
        other => return Err(invalid_request(format!("invalid resolution mode: {other:?}"))),
    }

    endpoint.objects("Ports")?.into_iter().map(|port| read_port(port, warnings)).collect()
}

/// Parses one published port, and warns about the settings that have no effect here.
fn read_port(port: JsonObject<'_>, warnings: &mut Vec<String>) -> Result<Port, RequestJsonError> {
    let fields = ["Name", "Protocol", "TargetPort", "PublishedPort", "PublishMode"];
    port.reject_unknown_fields(&fields)?;

    let target = read_port_number(port, "TargetPort")?;
    let published = read_port_number(port, "PublishedPort")?;
    let is_mesh = match port.text("PublishMode")?.to_lowercase().as_str() {
        "" | "ingress" => true,
        "host" => false,
        other => return Err(invalid_request(format!("invalid PublishMode: {other:?}"))),
    };

    if !port.text("Name")?.is_empty() {
        warnings.push(format!("port {published}: the Name field is ignored"));
    }
    if is_mesh {
        // A published port of 0 lets the engine choose one, so name the target port instead.
        let port_number = if published == 0 { target } else { published };
        warnings.push(format!(
            "port {port_number}: published only on the nodes that run a task, because this \
             cluster has no routing mesh"
        ));
    }

    let protocol = parse_field(port, "Protocol", |word| {
        Protocol::parse_word(word).ok_or("invalid port protocol")
    })?;
    Ok(Port { protocol: protocol.unwrap_or(Protocol::Tcp), target, published, is_mesh })
}

fn read_port_number(port: JsonObject<'_>, name: &str) -> Result<u16, RequestJsonError> {
    let number = port.number(name)?.unwrap_or(0);
    u16::try_from(number).map_err(|_| invalid_request(format!("invalid {name}")))
}

/// Parses one mount. It may have only the options that belong to its type, which is `volume` by
/// default.
fn read_mount(json: JsonObject<'_>) -> Result<Mount, RequestJsonError> {
    // `Consistency` only has an effect on other operating systems.
    const COMMON: &[&str] = &["Type", "Target", "ReadOnly", "Consistency"];

    // A host path for a bind mount, or a volume's name. A tmpfs has no source.
    let path_or_name = json.text("Source")?;
    let source = match json.text("Type")?.as_str() {
        "bind" => {
            json.reject_unknown_fields(&[COMMON, &["Source", "BindOptions"]].concat())?;
            let options = json.object("BindOptions")?;
            options.reject_unknown_fields(&["Propagation"])?;
            Source::Bind { path: path_or_name, propagation: options.text("Propagation")? }
        }
        "volume" | "" => {
            json.reject_unknown_fields(&[COMMON, &["Source", "VolumeOptions"]].concat())?;
            let options = json.object("VolumeOptions")?;
            options.reject_unknown_fields(&["NoCopy", "Labels", "DriverConfig"])?;
            let driver = options.object("DriverConfig")?;
            driver.reject_unknown_fields(&["Name", "Options"])?;
            Source::Volume(Volume {
                name: path_or_name,
                skips_copy: options.flag("NoCopy")?,
                labels: read_labels(options, "Labels")?,
                driver: driver.text("Name")?,
                options: driver.labels("Options")?,
            })
        }
        "tmpfs" => {
            json.reject_unknown_fields(&[COMMON, &["TmpfsOptions"]].concat())?;
            let options = json.object("TmpfsOptions")?;
            options.reject_unknown_fields(&["SizeBytes", "Mode"])?;
            let mode = options.number("Mode")?.unwrap_or(0);
            let mode = u32::try_from(mode).map_err(|_| invalid_request("invalid tmpfs mode"))?;
            Source::Tmpfs { bytes: options.number("SizeBytes")?.unwrap_or(0), mode }
        }
        // Matches Swarm's error message.
        other => return Err(RequestJsonError::Bad(format!("invalid MountType: {other:?}"))),
    };
    Ok(Mount { target: json.text("Target")?, is_read_only: json.flag("ReadOnly")?, source })
}

/// Replaces an empty object with null, because Go omits empty objects.
fn null_if_empty(members: Value) -> Value {
    if members.as_object().is_some_and(Map::is_empty) { Value::Null } else { members }
}

fn null_if_false(flag: bool) -> Value {
    flag.then_some(true).into()
}

/// Converts a ulimit to the JSON used by both service specs and the Docker Engine.
pub fn ulimit(ulimit: &Ulimit) -> Value {
    json!({ "Name": ulimit.name, "Hard": ulimit.hard, "Soft": ulimit.soft })
}

/// Converts a mount to the JSON used by both service specs and the Docker Engine.
pub fn mount(mount: &Mount) -> Value {
    let mut fields = match &mount.source {
        Source::Bind { path, .. } => vec![("Type", json!("bind")), ("Source", json!(path))],
        Source::Volume(volume) => vec![("Type", json!("volume")), ("Source", json!(volume.name))],
        Source::Tmpfs { .. } => vec![("Type", json!("tmpfs"))],
    };
    fields.push(("Target", mount.target.as_str().into()));
    fields.push(("ReadOnly", null_if_false(mount.is_read_only)));

    let (key, options) = match &mount.source {
        Source::Bind { propagation, .. } => {
            ("BindOptions", vec![("Propagation", json!(propagation))])
        }
        Source::Volume(volume) => ("VolumeOptions", volume_options(volume)),
        Source::Tmpfs { bytes, mode } => {
            let mode = null_if_zero((*mode).into());
            ("TmpfsOptions", vec![("SizeBytes", null_if_zero(*bytes)), ("Mode", mode)])
        }
    };
    fields.push((key, null_if_empty(omit_empty(options))));
    omit_empty(fields)
}

fn volume_options(volume: &Volume) -> Vec<(&'static str, Value)> {
    let options = null_if_empty(json!(volume.options));
    let driver = omit_empty(vec![("Name", json!(volume.driver)), ("Options", options)]);
    vec![
        ("NoCopy", null_if_false(volume.skips_copy)),
        ("Labels", null_if_empty(json!(volume.labels.as_map()))),
        ("DriverConfig", null_if_empty(driver)),
    ]
}

/// Builds the task template's `Resources` object.
pub(super) fn resources(options: &ContainerOptions) -> Value {
    let ContainerOptions { limits, reserved, .. } = options;
    let limits = omit_empty(vec![
        ("NanoCPUs", null_if_zero(limits.nano_cpus)),
        ("MemoryBytes", null_if_zero(limits.memory_bytes)),
        ("Pids", null_if_zero(limits.pids)),
    ]);
    let reserved = omit_empty(vec![
        ("NanoCPUs", null_if_zero(reserved.nano_cpus)),
        ("MemoryBytes", null_if_zero(reserved.memory_bytes)),
    ]);
    json!({ "Limits": limits, "Reservations": reserved })
}

pub(super) fn networks(options: &ContainerOptions) -> Value {
    let predefined = Some(options.network).filter(|network| *network != Network::default());
    let attachment = |Attachment { network, aliases }: &Attachment| {
        omit_empty(vec![("Target", network.as_str().into()), ("Aliases", json!(aliases))])
    };
    let predefined = predefined.map(|network| json!({ "Target": network.word() }));
    predefined.into_iter().chain(options.networks.iter().map(attachment)).collect()
}

pub(super) fn log_driver(LogDriver { name, options }: &LogDriver) -> Value {
    null_if_empty(omit_empty(vec![
        ("Name", name.as_str().into()),
        ("Options", null_if_empty(json!(options))),
    ]))
}

pub(super) fn endpoint(task: &TaskSpec) -> Value {
    omit_empty(vec![("Mode", "vip".into()), ("Ports", ports(task))])
}

pub(super) fn ports(task: &TaskSpec) -> Value {
    task.image.iter().flat_map(|image| &image.options.ports).copied().map(port).collect()
}

/// Converts a port to the JSON used by both services and tasks.
pub fn port(port: Port) -> Value {
    omit_empty(vec![
        ("Protocol", port.protocol.word().into()),
        ("TargetPort", port.target.into()),
        ("PublishedPort", null_if_zero(port.published.into())),
        ("PublishMode", if port.is_mesh { "ingress" } else { "host" }.into()),
    ])
}
