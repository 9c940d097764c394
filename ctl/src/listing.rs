//! Output formats for `ls` and `ps`: a table, bare IDs, JSON lines, or a template per row.

use coffer_core::template::{FormatError, FormatTemplate};
use serde_json::{Map, Value};

use crate::client::Labels;
use crate::commands::service::short_id;
use crate::exit::Failure;
use crate::page::Page;
use crate::{out, table};

/// One column of a list.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Column {
    /// The field name in templates.
    pub(crate) field: &'static str,
    /// The column heading.
    pub(crate) header: &'static str,
    /// Whether the column appears in the default table.
    pub(crate) is_shown: bool,
    /// Whether the cells may be truncated to fit a narrow terminal.
    is_abbreviated: bool,
    /// Whether the column may be omitted to fit a narrow terminal.
    is_optional: bool,
    /// Whether the column is omitted from the default table if all its cells are empty.
    needs_content: bool,
}

impl Column {
    /// Shows the column only if one of its cells is not empty.
    pub(crate) const fn hide_if_empty(self) -> Self {
        Self { needs_content: true, ..self }
    }

    /// Allows the first column to be truncated, if commands accept a prefix of its cells.
    pub(crate) const fn abbreviated(self) -> Self {
        Self { is_abbreviated: true, ..self }
    }

    /// Allows the column to be omitted to fit a narrow terminal. The rightmost is omitted first.
    pub(crate) const fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }
}

/// The ID column for objects that can be referred to by an ID prefix, so their IDs are safe to
/// truncate.
pub(crate) const ID_COLUMN: Column = shown("ID", "ID").abbreviated();

/// Creates a column that appears in the default table.
pub(crate) const fn shown(field: &'static str, header: &'static str) -> Column {
    Column {
        field,
        header,
        is_shown: true,
        is_abbreviated: false,
        is_optional: false,
        needs_content: false,
    }
}

/// Creates a column that is available only to templates.
pub(crate) const fn hidden(field: &'static str, header: &'static str) -> Column {
    Column { is_shown: false, ..shown(field, header) }
}

/// One row of a list: its cells, and the labels that templates can look up with `.Label`.
pub(crate) struct Row {
    pub(crate) cells: Vec<String>,
    pub(crate) labels: Labels,
    /// A suffix for the ID in the default table, such as the `*` that marks the current node.
    pub(crate) mark: &'static str,
}

/// The columns and rows of a list. The first column identifies the row.
pub(crate) struct Listing {
    pub(crate) columns: &'static [Column],
    pub(crate) rows: Vec<Row>,
}

/// The output format of a list.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Table,
    Ids,
    Json,
    Lines(FormatTemplate),
    TableOf(FormatTemplate),
}

impl Format {
    /// Parses `--format` and `-q`. A custom template takes precedence over `-q`.
    pub(crate) fn parse(text: Option<&str>, quiet: bool) -> Result<Self, FormatError> {
        let text = text.unwrap_or("table").replace("\\t", "\t").replace("\\n", "\n");
        match text.trim() {
            "" | "table" if quiet => Ok(Self::Ids),
            "" | "table" => Ok(Self::Table),
            "json" => Ok(Self::Json),
            other => match other.strip_prefix("table ") {
                Some(_) if quiet => Ok(Self::Ids),
                Some(cells) => FormatTemplate::parse(cells).map(Self::TableOf),
                None => FormatTemplate::parse(&text).map(Self::Lines),
            },
        }
    }
}

impl Listing {
    /// Prints the list. On a terminal, the default table is colored and fitted to the width.
    pub(crate) fn print(&self, format: &Format) -> Result<(), Failure> {
        self.print_fitted(format, table::fits_when_wrapped)
    }

    /// Like `print`, but drops the optional columns before it wraps any row.
    pub(crate) fn print_unwrapped(&self, format: &Format) -> Result<(), Failure> {
        self.print_fitted(format, table::fits_unwrapped)
    }

    fn print_fitted(
        &self,
        format: &Format,
        fits: fn(&[Vec<String>], usize) -> bool,
    ) -> Result<(), Failure> {
        let mut page = Page::for_stdout();
        let Some(width) = page.width().filter(|_| *format == Format::Table) else {
            return Ok(out::text(self.render(format)?)?);
        };
        let mut rows = self.table(false);
        if self.columns[0].is_abbreviated && !table::fits(&rows, width) {
            rows = self.table(true);
        }
        let optional = self.columns.iter().filter(|column| column.is_optional);
        for column in optional.rev() {
            if !fits(&rows, width) {
                table::remove_column(&mut rows, column.header);
            }
        }
        table::append(&mut page, &rows);
        Ok(page.print()?)
    }

    /// Renders the whole list.
    pub(crate) fn render(&self, format: &Format) -> Result<String, FormatError> {
        match format {
            Format::Table => Ok(table::layout(&self.table(false))),
            Format::Ids => Ok(self
                .rows
                .iter()
                .filter_map(|row| row.cells.first())
                .fold(String::new(), |ids, id| ids + id + "\n")),
            Format::Json => self.lines(&FormatTemplate::parse("{{json .}}")?),
            Format::Lines(template) => self.lines(template),
            Format::TableOf(template) => self.render_table_template(template),
        }
    }

