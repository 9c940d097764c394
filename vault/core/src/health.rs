//! Turns facts about the cluster into health warnings, each with a hint on how to fix it.

pub mod capacity;
mod certificates;
mod delivery;
mod divergence;
mod expiry;
mod exposure;
mod raft;
mod rotation;
mod time;
pub mod timeline;
mod topic;
pub mod unlock;
mod webhook;

use std::collections::BTreeMap;

use coffer_pki::validity::Validity;

use crate::audit::{Finding, Loss, SinkFacts};
use crate::cluster::backups::Backups;
use crate::cluster::clocks::{ClockOffset, relative_to_median};
use crate::id::NodeId;
use crate::limits::{
    CERTIFICATE_WARN_SECS, CLOCK_BAD_NS, CLOCK_WARN_NS, DISK_LOST_AFTER, ENGINES_NAMED_MAX,
    MANAGER_SILENT_MS, NO_BACKUPS_WARN_SECS, RESPONSIVE_MS, ROOT_WARN_SECS,
    STORED_CERTIFICATE_WARN_SECS,
};
use crate::name::SecretName;
use crate::node::election::ElectionTimeout;
use crate::node::membership::MembershipView;
use crate::node::peer_set::Exclusion;
use crate::schedule::ServiceProblems;
use crate::secret::Class;
use crate::secret::canary::Failure;
use crate::state::{CertificateProblems, DeliveryProblems, ExpiryProblems};
use crate::time::Timestamp;
use crate::time::{format_approximate_duration, format_duration};
use crate::webhook::DeliveryStatus;
use crate::words::truncated_list;

pub use certificates::local_expiry_warning;
pub use delivery::{driver_warning, notes};
pub use divergence::StateDigest;
pub use exposure::ExposureFacts;
pub use time::TimeFacts;
pub use topic::Topic;
pub(crate) use webhook::leaderless_warnings;

/// The kind of the missing-leader warning, which is the first part of its ID.
pub const NO_LEADER: &str = "no-leader";
const SCHEDULE_BACKUPS: &str =
    "coffer cluster update --backup-every 6h --backup-recipient age1... --backup-dir /path";
/// The maximum number of clients listed in one warning.
const CLIENTS_SHOWN: usize = 3;
/// The maximum number of certificates listed in one warning.
const CERTIFICATES_SHOWN: usize = 10;
/// The maximum number of services listed in one warning.
const SERVICES_SHOWN: usize = 10;

/// Facts about one manager, as seen by the reporting manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about a manager")]
pub struct ManagerFacts {
    pub hostname: String,
    pub is_voter: bool,
    /// The index of the last log entry on this manager's disk. Known only on the leader.
    pub matched: Option<u64>,
    /// The time since this manager last responded. Known only on the leader.
    pub silent_ms: Option<u64>,
    /// How long this manager has been behind without receiving anything new. Known only on the
    /// leader.
    pub stuck_ms: Option<u64>,
    /// Whether this manager has stopped because its log conflicts with the leader's.
    pub has_conflict: bool,
    /// Whether this manager rejects the reporting manager, and has committed different entries.
    pub has_other_history: bool,
    /// The latest digests of this manager's state.
    pub digests: Vec<StateDigest>,
    /// Whether this manager just failed to respond to a call from the reporting manager.
    pub has_missed_call: bool,
    pub certificate_expiry_secs: u64,
    /// The lifetime of this manager's certificate, or the currently configured lifetime if that is
    /// shorter.
    pub certificate_lifetime_secs: u64,
    /// This manager's clock offset from the reporting manager, or `None` if not yet measured.
    pub clock: Option<ClockOffset>,
    pub node: Option<NodeId>,
    /// This manager's election timeout, or `None` if it did not report one.
    pub election_timeout: Option<ElectionTimeout>,
}

