//! Prevents one caller from evicting other callers' records.
//!
//! A full log drops its oldest records, regardless of who filled it. They are first copied to a
//! second log in which each caller has a fixed share, so a flood exhausts only the flooding
//! caller's share. A user's own changes are kept even beyond that; see `pacing`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::{fmt, io};

use coffer_core::audit::Log;
use coffer_os::accounting_uid;
use coffer_storage::log::{BATCH_ALIGN, LogError};

use super::Record;
use super::chain::{Chain, Writer};
use super::files::AuditDirectory;

/// The rescue log's capacity is the main log's size limit divided by this.
const CAPACITY_DIVISOR: u64 = 2;
/// The rescue log's minimum capacity. It equals eight files, because space is freed a whole file at
/// a time.
const CAPACITY_MIN: u64 = 16 << 20;
/// Each caller may use at most `1 / CALLER_SHARE` of the rescue log's capacity.
const CALLER_SHARE: u64 = 8;
/// The number of records to hold in memory at a time.
const RECORDS_AT_ONCE: u64 = 1_024;

/// The second log that preserves records dropped from a full log, with each caller's usage of it.
pub(super) struct RescueLog {
    pub writer: Writer,
    capacity: u64,
    /// The additional space for changes that exceed their callers' shares.
    overflow_capacity: u64,
    used: BTreeMap<Caller, Usage>,
    /// The newest rescued record at startup. After a crash, its original may still be in the main
    /// log.
    newest: Option<Record>,
}

/// The caller whose share a record is charged to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Cluster,
    Identity(String),
    /// An identity's changes to Consul's keys, which must not evict its own reads of secrets.
    KeyWriter(String),
    /// The cluster's work for an identity or a team, such as its scheduled rounds.
    Automatic(String),
    /// The name in a client certificate signed by `--tls-ca`.
    Client(String),
    /// A user ID. All unauthenticated callers share the same one.
    User(u32),
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            Self::Identity(name)
            | Self::KeyWriter(name)
            | Self::Client(name)
            | Self::Automatic(name) => write!(f, "{}", name.escape_debug()),
            Self::User(uid) => write!(f, "local user {uid}"),
        }
    }
}

/// Returns the space for all callers' shares, given the main log's size limit.
pub(super) fn capacity(max_bytes: u64) -> u64 {
    (max_bytes / CAPACITY_DIVISOR).max(CAPACITY_MIN)
}

pub(super) fn share_bytes(max_bytes: u64) -> u64 {
    capacity(max_bytes) / CALLER_SHARE
}

/// The space used by one caller's rescued records.
#[derive(Default)]
struct Usage {
    records: u64,
    /// The total size of the records. For records written since startup, it includes block padding.
    bytes: u64,
}

impl Usage {
    fn add(&mut self, record: &Record) {
        self.records += 1;
        self.bytes += record.stored_bytes();
    }

    /// Removes one record from the totals. It subtracts the average record size, because padding is
    /// not tracked per record.
    fn remove_one(&mut self) {
        self.bytes -= self.bytes.checked_div(self.records).unwrap_or(0);
        self.records = self.records.saturating_sub(1);
    }
}

pub(super) fn caller_of(record: &Record) -> Caller {
    match (&record.attribution.identity, &record.actor.client) {
        (identity, _) if record.changes_consul_keys() => Caller::KeyWriter(identity.clone()),
        (identity, _) if !identity.is_empty() && record.has_no_caller() => {
            Caller::Automatic(identity.clone())
        }
        (identity, _) if !identity.is_empty() => Caller::Identity(identity.clone()),
        _ if record.has_no_caller() => Caller::Cluster,
        (_, Some(client)) => Caller::Client(client.name().to_owned()),
        _ if record.actor.uid == 0 || record.actor.address.is_some() => {
            Caller::User(record.actor.uid)
        }
        _ => Caller::User(accounting_uid(record.actor.uid)),
    }
}

