//! What can be said of a service when it is made, and later: each flag, and what it changes.

use std::sync::Arc;

use clap::Args;
use coffer_core::service::{
    Delivery, FailureAction, Follow, Health, Hostname, Order, RestartCondition, SecretUpdate,
    ServiceSpec, Signal, SpecError, Start, TaskSpec, Workdir,
};

use super::amount::parse_share;
use super::duration;
use super::word::{explained, word};

const UPDATES: &[&str] = &[
    "Its files change under it",
    "It is replaced, by the rules for updates",
    "Nothing: it reads what was current when the service was told of it",
];
const DELIVERIES: &[&str] = &[
    "Through one file system for all tasks of the node, each in a part of its own",
    "Through a file system of the task's own, which not even root can enter",
    "As files in memory, which change by a rename",
];

/// What can be said of a service when it is made, and later.
#[derive(Debug, Default, Args)]
pub(crate) struct SettingArgs {
    /// Number of tasks; of a job, how many must complete [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u64>,
    /// Tasks of a replicated job that run at once; 0 for all [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) max_concurrent: Option<u64>,
    /// Maximum number of tasks on one node; 0 for no limit [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) replicas_max_per_node: Option<u64>,
    /// Directory that the command starts in [default: /; with an image, the image's]
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// User ID that the command runs as, and group ID [default: a user of the task's own; with an image, the
    /// image's]
    #[arg(short, long, value_name = "UID[:GID]")]
    pub(crate) user: Option<String>,
    /// Host name that the tasks see [default: the node's; with an image, what its engine gives]
    #[arg(long, value_name = "NAME")]
    pub(crate) hostname: Option<String>,
    /// Signal to stop a task [default: SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    pub(crate) stop_signal: Option<String>,
    /// Time for a task to stop before it is killed [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) stop_grace_period: Option<u64>,
    /// When a task that ended is restarted [default: any]
    #[arg(long, value_name = "CONDITION", value_parser = word::<RestartCondition>())]
    pub(crate) restart_condition: Option<RestartCondition>,
    /// Delay before a restart [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) restart_delay: Option<u64>,
    /// Maximum number of restarts; 0 for no limit [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) restart_max_attempts: Option<u32>,
    /// Time after which restarts are counted from 0 again; 0 for never [default: 0]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) restart_window: Option<u64>,
    /// Tasks that an update replaces at once; 0 for all [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) update_parallelism: Option<u64>,
    /// Delay between replaced tasks [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) update_delay: Option<u64>,
    /// Time after its start in which a task that ends counts as failed [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) update_monitor: Option<u64>,
    /// What to do if too many new tasks fail [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = word::<FailureAction>())]
    pub(crate) update_failure_action: Option<FailureAction>,
    /// Share of new tasks that may fail, from 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO", value_parser = parse_share)]
    pub(crate) update_max_failure_ratio: Option<u32>,
    /// Whether the old task stops before the new one starts, or after [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = word::<Order>())]
    pub(crate) update_order: Option<Order>,
    /// Tasks that a rollback replaces at once; 0 for all [default: 1]
    #[arg(long, value_name = "N")]
    pub(crate) rollback_parallelism: Option<u64>,
    /// Delay between replaced tasks [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) rollback_delay: Option<u64>,
    /// Time after its start in which a task that ends counts as failed [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) rollback_monitor: Option<u64>,
    /// What to do if too many new tasks fail [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = word::<FailureAction>())]
    pub(crate) rollback_failure_action: Option<FailureAction>,
    /// Share of new tasks that may fail, from 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO", value_parser = parse_share)]
    pub(crate) rollback_max_failure_ratio: Option<u32>,
    /// Whether the old task stops before the new one starts, or after [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = word::<Order>())]
    pub(crate) rollback_order: Option<Order>,
    /// What happens to running tasks when their secret is rotated [default: live]
    #[arg(long, value_name = "HOW", value_parser = explained::<SecretUpdate>(UPDATES))]
    pub(crate) secret_update: Option<SecretUpdate>,
    /// Signal sent to a task after its files have changed; '' for none [default: none]
    #[arg(long, value_name = "SIGNAL")]
    pub(crate) secret_signal: Option<String>,
    /// How secrets come to a task; with 'memory' file watchers see them change, and nobody is told who opens them [default:
    /// shared]
    #[arg(long, value_name = "WAY", value_parser = explained::<Delivery>(DELIVERIES))]
    pub(crate) isolation: Option<Delivery>,
    #[command(flatten)]
    pub(crate) health: HealthArgs,
}

/// How it is found out whether a task is well.
#[derive(Debug, Default, Args)]
pub(crate) struct HealthArgs {
    /// Health check, run by a shell inside each task: exit code 0 means healthy. An unhealthy task is replaced
    #[arg(long, value_name = "COMMAND")]
    pub(crate) health_cmd: Option<String>,
    /// Time between checks [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_interval: Option<u64>,
    /// Maximum time of one check [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_timeout: Option<u64>,
    /// Consecutive failed checks before a task is unhealthy [default: 3]
    #[arg(long, value_name = "N")]
    pub(crate) health_retries: Option<u32>,
    /// Time for a task to start, during which failed checks do not count [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_start_period: Option<u64>,
    /// Time between checks while a task starts [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) health_start_interval: Option<u64>,
    /// Disable the health check, that of the image included
    #[arg(long, conflicts_with = "health_cmd")]
    pub(crate) no_healthcheck: bool,
}

