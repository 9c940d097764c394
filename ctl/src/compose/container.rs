//! Parses a service's container options from a Compose file.

use std::collections::BTreeMap;

use coffer_core::service::{
    ContainerOptions, DnsConfig, Limits, Mount, Port, Privileges, Reserved, Source, Ulimit, Volume,
};

use super::network::Networks;
use super::yaml_node::{ComposeError, YamlNode};
use super::{StackContext, checked_labels};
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

const MESH: &str =
    "there is no routing mesh: ports are published only on the nodes that run a task";
const GENERIC: &str = "the only node resources are CPU and memory";

/// The file's top-level volumes and networks.
pub(super) struct TopLevelResources {
    pub(super) volumes: BTreeMap<String, Volume>,
    pub(super) networks: Networks,
}

fn read_optional<'a, T>(
    node: &YamlNode<'a>,
    name: &str,
    read: impl FnOnce(YamlNode<'a>) -> Result<T, ComposeError>,
) -> Result<Option<T>, ComposeError> {
    node.member(name).map(read).transpose()
}

/// Parses a top-level volume. For an external volume, only the name is used.
pub(super) fn volume(
    key: &str,
    node: &YamlNode<'_>,
    context: &StackContext<'_>,
) -> Result<Volume, ComposeError> {
    let default_name = format!("{}_{key}", context.stack);
    if !node.is_mapping() {
        // The volume is declared without options, as in `data:`.
        return Ok(Volume {
            name: default_name,
            labels: checked_labels(None, context.stack)?,
            ..Volume::default()
        });
    }

    node.check_keys(&["name", "external", "driver", "driver_opts", "labels"])?;
    let name = read_optional(node, "name", |name| name.text())?;
    if let Some(external) = node.member("external") {
        let legacy_name = read_optional(&external, "name", |name| name.text())?;
        if legacy_name.is_some() || external.boolean()? {
            let name = legacy_name.or(name).unwrap_or_else(|| key.to_owned());
            return Ok(Volume { name, ..Volume::default() });
        }
    }

    let options =
        read_optional(node, "driver_opts", |options| options.pairs())?.unwrap_or_default();
    Ok(Volume {
        name: name.unwrap_or(default_name),
        skips_copy: false,
        labels: checked_labels(node.member("labels"), context.stack)?,
        driver: read_optional(node, "driver", |driver| driver.text())?.unwrap_or_default(),
        options: pairs_to_map(options),
    })
}

fn pairs_to_map(pairs: Vec<(String, Option<String>)>) -> BTreeMap<String, String> {
    pairs.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect()
}

pub(super) fn read(
    node: &YamlNode<'_>,
    top_level: &TopLevelResources,
    context: &StackContext<'_>,
    warnings: &mut Vec<String>,
) -> Result<ContainerOptions, ComposeError> {
    let texts =
        |name: &str| Ok(read_optional(node, name, |member| member.texts())?.unwrap_or_default());

    let resources = node.member("deploy").and_then(|deploy| deploy.member("resources"));
    let (limits, reserved) = match &resources {
        Some(resources) => read_resources(resources)?,
        None => Default::default(),
    };

    let mut mounts = Vec::new();
    for mount in read_optional(node, "volumes", |list| list.list())?.unwrap_or_default() {
        mounts.push(read_mount(&mount, top_level)?);
    }
    if let Some(tmpfs) = node.member("tmpfs") {
        for text in tmpfs.texts()? {
            mounts.push(
                parse_tmpfs(&text).ok_or_else(|| tmpfs.type_error("PATH[:size=64m,mode=1777]"))?,
            );
        }
    }

    let mut ports = Vec::new();
    for port in read_optional(node, "ports", |list| list.list())?.unwrap_or_default() {
        ports.push(read_port(&port, warnings)?);
    }

    let hosts = match node.member("extra_hosts") {
        Some(hosts) if hosts.is_mapping() => {
            let pairs = hosts.pairs()?.into_iter();
            pairs.map(|(name, address)| format!("{name}:{}", address.unwrap_or_default())).collect()
        }
        Some(hosts) => hosts.texts()?.iter().map(|host| host.replacen('=', ":", 1)).collect(),
        None => Vec::new(),
    };

    Ok(ContainerOptions {
        labels: checked_labels(node.member("labels"), context.stack)?,
        mounts,
        ports,
        limits,
        reserved: Reserved { nano_cpus: reserved.nano_cpus, memory_bytes: reserved.memory_bytes },
        privileges: Privileges {
            added: texts("cap_add")?.iter().map(|name| normalize_capability(name)).collect(),
            dropped: texts("cap_drop")?.iter().map(|name| normalize_capability(name)).collect(),
            groups: texts("group_add")?,
        },
        dns: DnsConfig {
            hosts,
            servers: texts("dns")?,
            search: texts("dns_search")?,
            options: texts("dns_opt")?,
        },
        sysctls: pairs_to_map(
            read_optional(node, "sysctls", |pairs| pairs.pairs())?.unwrap_or_default(),
        ),
        ulimits: read_optional(node, "ulimits", |ulimits| read_ulimits(&ulimits))?
            .unwrap_or_default(),
        is_read_only: read_optional(node, "read_only", |flag| flag.boolean())?.unwrap_or(false),
        init: read_optional(node, "init", |flag| flag.boolean())?,
        has_no_health_check: has_no_health_check(node)?,
        oom_score_adj: read_optional(node, "oom_score_adj", |score| {
            score.text()?.parse().map_err(|_| score.type_error("a whole number from -1000 to 1000"))
        })?
        .unwrap_or(0),
        ..ContainerOptions::default()
    })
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
    options.has_tty = read_optional(node, "tty", |flag| flag.boolean())?.unwrap_or(false);
    options.is_stdin_open =
        read_optional(node, "stdin_open", |flag| flag.boolean())?.unwrap_or(false);
    if let Some(log) = node.member("logging") {
        log.check_keys(&["driver", "options"])?;
        options.log.name = read_optional(&log, "driver", |name| name.text())?.unwrap_or_default();
        options.log.options = pairs_to_map(
            read_optional(&log, "options", |pairs| pairs.pairs())?.unwrap_or_default(),
        );
    }
    Ok(())
}

