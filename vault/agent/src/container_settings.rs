//! Translates container options to the Docker Engine API.

use coffer_core::service::{
    Attachment, ContainerOptions, LogDriver, Network, Port, Protocol, Source,
};
use coffer_service_spec::docker;
use serde_json::{Map, Value, json};

use super::task_start::RunError;
use super::templates::Renderer;

/// Renders the templates in mount paths and volume names for a task, as Docker does.
pub(super) fn render_options(
    renderer: &Renderer<'_>,
    options: &ContainerOptions,
) -> Result<ContainerOptions, RunError> {
    let mut options = options.clone();
    for mount in &mut options.mounts {
        mount.target = renderer.render_text(&mount.target)?;
        match &mut mount.source {
            Source::Bind { path, .. } => *path = renderer.render_text(path)?,
            Source::Volume(volume) => volume.name = renderer.render_text(&volume.name)?,
            Source::Tmpfs { .. } => {}
        }
    }
    // Validate again, because a template may have expanded to something forbidden.
    options.validate()?;
    renderer.spec().validate_links(&options)?;
    Ok(options)
}

/// Converts a service's container options to Docker Engine settings. The runner adds the remaining
/// settings, such as the image and the environment.
pub(super) fn settings(options: &ContainerOptions) -> Value {
    // List every field, so that adding one causes a compile error here.
    let ContainerOptions {
        // The container's labels are merged with the task's labels elsewhere.
        labels: _,
        mounts,
        network,
        // Networks are attached separately, because their aliases depend on the service.
        networks: _,
        ports,
        limits,
        // The scheduler handles reservations.
        reserved: _,
        privileges,
        dns,
        sysctls,
        ulimits,
        is_read_only,
        init,
        // This becomes `ContainerSpec::uses_image_test`.
        has_no_health_check: _,
        oom_score_adj,
        log,
        has_tty,
        is_stdin_open,
    } = options;

    let network_mode = match network {
        Network::Runner => Value::Null,
        Network::Host => "host".into(),
        Network::None => "none".into(),
    };

    // Leave out the settings that are empty, so that the engine applies its own defaults.
    let empty_values = [json!(0), json!(false), json!([]), json!({}), Value::Null];
    let mut host_config = Map::new();
    for (name, value) in [
        ("Mounts", mounts.iter().map(docker::mount).collect()),
        ("NetworkMode", network_mode),
        ("PortBindings", bindings(ports)),
        ("NanoCpus", json!(limits.nano_cpus)),
        ("Memory", json!(limits.memory_bytes)),
        ("PidsLimit", json!(limits.pids)),
        ("CapAdd", json!(privileges.added)),
        ("CapDrop", json!(privileges.dropped)),
        ("GroupAdd", json!(privileges.groups)),
        ("ExtraHosts", json!(dns.hosts)),
        ("Dns", json!(dns.servers)),
        ("DnsSearch", json!(dns.search)),
        ("DnsOptions", json!(dns.options)),
        ("Sysctls", json!(sysctls)),
        ("Ulimits", ulimits.iter().map(docker::ulimit).collect()),
        ("ReadonlyRootfs", json!(is_read_only)),
        ("OomScoreAdj", json!(oom_score_adj)),
    ] {
        if !empty_values.contains(&value) {
            host_config.insert(name.to_owned(), value);
        }
    }

    // An explicit `false` is kept here, because the engine's default may be `true`.
    if let Some(init) = *init {
        host_config.insert("Init".to_owned(), init.into());
    }
    if *log != LogDriver::default() {
        let log_config = json!({"Type": log.name, "Config": log.options});
        host_config.insert("LogConfig".to_owned(), log_config);
    }

    // The engine expects a set of ports, written as an object with empty values.
    let exposed: Map<_, _> = ports.iter().map(|port| (port_key(*port), json!({}))).collect();
    let mut settings = json!({"HostConfig": host_config, "ExposedPorts": exposed});
    if *has_tty {
        settings["Tty"] = true.into();
    }
    if *is_stdin_open {
        settings["OpenStdin"] = true.into();
    }
    settings
}

