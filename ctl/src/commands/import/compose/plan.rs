//! Decides which values can move. A set of values moves only if Compose, given placeholders for
//! them, produces the same configuration as before once they are filled in.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::environment::{Folder, parse_value};
use coffer_core::name::SecretName;
use coffer_core::placeholder::{self, Tag};
use coffer_shared::dotenv::{Content, Edit, Variable, replace_value};
use serde_json::Value;

use super::config;
use super::env_file::{has_placeholder, path_of, real_path};
use super::project::Project;
use crate::exit::Failure;
use crate::progress::ProgressLine;

/// The beginnings of the names that Compose reads for itself.
const COMPOSE_SETTINGS: [&str; 5] =
    ["COMPOSE_", "BUILDX_", "BUILDKIT_", "DOCKER_BUILDKIT", "DOCKER_DEFAULT_PLATFORM"];

/// A line with a value that is not in Coffer yet.
pub(super) struct Entry<'a> {
    /// The index of its env file.
    pub file: usize,
    pub line: usize,
    pub name: &'a str,
    pub content: &'a Content,
    /// The path of its secret within the folder, and the reference to that.
    pub path: String,
    pub reference: String,
    /// Why it stays in its file, or `None` if it moves.
    pub blocker: Option<String>,
}

pub(super) struct Plan<'a> {
    pub project: &'a Project,
    pub entries: Vec<Entry<'a>>,
    /// The configuration with all placeholders, old and new.
    pub config: Value,
    /// The new reference for each placeholder whose volume is gone.
    pub renewed: BTreeMap<&'a str, String>,
}

impl Entry<'_> {
    fn edit(&self) -> (usize, Edit) {
        (self.file, replace_value(self.content, &placeholder::for_reference(&self.reference)))
    }
}

impl<'a> Plan<'a> {
    /// Lists the project's values, and finds out which of them must stay in their files.
    pub(super) fn new(
        project: &'a Project,
        folder: &Folder,
        tag: &Tag,
        keep: &BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let config = project.config()?;
        if let Some((reference, reason)) = config::find_misuse(&config, &project.default_runtime) {
            return Err(Failure::new(format_args!(
                "{} is in Coffer, but can no longer be filled in: {reason}. \
                 Change that, or run 'coffer export compose' and import again",
                path_of(&reference)
            )));
        }

        let renewed = renew_references(project, tag)?;
        let mut plan = Self { project, entries: list_entries(project, tag), config, renewed };
        for index in 0..plan.entries.len() {
            plan.entries[index].blocker = plan.blocker_of(index, folder, keep);
        }

        let original = plan.config.clone();
        plan.ask_compose(&original)?;

        // Those trials replace the paths of env files, so they miss a value that is used in such a
        // path. Keep any such value in its file, and ask again to get a configuration without its
        // placeholder.
        let in_paths = project.references_in_paths(&project.edited(plan.edits()))?;
        for entry in plan.entries.iter_mut().filter(|entry| in_paths.contains(&entry.reference)) {
            entry.blocker = Some("it names an env file".to_owned());
        }
        if !in_paths.is_empty() {
            plan.ask_compose(&original)?;
        }
        Ok(plan)
    }

