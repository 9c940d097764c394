//! Tests that parse realistic Compose files.

use coffer_core::service::{
    FailureAction, Follow, Limits, Network, Order, Protocol, RestartCondition, Source as Mounted,
};

use super::*;

const SEC: u64 = 1_000_000_000;

const FULL_EXAMPLE: &str = r#"
version: "3.13"
x-common: &common
  image: nginx:${TAG:-1.27}
services:
  web:
    <<: *common
    command: nginx -g 'daemon off;$$'
    environment: { A: 1, B: no, HOST: }
    hostname: "{{.Node.Hostname}}"
    stop_grace_period: 1m30s
    healthcheck: { test: curl -f localhost, interval: 5s, retries: 2 }
    networks: [front]
    secrets:
      - db
      - { source: key, target: tls.key, uid: "103", mode: 0440 }
    configs: [{ source: site, target: /etc/nginx.conf }]
    deploy:
      replicas: 3
      labels: [tier=front]
      update_config: { parallelism: 2, delay: 10s, order: start-first, failure_action: rollback, max_failure_ratio: 0.25 }
      restart_policy: { condition: on-failure, max_attempts: 4 }
      placement: { constraints: [node.role==worker], preferences: [{ spread: node.labels.rack }], max_replicas_per_node: 2 }
    x-coffer: { secret_update: restart }
  job:
    entrypoint: ["/bin/sh", "-c"]
    command: ["exit 0"]
    restart: on-failure:3
    deploy: { mode: global }
secrets:
  db: { file: db.txt, labels: { a: b } }
  key: { external: true, name: tls-key }
  word: { environment: WORD }
  text: { content: "x ${TAG:-}$$y", name: "text-${TAG:-1}", template_driver: golang }
configs:
  site: { content: "port 80" }
networks: { front: {} }
"#;

fn variables(name: &str) -> Option<String> {
    (name == "HOST").then(|| "here".to_owned())
}

fn document(texts: &[&str], is_shown: bool) -> Result<Value, ComposeError> {
    let file = |text: &&str| File { name: "f".to_owned(), text: (*text).to_owned().into() };
    let files: Vec<_> = texts.iter().map(file).collect();
    merge_files(&files, Path::new("/dir"), &variables, is_shown).map(|(document, _)| document)
}

fn stack(text: &str) -> Result<Stack, ComposeError> {
    read(&document(&[text], false)?, &StackContext { stack: "shop", variables: &variables })
}

#[test]
fn service_spec_matches_compose_file() {
    let stack = stack(FULL_EXAMPLE).unwrap();
    assert_eq!(stack.warnings, [""; 0]);
    let [web, job] = &stack.services[..] else { panic!("expected two services") };
    let spec = &web.spec;
    let task = &spec.task;
    assert_eq!(
        (spec.name.as_str(), task.launch_settings().image.as_str()),
        ("shop_web", "nginx:1.27")
    );
    assert_eq!(task.command, ["nginx", "-g", "daemon off;$"]);
    assert_eq!(task.env, ["A=1", "B=no", "HOST=here"]);
    assert_eq!((spec.replicas, task.stop.grace_ns), (3, 90 * SEC));
    let health = task.health.as_ref().unwrap();
    assert_eq!(health.test, ["/bin/sh", "-c", "curl -f localhost"]);
    assert_eq!((health.interval_ns, health.retries), (5 * SEC, 2));
    let rules = spec.update;
    assert_eq!((rules.parallelism, rules.delay_ns, rules.order), (2, 10 * SEC, Order::StartFirst));
    assert_eq!((rules.on_failure, rules.failures_permille), (FailureAction::Rollback, 250));
    let restart = spec.restart;
    assert_eq!((restart.condition, restart.attempts_max), (RestartCondition::OnFailure, 4));
    let placement = &spec.placement;
    assert_eq!(placement.constraints[0].to_string(), "node.role==worker");
    assert_eq!(placement.preferences[0].to_string(), "spread=node.labels.rack");
    assert_eq!(placement.max_per_node, 2);
    assert_eq!(task.follow, Follow::Restart);
    let labels = [("tier", "front"), (STACK_LABEL, "shop")];
    assert_eq!(
        *spec.labels.as_map(),
        labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    );
    let files = |grants: &[crate::grant::GrantRequest]| -> Vec<_> {
        let file = |grant: &crate::grant::GrantRequest| {
            (grant.source.clone(), grant.target.clone(), grant.uid.clone(), grant.mode)
        };
        grants.iter().map(file).collect()
    };
    let file = |source: &str, target: &str, uid: &str, mode| {
        (source.to_owned(), target.to_owned(), uid.to_owned(), mode)
    };
    let secrets = [file("shop_db", "db", "", 0o444), file("tls-key", "tls.key", "103", 0o440)];
    assert_eq!(files(&web.secrets), secrets);
    assert_eq!(files(&web.configs), [file("shop_site", "/etc/nginx.conf", "", 0o444)]);
    assert!(job.spec.is_global() && job.spec.task.image.is_none());
    assert_eq!(job.spec.task.command, ["/bin/sh", "-c", "exit 0"]);
    let restart = job.spec.restart;
    assert_eq!((restart.condition, restart.attempts_max), (RestartCondition::OnFailure, 3));
}

