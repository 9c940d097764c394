//! The thread that reads the logs at a start, writes what waits, and drops what is too old.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use coffer_core::audit::{DAY_SECS, Log};
use coffer_os::clock;
use coffer_storage::log::LogError;

use super::chain::Writer;
use super::files::{Files, Home, Opened, failed};
use super::rescue::Rescue;
use super::sink::{self, Source};
use super::waiting::Waiting;
use super::{Record, Settings};

/// How often an idle audit looks for records that are too old. They stay as much longer, for clocks that differ.
const EXPIRE_EVERY: Duration = Duration::from_hours(1);
/// Calls that changed nothing take this part of what changes may.
const CALLS_SHARE: u64 = 4;

/// Tells everybody who waits when the writer's thread is gone, also after a panic.
pub(super) struct Running {
    pub waiting: Arc<Waiting>,
    pub opened: Arc<Opened>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.opened.set(None);
        self.waiting.close();
    }
}

/// What the writer's thread holds.
pub(super) struct Keeper {
    writers: [Writer; 3],
    /// Of the logs that have been full.
    rescues: BTreeMap<Log, Rescue>,
    home: Home,
    settings: Settings,
    running: Running,
}

impl Keeper {
    /// Reads all logs, starts the sinks, and lets readers in.
    pub(super) fn open(home: Home, settings: Settings, running: Running) -> Result<Self, LogError> {
        let mut exported = [0; 3];
        let mut note = |record: &Record| {
            let own =
                Log::ALL.into_iter().zip(&mut exported).filter(|(log, _)| *log == record.log());
            own.for_each(|(_, index)| *index = record.index.max(*index));
        };
        let mut open = |log| home.open(log, &mut note);
        let writers = [open(Log::Changes)?, open(Log::Reads)?, open(Log::Calls)?];
        let (mut rescues, rescued) = (BTreeMap::new(), <[OnceLock<_>; 3]>::default());
        for log in Log::ALL {
            if home.has_rescued(log)? {
                let rescue = Rescue::open(&home, log, room_of(log, &settings))?;
                log.of(&rescued).get_or_init(|| Arc::clone(&rescue.writer.chain));
                rescues.insert(log, rescue);
            }
        }
        let chains = writers.each_ref().map(|writer| Arc::clone(&writer.chain));
        let (waiting, folder) = (Arc::clone(&running.waiting), Arc::clone(&home.place.folder));
        let source = Source { chains: chains.clone(), waiting, folder };
        let sinks = sink::start(source, &settings.sinks, &|text| notice(&writers, text));
        let sinks = sinks.map_err(failed("starting the sinks of"))?;
        running.waiting.begin(exported);
        running.opened.set(Some(Files { chains, rescued, sinks }));
        Ok(Self { writers, rescues, home, settings, running })
    }

    pub(super) fn run(mut self) {
        loop {
            let (records, flushes, is_ending) = self.running.waiting.next_round(EXPIRE_EVERY);
            for log in Log::ALL {
                let own: Vec<_> = records.iter().filter(|record| record.log() == log).collect();
                log.of(&self.writers).append(&own);
                self.expire(log);
            }
            for (done, _) in flushes {
                // Whoever asked may be gone.
                done.send(()).ok();
            }
            if is_ending {
                return;
            }
        }
    }

    fn expire(&mut self, log: Log) {
        let (keep_secs, bytes) = (self.settings.keep_secs, room_of(log, &self.settings));
        let oldest_secs = clock::now().secs().saturating_sub(keep_secs + EXPIRE_EVERY.as_secs());
        self.drop_records(log, log.of(&self.writers).older_than(oldest_secs), || {
            format!("older than {} days", keep_secs / DAY_SECS)
        });
        let surplus = log.of(&self.writers).beyond(bytes);
        if let Err(error) = self.rescue(log, surplus.clone(), oldest_secs) {
            // The log has to stay within its size all the same.
            tracing::error!(log = log.name(), %error, "cannot rescue audit records from a full log");
        }
        self.drop_records(log, surplus, || format!("more than {} MiB", bytes >> 20));
    }

    fn rescue(
        &mut self,
        log: Log,
        surplus: RangeInclusive<u64>,
        oldest_secs: u64,
    ) -> io::Result<()> {
        let rescue = match self.rescues.entry(log) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if surplus.is_empty() => return Ok(()),
            Entry::Vacant(place) => {
                let opened = Rescue::open(&self.home, log, room_of(log, &self.settings));
                place.insert(opened.map_err(io::Error::other)?)
            }
        };
        if let Some(files) = self.running.opened.get() {
            log.of(&files.rescued).get_or_init(|| Arc::clone(&rescue.writer.chain));
        }
        if !surplus.is_empty() {
            rescue.save(&log.of(&self.writers).chain, surplus)?;
        }
        rescue.expire(oldest_secs)
    }

    /// That changes or reads go is a record itself, and is on the disk first.
    fn drop_records(&self, log: Log, numbers: RangeInclusive<u64>, why: impl FnOnce() -> String) {
        let (first, last) = numbers.into_inner();
        if first > last {
            return;
        }
        if log != Log::Calls {
            let text = format!("dropped records {first} to {last} of {}: {}", log.name(), why());
            notice(&self.writers, text);
        }
        log.of(&self.writers).drop_up_to(last);
    }
}

/// Writes a record about the audit itself, and returns once it is on the disk.
fn notice(writers: &[Writer; 3], text: String) {
    Log::Changes.of(writers).append(&[&Record::notice(clock::now(), text)]);
}

fn room_of(log: Log, settings: &Settings) -> u64 {
    if log == Log::Calls { settings.max_bytes / CALLS_SHARE } else { settings.max_bytes }
}