    pub(super) fn moved(&self) -> impl Iterator<Item = &Entry<'a>> {
        self.entries.iter().filter(|entry| entry.blocker.is_none())
    }

    pub(super) fn edits(&self) -> impl Iterator<Item = (usize, Edit)> {
        self.moved().map(Entry::edit)
    }

    /// Returns the edits that renew the placeholders whose volume is gone.
    pub(super) fn renewals(&self) -> Vec<(usize, Edit)> {
        let mut edits = Vec::new();
        for (index, file) in self.project.env_files.iter().enumerate() {
            for (old, new) in &self.renewed {
                // The colon keeps a path from matching the start of a longer one.
                let pattern = format!("{old}:");
                let spans = file.text.match_indices(&pattern).map(|(at, _)| at..at + old.len());
                edits.extend(spans.map(|span| (index, Edit { span, text: new.clone().into() })));
            }
        }
        edits
    }

    /// Returns why a value must stay in its file, as far as that is known without asking Compose.
    fn blocker_of(&self, index: usize, folder: &Folder, keep: &BTreeSet<String>) -> Option<String> {
        let Entry { file, name, content, path, .. } = &self.entries[index];
        let env_file = &self.project.env_files[*file];

        let is_redefined = env_file.value_of(name).is_some_and(|last| last.span != content.span);
        let has_valid_name = path.chars().all(placeholder::is_path_char)
            && SecretName::parse(&format!("{folder}{path}")).is_ok();
        let reaches_plugin = self.project.interpolated.contains(file)
            && config::services(&self.config)
                .any(|(_, service)| !service["provider"].is_null() || !service["models"].is_null());

        // A service that mounts the file itself surely reads it. If it mounts only the directory,
        // it may not, so that gets a warning instead.
        let is_mounted = config::binds(&self.config)
            .any(|(_, source)| real_path(source.as_ref()) == env_file.path);

        let reason = if keep.contains(*name) {
            "you chose --keep"
        } else if COMPOSE_SETTINGS.iter().any(|prefix| name.starts_with(prefix)) {
            "its name is that of a setting of Compose"
        } else if content.has_variable {
            "it refers to other variables, and gets their values"
        } else if is_redefined {
            "a later line overrides it"
        } else if !has_valid_name || self.is_path_taken(index) {
            "its name does not make a valid name of its own for a secret"
        } else if self.project.raw_files.contains(&env_file.path) {
            "a service reads its file with format: raw"
        } else if is_mounted {
            "a service mounts its file, and would read the placeholder"
        } else if self.project.is_foreign(env_file) {
            "its file is outside the project, and has another owner than the Compose file"
        } else if reaches_plugin {
            "Compose passes it to the program behind provider: or models:"
        } else {
            return parse_value(content.text.as_bytes()).err().map(|error| error.to_string());
        };
        Some(reason.to_owned())
    }

    /// Returns whether an earlier entry moves to this one's path, or another file refers to it.
    fn is_path_taken(&self, index: usize) -> bool {
        let Entry { file, path, .. } = &self.entries[index];
        let earlier = &self.entries[..index];
        if earlier.iter().any(|other| other.blocker.is_none() && other.path == *path) {
            return true;
        }

        let other_files =
            self.project.env_files.iter().enumerate().filter(|(other, _)| other != file);
        other_files
            .flat_map(|(_, env_file)| env_file.references())
            .any(|used| path_of(used) == path)
    }

    /// Finds the values that Compose cannot do without. Each run of Compose is slow, so this tries
    /// them in groups, and halves each group that fails.
    fn ask_compose(&mut self, original: &Value) -> Result<(), Failure> {
        self.config = original.clone();
        let original = config::filled(original, &BTreeMap::new());

        // First check that a trial with no changes succeeds. Otherwise every value would be blamed
        // for a difference that it did not cause.
        if let Err(reason) = self.try_moving(&[], &original)? {
            let problem = "cannot try out changes to this project, because even without any";
            return Err(Failure::new(format!("{problem}, {reason}. A newer Compose may help")));
        }

        let mut candidates = Vec::from_iter(0..self.entries.len());
        candidates.retain(|&index| self.entries[index].blocker.is_none());
        let mut progress = ProgressLine::on_stderr();
        let mut accepted = Vec::new();
        let mut pending = vec![candidates.as_slice()];

        // A group is empty only if there are no candidates at all.
        while let Some(group) = pending.pop().filter(|group| !group.is_empty()) {
            if progress.is_on_terminal() {
                let remaining = group.len() + pending.concat().len();
                progress.show(&format!("Asking Compose about {remaining} more values"))?;
            }

            // Include the accepted values, so that the last success describes the whole plan.
            match self.try_moving(&[&accepted, group].concat(), &original)? {
                Ok(config) => {
                    accepted.extend(group);
                    self.config = config;
                }
                Err(reason) if let [only] = group => self.entries[*only].blocker = Some(reason),
                Err(_) => {
                    let (first, second) = group.split_at(group.len() / 2);
                    pending.extend([second, first]);
                }
            }
        }
        Ok(())
    }

    /// Returns the configuration with placeholders for these entries, or why they cannot move.
    fn try_moving(
        &self,
        indexes: &[usize],
        original: &Value,
    ) -> Result<Result<Value, String>, Failure> {
        let entries = || indexes.iter().map(|&index| &self.entries[index]);
        let texts = self.project.edited(entries().map(Entry::edit));

        let Some(config) = self.project.config_with(&texts, None)? else {
            return Ok(Err("Compose needs it for a port, a path, a number or the like".to_owned()));
        };
        if let Some((_, reason)) = config::find_misuse(&config, &self.project.default_runtime) {
            return Ok(Err(reason));
        }

        let values = entries().map(|entry| (entry.reference.as_str(), entry.content.text.as_str()));
        let filled = config::filled(&config, &values.collect());
        if filled != *original {
            return Ok(Err(config::describe_difference(original, &filled)));
        }
        Ok(Ok(config))
    }
}

/// Finds the placeholders that `tag` does not know, and gives each a new reference. That is safe
/// only if an import could have written it, or else a file could name any value in the folder.
fn renew_references<'a>(
    project: &'a Project,
    tag: &Tag,
) -> Result<BTreeMap<&'a str, String>, Failure> {
    let mut renewed = BTreeMap::new();
    for reference in project.references().filter(|reference| tag.path_in(reference).is_none()) {
        let path = path_of(reference);
        if !project.env_files.iter().any(|file| file.defines(reference)) {
            return Err(Failure::new(format_args!(
                "an env file has a placeholder for {path:?} that no import of this app wrote: put a value in its place"
            )));
        }
        renewed.insert(reference, tag.reference(path));
    }
    Ok(renewed)
}

fn list_entries<'a>(project: &'a Project, tag: &Tag) -> Vec<Entry<'a>> {
    let mut entries = Vec::new();
    for (file, env_file) in project.env_files.iter().enumerate() {
        for variable in &env_file.variables {
            let Some(content) = &variable.value else { continue };
            if content.text.is_empty() || has_placeholder(&content.text) {
                continue;
            }

            let path = env_file.secret_path(&variable.name);
            let reference = tag.reference(&path);
            let Variable { line, ref name, .. } = *variable;
            entries.push(Entry { file, line, name, content, path, reference, blocker: None });
        }
    }
    entries
}
