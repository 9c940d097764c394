//! Converts services to and from Docker's JSON, for `inspect` and for Docker's clients.
//!
//! Coffer's extensions appear as additional fields. Docker's clients ignore these and never send
//! them back, so an omitted extension keeps its previous value.

use std::sync::Arc;

use coffer_core::labels::Labels;
use coffer_core::name::{ServiceName, VariableName};
use coffer_core::number::saturate;
use coffer_core::secret::fields::FieldName;
use coffer_core::secret::{Class, VersionLabel, VersionRef};
use coffer_core::service::{
    Cause, Delivery, FailureAction, Follow, Grant, Health, Hostname, Keyword, LaunchSettings, Mode,
    Order, PERMILLE, Placement, Platform, Progress, RawFileOptions, RestartCondition,
    RestartPolicy, SecretUpdate, ServiceSpec, Signal, Stop, TaskSpec, Update, UpdateRules, Workdir,
};
use coffer_core::time::Timestamp;
use serde_json::{Value, json};

pub use crate::container::{mount, port, ulimit};
use crate::fields::{format_time, null_if_zero, omit_empty};
use crate::request_json::{JsonObject, RequestJsonError, invalid_request};
use crate::service::Service;
use crate::{certificate, container};

/// Converts a service to JSON. If `with_tasks` is set, includes its task counts.
pub fn service(service: &Service, with_tasks: bool) -> Value {
    let service_status = with_tasks.then(|| {
        json!({
            "RunningTasks": service.running_tasks,
            "DesiredTasks": service.concurrent_tasks(),
            "CompletedTasks": service.job.map_or(0, |job| job.completed),
        })
    });

    let job_status = service.job.map(|job| {
        let last_execution = format_time(service.updated_at);
        json!({ "JobIteration": { "Index": job.iteration }, "LastExecution": last_execution })
    });

    omit_empty(vec![
        ("ID", service.id.as_str().into()),
        ("Version", json!({ "Index": service.version_index })),
        ("CreatedAt", format_time(service.created_at).into()),
        ("UpdatedAt", format_time(service.updated_at).into()),
        ("Spec", spec(&service.spec)),
        ("PreviousSpec", service.previous.as_deref().map_or(Value::Null, spec)),
        ("Endpoint", endpoint(&service.spec)),
        ("UpdateStatus", current_update(service).map_or(Value::Null, status)),
        ("ServiceStatus", service_status.into()),
        ("JobStatus", job_status.into()),
    ])
}

/// Returns the last update, unless the service has changed since it ended.
///
/// Swarm clears the status even if the later change replaces no task. Otherwise, clients would see
/// the old status and not wait for the new change.
fn current_update(service: &Service) -> Option<&Update> {
    let update = service.update.as_ref()?;
    let is_stale =
        update.ended_at.is_some_and(|end| saturate::<i64>(end.nanos()) < service.updated_at);
    if is_stale { None } else { Some(update) }
}

/// Returns Swarm's name for the state of an update.
pub(crate) fn update_state(update: &Update) -> &'static str {
    match (update.cause, update.progress) {
        (Cause::Rollback, Progress::Running) => "rollback_started",
        (Cause::Rollback, Progress::Paused) => "rollback_paused",
        (Cause::Rollback, Progress::Done) => "rollback_completed",
        (Cause::Spec | Cause::Values, Progress::Running) => "updating",
        (Cause::Spec | Cause::Values, Progress::Paused) => "paused",
        (Cause::Spec | Cause::Values, Progress::Done) => "completed",
    }
}

fn status(update: &Update) -> Value {
    omit_empty(vec![
        ("State", update_state(update).into()),
        ("StartedAt", update.started_at.short().into()),
        ("CompletedAt", update.ended_at.map(Timestamp::short).into()),
        ("Message", update.message.as_str().into()),
    ])
}