impl ManagerFacts {
    /// Returns whether the manager counts as down. If the leader has never heard from the manager,
    /// `silent_ms` is only the time since the election, so other evidence is used as well.
    fn is_down(&self, timeout: ElectionTimeout) -> bool {
        let is_silent_for =
            |ms| self.silent_ms.is_some_and(|silent| silent >= timeout.scale_ms(ms));
        match (self.matched, self.is_voter, self.has_missed_call) {
            (None, false, false) => false,
            (None, true, true) => is_silent_for(0),
            (Some(_), true, true) => is_silent_for(RESPONSIVE_MS),
            _ => is_silent_for(MANAGER_SILENT_MS),
        }
    }

    /// Returns the time after which the manager's certificate is overdue for renewal.
    pub fn certificate_late_secs(&self) -> u64 {
        Self::late_secs(self.certificate_expiry_secs, self.certificate_lifetime_secs)
    }

    fn late_secs(expiry_secs: u64, lifetime_secs: u64) -> u64 {
        let margin_secs = lifetime_secs.saturating_mul(15).div_euclid(100);
        expiry_secs.saturating_sub(margin_secs.min(CERTIFICATE_WARN_SECS))
    }
}

/// The facts from which a cluster's health is determined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct HealthFacts {
    /// The time for the dates in certificates.
    pub now_secs: u64,
    pub time: TimeFacts,
    /// The log index at which the reporting manager conflicts with the leader, if it does.
    pub conflict_index: Option<u64>,
    /// The reporting manager's hostname.
    pub hostname: String,
    pub has_leader: bool,
    /// Whether a linearizable read on this manager just failed or timed out.
    pub has_failed_read: bool,
    /// The unreachable managers. Set only when there is no leader.
    pub missing: Vec<String>,
    /// Another manager's report that the cluster has continued without this one.
    pub exclusion: Option<Exclusion>,
    /// The addresses of two managers that each report the other's removal.
    pub dispute: Option<[String; 2]>,
    /// The leader's view of the managers. Empty if no leader has reported it.
    pub membership_view: MembershipView,
    pub last_index: u64,
    pub managers: Vec<ManagerFacts>,
    pub root_expiry_secs: u64,
    pub disk_free: u64,
    pub disk_reserve: u64,
    pub disk_hangs: bool,
    pub memory_used: u64,
    pub memory_budget: u64,
    /// Whether any values still need to be re-encrypted under the newest data key.
    pub is_rotating: bool,
    /// Whether autolock is on. If it is, an unresponsive manager may be waiting for the unlock key.
    pub has_autolock: bool,
    pub is_unlock_key_pending: bool,
    pub unlock: unlock::UnlockFacts,
    /// When the cluster was created.
    pub founded_secs: u64,
    /// The node named in a forged certificate, if a peer presented one that no manager had issued.
    pub forged: Option<String>,
    /// Whether a removed or demoted manager still holds the root CA key.
    pub is_root_key_exposed: bool,
    /// Whether a removed or demoted manager still holds the API root CA key.
    pub is_api_root_key_exposed: bool,
    /// The backup schedule and the results of the latest backups.
    pub backups: Backups,
    pub webhook: DeliveryStatus,
    /// The hostnames of nodes whose Docker Engine is not responding.
    pub silent_engines: Vec<String>,
    pub api: ApiFacts,
    /// Losses detected in the managers' audit logs.
    pub audit_findings: Vec<Finding>,
    pub audit_sinks: Vec<SinkFacts>,
    pub stored_certificates: Vec<StoredCertificate>,
    pub expiry: ExpiryProblems,
    pub services: ServiceProblems,
    /// The secrets whose rotation schedules are stuck or have failed.
    pub rotations: Vec<(SecretName, Failure)>,
    pub delivery: DeliveryProblems,
    pub exposure: ExposureFacts,
    pub certificates: CertificateProblems,
    pub full_limits: Vec<capacity::FullLimit>,
    /// The callers whose changes are slowed down to protect the audit log.
    pub slowed_callers: Vec<String>,
    /// Warnings from other managers about problems that only they can detect (see
    /// `local_warnings`).
    pub peer_warnings: Vec<Warning>,
}

