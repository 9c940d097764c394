//! Derives the status of certificates, the progress of a root rotation, and the problems that
//! `coffer status` reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::TaskCertificateState;
use crate::access::{AccessRefusal, Kind, Permissions, RefusalKind, Verb};
use crate::acme::KeyBlock;
use crate::id::ObjectId;
use crate::service::holder::HolderState;
use crate::service::task::{Task, TaskState};
use crate::service::volume::ROOTS_FILE;
use crate::state::State;
use crate::workload::limits::{
    DISTRIBUTION_WARN_SECS, RELOAD_SECS, SIGNER_WARN_SECS, TASK_PROGRESS_SECS, UNLOADED_WARN_SECS,
};
use crate::workload::{Authority, DEFAULT_PROFILE, Phase, Record, Requester};

/// The shortest prefix that may stand for a serial number. It bounds the work of a lookup.
const SERIAL_DIGITS_MIN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateStatus {
    Valid,
    /// Valid, but it should have been renewed by now.
    Overdue,
    /// Valid, but it was renewed or its requester is gone.
    Replaced,
    Revoked,
    Expired,
    /// Its root is no longer trusted.
    Untrusted,
}

impl CertificateStatus {
    pub fn is_in_use(self) -> bool {
        matches!(self, Self::Valid | Self::Overdue)
    }

    /// Returns whether clients still accept the certificate.
    pub(crate) fn is_accepted(self) -> bool {
        self.is_in_use() || self == Self::Replaced
    }
}

/// Something that the current phase of a root rotation is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blocker {
    /// Whether an operator must resolve it.
    pub needs_operator: bool,
    /// The name that a caller must be allowed to see.
    pub scope: String,
    pub text: String,
}

impl Blocker {
    fn for_operator(scope: &str, text: String) -> Self {
        Self { needs_operator: true, scope: scope.to_owned(), text }
    }

    /// Returns a blocker that should go away by itself.
    fn temporary(scope: &str, text: String) -> Self {
        Self { needs_operator: false, scope: scope.to_owned(), text }
    }
}

/// The problems with workload certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateProblems {
    /// The services with a failed or overdue renewal, or a failed notification.
    pub failing: Vec<String>,
    /// The services whose programs still use an old certificate that expires soon or is
    /// revoked.
    pub unloaded: Vec<String>,
    /// The services with an expired certificate on a node that is down, each with that node.
    pub cut_off: BTreeSet<(String, String)>,
    /// The scope and first name of each overdue certificate that is held outside the cluster.
    pub overdue: Vec<(String, String)>,
    /// The scope and ID of each revoked or removed ACME key that still has valid certificates.
    pub revoked_keys: BTreeSet<(String, ObjectId)>,
    /// The scope and ID of each ACME key that a restore has suspended.
    pub restored_keys: BTreeSet<(String, ObjectId)>,
    /// The time that the signing CA has left, if that is short.
    pub ca_left_secs: Option<u64>,
    pub is_ca_exposed: bool,
    pub is_rotation_stalled: bool,
}

impl Permissions {
    pub fn can_see_certificate(&self, record: &Record) -> bool {
        self.may(Verb::See, Kind::Cert, record.request.scope()) || self.oversees(record)
    }

    /// Returns whether the caller is an admin over a certificate's profile. Such an admin may see
    /// and revoke it, whichever service the requester named.
    pub(in crate::state) fn oversees(&self, record: &Record) -> bool {
        let profile = &record.request.profile;
        profile != DEFAULT_PROFILE && self.may(Verb::Write, Kind::Cert, profile)
    }

    /// Finds a certificate by its serial number or a prefix, among those that the caller may see.
    pub fn find_certificate<'a>(
        &self,
        state: &'a State,
        reference: &str,
    ) -> Result<&'a Arc<Record>, AccessRefusal> {
        let digits = reference.replace(':', "").to_ascii_lowercase();
        let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex || !(SERIAL_DIGITS_MIN..=40).contains(&digits.len()) {
            return Err(RefusalKind::Invalid.with_message(format!(
                "expected a serial number, or at least its first {SERIAL_DIGITS_MIN} hexadecimal digits; see: coffer cert ls"
            )));
        }
        let matches = state.workload.records.with_prefix(&digits);
        let mut visible = matches.filter(|record| self.can_see_certificate(record));
        match (visible.next(), visible.next()) {
            (Some(record), None) => Ok(record),
            (Some(_), Some(_)) => Err(RefusalKind::Invalid.with_message(format!(
                "several serial numbers start with {digits}: use more digits"
            ))),
            (None, _) => Err(RefusalKind::NotFound.with_message(format!(
                "certificate {digits} not found; see: coffer cert ls --all"
            ))),
        }
    }
}

