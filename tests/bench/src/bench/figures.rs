//! Benchmark statistics and output: percentiles, medians, and text or JSON tables.

use std::time::Duration;

use serde_json::{Map, Value};

/// The samples of one measurement.
#[derive(Default)]
pub struct Samples(Vec<f64>);

impl Samples {
    pub fn push(&mut self, sample: f64) {
        self.0.push(sample);
    }

    /// Adds a duration, in milliseconds.
    pub fn push_ms(&mut self, duration: Duration) {
        self.push(duration.as_secs_f64() * 1e3);
    }

    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the smallest sample that is at least as large as this percentage of them. With fewer
    /// than 100 samples, p99 is the largest. Panics if there are none.
    pub fn percentile(&self, percent: usize) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let rank = (sorted.len() * percent).div_ceil(100);
        sorted[rank.checked_sub(1).expect("a measurement should have samples")]
    }
}

/// Returns the median, or 0 if there are no values.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

/// A results table, printed as text or as one JSON object per row.
pub struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<Value>>,
}

impl Table {
    pub fn new(headings: &[&'static str]) -> Self {
        Self { headings: headings.to_vec(), rows: Vec::new() }
    }

    pub fn add_row(&mut self, cells: Vec<Value>) {
        assert_eq!(cells.len(), self.headings.len(), "a row must have one cell per heading");
        self.rows.push(cells);
    }

    pub fn print(&self, json: bool) {
        if json {
            for row in &self.rows {
                let pairs = self.headings.iter().zip(row);
                let object: Map<String, Value> =
                    pairs.map(|(heading, cell)| ((*heading).to_owned(), cell.clone())).collect();
                println!("{}", Value::Object(object));
            }
            return;
        }
        let head = self.headings.iter().map(|heading| (*heading).to_owned()).collect();
        let body = self.rows.iter().map(|row| row.iter().map(format_cell).collect());
        let lines: Vec<Vec<String>> = std::iter::once(head).chain(body).collect();
        let column_width =
            |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..self.headings.len()).map(column_width).collect();
        for line in &lines {
            let cells = line
                .iter()
                .zip(&widths)
                .enumerate()
                .map(|(column, (cell, width))| pad_cell(cell, *width, column == 0));
            println!("{}", cells.collect::<Vec<_>>().join("  "));
        }
    }
}

/// Pads a cell. The first column is left-aligned, and numbers are right-aligned.
fn pad_cell(cell: &str, width: usize, align_left: bool) -> String {
    if align_left { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
}

/// Formats a cell, showing decimals only for small fractional numbers.
fn format_cell(cell: &Value) -> String {
    match cell {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => match other.as_f64() {
            Some(number) if number.abs() >= 100.0 || number.fract() == 0.0 => {
                format!("{number:.0}")
            }
            Some(number) => format!("{number:.2}"),
            None => other.to_string(),
        },
    }
}
