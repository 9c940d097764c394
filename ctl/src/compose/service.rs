//! Parses a Compose service into the same spec that `coffer service create` builds from flags.

use std::path::Path;

use coffer_core::name::ServiceName;
use coffer_core::secret::Class;
use coffer_core::secret::fields::FieldName;
use coffer_core::service::{
    CertificateGrant, Follow, Health, Hostname, LaunchSettings, Placement, RestartCondition,
    RestartPolicy, ServiceSpec, Signal, Stop, TaskSpec, UpdateRules, Workdir,
};

use super::yaml_node::{ComposeError, YamlNode};
use super::{StackContext, StackValue, TopLevelResources, checked_labels, container};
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

pub(super) fn read(
    key: &str,
    node: &YamlNode<'_>,
    ([secrets, configs], top_level): ([&[StackValue]; 2], &TopLevelResources),
    context: &StackContext<'_>,
    warnings: &mut Vec<String>,
) -> Result<StackService, ComposeError> {
    check_service_keys(node, warnings)?;

    let default = Stop::default();
    let mut task = TaskSpec {
        command: words(node, "command")?,
        env: environment(node, context)?,
        hostname: parse_optional(node, "hostname", Hostname::parse)?,
        workdir: parse_optional(node, "working_dir", Workdir::parse)?.unwrap_or_default(),
        stop: Stop {
            signal: parse_optional(node, "stop_signal", Signal::parse)?.unwrap_or(default.signal),
            grace_ns: node
                .member("stop_grace_period")
                .map(|time| time.duration_ns())
                .transpose()?
                .unwrap_or(default.grace_ns),
        },
        health: node.member("healthcheck").map(|check| health(&check)).transpose()?.flatten(),
        ..TaskSpec::default()
    };

    let mut start = read_image_and_options(key, node, top_level, context, warnings)?;
    if start.image.is_empty() {
        // Without an image, the entrypoint is just the start of the command.
        let entrypoint = std::mem::take(&mut start.entrypoint);
        task.command.splice(..0, entrypoint);
        if task.command.is_empty() {
            return Err(node.type_error("a service with an image or a command"));
        }
    }
    task.set_launch_settings(start).map_err(|error| node.value_error(error))?;

    let extension = node.member("x-coffer");
    let registry =
        extension.map(|extension| read_extension(&extension, &mut task)).transpose()?.flatten();

    let name = ServiceName::parse(&format!("{}_{key}", context.stack));
    let mut spec = ServiceSpec::of(name.map_err(|error| node.value_error(error))?, task);
    if let Some(rule) = node.member("restart") {
        // `deploy.restart_policy` overrides this if both are set.
        spec.restart = read_short_restart(&rule)?;
    }
    match node.member("deploy") {
        Some(deploy) => read_deploy(&deploy, context.stack, &mut spec)?,
        None => spec.labels = checked_labels(None, context.stack)?,
    }

    Ok(StackService {
        spec,
        registry,
        secrets: grants(Class::Secret, node, secrets)?,
        configs: grants(Class::Config, node, configs)?,
    })
}

fn words(node: &YamlNode<'_>, name: &str) -> Result<Vec<String>, ComposeError> {
    Ok(node.member(name).map(|member| member.words()).transpose()?.unwrap_or_default())
}

/// Parses a service's image and container options. For a service without an image, only the
/// resource limits apply.
fn read_image_and_options(
    key: &str,
    node: &YamlNode<'_>,
    top_level: &TopLevelResources,
    context: &StackContext<'_>,
    warnings: &mut Vec<String>,
) -> Result<LaunchSettings, ComposeError> {
    let text = |name: &str| {
        Ok(node.member(name).map(|member| member.text()).transpose()?.unwrap_or_default())
    };
    let mut start = LaunchSettings {
        image: text("image")?,
        entrypoint: words(node, "entrypoint")?,
        user: text("user")?,
        ..LaunchSettings::default()
    };

    let options = &mut start.options;
    if start.image.is_empty() {
        let resources = node.member("deploy").and_then(|deploy| deploy.member("resources"));
        if let Some(resources) = &resources {
            options.limits = container::read_resources(resources)?.0;
        }
        let reserved = resources.and_then(|resources| resources.member("reservations"));
        let image_only = container::KEYS.iter().find_map(|name| node.member(name)).or(reserved);
        if let Some(member) = image_only {
            let path = member.path().to_owned();
            let instead = "it only applies to services with an image";
            return Err(ComposeError::Unsupported { path, instead });
        }
        let ignored = |member: YamlNode<'_>| {
            format!("{} is ignored: commands use the node's network", member.path())
        };
        warnings.extend(node.member("networks").map(ignored));
    } else {
        *options = container::read(node, top_level, context, warnings)?;
        (options.network, options.networks) =
            top_level.networks.read_service_networks(key, node, warnings)?;
    }

    container::read_streams(node, options)?;
    warnings.extend(start.drop_stream_options().map(|reason| format!("{}: {reason}", node.path())));
    Ok(start)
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
            return Err(ComposeError::Unsupported { path: member.path().to_owned(), instead });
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
            let result = environment::read(Path::new(&file));
            pairs.extend(result.map_err(|error| {
                let path = files.path().to_owned();
                ComposeError::Refused { path, reason: error.to_string() }
            })?);
        }
    }
    if let Some(environment) = node.member("environment") {
        pairs.extend(environment.pairs()?);
    }
    let mut env = environment::resolve(pairs, context.variables);
    // Sort the variables, so that merely reordering them in the file does not change the spec and
    // restart every task.
    env.sort();
    Ok(env)
}

