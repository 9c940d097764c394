//! What somebody should look at: facts in, warnings out, each with its cure.

mod delivery;
mod raft;

use std::collections::BTreeMap;

use coffer_pki::validity::Validity;

use crate::audit::{Finding, Loss, SinkFacts};
use crate::cluster::backups::Backups;
use crate::cluster::clocks::{Difference, against_most};
use crate::id::NodeId;
use crate::limits::{
    BACKUPS_WANTED_AFTER_SECS, CERTIFICATE_WARN_SECS, CLOCK_BAD_NS, CLOCK_WARN_NS,
    ENGINES_NAMED_MAX, MANAGER_SILENT_MS, RESPONSIVE_MS, ROOT_WARN_SECS,
    STORED_CERTIFICATE_WARN_SECS,
};
use crate::node::membership::MembershipView;
use crate::node::peer_set::Exclusion;
use crate::schedule::ServiceTroubles;
use crate::state::DeliveryTroubles;
use crate::time::Timestamp;

/// How the warning of a missing leader begins: `coffer` knows it by that.
pub const NO_LEADER: &str = "there is no leader";
/// Clients that one warning names.
const CLIENTS_SHOWN: usize = 3;
/// Certificates that one warning names.
const CERTIFICATES_SHOWN: usize = 10;
/// Services that one warning names.
const SERVICES_SHOWN: usize = 10;

/// One manager, as far as the one that is asked knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagerFacts {
    pub hostname: String,
    pub is_voter: bool,
    /// On the leader: the last entry that it has on disk.
    pub matched: Option<u64>,
    /// On the leader: since when it has not answered.
    pub silent_ms: Option<u64>,
    /// The manager that is asked has just called it, and got no answer.
    pub has_missed_call: bool,
    pub certificate_end_secs: u64,
    /// How long its certificate lives, or those that are issued now, if that is less.
    pub certificate_lifetime_secs: u64,
    /// Its clock against that of the one that is asked; none while it is not known.
    pub clock: Option<Difference>,
    pub node: Option<NodeId>,
}

impl ManagerFacts {
    /// Whether it counts as down. Silence is counted from the last election, so it says little about
    /// a member that this leader has never heard from.
    fn is_down(&self) -> bool {
        let is_silent_for = |ms| self.silent_ms.is_some_and(|silent| silent >= ms);
        match (self.matched, self.is_voter, self.has_missed_call) {
            (None, false, false) => false,
            (None, true, true) => is_silent_for(0),
            (Some(_), true, true) => is_silent_for(RESPONSIVE_MS),
            _ => is_silent_for(MANAGER_SILENT_MS),
        }
    }

    /// From when on its certificate is late: it should have been renewed.
    pub fn certificate_late_secs(&self) -> u64 {
        let share = self.certificate_lifetime_secs.saturating_mul(15).div_euclid(100);
        self.certificate_end_secs.saturating_sub(share.min(CERTIFICATE_WARN_SECS))
    }
}

/// How a cluster stands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Facts {
    pub now_secs: u64,
    /// The manager that is asked.
    pub hostname: String,
    pub has_leader: bool,
    /// A linearizable read was just tried on this manager, and did not succeed in time.
    pub has_failed_read: bool,
    /// Without a leader: managers that do not answer either.
    pub missing: Vec<String>,
    /// Another manager's report that the cluster continues without this one.
    pub exclusion: Option<Exclusion>,
    /// The addresses of two managers that each report the other's removal.
    pub dispute: Option<[String; 2]>,
    /// The leader's view of the managers. Empty if no leader has reported it.
    pub membership_view: MembershipView,
    pub last_index: u64,
    pub managers: Vec<ManagerFacts>,
    pub root_end_secs: u64,
    pub disk_free: u64,
    pub disk_reserve: u64,
    pub disk_hangs: bool,
    pub memory_used: u64,
    pub memory_budget: u64,
    /// Values that wait to be sealed under the newest data key.
    pub is_rotating: bool,
    /// Whether autolock is on, so that a silent manager may be waiting for the unlock key.
    pub has_autolock: bool,
    pub is_unlock_key_pending: bool,
    /// When the cluster was founded.
    pub founded_secs: u64,
    /// The node in whose name somebody has a certificate that no manager issued.
    pub forged: Option<String>,
    /// A manager that was removed or demoted still holds the CA's key.
    pub is_root_known_to_former: bool,
    /// The same of the API root.
    pub is_api_root_known_to_former: bool,
    /// Scheduled backups.
    pub backups: Backups,
    /// Nodes whose Docker Engine does not answer, by their host names.
    pub silent_engines: Vec<String>,
    pub api: ApiFacts,
    /// What the cluster found to be missing from the managers' audit logs.
    pub audit_findings: Vec<Finding>,
    pub audit_sinks: Vec<SinkFacts>,
    pub stored_certificates: Vec<StoredCertificate>,
    pub services: ServiceTroubles,
    pub delivery: DeliveryTroubles,
    /// What other managers warn of that is to be seen there alone: their `own_warnings`.
    pub told: Vec<Warning>,
}