impl State {
    pub fn certificate_status(&self, record: &Record, now_secs: u64) -> CertificateStatus {
        if record.revoked.is_some() {
            CertificateStatus::Revoked
        } else if record.expiry_secs < now_secs {
            CertificateStatus::Expired
        } else if self.workload.authority.as_ref().is_none_or(|ca| ca.ca(record.issuer).is_none()) {
            CertificateStatus::Untrusted
        } else if record.is_replaced || !self.has_requester(record) {
            CertificateStatus::Replaced
        } else if record.is_overdue(now_secs) {
            CertificateStatus::Overdue
        } else {
            CertificateStatus::Valid
        }
    }

    /// Returns whether the service or task that requested a certificate still uses it.
    fn has_requester(&self, record: &Record) -> bool {
        match record.request.requester {
            Requester::Service { service, grant } => {
                self.workload.shared.contains_key(&(service, grant))
                    && self.uses_shared(service, grant)
            }
            Requester::Task { task, node, grant, .. } => {
                let spec = self.task_on(node, task).ok().and_then(|(_, task)| self.task_spec(task));
                spec.is_some_and(|spec| spec.certificates.iter().any(|used| used.digest() == grant))
            }
            // Coffer cannot tell whether these are still in use.
            Requester::User | Requester::Acme { .. } => true,
        }
    }

    /// Returns what the current phase of a root rotation is waiting for. It visits every task and
    /// record.
    pub fn rotation_blockers(&self, now_secs: u64) -> BTreeSet<Blocker> {
        let rotating =
            self.workload.authority.as_deref().filter(|authority| authority.phase != Phase::Stable);
        let Some(&Authority { phase, changed_secs, .. }) = rotating else { return BTreeSet::new() };

        // Find the certificates from the old root that clients still accept. The new root becomes
        // the active one only when reissuing starts.
        let mut old_records: Vec<_> = self.workload.records.after(None).map(Arc::as_ref).collect();
        old_records.retain(|record| {
            let is_reissued =
                phase == Phase::Reissuing && self.workload.is_under_active_root(record);
            !is_reissued && self.certificate_status(record, now_secs).is_accepted()
        });
        let mut blockers = external_blockers(&old_records);

        // Find the tasks and volume copies that lag behind. They normally catch up on their own,
        // but need an operator once the phase has lasted too long.
        let is_late = now_secs.saturating_sub(changed_secs) > TASK_PROGRESS_SECS;
        let certificates = self.services.iter().flat_map(|service| self.task_certificates(service));
        let from_tasks =
            certificates.filter_map(|certificate| self.task_blocker(&certificate, phase, now_secs));
        let from_copies = self.tasks.iter().filter_map(|task| self.root_file_blocker(task, phase));
        for mut blocker in from_tasks.chain(from_copies) {
            blocker.needs_operator |= is_late;
            // Once the old root has no valid certificate left, an operator has nothing to protect.
            if !old_records.is_empty() || !blocker.needs_operator {
                blockers.insert(blocker);
            }
        }
        blockers
    }

    /// Checks whether the holders of a volume's copy may lack the new root, other than through a
    /// certificate that is being renewed.
    fn root_file_blocker(&self, task: &Task, phase: Phase) -> Option<Blocker> {
        let Phase::Distributing { since_index, .. } = phase else { return None };
        let volume = self.volume_of(task)?;
        let contents = &volume.spec.task;
        let is_stuck = self.is_displaced(task) || !task.status.error.is_empty();
        let needs_root = contents.has_roots || (is_stuck && !contents.certificates.is_empty());
        if task.status.state.has_ended() || !needs_root {
            return None;
        }

        let scope = volume.spec.name.to_string();
        let copy = format!("volume {scope} on {}", self.node_name(task.node));
        if is_stuck || task.seen < since_index {
            let needs_operator = is_stuck || !self.is_ready(task.node);
            let text = format!("{copy} has not received the new root");
            return Some(Blocker { needs_operator, scope, text });
        }

        let has_holders = !self.volume_report(task.node)?.volume(&scope)?.holders.is_empty();
        let text = format!("the users of {copy} may not have reloaded {ROOTS_FILE}");
        has_holders.then_some(Blocker { needs_operator: true, scope, text })
    }

