//! Takes values in, one by one: a value that cannot be taken does not stop the others.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::name::{Folded, SecretName};
use coffer_core::secret::Class;

use super::report::{Line, Outcome, Report};
use crate::args::ImportArgs;
use crate::client::{CallError, Client, Labels, Rotation, Traits};
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::Format;
use crate::out;
use crate::plaintext::{Plaintext, ReadError};

/// A value that was found elsewhere.
pub(super) struct Found {
    pub(super) class: Class,
    /// Where it is there.
    pub(super) source: String,
    /// What it is to be called here, behind the prefix.
    pub(super) name: String,
    pub(super) labels: Labels,
    pub(super) value: Result<Plaintext, ReadError>,
    /// What is to be known about it.
    pub(super) note: &'static str,
}

/// The cluster that they are taken into, and what was said about how.
pub(super) struct Target {
    client: Client,
    format: Format,
    prefix: String,
    labels: Labels,
    is_dry: bool,
    rotates: bool,
    /// What was there before.
    existing: BTreeSet<(Class, Folded)>,
    /// The names of this import, and where each came from.
    taken: BTreeMap<(Class, Folded), String>,
    report: Report,
}

/// What is to be done with a value.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Create,
    /// Only if the value differs, which the daemon finds out.
    Rotate,
    /// Nothing is, and this is told.
    Tell(Outcome, &'static str),
}

impl Target {
    /// Connects, and looks what is there already.
    pub(super) async fn open(
        host: &Host,
        args: &ImportArgs,
        classes: &[Class],
    ) -> Result<Self, Failure> {
        let format = Format::parse(args.format.as_deref(), false)?;
        let client = Client::connect(host).await?;
        let mut existing = BTreeSet::new();
        for class in classes {
            let listed = client.list_secrets(*class, Vec::new()).await?;
            existing.extend(listed.iter().map(|one| (*class, Folded::of(&one.spec().name))));
        }
        Ok(Self {
            client,
            format,
            prefix: args.prefix.clone(),
            labels: args.labels.iter().cloned().collect(),
            is_dry: args.dry_run,
            rotates: args.rotate,
            existing,
            taken: BTreeMap::new(),
            report: Report::default(),
        })
    }

    /// Whether it matters what value such a secret or config has.
    pub(super) fn needs_value(&self, class: Class, name: &str) -> bool {
        let key = (class, Folded::of(&format!("{}{name}", self.prefix)));
        match step(self.existing.contains(&key), self.is_dry, self.rotates) {
            Step::Create | Step::Rotate => true,
            Step::Tell(..) => false,
        }
    }

    /// Takes one value in, or says why not.
    pub(super) async fn take(&mut self, found: Found) {
        let Found { class, source, name, labels, value, note } = found;
        let name = format!("{}{name}", self.prefix);
        let (outcome, detail) = match value {
            Ok(value) => self.store(class, &name, &source, value, labels).await,
            Err(ReadError::Empty(_)) => (Outcome::Skipped, "it is empty".to_owned()),
            Err(error) => (Outcome::Failed, error.to_string()),
        };
        let details = [detail.as_str(), note].into_iter().filter(|one| !one.is_empty());
        let detail = details.collect::<Vec<_>>().join("; ");
        self.report.add(Line { class, source, name, outcome, detail });
    }

    /// Tells of something that has no value.
    pub(super) fn skip(&mut self, source: String, reason: impl Into<String>) {
        self.tell(source, Outcome::Skipped, reason.into());
    }

    /// Tells of something whose value cannot be had.
    pub(super) fn fail(&mut self, source: String, reason: impl Into<String>) {
        self.tell(source, Outcome::Failed, reason.into());
    }

    fn tell(&mut self, source: String, outcome: Outcome, detail: String) {
        let (class, name) = (Class::Secret, String::new());
        self.report.add(Line { class, source, name, outcome, detail });
    }

