//! Lists the certificates of every kind by expiry.

use std::collections::BTreeMap;

use coffer_pki::validity::Validity;
use coffer_pki::workload::Serial;

use super::{ManagerFacts, StoredCertificate};
use crate::access::{Kind, Permissions, Verb};
use crate::limits::ROOT_WARN_SECS;
use crate::service::{Keyword, Service};
use crate::state::State;
use crate::workload::limits::SIGNER_WARN_SECS;
use crate::workload::{Record, Requester};

/// The number of ACME certificates, and of those issued by hand, that are listed.
const ISSUED_MAX: usize = 10_000;
/// Automatically renewed entries of one kind are collapsed into one if there are more than this.
const UNFOLDED_MAX: usize = 3;

/// Where a certificate comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimelineKind {
    Authority,
    Node,
    Service,
    Acme,
    /// Issued by hand, with `coffer cert issue`.
    Issued,
    /// Part of a secret or a config.
    Stored,
}

impl Keyword for TimelineKind {
    const ALL: &'static [(Self, &'static str)] = &[
        (Self::Authority, "authority"),
        (Self::Node, "node"),
        (Self::Service, "service"),
        (Self::Acme, "acme"),
        (Self::Issued, "issued"),
        (Self::Stored, "stored"),
    ];
}

/// One certificate, or the first to expire of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineEntry {
    pub kind: TimelineKind,
    /// Empty if the entry stands for all healthy certificates of its kind.
    pub name: String,
    /// The object or identity that has the certificate, such as `secret web-tls`.
    pub requester: String,
    pub validity: Validity,
    pub is_automatic: bool,
    pub needs_attention: bool,
    pub count: usize,
}

/// The certificates that one caller may see.
pub struct Timeline {
    now_secs: u64,
    pub entries: Vec<TimelineEntry>,
    pub is_truncated: bool,
}

/// The certificates that a service's tasks hold for one of its grants.
#[derive(Default)]
struct HeldCertificates<'a> {
    /// The records in order of expiry. Tasks that share a certificate count once.
    records: BTreeMap<(u64, Serial), &'a Record>,
    needs_attention: bool,
}

impl Timeline {
    /// Collects the certificates in use that the caller may see, in order of expiry. This is
    /// costly, because it visits every node, task and record.
    pub fn of(
        state: &State,
        permissions: &Permissions,
        stored: &[StoredCertificate],
        now_secs: u64,
    ) -> Self {
        let mut timeline = Self { now_secs, entries: Vec::new(), is_truncated: false };

        if permissions.require_some(Verb::See, Kind::Cluster).is_ok() {
            timeline.add_roots(state);
        }
        if permissions.require_some(Verb::See, Kind::Node).is_ok() {
            timeline.add_nodes(state);
        }
        if permissions.require_some(Verb::See, Kind::Cert).is_ok() {
            timeline.add_workload_cas(state);
            for service in state.services().iter() {
                timeline.add_service(state, service, permissions);
            }
            timeline.add_issued(state, permissions);
        }

        for certificate in stored {
            let StoredCertificate { class, name, validity } = certificate;
            if permissions.may(Verb::See, *class, name) {
                let needs_attention = now_secs > certificate.late_secs();
                let base = entry(TimelineKind::Stored, name, &certificate.object(), *validity);
                timeline.entries.push(TimelineEntry { needs_attention, ..base });
            }
        }

        timeline.entries.sort_by_key(|entry| entry.validity.not_after_secs);
        timeline
    }

    /// Folds the healthy certificates that renew themselves into one entry per kind. They are
    /// short-lived, and would otherwise come before all those that need manual renewal.
    pub fn fold(&mut self) {
        for kind in [TimelineKind::Node, TimelineKind::Service, TimelineKind::Acme] {
            let is_routine = |entry: &TimelineEntry| entry.kind == kind && !entry.needs_attention;
            let routine = self.entries.iter().filter(|entry| is_routine(entry));
            if routine.clone().count() <= UNFOLDED_MAX {
                continue;
            }
            let total = routine.map(|entry| entry.count).sum();
            if let Some(first) = self.entries.iter_mut().find(|entry| is_routine(entry)) {
                (first.name, first.requester, first.count) = (String::new(), String::new(), total);
            }
            let mut is_first = true;
            self.entries.retain(|entry| !is_routine(entry) || std::mem::take(&mut is_first));
        }
    }

    fn add_roots(&mut self, state: &State) {
        let Some(cluster) = state.cluster() else { return };
        let bundle = cluster.bundle();
        let roots = bundle.split_inclusive("-----END CERTIFICATE-----");
        let api = cluster.api_root.iter().map(|root| ("API root", "API", &*root.certificate));
        for (name, requester, pem) in roots.map(|pem| ("Cluster root", "cluster", pem)).chain(api) {
            let Some(validity) = Validity::from_first_certificate(pem.as_bytes()) else { continue };
            let needs_attention = self.remaining_secs(validity) < ROOT_WARN_SECS;
            let root = entry(TimelineKind::Authority, name, requester, validity);
            self.entries.push(TimelineEntry { needs_attention, ..root });
        }
    }