/// Facts about this manager's API port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiFacts {
    /// Recently accepted clients whose certificates have no extended key usage.
    pub without_purpose: Vec<String>,
    /// The error from loading the TLS files, if any.
    pub tls_problem: Option<String>,
    pub listen_problem: Option<String>,
    /// The error from opening the port for Consul's API or DNS, if any.
    pub discovery_problem: Option<String>,
    /// The error from loading the certificate and key from secrets, if any.
    pub pair_problem: Option<String>,
}

/// A certificate stored in a secret or config, such as a web server's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCertificate {
    /// The class and the name of the object that contains it.
    pub class: Class,
    pub name: String,
    pub validity: Validity,
}

impl StoredCertificate {
    /// Describes the object that contains it, as in `secret web-tls`.
    fn object(&self) -> String {
        format!("{} {}", self.class, self.name)
    }

    /// Returns the time at which expiry warnings start.
    fn late_secs(&self) -> u64 {
        let Validity { not_before_secs, not_after_secs } = self.validity;
        let quarter = not_after_secs.saturating_sub(not_before_secs) / 4;
        not_after_secs.saturating_sub(quarter.min(STORED_CERTIFICATE_WARN_SECS))
    }
}

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub text: String,
    pub hint: String,
    /// Whether the cluster counts as unhealthy, because something is broken or about to break.
    pub is_urgent: bool,
    pub topic: Topic,
}

impl Warning {
    /// Creates a warning that makes the cluster unhealthy.
    fn urgent(text: impl Into<String>, hint: impl Into<String>, topic: Topic) -> Self {
        Self { is_urgent: true, ..Self::advisory(text, hint, topic) }
    }

    /// Creates a warning about a cluster that still counts as healthy.
    fn advisory(text: impl Into<String>, hint: impl Into<String>, topic: Topic) -> Self {
        Self { text: text.into(), hint: hint.into(), is_urgent: false, topic }
    }
}

/// Returns all warnings, urgent ones first. If all managers can reach each other, they all return
/// the same list.
pub fn warnings(facts: &HealthFacts) -> Vec<Warning> {
    let mut warnings = Vec::new();
    raft::warn_about_consensus(facts, &mut warnings);
    // The state of a manager that has stopped no longer describes the cluster.
    if facts.conflict_index.is_none() {
        warn_about_cluster(facts, &mut warnings);
    }
    let mut local = local_warnings(facts);
    local.extend(facts.peer_warnings.iter().cloned());
    local.sort_by(|a, b| (&a.text, &a.topic.id).cmp(&(&b.text, &b.topic.id)));
    local.dedup_by(|a, b| a.text == b.text);
    warnings.append(&mut local);
    warnings.sort_by_key(|warning| !warning.is_urgent);
    warnings
}

/// Adds the warnings about the cluster as a whole, in the order in which they are shown.
fn warn_about_cluster(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    raft::warn_about_managers(facts, warnings);
    raft::warn_about_election_timeouts(&facts.managers, warnings);
    raft::warn_about_membership(&facts.membership_view, warnings);
    raft::warn_about_unlock_key(facts, warnings);
    unlock::warn_about_missing_commands(facts, warnings);

    warn_about_exposed_keys(facts, warnings);
    warn_about_certificates(facts, warnings);
    warn_about_clocks(facts, warnings);
    time::warn(&facts.time, warnings);
    divergence::warn_about_other_histories(facts, warnings);
    divergence::warn_about_state_mismatch(facts, warnings);

    warn_about_backups(facts, warnings);
    webhook::warn(facts, warnings);
    warn_about_audit_losses(facts, warnings);

    warn_about_engines(facts, warnings);
    warn_about_stored_certificates(facts, warnings);
    expiry::warn(&facts.expiry, warnings);

    warn_about_services(&facts.services, warnings);
    exposure::warn(&facts.exposure, warnings);
    rotation::warn(&facts.rotations, warnings);
    certificates::warn(&facts.certificates, warnings);
    delivery::warn(&facts.delivery, warnings);

    capacity::warn(&facts.full_limits, warnings);
    capacity::warn_about_slowed_callers(&facts.slowed_callers, warnings);
}

