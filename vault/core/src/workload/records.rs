//! The records of issued certificates, and the quotas that bound their memory.

use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;
use std::sync::Arc;

use coffer_pki::public::KeyDigest;
use coffer_pki::workload::{Name, Revocation, Serial};
use imbl::{OrdMap, OrdSet};

use super::Authority;
use super::limits::{
    ACCOUNT_RECORD_BYTES_MAX, ALL_TEAMS_RECORD_BYTES_MAX, EXPIRED_BYTES_MAX, EXPIRED_KEPT_SECS,
    GUARANTEED_RECORD_BYTES, OWNER_RECORD_BYTES_MAX, RECORD_BYTES_MAX, RENEWAL_MIN_SECS,
    REQUESTER_RECORD_BYTES_MAX, SWEEP_BATCH, TTL_MAX_SECS,
};
use super::request::{CertificateRequest, Owner, Requester, Variables};
use crate::access::{AccessRefusal, IdentityName, Names, RefusalKind, add_authors};
use crate::id::{ObjectId, TaskId};

/// The estimated memory of a record with its index entries, and of each name apart from its text.
const RECORD_BYTES: usize = 640;
const NAME_BYTES: usize = 40;
/// The number of names that a released record keeps.
const RELEASED_NAMES_MAX: usize = 3;
/// The limit of a total that is tracked, but is not a quota.
const UNLIMITED: usize = usize::MAX;
const ANY_ISSUER: ObjectId = ObjectId::MIN;

/// The record of an issued certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub serial: Serial,
    /// The signing CA.
    pub issuer: ObjectId,
    pub key: KeyDigest,
    /// The request, with its key usage filled in.
    pub request: CertificateRequest,
    pub profile_version: u64,
    pub issued_secs: u64,
    pub expiry_secs: u64,
    /// The index of the log entry, which is set when the record is applied.
    pub index: u64,
    pub revoked: Option<Revocation>,
    pub is_replaced: bool,
    /// Whether the certificate has expired and no longer counts against quotas.
    pub is_archived: bool,
    pub charge: Charge,
}

/// The quota that a record counts against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Charge {
    /// That of the request's owner.
    Owner,
    /// That of the team in which the owner, a user, asked for the certificate.
    Team(Names),
    /// None, because an admin has revoked it or its root is gone.
    Released,
}

impl Record {
    /// Returns a placeholder for a certificate whose record was evicted, or lost in a restore, so
    /// that it can be revoked. It applies to every CA, for the longest possible lifetime.
    /// Only the serial number is known, so the key and request are blank, and no quota is charged.
    pub(crate) fn unlisted(serial: Serial, now_secs: u64) -> Self {
        Self {
            serial,
            issuer: ANY_ISSUER,
            key: KeyDigest::from_bytes([0; 32]),
            request: CertificateRequest {
                profile: String::new(),
                requester: Requester::User,
                owner: "an unknown requester".to_owned(),
                variables: Variables::default(),
                names: Vec::new(),
                usage: None,
                ttl_secs: None,
                replaces: None,
            },
            profile_version: 0,
            issued_secs: now_secs,
            expiry_secs: now_secs.saturating_add(TTL_MAX_SECS),
            index: 0,
            revoked: None,
            is_replaced: false,
            is_archived: false,
            charge: Charge::Released,
        }
    }

    /// Returns a window between half and two thirds of the lifetime. The random serial number
    /// determines its position, which spreads out the renewal of certificates issued together.
    pub fn renewal_window(&self) -> Range<u64> {
        let lifetime = self.expiry_secs.saturating_sub(self.issued_secs);
        let random = self.serial.bytes().last_chunk().copied().map_or(0, u64::from_be_bytes);
        let offset = (lifetime / 2).saturating_add(random.checked_rem(lifetime / 7).unwrap_or(0));
        let start = self.issued_secs.saturating_add(offset.max(RENEWAL_MIN_SECS));
        start..start.saturating_add((lifetime / 42).max(1))
    }

    /// Returns whether less than a quarter of the lifetime is left.
    pub fn is_overdue(&self, now_secs: u64) -> bool {
        self.expiry_secs.saturating_sub(now_secs)
            <= self.expiry_secs.saturating_sub(self.issued_secs) / 4
    }

