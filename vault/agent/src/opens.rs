//! Remembers which version of each file a program last opened.

pub(crate) mod lineage;
pub(crate) mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use coffer_core::id::{ObjectId, ServiceId};
use coffer_core::service::task::HeldVersion;
use coffer_fusefs::File;
use coffer_memory::Guarded;
use coffer_pki::workload::Summary;
use serde::{Deserialize, Serialize};

/// How many files a program is remembered to have opened after they were removed.
const REMOVED_MAX: usize = 64;

/// The object and name of each file that a template includes, by the template's [`file_key`].
pub(crate) type TemplateInputs = BTreeMap<String, Vec<(String, String)>>;

/// Identifies a file across versions. A task's secret and config may have the same name.
pub(crate) fn file_key(object: &str, name: &str) -> String {
    format!("{object}/{name}")
}

/// All files of a task or volume.
pub(crate) struct FileSet<'a> {
    pub files: &'a [File],
    pub standby: &'a BTreeSet<(ObjectId, String)>,
    pub inputs: &'a TemplateInputs,
    pub service: Option<ServiceId>,
}

/// The versions that a program gets by opening one revision of a file.
#[derive(Clone)]
pub(crate) struct TrackedFile {
    key: String,
    pub versions: Vec<HeldVersion>,
    modified_ns: i64,
    content: Weak<Guarded>,
    /// Whether the content was read back from the kernel, and so may be newer than `versions`.
    pub is_recovered: bool,
}

/// The effect of new files on what programs have opened. It has an entry for each remaining file,
/// with the old and new numbers of any versions that were only renumbered.
pub(crate) struct Switch(BTreeMap<String, Option<[Vec<HeldVersion>; 2]>>);

/// The files that one run of a program has opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Opened(BTreeMap<String, OpenedFile>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OpenedFile {
    versions: Vec<HeldVersion>,
    /// The versions that an unidentified process has opened since. The program may have either.
    possible: Vec<HeldVersion>,
    /// Whether the open was not seen, but may have happened during a gap in observation.
    is_assumed: bool,
    /// Whether the file is gone. The program still has what it read.
    is_removed: bool,
}

impl FileSet<'_> {
    pub(crate) fn version_of(&self, file: &File) -> Option<HeldVersion> {
        let object = ObjectId::parse(&file.object).ok()?;
        let is_standby = self.standby.contains(&(object, file.name.as_str().to_owned()));
        Some(HeldVersion { object, version: file.version.try_into().ok()?, is_standby })
    }

    /// Works out which versions a program holds once it has opened `file`.
    ///
    /// Returns `None` for a certificate that cannot be parsed, and for a certificate's key and
    /// roots. A client that reads only the roots, for example, does not need a renewal.
    pub(crate) fn track(&self, file: &File) -> Option<TrackedFile> {
        // A certificate has no object ID, so its files use their service's.
        let is_certificate = self.service.is_some_and(|service| service.as_str() == file.object);

        let mut versions = BTreeSet::new();
        let key;
        if is_certificate {
            // Both files contain the same certificate, so they share the key of their directory.
            let (directory, "cert.pem" | "both.pem") = file.name.as_str().rsplit_once('/')? else {
                return None;
            };
            key = file_key(&file.object, directory);

            let chain = self.find(&file.object, &format!("{directory}/cert.pem"))?;
            let pem = str::from_utf8(chain.content.expose()).ok()?;
            let serial = Summary::from_pem(pem)?.serial?;
            versions.insert(HeldVersion::of_certificate(directory, serial));
        } else {
            key = file_key(&file.object, file.name.as_str());

            // Whoever opens a template also gets the files that it includes.
            let inputs = self.inputs.get(&key).into_iter().flatten();
            let included = inputs.filter_map(|(object, name)| self.find(object, name));
            versions.extend(included.chain([file]).filter_map(|file| self.version_of(file)));
        }

        Some(TrackedFile {
            key,
            versions: Vec::from_iter(versions),
            modified_ns: file.modified_ns,
            content: Arc::downgrade(&file.content),
            is_recovered: false,
        })
    }

    pub(crate) fn track_all(&self) -> Vec<TrackedFile> {
        self.files.iter().filter_map(|file| self.track(file)).collect()
    }

    fn find(&self, object: &str, name: &str) -> Option<&File> {
        self.files.iter().find(|file| file.name.as_str() == name && file.object == object)
    }
}

