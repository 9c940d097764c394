//! Tests that specs round-trip through Docker's JSON, and that unsupported fields are rejected.

use coffer_core::id::ObjectId;
use coffer_core::service::{
    Attachment, CertificateAddress, CertificateGrant, ContainerOptions, DnsConfig, KeyType, Limits,
    LogDriver, Mount, Network, Per, Port, Privileges, Protocol, Reserved, Source, Ulimit, Usage,
    Volume,
};

use super::*;

fn texts(text: &str) -> Vec<String> {
    vec![text.to_owned()]
}

/// Returns container options with every field set.
fn options() -> ContainerOptions {
    let pairs = || [("a".to_owned(), "b".to_owned())].into();
    let mount_at =
        |target: &str, source| Mount { target: target.to_owned(), is_read_only: true, source };
    let volume = Volume {
        name: "data".to_owned(),
        skips_copy: true,
        labels: Labels::parse(pairs()).unwrap(),
        driver: "nfs".to_owned(),
        options: pairs(),
    };
    ContainerOptions {
        labels: Labels::parse(pairs()).unwrap(),
        mounts: vec![
            mount_at(
                "/a",
                Source::Bind { path: "/srv".to_owned(), propagation: "rslave".to_owned() },
            ),
            mount_at("/b", Source::Volume(volume)),
            mount_at("/c", Source::Tmpfs { bytes: 4096, mode: 0o700 }),
        ],
        network: Network::Runner,
        networks: vec![Attachment::parse("shop_default".to_owned(), texts("db")).unwrap()],
        ports: vec![Port { protocol: Protocol::Udp, target: 53, published: 5353, is_mesh: false }],
        limits: Limits { nano_cpus: 1, memory_bytes: 2, pids: 3 },
        reserved: Reserved { nano_cpus: 4, memory_bytes: 5 },
        privileges: Privileges { added: texts("A"), dropped: texts("B"), groups: texts("1") },
        dns: DnsConfig {
            hosts: texts("db:10.0.0.1"),
            servers: texts("10.0.0.2"),
            search: texts("internal"),
            options: texts("ndots:1"),
        },
        sysctls: pairs(),
        ulimits: vec![Ulimit { name: "nofile".to_owned(), soft: 1, hard: -1 }],
        is_read_only: true,
        init: Some(false),
        has_no_health_check: false,
        oom_score_adj: -7,
        log: LogDriver { name: "journald".to_owned(), options: pairs() },
        has_tty: true,
        is_stdin_open: true,
    }
}

fn certificate() -> CertificateGrant {
    CertificateGrant {
        profile: "shop".to_owned(),
        target: "tls".to_owned(),
        dns: texts("{{.Task.Slot}}.example"),
        addresses: ["node", "::1"].map(|text| CertificateAddress::parse(text).unwrap()).into(),
        usage: Some(Usage::Server),
        ttl_secs: Some(3_600),
        key_type: KeyType::P384,
        per: Per::Task,
        uid: Some(0),
        gid: Some(7),
        key_mode: 0o440,
        signal: Some(Signal::TERM),
        exec: Some("reload".to_owned()),
    }
}