    /// Returns whether the certificate was issued by a clock that was far ahead of `now_secs`.
    pub(crate) fn is_future(&self, now_secs: u64) -> bool {
        self.issued_secs.saturating_sub(super::limits::CLOCK_SKEW_SECS) > now_secs
    }

    /// Returns the record's position in a listing.
    pub fn position(&self) -> (u64, Serial) {
        (self.expiry_secs, self.serial)
    }

    fn memory_bytes(&self) -> usize {
        let bytes = |name: &Name| match name {
            Name::Dns(name) => name.as_str().len().saturating_add(NAME_BYTES),
            Name::Ip(_) => NAME_BYTES,
        };
        self.request.names.iter().map(bytes).fold(RECORD_BYTES, usize::saturating_add)
    }

    /// Returns the team or user that pays for the record, or an empty string for root.
    fn payer(&self) -> String {
        match &self.charge {
            Charge::Team(team) => Owner::Team(team.as_str()).to_string(),
            Charge::Owner | Charge::Released => self.request.owner.clone(),
        }
    }

    /// Returns whether the certificate belongs to a team, user, service or ACME key, given as in
    /// `team shop-*`.
    pub fn belongs_to(&self, requester: &str) -> bool {
        self.request.owner == requester
            || self.payer() == requester
            || self.request.requester_name() == requester
            || self.request.account().is_some_and(|account| account == requester)
    }

    /// Returns whether the record may be dropped once it is replaced.
    fn is_disposable(&self) -> bool {
        self.request.requester.service().is_some()
            && self.revoked.is_none()
            && !self.is_archived
            && self.charge != Charge::Released
    }

    /// Returns the service and team that may drop this record when their quota is full. Otherwise,
    /// a crash loop would block their renewals until its certificates had expired.
    fn evictable_for(&self) -> impl Iterator<Item = String> {
        let request = (self.is_replaced && self.is_disposable()).then_some(&self.request);
        request
            .into_iter()
            .flat_map(|request| request.account().into_iter().chain([request.owner.clone()]))
    }

    /// Returns the task and grant, if this is the latest certificate for a task's own key.
    fn latest_of_task(&self) -> Option<(TaskId, ObjectId)> {
        let Requester::Task { task, grant, .. } = self.request.requester else { return None };
        (!self.is_replaced).then_some((task, grant))
    }

    /// Returns the totals that the record counts toward, each with its limit in bytes. Archived and
    /// released records are tracked, but count against no quota.
    fn totals(&self) -> Vec<(Total, usize)> {
        if self.is_archived {
            return vec![(Total::Archived, UNLIMITED)];
        }

        let mut totals = vec![(Total::Issuer(self.issuer), UNLIMITED)];
        if self.charge == Charge::Released {
            return totals;
        }

        totals.push((Total::Charged(self.issuer), UNLIMITED));
        if let Requester::Acme { account, .. } = self.request.requester {
            totals.push((Total::Of(format!("ACME account {account}")), ACCOUNT_RECORD_BYTES_MAX));
        }
        if let Some(requester) = self.request.account() {
            totals.push((Total::Of(requester), REQUESTER_RECORD_BYTES_MAX));
        }
        if let Charge::Team(team) = &self.charge {
            // One member must not be able to use up the whole team's quota.
            let member = format!("{} in team {team}", self.request.owner);
            totals.push((Total::Of(member), REQUESTER_RECORD_BYTES_MAX));
        }

        // The root user, and its services outside any team, get the limit of the whole cluster.
        let is_root_user = self.request.owner.is_empty();
        let max_bytes = if is_root_user { RECORD_BYTES_MAX } else { OWNER_RECORD_BYTES_MAX };
        totals.push((Total::Payer(self.payer()), max_bytes));

        totals.extend(self.evictable_for().map(|name| (Total::Evictable(name), UNLIMITED)));
        totals.push((Total::Unexpired, UNLIMITED));
        totals
    }
}

/// A group of records whose combined memory usage is tracked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Total {
    Unexpired,
    Archived,
    Issuer(ObjectId),
    Of(String),
    Evictable(String),
    /// The records of a signing CA that count against a quota.
    Charged(ObjectId),
    Payer(String),
}

