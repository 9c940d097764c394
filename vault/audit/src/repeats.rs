//! Counts repeated reads of secrets, so that polling clients fill neither the Raft log nor the
//! audit log.
//!
//! A read that went through the Raft log opens a window. Until the window closes, the same read
//! only adds to one counted record. A crash can lose that count, but never the first read.
//! The first read from each further source, which is an address with a login, also goes through the
//! Raft log, so that a thief cannot hide among the owner's polls.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use coffer_core::audit::attribution::Attribution;
use coffer_core::id::ObjectId;
use coffer_core::limits::READS;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::command::Actor;
use coffer_core::time::Timestamp;
use coffer_core::token_bucket::{Rate, TokenBucket};
use coffer_pki::public::KeyDigest;

use super::Record;

const WINDOW_SECS: u64 = 60;
/// The window for a caller that has used over half of its read allowance. Each window costs one
/// read, so longer ones let it poll more secrets without writing more records.
const LONG_WINDOW_SECS: u64 = 3_600;
/// The limit on versions in all open windows. Further reads go through the Raft log each time.
const VERSIONS_MAX: usize = 100_000;
const CALLER_VERSIONS_MAX: usize = VERSIONS_MAX / 5;
/// The limit on counts that are written for a query before their window closes. Without it, a
/// caller could alternate reads and queries to fill the log.
const EARLY_RECORDS: Rate = Rate { burst: 1_000, every_secs: 10 };

/// How many first reads from further sources are recorded for a caller in a long window. After
/// that, only one read of each source is recorded, up to the second limit.
const SOURCE_READS_MAX: usize = 3_000;
const SOURCES_MAX: usize = 4_000;
/// The limit for all callers together.
const ALL_SOURCES_MAX: usize = 500_000;
const TOO_MANY_SOURCES: &str =
    "includes reads from more addresses or logins than can be recorded one by one";

/// How a read relates to earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    First,
    /// The first read from another address or login.
    NewSource,
    Repeat,
}

/// The details that two reads must share for one to be a repeat of the other.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadKey {
    versions: Vec<(ObjectId, u32)>,
    call: u16,
    identity: Option<ObjectId>,
    uid: u32,
    login_user: Option<Arc<str>>,
    /// The name and serial number of a `--tls-ca` client's certificate.
    client: Option<(String, Vec<u8>)>,
}

impl ReadKey {
    pub fn new(actor: &Actor, identity: Option<ObjectId>, versions: Vec<(ObjectId, u32)>) -> Self {
        let certificate = actor.client.as_ref();
        let client = certificate.map(|client| (client.name().to_owned(), client.serial().to_vec()));
        let login_user = actor.login_user.clone();
        Self { versions, call: actor.call, identity, uid: actor.uid, login_user, client }
    }
}

/// The caller that a read was charged to, and how many reads it has left. Root is exempt.
#[derive(Clone, Copy)]
pub struct ReadAllowance {
    pub caller: LimitKey,
    pub left: u64,
}

/// The open windows of all callers.
pub(super) struct RepeatCounter {
    windows: BTreeMap<ReadKey, Window>,
    versions: usize,
    versions_by_caller: BTreeMap<Option<LimitKey>, usize>,
    early: TokenBucket,
    swept_at_secs: u64,
    sources: Sources,
    /// It is keyed, so that a caller cannot choose a session that collides with another.
    hasher: RandomState,
}

/// The further sources that have been recorded in the current long window.
#[derive(Default)]
struct Sources {
    /// For each caller, the hashes of its recorded sources, and of their reads.
    by_caller: BTreeMap<Option<LimitKey>, BTreeSet<u64>>,
    /// The number of hashes of all callers.
    count: usize,
    since_secs: u64,
}

struct Window {
    caller: Option<LimitKey>,
    /// The hash of the source that opened the window.
    source: u64,
    opened_at_secs: u64,
    length_secs: u64,
    counted: Option<Box<Record>>,
}

