//! Keeps one caller from evicting the records of others.
//!
//! A full log drops its oldest records, whoever filled it. Before it does, they are copied to a
//! second log, in which each caller has a fixed share. A caller who floods uses up only its own.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

use coffer_core::audit::Log;
use coffer_os::counted_as;
use coffer_storage::log::{BATCH_ALIGN, LogError};

use super::Record;
use super::chain::{Chain, Writer};
use super::files::Home;

/// The size of a log, divided by this, is the room for its rescued records.
const ROOM_SHARE: u64 = 2;
/// Eight files: a log is dropped file by file.
const ROOM_LEAST: u64 = 16 << 20;
/// That room, divided by this, is the share of one caller.
const CALLER_SHARE: u64 = 8;
/// Records that are in memory at once.
const RECORDS_AT_ONCE: u64 = 1_024;

/// The rescued records of one log.
pub(super) struct Rescue {
    pub writer: Writer,
    room: u64,
    used: BTreeMap<Caller, Usage>,
    /// The newest record at the start. After a crash, its original may not be dropped yet.
    newest: Option<Record>,
}

/// Whose share a record takes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    Cluster,
    Identity(String),
    /// The name in a certificate of `--tls-ca`.
    Client(String),
    /// All strangers have the same number.
    User(u32),
}

/// What one caller's rescued records take.
#[derive(Default)]
struct Usage {
    records: u64,
    /// With the padding of the blocks that they were written in, since the start.
    bytes: u64,
}

impl Usage {
    fn add(&mut self, record: &Record) {
        self.records += 1;
        self.bytes += u64::try_from(record.encode(&[0; 32]).len()).unwrap_or(0);
    }

    /// Gives back the average, because a record does not know its padding.
    fn remove_one(&mut self) {
        self.bytes -= self.bytes.checked_div(self.records).unwrap_or(0);
        self.records = self.records.saturating_sub(1);
    }
}

fn caller_of(record: &Record) -> Caller {
    match (&record.attribution.identity, &record.actor.client) {
        (identity, _) if !identity.is_empty() => Caller::Identity(identity.clone()),
        _ if record.has_no_caller() => Caller::Cluster,
        (_, Some(client)) => Caller::Client(client.name().to_owned()),
        _ if record.actor.uid == 0 || record.actor.address.is_some() => {
            Caller::User(record.actor.uid)
        }
        _ => Caller::User(counted_as(record.actor.uid)),
    }
}

/// Reads records in parts, so that a long range takes little memory.
fn in_parts(
    chain: &Chain,
    numbers: RangeInclusive<u64>,
) -> impl Iterator<Item = io::Result<Vec<Record>>> {
    let (first, last) = numbers.into_inner();
    let starts = std::iter::successors(Some(first), |first| Some(first + RECORDS_AT_ONCE));
    let starts = starts.take_while(move |first| *first <= last);
    starts.map(move |first| chain.records(first..=last.min(first + RECORDS_AT_ONCE - 1)))
}

impl Rescue {
    pub(super) fn open(home: &Home, log: Log, max_bytes: u64) -> Result<Self, LogError> {
        let writer = home.open_rescued(log, &mut |_| {})?;
        let (mut used, mut newest) = (BTreeMap::<_, Usage>::new(), None);
        // Opening also shows records that were dropped, so they are counted here.
        for part in in_parts(&writer.chain, writer.chain.numbers()) {
            for record in part.map_err(super::files::failed("reading"))? {
                used.entry(caller_of(&record)).or_default().add(&record);
                newest = Some(record);
            }
        }
        Ok(Self { writer, room: (max_bytes / ROOM_SHARE).max(ROOM_LEAST), used, newest })
    }

    /// Copies those of the records whose callers have room left.
    pub(super) fn save(&mut self, from: &Chain, numbers: RangeInclusive<u64>) -> io::Result<()> {
        let first = self.first_unsaved(from, numbers.clone())?;
        for part in in_parts(from, first..=*numbers.end()) {
            let mut records = part?;
            // A flood causes many of these notices, and the log's first record says as much.
            records.retain(|record| !record.is_drop_notice() && self.charge(record));
            // Each write is padded to a block. Otherwise single records could fill the room for less.
            if let Some(last) = records.last() {
                self.used.entry(caller_of(last)).or_default().bytes +=
                    u64::try_from(BATCH_ALIGN).unwrap_or(0);
            }
            self.writer.append(&records.iter().collect::<Vec<_>>());
        }
        Ok(())
    }

    /// Counts a record for its caller, unless that has used its share.
    fn charge(&mut self, record: &Record) -> bool {
        let used = self.used.entry(caller_of(record)).or_default();
        let fits = used.bytes < self.room / CALLER_SHARE;
        if fits {
            used.add(record);
        }
        fits
    }

    fn first_unsaved(&mut self, from: &Chain, numbers: RangeInclusive<u64>) -> io::Result<u64> {
        let Some(newest) = self.newest.take() else { return Ok(*numbers.start()) };
        let is_newest = |one: &Record| Record { number: newest.number, ..one.clone() } == newest;
        for part in in_parts(from, numbers.clone()) {
            if let Some(original) = part?.into_iter().find(is_newest) {
                return Ok(original.number + 1);
            }
        }
        Ok(*numbers.start())
    }

    /// Drops what is too old or has no room, and gives those bytes back to their callers.
    pub(super) fn expire(&mut self, oldest_secs: u64) -> io::Result<()> {
        let (first, old) = self.writer.older_than(oldest_secs).into_inner();
        let last = old.max(*self.writer.beyond(self.room).end());
        if first > last {
            return Ok(());
        }
        for part in in_parts(&self.writer.chain, first..=last) {
            for record in part? {
                self.used.entry(caller_of(&record)).or_default().remove_one();
            }
        }
        self.used.retain(|_, used| used.records > 0);
        self.writer.drop_up_to(last);
        Ok(())
    }
}
