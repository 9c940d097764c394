//! Parsers for `--mount`, `--network`, `--publish` and `--ulimit`, using Docker's syntax.

use std::collections::BTreeMap;

use coffer_core::labels::{Labels, LabelsError};
use coffer_core::service::{
    Attachment, Keyword, Mount, Network, NetworkError, Port, Protocol, Source, Ulimit, Volume,
};

use super::amount::parse_bytes;
use super::parse_label;
use crate::grant::parse_mode;

/// An error from parsing a container option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("invalid field '{0}' must be a key=value pair")]
    NotAPair(String),
    #[error("unexpected key '{key}' in '{field}'")]
    UnknownField { key: String, field: String },
    #[error("invalid value for {key}: {value}")]
    Value { key: String, value: String },
    #[error("target is required")]
    TargetMissing,
    #[error("source is required when specifying a bind mount")]
    PathMissing,
    #[error("'{field}' only applies to mounts of type {kind}")]
    OtherKind { field: String, kind: &'static str },
    #[error("this cluster has no routing mesh: use mode=host to publish the port on each node")]
    Ingress,
    #[error("expected [PUBLISHED:]TARGET[/PROTOCOL], as in 8080:80 or 53:53/udp")]
    Port,
    #[error("expected NAME=SOFT[:HARD], as in nofile=1024:2048")]
    Ulimit,
    #[error(transparent)]
    Labels(#[from] LabelsError),
    #[error(transparent)]
    Network(#[from] NetworkError),
}

/// A parsed `--network` value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NetworkArg {
    Predefined(Network),
    Named(Attachment),
}

/// Parses `host`, `backend` or `name=backend,alias=db`.
pub(super) fn parse_network(text: &str) -> Result<NetworkArg, ValueError> {
    let mut name = text;
    let mut aliases = Vec::new();
    for field in text.split(',').filter(|_| text.contains('=')) {
        match field.split_once('=').ok_or_else(|| ValueError::NotAPair(field.to_owned()))? {
            ("name", value) => name = value,
            ("alias", value) => aliases.push(value.to_owned()),
            (key, _) => {
                return Err(ValueError::UnknownField { key: key.into(), field: field.into() });
            }
        }
    }
    Ok(match Network::predefined(name).filter(|_| aliases.is_empty()) {
        Some(network) => NetworkArg::Predefined(network),
        None => NetworkArg::Named(Attachment::parse(name.to_owned(), aliases)?),
    })
}

fn parse_bool(key: &str, value: Option<&str>) -> Result<bool, ValueError> {
    match value {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(ValueError::Value { key: key.to_owned(), value: other.to_owned() }),
    }
}

/// The fields of a `--mount` value, collected before its type is known.
#[derive(Default)]
struct MountFields {
    kind: Option<String>,
    source: String,
    target: String,
    is_read_only: bool,
    propagation: Option<String>,
    volume: Volume,
    volume_labels: BTreeMap<String, String>,
    has_volume_options: bool,
    tmpfs_bytes: Option<u64>,
    tmpfs_mode: Option<u32>,
}

/// Splits `text` at commas, as in CSV: a quoted field may contain commas, and `""` inside it is a
/// literal quote.
fn split_fields(text: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut is_quoted = false;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let Some(field) = fields.last_mut() else { break };
        match c {
            '"' if is_quoted && chars.peek() == Some(&'"') => field.extend(chars.next()),
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(String::new()),
            other => field.push(other),
        }
    }
    fields
}

/// Parses a mount such as `type=bind,source=/srv,target=/srv,readonly`. The default type is
/// `volume`.
pub(crate) fn parse_mount(text: &str) -> Result<Mount, ValueError> {
    let mut parsed = MountFields::default();
    for field in split_fields(text) {
        read_field(&mut parsed, &field)?;
    }

    let MountFields { kind, source, target, is_read_only, propagation, volume, .. } = parsed;
    if target.is_empty() {
        return Err(ValueError::TargetMissing);
    }

    // The fields can come in any order, so only now can they be checked against the mount's type.
    let kind = kind.unwrap_or_else(|| "volume".to_owned());
    let only_for = |field: &str, kind| ValueError::OtherKind { field: field.to_owned(), kind };
    if kind != "bind" && propagation.is_some() {
        return Err(only_for("bind-propagation", "bind"));
    }
    if kind != "volume" && parsed.has_volume_options {
        return Err(only_for("volume-...", "volume"));
    }
    if kind != "tmpfs" && (parsed.tmpfs_bytes.is_some() || parsed.tmpfs_mode.is_some()) {
        return Err(only_for("tmpfs-...", "tmpfs"));
    }

    let source = match kind.as_str() {
        "bind" if source.is_empty() => return Err(ValueError::PathMissing),
        "bind" => Source::Bind { path: source, propagation: propagation.unwrap_or_default() },
        "volume" => {
            let labels = Labels::parse(parsed.volume_labels)?;
            Source::Volume(Volume { name: source, labels, ..volume })
        }
        "tmpfs" if !source.is_empty() => return Err(only_for("source", "bind or volume")),
        "tmpfs" => Source::Tmpfs {
            bytes: parsed.tmpfs_bytes.unwrap_or_default(),
            mode: parsed.tmpfs_mode.unwrap_or_default(),
        },
        _ => return Err(ValueError::Value { key: "type".to_owned(), value: kind }),
    };
    Ok(Mount { target, is_read_only, source })
}