    fn add_nodes(&mut self, state: &State) {
        for node in state.nodes() {
            let Some(validity) = Validity::from_first_certificate(node.certificate.as_bytes())
            else {
                continue;
            };
            let lifetime_secs = validity.not_after_secs.saturating_sub(validity.not_before_secs);
            let late_secs = ManagerFacts::late_secs(validity.not_after_secs, lifetime_secs);
            self.entries.push(TimelineEntry {
                is_automatic: true,
                needs_attention: self.now_secs > late_secs,
                ..entry(TimelineKind::Node, &node.hostname, &format!("node {}", node.id), validity)
            });
        }
    }

    fn add_workload_cas(&mut self, state: &State) {
        let Some(authority) = &state.workload().authority else { return };
        for ca in &authority.cas {
            let is_active = ca.id == authority.active || ca.id == authority.root().id;
            if !is_active && !authority.is_next(ca) {
                continue;
            }
            let role = if ca.is_root() { "root" } else { "signing CA" };
            let name = format!("Workload {role}{}", if is_active { "" } else { " (next)" });
            let validity =
                Validity { not_before_secs: ca.start_secs, not_after_secs: ca.expiry_secs };
            self.entries.push(TimelineEntry {
                is_automatic: !ca.is_root() && state.workload().keys.contains_key(&ca.root),
                needs_attention: self.remaining_secs(validity) < SIGNER_WARN_SECS,
                ..entry(TimelineKind::Authority, &name, "workloads", validity)
            });
        }
    }

    /// Adds one entry for each grant of a service or volume, from what its tasks really hold.
    fn add_service(&mut self, state: &State, service: &Service, permissions: &Permissions) {
        let mut by_target: BTreeMap<_, HeldCertificates<'_>> = BTreeMap::new();
        for certificate in state.task_certificates(service) {
            let Some(record) = certificate.record else { continue };
            if !permissions.can_see_certificate(record) {
                continue;
            }

            let held = by_target.entry(&certificate.grant.target).or_default();
            held.records.insert(record.position(), record);
            held.needs_attention |= record.is_overdue(self.now_secs)
                || record.revoked.is_some()
                || certificate.holding.is_some_and(|holding| !holding.report.error.is_empty());
        }

        let requester = format!("{} {}", service.spec.kind(), service.spec.name);
        for HeldCertificates { records, needs_attention } in by_target.into_values() {
            let Some(first_to_expire) = records.values().next() else { continue };
            let entry = record_entry(TimelineKind::Service, first_to_expire, &requester);
            self.entries.push(TimelineEntry { needs_attention, count: records.len(), ..entry });
        }
    }

    /// Adds the certificates that are held outside the cluster. As in the warnings, a later
    /// certificate for the same names counts as a renewal.
    fn add_issued(&mut self, state: &State, permissions: &Permissions) {
        let mut acme = BTreeMap::new();
        let mut manual = BTreeMap::new();

        // Without a cursor, `after` yields every record.
        for record in state.workload().records.after(None) {
            let latest = match record.request.requester {
                Requester::Acme { .. } => &mut acme,
                Requester::User => &mut manual,
                Requester::Service { .. } | Requester::Task { .. } => continue,
            };

            let is_in_use = state.certificate_status(record, self.now_secs).is_in_use();
            if !is_in_use || !permissions.can_see_certificate(record) {
                continue;
            }

            // Records come in order of expiry, so a renewal replaces its predecessor.
            let key = (record.request.scope(), &record.request.names);
            if latest.len() < ISSUED_MAX || latest.contains_key(&key) {
                latest.insert(key, record);
            } else {
                self.is_truncated = true;
            }
        }

        for (kind, records) in [(TimelineKind::Acme, acme), (TimelineKind::Issued, manual)] {
            self.entries.extend(records.into_values().map(|record| TimelineEntry {
                needs_attention: record.is_overdue(self.now_secs),
                ..record_entry(kind, record, &record.request.requester_name())
            }));
        }
    }

    fn remaining_secs(&self, validity: Validity) -> u64 {
        validity.not_after_secs.saturating_sub(self.now_secs)
    }
}

fn entry(kind: TimelineKind, name: &str, requester: &str, validity: Validity) -> TimelineEntry {
    TimelineEntry {
        kind,
        name: name.to_owned(),
        requester: requester.to_owned(),
        validity,
        is_automatic: false,
        needs_attention: false,
        count: 1,
    }
}

fn record_entry(kind: TimelineKind, record: &Record, requester: &str) -> TimelineEntry {
    let name = record.request.names.first();
    let name = name.map_or_else(|| record.serial.to_string(), ToString::to_string);
    let validity =
        Validity { not_before_secs: record.issued_secs, not_after_secs: record.expiry_secs };
    let is_automatic = record.request.requester != Requester::User;
    TimelineEntry { is_automatic, ..entry(kind, &name, requester, validity) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folding_keeps_certificates_that_need_attention() {
        let validity = Validity { not_before_secs: 0, not_after_secs: 9 };
        let mut entries = vec![entry(TimelineKind::Node, "healthy", "", validity); 5];
        entries.push(TimelineEntry {
            needs_attention: true,
            ..entry(TimelineKind::Node, "late", "", validity)
        });
        entries.extend(vec![entry(TimelineKind::Stored, "tls", "", validity); 4]);
        entries.push(entry(TimelineKind::Service, "web", "", validity));
        let mut timeline = Timeline { now_secs: 1, entries, is_truncated: false };
        timeline.fold();
        let labels = timeline.entries.iter().map(|entry| format!("{}{}", entry.name, entry.count));
        assert_eq!(labels.collect::<Vec<_>>().join(" "), "5 late1 tls1 tls1 tls1 tls1 web1");
    }
}
