//! Flags shared by `service create` and `service update`, and how they apply to a spec.

use std::sync::Arc;

use clap::Args;
use coffer_core::service::{
    Delivery, FailureAction, Follow, Health, Hostname, LaunchSettings, Order, RestartCondition,
    SecretUpdate, ServiceSpec, Signal, SpecError, TaskSpec, Workdir,
};

use super::amount::parse_ratio;
use super::duration;
use super::word::{word, word_with_help};

const UPDATES: &[&str] = &[
    "Update the task's files in place",
    "Replace the task, following the update policy",
    "Keep the version that was current when the secret was added to the service",
];
const DELIVERIES: &[&str] = &[
    "One file system per node, with a separate directory for each task",
    "One file system per task, which even root cannot access",
    "In-memory files, updated by renaming",
];

/// Settings shared by `service create` and `service update`.
#[derive(Debug, Default, Args)]
pub(crate) struct SettingArgs {
    /// Number of tasks, or of required completions for a job [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u64>,
    /// Maximum number of concurrent tasks in a replicated job; 0 for no limit [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) max_concurrent: Option<u64>,
    /// Maximum number of tasks on one node; 0 for no limit [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) replicas_max_per_node: Option<u64>,
    /// Working directory [default: /, or the image's setting]
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// User and group ID to run as [default: a dedicated user per task, or the image's setting]
    #[arg(short, long, value_name = "UID[:GID]")]
    pub(crate) user: Option<String>,
    /// Hostname inside each task [default: the node's hostname; for images, set by the engine]
    #[arg(long, value_name = "NAME")]
    pub(crate) hostname: Option<String>,
    /// Signal to stop a task [default: SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    pub(crate) stop_signal: Option<String>,
    /// Time to wait for a task to stop before killing it [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) stop_grace_period: Option<u64>,
    /// When to restart a task that has exited [default: any]
    #[arg(long, value_name = "CONDITION", value_parser = word::<RestartCondition>())]
    pub(crate) restart_condition: Option<RestartCondition>,
    /// Delay before a restart [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) restart_delay: Option<u64>,
    /// Maximum number of restarts; 0 for no limit [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) restart_max_attempts: Option<u32>,
    /// Time after which the restart count resets; 0 for never [default: 0]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) restart_window: Option<u64>,
    /// Maximum number of tasks updated simultaneously; 0 for all [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) update_parallelism: Option<u64>,
    /// Delay between task updates [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) update_delay: Option<u64>,
    /// How long to monitor each updated task for failure [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) update_monitor: Option<u64>,
    /// Action to take if an update fails [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = word::<FailureAction>())]
    pub(crate) update_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during an update, from 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO", value_parser = parse_ratio)]
    pub(crate) update_max_failure_ratio: Option<u32>,
    /// Whether an update stops the old task or starts the new one first [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = word::<Order>())]
    pub(crate) update_order: Option<Order>,
    /// Maximum number of tasks rolled back simultaneously; 0 for all [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) rollback_parallelism: Option<u64>,
    /// Delay between task rollbacks [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) rollback_delay: Option<u64>,
    /// How long to monitor each rolled-back task for failure [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) rollback_monitor: Option<u64>,
    /// Action to take if a rollback fails [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = word::<FailureAction>())]
    pub(crate) rollback_failure_action: Option<FailureAction>,
    /// Failure rate to tolerate during a rollback, from 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO", value_parser = parse_ratio)]
    pub(crate) rollback_max_failure_ratio: Option<u32>,
    /// Whether a rollback stops the old task or starts the new one first [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = word::<Order>())]
    pub(crate) rollback_order: Option<Order>,
    /// What happens to running tasks when their secret is rotated [default: live]
    #[arg(long, value_name = "HOW", value_parser = word_with_help::<SecretUpdate>(UPDATES))]
    pub(crate) secret_update: Option<SecretUpdate>,
    /// Signal sent to a task after its files have changed; '' for none [default: none]
    #[arg(long, value_name = "SIGNAL")]
    pub(crate) secret_signal: Option<String>,
    /// How secrets are delivered to tasks. With 'memory', file watchers see changes, but opens are
    /// not audited [default: shared]
    #[arg(long, value_name = "WAY", value_parser = word_with_help::<Delivery>(DELIVERIES))]
    pub(crate) isolation: Option<Delivery>,
    #[command(flatten)]
    pub(crate) health: HealthArgs,
}

/// Health check options.
#[derive(Debug, Default, Args)]
pub(crate) struct HealthArgs {
    /// Shell command that checks each task's health (exit code 0 means healthy). Unhealthy tasks
    /// are replaced
    #[arg(long, value_name = "COMMAND")]
    pub(crate) health_cmd: Option<String>,
    /// Time between checks [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_interval: Option<u64>,
    /// Timeout for each check [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_timeout: Option<u64>,
    /// Consecutive failed checks before a task is unhealthy [default: 3]
    #[arg(long, value_name = "N")]
    pub(crate) health_retries: Option<u32>,
    /// Startup period during which failed checks do not count [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_start_period: Option<u64>,
    /// Time between checks while a task starts [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_start_interval: Option<u64>,
    /// Disable health checks, including any defined by the image
    #[arg(long, conflicts_with = "health_cmd")]
    pub(crate) no_healthcheck: bool,
}

/// Overwrites `field` if the flag was passed.
pub(super) fn set_if_some<T>(field: &mut T, flag: Option<T>) {
    if let Some(flag) = flag {
        *field = flag;
    }
}