/// Returns a spec with every field set, including Coffer's extensions.
fn full_spec() -> ServiceSpec {
    let id = ObjectId::from_entropy([1; 17]).to_string();
    let file = |version| RawFileOptions { target: "t", uid: "", gid: "7", mode: 0o400, version };
    let mut task = TaskSpec {
        command: texts("sleep"),
        env: texts("A=1"),
        workdir: Workdir::parse("/srv").unwrap(),
        hostname: Some(Hostname::parse("web").unwrap()),
        grants: vec![
            Grant {
                variable: Some(VariableName::parse("DB").unwrap()),
                ..Grant::parse(Class::Secret, (&id, "n"), file("3")).unwrap()
            },
            Grant::parse(Class::Config, (&id, "c"), file("")).unwrap(),
            Grant::for_registry(&id, "words").unwrap(),
        ],
        stop: Stop { signal: Signal::parse("HUP").unwrap(), grace_ns: 5 },
        follow: Follow::Live(Some(Signal::TERM)),
        health: Some(Health { retries: 7, start_period_ns: 9, ..Health::new(texts("true")) }),
        delivery: Delivery::Memory,
        forced: 2,
        certificates: vec![certificate(), CertificateGrant::new("web")],
        ..TaskSpec::default()
    };
    let image = "busybox:latest".to_owned();
    let user = "app".to_owned();
    let start = LaunchSettings { image, entrypoint: texts("sh"), user, options: options() };
    task.set_launch_settings(start).unwrap();
    let placement =
        Placement::parse(&texts("node.role==worker"), &texts("spread=node.labels.rack"));
    let platform = Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() };
    let placement = placement.and_then(|placement| placement.with_platforms(vec![platform]));
    let rules = |failures_permille, order| UpdateRules {
        parallelism: 0,
        delay_ns: 4,
        monitor_ns: 6,
        failures_permille,
        on_failure: FailureAction::Rollback,
        order,
    };
    ServiceSpec {
        labels: Labels::parse([("k".to_owned(), "v".to_owned())].into()).unwrap(),
        replicas: 3,
        placement: Placement { max_per_node: 2, ..placement.unwrap() },
        restart: RestartPolicy {
            condition: RestartCondition::OnFailure,
            delay_ns: 0,
            attempts_max: 4,
            window_ns: 8,
        },
        update: rules(333, Order::StartFirst),
        rollback: rules(1, Order::StopFirst),
        ..ServiceSpec::of(ServiceName::parse("web").unwrap(), task)
    }
}

fn reread(json: &Value, before: Option<&ServiceSpec>) -> Result<ServiceSpec, String> {
    let parsed = read(JsonObject::from_value(json).unwrap(), before);
    parsed.map(|parsed| parsed.spec).map_err(|error| error.to_string())
}

/// Strips Coffer's extensions, as a client that only knows Docker's fields would.
fn without_extensions(mut json: Value) -> Value {
    let container = json["TaskTemplate"]["ContainerSpec"].as_object_mut().unwrap();
    for name in ["SecretSignal", "RegistrySecret", "Isolation", "Certificates"] {
        container.remove(name).unwrap_or_else(|| panic!("{name} is missing from the JSON"));
    }
    let secret = container["Secrets"][0].as_object_mut().unwrap();
    assert_eq!(secret.remove("SecretVersion"), Some("3".into()));
    assert_eq!(secret.remove("SecretEnv"), Some("DB".into()));
    json
}

#[test]
fn spec_round_trips_through_docker_json() {
    let full = full_spec();
    let json = spec(&full);
    assert_eq!(reread(&json, Some(&full)), Ok(full.clone()), "{json}");
    assert_eq!(reread(&json, None).unwrap().task.certificates, full.task.certificates);
    let mut emptied = json.clone();
    emptied["TaskTemplate"]["ContainerSpec"]["Certificates"] = json!([]);
    assert_eq!(reread(&emptied, Some(&full)).unwrap().task.certificates, []);
    let plain = without_extensions(json);
    assert_eq!(
        reread(&plain, Some(&full)),
        Ok(full.clone()),
        "omitted extensions keep their values: {plain}"
    );
    let parsed = reread(&plain, None).unwrap();
    assert_eq!((parsed.task.delivery, parsed.task.registry()), (Delivery::Shared, None));
    let message = crate::message::encode_spec(&full);
    assert_eq!(
        crate::message::decode_spec(message).unwrap(),
        full,
        "the spec also round-trips through protobuf"
    );
}

#[test]
fn inspect_output_uses_swarm_fields() {
    let mut task = TaskSpec { command: texts("true"), ..TaskSpec::default() };
    task.set_launch_settings(LaunchSettings {
        user: "1000:50".to_owned(),
        ..LaunchSettings::default()
    })
    .unwrap();
    let json = spec(&ServiceSpec::of(ServiceName::parse("web").unwrap(), task));
    assert_eq!(
        json["TaskTemplate"]["ContainerSpec"],
        json!({
            "Args": ["true"],
            "User": "1000:50",
            "StopSignal": "SIGTERM",
            "StopGracePeriod": 10_000_000_000_u64,
            "DNSConfig": {},
            "Isolation": "default",
        })
    );
}

