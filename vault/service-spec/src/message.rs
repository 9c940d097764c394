//! Converts specifications to messages and back. Defaults are omitted.

use std::sync::Arc;

use coffer_core::id::ObjectId;
use coffer_core::labels::Labels;
use coffer_core::name::{SecretName, ServiceName, Target, VariableName};
use coffer_core::secret::fields::FieldName;
use coffer_core::secret::{Class, VersionRef};
use coffer_core::service::{
    Cause, Follow, Grant, Health, Hostname, Image, ImageRef, ImageUser, Keyword, Limits, Mode,
    Order, Placement, Platform, Progress, Purpose, RestartPolicy, RunAs, ServiceSpec, Signal, Stop,
    TaskSpec, Update, UpdateRules, Workdir,
};
use coffer_core::time::Timestamp;
use coffer_proto::{bound, spec};
use prost::Message;

pub use crate::container::{container_from, container_to, port_from_message, port_message};
pub use crate::message_error::MessageError;
use crate::message_error::word;
use crate::{certificate, container};

const CAUSES: [Cause; 3] = [Cause::Spec, Cause::Rollback, Cause::Values];
const PROGRESS: [Progress; 3] = [Progress::Running, Progress::Paused, Progress::Done];

fn number_of<T: PartialEq>(variants: &[T], value: &T) -> u32 {
    let index = variants.iter().position(|variant| variant == value);
    index.and_then(|index| u32::try_from(index).ok()).unwrap_or(u32::MAX)
}