/// Returns the resource limits and reservations.
pub(super) fn read_resources(node: &YamlNode<'_>) -> Result<(Limits, Limits), ComposeError> {
    node.check_keys(&["limits", "reservations"])?;
    let read = |limits: YamlNode<'_>| {
        for name in ["generic_resources", "devices"] {
            if let Some(unsupported) = limits.member(name) {
                let path = unsupported.path().to_owned();
                return Err(ComposeError::Unsupported { path, instead: GENERIC });
            }
        }
        limits.check_keys(&["cpus", "memory", "pids"])?;
        let cpus = read_optional(&limits, "cpus", |cpus| {
            parse_cpus(&cpus.text()?).map_err(|_| cpus.type_error("a number of CPUs such as 0.5"))
        });
        let memory = read_optional(&limits, "memory", |memory| memory.bytes());
        let pids = read_optional(&limits, "pids", |pids| pids.number());
        let nano_cpus = cpus?;
        let memory = memory?;
        let pids = pids?;
        Ok(Limits {
            nano_cpus: nano_cpus.unwrap_or(0),
            memory_bytes: memory.unwrap_or(0),
            pids: pids.unwrap_or(0),
        })
    };

    let limits = read_optional(node, "limits", read)?.unwrap_or_default();
    Ok((limits, read_optional(node, "reservations", read)?.unwrap_or_default()))
}

fn read_ulimits(node: &YamlNode<'_>) -> Result<Vec<Ulimit>, ComposeError> {
    let number = |node: &YamlNode<'_>| {
        node.text()?.parse::<i64>().map_err(|_| node.type_error("a whole number"))
    };
    let read = |(name, node): (&str, YamlNode<'_>)| {
        let name = name.to_owned();
        if !node.is_mapping() {
            let limit = number(&node)?;
            return Ok(Ulimit { name, soft: limit, hard: limit });
        }
        node.check_keys(&["soft", "hard"])?;
        match (node.member("soft"), node.member("hard")) {
            (Some(soft), Some(hard)) => {
                Ok(Ulimit { name, soft: number(&soft)?, hard: number(&hard)? })
            }
            _ => Err(node.type_error("a number, or a mapping with soft and hard")),
        }
    };
    node.members()?.into_iter().map(read).collect()
}

/// Looks up a top-level volume by name.
fn find_volume(
    name: &str,
    node: &YamlNode<'_>,
    top_level: &TopLevelResources,
) -> Result<Volume, ComposeError> {
    let volume = top_level.volumes.get(name).cloned();
    volume.ok_or_else(|| {
        node.type_error("a volume defined in the file, or a path starting with '/' or '.'")
    })
}

/// Parses the short mount syntax, such as `data:/var/lib`, `/srv:/srv:ro` or `/cache`.
fn short_mount(node: &YamlNode<'_>, top_level: &TopLevelResources) -> Result<Mount, ComposeError> {
    let text = node.text()?;
    let parts: Vec<_> = text.split(':').collect();
    let (source, target, mode) = match parts[..] {
        [target] => ("", target, "rw"),
        [source, target] => (source, target, "rw"),
        [source, target, mode] => (source, target, mode),
        _ => return Err(node.type_error("[SOURCE:]TARGET[:MODE]")),
    };

    let mut is_read_only = false;
    let mut skips_copy = false;
    for word in mode.split(',') {
        match word {
            "ro" => is_read_only = true,
            "nocopy" => skips_copy = true,
            // Ignore the SELinux and Docker Desktop options.
            "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
            _ => return Err(node.type_error("[SOURCE:]TARGET[:ro]")),
        }
    }

    let source = match source {
        "" => Source::Volume(Volume { skips_copy, ..Volume::default() }),
        path if path.starts_with('/') => {
            Source::Bind { path: path.to_owned(), propagation: String::new() }
        }
        name => Source::Volume(Volume { skips_copy, ..find_volume(name, node, top_level)? }),
    };
    Ok(Mount { target: target.to_owned(), is_read_only, source })
}