    /// Returns what a root rotation still needs from the task that holds a certificate, if
    /// anything.
    fn task_blocker(
        &self,
        certificate: &TaskCertificateState<'_>,
        phase: Phase,
        now_secs: u64,
    ) -> Option<Blocker> {
        let required_revision = match phase {
            Phase::Distributing { since_index, .. } => since_index,
            Phase::Reissuing | Phase::Stable => {
                // No revision is enough until the task has a certificate from the new root.
                match certificate.record {
                    Some(record) if self.workload.is_under_active_root(record) => record.index,
                    _ => u64::MAX,
                }
            }
        };

        let spec = &certificate.service.spec;
        let scope = spec.name.as_str();
        let node = certificate.task.node;
        let noun = if spec.is_volume() { "volume" } else { "task" };
        let subject = format!("{noun} {} on {}", certificate.task_name(), self.node_name(node));
        let Some(holding) = certificate.holding else {
            return Some(Blocker::temporary(scope, format!("{subject} is starting")));
        };

        // The task must first receive the new files, and then load them.
        let report = &holding.report;
        let is_loaded = report.loaded_revision >= required_revision;
        if !report.error.is_empty() {
            Some(Blocker::for_operator(scope, format!("{subject}: {}", report.error)))
        } else if report.revision < required_revision {
            let text = format!("{subject} has not received the new files");
            Some(Blocker { needs_operator: !self.is_ready(node), scope: scope.to_owned(), text })
        } else if !is_loaded && spec.is_volume() {
            let text = format!("the users of volume {scope} may not have reloaded its files");
            Some(Blocker::for_operator(scope, text))
        } else if !is_loaded && !certificate.grant.notifies() {
            let text = format!("{subject} has no signal or command, and was not restarted");
            Some(Blocker::for_operator(scope, text))
        } else if !is_loaded || now_secs.abs_diff(holding.at_secs) < RELOAD_SECS {
            Some(Blocker::temporary(scope, format!("{subject} is reloading")))
        } else if phase == Phase::Reissuing {
            // Even after a reload, an earlier version of the certificate may still be in use.
            let holders = self.certificate_holders(certificate, now_secs);
            let stale = holders.iter().find(|holder| holder.other_versions().next().is_some())?;
            let text = format!("{subject} still uses an old certificate: {}", stale.reason());
            Some(Blocker::temporary(scope, text))
        } else {
            None
        }
    }

    /// Returns the problems with workload certificates. It visits every task and record.
    pub fn certificate_problems(&self, now_secs: u64) -> CertificateProblems {
        let Some(authority) = &self.workload.authority else {
            return CertificateProblems::default();
        };

        // Find the services whose certificates fail to renew or install, and those that still use
        // a certificate after it was replaced.
        let mut failing = Vec::new();
        let mut unloaded = Vec::new();
        for service in self.services.iter() {
            let certificates: Vec<_> = self.task_certificates(service).collect();
            let is_failing = certificates.iter().any(|certificate| {
                certificate.holding.is_some_and(|holding| !holding.report.error.is_empty())
                    || certificate.record.is_some_and(|record| record.is_overdue(now_secs))
            });
            if is_failing {
                failing.push(service.spec.name.to_string());
            }
            if certificates.iter().any(|held| self.uses_expiring_certificate(held, now_secs)) {
                unloaded.push(service.spec.name.to_string());
            }
        }

        let restored =
            self.acme.keys_after(None).filter(|key| key.block == Some(KeyBlock::Restored));
        let ca_left_secs = authority.signer().expiry_secs.saturating_sub(now_secs);
        CertificateProblems {
            failing,
            unloaded,
            cut_off: self.expired_on_lost_nodes(now_secs),
            overdue: self.overdue_external_certificates(now_secs),
            revoked_keys: self.revoked_keys_with_certificates(now_secs),
            restored_keys: restored.map(|key| (key.spec.scope().to_owned(), key.id)).collect(),
            ca_left_secs: (ca_left_secs < SIGNER_WARN_SECS).then_some(ca_left_secs),
            is_ca_exposed: self.is_exposed_to_former_manager(authority),
            is_rotation_stalled: matches!(authority.phase, Phase::Distributing { .. })
                && now_secs.saturating_sub(authority.changed_secs) > DISTRIBUTION_WARN_SECS,
        }
    }