fn health(node: &YamlNode<'_>) -> Result<Option<Health>, ComposeError> {
    node.check_keys(&[
        "test",
        "interval",
        "timeout",
        "retries",
        "start_period",
        "start_interval",
        "disable",
    ])?;

    let time = |name: &str| node.member(name).map(|time| time.duration_ns()).transpose();
    let is_off = node.member("disable").map(|flag| flag.boolean()).transpose()?.unwrap_or(false);
    let shell_command = |line: String| vec!["/bin/sh".to_owned(), "-c".to_owned(), line];
    let test = match node.member("test") {
        Some(line) if line.is_text() => shell_command(line.text()?),
        Some(words) => {
            let mut words = words.texts()?;
            let kind = if words.is_empty() { String::new() } else { words.remove(0) };
            match (kind.as_str(), words.first()) {
                ("NONE", None) => return Ok(None),
                ("CMD", Some(_)) => words,
                ("CMD-SHELL", Some(line)) => shell_command(line.clone()),
                _ => return Err(node.type_error("a test that begins with NONE, CMD or CMD-SHELL")),
            }
        }
        None => Vec::new(),
    };

    if is_off {
        return Ok(None);
    }

    let default = Health::new(test);
    let retries = node.member("retries").map(|retries| retries.small_number()).transpose()?;
    Ok(Some(Health {
        interval_ns: time("interval")?.unwrap_or(default.interval_ns),
        timeout_ns: time("timeout")?.unwrap_or(default.timeout_ns),
        retries: retries.unwrap_or(default.retries),
        start_period_ns: time("start_period")?.unwrap_or(default.start_period_ns),
        start_interval_ns: time("start_interval")?.unwrap_or(default.start_interval_ns),
        ..default
    }))
}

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
        "endpoint_mode",
    ])?;

    spec.labels = checked_labels(node.member("labels"), stack)?;
    let mode = node.member("mode");
    let mode = mode.map(|mode| mode.word("replicated, global, replicated-job or global-job"));
    spec.mode = mode.transpose()?.unwrap_or_default();

    let replicas = node.member("replicas");
    if spec.is_global() && replicas.is_some() {
        return Err(node.type_error("specified without replicas when its mode is global"));
    }
    let replicas = replicas.map(|replicas| replicas.number()).transpose()?.unwrap_or(1);
    spec.replicas = if spec.is_global() { 0 } else { replicas };

    let rules = |name: &str| {
        node.member(name).map(|rules| read_rules(&rules)).transpose().map(Option::unwrap_or_default)
    };
    spec.update = rules("update_config")?;
    spec.rollback = rules("rollback_config")?;
    if let Some(policy) = node.member("restart_policy") {
        spec.restart = read_restart_policy(&policy)?;
    }

    match node.member("placement") {
        Some(placement) => read_placement(&placement, spec),
        None => Ok(()),
    }
}

fn read_rules(node: &YamlNode<'_>) -> Result<UpdateRules, ComposeError> {
    node.check_keys(&[
        "parallelism",
        "delay",
        "monitor",
        "failure_action",
        "max_failure_ratio",
        "order",
    ])?;

    let time = |name: &str| node.member(name).map(|time| time.duration_ns()).transpose();
    let action = node.member("failure_action");
    let action = action.map(|action| action.word("pause, continue or rollback")).transpose()?;
    let order = node.member("order");
    let order = order.map(|order| order.word("stop-first or start-first")).transpose()?;
    let ratio = node.member("max_failure_ratio").map(|ratio| ratio.permille()).transpose()?;
    let parallelism = node.member("parallelism").map(|number| number.number()).transpose()?;

    let default = UpdateRules::default();
    Ok(UpdateRules {
        parallelism: parallelism.unwrap_or(default.parallelism),
        delay_ns: time("delay")?.unwrap_or(default.delay_ns),
        monitor_ns: time("monitor")?.unwrap_or(default.monitor_ns),
        failures_permille: ratio.unwrap_or(default.failures_permille),
        on_failure: action.unwrap_or_default(),
        order: order.unwrap_or_default(),
    })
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
    let time = |name: &str| node.member(name).map(|time| time.duration_ns()).transpose();
    let condition = node.member("condition");
    let condition = condition.map(|member| member.word("none, on-failure or any")).transpose()?;
    let attempts = node.member("max_attempts").map(|number| number.small_number()).transpose()?;
    let default = RestartPolicy::default();
    Ok(RestartPolicy {
        condition: condition.unwrap_or(default.condition),
        delay_ns: time("delay")?.unwrap_or(default.delay_ns),
        attempts_max: attempts.unwrap_or(default.attempts_max),
        window_ns: time("window")?.unwrap_or(default.window_ns),
    })
}

