//! Table layout. Piped output uses Docker's layout, and terminal output is fitted to the terminal's
//! width.

use console::measure_text_width;

use crate::out::printable;
use crate::page::{Page, Tone, wrap};

/// The minimum width of a column in Docker's layout, including the gap.
const DOCKER_WIDTH_MIN: usize = 10;
const DOCKER_GAP: usize = 3;
const GAP: usize = 2;

/// Lays out rows as Docker does, one line each. A row may have fewer cells than the others.
pub(crate) fn layout(rows: &[Vec<String>]) -> String {
    let rows = sanitize(rows);
    let widths = widths(&rows, |cell| DOCKER_WIDTH_MIN.max(cell.chars().count() + DOCKER_GAP));
    let format_row = |row: &Vec<String>| {
        let Some((last, others)) = row.split_last() else { return "\n".to_owned() };
        let padded: Vec<_> =
            others.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}{last}\n", padded.concat())
    };
    rows.iter().map(format_row).collect()
}

/// Appends a table whose first row is the header. All rows must have the same number of cells.
///
/// No text is truncated. If the table is too wide, its empty columns are dropped first, and then
/// its cells are wrapped. As a last resort, it is printed as a list with one field per line.
pub(crate) fn append(page: &mut Page, rows: &[Vec<String>]) {
    let Some(width) = page.width() else {
        return layout(rows).lines().for_each(|line| page.line(Tone::Plain, line));
    };
    let mut rows = sanitize(rows);
    if !fits(&rows, width) {
        remove_empty_columns(&mut rows);
    }
    let Some((header, body)) = rows.split_first() else { return };
    let Some(widths) = shrink(&rows, width) else { return append_list(page, header, body) };
    append_row(page, header, &widths, |_| Tone::Heading);
    for row in body {
        append_row(page, row, &widths, |column| tone(&header[column], &row[column]));
    }
}

/// Returns whether a table fits a terminal without wrapping.
pub(crate) fn fits(rows: &[Vec<String>], width: usize) -> bool {
    total_width(&widths(rows, measure_text_width)) <= width
}

/// Returns whether `append` can show the rows as a table rather than as a list.
pub(crate) fn fits_when_wrapped(rows: &[Vec<String>], width: usize) -> bool {
    let mut rows = rows.to_vec();
    remove_empty_columns(&mut rows);
    shrink(&rows, width).is_some()
}

/// Returns whether `append` can show each row on one line.
pub(crate) fn fits_unwrapped(rows: &[Vec<String>], width: usize) -> bool {
    let mut rows = rows.to_vec();
    remove_empty_columns(&mut rows);
    fits(&rows, width)
}

pub(crate) fn remove_column(rows: &mut [Vec<String>], header: &str) {
    let Some(column) = rows[0].iter().position(|name| name == header) else { return };
    for row in rows {
        row.remove(column);
    }
}

fn remove_empty_columns(rows: &mut [Vec<String>]) {
    let body_widths = widths(rows.get(1..).unwrap_or_default(), str::len);
    for row in rows {
        let mut widths = body_widths.iter();
        row.retain(|_| widths.next() != Some(&0));
    }
}

fn sanitize(rows: &[Vec<String>]) -> Vec<Vec<String>> {
    rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect()
}

/// Returns the largest `measure` of a cell in each column.
fn widths(rows: &[Vec<String>], measure: impl Fn(&str) -> usize) -> Vec<usize> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let cells = |column: usize| rows.iter().filter_map(move |row| row.get(column));
    (0..columns).map(|column| cells(column).map(|cell| measure(cell)).max().unwrap_or(0)).collect()
}

fn total_width(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1)
}

/// Narrows columns until the table fits. Returns `None` if a word would have to be split.
fn shrink(rows: &[Vec<String>], width: usize) -> Option<Vec<usize>> {
    let minimums = widths(rows, |cell| cell.split(' ').map(measure_text_width).max().unwrap_or(0));
    let body_widths = widths(&rows[1..], measure_text_width);
    let mut widths = widths(rows, measure_text_width);
    while total_width(&widths) > width {
        // Prefer to narrow a column whose header is wider than its cells. Wrapping the header adds
        // one line, but wrapping the cells can add one line per row.
        let priority =
            |&column: &usize| (Some(&widths[column]) > body_widths.get(column), widths[column]);
        let candidates = (0..widths.len()).filter(|&column| widths[column] > minimums[column]);
        let column = candidates.max_by_key(priority)?;
        widths[column] -= 1;
    }
    Some(widths)
}