/// Returns warnings about problems that only this manager can see. Other managers fetch and display
/// them too, so each warning includes this manager's name.
pub fn local_warnings(facts: &HealthFacts) -> Vec<Warning> {
    let mut warnings = Vec::new();
    warn_about_resources(facts, &mut warnings);
    divergence::warn_about_log_conflict(facts, &mut warnings);
    warn_about_forged_certificates(facts, &mut warnings);
    unlock::warn_about_local_command(facts, &mut warnings);
    warn_about_audit_sinks(facts, &mut warnings);
    warn_about_api_port(&facts.hostname, &facts.api, &mut warnings);
    warnings
}

/// Warns if this manager's disk is stalled or nearly full, or if less than an eighth of its memory
/// budget is left.
fn warn_about_resources(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let name = &facts.hostname;
    if facts.disk_hangs {
        let secs = DISK_LOST_AFTER.as_secs();
        warnings.push(Warning::urgent(
            format!("the disk of manager {name} is not responding"),
            format!("check the kernel log on {name}; cofferd exits automatically after {secs} s"),
            Topic::for_manager("disk-stalled", name),
        ));
    }

    if facts.disk_free < facts.disk_reserve {
        let free_mib = facts.disk_free >> 20;
        warnings.push(Warning::urgent(
            format!(
                "the disk of manager {name} is nearly full: only {free_mib} MiB is free, \
                 so it rejects changes"
            ),
            "free up space on the state directory's file system; changes resume automatically",
            Topic::for_manager("disk-full", name),
        ));
    }

    let used = facts.memory_used;
    let budget = facts.memory_budget;
    let warn_threshold = budget.saturating_sub(budget / 8);
    if used >= budget {
        warnings.push(Warning::urgent(
            format!("secrets, configs and services fill the memory budget of {budget} bytes"),
            "remove unused configs, services or secrets (with --purge; \
             see 'coffer secret ls --deleted'), or raise --memory-budget on every manager",
            Topic::for_manager("memory-full", name),
        ));
    } else if used > warn_threshold {
        let percent = used.saturating_mul(100).checked_div(budget).unwrap_or(100);
        warnings.push(Warning::advisory(
            format!(
                "secrets, configs and services use {percent}% of the memory budget of {budget} \
                 bytes"
            ),
            "purge deleted secrets (see 'coffer secret ls --deleted'), \
             or raise --memory-budget on every manager",
            Topic::for_manager("memory-low", name),
        ));
    }
}

fn warn_about_forged_certificates(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    if let Some(node) = &facts.forged {
        warnings.push(Warning::urgent(
            format!("the root CA key has leaked: someone presented a certificate for node {node} that no manager issued"),
            "run coffer cluster ca --rotate --compromised, then investigate how the key leaked",
            Topic::for_manager("root-key-leaked", &facts.hostname),
        ));
    }
}

fn warn_about_exposed_keys(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    if facts.is_root_key_exposed {
        warnings.push(Warning::advisory(
            "the disk of a former manager still holds the CA's key",
            "run coffer cluster ca --rotate to replace that key",
            Topic::for_cluster("root-key-exposed"),
        ));
    }

    if facts.is_api_root_key_exposed {
        warnings.push(Warning::advisory(
            "anyone with a former manager's disk can impersonate a manager to users who log in",
            "run coffer access login-line --rotate, then send everyone the line it prints",
            Topic::for_cluster("api-key-exposed"),
        ));
    }
}

