//! Imports values one at a time, so that one failure does not stop the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use coffer_core::name::{Folded, NameError, SecretName, escape_path};
use coffer_core::secret::Class;
use coffer_core::words::quoted;

use super::report::{Line, Outcome, Report, Status};
use crate::args::ImportArgs;
use crate::client::{Client, Content, CreateOptions, Labels, Rotation};
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::Format;
use crate::out;
use crate::plaintext::{Plaintext, ReadError};

/// A value read from an import source.
pub(super) struct SourceValue {
    pub(super) class: Class,
    /// The value's location in the source.
    pub(super) source: String,
    /// The name to import it under, without the prefix.
    pub(super) name: String,
    pub(super) labels: Labels,
    pub(super) value: Result<Plaintext, ReadError>,
    /// A note for the report.
    pub(super) note: &'static str,
}

/// The destination cluster and the import options.
pub(super) struct Target {
    pub(super) client: Client,
    format: Format,
    pub(super) prefix: String,
    pub(super) labels: Labels,
    pub(super) is_dry_run: bool,
    pub(super) rotates: bool,
    /// Whether the values are JSON objects rather than raw bytes.
    pub(super) has_objects: bool,
    /// The names that existed before the import.
    existing: BTreeSet<(Class, Folded)>,
    /// The names that this import has already used, each mapped to the source entry that used it.
    reserved: BTreeMap<(Class, Folded), String>,
    pub(super) report: Report,
}

/// The action to take for a value.
#[derive(Debug, PartialEq, Eq)]
enum ImportAction {
    Create,
    /// Rotate the existing object, unless the daemon finds that its value is the same.
    Rotate,
    /// Change nothing and report this outcome.
    ReportOnly(Outcome, &'static str),
}

impl Target {
    /// Connects to the destination cluster and lists its existing objects.
    pub(super) async fn open(
        host: &Host,
        args: &ImportArgs,
        classes: &[Class],
    ) -> Result<Self, Failure> {
        let format = Format::parse(args.format.as_deref(), false)?;
        let client = Client::connect(host).await?;
        let mut existing = BTreeSet::new();
        for class in classes {
            let secrets = client.list_secrets(*class, Vec::new()).await?;
            existing.extend(secrets.iter().map(|secret| (*class, Folded::of(&secret.spec().name))));
        }
        Ok(Self {
            client,
            format,
            prefix: args.prefix.clone(),
            labels: args.labels.iter().cloned().collect(),
            is_dry_run: args.dry_run,
            rotates: args.rotate,
            has_objects: false,
            existing,
            reserved: BTreeMap::new(),
            report: Report::default(),
        })
    }

    /// Returns whether importing this name requires reading its value.
    pub(super) fn needs_value(&self, class: Class, name: &str) -> bool {
        let key = (class, Folded::of(&format!("{}{name}", self.prefix)));
        let action = choose_action(self.existing.contains(&key), self.is_dry_run, self.rotates);
        matches!(action, ImportAction::Create | ImportAction::Rotate)
    }

    /// Imports one value and records the outcome.
    pub(super) async fn import_value(&mut self, source_value: SourceValue) {
        let SourceValue { class, source, name, labels, value, note } = source_value;
        let name = format!("{}{name}", self.prefix);
        let Status { outcome, detail } = match value {
            Ok(value) => self.store(class, &name, &source, value, labels).await,
            Err(ReadError::Empty(_)) => Outcome::Skipped.with("it is empty"),
            Err(error) => Outcome::Failed.with(error.to_string()),
        };
        let details = [detail.as_str(), note].into_iter().filter(|text| !text.is_empty());
        let detail = details.collect::<Vec<_>>().join("; ");
        self.report.add(Line { class, source, name, outcome, detail });
    }

    /// Records an entry that has no value to import.
    pub(super) fn skip(&mut self, source: String, reason: impl Into<String>) {
        self.report.add_secret(source, String::new(), Outcome::Skipped.with(reason));
    }

    /// Records an entry whose value could not be read.
    pub(super) fn fail(&mut self, source: String, reason: impl Into<String>) {
        self.report.add_secret(source, String::new(), Outcome::Failed.with(reason));
    }

    async fn store(
        &mut self,
        class: Class,
        name: &str,
        source: &str,
        value: Plaintext,
        labels: Labels,
    ) -> Status {
        let exists = match self.reserve_name(class, name, source) {
            Ok(exists) => exists,
            Err(reason) => return Outcome::Failed.with(reason),
        };
        match choose_action(exists, self.is_dry_run, self.rotates) {
            ImportAction::ReportOnly(outcome, detail) => outcome.with(detail),
            ImportAction::Create => self.create(class, name, value, labels).await,
            ImportAction::Rotate => self.rotate(class, name, value, None).await,
        }
    }