    fn table(&self, short_ids: bool) -> Vec<Vec<String>> {
        let header = self.columns.iter().map(|column| column.header.to_owned()).collect();
        let mut table: Vec<Vec<String>> = vec![header];
        for row in &self.rows {
            let mut cells = row.cells.clone();
            if short_ids && let Some(id) = cells.first_mut() {
                *id = short_id(id);
            }
            if let Some(id) = cells.first_mut() {
                id.push_str(row.mark);
            }
            table.push(cells);
        }

        let shown: Vec<_> = (0..self.columns.len()).filter(|index| self.is_shown(*index)).collect();
        for cells in &mut table {
            *cells = shown.iter().filter_map(|index| cells.get(*index).cloned()).collect();
        }
        table
    }

    fn is_shown(&self, index: usize) -> bool {
        let column = &self.columns[index];
        let mut cells = self.rows.iter().filter_map(|row| row.cells.get(index));
        column.is_shown && (!column.needs_content || cells.any(|cell| !cell.is_empty()))
    }

    fn lines(&self, template: &FormatTemplate) -> Result<String, FormatError> {
        let lines = self.rows.iter().map(|row| Ok(self.render_row(template, row)? + "\n"));
        lines.collect()
    }

    /// Renders `table TEMPLATE`. The header row comes from applying the template to the column
    /// headings.
    fn render_table_template(&self, template: &FormatTemplate) -> Result<String, FormatError> {
        let names = self.columns.iter().map(|column| (column.field, column.header));
        let fields: Map<String, Value> =
            names.map(|(field, header)| (field.to_owned(), header.into())).collect();
        let header = template.render(&fields.into(), Some(&Labels::new()))?;
        let rows = self.rows.iter().map(|row| self.render_row(template, row));
        let split = |line: String| line.split('\t').map(str::to_owned).collect::<Vec<_>>();
        let lines: Vec<_> = std::iter::once(Ok(header)).chain(rows).collect::<Result<_, _>>()?;
        Ok(table::layout(&lines.into_iter().map(split).collect::<Vec<_>>()))
    }

    /// Applies a template to one row. Fields are sorted by name, as in Go's JSON output.
    fn render_row(&self, template: &FormatTemplate, row: &Row) -> Result<String, FormatError> {
        let mut pairs: Vec<_> = self.columns.iter().zip(&row.cells).collect();
        pairs.sort_by_key(|(column, _)| column.field);
        let fields = pairs.into_iter().map(|(column, cell)| (column.field, cell.as_str()));
        template.render(&fields.collect::<Value>(), Some(&row.labels))
    }
}

/// Formats labels for a table cell, such as `a=b,env=prod`.
pub(crate) fn labels_cell(labels: &Labels) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: &[Column] =
        &[shown("ID", "ID"), shown("Name", "NAME"), hidden("Labels", "LABELS")];

    fn listing() -> Listing {
        let row = |id: &str, name: &str, mark| {
            let labels = Labels::from([("env".to_owned(), name.to_owned())]);
            let cells = vec![id.to_owned(), name.to_owned(), labels_cell(&labels)];
            Row { cells, labels, mark }
        };
        Listing { columns: COLUMNS, rows: vec![row("1", "a", " *"), row("2", "b", "")] }
    }

    #[test]
    fn list_renders_in_each_format() {
        for (format, quiet, expected) in [
            (None, false, "ID        NAME\n1 *       a\n2         b\n"),
            (Some("table"), false, "ID        NAME\n1 *       a\n2         b\n"),
            (None, true, "1\n2\n"),
            (Some("{{.Name}}"), true, "a\nb\n"),
            (Some("{{.Name}}\\t{{.Label \"env\"}}"), false, "a\ta\nb\tb\n"),
            (Some("table {{.Name}}\\t{{.ID}}"), false, "NAME      ID\na         1\nb         2\n"),
            (
                Some("json"),
                false,
                "{\"ID\":\"1\",\"Labels\":\"env=a\",\"Name\":\"a\"}\n\
                 {\"ID\":\"2\",\"Labels\":\"env=b\",\"Name\":\"b\"}\n",
            ),
        ] {
            let rendered =
                Format::parse(format, quiet).and_then(|format| listing().render(&format));
            assert_eq!(rendered, Ok(expected.to_owned()), "format {format:?}, quiet {quiet}");
        }
    }

    #[test]
    fn invalid_template_is_rejected_without_rows() {
        let refused = Format::parse(Some("table {{if .X}}"), false).unwrap_err();
        assert_eq!(refused, FormatError::Parse(coffer_core::template::Fault::NoEnd));
    }

    #[test]
    fn empty_table_prints_header() {
        let empty = Listing { columns: COLUMNS, rows: Vec::new() };
        assert_eq!(empty.render(&Format::Table), Ok("ID        NAME\n".to_owned()));
    }
}
