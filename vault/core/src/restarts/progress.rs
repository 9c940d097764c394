//! The phases that one requester goes through when it gets new values.
//!
//! A restart takes it through `Idle`, `Owed`, `Proving`, `Watched`, `Proven` and back to `Idle`. A
//! signal, or a start by someone else, skips `Owed`. A running holder can go to `Failing` from any
//! phase, and leaves it by recovering, by being stopped, or by getting new values to try.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Action, Condition, Observation, Verb};
use crate::service::container_name::ContainerName;
use crate::service::task::HeldVersion;
use crate::service::volume::{HolderKind, OnRotation};

/// How long a holder must stay up after a start, and after a signal or a reopened file.
const START_PROOF: Duration = Duration::from_secs(5);
const RELOAD_PROOF: Duration = Duration::from_secs(2);
/// How long any exit is blamed on the change. Without a health check, a holder must also stay up for
/// this long before the change leaves its first node.
const WATCH: Duration = Duration::from_secs(30);
/// How much longer a crash is blamed on the change.
const PROBATION: Duration = Duration::from_mins(3);
/// How long a failing holder must stay up, or stay stopped. A stop is also part of a manual restart.
pub(super) const RECOVERY: Duration = Duration::from_secs(10);
/// The longest wait for a program that is slow to open its files, or was slow to fail.
const SLOW_START: Duration = Duration::from_mins(1);
/// How long a holder may take to become healthy, and Docker Swarm to replace one that Coffer stopped.
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// How long Docker Swarm may take to replace a crashed container before it is taken to run elsewhere.
const REPLACEMENT: Duration = Duration::from_mins(1);
/// The delay between attempts doubles up to this limit, so that all attempts take ten minutes.
const RETRY_DELAY_MAX_SECS: u64 = 30;
const ATTEMPTS_MAX: u32 = 25;
/// After this much running time, a start would surprise more than it would help.
const INTENT_MINUTES_MAX: u64 = 24 * 60;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    pub seen: Observation,
    pub phase: Phase,
    /// Lasts until the holder is proven again, through any further attempts.
    pub failure: Option<Failure>,
    pub attempts: Attempts,
    /// The versions that it ran on before its latest change.
    pub worked_with: Vec<HeldVersion>,
    /// Whether Coffer is restarting one of its dependencies, which may break or repair it.
    pub follows_dependency: bool,
    /// Whether Coffer has restarted the container whose network it shares.
    pub lacks_network: bool,
    /// When its run, its condition or its values last changed.
    #[serde(skip)]
    pub since: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    /// It runs as before, or is stopped for reasons of its own.
    Idle,
    /// Coffer owes it a start.
    Owed(Intent),
    /// It has new values, and has yet to show that it runs with them.
    Proving(Trial),
    /// It has shown that for this node, but perhaps not for long enough for the others.
    Watched,
    /// Only a crash still counts against the change.
    Proven,
    /// It does not run properly, and has nothing new to try.
    Failing,
    /// An operator wants it to stay stopped.
    Dismissed,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Intent {
    /// The holder and its run when the intent was recorded.
    id: String,
    run: String,
    had_restart_policy: bool,
    /// The changed files that it had opened, and so should open again.
    awaited: Vec<HeldVersion>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Trial {
    /// Whether the program got its values without a new start.
    is_reload: bool,
    awaited: Vec<HeldVersion>,
    /// How long it took to open the awaited files.
    #[serde(skip)]
    opened_after: Duration,
    /// The start of the last health check that came too soon after a reload to say anything.
    #[serde(skip)]
    early_probe: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Failure {
    pub reason: String,
    /// Whether it has been restarted or given new values since it last ran properly.
    pub is_blamed: bool,
    /// Whether it was already failing before it got its present values.
    pub is_repeated: bool,
    /// The longest that it has run before failing. It must outlast that to count as recovered.
    lasted: Duration,
}

/// Coffer's attempts to start a holder. Only their age outlives the daemon, so a boot renews them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Attempts {
    minutes: Option<u64>,
    #[serde(skip)]
    pub count: u32,
    #[serde(skip)]
    pub last: Option<Verb>,
    #[serde(skip)]
    pub error: Option<String>,
    #[serde(skip)]
    is_in_flight: bool,
    #[serde(skip)]
    next_at: Duration,
}

/// The difference between two observations.
struct Change {
    has_restarted_itself: bool,
    /// How long it had been running, if it was and is not in the same run and condition now.
    lasted: Option<Duration>,
}

impl Observation {
    /// Returns whether the program has reloaded its files, and is not going to be restarted.
    fn is_reload(&self) -> bool {
        self.has_reloaded && self.settings.on_rotation != OnRotation::Restart
    }
}

impl Phase {
    pub(super) fn is_unproven(&self) -> bool {
        matches!(self, Self::Owed(_) | Self::Proving(_))
    }
}

impl Attempts {
    /// Counts running time. New files earn another ten minutes of attempts.
    pub(super) fn age(&mut self, minutes: u64, has_new_files: bool) {
        if let Some(age) = &mut self.minutes {
            *age = age.saturating_add(minutes).min(INTENT_MINUTES_MAX);
        }
        if has_new_files {
            self.count = 0;
            self.next_at = Duration::ZERO;
        }
    }

    pub(super) fn are_exhausted(&self) -> bool {
        self.count >= ATTEMPTS_MAX || self.minutes == Some(INTENT_MINUTES_MAX)
    }
}

impl Progress {
    /// Starts tracking a holder. If the previous survey did not have it, it has only just started.
    pub(super) fn new(mut seen: Observation, now: Duration, is_continuous: bool) -> Self {
        seen.condition = Condition::Up;
        if is_continuous {
            seen.restarts = 0;
        }

        Self {
            seen,
            phase: Phase::Idle,
            failure: None,
            attempts: Attempts::default(),
            worked_with: Vec::new(),
            follows_dependency: false,
            lacks_network: false,
            since: now,
        }
    }

    /// Moves to the phase that an observation calls for. It `is_continuous` if the engine also
    /// answered this daemon's previous survey.
    pub(super) fn observe(&mut self, seen: Observation, now: Duration, is_continuous: bool) {
        let mut change = self.record(seen, now, is_continuous);

        if matches!(self.phase, Phase::Owed(_)) {
            self.observe_start(now);
            // A start on request resets the engine's count.
            change = Change { has_restarted_itself: self.seen.restarts > 0, lasted: None };
        }

        if matches!(self.phase, Phase::Owed(_) | Phase::Dismissed) {
            return;
        }
        if self.seen.condition == Condition::Stranded {
            let is_blamed = !matches!(self.phase, Phase::Idle);
            self.failure.get_or_insert_with(|| Failure { is_blamed, ..Failure::default() });
            self.intend_to_start();
        } else if self.has_failed(&change, now) {
            self.fail(change.lasted.unwrap_or_default());
        } else {
            self.advance(now);
        }
    }

    /// Stores an observation, and begins a trial if the holder has taken up new values by itself.
    fn record(&mut self, mut seen: Observation, now: Duration, is_continuous: bool) -> Change {
        // Complete the observation first, because everything below relies on it.
        seen.condition = self.interpret(&seen, is_continuous);
        let has_new_values = self.carry_over(&mut seen);

        // An idle holder is not blamed for restarts that happened while nobody was watching.
        let counts_restarts = is_continuous || !matches!(self.phase, Phase::Idle);
        let has_restarted_itself = counts_restarts && seen.restarts > self.seen.restarts;
        let mut lasted = self.length_of_ended_run(&seen, now);

        if !self.is_unchanged(&seen) {
            self.since = now;
        }
        if self.is_new_run(&seen) {
            // A new run joins the current network, and ends an operator's dismissal.
            self.lacks_network = false;
            if matches!(self.phase, Phase::Dismissed) {
                self.phase = Phase::Idle;
            }
        }

        if self.needs_trial(&seen, has_new_values) {
            self.remember_working_versions();
            self.begin_trial(Trial { is_reload: seen.is_reload(), ..Trial::default() }, now);
            // The time that it ran on its old values says nothing about the new ones.
            lasted = lasted.map(|_| Duration::ZERO);
        }

        self.seen = seen;
        Change { has_restarted_itself, lasted }
    }

    /// Returns whether the holder has started since the stored observation. The run is empty if the
    /// engine no longer knows it.
    fn is_new_run(&self, seen: &Observation) -> bool {
        !seen.run.is_empty() && seen.run != self.seen.run
    }

    /// Returns whether the holder is still in the same run and condition. Becoming ready is not a
    /// change, because a proof counts from the start.
    fn is_unchanged(&self, seen: &Observation) -> bool {
        let keeps_running = self.seen.condition.is_running() && seen.condition.is_running();
        !self.is_new_run(seen) && (keeps_running || seen.condition == self.seen.condition)
    }

    /// Returns how long the holder had been running properly, if `seen` shows that this has ended.
    fn length_of_ended_run(&self, seen: &Observation, now: Duration) -> Option<Duration> {
        if self.is_new_run(seen) && !seen.condition.is_alive() {
            // The run began and ended between two surveys.
            return Some(Duration::ZERO);
        }
        (self.seen.condition.is_running() && !self.is_unchanged(seen)).then(|| self.steady(now))
    }

    /// Returns whether the holder has taken up new values by itself, and must now prove them.
    fn needs_trial(&self, seen: &Observation, has_new_values: bool) -> bool {
        let is_followed =
            seen.settings.on_rotation != OnRotation::Nothing || self.failure.is_some();
        match self.phase {
            Phase::Owed(_) | Phase::Dismissed => false,
            Phase::Proving(_) => seen.is_reload(),
            Phase::Idle | Phase::Watched | Phase::Proven | Phase::Failing => {
                seen.is_reload() || (has_new_values && is_followed)
            }
        }
    }

    /// Decides whether a holder that is down was stopped on request or exited by itself, where its
    /// engine leaves that open. Any other condition is returned as it is.
    fn interpret(&self, seen: &Observation, is_continuous: bool) -> Condition {
        use Condition::{Crashed, Finished, Inactive, Stopped};

        let reported = seen.condition;
        let previous = self.seen.condition;
        let is_same_run = !self.is_new_run(seen);

        // Only a holder that is down for an uncertain reason needs a verdict.
        let is_doubtful_stop = reported == Stopped && seen.is_run_inherited;
        if !is_doubtful_stop && !matches!(reported, Crashed | Finished | Inactive) {
            return reported;
        }

        // An engine that is shutting down may finish a restart, and then it or its successor stops
        // the container for good. So a run that began and ended unseen does not count as the start
        // that Coffer owes.
        let is_still_inactive = is_same_run && previous == Inactive;
        let is_inactive_container = self.seen.kind == HolderKind::Container && reported == Inactive;
        let has_ended_unseen = !is_continuous || is_still_inactive || is_inactive_container;
        if has_ended_unseen && matches!(self.phase, Phase::Owed(_)) {
            return Inactive;
        }
        if reported == Stopped {
            return Stopped;
        }

        // The first verdict on a run stands, until `systemctl reset-failed`.
        let was_reset = previous == Crashed && reported == Inactive;
        if is_same_run && !was_reset && matches!(previous, Crashed | Finished | Stopped) {
            return previous;
        }

        // A request to stop it may have been missed. Assume that there was one, unless the exit
        // could be the fault of new values.
        if !is_continuous && !self.is_on_trial() {
            return Stopped;
        }
        if reported != Inactive {
            return reported;
        }

        // The engine no longer knows how it ended. Assume a request, unless the holder has yet to
        // prove its values, or was on trial during a gap in the surveys.
        if is_continuous && !self.phase.is_unproven() { Stopped } else { Finished }
    }

    /// Copies details that the engine no longer knows from the stored observation to `current`.
    ///
    /// Returns whether the holder's versions changed since the stored observation. Versions that
    /// are only assumed after a reload do not count, because a reload begins a trial anyway.
    fn carry_over(&self, current: &mut Observation) -> bool {
        let shows_held_versions = self.shows_held_versions(current);
        if current.run.is_empty() {
            current.run.clone_from(&self.seen.run);
        }

        let mut has_new_values = false;
        for (volume, mount) in &mut current.mounts {
            let Some(previous) = self.seen.mounts.get(volume) else { continue };
            if !shows_held_versions || mount.held.is_empty() {
                mount.held.clone_from(&previous.held);
            }
            if current.id == self.seen.id {
                mount.remember_copies(previous);
            }
            has_new_values |= !previous.held.is_empty() && mount.held != previous.held;
        }

        // The survey does not show which versions the holder reloaded, so assume the newest.
        if current.is_reload() && !shows_held_versions {
            current.catch_up();
        }
        has_new_values
    }

    /// Returns whether `seen` can be trusted to say which versions the holder has.
    fn shows_held_versions(&self, seen: &Observation) -> bool {
        // The node does not record the reloads of a container that has not opted in.
        let is_recorded =
            seen.kind == HolderKind::Unit || seen.settings.on_rotation != OnRotation::Nothing;
        // systemd calls a unit active before it has loaded its credentials. If it then exits at
        // once, this survey is the only one that shows which versions it ran with.
        let was_live_unit = seen.kind == HolderKind::Unit && self.seen.condition.is_alive();

        self.is_new_run(seen) || was_live_unit || (is_recorded && seen.condition.is_alive())
    }

    /// Ends the intent to start the holder once it has started, or once a start is no longer
    /// wanted. An exit alone never ends the intent, whatever its code.
    fn observe_start(&mut self, now: Duration) {
        let Phase::Owed(intent) = &self.phase else { return };
        let Observation { id, run, condition, settings, .. } = &self.seen;

        // Until the engine has answered the request, the holder's condition says nothing about it.
        if self.attempts.is_in_flight {
            return;
        }

        #[cfg(any(test, feature = "planted"))]
        if self.triggers_planted_bug() {
            return self.dismiss();
        }

        let is_gone = matches!(condition, Condition::Removed | Condition::Vanished);
        // An engine that is shutting down may lose sight of its containers for a moment.
        let is_gone_for_good = is_gone && self.steady(now) >= RECOVERY;
        let is_new_run = *run != intent.run;

        if is_new_run && condition.has_started() {
            self.begin_trial(Trial { awaited: intent.awaited.clone(), ..Trial::default() }, now);
        } else if is_new_run && *condition == Condition::Stopped {
            // It did start, and someone has stopped it since.
            self.release();
        } else if is_gone && settings.is_removed_on_exit {
            // The stop removed it, so there is nothing left to start.
            self.seen.condition = Condition::Vanished;
            self.seen.catch_up();
            self.fail(Duration::ZERO);
        } else if condition.is_alive() {
            // The request never reached the engine. The next one needs a new turn.
            if *condition != Condition::Changing && self.steady(now) >= RECOVERY {
                self.cancel_intent();
            }
        } else if settings.is_replaced {
            // Docker Swarm starts the replacement, perhaps on another node.
            if self.steady(now) >= START_TIMEOUT {
                self.release();
            }
        } else if *id != intent.id || is_gone_for_good {
            // The holder that Coffer meant to start no longer exists.
            self.cancel_intent();
        } else if intent.had_restart_policy && !settings.has_restart_policy {
            // An operator has removed its restart policy, so it is meant to stay stopped.
            self.dismiss();
        }
    }

    /// Returns whether a bug that a test has planted makes Coffer forget the start that it owes.
    #[cfg(any(test, feature = "planted"))]
    fn triggers_planted_bug(&self) -> bool {
        use crate::planted::{Bug, on};

        let condition = self.seen.condition;
        let has_error = matches!(condition, Condition::Stranded | Condition::StartFailed);
        let is_inherited = self.attempts.last.is_none() && condition == Condition::Inactive;
        (has_error && on(Bug::FailedStartTakenForStop))
            || (is_inherited && on(Bug::IntentLostAtRestart))
    }

    fn has_failed(&self, change: &Change, now: Duration) -> bool {
        let condition = self.seen.condition;
        if !matches!(self.phase, Phase::Idle) {
            return change.has_restarted_itself || self.is_broken(now);
        }

        // An idle holder may exit for many reasons. It counts only if it does not even get going,
        // or if a change may be the cause.
        let was_brief = change.lasted.is_some_and(|lasted| lasted < RECOVERY);
        let is_news = self.seen.settings.on_rotation != OnRotation::Nothing && self.since == now;
        if matches!(condition, Condition::Crashed | Condition::Replaced) {
            return is_news && (was_brief || self.seen.is_outdated() || self.follows_dependency);
        }
        if condition == Condition::StartFailed {
            // A holder that is down because of Coffer counts even if it has not opted in.
            let was_refused = self.seen.mounts.values().any(|mount| mount.was_refused);
            return is_news || (was_refused && self.since == now);
        }
        condition == Condition::Looping || (change.has_restarted_itself && was_brief)
    }

    /// Returns whether the condition of a holder that is not idle is a failure.
    fn is_broken(&self, now: Duration) -> bool {
        let on_rotation = self.seen.settings.on_rotation;
        let is_on_trial = self.is_on_trial();
        let trial = if let Phase::Proving(trial) = &self.phase { Some(trial) } else { None };

        match self.seen.condition {
            // After a reload, only a health check that began later says anything.
            Condition::Unhealthy
                if let Some(trial) = trial
                    && trial.is_reload =>
            {
                self.steady(now) >= RELOAD_PROOF && trial.probe_result(&self.seen) == Some(false)
            }
            Condition::Unhealthy
            | Condition::Looping
            | Condition::Crashed
            | Condition::Stranded
            | Condition::StartFailed => true,
            // This is a failure only until Docker Swarm is assumed to have replaced it elsewhere.
            Condition::Replaced => self.steady(now) < REPLACEMENT,
            // A clean exit is a failure only on trial, and only if Coffer restarts the holder. Any
            // other program may simply have done its work.
            Condition::Finished | Condition::Cycling => {
                is_on_trial && on_rotation == OnRotation::Restart
            }
            // `--rm` has removed it. That counts against the change only if it was on trial
            // with the newest values.
            Condition::Vanished => {
                is_on_trial && on_rotation != OnRotation::Nothing && !self.seen.is_outdated()
            }
            Condition::Starting | Condition::Changing => {
                trial.is_some() && self.steady(now) >= START_TIMEOUT
            }
            Condition::Up | Condition::Stopped | Condition::Inactive | Condition::Removed => false,
        }
    }

    fn fail(&mut self, lasted: Duration) {
        let is_idle = matches!(self.phase, Phase::Idle);
        let is_news = !matches!(self.phase, Phase::Failing);
        let is_repeated = self.failure.is_some();
        let reason = self.reason_for_failure();

        // The reason stays the same during a crash loop, or each round would cause a report.
        let failure = self.failure.get_or_insert_default();
        if is_news {
            *failure = Failure { reason, is_blamed: !is_idle, is_repeated, lasted: failure.lasted };
        } else if self.seen.condition == Condition::Vanished {
            failure.reason = reason;
        }
        if failure.is_blamed {
            failure.lasted = failure.lasted.max(lasted).min(SLOW_START);
        }
        self.phase = Phase::Failing;
    }

    /// Describes the holder's failure for an operator, with the command to run next.
    fn reason_for_failure(&self) -> String {
        use Condition::{Changing, Crashed, StartFailed, Starting, Unhealthy, Vanished};

        let Observation { kind, name, condition, settings, .. } = &self.seen;
        let logs = self.seen.logs_command();
        let start = ContainerName::parse(name).command("start");
        let is_container = *kind == HolderKind::Container;
        let is_left_down = is_container && settings.on_rotation != OnRotation::Restart;

        let problem = if *condition == Vanished {
            "it exited, and --rm removed it; run it again".to_owned()
        } else if matches!(condition, Unhealthy | Starting | Changing) {
            format!("it is unhealthy; see: {logs}")
        } else if *condition == StartFailed && is_container {
            format!("it did not start; run '{start}'")
        } else if *condition == Crashed && is_left_down {
            format!("it exited; see '{logs}', then run '{start}'")
        } else {
            format!("it exited; see: {logs}")
        };

        let was_restarted = matches!(&self.phase, Phase::Proving(trial) if !trial.is_reload);
        if was_restarted { format!("after its restart, {problem}") } else { problem }
    }

    /// Moves on once a holder has been running, or stopped, for long enough.
    fn advance(&mut self, now: Duration) {
        let steady = self.steady(now);
        if !self.seen.condition.is_alive() {
            if steady >= RECOVERY {
                self.release();
            }
            return;
        }

        // To count as working, a holder that has failed must outlast its longest failed run.
        let lasted = self.failure.as_ref().map_or(Duration::ZERO, |failure| failure.lasted);
        let is_working = match &mut self.phase {
            Phase::Proving(trial) => trial.is_passed(&self.seen, steady, lasted),
            Phase::Failing => {
                self.seen.condition == Condition::Up && steady >= lasted.saturating_add(RECOVERY)
            }
            Phase::Idle | Phase::Owed(_) | Phase::Watched | Phase::Proven | Phase::Dismissed => {
                false
            }
        };
        if is_working {
            // A failure that had nothing to do with a change leaves nothing to watch.
            let was_unrelated = self.failure.take().is_some_and(|failure| !failure.is_blamed);
            self.phase = if was_unrelated { Phase::Idle } else { Phase::Watched };
            self.attempts = Attempts::default();
        }

        // The longer it stays up, the fewer kinds of exit are blamed on the change.
        let watch = self.watch_time().max(WATCH);
        if matches!(self.phase, Phase::Watched) && steady >= watch {
            self.phase = Phase::Proven;
        }
        if matches!(self.phase, Phase::Proven) && steady >= watch.saturating_add(PROBATION) {
            self.phase = Phase::Idle;
        }
    }

    /// Returns how long it must stay up before the other nodes may follow.
    pub(super) fn watch_time(&self) -> Duration {
        let settings = &self.seen.settings;
        if settings.on_rotation != OnRotation::Restart {
            return Duration::ZERO;
        }
        settings.watch_for.unwrap_or(if settings.has_health_check { Duration::ZERO } else { WATCH })
    }

    fn begin_trial(&mut self, trial: Trial, now: Duration) {
        self.phase = Phase::Proving(trial);
        self.since = now;
        if let Some(failure) = &mut self.failure {
            failure.is_blamed = true;
        }
    }

    fn remember_working_versions(&mut self) {
        if !self.is_blamed() && !matches!(self.phase, Phase::Proving(_)) {
            let mounts = self.seen.mounts.values();
            self.worked_with =
                mounts.flat_map(|mount| HeldVersion::in_use(&mount.held, &mount.opened)).collect();
        }
    }

    fn intend_to_start(&mut self) {
        let Observation { id, run, settings, mounts, .. } = &self.seen;

        let mut awaited = Vec::new();
        for mount in mounts.values().filter(|_| !settings.is_delivery_only) {
            let opened: BTreeSet<_> = mount.opened.iter().map(|held| held.object).collect();
            let changed = mount.next.iter().flatten().filter(|next| !mount.held.contains(next));
            awaited.extend(changed.filter(|next| opened.contains(&next.object)));
        }

        self.attempts.minutes.get_or_insert(0);
        self.phase = Phase::Owed(Intent {
            id: id.clone(),
            run: run.clone(),
            had_restart_policy: settings.has_restart_policy,
            awaited,
        });
    }

    /// Records the intent to start the holder with its newest files, and returns the first attempt.
    pub(super) fn restart(&mut self, now: Duration) -> Action {
        self.remember_working_versions();
        if let Some(failure) = &mut self.failure {
            failure.is_blamed = true;
        }

        self.follows_dependency = false;
        self.since = now;
        self.attempts = Attempts::default();
        self.intend_to_start();

        self.attempt(if self.seen.condition.is_alive() { Verb::Restart } else { Verb::Start })
    }

    /// Returns the action that is due whatever the other holders do, if there is one.
    pub(super) fn start_or_signal(&mut self, now: Duration) -> Option<Action> {
        let Observation { condition, settings, .. } = &self.seen;
        if self.attempts.is_in_flight || now < self.attempts.next_at {
            return None;
        }

        if !matches!(self.phase, Phase::Owed(_)) {
            // A paused container gets its signal when it resumes.
            let has_process = condition.is_running()
                || matches!(condition, Condition::Unhealthy | Condition::Changing);
            let needs_signal =
                settings.on_rotation == OnRotation::Signal && self.seen.is_outdated();
            return (needs_signal && has_process).then(|| self.attempt(Verb::Signal));
        }

        // Docker Swarm starts its own replacements.
        let can_start = !condition.is_alive()
            && *condition != Condition::Removed
            && !settings.is_replaced
            && self.seen.missing_volume().is_none()
            && !self.attempts.are_exhausted();
        can_start.then(|| self.attempt(Verb::Start))
    }

    fn attempt(&mut self, verb: Verb) -> Action {
        self.attempts.is_in_flight = true;
        self.attempts.last = Some(verb);

        let Observation { key, id, .. } = &self.seen;
        let unit = self.seen.unit().map(str::to_owned);
        Action { verb, key: key.clone(), id: id.clone(), unit }
    }

    pub(super) fn finish(&mut self, now: Duration, verb: Verb, result: Result<(), String>) {
        let attempts = &mut self.attempts;
        attempts.is_in_flight = false;
        if verb == Verb::Signal && result.is_ok() {
            return;
        }

        let delay_secs = 2_u64.saturating_pow(attempts.count).min(RETRY_DELAY_MAX_SECS);
        attempts.next_at = now.saturating_add(Duration::from_secs(delay_secs));
        attempts.count = attempts.count.saturating_add(1);
        attempts.error = result.err();
    }

    fn cancel_intent(&mut self) {
        self.phase = if self.failure.is_some() { Phase::Failing } else { Phase::Idle };
        self.attempts = Attempts::default();
    }

    /// Expects nothing more of a holder that is stopped.
    fn release(&mut self) {
        self.failure = None;
        self.lacks_network = false;
        self.cancel_intent();
    }

    pub(super) fn dismiss(&mut self) {
        self.release();
        self.phase = Phase::Dismissed;
    }

    pub(super) fn steady(&self, now: Duration) -> Duration {
        now.saturating_sub(self.since)
    }

    fn is_blamed(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.is_blamed)
    }

    /// Returns whether any exit is taken for a failure, unless it is known to be on request.
    fn is_on_trial(&self) -> bool {
        self.phase.is_unproven() || matches!(self.phase, Phase::Watched) || self.is_blamed()
    }

    pub(super) fn is_active(&self) -> bool {
        !matches!(self.phase, Phase::Idle | Phase::Dismissed)
    }

    /// Returns whether Coffer will restart it, now or after its present trial.
    pub(super) fn awaits_restart(&self) -> bool {
        let Observation { condition, settings, .. } = &self.seen;
        let is_failing = matches!(self.phase, Phase::Failing);

        // Of those that are down, only one that has failed may be started.
        let has_exited = matches!(condition, Condition::Crashed | Condition::StartFailed)
            || (*condition == Condition::Finished && self.is_blamed());
        let has_reason =
            self.seen.is_outdated() || self.lacks_network || self.follows_dependency && is_failing;

        settings.on_rotation == OnRotation::Restart
            && has_reason
            && (condition.is_alive() || is_failing && has_exited)
    }

    pub(super) fn is_ready_for_restart(&self) -> bool {
        self.awaits_restart()
            && self.seen.condition != Condition::Changing
            && !self.phase.is_unproven()
    }

    pub(super) fn needs_turn(&self) -> bool {
        self.failure.is_none() && self.seen.is_outdated()
    }

    pub(super) fn delays_dependents(&self) -> bool {
        self.awaits_restart() || self.is_blamed() || self.phase.is_unproven()
    }

    /// Returns whether there is no more reason to track it. A stopped container is remembered, so
    /// that its last run is not mistaken for a new one.
    pub(super) fn is_forgotten(&self) -> bool {
        let Observation { kind, condition, mounts, .. } = &self.seen;
        let is_gone = matches!(condition, Condition::Removed | Condition::Vanished);
        let loads_nothing = mounts.values().all(|mount| mount.next.as_deref() == Some(&[]));

        match kind {
            _ if self.is_active() => false,
            HolderKind::Unit if matches!(self.phase, Phase::Idle) => {
                !condition.is_alive() || loads_nothing
            }
            HolderKind::Unit | HolderKind::Container | HolderKind::Task | HolderKind::Volume => {
                is_gone
            }
        }
    }

    pub(super) fn pause(&self) -> Option<Duration> {
        let is_alive = self.seen.condition.is_alive();
        let is_stuck = self.attempts.are_exhausted() || self.seen.missing_volume().is_some();

        let millis = match self.phase {
            Phase::Proving(_) => 250,
            Phase::Owed(_) if !is_stuck => 1_000,
            Phase::Watched | Phase::Failing if is_alive => 1_000,
            Phase::Owed(_) | Phase::Watched | Phase::Failing | Phase::Proven => 4_000,
            Phase::Idle | Phase::Dismissed => return None,
        };
        Some(Duration::from_millis(millis))
    }
}