    async fn store(
        &mut self,
        class: Class,
        name: &str,
        source: &str,
        value: Plaintext,
        labels: Labels,
    ) -> (Outcome, String) {
        let is_there = match self.place(class, name, source) {
            Ok(is_there) => is_there,
            Err(reason) => return (Outcome::Failed, reason),
        };
        match step(is_there, self.is_dry, self.rotates) {
            Step::Tell(outcome, detail) => (outcome, detail.to_owned()),
            Step::Create => self.create(class, name, value, labels).await,
            Step::Rotate => self.rotate(class, name, value).await,
        }
    }

    /// Whether the name is there already. An error says why it cannot be had.
    fn place(&mut self, class: Class, name: &str, source: &str) -> Result<bool, String> {
        let key = (class, SecretName::parse(name).map_err(|error| error.to_string())?.folded());
        if let Some(other) = self.taken.get(&key) {
            return Err(format!("the value of {other} has this name already"));
        }
        let is_there = self.existing.contains(&key);
        self.taken.insert(key, source.to_owned());
        Ok(is_there)
    }

    async fn create(
        &self,
        class: Class,
        name: &str,
        value: Plaintext,
        mut labels: Labels,
    ) -> (Outcome, String) {
        labels.extend(self.labels.clone());
        let traits = Traits { labels, ..Traits::default() };
        let values = vec![(name.to_owned(), value)];
        match self.client.create_secrets(class, values, &traits).await {
            Ok(_) => (Outcome::Created, String::new()),
            Err(error) => refused(&error),
        }
    }

    async fn rotate(&self, class: Class, name: &str, value: Plaintext) -> (Outcome, String) {
        let rotation = Rotation { is_active: true, only_changed: true, ..Rotation::default() };
        let values = vec![(name.to_owned(), value)];
        match self.client.rotate_secrets(class, values, rotation).await {
            Ok(numbers) => match numbers.first() {
                Some(number) if *number > 0 => (Outcome::Rotated, format!("version {number}")),
                // No number: the value is the current one already.
                Some(_) | None => (Outcome::Same, String::new()),
            },
            Err(error) => refused(&error),
        }
    }

    /// Tells what came of all values. It is an error if any of them is not in Coffer, or if there was none.
    pub(super) fn finish(self, place: &str) -> Result<(), Failure> {
        if self.report.is_empty() {
            return Err(Failure::new(format_args!("there is nothing to import in {place}")));
        }
        self.report.print(&self.format)?;
        if self.is_dry && self.format == Format::Table {
            out::line("This was a dry run: nothing was changed.")?;
        }
        match self.report.failures() {
            0 => Ok(()),
            1 => Err(Failure::new("1 value was not imported: the report says why")),
            count => Err(Failure::new(format_args!(
                "{count} values were not imported: the report says why"
            ))),
        }
    }
}

fn step(is_there: bool, is_dry: bool, rotates: bool) -> Step {
    match (is_there, is_dry, rotates) {
        (false, false, _) => Step::Create,
        (false, true, _) => Step::Tell(Outcome::New, ""),
        (true, false, true) => Step::Rotate,
        (true, true, true) => Step::Tell(Outcome::Exists, "it is rotated if its value differs"),
        (true, _, false) => Step::Tell(Outcome::Exists, "left alone: --rotate compares its value"),
    }
}

fn refused(error: &CallError) -> (Outcome, String) {
    (Outcome::Failed, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_changes_nothing_and_what_exists_is_changed_by_rotate_alone() {
        for (is_there, is_dry, rotates, expected) in [
            (false, false, false, Step::Create),
            (false, false, true, Step::Create),
            (true, false, true, Step::Rotate),
        ] {
            assert_eq!(step(is_there, is_dry, rotates), expected, "{is_there} {is_dry} {rotates}");
        }
        for (is_there, is_dry, rotates, expected) in [
            (false, true, false, Outcome::New),
            (false, true, true, Outcome::New),
            (true, false, false, Outcome::Exists),
            (true, true, false, Outcome::Exists),
            (true, true, true, Outcome::Exists),
        ] {
            let step = step(is_there, is_dry, rotates);
            let is_told = matches!(step, Step::Tell(outcome, _) if outcome == expected);
            assert!(is_told, "{is_there} {is_dry} {rotates}: {step:?}");
        }
    }
}