#[test]
fn parses_every_value_source() {
    let stack = stack(FULL_EXAMPLE).unwrap();
    let summaries = stack.secrets.iter().map(|secret| {
        let source = match &secret.source {
            Source::File(path) => path.display().to_string(),
            Source::Environment(name) => format!("${name}"),
            Source::Content(text) => format!("'{}'", text.as_str()),
            Source::External => "external".to_owned(),
        };
        format!("{} {} {source}", secret.name, secret.template_driver)
    });
    let expected =
        ["shop_db  /dir/db.txt", "tls-key  external", "shop_word  $WORD", "text-1 golang 'x $y'"];
    assert_eq!(summaries.collect::<Vec<_>>(), expected);
}

#[test]
fn config_output_round_trips_without_expanding_secrets() {
    let yaml = to_yaml(&document(&[FULL_EXAMPLE], true).unwrap()).unwrap();
    assert!(yaml.contains("x ${TAG:-}$$y"), "{yaml}");
    let [first, reparsed] = [FULL_EXAMPLE, &yaml].map(|text| document(&[text], false).unwrap());
    assert_eq!(reparsed["services"], first["services"]);
    assert_eq!(reparsed["secrets"], first["secrets"]);
}

#[test]
fn later_files_override_earlier_files() {
    let document = document(
        &["services: { a: { image: x, environment: [A=1] } }", "services: { a: { image: y } }"],
        false,
    );
    let expected = serde_json::json!({ "a": { "image": "y", "environment": { "A": "1" } } });
    assert_eq!(document.unwrap()["services"], expected);
}

