//! Parses a service's container options from a Compose file.

use coffer_core::service::{
    ContainerOptions, DnsConfig, Limits, Mount, Port, Privileges, Reserved, Source, Ulimit, Volume,
};

use super::yaml_node::{ComposeError, YamlNode};
use super::{StackContext, TopLevel, checked_labels, external_name};
use crate::args::{normalize_capability, parse_bytes, parse_cpus, parse_port};

/// The service keys that this module handles.
pub(super) const KEYS: &[&str] = &[
    "cap_add",
    "cap_drop",
    "dns",
    "dns_opt",
    "dns_search",
    "extra_hosts",
    "group_add",
    "init",
    "labels",
    "network_mode",
    "oom_score_adj",
    "ports",
    "read_only",
    "sysctls",
    "tmpfs",
    "ulimits",
    "volumes",
];

const MOUNT_KEYS: &[&str] =
    &["type", "source", "target", "read_only", "bind", "volume", "tmpfs", "consistency"];

const MESH: &str =
    "there is no routing mesh: ports are published only on the nodes that run a task";
const GENERIC: &str = "the only node resources are CPU and memory";

/// Parses a top-level volume. For an external volume, only the name is used.
pub(super) fn volume(
    key: &str,
    node: &YamlNode<'_>,
    context: &StackContext<'_>,
) -> Result<Volume, ComposeError> {
    // A volume can also be declared without options, as in `data:`.
    if node.is_mapping() {
        node.check_keys(&["name", "external", "driver", "driver_opts", "labels"])?;
    }

    let name = node.optional("name", YamlNode::text)?;
    if let Some(name) = external_name(key, node, name.as_deref())? {
        return Ok(Volume { name, ..Volume::default() });
    }

    let options = node.or_default("driver_opts", YamlNode::text_map)?;
    Ok(Volume {
        name: name.unwrap_or_else(|| format!("{}_{key}", context.stack)),
        skips_copy: false,
        labels: checked_labels(node.member("labels"), context.stack)?,
        driver: node.or_default("driver", YamlNode::text)?,
        options,
    })
}

/// Parses the container options of a service that has an image, except its networks and streams.
pub(super) fn read(
    node: &YamlNode<'_>,
    top_level: &TopLevel<'_>,
    warnings: &mut Vec<String>,
) -> Result<ContainerOptions, ComposeError> {
    let Resources { limits, reserved } =
        node.or_default("deploy", |deploy| deploy.or_default("resources", read_resources))?;

    let mut mounts = Vec::new();
    for mount in node.or_default("volumes", YamlNode::list)? {
        mounts.push(read_mount(&mount, top_level)?);
    }
    if let Some(tmpfs) = node.member("tmpfs") {
        for text in tmpfs.texts()? {
            let mount = parse_tmpfs(&text);
            mounts.push(mount.ok_or_else(|| tmpfs.type_error("PATH[:size=64m,mode=1777]"))?);
        }
    }

    let mut ports = Vec::new();
    for port in node.or_default("ports", YamlNode::list)? {
        ports.push(read_port(&port, warnings)?);
    }

    let hosts = node.or_default("extra_hosts", read_hosts)?;
    Ok(ContainerOptions {
        labels: checked_labels(node.member("labels"), top_level.context.stack)?,
        mounts,
        ports,
        limits,
        reserved,
        privileges: Privileges {
            added: node.or_default("cap_add", read_capabilities)?,
            dropped: node.or_default("cap_drop", read_capabilities)?,
            groups: node.or_default("group_add", YamlNode::texts)?,
        },
        dns: DnsConfig {
            hosts,
            servers: node.or_default("dns", YamlNode::texts)?,
            search: node.or_default("dns_search", YamlNode::texts)?,
            options: node.or_default("dns_opt", YamlNode::texts)?,
        },
        sysctls: node.or_default("sysctls", YamlNode::text_map)?,
        ulimits: node.or_default("ulimits", read_ulimits)?,
        is_read_only: node.or_default("read_only", YamlNode::boolean)?,
        init: node.optional("init", YamlNode::boolean)?,
        has_no_health_check: has_no_health_check(node)?,
        oom_score_adj: node.or_default("oom_score_adj", |score| {
            score.text()?.parse().map_err(|_| score.type_error("a whole number from -1000 to 1000"))
        })?,
        ..ContainerOptions::default()
    })
}

/// Parses `extra_hosts` into `NAME:ADDRESS` entries.
fn read_hosts(node: &YamlNode<'_>) -> Result<Vec<String>, ComposeError> {
    if !node.is_mapping() {
        return Ok(node.texts()?.iter().map(|host| host.replacen('=', ":", 1)).collect());
    }

    let pairs = node.pairs()?.into_iter();
    Ok(pairs.map(|(name, address)| format!("{name}:{}", address.unwrap_or_default())).collect())
}