/// Builds the service's `Endpoint`. As in Docker, it is empty if the service has no ports.
fn endpoint(spec: &ServiceSpec) -> Value {
    let ports = container::ports(&spec.task);
    if ports.as_array().is_some_and(Vec::is_empty) {
        json!({ "Spec": {} })
    } else {
        json!({ "Spec": container::endpoint(&spec.task), "Ports": ports })
    }
}

pub fn spec(spec: &ServiceSpec) -> Value {
    let mode = match spec.mode {
        Mode::Replicated => json!({ "Replicated": { "Replicas": spec.replicas } }),
        Mode::Global | Mode::Volume => json!({ "Global": {} }),
        Mode::ReplicatedJob => json!({
            "ReplicatedJob": { "MaxConcurrent": spec.concurrency(), "TotalCompletions": spec.replicas },
        }),
        Mode::GlobalJob => json!({ "GlobalJob": {} }),
    };
    let rules = |config| if spec.is_job() { Value::Null } else { rules(config) };
    omit_empty(vec![
        ("Name", spec.name.as_str().into()),
        ("Labels", json!(spec.labels.as_map())),
        ("TaskTemplate", task(spec)),
        ("Mode", mode),
        ("UpdateConfig", rules(spec.update)),
        ("RollbackConfig", rules(spec.rollback)),
        ("EndpointSpec", container::endpoint(&spec.task)),
    ])
}

/// Builds the service's `TaskTemplate`.
pub fn task(spec: &ServiceSpec) -> Value {
    let task = spec.task.as_ref();
    let LaunchSettings { image, entrypoint, user, options } = task.launch_settings();
    let health = match &task.health {
        Some(check) => health(check),
        None if options.has_no_health_check => json!({ "Test": ["NONE"] }),
        None => Value::Null,
    };

    // A default is left out by making it an empty string, which `omit_empty` drops.
    let workdir = if task.workdir.is_root() { "" } else { task.workdir.as_str() };
    let update = task.follow.update();
    let secret_update = if update == SecretUpdate::Live { "" } else { update.word() };

    // Docker's clients know shared delivery as the default isolation.
    let isolation =
        if task.delivery == Delivery::Shared { DOCKER_ISOLATION } else { task.delivery.word() };

    let mut fields = vec![
        // A host command has no image.
        ("Image", image.into()),
        ("Command", json!(entrypoint)),
        ("Args", json!(task.command)),
        ("Hostname", task.hostname.as_ref().map(Hostname::as_str).into()),
        ("Env", json!(task.env)),
        ("Dir", workdir.into()),
        ("User", user.into()),
        ("StopSignal", task.stop.signal.to_string().into()),
        ("StopGracePeriod", task.stop.grace_ns.into()),
        ("Healthcheck", health),
        ("Secrets", task.files_of(Class::Secret).map(grant).collect()),
        ("Configs", task.files_of(Class::Config).map(grant).collect()),
        ("Isolation", isolation.into()),
        ("SecretUpdate", secret_update.into()),
        ("SecretSignal", task.follow.signal().map(|signal| signal.to_string()).into()),
        ("Certificates", task.certificates.iter().map(certificate::to_json).collect()),
        ("RegistrySecret", task.registry().map(|grant| grant.name.as_str()).into()),
    ];
    fields.extend(container::fields(&options));

    omit_empty(vec![
        ("ContainerSpec", omit_empty(fields)),
        ("Resources", container::resources(&options)),
        ("RestartPolicy", restart(spec.restart)),
        ("Placement", placement(&spec.placement)),
        ("Networks", container::networks(&options)),
        ("LogDriver", container::log_driver(&options.log)),
        ("ForceUpdate", task.forced.into()),
        ("Runtime", RUNTIME.into()),
    ])
}