#[test]
fn errors_include_path_but_no_values() {
    for (text, expected) in [
        ("[]", "f: top-level object must be a mapping"),
        ("", "f: top-level object must be a mapping"),
        (
            "services: { a: { image: x, restart: ever } }",
            "services.a.restart must be no, always, unless-stopped or on-failure",
        ),
        (
            "secrets: { a: { content: hunter2, file: x } }",
            "secrets.a needs exactly one of file, environment, content or external",
        ),
        ("secrets: { a: { content: [hunter2] } }", "secrets.a.content must be a string"),
        (
            "secrets: { a: { external: true, labels: {} } }",
            "secrets.a is external, so it cannot set labels",
        ),
        (
            "secrets: { a: { driver: x } }",
            "secrets.a.driver is not supported: provide the value with file, environment or content, or mark it as external",
        ),
        (
            "secrets: { a: { file: x, driver_opts: { a: b } } }",
            "secrets.a.driver_opts is not supported: provide the value with file, environment or content, or mark it as external",
        ),
        ("bogus: 1", "(root) Additional property bogus is not allowed"),
        (
            "services: { a: { image: x, imagee: y } }",
            "services.a Additional property imagee is not allowed",
        ),
        ("services: { a: {} }", "services.a must be a service with an image or a command"),
        (
            "services: { a: { image: x, deploy: { replicas: many } } }",
            "services.a.deploy.replicas must be a whole number",
        ),
        (
            "services: { a: { image: x, deploy: { restart_policy: { condition: ever } } } }",
            "services.a.deploy.restart_policy.condition must be none, on-failure or any",
        ),
        (
            "services: { a: { image: x, secrets: [b] } }",
            "services.a.secrets.[0]: secret b is not defined in the top-level 'secrets' section",
        ),
        (
            "services: { a: { image: 'x${' } }",
            "invalid interpolation format for services.a.image; you may need to escape any $ with another $",
        ),
        (
            "services: { a: { image: '${NONE:?set it}' } }",
            "required variable NONE is missing a value: set it",
        ),
    ] {
        let refused = stack(text).map(|_| ()).unwrap_err().to_string();
        assert_eq!(refused, expected, "{text}");
    }
    let error = stack("secrets: { a: { content: hunter2").map(|_| ()).unwrap_err().to_string();
    assert!(error.starts_with("f: ") && !error.contains("hunter2"), "{error}");
}

#[test]
fn invalid_container_options_report_their_path() {
    for (text, expected) in [
        (
            "services: { a: { image: x, ports: ['10.0.0.1:80:80'] } }",
            "services.a.ports.[0] must be a port such as 8080:80, without an address or a range",
        ),
        (
            "services: { a: { image: x, deploy: { resources: { limits: { cpus: few } } } } }",
            "services.a.deploy.resources.limits.cpus must be a number of CPUs such as 0.5",
        ),
        (
            "services: { a: { command: x, volumes: [/a] } }",
            "services.a.volumes is not supported: it only applies to services with an image",
        ),
        (
            "services: { a: { image: x, volumes: ['data:/a'] } }",
            "services.a.volumes.[0] must be a volume defined in the file, or a path starting with '/' or '.'",
        ),
        (
            "services: { a: { command: x, deploy: { resources: { reservations: { cpus: 1 } } } } }",
            "services.a.deploy.resources.reservations is not supported: it only applies to services with an image",
        ),
        (
            "services: { a: { image: x, tmpfs: ['/a:uid=5'] } }",
            "services.a.tmpfs must be PATH[:size=64m,mode=1777]",
        ),
    ] {
        let refused = stack(text).map(|_| ()).unwrap_err().to_string();
        assert_eq!(refused, expected, "{text}");
    }
}

#[test]
fn parses_container_options() {
    let stack = stack(
        r#"
services:
  web:
    image: x
    volumes: ["data:/var/lib:ro", "./conf:/conf", /cache, { type: tmpfs, target: /t, tmpfs: { size: 1m } }]
    ports: ["8080:80", { target: 53, published: 53, protocol: udp, mode: host }]
    networks: [outside]
    deploy: { resources: { limits: { cpus: "0.5", memory: 64M, pids: 9 }, reservations: { memory: 8M } } }
    ulimits: { nofile: { soft: 1, hard: 2 }, core: 0 }
    extra_hosts: ["db:10.0.0.1"]
    labels: { a: b }
    cap_drop: [ALL]
    read_only: true
    oom_score_adj: -500
    x-coffer: { registry_secret: ghcr }
volumes: { data: }
networks: { outside: { external: true, name: host } }
"#,
    )
    .unwrap();
    let [web] = &stack.services[..] else { panic!("expected one service") };
    let options = &web.spec.task.image.as_ref().unwrap().options;
    let mounts = options.mounts.iter().map(|mount| {
        let source = match &mount.source {
            Mounted::Bind { path, .. } => path.clone(),
            Mounted::Volume(volume) => format!("<{}>", volume.name),
            Mounted::Tmpfs { bytes, .. } => bytes.to_string(),
        };
        format!("{source} {} {}", mount.target, mount.is_read_only)
    });
    let expected = [
        "<shop_data> /var/lib true",
        "/dir/conf /conf false",
        "<> /cache false",
        "1048576 /t false",
    ];
    assert_eq!(mounts.collect::<Vec<_>>(), expected);
    let ports = options.ports.iter().map(|port| (port.published, port.target, port.protocol));
    assert_eq!(ports.collect::<Vec<_>>(), [(8080, 80, Protocol::Tcp), (53, 53, Protocol::Udp)]);
    let limits = Limits { nano_cpus: SEC / 2, memory_bytes: 64 << 20, pids: 9 };
    assert_eq!((options.limits, options.reserved.memory_bytes), (limits, 8 << 20));
    assert_eq!((options.network, options.is_read_only), (Network::Host, true));
    assert_eq!(options.oom_score_adj, -500);
    assert_eq!((options.ulimits.len(), options.dns.hosts.join(" ")), (2, "db:10.0.0.1".to_owned()));
    assert_eq!(options.labels.as_map().len(), 2, "expected the file's label and the stack label");
    assert_eq!(web.registry.as_ref().unwrap().source, "ghcr");
    let [warning] = &stack.warnings[..] else { panic!("{:?}", stack.warnings) };
    assert!(warning.starts_with("there is no routing mesh"), "{warning}");
}

