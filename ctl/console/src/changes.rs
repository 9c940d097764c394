//! The last changes that this console has saved, which it remembers so that it can undo them.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;

use crate::error::ConsoleError;

const CHANGES_MAX: usize = 64;

/// The latest changes with their numbers, newest first. They hold no values.
#[derive(Default)]
pub(crate) struct Changes(Mutex<VecDeque<(u64, Arc<Change>)>>);

pub(crate) struct Change {
    pub(crate) folder: String,
    pub(crate) saved_at: i64,
    pub(crate) steps: Vec<Step>,
    /// The IDs of the volumes to watch.
    pub(crate) volumes: Vec<String>,
    /// The names of the other volumes and services that it affects.
    pub(crate) others: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// Whether its two steps are the old and the new name of one secret.
    pub(crate) is_rename: bool,
}

/// A secret's current version before and after a change, if it existed then.
pub(crate) struct Step {
    pub(crate) name: String,
    pub(crate) before: Option<u32>,
    pub(crate) after: Option<u32>,
}

impl Changes {
    /// Remembers a change, and returns the address of its page.
    pub(crate) fn add(&self, change: Change) -> String {
        let mut changes = self.0.lock();
        let number = changes.front().map_or(1, |(newest, _)| newest + 1);
        changes.push_front((number, Arc::new(change)));
        changes.truncate(CHANGES_MAX);
        address(number)
    }

    pub(crate) fn last_in(&self, folder: &str) -> Option<String> {
        self.numbers_in(folder).first().copied().map(address)
    }

    /// Returns the changes to a folder, newest first.
    pub(crate) fn numbers_in(&self, folder: &str) -> Vec<u64> {
        let changes = self.0.lock();
        let matching = changes.iter().filter(|(_, change)| {
            change.folder == folder || change.folders().any(|changed| changed == folder)
        });
        matching.map(|(number, _)| *number).collect()
    }

    pub(crate) fn get(&self, number: u64) -> Result<Arc<Change>, ConsoleError> {
        let change = self.0.lock().iter().find(|entry| entry.0 == number).cloned();
        let text = format!("The console remembers only its last {CHANGES_MAX} changes.");
        Ok(change.ok_or_else(|| Status::not_found(text))?.1)
    }
}

pub(crate) fn address(number: u64) -> String {
    format!("change?number={number}")
}

impl Change {
    /// Returns the folder of each step. They differ only if a secret was moved.
    pub(crate) fn folders(&self) -> impl Iterator<Item = String> {
        let subfolders = self.steps.iter().map(|step| step.name.trim_end_matches(|c| c != '/'));
        subfolders.map(|subfolder| format!("{}{subfolder}", self.folder))
    }
}