/// Docker's API over TLS, as this manager serves it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiFacts {
    /// Clients that were let in lately though their certificates do not say what they are for.
    pub without_purpose: Vec<String>,
    /// What is wrong with its files.
    pub trouble: Option<String>,
}

/// A certificate that somebody stored: of a web server, say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCertificate {
    /// What holds it, as in `secret web-tls`.
    pub object: String,
    pub validity: Validity,
}

impl StoredCertificate {
    /// From when on it is warned of.
    fn late_secs(&self) -> u64 {
        let Validity { not_before_secs, not_after_secs } = self.validity;
        let quarter = not_after_secs.saturating_sub(not_before_secs) / 4;
        not_after_secs.saturating_sub(quarter.min(STORED_CERTIFICATE_WARN_SECS))
    }
}

/// Something to look at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub text: String,
    pub cure: String,
    /// The cluster is not healthy: something does not work, or is about to stop.
    pub is_urgent: bool,
}

/// All warnings, urgent ones first. Every manager of a cluster that is whole gives the same.
pub fn warnings(facts: &Facts) -> Vec<Warning> {
    let mut all = Vec::new();
    raft::consensus(facts, &mut all);
    raft::managers(facts, &mut all);
    raft::membership(&facts.membership_view, &mut all);
    raft::unlock_key(facts, &mut all);
    certificates(facts, &mut all);
    clocks(facts, &mut all);
    backups(facts, &mut all);
    audit(facts, &mut all);
    engines(facts, &mut all);
    stored_certificates(facts, &mut all);
    services(&facts.services, &mut all);
    delivery::warn(&facts.delivery, &mut all);
    let mut own = own_warnings(facts);
    own.extend(facts.told.iter().cloned());
    own.sort_by(|one, other| one.text.cmp(&other.text));
    own.dedup();
    all.append(&mut own);
    all.sort_by_key(|warning| !warning.is_urgent);
    all
}

/// Warnings of what no other manager can see. The others ask for them and show them, too, so they name the manager.
pub fn own_warnings(facts: &Facts) -> Vec<Warning> {
    let mut all = Vec::new();
    resources(facts, &mut all);
    forged(facts, &mut all);
    audit_sinks(facts, &mut all);
    api(&facts.hostname, &facts.api, &mut all);
    all
}

fn warning(is_urgent: bool, text: impl Into<String>, cure: impl Into<String>) -> Warning {
    Warning { text: text.into(), cure: cure.into(), is_urgent }
}

fn resources(facts: &Facts, all: &mut Vec<Warning>) {
    let name = &facts.hostname;
    if facts.disk_hangs {
        all.push(warning(
            true,
            format!("the disk of manager {name} does not answer"),
            format!("look at the kernel's log on {name}; cofferd ends by itself after 30 s"),
        ));
    }
    if facts.disk_free < facts.disk_reserve {
        all.push(warning(
            true,
            format!(
                "the disk of manager {name} is nearly full: {} MiB are free, and it refuses changes",
                facts.disk_free >> 20
            ),
            "make room in the state directory's file system; changes go on by themselves",
        ));
    }
    let used = facts.memory_used;
    if used >= facts.memory_budget {
        all.push(warning(
            true,
            format!(
                "secrets, configs and services fill the memory budget of {} bytes",
                facts.memory_budget
            ),
            "remove some, or raise --memory-budget of every manager",
        ));
    } else if used > facts.memory_budget.saturating_sub(facts.memory_budget >> 3) {
        all.push(warning(
            false,
            format!(
                "secrets, configs and services take {} % of the memory budget of {} bytes",
                used.saturating_mul(100).checked_div(facts.memory_budget).unwrap_or(100),
                facts.memory_budget
            ),
            "raise --memory-budget of every manager",
        ));
    }
}

fn forged(facts: &Facts, all: &mut Vec<Warning>) {
    if let Some(node) = &facts.forged {
        all.push(warning(
            true,
            format!("the root's key has leaked: a certificate for node {node} was shown that no manager issued"),
            "coffer swarm ca --rotate --compromised; then look for how the key got out",
        ));
    }
}