fn read_capabilities(node: &YamlNode<'_>) -> Result<Vec<String>, ComposeError> {
    Ok(node.texts()?.iter().map(|name| normalize_capability(name)).collect())
}

/// Parses a tmpfs mount such as `/cache:size=64m,mode=1777`.
fn parse_tmpfs(text: &str) -> Option<Mount> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    let mut bytes = 0;
    let mut mode = 0;
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=')? {
            ("size", size) => bytes = parse_bytes(size).ok()?,
            ("mode", octal) => mode = u32::from_str_radix(octal, 8).ok()?,
            _ => return None,
        }
    }
    let source = Source::Tmpfs { bytes, mode };
    Some(Mount { target: target.to_owned(), is_read_only: false, source })
}

/// Parses the TTY, stdin and logging options. A service without an image may also set them, but
/// they are then ignored with a warning.
pub(super) fn read_streams(
    node: &YamlNode<'_>,
    options: &mut ContainerOptions,
) -> Result<(), ComposeError> {
    options.has_tty = node.or_default("tty", YamlNode::boolean)?;
    options.is_stdin_open = node.or_default("stdin_open", YamlNode::boolean)?;
    if let Some(log) = node.member("logging") {
        log.check_keys(&["driver", "options"])?;
        options.log.name = log.or_default("driver", YamlNode::text)?;
        options.log.options = log.or_default("options", YamlNode::text_map)?;
    }
    Ok(())
}

#[derive(Default)]
pub(super) struct Resources {
    pub(super) limits: Limits,
    reserved: Reserved,
}

pub(super) fn read_resources(node: &YamlNode<'_>) -> Result<Resources, ComposeError> {
    node.check_keys(&["limits", "reservations"])?;
    let limits = node.or_default("limits", read_limits)?;
    let Limits { nano_cpus, memory_bytes, .. } = node.or_default("reservations", read_limits)?;
    Ok(Resources { limits, reserved: Reserved { nano_cpus, memory_bytes } })
}

fn read_limits(node: &YamlNode<'_>) -> Result<Limits, ComposeError> {
    if let Some(generic) = node.member("generic_resources").or_else(|| node.member("devices")) {
        return Err(generic.unsupported_error(GENERIC));
    }
    node.check_keys(&["cpus", "memory", "pids"])?;

    Ok(Limits {
        nano_cpus: node.or_default("cpus", |cpus| {
            parse_cpus(&cpus.text()?).map_err(|_| cpus.type_error("a number of CPUs such as 0.5"))
        })?,
        memory_bytes: node.or_default("memory", YamlNode::bytes)?,
        pids: node.or_default("pids", YamlNode::number)?,
    })
}

fn read_ulimits(node: &YamlNode<'_>) -> Result<Vec<Ulimit>, ComposeError> {
    node.members()?.iter().map(|(name, limit)| read_ulimit(name, limit)).collect()
}

fn read_ulimit(name: &str, node: &YamlNode<'_>) -> Result<Ulimit, ComposeError> {
    let name = name.to_owned();
    if !node.is_mapping() {
        let limit = signed_number(node)?;
        return Ok(Ulimit { name, soft: limit, hard: limit });
    }

    node.check_keys(&["soft", "hard"])?;
    let (Some(soft), Some(hard)) = (node.member("soft"), node.member("hard")) else {
        return Err(node.type_error("a number, or a mapping with soft and hard"));
    };
    Ok(Ulimit { name, soft: signed_number(&soft)?, hard: signed_number(&hard)? })
}

fn signed_number(node: &YamlNode<'_>) -> Result<i64, ComposeError> {
    node.text()?.parse().map_err(|_| node.type_error("a whole number"))
}

/// Looks up a top-level volume by name.
fn find_volume(
    name: &str,
    node: &YamlNode<'_>,
    top_level: &TopLevel<'_>,
) -> Result<Volume, ComposeError> {
    let volume = top_level.volumes.get(name).cloned();
    volume.ok_or_else(|| {
        node.type_error("a volume defined in the file, or a path starting with '/' or '.'")
    })
}

