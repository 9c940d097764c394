//! Finds the values that a container's placeholders name (`coffer_core::placeholder`).
//!
//! A volume with a tag shows no files. Each container gets only the values that it names, and holds
//! only those.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::environment::parse_value;
use coffer_core::placeholder;
use coffer_core::restarts::Mount;
use coffer_core::service::task::HeldVersion;
use coffer_fusefs::File;
use coffer_runner::InspectedContainer;

use super::Source;
use super::ledger::Record;

impl Source {
    /// Keeps the references that belong to this volume.
    pub(super) fn own_references<'a>(
        &self,
        references: impl Iterator<Item = &'a str>,
    ) -> BTreeSet<String> {
        let Some(tag) = &self.tag else { return BTreeSet::new() };
        references.filter(|reference| tag.path_in(reference).is_some()).map(str::to_owned).collect()
    }

    /// Returns the file for each reference, or the path of one that the volume cannot fill in.
    pub(super) fn resolve<'a>(
        &self,
        references: &'a BTreeSet<String>,
    ) -> Result<BTreeMap<&'a str, &File>, &'a str> {
        let by_path = self.files_by_path();

        let mut files = BTreeMap::new();
        for reference in references {
            let path = self.tag.as_ref().and_then(|tag| tag.path_in(reference));
            let file = path.and_then(|path| by_path.get(path));
            match file.filter(|file| parse_value(file.content.expose()).is_ok()) {
                Some(file) => files.insert(reference.as_str(), *file),
                None => return Err(placeholder::split(reference).1),
            };
        }
        Ok(files)
    }

    /// Returns the versions of some of the files, sorted.
    pub(super) fn versions_of(&self, files: &BTreeMap<&str, &File>) -> Vec<HeldVersion> {
        let versions = files.values().filter_map(|file| self.version_of(file));
        Vec::from_iter(versions.collect::<BTreeSet<_>>())
    }

    /// Describes a container's use of this volume. `launch` is the record of its last start, if
    /// there is one. `held` is narrowed down to the secrets that its placeholders name.
    pub(super) fn placeholder_mount(
        &self,
        details: &InspectedContainer,
        launch: Option<&Record>,
        mut held: Vec<HeldVersion>,
    ) -> Mount {
        // After a reboot, only the engine's settings say what a container will ask for.
        let references = match launch {
            Some(launch) => launch.references.clone(),
            None => self.own_references(details.settings().flat_map(placeholder::references)),
        };

        // If a placeholder has no value, the container cannot start, and has no next versions.
        let (next, missing_value) = match self.resolve(&references) {
            Ok(files) => (Some(self.versions_of(&files)), String::new()),
            Err(path) => (None, path.to_owned()),
        };

        // The container holds only the secrets that it started with, or will start with next.
        let launched = launch.iter().flat_map(|launch| &launch.held);
        let named_objects: BTreeSet<_> =
            launched.chain(next.iter().flatten()).map(|version| version.object).collect();
        held.retain(|version| named_objects.contains(&version.object));

        Mount {
            held,
            next,
            missing_value,
            team: self.team.clone(),
            opened: launch.map_or_default(|launch| launch.opened.versions(&BTreeSet::new())),
            is_partial: true,
            // It has placeholders, but there is no record of the values that it was given.
            is_unobserved: launch.is_none() && !references.is_empty(),
            ..Mount::default()
        }
    }
}