fn certificates(facts: &Facts, all: &mut Vec<Warning>) {
    if facts.is_root_known_to_former {
        all.push(warning(
            false,
            "the disk of a former manager still holds the CA's key",
            "coffer swarm ca --rotate: then that disk lets nobody in",
        ));
    }
    if facts.is_api_root_known_to_former {
        all.push(warning(
            false,
            "with the disk of a former manager, somebody can pose as a manager to people who log in",
            "coffer access login-line --rotate, then send everybody the line that it prints",
        ));
    }
    for manager in &facts.managers {
        let left = manager.certificate_end_secs.saturating_sub(facts.now_secs);
        if facts.now_secs > manager.certificate_late_secs() {
            let name = &manager.hostname;
            all.push(warning(
                left == 0,
                if left == 0 {
                    format!("the certificate of manager {name} has ended")
                } else {
                    format!("the certificate of manager {name} ends in {} days", left / 86_400)
                },
                format!("look at the log of cofferd on {name}"),
            ));
        }
    }
    let left = facts.root_end_secs.saturating_sub(facts.now_secs);
    if left < ROOT_WARN_SECS {
        all.push(warning(
            left == 0,
            if left == 0 {
                "the root certificate has ended".to_owned()
            } else {
                format!("the root certificate ends in {} days", left / 86_400)
            },
            "rotate it: coffer swarm ca --rotate",
        ));
    }
}

fn backups(facts: &Facts, all: &mut Vec<Warning>) {
    let now = Timestamp::from_nanos(facts.now_secs.saturating_mul(1_000_000_000));
    let host = |id: NodeId| {
        let known = facts.managers.iter().find(|one| one.node == Some(id));
        known.map_or_else(|| id.to_string(), |one| one.hostname.clone())
    };
    let age_secs = facts.now_secs.saturating_sub(facts.founded_secs);
    if facts.backups.schedule.is_none() && age_secs >= BACKUPS_WANTED_AFTER_SECS {
        all.push(warning(
            false,
            "no backups are scheduled: if you lose most managers, your secrets are gone",
            "coffer swarm update --backup-every 6h --backup-recipient age1... --backup-dir /path",
        ));
    }
    if let Some(late) = facts.backups.late_secs(now) {
        all.push(warning(
            true,
            format!("the next backup is {} minutes late", late.div_euclid(60)),
            "see what coffer status says of the last failure; meanwhile: coffer backup save",
        ));
    }
    if let Some(failed) = &facts.backups.failed {
        let (host, reason) = (host(failed.node), &failed.reason);
        all.push(warning(
            false,
            format!("the last backup failed on {host} ({} in a row): {reason}", failed.in_a_row),
            format!("check the backups' directory on {host}; it is retried by itself"),
        ));
    }
}

/// Not urgent: the cluster works, and nobody can make a finding go away.
fn audit(facts: &Facts, all: &mut Vec<Warning>) {
    for finding in facts.audit_findings.iter().filter(|one| one.is_recent(facts.now_secs)) {
        let (name, log, loss) = (&finding.hostname, finding.log.name(), finding.loss);
        let cure = match loss {
            Loss::Dropped(_) => {
                "see why: coffer audit --call audit; if it ran out of room, raise --audit-max-bytes"
            }
            Loss::Cut(_) | Loss::Rewritten(_) => {
                "unless you did that, treat the machine as compromised; the other managers' copies: coffer audit --since 7d"
            }
        };
        all.push(warning(false, format!("the audit log '{log}' of manager {name} {loss}"), cure));
    }
}

fn audit_sinks(facts: &Facts, all: &mut Vec<Warning>) {
    let name = &facts.hostname;
    for SinkFacts { name: sink, trouble, .. } in &facts.audit_sinks {
        let Some(trouble) = trouble else { continue };
        all.push(warning(
            false,
            format!("the audit {sink} of manager {name} is incomplete: {trouble}"),
            format!("check --audit-{sink} on {name}; it catches up by itself, as far as records are kept"),
        ));
    }
}