/// Parses the short mount syntax, such as `data:/var/lib`, `/srv:/srv:ro` or `/cache`.
fn short_mount(node: &YamlNode<'_>, top_level: &TopLevel<'_>) -> Result<Mount, ComposeError> {
    let text = node.text()?;
    let parts: Vec<_> = text.split(':').collect();
    let (source, target, options) = match parts[..] {
        [target] => ("", target, "rw"),
        [source, target] => (source, target, "rw"),
        [source, target, options] => (source, target, options),
        _ => return Err(node.type_error("[SOURCE:]TARGET[:MODE]")),
    };

    let mut is_read_only = false;
    let mut skips_copy = false;
    for option in options.split(',') {
        match option {
            "ro" => is_read_only = true,
            "nocopy" => skips_copy = true,
            // `rw` is the default. The SELinux and Docker Desktop options are ignored.
            "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
            _ => return Err(node.type_error("[SOURCE:]TARGET[:ro]")),
        }
    }

    let source = match source {
        // Without a source, the volume is anonymous.
        "" => Source::Volume(Volume { skips_copy, ..Volume::default() }),
        // Relative paths have been made absolute already, so any other source is a volume's name.
        path if path.starts_with('/') => {
            Source::Bind { path: path.to_owned(), propagation: String::new() }
        }
        name => Source::Volume(Volume { skips_copy, ..find_volume(name, node, top_level)? }),
    };
    Ok(Mount { target: target.to_owned(), is_read_only, source })
}

/// Parses a mount in the short or long syntax.
fn read_mount(node: &YamlNode<'_>, top_level: &TopLevel<'_>) -> Result<Mount, ComposeError> {
    if node.is_text() {
        return short_mount(node, top_level);
    }
    node.check_keys(MOUNT_KEYS)?;

    let source = read_source(node, top_level)?;
    let target = node.optional("target", YamlNode::text)?;
    let target = target.ok_or_else(|| node.type_error("a mapping with a target"))?;
    let is_read_only = node.or_default("read_only", YamlNode::boolean)?;
    Ok(Mount { target, is_read_only, source })
}

/// Parses the source of a mount in the long syntax: a host path, a volume or a tmpfs. Each type has
/// its options under a key of the same name.
fn read_source(node: &YamlNode<'_>, top_level: &TopLevel<'_>) -> Result<Source, ComposeError> {
    let source = node.optional("source", YamlNode::text)?;
    match node.optional("type", YamlNode::text)?.as_deref() {
        Some("bind") => {
            let path = source.ok_or_else(|| node.type_error("a mapping with a source"))?;
            let propagation = node.or_default("bind", |bind| {
                bind.check_keys(&["propagation"])?;
                bind.or_default("propagation", YamlNode::text)
            })?;
            Ok(Source::Bind { path, propagation })
        }
        Some("volume") => {
            let skips_copy = node.or_default("volume", |volume| {
                volume.check_keys(&["nocopy"])?;
                volume.or_default("nocopy", YamlNode::boolean)
            })?;
            // Without a source, the volume is anonymous.
            let volume = source.map(|name| find_volume(&name, node, top_level)).transpose()?;
            Ok(Source::Volume(Volume { skips_copy, ..volume.unwrap_or_default() }))
        }
        Some("tmpfs") => Ok(Source::Tmpfs {
            bytes: node.or_default("tmpfs", |fs| fs.or_default("size", YamlNode::bytes))?,
            mode: node.or_default("tmpfs", |fs| fs.or_default("mode", YamlNode::small_number))?,
        }),
        _ => Err(node.type_error("a mapping with a type: bind, volume or tmpfs")),
    }
}

/// Returns whether health checks are disabled, including the image's own.
fn has_no_health_check(node: &YamlNode<'_>) -> Result<bool, ComposeError> {
    let Some(check) = node.member("healthcheck") else { return Ok(false) };
    let is_off = check.or_default("disable", YamlNode::boolean)?;
    let words = check.member("test").filter(|test| !test.is_text());
    let words = words.map(|words| words.texts()).transpose()?.unwrap_or_default();
    Ok(is_off || words == ["NONE"])
}

/// Parses a port given as `8080:80`, `80` or a mapping.
fn read_port(node: &YamlNode<'_>, warnings: &mut Vec<String>) -> Result<Port, ComposeError> {
    let (text, is_mesh) = if node.is_mapping() {
        node.check_keys(&["target", "published", "protocol", "mode", "name", "app_protocol"])?;
        let is_mesh = node.optional("mode", YamlNode::text)?.is_none_or(|mode| mode == "ingress");
        let published = node.optional("published", YamlNode::text)?.unwrap_or_else(|| "0".into());
        let protocol = node.optional("protocol", YamlNode::text)?.unwrap_or_else(|| "tcp".into());
        let target = node.or_default("target", YamlNode::text)?;
        (format!("{published}:{target}/{protocol}"), is_mesh)
    } else {
        (node.text()?, true)
    };

    if is_mesh && !warnings.iter().any(|warning| warning == MESH) {
        warnings.push(MESH.to_owned());
    }

    let port = parse_port(&text)
        .map_err(|_| node.type_error("a port such as 8080:80, without an address or a range"))?;
    Ok(Port { is_mesh, ..port })
}