impl Total {
    /// Returns whose quota this is, if it is one.
    fn name(&self) -> Option<&str> {
        if let Self::Of(name) | Self::Payer(name) = self { Some(name) } else { None }
    }
}

/// All records, with their indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    by_serial: OrdMap<Serial, Arc<Record>>,
    unexpired: OrdSet<(u64, Serial)>,
    archived: OrdSet<(u64, Serial)>,
    revoked: OrdSet<Serial>,
    /// The records that each service and team may drop, oldest first.
    evictable: OrdMap<(String, u64), Serial>,
    by_task: OrdMap<(TaskId, ObjectId), Serial>,
    bytes: OrdMap<Total, usize>,
    /// The authors of each removed service that still has records. They may have copied its keys.
    pub former_authors: OrdMap<String, Vec<IdentityName>>,
}

impl Records {
    pub fn get(&self, serial: Serial) -> Option<&Arc<Record>> {
        self.by_serial.get(&serial)
    }

    /// Returns the records after a position, ordered by expiry.
    pub fn after(&self, position: Option<(u64, Serial)>) -> impl Iterator<Item = &Arc<Record>> {
        let range = (position.map_or(Unbounded, Excluded), Unbounded);
        let positions = self.archived.range(range).chain(self.unexpired.range(range));
        positions.filter_map(|(_, serial)| self.get(*serial))
    }

    /// Returns the records whose serial numbers start with these lowercase hexadecimal digits.
    pub fn with_prefix(&self, digits: &str) -> impl Iterator<Item = &Arc<Record>> {
        let [first, last] = [format!("{digits:0<40}"), format!("{digits:f<40}")];
        let bounds = Serial::parse(&first).zip(Serial::parse(&last)).into_iter();
        bounds
            .flat_map(|(first, last)| self.by_serial.range(first..=last))
            .map(|(_, record)| record)
    }

    /// Returns the entries for a signing CA's revocation list.
    pub fn revoked_by(&self, issuer: ObjectId) -> impl Iterator<Item = Revocation> {
        let records = self.revoked.iter().filter_map(|serial| self.get(*serial));
        records
            .filter(move |record| [issuer, ANY_ISSUER].contains(&record.issuer))
            .filter_map(|record| record.revoked)
    }

    pub fn unexpired_count(&self) -> usize {
        self.unexpired.len()
    }

    pub(crate) fn has_unexpired_from(&self, issuer: ObjectId) -> bool {
        self.bytes.contains_key(&Total::Issuer(issuer))
    }

    /// Returns the bytes that each team or user other than root is charged.
    pub(crate) fn usage_by_owner(&self) -> impl Iterator<Item = (&str, usize)> {
        let payers = self.bytes.range((Excluded(Total::Payer(String::new())), Unbounded));
        payers.filter_map(|(total, bytes)| Some((total.name()?, *bytes)))
    }

    /// Returns the records that count against a quota and match a predicate.
    pub fn charged(&self, matches: impl Fn(&Record) -> bool) -> Vec<Serial> {
        let records = self
            .by_serial
            .values()
            .filter(|record| !record.is_archived && record.charge != Charge::Released);
        records.filter(|record| matches(record)).map(|record| record.serial).collect()
    }

    /// Returns the records that still count against a quota although their CA is gone.
    pub fn untrusted(&self, authority: &Authority) -> Vec<Serial> {
        let mut totals =
            self.bytes.range(Total::Charged(ObjectId::MIN)..Total::Payer(String::new()));
        let is_gone = |issuer: ObjectId| authority.ca(issuer).is_none();
        if totals.any(|(total, _)| matches!(total, Total::Charged(issuer) if is_gone(*issuer))) {
            self.charged(|record| is_gone(record.issuer))
        } else {
            Vec::new()
        }
    }

