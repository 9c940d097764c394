//! Runs a task's health check at the interval that its service specifies.

use std::time::Duration;

use coffer_core::limits::HEALTH_TIME_NS_MIN;
use coffer_core::number::saturate;
use coffer_core::service::{Checks, Health, Verdict};
use coffer_runner::{Engine, ProbeOutcome, Prober};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// A task's last known health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HealthState {
    /// No check has passed yet.
    Starting,
    Healthy,
    /// The task must be stopped, for the given reason.
    Unhealthy(String),
}

/// Parses an image's health check as reported by the engine. Unset fields get Docker's defaults.
pub(super) fn parse_image_check(check: &Value) -> Option<Health> {
    let test = Some(coffer_runner::health_check_command(check)).filter(|test| !test.is_empty())?;
    let defaults = Health::new(test);
    let duration_ns = |name: &str, default: u64| {
        let value = check[name].as_u64().filter(|value| *value > 0);
        value.map_or(default, |value| value.max(HEALTH_TIME_NS_MIN))
    };
    let retries = check["Retries"].as_u64().and_then(|value| u32::try_from(value).ok());
    Some(Health {
        interval_ns: duration_ns("Interval", defaults.interval_ns),
        timeout_ns: duration_ns("Timeout", defaults.timeout_ns),
        retries: retries.filter(|value| *value > 0).unwrap_or(defaults.retries),
        start_period_ns: check["StartPeriod"].as_u64().unwrap_or(0),
        start_interval_ns: duration_ns("StartInterval", defaults.start_interval_ns),
        test: defaults.test,
    })
}

/// Starts the health checks. A task without a check is always healthy. Containers are checked
/// through their engine.
pub(super) fn watch(
    health: Option<Health>,
    prober: Prober,
    engine: Option<Engine>,
    was_healthy: bool,
) -> watch::Receiver<HealthState> {
    let is_healthy = was_healthy || health.is_none();
    let initial = if is_healthy { HealthState::Healthy } else { HealthState::Starting };
    let (sender, receiver) = watch::channel(initial);
    if let Some(health) = health {
        tokio::spawn(run_checks(health, prober, engine, was_healthy, sender));
    }
    receiver
}

/// Runs checks until the task exits, the receiver is dropped, or the task is found unhealthy.
/// `was_healthy` is set for an adopted task that the previous daemon had found healthy.
async fn run_checks(
    health: Health,
    mut prober: Prober,
    engine: Option<Engine>,
    was_healthy: bool,
    sender: watch::Sender<HealthState>,
) {
    let start = Instant::now();
    let elapsed_ns = || saturate::<u64>(start.elapsed().as_nanos());
    let mut checks = if was_healthy { Checks::healthy() } else { Checks::default() };

    loop {
        let pause = Duration::from_nanos(checks.pause_ns(&health, elapsed_ns()));
        tokio::select! {
            () = sleep(pause) => {}
            () = sender.closed() => return,
        }

        let timeout = Duration::from_nanos(health.timeout_ns);
        let Ok(outcome) = prober.probe(timeout).await else { return };
        let has_passed = outcome == ProbeOutcome::Exited(0);
        if !has_passed
            && let Some(engine) = &engine
            && engine.ping().await.is_err()
        {
            // The engine is unreachable, so the failure says nothing about the container.
            continue;
        }

        match checks.record(&health, has_passed, elapsed_ns()) {
            Verdict::Unsure => {}
            Verdict::Healthy => {
                // Each notification makes the task save and report its state, so skip repeats.
                sender.send_if_modified(|state| {
                    std::mem::replace(state, HealthState::Healthy) != HealthState::Healthy
                });
            }
            Verdict::Unhealthy => {
                // For example, "task: unhealthy: its health check timed out".
                let subject = describe_failures(health.retries);
                let reason = format!("task: unhealthy: {subject} {}", describe_outcome(outcome));
                sender.send_replace(HealthState::Unhealthy(reason));
                return;
            }
        }
    }
}

fn describe_failures(retries: u32) -> String {
    if retries == 1 {
        "its health check".to_owned()
    } else {
        format!("{retries} health checks in a row failed; the last")
    }
}

/// Describes how a command ended.
pub(super) fn describe_outcome(outcome: ProbeOutcome) -> String {
    match outcome {
        ProbeOutcome::Exited(code) => format!("exited with code {code}"),
        ProbeOutcome::Signalled(signal) => format!("was killed by signal {signal}"),
        ProbeOutcome::Late => "timed out".to_owned(),
    }
}