fn placement(placement: &Placement) -> Value {
    let Placement { constraints, preferences, max_per_node, platforms, nodes: _ } = placement;
    let spread = |preference: &dyn std::fmt::Display| {
        let text = preference.to_string();
        let descriptor = text.strip_prefix(SPREAD).unwrap_or(&text);
        json!({ "Spread": { "SpreadDescriptor": descriptor } })
    };
    let platform = |Platform { os, architecture }: &Platform| {
        omit_empty(vec![("Architecture", architecture.as_str().into()), ("OS", os.as_str().into())])
    };
    omit_empty(vec![
        ("Constraints", constraints.iter().map(ToString::to_string).collect()),
        ("Preferences", preferences.iter().map(|preference| spread(preference)).collect()),
        ("MaxReplicas", null_if_zero(*max_per_node)),
        ("Platforms", platforms.iter().map(platform).collect()),
    ])
}

const DOCKER_ISOLATION: &str = "default";
/// The mode of a secret's or config's file, if the client gives none.
const DOCKER_FILE_MODE: u64 = 0o444;
const RUNTIME: &str = "container";
const SPREAD: &str = "spread=";
/// The shell that runs `CMD-SHELL` checks.
const SHELL: [&str; 2] = ["/bin/sh", "-c"];

fn health(check: &Health) -> Value {
    let words: Vec<_> = check.test.iter().map(String::as_str).collect();
    let test: Value = match words[..] {
        [shell, flag, line] if [shell, flag] == SHELL => json!(["CMD-SHELL", line]),
        _ => ["CMD"].into_iter().chain(words).collect(),
    };
    // Omit `StartInterval` if it has the default value, because clients that predate the field
    // compare the response with what they sent.
    let default_ns = Health::new(Vec::new()).start_interval_ns;
    omit_empty(vec![
        ("Test", test),
        ("Interval", check.interval_ns.into()),
        ("Timeout", check.timeout_ns.into()),
        ("StartPeriod", null_if_zero(check.start_period_ns)),
        ("StartInterval", Some(check.start_interval_ns).filter(|ns| *ns != default_ns).into()),
        ("Retries", check.retries.into()),
    ])
}

/// Formats a file's UID or GID. Docker's JSON requires an owner, so 0 is shown if the file defaults
/// to the task's user.
fn format_owner(id: Option<u32>) -> String {
    id.unwrap_or(0).to_string()
}

fn grant(grant: &Grant) -> Value {
    let class = if grant.class.is_secret() { "Secret" } else { "Config" };
    let file = json!({
        "Name": grant.target.as_str(),
        "UID": format_owner(grant.uid),
        "GID": format_owner(grant.gid),
        "Mode": grant.mode,
    });
    let is_current = grant.version == VersionRef::Label(VersionLabel::current());
    let version = (!is_current).then(|| grant.version.to_string());
    omit_empty(vec![
        ("File", file),
        (&format!("{class}ID"), grant.object.to_string().into()),
        (&format!("{class}Name"), grant.name.as_str().into()),
        (&format!("{class}Version"), version.into()),
        (&format!("{class}Field"), grant.field.as_ref().map(FieldName::as_str).into()),
        (&format!("{class}Env"), grant.variable.as_ref().map(VariableName::as_str).into()),
    ])
}

fn restart(policy: RestartPolicy) -> Value {
    omit_empty(vec![
        ("Condition", policy.condition.word().into()),
        ("Delay", policy.delay_ns.into()),
        ("MaxAttempts", policy.attempts_max.into()),
        ("Window", null_if_zero(policy.window_ns)),
    ])
}

fn rules(rules: UpdateRules) -> Value {
    omit_empty(vec![
        ("Parallelism", rules.parallelism.into()),
        ("Delay", null_if_zero(rules.delay_ns)),
        ("FailureAction", rules.on_failure.word().into()),
        ("Monitor", rules.monitor_ns.into()),
        ("MaxFailureRatio", json!(f64::from(rules.failures_permille) / f64::from(PERMILLE))),
        ("Order", rules.order.word().into()),
    ])
}

/// A parsed service spec, with warnings for the user.
#[derive(Debug)]
pub struct ParsedSpec {
    pub spec: ServiceSpec,
    pub warnings: Vec<String>,
}