    /// Returns the limits for a new record. Once the shared space is full, its payer may keep what
    /// it has, and grow to its guaranteed share.
    fn limits(&self, record: &Record) -> Vec<(Total, usize)> {
        let mut limits = record.totals();
        let all_bytes = self.used_bytes(&Total::Unexpired);
        let all_teams_bytes =
            all_bytes.saturating_sub(self.used_bytes(&Total::Payer(String::new())));
        let is_root = record.request.owner.is_empty();
        if all_bytes < RECORD_BYTES_MAX && (is_root || all_teams_bytes < ALL_TEAMS_RECORD_BYTES_MAX)
        {
            return limits;
        }
        let payers = if is_root { 1 } else { self.usage_by_owner().count() };
        let guaranteed = GUARANTEED_RECORD_BYTES.checked_div(payers).unwrap_or(usize::MAX);
        for (total, max) in limits.iter_mut().filter(|(total, _)| matches!(total, Total::Payer(_)))
        {
            *max = self.used_bytes(total).max(guaranteed).min(*max);
        }
        limits
    }

    /// Rejects a record that would exceed a quota.
    pub fn require_capacity(&self, record: &Record) -> Result<(), AccessRefusal> {
        let replaced = record.request.replaces.and_then(|serial| self.get(serial));
        let replaced = replaced.filter(|old| {
            old.is_disposable() && !old.is_replaced && old.request.owner == record.request.owner
        });
        let bytes =
            record.memory_bytes().saturating_sub(replaced.map_or(0, |old| old.memory_bytes()));
        for (total, max) in self.limits(record) {
            let Some(name) = total.name() else { continue };
            let spare = self.used_bytes(&Total::Evictable(name.to_owned()));
            if self.used_bytes(&total).saturating_sub(spare).saturating_add(bytes) > max {
                return Err(RefusalKind::Full.with_message(format!(
                    "{} has too many unexpired certificates: their records fill its share of {} MiB. Wait until some expire, or ask an admin to free the space: coffer cert revoke --requester",
                    if name.is_empty() { "root" } else { name },
                    max.div_ceil(1 << 20)
                )));
            }
        }
        Ok(())
    }

    /// Frees a record's share of the quotas, and most of its memory.
    pub(crate) fn release(&mut self, serial: Serial, revocation: Option<Revocation>) {
        self.update(serial, |record| {
            record.charge = Charge::Released;
            record.revoked = record.revoked.or(revocation);
            record.request.names.truncate(RELEASED_NAMES_MAX);
            record.request.names.shrink_to_fit();
        });
    }

    /// Adds a new certificate, marks the ones that it replaces, and evicts records to make room.
    pub(crate) fn add(&mut self, record: Record) {
        let previous = record.latest_of_task().and_then(|task| self.by_task.get(&task).copied());
        for serial in record.request.replaces.into_iter().chain(previous) {
            self.mark_replaced(serial);
        }
        let totals = self.limits(&record);
        self.insert(record);
        for (total, max) in totals {
            while self.used_bytes(&total) > max
                && let Some(serial) = self.next_to_evict(&total)
                && let Some(evicted) = self.get(serial).cloned()
            {
                self.remove(serial);
                self.forget_unused_authors(&evicted);
            }
        }
    }

    /// Remembers the authors of a service that is being removed, if it has any records.
    pub(crate) fn keep_authors(&mut self, requester: String, authors: &[IdentityName]) {
        if !authors.is_empty() && self.used_bytes(&Total::Of(requester.clone())) > 0 {
            add_authors(self.former_authors.entry(requester).or_default(), authors);
        }
    }

    fn forget_unused_authors(&mut self, record: &Record) {
        if !self.former_authors.is_empty()
            && let Some(requester) = record.request.account()
            && self.used_bytes(&Total::Of(requester.clone())) == 0
        {
            self.former_authors.remove(&requester);
        }
    }

    pub(crate) fn mark_replaced(&mut self, serial: Serial) {
        self.update(serial, |record| record.is_replaced = true);
    }

    /// Marks the certificates of a task that is gone as replaced.
    pub(crate) fn mark_task_replaced(&mut self, task: TaskId) {
        let serials =
            self.by_task.range((task, ObjectId::MIN)..).take_while(|(key, _)| key.0 == task);
        for serial in serials.map(|(_, serial)| *serial).collect::<Vec<_>>() {
            self.mark_replaced(serial);
        }
    }