impl Window {
    fn is_open(&self, now_secs: u64) -> bool {
        now_secs.abs_diff(self.opened_at_secs) < self.length_secs
    }
}

impl Default for RepeatCounter {
    fn default() -> Self {
        let early = TokenBucket::new(EARLY_RECORDS, 0);
        Self {
            windows: BTreeMap::new(),
            versions: 0,
            versions_by_caller: BTreeMap::new(),
            early,
            swept_at_secs: 0,
            sources: Sources::default(),
            hasher: RandomState::new(),
        }
    }
}

impl RepeatCounter {
    fn source_of(&self, actor: &Actor) -> u64 {
        self.hasher.hash_one((actor.address, actor.key.as_ref().map(KeyDigest::bytes)))
    }

    /// Notes a read that went through the Raft log, so that its repeats are only counted. This
    /// opens a window if there is room, or adds a source to the open one. If it replaces a closed
    /// window that has counted repeats, it returns their record, which the caller must queue.
    pub(super) fn open(
        &mut self,
        key: ReadKey,
        actor: &Actor,
        allowance: Option<ReadAllowance>,
        now_secs: u64,
    ) -> Option<Record> {
        // A caller that is running out of reads gets longer windows.
        let is_low = allowance.is_some_and(|allowance| allowance.left < u64::from(READS.burst / 2));
        let length_secs = if is_low { LONG_WINDOW_SECS } else { WINDOW_SECS };
        let source = self.source_of(actor);

        match self.windows.get_mut(&key) {
            Some(window) if window.is_open(now_secs) => {
                // Remember this read from this source, and the source itself. Past
                // `SOURCE_READS_MAX`, the remaining room is kept for sources.
                let recorded = self.sources.by_caller.entry(window.caller).or_default();
                if recorded.len() < SOURCE_READS_MAX {
                    let read = self.hasher.hash_one((source, &key));
                    self.sources.count += usize::from(recorded.insert(read));
                }
                self.sources.count += usize::from(recorded.insert(source));
                return None;
            }
            // The window has closed but has not been removed yet, so reuse it.
            Some(window) => {
                window.source = source;
                window.opened_at_secs = now_secs;
                window.length_secs = length_secs;
                return window.counted.take().map(|record| *record);
            }
            None => {}
        }

        // Without a window, each further read goes through the Raft log.
        let caller = allowance.map(|allowance| allowance.caller);
        let added = key.versions.len();
        let caller_total = self.versions_by_caller.get(&caller).unwrap_or(&0) + added;
        let fits = caller_total <= CALLER_VERSIONS_MAX && self.versions + added <= VERSIONS_MAX;
        if added > 0 && fits {
            self.versions += added;
            self.versions_by_caller.insert(caller, caller_total);
            let window =
                Window { caller, source, opened_at_secs: now_secs, length_secs, counted: None };
            self.windows.insert(key, window);
        }
        None
    }

    /// Classifies a read, and counts it if it is a repeat. `attribute` is called only for the first
    /// repeat, which creates the counted record.
    pub(super) fn count(
        &mut self,
        key: &ReadKey,
        now: Timestamp,
        actor: &Actor,
        attribute: impl FnOnce() -> Option<Attribution>,
    ) -> ReadKind {
        // The limits on sources apply to each long window.
        if now.secs().abs_diff(self.sources.since_secs) >= LONG_WINDOW_SECS {
            self.sources = Sources { since_secs: now.secs(), ..Sources::default() };
        }

        let source = self.source_of(actor);
        let Some(window) = self.windows.get_mut(key).filter(|window| window.is_open(now.secs()))
        else {
            return ReadKind::First;
        };

        let recorded = self.sources.by_caller.entry(window.caller).or_default();
        // A read from a further source gets its own record, for as long as the limits allow.
        let read = self.hasher.hash_one((source, key));
        let is_recorded = source == window.source || recorded.contains(&read);
        // A source that was seen before has the lower limit, which leaves room for new sources.
        let max = if recorded.contains(&source) { SOURCE_READS_MAX } else { SOURCES_MAX };
        let has_capacity = recorded.len() < max && self.sources.count < ALL_SOURCES_MAX;
        if !is_recorded && has_capacity {
            return ReadKind::NewSource;
        }

        // The record starts at zero times, because this read is added below.
        let counted = window.counted.get_or_insert_with(|| {
            let (touched, versions) = key.versions.iter().copied().unzip();
            let record = Record::new(now, actor.clone(), attribute());
            Box::new(Record { touched, versions, times: 0, ..record })
        });
        counted.at = now;
        counted.times = counted.times.saturating_add(1);
        keep_shared_details(counted, actor);
        // Disclose that this source got no record of its own.
        if !is_recorded {
            TOO_MANY_SOURCES.clone_into(&mut counted.attribution.detail);
        }

        ReadKind::Repeat
    }

