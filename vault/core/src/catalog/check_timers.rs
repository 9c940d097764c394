//! The leader's timers for the checks of registered instances. They decide what to probe and what
//! to write to the log. All times are milliseconds on a monotonic clock.

use std::collections::{BTreeMap, BTreeSet};

use super::Health;
use super::instance_spec::{CheckSpec, Probe};
use super::registration::{CheckReport, Registration};
use crate::access::{Kind, Verb};
use crate::id::ObjectId;
use crate::state::State;
use crate::time::Timestamp;
use crate::token_bucket::{Rate, TokenBucket};

const INTERVAL_MS_MIN: u64 = 1_000;
/// The default and maximum timeout of a probe.
const TIMEOUT_MS_MAX: u64 = 10_000;
/// The limits on concurrent probes, each of which holds a socket.
const PROBES_MAX: usize = 256;
const PROBES_PER_IDENTITY_MAX: usize = 32;
/// The rate limit for reports about one identity's checks. Further changes wait and are combined,
/// so that a flapping check cannot keep the catalog's watchers busy.
const REPORTS: Rate = Rate { burst: 60, every_secs: 2 };

/// A probe to run. Its result must be passed to [`CheckTimers::finish`].
#[derive(Debug)]
pub struct DueProbe {
    pub target: Probe,
    pub timeout_ms: u64,
    check: CheckKey,
}

/// A registration's serial, and the position of one of its checks.
type CheckKey = (ObjectId, usize);

#[derive(Debug, Default)]
pub struct CheckTimers {
    timers: BTreeMap<CheckKey, Timer>,
    /// The owner of each running probe. A probe still counts after its instance is removed.
    running: BTreeMap<CheckKey, ObjectId>,
    reports: BTreeMap<ObjectId, TokenBucket>,
}

#[derive(Debug)]
struct Timer {
    /// When the TTL expires or the next probe is due.
    due_ms: u64,
    /// The latest result. Until there is one, the replicated status applies.
    observed: Option<Health>,
    critical_since_ms: Option<u64>,
}

struct DueCheck<'a> {
    due_ms: u64,
    key: CheckKey,
    instance: &'a Registration,
    check: &'a CheckSpec,
}

impl CheckTimers {
    /// Restarts all timers, because this manager may have missed updates.
    pub fn reset(&mut self) {
        self.timers.clear();
    }

    /// Sets the status of a TTL check and restarts its timer.
    pub fn update(&mut self, instance: &Registration, id: &str, status: Health, now_ms: u64) {
        if let Some((key, check)) = checks(instance).find(|(_, check)| check.id == id) {
            let timer = self.timer(key, check, now_ms);
            timer.due_ms = now_ms.saturating_add(check.period_ms);
            timer.observe(status);
        }
    }

    /// Returns the status changes and expired instances that the state does not reflect yet, or
    /// `None` if there are none. `now` is the cluster's time, which decides the owners'
    /// permissions. `now_ms` is the monotonic time that the timers use.
    pub fn report(&mut self, state: &State, now: Timestamp, now_ms: u64) -> Option<CheckReport> {
        let registrations = state.registrations();
        let now_secs = now_ms / 1_000;

        // Forget the timers of removed instances. A full bucket is the same as a new one.
        self.timers.retain(|(serial, _), _| registrations.get(*serial).is_some());
        self.reports.retain(|_, bucket| !bucket.is_full(now_secs));

        let mut report = CheckReport::default();
        for owner in registrations.owners() {
            let permissions = owner.permissions(state.policy(), now);
            let mut changed = Vec::new();
            for instance in registrations.of_owner(owner.id) {
                let is_allowed =
                    permissions.may(Verb::Register, Kind::Service, instance.spec.service.as_str());
                let recorded = instance.spec.checks.iter().map(|check| &check.status);
                match self.statuses(instance, now_ms) {
                    Some(statuses) if is_allowed && recorded.eq(&statuses) => (),
                    Some(statuses) if is_allowed => changed.push((instance.serial, statuses)),
                    // It has been critical for too long, or its owner may no longer register it.
                    Some(_) | None => report.expired.push(instance.serial),
                }
            }

            // A change that is over the rate limit is found again on a later call.
            let bucket =
                self.reports.entry(owner.id).or_insert_with(|| TokenBucket::new(REPORTS, now_secs));
            if !changed.is_empty() && bucket.has_tokens(now_secs) {
                bucket.take(1);
                report.changed.append(&mut changed);
            }
        }

        (report != CheckReport::default()).then_some(report)
    }