/// Puts what was typed in place of what was there.
pub(super) fn put<T>(place: &mut T, typed: Option<T>) {
    if let Some(typed) = typed {
        *place = typed;
    }
}

/// The same of a text, which stands for something; an empty one for nothing.
fn put_parsed<T, E>(
    place: &mut T,
    typed: Option<String>,
    parse: impl FnOnce(&str) -> Result<T, E>,
    nothing: T,
) -> Result<(), E> {
    *place = match typed.as_deref() {
        None => return Ok(()),
        Some("") => nothing,
        Some(text) => parse(text)?,
    };
    Ok(())
}

impl SettingArgs {
    pub(crate) fn apply(self, spec: &mut ServiceSpec) -> Result<(), SpecError> {
        put(&mut spec.replicas, self.replicas);
        put(&mut spec.max_concurrent, self.max_concurrent);
        put(&mut spec.placement.max_per_node, self.replicas_max_per_node);
        put(&mut spec.restart.condition, self.restart_condition);
        put(&mut spec.restart.delay_ns, self.restart_delay);
        put(&mut spec.restart.attempts_max, self.restart_max_attempts);
        put(&mut spec.restart.window_ns, self.restart_window);
        put(&mut spec.update.parallelism, self.update_parallelism);
        put(&mut spec.update.delay_ns, self.update_delay);
        put(&mut spec.update.monitor_ns, self.update_monitor);
        put(&mut spec.update.on_failure, self.update_failure_action);
        put(&mut spec.update.failures_permille, self.update_max_failure_ratio);
        put(&mut spec.update.order, self.update_order);
        put(&mut spec.rollback.parallelism, self.rollback_parallelism);
        put(&mut spec.rollback.delay_ns, self.rollback_delay);
        put(&mut spec.rollback.monitor_ns, self.rollback_monitor);
        put(&mut spec.rollback.on_failure, self.rollback_failure_action);
        put(&mut spec.rollback.failures_permille, self.rollback_max_failure_ratio);
        put(&mut spec.rollback.order, self.rollback_order);
        let task = Arc::make_mut(&mut spec.task);
        put_parsed(&mut task.workdir, self.workdir, Workdir::parse, Workdir::default())?;
        let hostname = |text: &str| Hostname::parse(text).map(Some);
        put_parsed(&mut task.hostname, self.hostname, hostname, None)?;
        put_parsed(&mut task.stop.signal, self.stop_signal, Signal::parse, Signal::TERM)?;
        put(&mut task.stop.grace_ns, self.stop_grace_period);
        if let Some(user) = self.user {
            task.set_start(Start { user, ..task.start() })?;
        }
        let (mut update, mut signal) = (task.follow.update(), task.follow.signal());
        put(&mut update, self.secret_update);
        put_parsed(&mut signal, self.secret_signal, |text| Signal::parse(text).map(Some), None)?;
        task.follow = Follow::of(update, signal)?;
        put(&mut task.delivery, self.isolation);
        self.health.apply(task);
        Ok(())
    }
}

impl HealthArgs {
    /// Times alone, without a command, are the daemon's to refuse.
    fn apply(self, task: &mut TaskSpec) {
        if self.no_healthcheck {
            task.health = None;
        }
        if let Some(image) = &mut task.image {
            // Nor is that of the image used.
            image.options.has_no_health_check |= self.no_healthcheck;
            image.options.has_no_health_check &= self.health_cmd.is_none();
        }
        let none = Health::of(Vec::new());
        let mut changed = task.health.clone().unwrap_or_else(|| none.clone());
        // As Docker does: by a shell.
        let test = self.health_cmd.map(|line| vec!["/bin/sh".to_owned(), "-c".to_owned(), line]);
        put(&mut changed.test, test);
        put(&mut changed.interval_ns, self.health_interval);
        put(&mut changed.timeout_ns, self.health_timeout);
        put(&mut changed.retries, self.health_retries);
        put(&mut changed.start_period_ns, self.health_start_period);
        put(&mut changed.start_interval_ns, self.health_start_interval);
        task.health = Some(changed).filter(|changed| *changed != none);
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;
    use coffer_core::name::ServiceName;

    use super::*;

    #[test]
    fn a_default_that_the_help_names_is_what_a_service_gets_without_the_flag() {
        let command = SettingArgs::augment_args(clap::Command::new("settings"));
        let plain = || ServiceSpec::of(ServiceName::parse("web").unwrap(), TaskSpec::default());
        let mut tried = 0;
        for flag in command.get_arguments() {
            let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
            let Some((_, default)) = help.split_once("[default: ") else { continue };
            let default = default.trim_end_matches(']');
            // Some are described, and cannot be typed.
            if default.contains(' ') || default == "none" {
                continue;
            }
            let typed = format!("--{}={default}", flag.get_long().unwrap());
            let matches = command.clone().try_get_matches_from(["settings", &typed]).unwrap();
            let mut spec = plain();
            SettingArgs::from_arg_matches(&matches).unwrap().apply(&mut spec).unwrap();
            assert_eq!(spec, plain(), "{typed}");
            tried += 1;
        }
        assert!(tried > 20, "{tried} defaults are found");
    }
}