    /// Returns whether a program may still use a replaced certificate that is revoked, or in the
    /// last quarter of its life.
    pub(in crate::state) fn uses_expiring_certificate(
        &self,
        certificate: &TaskCertificateState<'_>,
        now_secs: u64,
    ) -> bool {
        let is_expiring = |old: &Arc<Record>| old.is_overdue(now_secs) || old.revoked.is_some();
        // Without an open to go by, a program has the certificate that it was last notified of.
        let holding = certificate.holding.filter(|holding| holding.loaded != holding.report.serial);
        let is_unnotified = holding
            .and_then(|holding| self.workload.certificate(holding.loaded?))
            .is_some_and(|old| {
                is_expiring(old) && now_secs.saturating_sub(old.expiry_secs) < UNLOADED_WARN_SECS
            });

        // Holders report a certificate by the first four bytes of its serial number.
        let is_opened_expiring = |start: u32| {
            let service = Some(certificate.service.id);
            let digits = format!("{start:08x}");
            let mut records = self.workload.records.with_prefix(&digits);
            let record = records.find(|record| record.request.requester.service() == service);
            // A record is dropped some time after its certificate has expired.
            record.is_none_or(is_expiring)
        };

        let holders = self.certificate_holders(certificate, now_secs);
        holders.iter().filter(|holder| holder.is_listed()).any(|holder| {
            let has_opened = [HolderState::Stale, HolderState::Opened].contains(&holder.state);
            holder.other_versions().any(is_opened_expiring) || !has_opened && is_unnotified
        })
    }

    /// Finds the expired certificates of tasks that were replaced or given up because their node is
    /// down. If the node is only cut off, they are still running.
    fn expired_on_lost_nodes(&self, now_secs: u64) -> BTreeSet<(String, String)> {
        let expired = self.workload.holdings.values().filter_map(|holding| {
            let task = self.tasks.get(holding.report.task)?;
            let may_run =
                !task.status.state.has_ended() || task.status.state == TaskState::Orphaned;
            // A record is dropped some time after its certificate has expired.
            let record = self.workload.certificate(holding.report.serial?);
            let has_expired = record.is_none_or(|record| record.expiry_secs < now_secs);
            (may_run && has_expired && self.is_unreachable(task.node))
                .then(|| (self.holder_name(task.service), self.node_name(task.node)))
        });
        expired.collect()
    }

    /// Returns the overdue certificates that Coffer does not renew itself. Most clients do not say
    /// which certificate they are renewing, so a later one for the same names counts as a renewal.
    fn overdue_external_certificates(&self, now_secs: u64) -> Vec<(String, String)> {
        let mut overdue = BTreeSet::new();
        for record in self.workload.records.after(None) {
            let request = &record.request;
            let status = self.certificate_status(record, now_secs);
            if request.requester.service().is_some() || !status.is_in_use() {
                continue;
            }
            if status == CertificateStatus::Overdue {
                overdue.insert((request.scope(), &request.names));
            } else {
                overdue.remove(&(request.scope(), &request.names));
            }
        }
        let overdue = overdue.into_iter();
        overdue
            .filter_map(|(scope, names)| Some((scope.to_owned(), names.first()?.to_string())))
            .collect()
    }

    fn is_exposed_to_former_manager(&self, authority: &Authority) -> bool {
        let cas = authority.cas.iter().filter(|ca| ca.is_root() || ca.id == authority.active);
        let mut keys = cas.filter_map(|ca| self.workload.keys.get(&ca.id));
        keys.any(|key| key.index <= self.workload.exposed_index)
    }

    fn revoked_keys_with_certificates(&self, now_secs: u64) -> BTreeSet<(String, ObjectId)> {
        let mut keys = BTreeSet::new();
        for record in self.workload.records.after(None) {
            if let Requester::Acme { key, .. } = record.request.requester
                && self.acme.key(key).is_none_or(|key| key.block == Some(KeyBlock::Revoked))
                && self.certificate_status(record, now_secs).is_accepted()
            {
                keys.insert((record.request.scope().to_owned(), key));
            }
        }
        keys
    }
}

/// Returns a blocker for each user or ACME account that has certificates from the old root. Coffer
/// cannot renew those itself.
fn external_blockers(old: &[&Record]) -> BTreeSet<Blocker> {
    let mut by_requester = BTreeMap::<_, Vec<_>>::new();
    for record in old.iter().filter(|record| record.request.requester.service().is_none()) {
        let requester = (record.request.scope(), record.request.requester_name());
        by_requester.entry(requester).or_default().push(record.serial);
    }

    let blockers = by_requester.into_iter().filter_map(|((scope, requester), serials)| {
        let count = serials.len();
        let noun = if count == 1 { "certificate" } else { "certificates" };
        let first = serials.first()?.to_string();
        let text = format!(
            "{requester} has {count} {noun} from the old root ({scope}), starting with {first:.12}"
        );
        Some(Blocker::for_operator(scope, text))
    });
    blockers.collect()
}
