//! Parses a Compose service into the same spec that `coffer service create` builds from flags.

use std::path::Path;

use coffer_core::name::ServiceName;
use coffer_core::secret::Class;
use coffer_core::secret::fields::FieldName;
use coffer_core::service::{
    CertificateGrant, Follow, Health, Hostname, LaunchSettings, Limits, Placement,
    RestartCondition, RestartPolicy, ServiceSpec, Signal, Stop, TaskSpec, UpdateRules, Workdir,
};

use super::yaml_node::{ComposeError, YamlNode};
use super::{StackContext, StackValue, TopLevel, checked_labels, container};
use crate::args::cert_grant;
use crate::environment;
use crate::grant::{self, GrantRequest, MODE_DEFAULT, parse_mode};

/// The service keys that this module handles.
const KEYS: &[&str] = &[
    "image",
    "command",
    "entrypoint",
    "environment",
    "env_file",
    "hostname",
    "user",
    "working_dir",
    "stop_signal",
    "stop_grace_period",
    "healthcheck",
    "secrets",
    "configs",
    "restart",
    "deploy",
    "networks",
    "logging",
    "tty",
    "stdin_open",
];

const HEALTH_KEYS: &[&str] =
    &["test", "interval", "timeout", "retries", "start_period", "start_interval", "disable"];
const UPDATE_KEYS: &[&str] =
    &["parallelism", "delay", "monitor", "failure_action", "max_failure_ratio", "order"];

/// Keys that have no meaning in a swarm. Docker ignores them too.
const IGNORED: &[&str] = &[
    "build",
    "container_name",
    "depends_on",
    "domainname",
    "expose",
    "external_links",
    "links",
    "platform",
    "profiles",
    "pull_policy",
];

const PRIVILEGES_HINT: &str = "extra privileges can only be granted with cap_add";

/// Unsupported keys that are too important to ignore, each with a hint.
const UNSUPPORTED: &[(&[&str], &str)] = &[
    (&["mac_address"], "the node's engine configures the container's network interface"),
    (&["shm_size"], "mount a tmpfs at /dev/shm under 'volumes'"),
    (&["cgroup_parent"], "the node's engine chooses the cgroup"),
    (&["devices", "privileged", "security_opt", "pid", "ipc"], PRIVILEGES_HINT),
    (&["userns_mode", "cgroupns_mode", "credential_spec"], PRIVILEGES_HINT),
];

/// A service whose secret and config IDs have not been resolved yet.
pub(crate) struct StackService {
    pub(crate) spec: ServiceSpec,
    /// The service's secrets. Each `source` is the secret's name in the cluster, not its key in the
    /// Compose file.
    pub(crate) secrets: Vec<GrantRequest>,
    pub(crate) configs: Vec<GrantRequest>,
    /// The secret that holds registry credentials.
    pub(crate) registry: Option<GrantRequest>,
}

/// Parses the service that has this key in the file.
pub(super) fn read(
    key: &str,
    node: &YamlNode<'_>,
    top_level: &TopLevel<'_>,
    warnings: &mut Vec<String>,
) -> Result<StackService, ComposeError> {
    check_service_keys(node, warnings)?;
    let stack = top_level.context.stack;

    let mut task = read_task(key, node, top_level, warnings)?;
    let registry = node.or_default("x-coffer", |extension| read_extension(extension, &mut task))?;

    let name = ServiceName::parse(&format!("{stack}_{key}"));
    let mut spec = ServiceSpec::of(name.map_err(|error| node.value_error(error))?, task);
    if let Some(rule) = node.member("restart") {
        // `deploy.restart_policy` overrides this if both are set.
        spec.restart = read_short_restart(&rule)?;
    }
    match node.member("deploy") {
        Some(deploy) => read_deploy(&deploy, stack, &mut spec)?,
        // Even without labels of its own, the service needs the label that names its stack.
        None => spec.labels = checked_labels(None, stack)?,
    }

    Ok(StackService {
        spec,
        registry,
        secrets: grants(Class::Secret, node, top_level.secrets)?,
        configs: grants(Class::Config, node, top_level.configs)?,
    })
}