/// Parses a complete service spec from a client. `previous` is the spec that it replaces, or `None`
/// for a new service.
pub fn read(
    json: JsonObject<'_>,
    previous: Option<&ServiceSpec>,
) -> Result<ParsedSpec, RequestJsonError> {
    json.reject_unknown_fields(&[
        "Name",
        "Labels",
        "TaskTemplate",
        "Mode",
        "UpdateConfig",
        "RollbackConfig",
        "Networks",
        "EndpointSpec",
    ])?;

    let template = json.object("TaskTemplate")?;
    let mut warnings = Vec::new();
    let task = read_template(template, json, previous, &mut warnings)?;

    let Scale { mode, replicas, max_concurrent } = read_mode(json.object("Mode")?)?;
    let spec = ServiceSpec {
        name: ServiceName::parse(&json.text("Name")?).map_err(invalid_request)?,
        labels: Labels::parse(json.labels("Labels")?).map_err(invalid_request)?,
        task: Arc::new(task),
        replicas,
        mode,
        max_concurrent,
        placement: read_placement(template.object("Placement")?)?,
        restart: read_restart(template.object("RestartPolicy")?)?,
        update: read_rules(json, "UpdateConfig")?,
        rollback: read_rules(json, "RollbackConfig")?,
    };
    Ok(ParsedSpec { spec, warnings })
}

/// Parses the `TaskTemplate` of `service`, except for its placement and its restart policy.
fn read_template(
    template: JsonObject<'_>,
    service: JsonObject<'_>,
    previous: Option<&ServiceSpec>,
    warnings: &mut Vec<String>,
) -> Result<TaskSpec, RequestJsonError> {
    template.reject_unknown_fields(&[
        "ContainerSpec",
        "RestartPolicy",
        "Placement",
        "ForceUpdate",
        "Networks",
        "Runtime",
        "Resources",
        "LogDriver",
    ])?;
    if !matches!(template.text("Runtime")?.as_str(), "" | RUNTIME) {
        let feature = "a service runtime other than container";
        return Err(RequestJsonError::Unsupported(feature.to_owned()));
    }

    let container_spec = template.object("ContainerSpec")?;
    let mut task = read_task(container_spec, previous.map(|spec| spec.task.as_ref()))?;
    let options = container::read(container_spec, template, service, warnings)?;

    let mut launch = LaunchSettings {
        image: container_spec.text("Image")?,
        user: container_spec.text("User")?,
        options,
        ..LaunchSettings::default()
    };
    warnings.extend(launch.drop_stream_options().map(str::to_owned));

    launch.entrypoint = container_spec.texts("Command")?;
    // A host command has no image, and so no entry point: `Command` starts its command line.
    if launch.image.is_empty() {
        task.command = std::mem::take(&mut launch.entrypoint);
    }
    task.command.extend(container_spec.texts("Args")?);

    task.set_launch_settings(launch).map_err(invalid_request)?;
    task.forced = template.number("ForceUpdate")?.unwrap_or(0);
    Ok(task)
}

/// A service's mode and its numbers. A number that the mode does not use is 0.
struct Scale {
    mode: Mode,
    replicas: u64,
    max_concurrent: u64,
}

