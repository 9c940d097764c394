//! Converts specifications to messages and back. Defaults are omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_core::environment::{Environment, Folder};
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::labels::Labels;
use coffer_core::name::{SecretName, ServiceName, Target, VariableName};
use coffer_core::placeholder::Tag;
use coffer_core::secret::fields::{FieldDigest, FieldName};
use coffer_core::secret::{Class, VersionRef};
use coffer_core::service::volume::VolumeSpec;
use coffer_core::service::{
    Cause, Follow, Grant, Health, Hostname, Image, ImageRef, ImageUser, Keyword, Limits, Mode,
    Order, Placement, Platform, Progress, Purpose, RestartPolicy, RunAs, ServiceSpec, Signal, Stop,
    TaskSpec, Update, UpdateRules, Workdir,
};
use coffer_core::time::Timestamp;
use coffer_proto::{bound, spec, v1};
use prost::Message;

pub use crate::container::{decode_container, encode_container, port_from_message, port_message};
pub use crate::message_error::MessageError;
use crate::message_error::decode_keyword;
use crate::{certificate, container};

// Each variant is encoded as its index in its list.
const CLASSES: [Class; 2] = [Class::Secret, Class::Config];
const CAUSES: [Cause; 3] = [Cause::Spec, Cause::Rollback, Cause::Values];
const PROGRESS: [Progress; 3] = [Progress::Running, Progress::Paused, Progress::Done];

pub(crate) fn variant_to_number<T: PartialEq>(variants: &[T], value: &T) -> u32 {
    let index = variants.iter().position(|variant| variant == value);
    index.and_then(|index| u32::try_from(index).ok()).unwrap_or(u32::MAX)
}

pub(crate) fn variant_from_number<T: Copy>(
    variants: &[T],
    field: &'static str,
    number: u32,
) -> Result<T, MessageError> {
    let variant = usize::try_from(number).ok().and_then(|index| variants.get(index));
    variant.copied().ok_or(MessageError::Range { field })
}

/// Returns `None` if the value is the default.
fn non_default<T: Copy + Default + PartialEq>(value: &T) -> Option<T> {
    Some(*value).filter(|value| *value != T::default())
}