impl Switch {
    pub(crate) fn new<'a>(
        before: impl IntoIterator<Item = &'a TrackedFile>,
        after: impl IntoIterator<Item = &'a TrackedFile>,
    ) -> Self {
        let before: BTreeMap<_, _> = before.into_iter().map(|file| (&file.key, file)).collect();
        let renumber = |new: &TrackedFile| {
            let old = before.get(&new.key).filter(|old| {
                (&old.versions, old.modified_ns) != (&new.versions, new.modified_ns)
            })?;
            // A program need not reopen a field that a rotation left as it was.
            if old.content.upgrade()?.expose() == new.content.upgrade()?.expose() {
                let is_certain = !old.is_recovered || old.modified_ns == new.modified_ns;
                return is_certain.then(|| [old.versions.clone(), new.versions.clone()]);
            }
            // After the cluster has lost writes, a number can return with another value.
            let lost =
                old.versions.iter().map(|held| HeldVersion { version: HeldVersion::LOST, ..*held });
            (old.versions == new.versions).then(|| [old.versions.clone(), lost.collect()])
        };
        Self(after.into_iter().map(|file| (file.key.clone(), renumber(file))).collect())
    }
}

impl Opened {
    /// Returns whether the program's last open of a file was of this revision.
    fn has(&self, file: &TrackedFile) -> bool {
        self.0.get(&file.key).is_some_and(|opened| opened.versions == file.versions)
    }

    /// Returns whether the program's last open of a file was of another revision.
    pub(crate) fn has_other(&self, file: &TrackedFile) -> bool {
        self.0.contains_key(&file.key) && !self.has(file)
    }

    /// Records an open by the program itself. It replaces a removed file of the same object or name.
    pub(crate) fn record(&mut self, file: &TrackedFile) {
        self.0.retain(|key, opened| {
            let mut parts = key.splitn(2, '/').zip(file.key.splitn(2, '/'));
            !opened.is_removed || parts.all(|(old, new)| old != new)
        });
        self.insert(file);
    }

    fn insert(&mut self, file: &TrackedFile) {
        self.0.insert(
            file.key.clone(),
            OpenedFile { versions: file.versions.clone(), ..OpenedFile::default() },
        );
    }

    /// Records an open that may have been a health check's, and so clears nothing.
    pub(crate) fn record_unidentified(&mut self, file: &TrackedFile) {
        match self.0.get_mut(&file.key) {
            Some(opened) if opened.versions != file.versions => {
                opened.possible.clone_from(&file.versions);
            }
            Some(opened) => opened.is_assumed = false,
            None => self.insert(file),
        }
    }

    /// Accounts for a gap in observation. A program may have reopened its files, and one that has
    /// not been seen to open any is assumed to have opened all.
    pub(crate) fn assume(&mut self, files: &[TrackedFile]) {
        let was_empty = self.0.is_empty();
        for file in files {
            if was_empty || self.has_other(file) {
                self.record_unidentified(file);
            }
        }
        self.0.values_mut().for_each(|opened| opened.is_assumed |= was_empty);
    }

    pub(crate) fn has_assumptions(&self) -> bool {
        self.0.values().any(|opened| opened.is_assumed)
    }

    pub(crate) fn follow(&mut self, switch: &Switch) {
        let mut removed = 0;
        self.0.retain(|key, opened| {
            if let Some(Some([old, new])) = switch.0.get(key)
                && opened.versions == *old
            {
                opened.versions.clone_from(new);
            }
            opened.is_removed = !switch.0.contains_key(key);
            removed += usize::from(opened.is_removed);
            !opened.is_removed || removed <= REMOVED_MAX
        });
    }

