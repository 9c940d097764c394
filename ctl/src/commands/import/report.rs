//! The import report, printed as a table with totals or in a custom format.

use std::collections::BTreeMap;

use coffer_core::secret::Class;

use crate::client::Labels;
use crate::exit::Failure;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::out;

const COLUMNS: &[Column] = &[
    shown("Source", "FROM"),
    shown("Name", "NAME"),
    shown("Result", "RESULT"),
    shown("Detail", "DETAIL"),
    hidden("Kind", "KIND"),
];

/// The outcome for one value. Totals are printed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The object would have been created, but this is a dry run.
    New,
    Created,
    /// The object would have been rotated, but this is a dry run.
    Differs,
    Rotated,
    /// The object already exists with the same value.
    Same,
    /// The object already exists, and its value was neither compared nor changed.
    Exists,
    /// The value stays in its env file.
    Stays,
    /// The source entry had no value to import.
    Skipped,
    /// The source entry had a value, but importing it failed.
    Failed,
}

/// An outcome, and the text that explains it.
pub(super) struct Status {
    pub(super) outcome: Outcome,
    pub(super) detail: String,
}

/// The report entry for one value.
pub(super) struct Line {
    pub(super) class: Class,
    pub(super) source: String,
    pub(super) name: String,
    pub(super) outcome: Outcome,
    pub(super) detail: String,
}

/// All report entries, in the order found.
#[derive(Default)]
pub(super) struct Report(Vec<Line>);

impl Outcome {
    pub(super) fn with(self, detail: impl Into<String>) -> Status {
        Status { outcome: self, detail: detail.into() }
    }

    fn word(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Created => "created",
            Self::Differs => "differs",
            Self::Rotated => "rotated",
            Self::Same => "same",
            Self::Exists => "exists",
            Self::Stays => "stays",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
        }
    }
}

impl Report {
    pub(super) fn add(&mut self, line: Line) {
        self.0.push(line);
    }

    /// Adds the entry for a secret. `name` is empty if the value is not imported.
    pub(super) fn add_secret(&mut self, source: String, name: String, status: Status) {
        let Status { outcome, detail } = status;
        self.add(Line { class: Class::Secret, source, name, outcome, detail });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of values that failed to import.
    pub(super) fn failures(&self) -> usize {
        self.0.iter().filter(|line| line.outcome == Outcome::Failed).count()
    }

    /// Prints the report. Only the default table is followed by a summary.
    pub(super) fn print(&self, format: &Format) -> Result<(), Failure> {
        self.listing().print(format)?;
        if *format == Format::Table {
            out::line(format_args!("\n{}", self.totals()))?;
        }
        Ok(())
    }

    fn listing(&self) -> Listing {
        Listing { columns: COLUMNS, rows: self.0.iter().map(row).collect() }
    }

    /// Returns the totals, such as `3 created, 1 failed`.
    fn totals(&self) -> String {
        let mut counts = BTreeMap::new();
        for line in &self.0 {
            *counts.entry(line.outcome).or_insert(0_usize) += 1;
        }
        let count = |(outcome, count): (&Outcome, &usize)| format!("{count} {}", outcome.word());
        counts.iter().map(count).collect::<Vec<_>>().join(", ")
    }
}

fn row(line: &Line) -> Row {
    let Line { class, source, name, outcome, detail } = line;
    let result = outcome.word().to_owned();
    let cells = vec![source.clone(), name.clone(), result, detail.clone(), class.to_string()];
    Row { cells, labels: Labels::new(), mark: "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_renders_table_and_totals() {
        let mut report = Report::default();
        for (source, name, outcome, detail) in [
            ("line 1", "A", Outcome::Created, ""),
            ("line 2", "B", Outcome::Failed, "no"),
            ("line 3", "C", Outcome::Created, ""),
            ("line 4", "D", Outcome::Exists, "left alone"),
        ] {
            let source = source.to_owned();
            let name = name.to_owned();
            let detail = detail.to_owned();
            report.add(Line { class: Class::Secret, source, name, outcome, detail });
        }
        assert_eq!(report.failures(), 1);
        assert_eq!(report.totals(), "2 created, 1 exists, 1 failed");
        for (format, expected) in [
            (
                None,
                "FROM      NAME      RESULT    DETAIL\n\
                 line 1    A         created   \n\
                 line 2    B         failed    no\n\
                 line 3    C         created   \n\
                 line 4    D         exists    left alone\n",
            ),
            (Some("{{.Kind}} {{.Name}}"), "secret A\nsecret B\nsecret C\nsecret D\n"),
        ] {
            let format = Format::parse(format, false).unwrap();
            assert_eq!(report.listing().render(&format), Ok(expected.to_owned()), "{format:?}");
        }
    }
}