    /// Reserves `name` for this import and returns whether it already exists. Fails if the name is
    /// invalid or a duplicate.
    pub(super) fn reserve_name(
        &mut self,
        class: Class,
        name: &str,
        source: &str,
    ) -> Result<bool, String> {
        let explain = |error: NameError| match SecretName::parse(&escape_path(name)) {
            // Only `import vault` has objects, and this flag.
            Ok(escaped) if self.has_objects => format!(
                "the name has characters that Coffer does not allow; to import it as {}, add --escape-names",
                quoted(escaped)
            ),
            _ => error.to_string(),
        };
        let key = (class, SecretName::parse(name).map_err(explain)?.folded());
        if let Some(other) = self.reserved.get(&key) {
            return Err(format!("this name is already used by {other}"));
        }
        let exists = self.existing.contains(&key);
        self.reserved.insert(key, source.to_owned());
        Ok(exists)
    }

    async fn create(
        &self,
        class: Class,
        name: &str,
        value: Plaintext,
        mut labels: Labels,
    ) -> Status {
        labels.extend(self.labels.clone());
        let options =
            CreateOptions { labels, is_object: self.has_objects, ..CreateOptions::default() };
        let values = vec![(name.to_owned(), value)];
        match self.client.create_secrets(class, values, &options).await {
            Ok(_) => Outcome::Created.with(""),
            Err(error) => Outcome::Failed.with(error.to_string()),
        }
    }

    pub(super) async fn rotate(
        &self,
        class: Class,
        name: &str,
        value: Plaintext,
        expected: Option<NonZeroU64>,
    ) -> Status {
        let content = if self.has_objects { Content::Object } else { Content::Raw };
        let rotation = Rotation {
            is_active: true,
            content,
            only_changed: true,
            expected,
            ..Rotation::default()
        };
        let values = vec![(name.to_owned(), value)];
        match self.client.rotate_secrets(class, values, rotation).await {
            Ok(numbers) => match numbers.first() {
                Some(number) if *number > 0 => Outcome::Rotated.with(format!("version {number}")),
                // No new version means that the value was unchanged.
                Some(_) | None => Outcome::Same.with(""),
            },
            Err(error) => Outcome::Failed.with(error.to_string()),
        }
    }

    /// Prints the report. Returns an error if any value could not be imported, or if there was
    /// nothing to import.
    pub(super) fn finish(self, source: &str) -> Result<(), Failure> {
        if self.report.is_empty() {
            return Err(Failure::new(format_args!("there is nothing to import in {source}")));
        }
        self.report.print(&self.format)?;
        if self.is_dry_run && self.format == Format::Table {
            out::line("This was a dry run: nothing was changed.")?;
        }
        match self.report.failures() {
            0 => Ok(()),
            1 => Err(Failure::new("1 value was not imported; see the report for details")),
            count => Err(Failure::new(format_args!(
                "{count} values were not imported; see the report for details"
            ))),
        }
    }
}

fn choose_action(exists: bool, is_dry_run: bool, rotates: bool) -> ImportAction {
    match (exists, is_dry_run, rotates) {
        (false, false, _) => ImportAction::Create,
        (false, true, _) => ImportAction::ReportOnly(Outcome::New, ""),
        (true, false, true) => ImportAction::Rotate,
        (true, true, true) => {
            ImportAction::ReportOnly(Outcome::Exists, "would be rotated if its value differs")
        }
        (true, _, false) => {
            ImportAction::ReportOnly(Outcome::Exists, "not changed: pass --rotate to update it")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_action_depends_on_dry_run_and_rotate_flags() {
        for (exists, is_dry_run, rotates, expected) in [
            (false, false, false, ImportAction::Create),
            (false, false, true, ImportAction::Create),
            (true, false, true, ImportAction::Rotate),
        ] {
            assert_eq!(
                choose_action(exists, is_dry_run, rotates),
                expected,
                "{exists} {is_dry_run} {rotates}"
            );
        }
        for (exists, is_dry_run, rotates, expected) in [
            (false, true, false, Outcome::New),
            (false, true, true, Outcome::New),
            (true, false, false, Outcome::Exists),
            (true, true, false, Outcome::Exists),
            (true, true, true, Outcome::Exists),
        ] {
            let step = choose_action(exists, is_dry_run, rotates);
            let is_reported =
                matches!(step, ImportAction::ReportOnly(outcome, _) if outcome == expected);
            assert!(is_reported, "{exists} {is_dry_run} {rotates}: {step:?}");
        }
    }
}