/// Warns about the managers' certificates and the root certificate. Only expiry itself is urgent.
fn warn_about_certificates(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    for manager in &facts.managers {
        if facts.now_secs <= manager.certificate_late_secs() {
            continue;
        }

        let name = &manager.hostname;
        let left_secs = manager.certificate_expiry_secs.saturating_sub(facts.now_secs);
        let time_left = format_approximate_duration(left_secs);
        let warning = Warning::advisory(
            match left_secs {
                0 => format!("the certificate of manager {name} has expired"),
                _ => format!("the certificate of manager {name} expires in {time_left}"),
            },
            format!("check the cofferd log on {name}"),
            Topic::for_manager("certificate-expiry", name),
        );
        warnings.push(Warning { is_urgent: left_secs == 0, ..warning });
    }

    let left_secs = facts.root_expiry_secs.saturating_sub(facts.now_secs);
    if left_secs == 0 {
        warnings.push(Warning::urgent(
            "the root certificate has expired",
            "check the date with coffer cluster time. If it is right, replace the root CA: \
             coffer cluster ca --rotate --compromised",
            Topic::for_cluster("root-expiry"),
        ));
    } else if left_secs < ROOT_WARN_SECS {
        warnings.push(Warning::advisory(
            format!("the root certificate expires in {}", format_approximate_duration(left_secs)),
            "rotate the root CA: coffer cluster ca --rotate",
            Topic::for_cluster("root-expiry"),
        ));
    }
}

/// Returns a note for a young cluster that has the only copy of its secrets. After a day, it becomes
/// a warning.
pub fn backup_note(facts: &HealthFacts, has_secrets: bool) -> Option<(String, String)> {
    let Backups { schedule, completed, restored_on, .. } = &facts.backups;
    let is_young = facts.time.now.secs().saturating_sub(facts.founded_secs) < NO_BACKUPS_WARN_SECS;
    let is_unprotected = schedule.is_none() && completed.is_none() && restored_on.is_none();

    let text = "this cluster has secrets, and has never had a scheduled backup";
    (has_secrets && is_unprotected && is_young).then(|| (text.into(), SCHEDULE_BACKUPS.into()))
}

/// Warns if backups are not scheduled, or are paused, late or failing.
fn warn_about_backups(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let now = facts.time.now;

    let age_secs = now.secs().saturating_sub(facts.founded_secs);
    if facts.backups.schedule.is_none() && age_secs >= NO_BACKUPS_WARN_SECS {
        warnings.push(Warning::advisory(
            "no backups are scheduled: if all managers are lost, your secrets cannot be recovered",
            SCHEDULE_BACKUPS,
            Topic::for_cluster("no-backups"),
        ));
    }

    if facts.backups.is_paused
        && let Some(schedule) = &facts.backups.schedule
    {
        let interval = format_duration(schedule.every_secs);
        warnings.push(Warning::advisory(
            "no backups are taken: their schedule came from a backup, and is paused",
            format!("unless this is a drill, confirm it: coffer cluster update --backup-every {interval}"),
            Topic::for_cluster("backups-paused"),
        ));
    }

    if let Some(late_secs) = facts.backups.late_secs(now) {
        warnings.push(Warning::urgent(
            format!("the next backup is {} minutes late", late_secs.div_euclid(60)),
            "check the last failure in coffer status; in the meantime, run: coffer backup save",
            Topic::for_cluster("backup-late"),
        ));
    }

    if let Some(failed) = &facts.backups.failed {
        let manager = facts.managers.iter().find(|manager| manager.node == Some(failed.node));
        let host =
            manager.map_or_else(|| failed.node.to_string(), |manager| manager.hostname.clone());
        let reason = &failed.reason;
        warnings.push(Warning::advisory(
            format!("the last backup failed on {host} ({} in a row): {reason}", failed.consecutive),
            format!("check the backup directory on {host}; the backup is retried automatically"),
            Topic::for_cluster("backup-failed"),
        ));
    }
}