fn api(name: &str, facts: &ApiFacts, all: &mut Vec<Warning>) {
    if let Some(trouble) = &facts.trouble {
        all.push(warning(
            false,
            format!("manager {name} cannot use the files of --tls-ca, --tls-cert and --tls-key: {trouble}"),
            "fix them; they are reloaded by themselves",
        ));
    }
    let shown: Vec<&str> =
        facts.without_purpose.iter().take(CLIENTS_SHOWN).map(String::as_str).collect();
    if !shown.is_empty() {
        let more = match facts.without_purpose.len().saturating_sub(CLIENTS_SHOWN) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let shown = shown.join(", ");
        all.push(warning(
            false,
            format!("manager {name} lets in client certificates without an extended key usage: {shown}{more}"),
            "issue them again with extendedKeyUsage=clientAuth (docs/how-to/docker.md): until then a server's certificate of the same CA could be used, too",
        ));
    }
}

fn engines(facts: &Facts, all: &mut Vec<Warning>) {
    let names = &facts.silent_engines;
    if names.is_empty() {
        return;
    }
    let named = first_of(names, ENGINES_NAMED_MAX);
    all.push(warning(
        true,
        format!("the Docker Engine does not answer on {named}: no containers are started there"),
        format!("look at dockerd on {named}; once it answers, containers are started there again"),
    ));
}

/// Not urgent: the cluster itself works, and one broken program must not hide that it stops doing so.
fn services(troubles: &ServiceTroubles, all: &mut Vec<Warning>) {
    if let Some(first) = troubles.crashing.first() {
        let named = first_of(&troubles.crashing, SERVICES_SHOWN);
        all.push(warning(
            false,
            format!("tasks of these services fail again and again: {named}"),
            format!("see why: coffer service ps {first}, and coffer service logs {first}"),
        ));
    }
    if let Some(first) = troubles.short.first() {
        let named = first_of(&troubles.short, SERVICES_SHOWN);
        all.push(warning(
            false,
            format!("these services have had too few running tasks for over a minute: {named}"),
            format!("see what they wait for: coffer service ps {first}"),
        ));
    }
}

/// So many of these names, and how many more there are.
fn first_of(names: &[String], most: usize) -> String {
    let more = names.len().saturating_sub(most);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    names.iter().take(most).map(String::as_str).collect::<Vec<_>>().join(", ") + &more
}

/// Not urgent: the cluster itself needs none of them.
fn stored_certificates(facts: &Facts, all: &mut Vec<Warning>) {
    let late = facts.stored_certificates.iter().filter(|one| facts.now_secs > one.late_secs());
    let late = late.map(|one| (one.validity.not_after_secs, one.object.as_str()));
    let mut late: Vec<(u64, &str)> = late.collect();
    late.sort_unstable();
    if late.is_empty() {
        return;
    }
    let named = late.iter().take(CERTIFICATES_SHOWN);
    let named: Vec<String> =
        named.map(|(end_secs, object)| format!("{object} on {}", day(*end_secs))).collect();
    let more = match late.len().saturating_sub(CERTIFICATES_SHOWN) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let named = named.join(", ") + &more;
    all.push(warning(
        false,
        format!("certificates in secrets or configs end soon, or have ended: {named}"),
        "renew them, then store the new ones: coffer secret rotate NAME FILE",
    ));
}

/// As in `2026-11-20`.
fn day(secs: u64) -> String {
    format!("{:.10}", Timestamp::from_nanos(secs.saturating_mul(1_000_000_000)).to_string())
}

fn clocks(facts: &Facts, all: &mut Vec<Warning>) {
    let known = facts.managers.iter().enumerate();
    let known = known.filter_map(|(place, one)| Some((place, one.clock?)));
    let known: BTreeMap<usize, Difference> = known.collect();
    for (place, off) in against_most(&known) {
        let Some(manager) = facts.managers.get(place) else { continue };
        if off.at_least_ns() < CLOCK_WARN_NS {
            continue;
        }
        let (name, by) = (&manager.hostname, seconds(off));
        let way = if off.ahead_ns > 0 { "ahead of" } else { "behind" };
        // Nobody says which of two is wrong, and both tell the same.
        let (first, second) = (name.min(&facts.hostname), name.max(&facts.hostname));
        all.push(warning(
            off.at_least_ns() >= CLOCK_BAD_NS,
            if known.len() < 3 {
                format!("the clocks of managers {first} and {second} are {by} s apart")
            } else {
                format!("the clock of manager {name} is {by} s {way} the others'")
            },
            "synchronise it by NTP; coffer doctor there says whether it is",
        ));
    }
}

/// With one digit behind the point.
fn seconds(off: Difference) -> String {
    let tenths = off.ahead_ns.unsigned_abs().div_euclid(100_000_000);
    format!("{}.{}", tenths.div_euclid(10), tenths.rem_euclid(10))
}

#[cfg(test)]
mod tests;
