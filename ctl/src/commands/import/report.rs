//! What came of each value: told as a table with a sum below it, or in the form that was asked for.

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

/// What came of one value, in the order in which they are summed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// It would be created.
    New,
    Created,
    Rotated,
    /// It has this value already.
    Same,
    /// It is there, with whatever value, and was left alone.
    Exists,
    /// There was no value.
    Skipped,
    /// There was a value, and it is not in Coffer.
    Failed,
}

/// One value.
pub(super) struct Line {
    pub(super) class: Class,
    pub(super) source: String,
    pub(super) name: String,
    pub(super) outcome: Outcome,
    pub(super) detail: String,
}

/// All of them, in the order in which they were found.
#[derive(Default)]
pub(super) struct Report(Vec<Line>);

impl Outcome {
    fn word(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Created => "created",
            Self::Rotated => "rotated",
            Self::Same => "same",
            Self::Exists => "exists",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
        }
    }
}

impl Report {
    pub(super) fn add(&mut self, line: Line) {
        self.0.push(line);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many values are not in Coffer.
    pub(super) fn failures(&self) -> usize {
        self.0.iter().filter(|line| line.outcome == Outcome::Failed).count()
    }

    /// Prints the report. Only the default table is followed by a summary.
    pub(super) fn print(&self, format: &Format) -> Result<(), Failure> {
        self.listing().print(format)?;
        if *format == Format::Table {
            out::line(format_args!("\n{}", self.sum()))?;
        }
        Ok(())
    }

    fn listing(&self) -> Listing {
        Listing { columns: COLUMNS, rows: self.0.iter().map(row).collect() }
    }

    /// `3 created, 1 failed`.
    fn sum(&self) -> String {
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
    let cells = vec![
        source.clone(),
        name.clone(),
        outcome.word().to_owned(),
        detail.clone(),
        class.to_string(),
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_a_table_and_its_sum() {
        let mut report = Report::default();
        for (source, name, outcome, detail) in [
            ("line 1", "A", Outcome::Created, ""),
            ("line 2", "B", Outcome::Failed, "no"),
            ("line 3", "C", Outcome::Created, ""),
            ("line 4", "D", Outcome::Exists, "left alone"),
        ] {
            let (source, name, detail) = (source.to_owned(), name.to_owned(), detail.to_owned());
            report.add(Line { class: Class::Secret, source, name, outcome, detail });
        }
        assert_eq!(report.failures(), 1);
        assert_eq!(report.sum(), "2 created, 1 exists, 1 failed");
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