/// Warns about lost or modified audit records. These warnings are not urgent, because the cluster
/// still works and an operator has no way to clear them.
fn warn_about_audit_losses(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let now_secs = facts.time.now.secs();
    for finding in facts.audit_findings.iter().filter(|finding| finding.is_recent(now_secs)) {
        let Finding { hostname: name, log, loss, at, .. } = finding;
        let log = log.name();
        let hint = match loss {
            Loss::Dropped(_) => {
                "see why: coffer audit --call audit; if the log ran out of space, raise --audit-max-bytes"
            }
            Loss::Cut(_) | Loss::Rewritten(_) => {
                "unless you did this, treat the machine as compromised; to see the other managers' copies, run: coffer audit --since 7d"
            }
        };

        warnings.push(Warning::advisory(
            format!("the audit log '{log}' of manager {name} {loss}"),
            hint,
            Topic::for_objects("audit-loss", [format!("{log} on {name} at {}", at.to_second())]),
        ));
    }
}

fn warn_about_audit_sinks(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let name = &facts.hostname;
    for SinkFacts { name: sink, problem, .. } in &facts.audit_sinks {
        let Some(problem) = problem else { continue };
        warnings.push(Warning::advisory(
            format!("the audit {sink} of manager {name} is incomplete: {problem}"),
            format!("check --audit-{sink} on {name}; it automatically catches up on any records that are still retained"),
            Topic::for_manager("audit-sink", &format!("{sink}/{name}")),
        ));
    }
}

/// Warns about the listeners and TLS settings of the manager `name`.
fn warn_about_api_port(name: &str, facts: &ApiFacts, warnings: &mut Vec<Warning>) {
    if let Some(problem) = &facts.listen_problem {
        warnings.push(Warning::advisory(
            format!("manager {name} cannot use the API port's address: {problem}"),
            "the manager keeps trying; free the port, or choose another: coffer cluster update --api-addr IP:PORT",
            Topic::for_manager("api-address", name),
        ));
    }

    if let Some(problem) = &facts.discovery_problem {
        warnings.push(Warning::advisory(
            format!("manager {name} cannot serve Consul's API or DNS: {problem}"),
            "the manager keeps trying; free the port, or choose another with --consul-addr or --dns-addr",
            Topic::for_manager("consul-address", name),
        ));
    }

    if let Some(problem) = &facts.pair_problem {
        warnings.push(Warning::advisory(
            format!("manager {name} cannot load the API port's new certificate: {problem}"),
            "rotate or roll back the secrets until they hold a valid pair; for their names, run: coffer cluster api",
            Topic::for_manager("api-certificate", name),
        ));
    }

    if let Some(problem) = &facts.tls_problem {
        warnings.push(Warning::advisory(
            format!(
                "manager {name} cannot load the --tls-ca, --tls-cert and --tls-key files: {problem}"
            ),
            "fix the files; they are reloaded automatically",
            Topic::for_manager("tls-files", name),
        ));
    }

    if !facts.without_purpose.is_empty() {
        let clients = truncated_list(&facts.without_purpose, CLIENTS_SHOWN);
        warnings.push(Warning::advisory(
            format!("manager {name} accepts client certificates without an extended key usage: {clients}"),
            "reissue them with extendedKeyUsage=clientAuth (docs/compat/docker-api.md); until then, a server certificate from the same CA could also be used",
            Topic::for_manager("client-key-usage", name),
        ));
    }
}

fn warn_about_engines(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let names = &facts.silent_engines;
    let Some((_, list)) = first_and_list(names, ENGINES_NAMED_MAX) else { return };

    warnings.push(Warning::urgent(
        format!("the Docker Engine is not responding on {list}: no containers can start there"),
        format!("check dockerd on {list}; containers will start there again once it responds"),
        Topic::for_objects("engines-down", names),
    ));
}