impl Trial {
    /// Returns whether the holder has opened its files, stayed up, and passed any health check.
    fn is_passed(&mut self, seen: &Observation, steady: Duration, lasted: Duration) -> bool {
        let opened = seen.mounts.values().flat_map(|mount| &mount.opened);
        let opened: BTreeSet<_> = opened.map(|held| held.object).collect();
        if steady < SLOW_START && self.awaited.iter().any(|file| !opened.contains(&file.object)) {
            self.opened_after = steady;
        }

        let proof = if self.is_reload { RELOAD_PROOF } else { START_PROOF };
        if steady < proof && self.is_reload {
            self.early_probe = seen.probe.as_ref().map(|probe| probe.started_at.clone());
        }
        if steady < self.opened_after.max(lasted).saturating_add(proof) {
            return false;
        }

        if !self.is_reload {
            return seen.condition == Condition::Up;
        }
        seen.condition != Condition::Unhealthy
            && (seen.probe.is_none()
                || self.probe_result(seen) == Some(true)
                || steady >= PROBATION)
    }

    /// Returns whether the latest health check passed, if it began late enough to count.
    fn probe_result(&self, seen: &Observation) -> Option<bool> {
        let probe = seen.probe.as_ref()?;
        (self.early_probe.as_ref() != Some(&probe.started_at)).then_some(probe.has_passed)
    }
}