    /// Adds a record, or replaces the one with the same serial number.
    pub fn insert(&mut self, record: Record) {
        self.remove(record.serial);
        for (total, _) in record.totals() {
            let used = self.bytes.entry(total).or_default();
            *used = used.saturating_add(record.memory_bytes());
        }
        let index = if record.is_archived { &mut self.archived } else { &mut self.unexpired };
        index.insert(record.position());
        self.revoked.extend(record.revoked.map(|_| record.serial));
        self.evictable
            .extend(record.evictable_for().map(|name| ((name, record.index), record.serial)));
        self.by_task.extend(record.latest_of_task().map(|task| (task, record.serial)));
        self.forget_unused_authors(&record);
        self.by_serial.insert(record.serial, Arc::new(record));
    }

    pub(crate) fn update(&mut self, serial: Serial, change: impl FnOnce(&mut Record)) {
        if let Some(mut record) = self.get(serial).map(|existing| Record::clone(existing)) {
            change(&mut record);
            self.insert(record);
        }
    }

    pub fn needs_sweep(&self, now_secs: u64, is_on_hold: bool) -> bool {
        self.next_to_drop(now_secs, is_on_hold).or_else(|| self.next_to_archive(now_secs)).is_some()
    }

    /// Archives a batch of expired records, and drops the oldest archived ones.
    pub(crate) fn sweep(&mut self, now_secs: u64, is_on_hold: bool) {
        for _ in 0..SWEEP_BATCH {
            if let Some(serial) = self.next_to_drop(now_secs, is_on_hold) {
                self.remove(serial);
            } else if let Some(serial) = self.next_to_archive(now_secs) {
                self.update(serial, |record| record.is_archived = true);
            }
        }
    }

    /// Returns whether a record was archived although it has not expired by `now_secs`.
    pub(crate) fn has_archived_until(&self, now_secs: u64) -> bool {
        self.archived.get_max().is_some_and(|(expiry_secs, _)| *expiry_secs >= now_secs)
    }

    /// Takes the records that have not expired by `now_secs` back out of the archive.
    pub(crate) fn unarchive(&mut self, now_secs: u64) {
        for (expiry_secs, serial) in self.archived.clone() {
            if expiry_secs >= now_secs {
                self.update(serial, |record| record.is_archived = false);
            }
        }
    }

    fn next_to_evict(&self, total: &Total) -> Option<Serial> {
        let name = total.name()?.to_owned();
        let mut serials = self.evictable.range((name.clone(), 0)..=(name, u64::MAX));
        serials.next().map(|(_, serial)| *serial)
    }

    fn next_to_archive(&self, now_secs: u64) -> Option<Serial> {
        let (expiry_secs, serial) = *self.unexpired.get_min()?;
        (expiry_secs < now_secs).then_some(serial)
    }

    fn next_to_drop(&self, now_secs: u64, is_on_hold: bool) -> Option<Serial> {
        let (expiry_secs, serial) = *self.archived.get_min()?;
        if is_on_hold {
            // The archived records may not have expired, so they can use all the free space.
            let used = self
                .used_bytes(&Total::Archived)
                .saturating_add(self.used_bytes(&Total::Unexpired));
            return (used > EXPIRED_BYTES_MAX + RECORD_BYTES_MAX).then_some(serial);
        }
        let is_old = expiry_secs.saturating_add(EXPIRED_KEPT_SECS) < now_secs;
        (is_old || self.used_bytes(&Total::Archived) > EXPIRED_BYTES_MAX).then_some(serial)
    }

    fn used_bytes(&self, total: &Total) -> usize {
        self.bytes.get(total).copied().unwrap_or(0)
    }

    fn remove(&mut self, serial: Serial) {
        let Some(record) = self.get(serial).cloned() else { return };
        for (total, _) in record.totals() {
            match self.used_bytes(&total).saturating_sub(record.memory_bytes()) {
                0 => self.bytes.remove(&total),
                remaining => self.bytes.insert(total, remaining),
            };
        }
        for name in record.evictable_for() {
            self.evictable.remove(&(name, record.index));
        }
        if let Some(task) = record.latest_of_task() {
            self.by_task.remove(&task);
        }
        self.by_serial.remove(&serial);
        self.unexpired.remove(&record.position());
        self.archived.remove(&record.position());
        self.revoked.remove(&serial);
    }
}
