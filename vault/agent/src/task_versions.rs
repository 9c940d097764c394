//! Which versions a task is to have, and which it has.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::service::Grant;
use coffer_core::service::assignment::{Assignment, ValueKey};
use coffer_core::service::task::Held;

use super::task_start::RunError;
use super::work::{Value, Values};

/// In which versions a task has what it was granted, and up to which change that is known.
#[derive(Clone, Default)]
pub(super) struct TaskVersions {
    pub seen: u64,
    /// In the order of the task's grants, as managers name versions.
    pub files: Vec<FileVersions>,
    /// Whether the task answers well to its test, if it has one.
    pub is_healthy: bool,
    /// Why it is being ended, if it does not any more.
    pub unhealthy: Option<String>,
    /// What its files show and showed before, open: it may be had from nowhere else any more.
    pub values: BTreeMap<ValueKey, Value>,
}

/// One grant with its versions, each `None` where there is none. What an image is fetched with stands here, too.
#[derive(Clone)]
pub(super) struct FileVersions {
    pub grant: Grant,
    /// What it was tried to give the task last.
    pub wanted: Option<u32>,
    /// What the file shows.
    pub shown: Option<u32>,
    /// What it showed before, or the same if it never changed: somebody may have it open still.
    pub former: Option<u32>,
}

impl FileVersions {
    /// What the file is made of in this version. Nothing if it is no file.
    pub(super) fn key(&self, version: Option<u32>) -> Option<ValueKey> {
        let Grant { class, object, .. } = self.grant;
        let version = version.filter(|_| self.grant.is_file())?;
        Some(ValueKey { class, object, version })
    }
}

impl TaskVersions {
    /// Before the task has any of it.
    pub(super) fn new(grants: &[Grant]) -> Self {
        let file = |grant: &Grant| FileVersions {
            grant: grant.clone(),
            wanted: None,
            shown: None,
            former: None,
        };
        Self { files: grants.iter().map(file).collect(), ..Self::default() }
    }

    pub(super) fn is_news(&self, assignment: &Assignment) -> bool {
        let mut said = assignment.versions.iter().zip(&self.files);
        // A manager that has just started may know less than the one before it did.
        assignment.seen > self.seen
            || assignment.seen == self.seen
                && said.any(|(said, file)| said.is_some() && *said != file.wanted)
    }

    /// Takes up which versions the task is to have now. Where nothing is said it keeps what it has. Gives whether its
    /// files are to be others, and not only what its image is fetched with.
    pub(super) fn set_wanted(&mut self, assignment: &Assignment) -> bool {
        self.seen = self.seen.max(assignment.seen);
        let mut changes_files = false;
        for (said, file) in assignment.versions.iter().zip(&mut self.files) {
            if said.is_some() && *said != file.wanted {
                file.wanted = *said;
                changes_files |= file.grant.is_file();
            }
        }
        changes_files
    }

    /// Returns the length of what the files are to show, counting each version once.
    pub(super) fn wanted_bytes(&self, values: &Values) -> usize {
        let keys: BTreeSet<_> =
            self.files.iter().filter_map(|file| file.key(file.wanted)).collect();
        keys.into_iter().map(|key| values.length(key)).sum()
    }

    /// Opens what the files are to show, unless it is open.
    pub(super) fn open(&mut self, values: &Values) -> Result<(), RunError> {
        for file in &self.files {
            let key = file.key(file.wanted).filter(|key| !self.values.contains_key(key));
            let Some(key) = key else { continue };
            let value = values.get(key).map_err(|source| {
                let (class, name) = (key.class, file.grant.name.to_string());
                RunError::Value { class, name, source }
            })?;
            self.values.extend(value.map(|value| (key, value)));
        }
        Ok(())
    }

    /// What was tried has come to the task.
    pub(super) fn mark_shown(&mut self) {
        for file in self.files.iter_mut().filter(|file| file.shown != file.wanted) {
            file.former = file.shown.or(file.wanted);
            file.shown = file.wanted;
        }
        self.drop_unused();
    }

    /// Drops what is not needed any more, or was opened in vain.
    pub(super) fn drop_unused(&mut self) {
        let keys = |file: &FileVersions| [file.key(file.shown), file.key(file.former)];
        let needed: BTreeSet<_> = self.files.iter().flat_map(keys).flatten().collect();
        self.values.retain(|key, _| needed.contains(key));
    }

    /// What the task's files show, each version once.
    pub(super) fn held(&self) -> Vec<Held> {
        let keys = self.files.iter().filter_map(|file| file.key(file.shown));
        let held = keys.map(|key| Held { object: key.object, version: key.version });
        held.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::ObjectId;

    use super::*;

    #[test]
    fn each_file_keeps_what_it_showed_before_whatever_changes_beside_it() {
        let object = ObjectId::from_entropy([1; 17]).to_string();
        let grant = Grant::of_registry(&object, "a").unwrap();
        let mut versions = TaskVersions::new(&[grant.clone(), grant]);
        for (wanted, former) in [
            ([1, 1], [1, 1]),
            ([2, 1], [1, 1]),
            ([2, 2], [1, 1]),
            ([3, 2], [2, 1]),
            ([3, 2], [2, 1]),
        ] {
            versions.files[0].wanted = Some(wanted[0]);
            versions.files[1].wanted = Some(wanted[1]);
            versions.mark_shown();
            let found: Vec<_> = versions.files.iter().map(|file| file.former).collect();
            assert_eq!(found, former.map(Some), "{wanted:?}");
        }
    }
}