fn append_row(page: &mut Page, row: &[String], widths: &[usize], tone: impl Fn(usize) -> Tone) {
    let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| wrap(cell, *width)).collect();
    for line in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
        let mut padding = 0;
        for (column, cell) in cells.iter().enumerate() {
            let text = cell.get(line).map_or("", String::as_str);
            if !text.is_empty() {
                page.span(Tone::Plain, &" ".repeat(std::mem::take(&mut padding)));
                page.span(tone(column), text);
            }
            padding += widths[column].saturating_sub(measure_text_width(text)) + GAP;
        }
        page.line(Tone::Plain, "");
    }
}

fn append_list(page: &mut Page, header: &[String], body: &[Vec<String>]) {
    let width = header.iter().map(String::len).max().unwrap_or(0) + GAP;
    for (index, row) in body.iter().enumerate() {
        if index > 0 {
            page.line(Tone::Plain, "");
        }
        for (name, cell) in header.iter().zip(row).filter(|(_, cell)| !cell.is_empty()) {
            page.entry(tone(name, cell), &format!("{name:<width$}"), cell);
        }
    }
}

/// Returns a cell's color. Only status columns are colored, so that a secret named `failed` is not
/// shown in red.
fn tone(header: &str, cell: &str) -> Tone {
    let word = cell.split([' ', ':', ',']).next().unwrap_or_default().to_lowercase();
    match header {
        "ERROR" => Tone::Bad,
        "REPLICAS" | "NODES" => match word.split_once('/') {
            Some((ready, desired)) if ready == desired => Tone::Good,
            Some(_) => Tone::Warning,
            None => Tone::Plain,
        },
        "STATUS" | "MANAGER STATUS" | "AVAILABILITY" | "CURRENT STATE" | "RESULT" | "ACCESS"
        | "CERT" | "STATE" => state_tone(&word),
        _ => Tone::Plain,
    }
}

fn state_tone(state: &str) -> Tone {
    match state {
        "ready" | "active" | "leader" | "reachable" | "running" | "complete" | "approved"
        | "created" | "valid" | "opened" => Tone::Good,
        "pause" | "drain" | "pending" | "preparing" | "starting" | "unknown" | "suspended"
        | "overdue" | "stale" | "behind" => Tone::Warning,
        "down" | "unreachable" | "failed" | "rejected" | "orphaned" | "refused" | "denied"
        | "expired" | "revoked" | "untrusted" | "failing" => Tone::Bad,
        _ => Tone::Plain,
    }
}

/// Truncates text to `max` characters. If the text was too long, the last character is an ellipsis.
pub(crate) fn ellipsis(text: &str, max: usize) -> String {
    if text.chars().count() > max {
        text.chars().take(max.saturating_sub(1)).chain(['\u{2026}']).collect()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(cells: &[&[&str]]) -> Vec<Vec<String>> {
        cells.iter().map(|row| row.iter().map(|cell| (*cell).to_owned()).collect()).collect()
    }

    #[test]
    fn piped_table_uses_docker_column_widths() {
        let text = layout(&rows(&[&["ID", "NAME", "AGE"], &["0123456789", "a", "1 second ago"]]));
        assert_eq!(text, "ID           NAME      AGE\n0123456789   a         1 second ago\n");
    }

    #[test]
    fn narrow_terminals_lose_no_content() {
        let rows = rows(&[&["NAME", "PORTS", "AGE"], &["db-password", "", "2 days ago"]]);
        for (width, expected) in [
            (30, "NAME         PORTS  AGE\ndb-password         2 days ago\n"),
            (29, "NAME         AGE\ndb-password  2 days ago\n"),
            (20, "NAME         AGE\ndb-password  2 days\n             ago\n"),
            (16, "NAME  db-password\nAGE   2 days ago\n"),
        ] {
            let mut page = Page::for_terminal(width, false);
            append(&mut page, &rows);
            assert_eq!(page.as_str(), expected, "{width} columns");
        }
    }

    #[test]
    fn only_state_columns_are_colored() {
        for (header, cell, expected) in [
            ("CURRENT STATE", "Failed 2 days ago", Tone::Bad),
            ("REPLICAS", "1/2", Tone::Warning),
            ("REPLICAS", "2/2", Tone::Good),
            ("NAME", "failed", Tone::Plain),
        ] {
            assert_eq!(tone(header, cell), expected, "{header}: {cell}");
        }
    }

    #[test]
    fn control_characters_become_spaces() {
        assert_eq!(layout(&rows(&[&["a\nb\u{1b}[31m\u{202e}c"]])), "a b [31m c\n");
    }

    #[test]
    fn empty_table_has_no_lines() {
        assert_eq!(layout(&[]), "");
    }

    #[test]
    fn long_text_ends_in_an_ellipsis() {
        for (text, max, expected) in
            [("abc", 3, "abc"), ("abcd", 3, "ab\u{2026}"), ("", 3, ""), ("abcd", 0, "\u{2026}")]
        {
            assert_eq!(ellipsis(text, max), expected, "{text:?} cut to {max}");
        }
    }
}