/// Records one `KEY=VALUE` or flag of a `--mount` value.
fn read_field(parsed: &mut MountFields, field: &str) -> Result<(), ValueError> {
    let (key, value) = match field.split_once('=') {
        Some((key, value)) => (key.to_lowercase(), Some(value)),
        None => (field.to_lowercase(), None),
    };
    parsed.has_volume_options |= key.starts_with("volume-");

    // These flags need no value.
    if key == "readonly" || key == "ro" {
        parsed.is_read_only = parse_bool(&key, value)?;
        return Ok(());
    }
    if key == "volume-nocopy" {
        parsed.volume.skips_copy = parse_bool(&key, value)?;
        return Ok(());
    }

    let value = value.ok_or_else(|| ValueError::NotAPair(field.to_owned()))?;
    let invalid = || ValueError::Value { key: key.clone(), value: value.to_owned() };
    match key.as_str() {
        "type" => parsed.kind = Some(value.to_lowercase()),
        "source" | "src" => value.clone_into(&mut parsed.source),
        "target" | "dst" | "destination" => value.clone_into(&mut parsed.target),
        "bind-propagation" => parsed.propagation = Some(value.to_owned()),
        "tmpfs-size" => parsed.tmpfs_bytes = Some(parse_bytes(value).map_err(|_| invalid())?),
        "tmpfs-mode" => {
            // Unlike a secret's mode, this one is octal even without a leading zero.
            let mode = u32::from_str_radix(value, 8).or_else(|_| parse_mode(value));
            parsed.tmpfs_mode = Some(mode.map_err(|_| invalid())?);
        }
        "volume-driver" => value.clone_into(&mut parsed.volume.driver),
        "volume-label" => parsed.volume_labels.extend([parse_label(value).map_err(|_| invalid())?]),
        "volume-opt" => parsed.volume.options.extend([parse_label(value).map_err(|_| invalid())?]),
        _ => return Err(ValueError::UnknownField { key, field: field.to_owned() }),
    }
    Ok(())
}

/// Parses `8080:80`, `53:53/udp`, `80` or `published=8080,target=80,protocol=tcp,mode=host`.
pub(crate) fn parse_port(text: &str) -> Result<Port, ValueError> {
    // The short form is `[PUBLISHED:]TARGET[/PROTOCOL]`. Published port 0 lets the engine choose.
    if !text.contains('=') {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (published, target) = ports.split_once(':').unwrap_or(("0", ports));
        let protocol = parse_protocol(protocol)?;
        let target = parse_target_port(target)?;
        let published = parse_port_number(published)?;
        return Ok(Port { protocol, target, published, is_mesh: false });
    }

    // In the long form, the target is required: it stays 0 until a field sets it.
    let mut port = Port { protocol: Protocol::Tcp, target: 0, published: 0, is_mesh: false };
    for field in text.split(',') {
        let (key, value) =
            field.split_once('=').ok_or_else(|| ValueError::NotAPair(field.to_owned()))?;
        let key = key.to_lowercase();
        match key.as_str() {
            "target" => port.target = parse_target_port(value)?,
            "published" => port.published = parse_port_number(value)?,
            "protocol" => port.protocol = parse_protocol(value)?,
            // There is no routing mesh, so `host` is the only mode.
            "mode" if value == "host" => {}
            "mode" if value == "ingress" => return Err(ValueError::Ingress),
            "mode" => return Err(ValueError::Value { key, value: value.to_owned() }),
            _ => return Err(ValueError::UnknownField { key, field: field.to_owned() }),
        }
    }

    if port.target == 0 { Err(ValueError::TargetMissing) } else { Ok(port) }
}

fn parse_target_port(text: &str) -> Result<u16, ValueError> {
    match parse_port_number(text)? {
        0 => Err(ValueError::Value { key: "target".to_owned(), value: text.to_owned() }),
        port => Ok(port),
    }
}

fn parse_port_number(text: &str) -> Result<u16, ValueError> {
    text.parse().map_err(|_| ValueError::Port)
}

fn parse_protocol(text: &str) -> Result<Protocol, ValueError> {
    Protocol::parse_word(&text.to_lowercase()).ok_or(ValueError::Port)
}