    /// Returns the probes to start, most overdue first, and counts them as running. A probe that
    /// would exceed the concurrency limits stays due until a later call.
    pub fn start_probes(
        &mut self,
        state: &State,
        reserved_ports: &BTreeSet<u16>,
        now_ms: u64,
    ) -> Vec<DueProbe> {
        let mut due = Vec::new();
        for instance in state.registrations().iter() {
            for (key, check) in checks(instance) {
                let due_ms = self.timer(key, check, now_ms).due_ms;
                due.push(DueCheck { due_ms, key, instance, check });
            }
        }
        due.retain(|check| check.due_ms <= now_ms && !self.running.contains_key(&check.key));
        due.sort_by_key(|check| check.due_ms);

        let mut started = Vec::new();
        for DueCheck { key, instance, check, .. } in due {
            // A check with a TTL has no probe.
            let Some(probe) = &check.probe else { continue };

            // Coffer may have started to use the port since the check was registered.
            if probe.require_allowed(instance.agent, reserved_ports).is_err() {
                self.timer(key, check, now_ms).observe(Health::Critical);
            } else if self.has_probe_capacity(instance.owner.id) {
                let interval_ms = check.period_ms.max(INTERVAL_MS_MIN);
                self.timer(key, check, now_ms).due_ms = now_ms.saturating_add(interval_ms);
                self.running.insert(key, instance.owner.id);

                // A timeout of 0 means that the check sets none.
                let timeout_ms = match check.timeout_ms {
                    0 => TIMEOUT_MS_MAX,
                    requested => requested.min(TIMEOUT_MS_MAX),
                };
                started.push(DueProbe { target: probe.clone(), timeout_ms, check: key });
            }
        }
        started
    }

    /// Records the result of a probe.
    pub fn finish(&mut self, probe: &DueProbe, status: Health) {
        self.running.remove(&probe.check);
        if let Some(timer) = self.timers.get_mut(&probe.check) {
            timer.observe(status);
        }
    }

    fn has_probe_capacity(&self, owner: ObjectId) -> bool {
        self.running.len() < PROBES_MAX
            && self.running.values().filter(|id| **id == owner).count() < PROBES_PER_IDENTITY_MAX
    }

    /// Returns the status of each check, or `None` if one has been critical for too long.
    fn statuses(&mut self, instance: &Registration, now_ms: u64) -> Option<Vec<Health>> {
        let status = |(key, check)| self.timer(key, check, now_ms).status(check, now_ms);
        checks(instance).map(status).collect()
    }

    fn timer(&mut self, key: CheckKey, check: &CheckSpec, now_ms: u64) -> &mut Timer {
        let due_ms = now_ms.saturating_add(if check.probe.is_some() { 0 } else { check.period_ms });
        self.timers.entry(key).or_insert(Timer { due_ms, observed: None, critical_since_ms: None })
    }
}

impl Timer {
    fn observe(&mut self, status: Health) {
        self.observed = Some(status);
        self.critical_since_ms.take_if(|_| status != Health::Critical);
    }

    fn status(&mut self, check: &CheckSpec, now_ms: u64) -> Option<Health> {
        if check.probe.is_none() && self.due_ms <= now_ms {
            self.observe(Health::Critical);
        }
        let status = self.observed.unwrap_or(check.status);
        // A check that has no result yet gets a full TTL, or one probe, before this time counts.
        if self.observed != Some(Health::Critical) || check.deregister_after_ms == 0 {
            return Some(status);
        }
        let since_ms = *self.critical_since_ms.get_or_insert(now_ms);
        (now_ms.saturating_sub(since_ms) < check.deregister_after_ms).then_some(status)
    }
}

fn checks(instance: &Registration) -> impl Iterator<Item = (CheckKey, &CheckSpec)> {
    instance.spec.checks.iter().enumerate().map(|(index, check)| ((instance.serial, index), check))
}
