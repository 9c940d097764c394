//! The on-disk layout of the audit logs, and the handles that readers use once they are open.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use coffer_core::audit::Log;
use coffer_storage::log::{Fault, LogError, LogKey, LogLocation, MarkFile};
use coffer_storage::watch::DiskActivity;
use parking_lot::Mutex;

use super::Record;
use super::chain::{Chain, Writer};
use super::pacing::Pacer;
use super::sink::Sinks;

/// If the logs have more files than this, they are loaded in the background at startup. Loading
/// this many files takes up to a second.
const FILES_AWAITED_MAX: usize = 48;

/// Everything needed to open the logs. The changes log is in the top-level directory.
pub(super) struct AuditDirectory {
    pub location: LogLocation,
    pub key: LogKey,
    pub fault: fn(&Fault),
    pub pulses: [DiskActivity; 3],
}

/// The read side of the open logs.
pub(super) struct Files {
    pub chains: [Arc<Chain>; 3],
    pub rescued: [OnceLock<Arc<Chain>>; 3],
    pub sinks: Sinks,
    pub pacer: Arc<Mutex<Pacer>>,
}

/// A cell that holds the logs once they have been loaded.
#[derive(Default)]
pub(super) struct FilesCell {
    /// Holds `None` if loading failed.
    files: OnceLock<Option<Files>>,
    is_renewal_due: AtomicBool,
}

pub(super) fn io_error(call: &'static str) -> impl Fn(io::Error) -> LogError {
    move |source| LogError::Io { call, file: "audit".into(), source }
}

impl AuditDirectory {
    fn names(&self) -> Result<Vec<String>, LogError> {
        self.location.dir.names().map_err(io_error("listing"))
    }

    pub(super) fn is_large(&self) -> Result<bool, LogError> {
        let names = self.names()?;
        let mut files = names.len();
        for dir_name in names.iter().filter_map(|name| name.strip_suffix(".mark")) {
            let names = self.location.dir.subdir(dir_name).and_then(|dir| dir.names());
            files += names.map_err(io_error("listing"))?.len();
        }
        Ok(files > FILES_AWAITED_MAX)
    }

    /// Opens a log, passing each of its records to `on_record`.
    pub(super) fn open(
        &self,
        log: Log,
        on_record: &mut dyn FnMut(&Record),
    ) -> Result<Writer, LogError> {
        if log != Log::Changes {
            return self.open_subdir(log, log.name(), on_record);
        }
        let pulse = log.select(&self.pulses).clone();
        Chain::open(self.location.clone(), self.key.clone(), self.fault, pulse, on_record)
    }

    pub(super) fn has_rescued(&self, log: Log) -> Result<bool, LogError> {
        Ok(self.names()?.contains(&format!("{}.mark", log.rescued_name())))
    }

    pub(super) fn open_rescued(
        &self,
        log: Log,
        on_record: &mut dyn FnMut(&Record),
    ) -> Result<Writer, LogError> {
        self.open_subdir(log, log.rescued_name(), on_record)
    }

    fn open_subdir(
        &self,
        log: Log,
        name: &str,
        on_record: &mut dyn FnMut(&Record),
    ) -> Result<Writer, LogError> {
        let mark = MarkFile { dir: Arc::clone(&self.location.dir), name: format!("{name}.mark") };
        let location =
            LogLocation { dir: self.location.dir.subdir(name).map_err(io_error("opening"))?, mark };
        let context = [&self.key.context, name.as_bytes()].concat();
        let key = LogKey { context, ..self.key.clone() };
        let pulse = log.select(&self.pulses).clone();
        Chain::open(location, key, self.fault, pulse, on_record)
    }
}

impl Files {
    pub(super) fn all_chains(&self) -> impl Iterator<Item = &Arc<Chain>> {
        self.chains.iter().chain(self.rescued.iter().filter_map(OnceLock::get))
    }
}

impl FilesCell {
    pub(super) fn get(&self) -> Option<&Files> {
        self.files.get()?.as_ref()
    }

    pub(super) fn wait(&self) -> Option<&Files> {
        self.files.wait().as_ref()
    }

    /// Stores the result and wakes all waiters. Only the first call has any effect.
    pub(super) fn set(&self, files: Option<Files>) {
        if self.files.set(files).is_ok() && self.is_renewal_due.load(Ordering::SeqCst) {
            self.switch_disk_key();
        }
    }

    /// Switches each log to the newest disk key, either now or as soon as it is open.
    pub(super) fn switch_disk_key(&self) {
        self.is_renewal_due.store(true, Ordering::SeqCst);
        for chain in self.get().into_iter().flat_map(Files::all_chains) {
            chain.renewal.request();
        }
    }
}