#[test]
fn services_join_networks_with_key_as_alias() {
    let stack = stack(
        "
services:
  db: { image: box, logging: { driver: local, options: { max-size: 1m } }, tty: true }
  web: { image: box, networks: { outer: , inner: { aliases: [www], ipv4_address: 10.0.0.5 } } }
  cron: { command: [sleep, '1'], logging: { driver: none } }
networks: { inner: { internal: true, name: '' }, outer: { external: true, name: proxy } }",
    )
    .unwrap();
    let joined = |service: &StackService| {
        let networks = service.spec.task.networks().iter();
        networks
            .map(|attachment| format!("{}:{}", attachment.network, attachment.aliases.join(",")))
            .collect::<Vec<_>>()
    };
    let joined: Vec<_> = stack.services.iter().map(joined).collect();
    assert_eq!(joined, [vec!["shop_default:db"], vec!["shop_inner:www,web", "proxy:web"], vec![]]);
    let options = stack.services[0].spec.task.launch_settings().options;
    assert_eq!(
        (options.log.name.as_str(), options.log.options.len(), options.has_tty),
        ("local", 1, true)
    );
    let paths: Vec<_> =
        stack.warnings.iter().map(|warning| warning.split([' ', ':']).next().unwrap()).collect();
    assert_eq!(
        paths,
        ["networks.inner.internal", "services.web.networks.inner.ipv4_address", "services.cron"]
    );
    let unknown = self::stack("services: { db: { image: box, networks: [typo] } }");
    assert!(unknown.is_err_and(|error| error.to_string().contains("network typo is not defined")));
}

#[test]
fn certificates_are_parsed_and_merged_by_target() {
    let file =
        |certs| format!("services: {{ web: {{ image: a, x-coffer: {{ certs: [{certs}] }} }} }}");
    let base = file("web, 'api,signal=HUP', { source: shop, target: db, dns: db.example }");
    let later =
        file("{ source: shop, target: api, dns: [a, b], uid: 9, mode: 0440, exec: 'x, y' }");
    let merged = document(&[&base, &later], false).unwrap();
    let stack_def = read(&merged, &StackContext { stack: "shop", variables: &variables }).unwrap();
    let certs =
        stack_def.services[0].spec.task.certificates.iter().map(crate::args::cert_grant::text);
    let api = "api,profile=shop,dns=a,dns=b,uid=9,mode=0440,exec=x, y";
    assert_eq!(certs.collect::<Vec<_>>(), [api, "db,profile=shop,dns=db.example", "web"]);
    let error = stack(&file("{ target: web, per: node }")).err().unwrap().to_string();
    assert_eq!(error, "services.web.x-coffer.certs.[0]: invalid per: expected service or task");
}