/// Parses what each of a service's tasks runs, except for its secrets and configs.
fn read_task(
    key: &str,
    node: &YamlNode<'_>,
    top_level: &TopLevel<'_>,
    warnings: &mut Vec<String>,
) -> Result<TaskSpec, ComposeError> {
    let mut task = TaskSpec {
        command: node.or_default("command", YamlNode::words)?,
        env: environment(node, top_level.context)?,
        hostname: parse_optional(node, "hostname", Hostname::parse)?,
        workdir: parse_optional(node, "working_dir", Workdir::parse)?.unwrap_or_default(),
        stop: read_stop(node)?,
        health: node.or_default("healthcheck", read_health)?,
        ..TaskSpec::default()
    };

    let mut launch = read_image_and_options(key, node, top_level, warnings)?;
    if launch.image.is_empty() {
        // Without an image, the entrypoint is just the start of the command.
        task.command = [std::mem::take(&mut launch.entrypoint), task.command].concat();
        if task.command.is_empty() {
            return Err(node.type_error("a service with an image or a command"));
        }
    }

    task.set_launch_settings(launch).map_err(|error| node.value_error(error))?;
    Ok(task)
}

fn read_stop(node: &YamlNode<'_>) -> Result<Stop, ComposeError> {
    let mut stop = Stop::default();
    stop.signal = parse_optional(node, "stop_signal", Signal::parse)?.unwrap_or(stop.signal);
    node.overwrite(&mut stop.grace_ns, "stop_grace_period", YamlNode::duration_ns)?;
    Ok(stop)
}

/// Parses a service's image and container options. For a service without an image, only the
/// resource limits apply.
fn read_image_and_options(
    key: &str,
    node: &YamlNode<'_>,
    top_level: &TopLevel<'_>,
    warnings: &mut Vec<String>,
) -> Result<LaunchSettings, ComposeError> {
    let mut launch = LaunchSettings {
        image: node.or_default("image", YamlNode::text)?,
        entrypoint: node.or_default("entrypoint", YamlNode::words)?,
        user: node.or_default("user", YamlNode::text)?,
        ..LaunchSettings::default()
    };

    let options = &mut launch.options;
    if launch.image.is_empty() {
        options.limits = read_command_limits(node)?;
        if let Some(networks) = node.member("networks") {
            let path = networks.path();
            warnings.push(format!("{path} is ignored: commands use the node's network"));
        }
    } else {
        *options = container::read(node, top_level, warnings)?;
        (options.network, options.networks) =
            top_level.networks.read_service_networks(key, node, warnings)?;
    }

    // Any service may set the TTY, stdin and logging options, but only an image uses them.
    container::read_streams(node, options)?;
    if let Some(reason) = launch.drop_stream_options() {
        warnings.push(format!("{}: {reason}", node.path()));
    }
    Ok(launch)
}

/// Parses the limits of a service without an image, and rejects the options that need a container.
fn read_command_limits(node: &YamlNode<'_>) -> Result<Limits, ComposeError> {
    let resources = node.member("deploy").and_then(|deploy| deploy.member("resources"));
    let parsed = resources.as_ref().map(container::read_resources).transpose()?;

    let reserved = resources.and_then(|resources| resources.member("reservations"));
    match container::KEYS.iter().find_map(|name| node.member(name)).or(reserved) {
        Some(member) => Err(member.unsupported_error("it only applies to services with an image")),
        None => Ok(parsed.unwrap_or_default().limits),
    }
}