/// Reads records in chunks, so that a long range uses little memory.
fn read_in_chunks(
    chain: &Chain,
    numbers: RangeInclusive<u64>,
) -> impl Iterator<Item = io::Result<Vec<Record>>> {
    let (first, last) = numbers.into_inner();
    let starts = std::iter::successors(Some(first), |first| Some(first + RECORDS_AT_ONCE));
    let starts = starts.take_while(move |first| *first <= last);
    starts.map(move |first| chain.records(first..=last.min(first + RECORDS_AT_ONCE - 1)))
}

impl RescueLog {
    pub(super) fn open(
        audit_dir: &AuditDirectory,
        log: Log,
        max_bytes: u64,
        on_record: &mut dyn FnMut(&Record),
    ) -> Result<Self, LogError> {
        let writer = audit_dir.open_rescued(log, &mut |_| {})?;
        let mut used = BTreeMap::<_, Usage>::new();
        let mut newest = None;
        // Count in a separate pass, because opening the log also visits dropped records.
        for chunk in read_in_chunks(&writer.chain, writer.chain.numbers()) {
            for record in chunk.map_err(super::files::io_error("reading"))? {
                used.entry(caller_of(&record)).or_default().add(&record);
                on_record(&record);
                newest = Some(record);
            }
        }
        Ok(Self {
            writer,
            capacity: capacity(max_bytes),
            overflow_capacity: if log == Log::Changes { capacity(max_bytes) } else { 0 },
            used,
            newest,
        })
    }

    /// Copies the records whose callers have not used up their share.
    pub(super) fn save(&mut self, from: &Chain, numbers: RangeInclusive<u64>) -> io::Result<()> {
        let first = self.first_unsaved(from, numbers.clone())?;
        for chunk in read_in_chunks(from, first..=*numbers.end()) {
            let mut records = chunk?;
            // Skip the notices about dropped records. A flood produces many of them, and the number
            // of the log's first record already shows what was dropped.
            records.retain(|record| !record.is_drop_notice() && self.charge(record));
            // Each write is padded to a full block. Charge the caller for the padding, or it could
            // fill the log with small writes without using up its share.
            if let Some(last) = records.last() {
                self.used.entry(caller_of(last)).or_default().bytes +=
                    u64::try_from(BATCH_ALIGN).unwrap_or(0);
            }
            self.writer.append(&records.iter().collect::<Vec<_>>());
        }
        Ok(())
    }

    /// Charges a record to its caller. Returns false if the caller's share is used up.
    fn charge(&mut self, record: &Record) -> bool {
        let usage = self.used.entry(caller_of(record)).or_default();
        let may_overflow = self.overflow_capacity > 0 && record.is_paced();
        let has_capacity = may_overflow || usage.bytes < self.capacity / CALLER_SHARE;
        if has_capacity {
            usage.add(record);
        }
        has_capacity
    }

    fn first_unsaved(&mut self, from: &Chain, numbers: RangeInclusive<u64>) -> io::Result<u64> {
        let Some(newest) = self.newest.take() else { return Ok(*numbers.start()) };
        let is_newest =
            |record: &Record| Record { number: newest.number, ..record.clone() } == newest;
        for chunk in read_in_chunks(from, numbers.clone()) {
            if let Some(original) = chunk?.into_iter().find(is_newest) {
                return Ok(original.number + 1);
            }
        }
        Ok(*numbers.start())
    }

    /// Drops records that have expired or no longer fit, and credits the space back to their
    /// callers.
    pub(super) fn expire(&mut self, oldest_secs: u64) -> io::Result<()> {
        let (first, last_expired) = self.writer.older_than(oldest_secs).into_inner();
        let last = last_expired
            .max(*self.writer.excess_records(self.capacity + self.overflow_capacity).end());
        if first > last {
            return Ok(());
        }
        for chunk in read_in_chunks(&self.writer.chain, first..=last) {
            for record in chunk? {
                self.used.entry(caller_of(&record)).or_default().remove_one();
            }
        }
        self.used.retain(|_, usage| usage.records > 0);
        self.writer.drop_up_to(last);
        Ok(())
    }
}