/// Parses a service's `Mode`. The default is a replicated service with one replica.
fn read_mode(json: JsonObject<'_>) -> Result<Scale, RequestJsonError> {
    const MODES: [&str; 4] = ["Replicated", "Global", "ReplicatedJob", "GlobalJob"];
    json.reject_unknown_fields(&MODES)?;
    if MODES.into_iter().filter(|mode| json.has(mode)).count() > 1 {
        // Matches Swarm's error message.
        return Err(invalid_request("must specify only one service mode"));
    }

    if json.has("Global") || json.has("GlobalJob") {
        let mode = if json.has("Global") { Mode::Global } else { Mode::GlobalJob };
        return Ok(Scale { mode, replicas: 0, max_concurrent: 0 });
    }

    // `Replicated` may be absent too, in which case it reads as an empty object.
    if !json.has("ReplicatedJob") {
        let replicas = json.object("Replicated")?.number("Replicas")?.unwrap_or(1);
        return Ok(Scale { mode: Mode::Replicated, replicas, max_concurrent: 0 });
    }

    let job = json.object("ReplicatedJob")?;
    job.reject_unknown_fields(&["MaxConcurrent", "TotalCompletions"])?;
    let max_concurrent = job.number("MaxConcurrent")?.unwrap_or(1);
    let total = job.number("TotalCompletions")?.unwrap_or(max_concurrent);
    if max_concurrent == 0 && total > 0 {
        return Err(invalid_request("a job with MaxConcurrent 0 would never run"));
    }
    Ok(Scale { mode: Mode::ReplicatedJob, replicas: total, max_concurrent })
}

/// The `ContainerSpec` fields that this module reads.
const CONTAINER_FIELDS: &[&str] = &[
    "Image",
    "Command",
    "Args",
    "Hostname",
    "Env",
    "Dir",
    "User",
    "StopSignal",
    "StopGracePeriod",
    "Healthcheck",
    "Secrets",
    "Configs",
    "Isolation",
    "SecretUpdate",
    "SecretSignal",
    "RegistrySecret",
    "Certificates",
];