/// Normalizes a capability name, for example `net_admin` to `CAP_NET_ADMIN`.
pub(crate) fn normalize_capability(text: &str) -> String {
    let name = text.trim().to_uppercase();
    if name == "ALL" || name.starts_with("CAP_") { name } else { format!("CAP_{name}") }
}

/// Parses a ulimit such as `nofile=1024:2048`. A single number sets both the soft and hard limits.
pub(crate) fn parse_ulimit(text: &str) -> Result<Ulimit, ValueError> {
    let (name, values) = text.split_once('=').ok_or(ValueError::Ulimit)?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    let number = |text: &str| text.parse().map_err(|_| ValueError::Ulimit);
    Ok(Ulimit { name: name.to_owned(), soft: number(soft)?, hard: number(hard)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(target: &str, is_read_only: bool, source: Source) -> Mount {
        Mount { target: target.to_owned(), is_read_only, source }
    }

    #[test]
    fn mounts_parse_like_docker() {
        let bind = |propagation: &str| Source::Bind {
            path: "/a".to_owned(),
            propagation: propagation.to_owned(),
        };
        let volume = |name: &str| Volume { name: name.to_owned(), ..Volume::default() };
        let nfs_volume = Volume {
            skips_copy: true,
            driver: "local".to_owned(),
            options: [("type".to_owned(), "nfs".to_owned())].into(),
            ..volume("data")
        };
        let options = [("type", "nfs"), ("o", "addr=10.0.0.1,rw")];
        let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let volume_with_address = Volume { options, ..volume("n") };
        for (text, expected) in [
            ("type=bind,source=/a,target=/b", mount("/b", false, bind(""))),
            (
                "type=bind,src=/a,dst=/b,ro,bind-propagation=rslave",
                mount("/b", true, bind("rslave")),
            ),
            (
                "source=data,target=/b,readonly=false",
                mount("/b", false, Source::Volume(volume("data"))),
            ),
            ("target=/b", mount("/b", false, Source::Volume(volume("")))),
            (
                "source=n,target=/b,volume-opt=type=nfs,\"volume-opt=o=addr=10.0.0.1,rw\"",
                mount("/b", false, Source::Volume(volume_with_address)),
            ),
            (
                "source=data,target=/b,volume-nocopy,volume-driver=local,volume-opt=type=nfs",
                mount("/b", false, Source::Volume(nfs_volume)),
            ),
            (
                "type=tmpfs,target=/t,tmpfs-size=1m,tmpfs-mode=1777",
                mount("/t", false, Source::Tmpfs { bytes: 1 << 20, mode: 0o1777 }),
            ),
        ] {
            assert_eq!(parse_mount(text), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("type=bind,target=/b", "source is required when specifying a bind mount"),
            ("type=bind,source=/a", "target is required"),
            ("type=npipe,target=/a", "invalid value for type: npipe"),
            ("target=/a,x=y", "unexpected key 'x' in 'x=y'"),
            ("target=/a,source", "invalid field 'source' must be a key=value pair"),
            ("target=/a,ro=maybe", "invalid value for ro: maybe"),
            ("target=/a,tmpfs-size=1m", "'tmpfs-...' only applies to mounts of type tmpfs"),
            (
                "type=tmpfs,source=/a,target=/a",
                "'source' only applies to mounts of type bind or volume",
            ),
        ] {
            assert_eq!(parse_mount(text).unwrap_err().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn ports_and_ulimits_parse_like_docker() {
        let port =
            |protocol, target, published| Ok(Port { protocol, target, published, is_mesh: false });
        let invalid = |key: &str, value: &str| {
            Err(ValueError::Value { key: key.to_owned(), value: value.to_owned() })
        };
        for (text, expected) in [
            ("80", port(Protocol::Tcp, 80, 0)),
            ("8080:80", port(Protocol::Tcp, 80, 8080)),
            ("53:53/udp", port(Protocol::Udp, 53, 53)),
            ("mode=host,published=8080,target=80,protocol=SCTP", port(Protocol::Sctp, 80, 8080)),
            ("target=80,mode=ingress", Err(ValueError::Ingress)),
            ("target=80,mode=hots", invalid("mode", "hots")),
            ("8080:0", invalid("target", "0")),
            ("target=0", invalid("target", "0")),
            ("published=80", Err(ValueError::TargetMissing)),
            ("a:80", Err(ValueError::Port)),
            ("80/icmp", Err(ValueError::Port)),
            ("70000", Err(ValueError::Port)),
        ] {
            assert_eq!(parse_port(text), expected, "{text}");
        }
        let nofile = |soft, hard| Ok(Ulimit { name: "nofile".to_owned(), soft, hard });
        for (text, expected) in [
            ("nofile=1:2", nofile(1, 2)),
            ("nofile=-1", nofile(-1, -1)),
            ("nofile", Err(ValueError::Ulimit)),
            ("nofile=x", Err(ValueError::Ulimit)),
        ] {
            assert_eq!(parse_ulimit(text), expected, "{text}");
        }
    }
}