    /// Removes the windows that have closed, or all of them, and returns their counts.
    pub(super) fn take_closed(&mut self, now_secs: u64, force: bool) -> Vec<Record> {
        let mut records = Vec::new();
        if std::mem::replace(&mut self.swept_at_secs, now_secs) == now_secs && !force {
            return records;
        }
        for (key, window) in
            self.windows.extract_if(.., |_, window| force || !window.is_open(now_secs))
        {
            self.versions -= key.versions.len();
            self.versions_by_caller
                .entry(window.caller)
                .and_modify(|total| *total -= key.versions.len());
            records.extend(window.counted.map(|record| *record));
        }
        self.versions_by_caller.retain(|_, total| *total > 0);
        records
    }

    /// Returns as many counts of open windows as the rate limit allows.
    pub(super) fn take_early(&mut self, now_secs: u64) -> Vec<Record> {
        let mut counts = self.windows.values_mut().filter_map(|window| window.counted.take());
        let mut records = Vec::new();
        while self.early.has_tokens(now_secs)
            && let Some(record) = counts.next()
        {
            self.early.take(record.touched.len());
            records.push(*record);
        }
        records
    }

    pub(super) fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }
}

/// Clears the details that differ for `actor`, so that a record keeps only those that are true of
/// every read that it counts.
fn keep_shared_details(counted: &mut Record, actor: &Actor) {
    counted.actor.address.take_if(|first| Some(*first) != actor.address);
    counted.actor.balancer.take_if(|first| Some(*first) != actor.balancer);
    if counted.actor.key.take_if(|first| Some(*first) != actor.key).is_some() {
        "several logins".clone_into(&mut counted.attribution.login);
    }
    if counted.actor.pid != actor.pid {
        counted.actor.pid = 0;
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::access::Call;
    use coffer_core::audit::Log;

    use super::*;

    fn key(versions: usize) -> ReadKey {
        ReadKey::new(&Actor::CLUSTER, None, vec![(ObjectId::MIN, 1); versions])
    }

    fn count(repeats: &mut RepeatCounter, key: &ReadKey, secs: u64) -> bool {
        let actor = Actor { call: Call::SecretsRead.number(), ..Actor::CLUSTER };
        repeats.count(key, Timestamp::from_nanos(secs * 1_000_000_000), &actor, || None)
            == ReadKind::Repeat
    }

    #[test]
    fn repeats_share_one_record_for_a_minute() {
        let mut repeats = RepeatCounter::default();
        repeats.open(key(1), &Actor::CLUSTER, None, 100);
        for (secs, is_counted) in [(100, true), (159, true), (160, false), (5, false)] {
            assert_eq!(count(&mut repeats, &key(1), secs), is_counted, "at {secs}");
        }
        assert!(repeats.take_closed(159, false).is_empty());
        let [record] = repeats.take_closed(160, false).try_into().unwrap();
        assert_eq!((record.times, record.log(), record.actor.address), (2, Log::Reads, None));
        assert!(repeats.is_empty());
    }

    #[test]
    fn further_sources_are_recorded_up_to_a_stated_bound() {
        let mut repeats = RepeatCounter::default();
        let mut read = |versions, host: usize| {
            let address = Some(u32::try_from(host).unwrap().to_be_bytes().into());
            let actor = Actor { address, ..Actor::CLUSTER };
            let kind = repeats.count(&key(versions), Timestamp::default(), &actor, || None);
            if kind != ReadKind::Repeat {
                repeats.open(key(versions), &actor, None, 0);
            }
            kind
        };
        assert_eq!([read(1, 0), read(2, 0)], [ReadKind::First; 2]);
        assert_eq!([read(1, 1), read(2, 1)], [ReadKind::NewSource; 2]);
        assert_eq!([read(2, 0), read(2, 1)], [ReadKind::Repeat; 2]);
        let recorded =
            (2..2 * SOURCES_MAX).filter(|host| read(1, *host) == ReadKind::NewSource).count();
        assert!((SOURCES_MAX / 2..SOURCES_MAX).contains(&recorded), "{recorded}");
        let counts = repeats.take_closed(0, true);
        let details: Vec<_> = counts.iter().map(|record| &record.attribution.detail).collect();
        assert_eq!(details, [TOO_MANY_SOURCES, ""]);
        assert_eq!(counts[1].actor.address, None);
    }

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn queries_cannot_turn_every_repeat_into_a_record() {
        let mut repeats = RepeatCounter::default();
        let mut written = 0;
        repeats.open(key(1), &Actor::CLUSTER, None, 0);
        for _ in 0..3_000 {
            count(&mut repeats, &key(1), 0);
            written += repeats.take_early(0).len();
        }
        assert_eq!(
            (written, repeats.open(key(1), &Actor::CLUSTER, None, 60).unwrap().times),
            (1_000, 2_000)
        );
    }

    #[test]
    fn no_window_opens_while_the_table_is_full() {
        let mut repeats = RepeatCounter::default();
        for uid in 1..=5 {
            let allowance = ReadAllowance { caller: LimitKey::User(uid), left: u64::MAX };
            repeats.open(
                ReadKey { uid, ..key(CALLER_VERSIONS_MAX) },
                &Actor::CLUSTER,
                Some(allowance),
                0,
            );
        }
        for (secs, is_counted) in [(1, false), (60, true)] {
            repeats.take_closed(secs, false);
            repeats.open(key(1), &Actor::CLUSTER, None, secs);
            assert_eq!(count(&mut repeats, &key(1), secs), is_counted, "at {secs}");
        }
    }

    #[test]
    fn one_caller_cannot_take_all_windows() {
        let mut repeats = RepeatCounter::default();
        for (uid, versions, secs, is_counted) in
            [(1, CALLER_VERSIONS_MAX, 0, true), (1, 1, 0, false), (2, 2, 0, true), (1, 1, 60, true)]
        {
            let allowance = ReadAllowance { caller: LimitKey::User(uid), left: u64::MAX };
            repeats.take_closed(secs, false);
            repeats.open(key(versions), &Actor::CLUSTER, Some(allowance), secs);
            assert_eq!(count(&mut repeats, &key(versions), secs), is_counted, "{uid} at {secs}");
        }
    }

    #[test]
    fn polling_thousands_of_secrets_stays_within_the_read_limit() {
        let mut repeats = RepeatCounter::default();
        let mut bucket = TokenBucket::new(READS, 0);
        let rounds = (0..4 * LONG_WINDOW_SECS).step_by(300);
        for (secs, number) in rounds.flat_map(|secs| (0..3_000).map(move |number| (secs, number))) {
            let key = ReadKey::new(&Actor::CLUSTER, None, vec![(ObjectId::MIN, number)]);
            if !count(&mut repeats, &key, secs) {
                assert!(bucket.has_tokens(secs), "at {secs}");
                bucket.take(1);
                let caller = LimitKey::User(1);
                let left = bucket.available(secs);
                repeats.open(key, &Actor::CLUSTER, Some(ReadAllowance { caller, left }), secs);
            }
        }
    }
}