/// Attaches the container to its first network instead of the engine's default. Engines before
/// version 25 accept only one network at creation.
pub(super) fn with_network(
    mut settings: Value,
    attachment: Option<&Attachment>,
    service: &str,
) -> Value {
    if let Some(attachment) = attachment {
        settings["HostConfig"]["NetworkMode"] = attachment.network.as_str().into();
        settings["NetworkingConfig"]["EndpointsConfig"][&attachment.network] =
            json!({"Aliases": attachment.names(service)});
    }
    settings
}

fn port_key(port: Port) -> String {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    format!("{}/{protocol}", port.target)
}

/// Returns the port bindings, keyed by container port. One port can be published several times.
fn bindings(ports: &[Port]) -> Value {
    let mut bindings = Map::new();
    for port in ports {
        let published =
            if port.published == 0 { String::new() } else { port.published.to_string() };
        let entry = bindings.entry(port_key(*port)).or_insert_with(|| json!([]));
        if let Value::Array(list) = entry {
            list.push(json!({"HostPort": published}));
        }
    }
    Value::Object(bindings)
}

#[cfg(test)]
mod tests {
    use coffer_core::service::{Limits, Mount, Privileges, Ulimit, Volume};

    use super::*;

    #[test]
    fn only_specified_options_are_sent_to_the_engine() {
        assert_eq!(
            settings(&ContainerOptions::default()),
            json!({"HostConfig": {}, "ExposedPorts": {}})
        );
        let port =
            |published| Port { protocol: Protocol::Udp, target: 53, published, is_mesh: false };
        let bind = Source::Bind { path: "/srv".into(), propagation: "rslave".into() };
        let volume = Volume { name: "data".into(), driver: "nfs".into(), ..Volume::default() };
        let tmpfs = Source::Tmpfs { bytes: 4096, mode: 0o700 };
        let mount = |target: &str, source| Mount {
            target: target.into(),
            is_read_only: target == "/a",
            source,
        };
        let options = ContainerOptions {
            mounts: vec![
                mount("/a", bind),
                mount("/b", Source::Volume(volume)),
                mount("/c", tmpfs),
            ],
            ports: vec![port(0), port(5353)],
            limits: Limits { nano_cpus: 5, memory_bytes: 6, pids: 7 },
            privileges: Privileges { dropped: vec!["ALL".into()], ..Privileges::default() },
            ulimits: vec![Ulimit { name: "nofile".into(), soft: 1, hard: 2 }],
            is_read_only: true,
            oom_score_adj: 9,
            init: Some(false),
            ..ContainerOptions::default()
        };
        let expected = json!({
            "ExposedPorts": {"53/udp": {}},
            "HostConfig": {
                "Mounts": [
                    {"Type": "bind", "Source": "/srv", "Target": "/a", "ReadOnly": true,
                     "BindOptions": {"Propagation": "rslave"}},
                    {"Type": "volume", "Source": "data", "Target": "/b",
                     "VolumeOptions": {"DriverConfig": {"Name": "nfs"}}},
                    {"Type": "tmpfs", "Target": "/c",
                     "TmpfsOptions": {"SizeBytes": 4096, "Mode": 0o700}},
                ],
                "PortBindings": {"53/udp": [{"HostPort": ""}, {"HostPort": "5353"}]},
                "NanoCpus": 5, "Memory": 6, "PidsLimit": 7, "CapDrop": ["ALL"],
                "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}],
                "ReadonlyRootfs": true,
                "OomScoreAdj": 9,
            },
        });
        // Unlike other `false` options, an explicit `Init: false` is sent.
        let mut actual = settings(&options);
        assert_eq!(actual["HostConfig"]["Init"].take(), json!(false));
        actual["HostConfig"].as_object_mut().unwrap().remove("Init");
        assert_eq!(actual, expected);
    }
}