/// Parses a string member, treating an empty string as missing.
fn parse_optional<T, E: std::fmt::Display>(
    node: &YamlNode<'_>,
    name: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, ComposeError> {
    let member =
        node.member(name).filter(|member| !member.text().is_ok_and(|text| text.is_empty()));
    member.map(|member| member.parse_with(parse)).transpose()
}

fn check_service_keys(node: &YamlNode<'_>, warnings: &mut Vec<String>) -> Result<(), ComposeError> {
    for (name, member) in node.members()? {
        let unsupported = UNSUPPORTED.iter().find(|(names, _)| names.contains(&name));
        if let Some((_, instead)) = unsupported {
            return Err(member.unsupported_error(instead));
        }
        if IGNORED.contains(&name) {
            warnings.push(format!("{} is ignored", member.path()));
        } else if ![KEYS, container::KEYS, IGNORED].iter().any(|keys| keys.contains(&name)) {
            let path = node.path().to_owned();
            return Err(ComposeError::Unknown { path, key: name.to_owned() });
        }
    }
    Ok(())
}

/// Returns a service's environment variables, with `environment` overriding `env_file`. A name
/// without a value takes its value from this process's environment.
fn environment(
    node: &YamlNode<'_>,
    context: &StackContext<'_>,
) -> Result<Vec<String>, ComposeError> {
    let mut pairs = Vec::new();
    if let Some(files) = node.member("env_file") {
        for file in files.texts()? {
            let variables = environment::read(Path::new(&file));
            pairs.extend(variables.map_err(|error| files.value_error(error))?);
        }
    }
    pairs.extend(node.or_default("environment", YamlNode::pairs)?);

    let mut env = environment::resolve(pairs, context.variables);
    // Sort the variables, so that merely reordering them in the file does not change the spec and
    // restart every task.
    env.sort();
    Ok(env)
}

/// Parses a health check. Returns `None` if it is disabled.
fn read_health(node: &YamlNode<'_>) -> Result<Option<Health>, ComposeError> {
    node.check_keys(HEALTH_KEYS)?;

    let is_off = node.or_default("disable", YamlNode::boolean)?;
    let test = match node.member("test") {
        Some(test) => health_command(node, &test)?,
        None => Some(Vec::new()),
    };
    let mut health = match test {
        Some(test) if !is_off => Health::new(test),
        _ => return Ok(None),
    };

    node.overwrite(&mut health.retries, "retries", YamlNode::small_number)?;
    node.overwrite(&mut health.interval_ns, "interval", YamlNode::duration_ns)?;
    node.overwrite(&mut health.timeout_ns, "timeout", YamlNode::duration_ns)?;
    node.overwrite(&mut health.start_period_ns, "start_period", YamlNode::duration_ns)?;
    node.overwrite(&mut health.start_interval_ns, "start_interval", YamlNode::duration_ns)?;
    Ok(Some(health))
}

/// Parses the `test` of a health check. Returns `None` for `NONE`.
fn health_command(
    check: &YamlNode<'_>,
    test: &YamlNode<'_>,
) -> Result<Option<Vec<String>>, ComposeError> {
    let shell_command = |line| vec!["/bin/sh".to_owned(), "-c".to_owned(), line];
    if test.is_text() {
        return Ok(Some(shell_command(test.text()?)));
    }

    match test.texts()?.as_slice() {
        [kind] if kind == "NONE" => Ok(None),
        [kind, words @ ..] if kind == "CMD" && !words.is_empty() => Ok(Some(words.to_vec())),
        [kind, line, ..] if kind == "CMD-SHELL" => Ok(Some(shell_command(line.clone()))),
        _ => Err(check.type_error("a test that begins with NONE, CMD or CMD-SHELL")),
    }
}

/// Applies a service's `deploy` section to its spec.
fn read_deploy(
    node: &YamlNode<'_>,
    stack: &str,
    spec: &mut ServiceSpec,
) -> Result<(), ComposeError> {
    node.check_keys(&[
        "mode",
        // `resources` is parsed together with the container options.
        "resources",
        "replicas",
        "labels",
        "update_config",
        "rollback_config",
        "restart_policy",
        "placement",
        // This key is accepted, but has no effect.
        "endpoint_mode",
    ])?;

    spec.labels = checked_labels(node.member("labels"), stack)?;
    spec.mode = node
        .or_default("mode", |mode| mode.word("replicated, global, replicated-job or global-job"))?;

    // A global service has one task on each node, and stores 0 as its number of replicas.
    if spec.is_global() && node.member("replicas").is_some() {
        return Err(node.type_error("specified without replicas when its mode is global"));
    }
    let replicas = node.optional("replicas", YamlNode::number)?.unwrap_or(1);
    spec.replicas = if spec.is_global() { 0 } else { replicas };

    spec.update = node.or_default("update_config", read_rules)?;
    spec.rollback = node.or_default("rollback_config", read_rules)?;
    if let Some(policy) = node.member("restart_policy") {
        spec.restart = read_restart_policy(&policy)?;
    }

    node.or_default("placement", |placement| read_placement(placement, spec))
}

fn read_rules(node: &YamlNode<'_>) -> Result<UpdateRules, ComposeError> {
    node.check_keys(UPDATE_KEYS)?;

    let on_failure =
        node.or_default("failure_action", |action| action.word("pause, continue or rollback"))?;
    let order = node.or_default("order", |order| order.word("stop-first or start-first"))?;

    let mut rules = UpdateRules { on_failure, order, ..UpdateRules::default() };
    node.overwrite(&mut rules.failures_permille, "max_failure_ratio", YamlNode::permille)?;
    node.overwrite(&mut rules.parallelism, "parallelism", YamlNode::number)?;
    node.overwrite(&mut rules.delay_ns, "delay", YamlNode::duration_ns)?;
    node.overwrite(&mut rules.monitor_ns, "monitor", YamlNode::duration_ns)?;
    Ok(rules)
}

/// Parses the short restart syntax: `no`, `always`, `unless-stopped`, `on-failure` or
/// `on-failure:3`.
fn read_short_restart(node: &YamlNode<'_>) -> Result<RestartPolicy, ComposeError> {
    let text = node.text()?;
    let (word, attempts) = text.split_once(':').unwrap_or((&text, "0"));
    let condition = match word {
        "no" | "false" => RestartCondition::Never,
        "always" | "unless-stopped" => RestartCondition::Always,
        "on-failure" => RestartCondition::OnFailure,
        _ => return Err(node.type_error("no, always, unless-stopped or on-failure")),
    };
    let attempts_max =
        attempts.parse().map_err(|_| node.type_error("on-failure:N, where N is a number"))?;
    Ok(RestartPolicy { condition, attempts_max, ..RestartPolicy::default() })
}

fn read_restart_policy(node: &YamlNode<'_>) -> Result<RestartPolicy, ComposeError> {
    node.check_keys(&["condition", "delay", "max_attempts", "window"])?;

    let mut policy = RestartPolicy::default();
    node.overwrite(&mut policy.condition, "condition", |when| {
        when.word("none, on-failure or any")
    })?;
    node.overwrite(&mut policy.attempts_max, "max_attempts", YamlNode::small_number)?;
    node.overwrite(&mut policy.delay_ns, "delay", YamlNode::duration_ns)?;
    node.overwrite(&mut policy.window_ns, "window", YamlNode::duration_ns)?;
    Ok(policy)
}

fn read_placement(node: &YamlNode<'_>, spec: &mut ServiceSpec) -> Result<(), ComposeError> {
    node.check_keys(&["constraints", "preferences", "max_replicas_per_node"])?;
    let max_per_node = node.or_default("max_replicas_per_node", YamlNode::number)?;
    let constraints = node.or_default("constraints", YamlNode::texts)?;

    let mut preferences = Vec::new();
    for preference in node.or_default("preferences", YamlNode::list)? {
        preference.check_keys(&["spread"])?;
        let spread = preference
            .member("spread")
            .ok_or_else(|| preference.type_error("a mapping with 'spread'"))?;
        preferences.push(format!("spread={}", spread.text()?));
    }

    let placement =
        Placement::parse(&constraints, &preferences).map_err(|error| node.value_error(error))?;
    spec.placement = Placement { max_per_node, ..placement };
    Ok(())
}

/// Parses the `x-coffer` extension.
fn read_extension(
    node: &YamlNode<'_>,
    task: &mut TaskSpec,
) -> Result<Option<GrantRequest>, ComposeError> {
    node.check_keys(&["secret_update", "secret_signal", "isolation", "registry_secret", "certs"])?;

    let update =
        node.or_default("secret_update", |update| update.word("live, restart or pinned"))?;
    let signal = parse_optional(node, "secret_signal", Signal::parse)?;
    task.follow = Follow::new(update, signal).map_err(|error| node.value_error(error))?;

    if let Some(isolation) = node.member("isolation") {
        task.delivery = isolation.word("shared, strict or memory")?;
    }
    if let Some(list) = node.member("certs") {
        task.certificates = list.list()?.iter().map(certificate).collect::<Result<_, _>>()?;
        // Reordering the list must not replace the tasks.
        task.certificates.sort_by(|a, b| a.target.cmp(&b.target));
    }

    // The registry secret is not mounted, so it is referenced by its name in the cluster rather
    // than by a key in the Compose file.
    node.optional("registry_secret", |secret| {
        grant::parse(&secret.text()?).map_err(|_| secret.type_error("the name of a secret"))
    })
}

/// Parses a certificate, given as a `--cert` value or as a mapping with the same fields.
fn certificate(node: &YamlNode<'_>) -> Result<CertificateGrant, ComposeError> {
    if node.is_text() {
        return node.parse_with(cert_grant::parse);
    }
    let mut fields = Vec::new();
    for (name, member) in node.members()? {
        let values =
            if ["dns", "ip"].contains(&name) { member.texts()? } else { vec![member.text()?] };
        fields.extend(values.into_iter().map(|value| (name, value)));
    }
    cert_grant::from_fields(&fields).map_err(|error| node.value_error(error))
}

/// Parses a service's secrets or configs, in the short or long syntax.
fn grants(
    class: Class,
    node: &YamlNode<'_>,
    declared: &[StackValue],
) -> Result<Vec<GrantRequest>, ComposeError> {
    let mut grants = Vec::new();
    for entry in node.or_default(&format!("{class}s"), YamlNode::list)? {
        grants.push(read_grant(class, &entry, declared)?);
    }

    grants.sort_by(|a, b| (&a.source, &a.target).cmp(&(&b.source, &b.target)));
    Ok(grants)
}

/// Parses one of a service's secrets or configs, which must be among the `declared` ones.
fn read_grant(
    class: Class,
    node: &YamlNode<'_>,
    declared: &[StackValue],
) -> Result<GrantRequest, ComposeError> {
    // The short syntax is just the key. The long syntax has it as `source`.
    let key = if node.is_text() {
        node.text()?
    } else {
        node.check_keys(&["source", "target", "uid", "gid", "mode", "field"])?;
        let source = node.optional("source", YamlNode::text)?;
        source.ok_or_else(|| node.type_error("a mapping with a source"))?
    };
    let Some(value) = declared.iter().find(|value| value.key == key) else {
        return Err(ComposeError::Undefined { path: node.path().to_owned(), class, name: key });
    };

    let field = node.optional("field", |field| field.parse_with(FieldName::parse))?;
    // By default, the file is named after the field, or else after the key's last segment.
    let target = match (node.optional("target", YamlNode::text)?, &field) {
        (Some(target), _) => target,
        (None, Some(field)) => {
            grant::default_field_target(field).map_err(|error| node.value_error(error))?
        }
        (None, None) => grant::last_segment(&key),
    };

    Ok(GrantRequest {
        source: value.name.clone(),
        target,
        field,
        uid: node.or_default("uid", YamlNode::text)?,
        gid: node.or_default("gid", YamlNode::text)?,
        mode: node.optional("mode", read_mode)?.unwrap_or(MODE_DEFAULT),
        ..GrantRequest::default()
    })
}

fn read_mode(node: &YamlNode<'_>) -> Result<u32, ComposeError> {
    if !node.is_text() {
        return node.small_number();
    }
    parse_mode(&node.text()?).map_err(|_| node.type_error("a mode such as 0440"))
}