/// Parses a string field. Returns `None` if it is empty or absent.
pub(crate) fn parse_field<T, E: std::fmt::Display>(
    json: JsonObject<'_>,
    name: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, RequestJsonError> {
    let text = json.text(name)?;
    if text.is_empty() { Ok(None) } else { parse(&text).map(Some).map_err(invalid_request) }
}

/// Parses a task spec, except for the image and command. Settings that Docker's clients do not know
/// keep their values from `previous`.
fn read_task(
    json: JsonObject<'_>,
    previous: Option<&TaskSpec>,
) -> Result<TaskSpec, RequestJsonError> {
    json.reject_unknown_fields(&[CONTAINER_FIELDS, container::FIELDS].concat())?;

    let default_task = TaskSpec::default();
    let previous = previous.unwrap_or(&default_task);
    let default_stop = Stop::default();
    let mut task = TaskSpec {
        env: json.texts("Env")?,
        workdir: parse_field(json, "Dir", Workdir::parse)?.unwrap_or_default(),
        hostname: parse_field(json, "Hostname", Hostname::parse)?,
        stop: Stop {
            signal: parse_field(json, "StopSignal", Signal::parse)?.unwrap_or(default_stop.signal),
            grace_ns: json.number("StopGracePeriod")?.unwrap_or(default_stop.grace_ns),
        },
        certificates: certificate::read(json, &previous.certificates)?,
        environment: previous.environment.clone(),
        follow: read_follow(json, previous.follow)?,
        health: read_health(json.object("Healthcheck")?)?,
        delivery: match json.text("Isolation")?.as_str() {
            "" => previous.delivery,
            DOCKER_ISOLATION => Delivery::Shared,
            word => Delivery::parse_word(word)
                .ok_or_else(|| RequestJsonError::Unsupported(format!("isolation {word}")))?,
        },
        ..TaskSpec::default()
    };

    for (class, key) in [(Class::Secret, "Secrets"), (Class::Config, "Configs")] {
        let existing: Vec<_> = previous.files_of(class).collect();
        let grants =
            json.objects(key)?.into_iter().map(|grant| read_grant(grant, class, &existing));
        task.set_files(class, grants.collect::<Result<_, _>>()?);
    }

    // `RegistrySecret` is only shown. A client cannot change it here.
    task.set_registry(previous.registry().cloned());
    Ok(task)
}

fn read_follow(json: JsonObject<'_>, previous: Follow) -> Result<Follow, RequestJsonError> {
    let update = match json.text("SecretUpdate")?.as_str() {
        "" => previous.update(),
        word => SecretUpdate::parse_word(word)
            .ok_or_else(|| RequestJsonError::Bad(format!("invalid SecretUpdate: {word:?}")))?,
    };
    let signal = parse_field(json, "SecretSignal", Signal::parse)?.or_else(|| previous.signal());
    Follow::new(update, signal).map_err(invalid_request)
}

/// Parses a health check whose test is `["CMD", program, argument, ...]`, `["CMD-SHELL", line]` or
/// `["NONE"]`.
fn read_health(json: JsonObject<'_>) -> Result<Option<Health>, RequestJsonError> {
    let test = json.texts("Test")?;
    let mut command = match test.first().map(String::as_str) {
        None | Some("NONE") => return Ok(None),
        Some("CMD") => Vec::new(),
        Some("CMD-SHELL") => SHELL.map(str::to_owned).to_vec(),
        Some(_) => {
            return Err(invalid_request("a health check's test must begin with CMD or CMD-SHELL"));
        }
    };
    command.extend(test.into_iter().skip(1));

    let default = Health::new(command);
    Ok(Some(Health {
        interval_ns: json.nonzero_or("Interval", default.interval_ns)?,
        timeout_ns: json.nonzero_or("Timeout", default.timeout_ns)?,
        retries: saturate(json.nonzero_or("Retries", default.retries.into())?),
        start_period_ns: json.nonzero_or("StartPeriod", default.start_period_ns)?,
        start_interval_ns: json.nonzero_or("StartInterval", default.start_interval_ns)?,
        ..default
    }))
}

/// Parses a secret or config reference. If the client sent it back unchanged, the existing grant is
/// kept, including the fields that Docker does not know.
fn read_grant(
    json: JsonObject<'_>,
    class: Class,
    existing: &[&Grant],
) -> Result<Grant, RequestJsonError> {
    // The keys are named after the class, as in `SecretID` and `ConfigID`.
    let prefix = if class.is_secret() { "Secret" } else { "Config" };
    let [id_key, name_key, version_key, env_key, field_key] =
        ["ID", "Name", "Version", "Env", "Field"].map(|part| format!("{prefix}{part}"));
    json.reject_unknown_fields(&["File", &id_key, &name_key, &version_key, &env_key, &field_key])?;

    let file = json.object("File")?;
    let version = json.text(&version_key)?;
    let mode = u32::try_from(file.number("Mode")?.unwrap_or(DOCKER_FILE_MODE));
    let options = RawFileOptions {
        target: &file.text("Name")?,
        uid: &file.text("UID")?,
        gid: &file.text("GID")?,
        mode: mode.map_err(|_| invalid_request("invalid file mode"))?,
        version: &version,
    };

    let id = json.text(&id_key)?;
    let name = json.text(&name_key)?;
    let mut grant = Grant::parse(class, (&id, &name), options).map_err(invalid_request)?;
    grant.field = parse_field(json, &field_key, FieldName::parse)?;
    grant.variable = parse_field(json, &env_key, VariableName::parse)?;

    // A client that changes only a file's owner or mode must not widen it to the whole object, so
    // the file keeps the restrictions that it had.
    let same_file =
        existing.iter().find(|other| other.object == grant.object && other.target == grant.target);
    if let Some(same_file) = same_file {
        grant.field = grant.field.or_else(|| same_file.field.clone());
        grant.purpose = same_file.purpose;
        grant.is_delivery_only = same_file.is_delivery_only;
    }

    let has_version = !version.is_empty();
    let unchanged = existing.iter().find(|other| is_echo(&grant, other, has_version));
    Ok(unchanged.map_or(grant, |&unchanged| unchanged.clone()))
}

/// Returns whether a client sent back an existing grant. It may omit the version and the variable,
/// and it sends 0 for an owner that is not set.
fn is_echo(sent: &Grant, existing: &Grant, has_version: bool) -> bool {
    let echo = Grant {
        uid: Some(existing.uid.unwrap_or(0)),
        gid: Some(existing.gid.unwrap_or(0)),
        version: if has_version { existing.version.clone() } else { sent.version.clone() },
        variable: existing.variable.clone().filter(|_| sent.variable.is_some()),
        ..existing.clone()
    };
    echo == *sent
}

fn read_restart(json: JsonObject<'_>) -> Result<RestartPolicy, RequestJsonError> {
    let default = RestartPolicy::default();
    let condition = parse_field(json, "Condition", |word| {
        RestartCondition::parse_word(word)
            .ok_or_else(|| format!("invalid RestartCondition: {word:?}"))
    })?;
    let attempts = json.number("MaxAttempts")?.unwrap_or(0);
    Ok(RestartPolicy {
        condition: condition.unwrap_or(default.condition),
        delay_ns: json.number("Delay")?.unwrap_or(default.delay_ns),
        attempts_max: saturate(attempts),
        window_ns: json.number("Window")?.unwrap_or(0),
    })
}

fn read_placement(json: JsonObject<'_>) -> Result<Placement, RequestJsonError> {
    json.reject_unknown_fields(&["Constraints", "Preferences", "MaxReplicas", "Platforms"])?;
    let spread = |preference: JsonObject<'_>| {
        Ok(format!("{SPREAD}{}", preference.object("Spread")?.text("SpreadDescriptor")?))
    };
    let preferences = json.objects("Preferences")?.into_iter().map(spread);
    let preferences: Vec<_> = preferences.collect::<Result<_, RequestJsonError>>()?;
    let placement =
        Placement::parse(&json.texts("Constraints")?, &preferences).map_err(invalid_request)?;
    let platform = |platform: JsonObject<'_>| {
        Ok(Platform { os: platform.text("OS")?, architecture: platform.text("Architecture")? })
    };
    let platforms = json.objects("Platforms")?.into_iter().map(platform);
    let placement = placement
        .with_platforms(platforms.collect::<Result<_, RequestJsonError>>()?)
        .map_err(invalid_request)?;
    Ok(Placement { max_per_node: json.number("MaxReplicas")?.unwrap_or(0), ..placement })
}