#[test]
fn unsupported_fields_are_rejected_by_name() {
    for (container, expected) in [
        (
            json!({ "Image": "x", "Mounts": [{ "Target": "/x", "Subpath": "y" }] }),
            "Subpath is not supported by this swarm",
        ),
        (
            json!({ "Image": "x", "Privileges": { "NoNewPrivileges": true } }),
            "Privileges is not supported by this swarm",
        ),
        (
            json!({ "Image": "x", "Isolation": "hyperv" }),
            "isolation hyperv is not supported by this swarm",
        ),
        (
            json!({ "Command": ["x"], "ReadOnly": true }),
            "these options need an image: a command can have --limit-memory, --limit-cpu and --limit-pids, but no entry point, mounts, networks, ports, reservations, ulimits or capabilities",
        ),
    ] {
        let value = json!({ "Name": "x", "TaskTemplate": { "ContainerSpec": container } });
        assert_eq!(reread(&value, None), Err(expected.to_owned()));
    }
}

#[test]
fn cmd_shell_health_check_runs_in_a_shell() {
    let health = json!({ "Test": ["CMD-SHELL", "true && true"] });
    let container = json!({ "Image": "x", "Healthcheck": health });
    let value = json!({ "Name": "x", "TaskTemplate": { "ContainerSpec": container } });
    let parsed = reread(&value, None).unwrap();
    assert_eq!(parsed.task.health.as_ref().unwrap().test, ["/bin/sh", "-c", "true && true"]);
    let json = spec(&parsed);
    assert_eq!(json["TaskTemplate"]["ContainerSpec"]["Healthcheck"]["Test"][0], "CMD-SHELL");
}

#[test]
fn job_uses_swarm_defaults_and_round_trips() {
    let never_runs = Err("a job with MaxConcurrent 0 would never run");
    for (mode, expected) in [
        (json!({ "ReplicatedJob": {} }), Ok((Mode::ReplicatedJob, 1, 1))),
        (json!({ "ReplicatedJob": { "MaxConcurrent": 3 } }), Ok((Mode::ReplicatedJob, 3, 3))),
        (json!({ "ReplicatedJob": { "TotalCompletions": 3 } }), Ok((Mode::ReplicatedJob, 3, 1))),
        (json!({ "ReplicatedJob": { "MaxConcurrent": 0, "TotalCompletions": 3 } }), never_runs),
        (json!({ "GlobalJob": {} }), Ok((Mode::GlobalJob, 0, 0))),
        (json!({ "GlobalJob": {}, "Replicated": {} }), Err("must specify only one service mode")),
    ] {
        let task = json!({ "ContainerSpec": { "Image": "box" } });
        let parsed = reread(&json!({ "Name": "job", "TaskTemplate": task, "Mode": mode }), None);
        let actual = parsed.as_ref().map(|job| (job.mode, job.replicas, job.max_concurrent));
        assert_eq!(actual.map_err(String::as_str), expected, "{mode}");
        if let Ok(job) = parsed {
            assert_eq!(reread(&spec(&job), None), Ok(job), "{mode}");
        }
    }
}

#[test]
fn command_ignores_tty_and_log_driver_with_warning() {
    let task =
        json!({ "ContainerSpec": { "Args": ["x"], "TTY": true }, "LogDriver": { "Name": "none" } });
    let parsed =
        read(JsonObject::from_value(&json!({ "Name": "x", "TaskTemplate": task })).unwrap(), None)
            .unwrap();
    assert_eq!(parsed.spec.task.launch_settings(), LaunchSettings::default());
    assert!(
        parsed.warnings[0].starts_with("log driver, terminal and stdin options do not apply"),
        "{:?}",
        parsed.warnings
    );
}

// Covers case 5 in docs/attacks.md.
#[test]
fn changing_a_files_mode_keeps_its_field() {
    let existing =
        Grant { field: FieldName::parse("f").ok(), ..full_spec().task.grants[0].clone() };
    let mut json = grant(&existing);
    assert_eq!(json.as_object_mut().unwrap().remove("SecretField"), Some("f".into()));
    json["File"]["Mode"] = 0o440.into();
    let parsed =
        read_grant(JsonObject::from_value(&json).unwrap(), Class::Secret, &[&existing]).unwrap();
    assert_eq!((parsed.mode, parsed.field), (0o440, existing.field));
}