/// Like `set_if_some`, but parses the value first. An empty string resets `field` to `default`.
fn set_parsed<T, E>(
    field: &mut T,
    flag: Option<String>,
    parse: impl FnOnce(&str) -> Result<T, E>,
    default: T,
) -> Result<(), E> {
    *field = match flag.as_deref() {
        None => return Ok(()),
        Some("") => default,
        Some(text) => parse(text)?,
    };
    Ok(())
}

impl SettingArgs {
    /// Overwrites the settings whose flags were passed, and leaves the others as they are.
    pub(crate) fn apply(self, spec: &mut ServiceSpec) -> Result<(), SpecError> {
        set_if_some(&mut spec.replicas, self.replicas);
        set_if_some(&mut spec.max_concurrent, self.max_concurrent);
        set_if_some(&mut spec.placement.max_per_node, self.replicas_max_per_node);

        set_if_some(&mut spec.restart.condition, self.restart_condition);
        set_if_some(&mut spec.restart.delay_ns, self.restart_delay);
        set_if_some(&mut spec.restart.attempts_max, self.restart_max_attempts);
        set_if_some(&mut spec.restart.window_ns, self.restart_window);

        set_if_some(&mut spec.update.parallelism, self.update_parallelism);
        set_if_some(&mut spec.update.delay_ns, self.update_delay);
        set_if_some(&mut spec.update.monitor_ns, self.update_monitor);
        set_if_some(&mut spec.update.on_failure, self.update_failure_action);
        set_if_some(&mut spec.update.failures_permille, self.update_max_failure_ratio);
        set_if_some(&mut spec.update.order, self.update_order);

        set_if_some(&mut spec.rollback.parallelism, self.rollback_parallelism);
        set_if_some(&mut spec.rollback.delay_ns, self.rollback_delay);
        set_if_some(&mut spec.rollback.monitor_ns, self.rollback_monitor);
        set_if_some(&mut spec.rollback.on_failure, self.rollback_failure_action);
        set_if_some(&mut spec.rollback.failures_permille, self.rollback_max_failure_ratio);
        set_if_some(&mut spec.rollback.order, self.rollback_order);

        // An empty flag resets a parsed setting to the last argument of `set_parsed`.
        let task = Arc::make_mut(&mut spec.task);
        set_parsed(&mut task.workdir, self.workdir, Workdir::parse, Workdir::default())?;
        let hostname = &mut task.hostname;
        set_parsed(hostname, self.hostname, |text| Hostname::parse(text).map(Some), None)?;
        set_parsed(&mut task.stop.signal, self.stop_signal, Signal::parse, Signal::TERM)?;
        set_if_some(&mut task.stop.grace_ns, self.stop_grace_period);
        if let Some(user) = self.user {
            task.set_launch_settings(LaunchSettings { user, ..task.launch_settings() })?;
        }

        // These two are validated together, because not every kind of update can have a signal.
        let mut update = task.follow.update();
        let mut signal = task.follow.signal();
        set_if_some(&mut update, self.secret_update);
        set_parsed(&mut signal, self.secret_signal, |text| Signal::parse(text).map(Some), None)?;
        task.follow = Follow::new(update, signal)?;

        set_if_some(&mut task.delivery, self.isolation);
        self.health.apply(task);
        Ok(())
    }
}

impl HealthArgs {
    /// Applies the health check flags. Timing flags without a health check command are sent anyway,
    /// and the daemon rejects them.
    fn apply(self, task: &mut TaskSpec) {
        if self.no_healthcheck {
            task.health = None;
        }
        if let Some(image) = &mut task.image {
            // Disable the image's own health check too.
            image.options.has_no_health_check |= self.no_healthcheck;
            image.options.has_no_health_check &= self.health_cmd.is_none();
        }

        let no_check = Health::new(Vec::new());
        let mut health = task.health.clone().unwrap_or_else(|| no_check.clone());
        // Run the command through a shell, as Docker does.
        let test = self.health_cmd.map(|line| vec!["/bin/sh".to_owned(), "-c".to_owned(), line]);
        set_if_some(&mut health.test, test);

        set_if_some(&mut health.interval_ns, self.health_interval);
        set_if_some(&mut health.timeout_ns, self.health_timeout);
        set_if_some(&mut health.retries, self.health_retries);
        set_if_some(&mut health.start_period_ns, self.health_start_period);
        set_if_some(&mut health.start_interval_ns, self.health_start_interval);
        task.health = Some(health).filter(|health| *health != no_check);
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use coffer_core::name::ServiceName;

    use super::*;

    #[test]
    fn documented_defaults_match_default_spec() {
        let command = SettingArgs::augment_args(clap::Command::new("settings"));
        let default_spec =
            || ServiceSpec::of(ServiceName::parse("web").unwrap(), TaskSpec::default());
        let mut count = 0;
        for flag in command.get_arguments() {
            let help = flag.get_help().map_or_default(ToString::to_string);
            let Some((_, default)) = help.split_once("[default: ") else { continue };
            let default = default.trim_end_matches(']');
            // Skip defaults that are descriptions rather than literal values.
            if default.contains(' ') || default == "none" {
                continue;
            }
            let arg = format!("--{}={default}", flag.get_long().unwrap());
            let matches = command.clone().try_get_matches_from(["settings", &arg]).unwrap();
            let mut spec = default_spec();
            SettingArgs::from_arg_matches(&matches).unwrap().apply(&mut spec).unwrap();
            assert_eq!(spec, default_spec(), "{arg}");
            count += 1;
        }
        assert!(count > 20, "found only {count} defaults");
    }
}