    /// Returns the versions to report. An assumption is no evidence of use, so it is left out while
    /// its version is among the `current` ones.
    pub(crate) fn versions(&self, current: &BTreeSet<HeldVersion>) -> Vec<HeldVersion> {
        let versions = self.0.values().flat_map(|opened| {
            let seen =
                opened.versions.iter().filter(|held| !opened.is_assumed || !current.contains(held));
            seen.chain(&opened.possible).copied()
        });
        Vec::from_iter(versions.collect::<BTreeSet<_>>())
    }
}

impl FromIterator<TrackedFile> for Opened {
    fn from_iter<I: IntoIterator<Item = TrackedFile>>(files: I) -> Self {
        let mut opened = Self::default();
        for file in files {
            opened.insert(&file);
        }
        opened
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(byte: u8) -> Arc<Guarded> {
        Arc::new(Guarded::filled(1, |buffer| buffer.fill(byte)).unwrap())
    }

    fn file(version: u32, content: &Arc<Guarded>) -> TrackedFile {
        TrackedFile {
            key: "secret/pw".into(),
            versions: vec![HeldVersion::new(ObjectId::MIN, version)],
            modified_ns: content.expose()[0].into(),
            content: Arc::downgrade(content),
            is_recovered: false,
        }
    }

    fn numbers(opened: &Opened, current: &TrackedFile) -> Vec<u32> {
        let current = current.versions.iter().copied().collect();
        opened.versions(&current).iter().map(|held| held.version).collect()
    }

    #[test]
    fn only_an_identified_open_clears_a_version() {
        let [old, new] = [1, 2].map(|version| file(version, &content(0)));
        let mut opened = Opened::default();
        opened.record_unidentified(&old);
        opened.record_unidentified(&new);
        opened.assume(std::slice::from_ref(&new));
        assert_eq!(numbers(&opened, &new), [1, 2]);
        opened.record(&new);
        assert_eq!(numbers(&opened, &new), [2]);
    }

    #[test]
    fn assumed_version_is_reported_once_it_is_old() {
        let [old, new] = [1, 2].map(|version| file(version, &content(0)));
        let mut opened = Opened::default();
        opened.assume(std::slice::from_ref(&old));
        assert_eq!([numbers(&opened, &old), numbers(&opened, &new)], [vec![], vec![1]]);
    }

    #[test]
    fn restart_of_the_daemon_clears_nothing() {
        let [before, after] = [0, 1].map(content);
        let new = file(2, &after);
        let mut opened = Opened::default();
        opened.record(&file(1, &before));
        // The last daemon replaced the file, but could not record that.
        let recovered = TrackedFile { is_recovered: true, modified_ns: 0, ..file(1, &after) };
        opened.follow(&Switch::new([&recovered], [&new]));
        opened.assume(std::slice::from_ref(&new));
        assert_eq!(numbers(&opened, &new), [1, 2]);
    }

    #[test]
    fn removed_file_is_held_until_its_successor_is_opened() {
        for (key, expected) in
            [("secret/moved", &[2][..]), ("other/pw", &[2]), ("other/key", &[1, 2])]
        {
            let old = file(1, &content(0));
            let new = TrackedFile { key: key.into(), ..file(2, &content(1)) };
            let mut opened = Opened::default();
            opened.record(&old);
            opened.follow(&Switch::new([&old], [&new]));
            opened.record_unidentified(&new);
            assert_eq!(numbers(&opened, &new), [1, 2]);
            opened.record(&new);
            assert_eq!(numbers(&opened, &new), expected, "{key}");
        }
    }

    #[test]
    fn switch_compares_contents_as_well_as_numbers() {
        let [before, same, other] = [0, 0, 1].map(content);
        let old = file(1, &before);
        for (new, expected) in
            [(file(2, &same), 2), (file(2, &other), 1), (file(1, &other), HeldVersion::LOST)]
        {
            let mut opened = Opened::default();
            opened.record(&old);
            opened.follow(&Switch::new([&old], [&new]));
            assert_eq!(numbers(&opened, &new), [expected]);
        }
    }
}