/// Parses the `UpdateConfig` or the `RollbackConfig` of a service, whichever `name` selects.
fn read_rules(spec: JsonObject<'_>, name: &'static str) -> Result<UpdateRules, RequestJsonError> {
    let default = UpdateRules::default();
    if !spec.has(name) {
        return Ok(default);
    }

    let json = spec.object(name)?;
    let on_failure = parse_field(json, "FailureAction", |word| {
        FailureAction::parse_word(word)
            .ok_or_else(|| format!("unrecognized update failure action {word}"))
    })?;
    let order = parse_field(json, "Order", |word| {
        Order::parse_word(word).ok_or_else(|| format!("invalid order: {word}"))
    })?;
    let failures_permille = to_permille(json.fraction("MaxFailureRatio")?);

    Ok(UpdateRules {
        parallelism: json.number("Parallelism")?.unwrap_or(default.parallelism),
        delay_ns: json.number("Delay")?.unwrap_or(0),
        monitor_ns: json.nonzero_or("Monitor", default.monitor_ns)?,
        failures_permille: failures_permille.ok_or_else(|| {
            invalid_request("update-maxfailureratio cannot be less than 0 or bigger than 1")
        })?,
        on_failure: on_failure.unwrap_or(default.on_failure),
        order: order.unwrap_or(default.order),
    })
}

/// Rounds a ratio to the nearest thousandth, or returns `None` if it is not between 0 and 1.
fn to_permille(ratio: f64) -> Option<u32> {
    if ratio < 0.0 {
        return None;
    }
    // A search needs no lossy cast from a float.
    (0..=PERMILLE).find(|share| f64::from(*share) / f64::from(PERMILLE) + 0.000_5 > ratio)
}

#[cfg(test)]
mod tests;