fn read_placement(node: &YamlNode<'_>, spec: &mut ServiceSpec) -> Result<(), ComposeError> {
    node.check_keys(&["constraints", "preferences", "max_replicas_per_node"])?;
    let max = node.member("max_replicas_per_node").map(|max| max.number()).transpose()?;
    let constraints = node.member("constraints").map(|list| list.texts()).transpose()?;
    let mut preferences = Vec::new();
    let spreads = node.member("preferences").map(|list| list.list()).transpose()?;
    for preference in spreads.unwrap_or_default() {
        preference.check_keys(&["spread"])?;
        let spread = preference
            .member("spread")
            .ok_or_else(|| preference.type_error("a mapping with 'spread'"))?;
        preferences.push(format!("spread={}", spread.text()?));
    }
    let placement = Placement::parse(&constraints.unwrap_or_default(), &preferences);
    let placement = placement.map_err(|error| node.value_error(error))?;
    spec.placement = Placement { max_per_node: max.unwrap_or(0), ..placement };
    Ok(())
}

/// Parses the `x-coffer` extension.
fn read_extension(
    node: &YamlNode<'_>,
    task: &mut TaskSpec,
) -> Result<Option<GrantRequest>, ComposeError> {
    node.check_keys(&["secret_update", "secret_signal", "isolation", "registry_secret", "certs"])?;

    let update = node.member("secret_update");
    let update = update.map(|update| update.word("live, restart or pinned")).transpose()?;
    let signal = parse_optional(node, "secret_signal", Signal::parse)?;
    task.follow =
        Follow::new(update.unwrap_or_default(), signal).map_err(|error| node.value_error(error))?;

    if let Some(isolation) = node.member("isolation") {
        task.delivery = isolation.word("shared, strict or memory")?;
    }
    if let Some(list) = node.member("certs") {
        task.certificates = list.list()?.iter().map(certificate).collect::<Result<_, _>>()?;
        // Reordering the list must not replace the tasks.
        task.certificates.sort_by(|a, b| a.target.cmp(&b.target));
    }

    let registry = node.member("registry_secret").map(|secret| {
        // The registry secret is not mounted, so it is referenced by its name in the cluster rather
        // than by a key in the Compose file.
        grant::parse(&secret.text()?).map_err(|_| secret.type_error("the name of a secret"))
    });
    registry.transpose()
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
    let Some(list) = node.member(&format!("{class}s")) else { return Ok(Vec::new()) };
    let parse_grant = |node: &YamlNode<'_>| {
        let text = |name: &str| node.member(name).map(|member| member.text()).transpose();
        let key = if node.is_text() {
            node.text()?
        } else {
            node.check_keys(&["source", "target", "uid", "gid", "mode", "field"])?;
            text("source")?.ok_or_else(|| node.type_error("a mapping with a source"))?
        };

        let definition = declared.iter().find(|value| value.key == key);
        let value = definition.ok_or_else(|| {
            let path = node.path().to_owned();
            ComposeError::Undefined { path, class, name: key.clone() }
        })?;

        let mode = node.member("mode").map(|mode| {
            if mode.is_text() {
                parse_mode(&mode.text()?).map_err(|_| mode.type_error("a mode such as 0440"))
            } else {
                mode.small_number()
            }
        });
        let field =
            node.member("field").map(|member| member.parse_with(FieldName::parse)).transpose()?;
        let target = match (text("target")?, &field) {
            (None, Some(field)) => {
                grant::default_field_target(field).map_err(|error| node.value_error(error))?
            }
            (target, _) => target.unwrap_or_else(|| grant::last_segment(&key)),
        };

        Ok(GrantRequest {
            is_delivery_only: false,
            source: value.name.clone(),
            target,
            field,
            uid: text("uid")?.unwrap_or_default(),
            gid: text("gid")?.unwrap_or_default(),
            mode: mode.transpose()?.unwrap_or(MODE_DEFAULT),
            version: String::new(),
            variable: None,
        })
    };

    let mut grants: Vec<_> = list.list()?.iter().map(parse_grant).collect::<Result<_, _>>()?;
    grants.sort_by(|a, b| (&a.source, &a.target).cmp(&(&b.source, &b.target)));
    Ok(grants)
}