/// Parses a string, unless it is empty, which is how a message leaves one out.
fn parse_optional<T, E>(
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, E> {
    if text.is_empty() { Ok(None) } else { parse(text).map(Some) }
}

fn parse_each<T, E, C: FromIterator<T>>(
    texts: &[String],
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<C, E> {
    texts.iter().map(|text| parse(text)).collect()
}

/// Converts a spec to a message, which holds the service's fields and its task's side by side.
pub fn encode_spec(spec: &ServiceSpec) -> spec::ServiceSpec {
    let placement = &spec.placement;
    spec::ServiceSpec {
        name: spec.name.to_string(),
        labels: spec.labels.as_map().clone(),
        replicas: spec.replicas,
        is_global: spec.mode.is_global(),
        is_job: spec.mode.is_job(),
        is_volume: spec.is_volume(),
        node_ids: placement.nodes.iter().map(ToString::to_string).collect(),
        max_concurrent: spec.max_concurrent,
        constraints: placement.constraints.iter().map(ToString::to_string).collect(),
        preferences: placement.preferences.iter().map(ToString::to_string).collect(),
        max_per_node: placement.max_per_node,
        platforms: placement.platforms.iter().cloned().map(encode_platform).collect(),
        restart: non_default(&spec.restart).map(encode_restart),
        update: non_default(&spec.update).map(encode_rules),
        rollback: non_default(&spec.rollback).map(encode_rules),
        ..encode_task(&spec.task)
    }
}

/// Decodes a spec without validating it. Use `ServiceSpec::checked` for that.
pub fn decode_spec(spec: spec::ServiceSpec) -> Result<ServiceSpec, MessageError> {
    let platforms = spec.platforms.iter().cloned().map(decode_platform).collect();
    let mode =
        if spec.is_volume { Mode::Volume } else { Mode::from_flags(spec.is_global, spec.is_job) };

    Ok(ServiceSpec {
        name: ServiceName::parse(&spec.name)?,
        labels: Labels::parse(spec.labels.clone())?,
        replicas: spec.replicas,
        mode,
        max_concurrent: spec.max_concurrent,
        placement: Placement {
            max_per_node: spec.max_per_node,
            nodes: parse_each(&spec.node_ids, NodeId::parse)?,
            ..Placement::parse(&spec.constraints, &spec.preferences)?.with_platforms(platforms)?
        },
        restart: spec.restart.map(decode_restart).transpose()?.unwrap_or_default(),
        update: spec.update.map(decode_rules).transpose()?.unwrap_or_default(),
        rollback: spec.rollback.map(decode_rules).transpose()?.unwrap_or_default(),
        task: Arc::new(decode_task(spec)?),
    })
}

fn encode_platform(Platform { os, architecture }: Platform) -> spec::Platform {
    spec::Platform { os, architecture }
}

fn decode_platform(spec::Platform { os, architecture }: spec::Platform) -> Platform {
    Platform { os, architecture }
}

/// Encodes a task spec for the node that runs it.
pub fn encode_task_bytes(task: &TaskSpec) -> Vec<u8> {
    encode_task(task).encode_to_vec()
}

pub fn decode_task_bytes(bytes: &[u8]) -> Result<TaskSpec, MessageError> {
    decode_task(bound::decode_stored(bytes)?)
}

/// Builds a service spec message with only the task fields set.
pub fn encode_task(task: &TaskSpec) -> spec::ServiceSpec {
    let TaskSpec { workdir, user, hostname, stop, follow, health, limits, image, .. } = task;
    let workdir = if workdir.is_root() { "" } else { workdir.as_str() };
    spec::ServiceSpec {
        command: task.command.clone(),
        env: task.env.clone(),
        grants: task.grants.iter().map(encode_grant).collect(),
        certificates: task.certificates.iter().map(certificate::to_message).collect(),
        workdir: workdir.to_owned(),
        user: user.map(|RunAs { uid, gid }| spec::RunAs { uid, gid }),
        hostname: hostname.as_ref().map_or_default(|name| name.as_str().to_owned()),
        stop: non_default(stop).map(|Stop { signal, grace_ns }| spec::Stop {
            signal: signal.number().into(),
            grace: grace_ns,
        }),
        follow: non_default(follow).map(|follow| spec::Follow {
            how: follow.update().number(),
            signal: follow.signal().map_or(0, |signal| signal.number().into()),
        }),
        health: health.as_ref().map(encode_health),
        delivery: task.delivery.number(),
        forced: task.forced,
        has_roots: task.has_roots,
        client_digest: task.client_digest.map_or_default(Vec::from),
        environment: encode_environment(&task.environment),
        limits: non_default(limits).map(encode_limits),
        image: image.as_ref().map(encode_image).map(Box::new),
        ..spec::ServiceSpec::default()
    }
}

/// Decodes the task fields of a service spec message, and ignores the others.
pub fn decode_task(spec: spec::ServiceSpec) -> Result<TaskSpec, MessageError> {
    let grants = spec.grants.into_iter().map(decode_grant);
    let certificates = spec.certificates.into_iter().map(certificate::from_message);
    let spec::Limits { nano_cpus, memory_bytes, pids } = spec.limits.unwrap_or_default();

    // An empty digest means that there is none. Any other must have exactly the right length.
    let digest = match spec.client_digest.as_slice() {
        [] => Ok(None),
        bytes => bytes.try_into().map(Some),
    };

    Ok(TaskSpec {
        command: spec.command,
        env: spec.env,
        workdir: parse_optional(&spec.workdir, Workdir::parse)?.unwrap_or_default(),
        user: spec.user.map(|user| RunAs::from_numbers(user.uid, user.gid)).transpose()?,
        hostname: parse_optional(&spec.hostname, Hostname::parse)?,
        grants: grants.collect::<Result<_, _>>()?,
        certificates: certificates.collect::<Result<_, _>>()?,
        stop: spec.stop.map(decode_stop).transpose()?.unwrap_or_default(),
        follow: spec.follow.map(decode_follow).transpose()?.unwrap_or_default(),
        health: spec.health.map(decode_health),
        delivery: decode_keyword("the secret delivery mode", spec.delivery)?,
        forced: spec.forced,
        has_roots: spec.has_roots,
        client_digest: digest.map_err(|_| MessageError::Range { field: "client_digest" })?,
        environment: decode_environment(&spec.environment.unwrap_or_default())?,
        limits: Limits { nano_cpus, memory_bytes, pids },
        image: spec.image.map(|image| decode_image(*image)).transpose()?,
    })
}

fn encode_limits(Limits { nano_cpus, memory_bytes, pids }: Limits) -> spec::Limits {
    spec::Limits { nano_cpus, memory_bytes, pids }
}

fn encode_environment(environment: &Environment) -> Option<spec::Environment> {
    (*environment != Environment::default()).then(|| spec::Environment {
        folders: environment.folders.iter().map(ToString::to_string).collect(),
        has_variables: environment.has_variables,
        allowed: environment.allowed.iter().map(ToString::to_string).collect(),
        fixed_names: environment.fixed_names.iter().map(|name| name.as_str().to_owned()).collect(),
        field_sources: environment.field_sources.iter().map(encode_field_source).collect(),
        placeholder_tag: environment.tag.as_ref().map_or_default(ToString::to_string),
    })
}

fn encode_field_source((id, fixed): (&ObjectId, &BTreeSet<FieldDigest>)) -> spec::FieldSource {
    let fixed_fields = fixed.iter().map(|digest| digest.0).collect();
    spec::FieldSource { secret: id.to_string(), fixed_fields }
}

fn decode_environment(message: &spec::Environment) -> Result<Environment, MessageError> {
    let tag = Tag::parse(&message.placeholder_tag);
    if tag.is_none() && !message.placeholder_tag.is_empty() {
        return Err(MessageError::Range { field: "placeholder_tag" });
    }

    let mut field_sources = BTreeMap::new();
    for source in &message.field_sources {
        let fixed = source.fixed_fields.iter().copied().map(FieldDigest).collect();
        field_sources.insert(ObjectId::parse(&source.secret)?, fixed);
    }

    Ok(Environment {
        tag,
        field_sources,
        folders: parse_each(&message.folders, Folder::parse)?,
        has_variables: message.has_variables,
        allowed: parse_each(&message.allowed, VariableName::parse)?,
        fixed_names: parse_each(&message.fixed_names, |text| {
            SecretName::parse(text).map(|name| name.folded())
        })?,
    })
}

fn encode_image(image: &Image) -> spec::Image {
    let Image { reference, entrypoint, user, options } = image;
    let reference = reference.to_string();
    let user = user.as_str().to_owned();
    let options = container::to_message(options);
    spec::Image { reference, entrypoint: entrypoint.clone(), user, options }
}

fn decode_image(image: spec::Image) -> Result<Image, MessageError> {
    let spec::Image { reference, entrypoint, user, options } = image;
    let reference = ImageRef::parse(&reference)?;
    let user = ImageUser::parse(&user)?;
    let options = options.map(container::from_message).transpose()?.unwrap_or_default();
    Ok(Image { reference, entrypoint, user, options })
}

/// Encodes a volume's name and contents, without a placement.
pub fn encode_volume(name: &str, contents: &TaskSpec) -> v1::VolumeSpec {
    let spec::ServiceSpec { grants, certificates, has_roots, environment, .. } =
        encode_task(contents);
    v1::VolumeSpec {
        name: name.to_owned(),
        grants,
        certificates,
        has_roots,
        environment,
        placement: None,
    }
}

/// Decodes a volume, except for its list of nodes, which only a manager can resolve.
pub fn decode_volume(spec: v1::VolumeSpec) -> Result<VolumeSpec, MessageError> {
    let certificates = spec.certificates.into_iter().map(certificate::from_message);
    Ok(VolumeSpec {
        name: ServiceName::parse(&spec.name)?,
        grants: spec.grants.into_iter().map(decode_grant).collect::<Result<_, _>>()?,
        certificates: certificates.collect::<Result<_, _>>()?,
        has_roots: spec.has_roots,
        environment: decode_environment(&spec.environment.unwrap_or_default())?,
        placement: Placement::parse(&spec.placement.unwrap_or_default().constraints, &[])?,
    })
}

pub(crate) fn encode_grant(grant: &Grant) -> spec::Grant {
    spec::Grant {
        secret: grant.object.to_string(),
        class: variant_to_number(&CLASSES, &grant.class),
        name: grant.name.to_string(),
        target: grant.target.to_string(),
        uid: grant.uid,
        gid: grant.gid,
        mode: grant.mode,
        is_delivery_only: grant.is_delivery_only,
        version: grant.version.to_string(),
        is_followed: grant.is_followed(),
        is_for_registry: grant.purpose == Purpose::Registry,
        variable: grant.variable.as_ref().map_or_default(ToString::to_string),
        field: grant.field.as_ref().map_or_default(ToString::to_string),
    }
}

pub(crate) fn decode_grant(grant: spec::Grant) -> Result<Grant, MessageError> {
    let purpose = match grant {
        spec::Grant { is_for_registry: true, .. } => Purpose::Registry,
        spec::Grant { is_followed: true, .. } => Purpose::Followed,
        _ => Purpose::File,
    };

    Ok(Grant {
        class: variant_from_number(&CLASSES, "a grant's class", grant.class)?,
        object: ObjectId::parse(&grant.secret)?,
        version: VersionRef::parse(&grant.version)?,
        name: SecretName::parse(&grant.name)?,
        target: Target::parse(&grant.target)?,
        uid: grant.uid,
        gid: grant.gid,
        mode: grant.mode,
        is_delivery_only: grant.is_delivery_only,
        purpose,
        variable: parse_optional(&grant.variable, VariableName::parse)?,
        field: parse_optional(&grant.field, FieldName::parse)?,
    })
}

fn encode_health(health: &Health) -> spec::Health {
    let Health { test, interval_ns, timeout_ns, retries, start_period_ns, start_interval_ns } =
        health;
    spec::Health {
        test: test.clone(),
        interval: *interval_ns,
        timeout: *timeout_ns,
        retries: *retries,
        start_period: *start_period_ns,
        start_interval: *start_interval_ns,
    }
}

fn decode_health(health: spec::Health) -> Health {
    let spec::Health { test, interval, timeout, retries, start_period, start_interval } = health;
    Health {
        test,
        interval_ns: interval,
        timeout_ns: timeout,
        retries,
        start_period_ns: start_period,
        start_interval_ns: start_interval,
    }
}

pub(crate) fn decode_signal(number: u32) -> Result<Signal, MessageError> {
    Signal::from_number(number).map_err(|_| MessageError::Range { field: "a signal" })
}

fn decode_stop(stop: spec::Stop) -> Result<Stop, MessageError> {
    Ok(Stop { signal: decode_signal(stop.signal)?, grace_ns: stop.grace })
}

fn decode_follow(follow: spec::Follow) -> Result<Follow, MessageError> {
    let reload_signal =
        Some(follow.signal).filter(|number| *number != 0).map(decode_signal).transpose()?;
    Ok(Follow::new(decode_keyword("the secret update policy", follow.how)?, reload_signal)?)
}

fn encode_restart(policy: RestartPolicy) -> spec::Restart {
    let RestartPolicy { condition, delay_ns, attempts_max, window_ns } = policy;
    let condition = condition.number();
    spec::Restart { condition, delay: delay_ns, attempts_max, window: window_ns }
}

fn decode_restart(restart: spec::Restart) -> Result<RestartPolicy, MessageError> {
    let spec::Restart { condition, delay, attempts_max, window } = restart;
    let condition = decode_keyword("the restart condition", condition)?;
    Ok(RestartPolicy { condition, delay_ns: delay, attempts_max, window_ns: window })
}

fn encode_rules(rules: UpdateRules) -> spec::UpdateRules {
    let UpdateRules { parallelism, delay_ns, monitor_ns, failures_permille, on_failure, order } =
        rules;
    spec::UpdateRules {
        parallelism,
        delay: delay_ns,
        monitor: monitor_ns,
        failures_permille,
        on_failure: on_failure.number(),
        start_first: order == Order::StartFirst,
    }
}

fn decode_rules(rules: spec::UpdateRules) -> Result<UpdateRules, MessageError> {
    Ok(UpdateRules {
        parallelism: rules.parallelism,
        delay_ns: rules.delay,
        monitor_ns: rules.monitor,
        failures_permille: rules.failures_permille,
        on_failure: decode_keyword("the failure action", rules.on_failure)?,
        order: if rules.start_first { Order::StartFirst } else { Order::StopFirst },
    })
}

pub fn encode_status(update: &Update) -> spec::UpdateStatus {
    spec::UpdateStatus {
        since: update.since,
        cause: variant_to_number(&CAUSES, &update.cause),
        progress: variant_to_number(&PROGRESS, &update.progress),
        started_at: update.started_at.nanos(),
        ended_at: update.ended_at.map(Timestamp::nanos),
        message: update.message.clone(),
    }
}

pub fn decode_status(status: spec::UpdateStatus) -> Result<Update, MessageError> {
    Ok(Update {
        since: status.since,
        cause: variant_from_number(&CAUSES, "the update cause", status.cause)?,
        progress: variant_from_number(&PROGRESS, "the update progress", status.progress)?,
        started_at: Timestamp::from_nanos(status.started_at),
        ended_at: status.ended_at.map(Timestamp::from_nanos),
        message: status.message,
    })
}