/// Parses a mount in the short or long syntax.
fn read_mount(node: &YamlNode<'_>, top_level: &TopLevelResources) -> Result<Mount, ComposeError> {
    if node.is_text() {
        return short_mount(node, top_level);
    }
    node.check_keys(&[
        "type",
        "source",
        "target",
        "read_only",
        "bind",
        "volume",
        "tmpfs",
        "consistency",
    ])?;
    let source = read_source(node, top_level)?;
    let target = read_optional(node, "target", |target| target.text())?;
    let target = target.ok_or_else(|| node.type_error("a mapping with a target"))?;
    let is_read_only = read_optional(node, "read_only", |flag| flag.boolean())?.unwrap_or(false);
    Ok(Mount { target, is_read_only, source })
}

fn read_source(node: &YamlNode<'_>, top_level: &TopLevelResources) -> Result<Source, ComposeError> {
    let source = read_optional(node, "source", |source| source.text())?;
    match read_optional(node, "type", |kind| kind.text())?.as_deref() {
        Some("bind") => {
            let path = source.ok_or_else(|| node.type_error("a mapping with a source"))?;
            let propagation = node.member("bind").map(|bind| {
                bind.check_keys(&["propagation"])?;
                read_optional(&bind, "propagation", |member| member.text())
            });
            let propagation = propagation.transpose()?.flatten().unwrap_or_default();
            Ok(Source::Bind { path, propagation })
        }
        Some("volume") => {
            let skips_copy = node.member("volume").map(|volume| {
                volume.check_keys(&["nocopy"])?;
                read_optional(&volume, "nocopy", |member| member.boolean())
            });
            let skips_copy = skips_copy.transpose()?.flatten().unwrap_or(false);
            let volume = source.map(|name| find_volume(&name, node, top_level)).transpose()?;
            Ok(Source::Volume(Volume { skips_copy, ..volume.unwrap_or_default() }))
        }
        Some("tmpfs") => {
            let tmpfs = node.member("tmpfs");
            let bytes =
                tmpfs.as_ref().map(|tmpfs| read_optional(tmpfs, "size", |member| member.bytes()));
            let mode = tmpfs
                .as_ref()
                .map(|tmpfs| read_optional(tmpfs, "mode", |member| member.small_number()));
            let bytes = bytes.transpose()?.flatten().unwrap_or(0);
            let mode = mode.transpose()?.flatten().unwrap_or(0);
            Ok(Source::Tmpfs { bytes, mode })
        }
        _ => Err(node.type_error("a mapping with a type: bind, volume or tmpfs")),
    }
}

/// Returns whether health checks are disabled, including the image's own.
fn has_no_health_check(node: &YamlNode<'_>) -> Result<bool, ComposeError> {
    let Some(check) = node.member("healthcheck") else { return Ok(false) };
    let is_off = check.member("disable").map(|flag| flag.boolean()).transpose()?;
    let words = check.member("test").filter(|test| !test.is_text());
    let words = words.map(|words| words.texts()).transpose()?.unwrap_or_default();
    Ok(is_off.unwrap_or(false) || words == ["NONE"])
}

/// Parses a port given as `8080:80`, `80` or a mapping.
fn read_port(node: &YamlNode<'_>, warnings: &mut Vec<String>) -> Result<Port, ComposeError> {
    let invalid_port = || node.type_error("a port such as 8080:80, without an address or a range");
    let mut has_mesh = true;
    let text = if node.is_mapping() {
        node.check_keys(&["target", "published", "protocol", "mode", "name", "app_protocol"])?;
        let text = |name: &str, default: &str| {
            read_optional(node, name, |member| member.text())
                .map(|text| text.unwrap_or_else(|| default.to_owned()))
        };
        has_mesh = text("mode", "ingress")? == "ingress";
        let published = text("published", "0")?;
        let protocol = text("protocol", "tcp")?;
        format!("{published}:{}/{protocol}", text("target", "")?)
    } else {
        node.text()?
    };

    if has_mesh && !warnings.iter().any(|warning| warning == MESH) {
        warnings.push(MESH.to_owned());
    }

    let port = parse_port(&text).map_err(|_| invalid_port())?;
    Ok(Port { is_mesh: has_mesh, ..port })
}