fn variant_from_number<T: Copy>(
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

pub fn spec_to(spec: &ServiceSpec) -> spec::ServiceSpec {
    let ServiceSpec { name, labels, task, replicas, mode, placement, .. } = spec;
    let ServiceSpec { restart, update, rollback, .. } = spec;
    let platforms = placement.platforms.iter().cloned();
    spec::ServiceSpec {
        name: name.to_string(),
        labels: labels.as_map().clone(),
        replicas: *replicas,
        is_global: mode.is_global(),
        is_job: mode.is_job(),
        max_concurrent: spec.max_concurrent,
        constraints: placement.constraints.iter().map(ToString::to_string).collect(),
        preferences: placement.preferences.iter().map(ToString::to_string).collect(),
        max_per_node: placement.max_per_node,
        platforms: platforms
            .map(|Platform { os, architecture }| spec::Platform { os, architecture })
            .collect(),
        restart: non_default(restart).map(restart_to),
        update: non_default(update).map(rules_to),
        rollback: non_default(rollback).map(rules_to),
        ..task_to(task)
    }
}

/// Decodes a spec without validating it. Use `ServiceSpec::checked` for that.
pub fn spec_from(spec: spec::ServiceSpec) -> Result<ServiceSpec, MessageError> {
    let platforms = spec.platforms.iter().cloned();
    let platforms =
        platforms.map(|spec::Platform { os, architecture }| Platform { os, architecture });
    Ok(ServiceSpec {
        name: ServiceName::parse(&spec.name)?,
        labels: Labels::parse(spec.labels.clone())?,
        replicas: spec.replicas,
        mode: Mode::from_flags(spec.is_global, spec.is_job),
        max_concurrent: spec.max_concurrent,
        placement: Placement {
            max_per_node: spec.max_per_node,
            ..Placement::parse(&spec.constraints, &spec.preferences)?
                .with_platforms(platforms.collect())?
        },
        restart: spec.restart.map(restart_from).transpose()?.unwrap_or_default(),
        update: spec.update.map(rules_from).transpose()?.unwrap_or_default(),
        rollback: spec.rollback.map(rules_from).transpose()?.unwrap_or_default(),
        task: Arc::new(task_from(spec)?),
    })
}

/// Encodes a task spec for the node that runs it.
pub fn task_bytes(task: &TaskSpec) -> Vec<u8> {
    task_to(task).encode_to_vec()
}

pub fn task_of_bytes(bytes: &[u8]) -> Result<TaskSpec, MessageError> {
    task_from(bound::decode_stored(bytes)?)
}

/// Builds a service spec message with only the task fields set.
pub fn task_to(task: &TaskSpec) -> spec::ServiceSpec {
    let TaskSpec { command, env, workdir, user, hostname, grants, stop, follow, .. } = task;
    let TaskSpec { image, health, delivery, forced, limits, .. } = task;
    let workdir = if workdir.is_root() { "" } else { workdir.as_str() };
    spec::ServiceSpec {
        command: command.clone(),
        env: env.clone(),
        grants: grants.iter().map(grant_to).collect(),
        certificates: task.certificates.iter().map(certificate::to_message).collect(),
        workdir: workdir.to_owned(),
        user: user.map(|RunAs { uid, gid }| spec::RunAs { uid, gid }),
        hostname: hostname.as_ref().map_or_else(String::new, |name| name.as_str().to_owned()),
        stop: non_default(stop).map(|Stop { signal, grace_ns }| spec::Stop {
            signal: signal.number().into(),
            grace: grace_ns,
        }),
        follow: non_default(follow).map(|follow| spec::Follow {
            how: follow.update().number(),
            signal: follow.signal().map_or(0, |signal| signal.number().into()),
        }),
        health: health.as_ref().map(health_to),
        delivery: delivery.number(),
        forced: *forced,
        limits: non_default(limits).map(|Limits { nano_cpus, memory_bytes, pids }| spec::Limits {
            nano_cpus,
            memory_bytes,
            pids,
        }),
        image: image.as_ref().map(image_to).map(Box::new),
        ..spec::ServiceSpec::default()
    }
}

pub fn task_from(spec: spec::ServiceSpec) -> Result<TaskSpec, MessageError> {
    let workdir = Some(spec.workdir).filter(|path| !path.is_empty());
    let hostname = Some(spec.hostname).filter(|name| !name.is_empty());
    let grants = spec.grants.into_iter().map(grant_from);
    let certificates = spec.certificates.into_iter().map(certificate::from_message);
    let spec::Limits { nano_cpus, memory_bytes, pids } = spec.limits.unwrap_or_default();
    Ok(TaskSpec {
        command: spec.command,
        env: spec.env,
        workdir: workdir.map(|path| Workdir::parse(&path)).transpose()?.unwrap_or_default(),
        user: spec.user.map(|user| RunAs::from_numbers(user.uid, user.gid)).transpose()?,
        hostname: hostname.map(|name| Hostname::parse(&name)).transpose()?,
        grants: grants.collect::<Result<_, _>>()?,
        certificates: certificates.collect::<Result<_, _>>()?,
        stop: spec.stop.map(stop_from).transpose()?.unwrap_or_default(),
        follow: spec.follow.map(follow_from).transpose()?.unwrap_or_default(),
        health: spec.health.map(health_from),
        delivery: word("the secret delivery mode", spec.delivery)?,
        forced: spec.forced,
        limits: Limits { nano_cpus, memory_bytes, pids },
        image: spec.image.map(|image| image_from(*image)).transpose()?,
    })
}

fn image_to(image: &Image) -> spec::Image {
    let Image { reference, entrypoint, user, options } = image;
    let reference = reference.to_string();
    let user = user.as_str().to_owned();
    let options = container::to_message(options);
    spec::Image { reference, entrypoint: entrypoint.clone(), user, options }
}

fn image_from(image: spec::Image) -> Result<Image, MessageError> {
    let spec::Image { reference, entrypoint, user, options } = image;
    let reference = ImageRef::parse(&reference)?;
    let user = ImageUser::parse(&user)?;
    let options = options.map(container::from_message).transpose()?.unwrap_or_default();
    Ok(Image { reference, entrypoint, user, options })
}

pub(crate) fn grant_to(grant: &Grant) -> spec::Grant {
    spec::Grant {
        secret: grant.object.to_string(),
        class: u32::from(!grant.class.is_secret()),
        name: grant.name.to_string(),
        target: grant.target.to_string(),
        uid: grant.uid,
        gid: grant.gid,
        mode: grant.mode,
        version: grant.version.to_string(),
        is_for_registry: grant.purpose == Purpose::Registry,
        variable: grant.variable.as_ref().map_or_else(String::new, ToString::to_string),
        field: grant.field.as_ref().map_or_else(String::new, ToString::to_string),
    }
}

pub(crate) fn grant_from(grant: spec::Grant) -> Result<Grant, MessageError> {
    let variable = Some(grant.variable).filter(|name| !name.is_empty());
    Ok(Grant {
        class: variant_from_number(
            &[Class::Secret, Class::Config],
            "a grant's class",
            grant.class,
        )?,
        object: ObjectId::parse(&grant.secret)?,
        version: VersionRef::parse(&grant.version)?,
        name: SecretName::parse(&grant.name)?,
        target: Target::parse(&grant.target)?,
        uid: grant.uid,
        gid: grant.gid,
        mode: grant.mode,
        purpose: if grant.is_for_registry { Purpose::Registry } else { Purpose::File },
        variable: variable.map(|name| VariableName::parse(&name)).transpose()?,
        field: (!grant.field.is_empty()).then(|| FieldName::parse(&grant.field)).transpose()?,
    })
}

fn health_to(health: &Health) -> spec::Health {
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

fn health_from(health: spec::Health) -> Health {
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

pub(crate) fn signal(number: u32) -> Result<Signal, MessageError> {
    Signal::from_number(number).map_err(|_| MessageError::Range { field: "a signal" })
}

fn stop_from(stop: spec::Stop) -> Result<Stop, MessageError> {
    Ok(Stop { signal: signal(stop.signal)?, grace_ns: stop.grace })
}

fn follow_from(follow: spec::Follow) -> Result<Follow, MessageError> {
    let reload_signal =
        Some(follow.signal).filter(|number| *number != 0).map(signal).transpose()?;
    Ok(Follow::new(word("the secret update policy", follow.how)?, reload_signal)?)
}

fn restart_to(policy: RestartPolicy) -> spec::Restart {
    let RestartPolicy { condition, delay_ns, attempts_max, window_ns } = policy;
    let condition = condition.number();
    spec::Restart { condition, delay: delay_ns, attempts_max, window: window_ns }
}

fn restart_from(restart: spec::Restart) -> Result<RestartPolicy, MessageError> {
    let spec::Restart { condition, delay, attempts_max, window } = restart;
    let condition = word("the restart condition", condition)?;
    Ok(RestartPolicy { condition, delay_ns: delay, attempts_max, window_ns: window })
}

fn rules_to(rules: UpdateRules) -> spec::UpdateRules {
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

fn rules_from(rules: spec::UpdateRules) -> Result<UpdateRules, MessageError> {
    Ok(UpdateRules {
        parallelism: rules.parallelism,
        delay_ns: rules.delay,
        monitor_ns: rules.monitor,
        failures_permille: rules.failures_permille,
        on_failure: word("the failure action", rules.on_failure)?,
        order: if rules.start_first { Order::StartFirst } else { Order::StopFirst },
    })
}

pub fn status_to(update: &Update) -> spec::UpdateStatus {
    spec::UpdateStatus {
        since: update.since,
        cause: number_of(&CAUSES, &update.cause),
        progress: number_of(&PROGRESS, &update.progress),
        started_at: update.started_at.nanos(),
        ended_at: update.ended_at.map(Timestamp::nanos),
        message: update.message.clone(),
    }
}

pub fn status_from(status: spec::UpdateStatus) -> Result<Update, MessageError> {
    Ok(Update {
        since: status.since,
        cause: variant_from_number(&CAUSES, "the update cause", status.cause)?,
        progress: variant_from_number(&PROGRESS, "the update progress", status.progress)?,
        started_at: Timestamp::from_nanos(status.started_at),
        ended_at: status.ended_at.map(Timestamp::from_nanos),
        message: status.message,
    })
}