/// Warns about failing services. This is not urgent, because one broken application must not mask a
/// failure of the cluster itself.
fn warn_about_services(problems: &ServiceProblems, warnings: &mut Vec<Warning>) {
    if let Some((first, list)) = first_and_list(&problems.crashing, SERVICES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("tasks of these services keep failing: {list}"),
            format!("see why: coffer service ps {first}, and coffer service logs {first}"),
            Topic::for_objects("services-failing", &problems.crashing),
        ));
    }
    if let Some((first, list)) = first_and_list(&problems.short, SERVICES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("these services have had too few running tasks for over a minute: {list}"),
            format!("see what they are waiting for: coffer service ps {first}"),
            Topic::for_objects("services-short", &problems.short),
        ));
    }
}

/// Warns about expiring stored certificates. This is not urgent, because the cluster itself does
/// not depend on them.
fn warn_about_stored_certificates(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let expiring =
        facts.stored_certificates.iter().filter(|stored| facts.now_secs > stored.late_secs());
    let expiring = expiring.map(|stored| (stored.validity.not_after_secs, stored.object()));
    let mut expiring: Vec<_> = expiring.collect();
    expiring.sort_unstable();
    if expiring.is_empty() {
        return;
    }

    let dates: Vec<String> = expiring
        .iter()
        .map(|(expiry_secs, object)| format!("{object} on {}", format_day(*expiry_secs)))
        .collect();
    let list = truncated_list(&dates, CERTIFICATES_SHOWN);

    warnings.push(Warning::advisory(
        format!("certificates in secrets or configs expire soon or have expired: {list}"),
        "renew them, then store the new ones: coffer secret rotate NAME FILE",
        Topic::for_objects("stored-certificates", expiring.iter().map(|(_, object)| object)),
    ));
}

/// Returns the first name, for the command in a hint, and a list of at most `max` names, for the
/// warning's text. Returns `None` if there are no names.
fn first_and_list(names: &[String], max: usize) -> Option<(&String, String)> {
    names.first().map(|first| (first, truncated_list(names, max)))
}

/// Formats a date, as in `2026-11-20`.
fn format_day(secs: u64) -> String {
    format!("{:.10}", Timestamp::from_secs(secs).to_string())
}

/// Warns about each manager whose clock is far from the median of the measured clocks.
fn warn_about_clocks(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    // The key is a manager's index, because hostnames need not be unique.
    let managers = facts.managers.iter().enumerate();
    let offsets: BTreeMap<_, _> =
        managers.filter_map(|(index, manager)| Some((index, manager.clock?))).collect();

    for (index, offset) in relative_to_median(&offsets) {
        let Some(manager) = facts.managers.get(index) else { continue };
        if offset.at_least_ns() < CLOCK_WARN_NS {
            continue;
        }

        let name = &manager.hostname;
        let skew = format_offset(offset);
        let direction = if offset.ahead_ns > 0 { "ahead of" } else { "behind" };
        // With only two clocks, either could be wrong, so the warning names both managers. Sort the
        // names so that both report the same text.
        let first = name.min(&facts.hostname);
        let second = name.max(&facts.hostname);

        let warning = Warning::advisory(
            if offsets.len() < 3 {
                format!("the clocks of managers {first} and {second} are {skew} apart")
            } else {
                format!("the clock of manager {name} is {skew} {direction} the others'")
            },
            "synchronize the clock with NTP; run coffer doctor on that machine to check it",
            Topic::for_cluster("clock-skew"),
        );
        warnings.push(Warning { is_urgent: offset.at_least_ns() >= CLOCK_BAD_NS, ..warning });
    }
}

/// Formats an offset in seconds with one decimal place, or in a larger unit.
fn format_offset(offset: ClockOffset) -> String {
    let tenths = offset.ahead_ns.unsigned_abs().div_euclid(100_000_000);
    match tenths.div_euclid(10) {
        secs @ ..120 => format!("{secs}.{} s", tenths.rem_euclid(10)),
        secs => format_approximate_duration(secs),
    }
}

#[cfg(test)]
mod tests;
