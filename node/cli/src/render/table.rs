//! Tables that fit the terminal. Columns are as wide as their content, and cells that do not fit wrap below their row.

use std::io::IsTerminal as _;

use dunlin_core::text::{WrapOptions, wrap};

use super::terminal;
use crate::failure::Failure;

/// The indent of the wrapped lines below a row.
const INDENT: &str = "    ";

/// A table.
pub(crate) struct Table {
    head: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    optional: &'static [&'static str],
}

impl Table {
    pub(crate) fn new(head: &[&'static str]) -> Self {
        Self { head: head.to_vec(), rows: Vec::new(), optional: &[] }
    }

    /// Marks columns that a narrow terminal may drop, most important first.
    pub(crate) fn optional_columns(mut self, columns: &'static [&'static str]) -> Self {
        self.optional = columns;
        self
    }

    /// Adds a row. Control characters become spaces, since a cell may hold a multi-line command.
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells.into_iter().map(|cell| cell.replace(char::is_control, " ")).collect());
    }

    /// Prints the table, or prints `when_empty` on standard error if it has no rows.
    ///
    /// # Errors
    /// If standard output is closed.
    pub(crate) fn print(&self, when_empty: &str) -> Result<(), Failure> {
        if self.rows.is_empty() {
            eprintln!("{when_empty}");
            return Ok(());
        }
        self.print_with_head()
    }

    /// Prints the table, and its headings even if it has no rows.
    ///
    /// # Errors
    /// If standard output is closed.
    pub(crate) fn print_with_head(&self) -> Result<(), Failure> {
        for line in self.lines(terminal_width()) {
            super::print_line(&line)?;
        }
        Ok(())
    }

    fn lines(&self, width: Option<usize>) -> Vec<String> {
        let max = width.unwrap_or(usize::MAX);
        let head: Vec<String> = self.head.iter().map(|&h| h.to_owned()).collect();
        let all: Vec<&Vec<String>> = std::iter::once(&head).chain(&self.rows).collect();
        let wide = |c: usize| all.iter().filter_map(|r| r.get(c)).map(|s| s.chars().count()).max().unwrap_or(0);
        let mut columns: Vec<(usize, usize)> = (0..self.head.len()).map(|c| (c, wide(c))).collect();
        if columns.iter().map(|(_, wide)| wide + 2).sum::<usize>() > max.saturating_add(2) {
            columns.retain(|(c, _)| *c == 0 || self.has_content(*c));
            self.make_room(&mut columns, max);
        }
        let widths: Vec<usize> = columns.iter().map(|(_, wide)| *wide).collect();
        let shown = |row: &Vec<String>| -> Vec<String> {
            columns.iter().map(|(c, _)| row.get(*c).cloned().unwrap_or_default()).collect()
        };
        all.into_iter().flat_map(|row| fold(&shown(row), &widths, max)).collect()
    }

    /// Drops the optional columns that do not fit. The last column needs no room: it holds details and may wrap.
    fn make_room(&self, columns: &mut Vec<(usize, usize)>, max: usize) {
        let name = |c: usize| self.head.get(c).copied().unwrap_or_default();
        let is_optional = |c: usize| self.optional.contains(&name(c));
        let needed = columns.iter().filter(|(c, _)| !is_optional(*c) && *c + 1 < self.head.len());
        let needed = needed.map(|(_, wide)| wide + 2).sum::<usize>();
        let mut room = max.saturating_add(2).saturating_sub(needed);
        let mut kept = Vec::new();
        for optional in self.optional {
            let column = columns.iter().find(|(c, _)| name(*c) == *optional);
            if let Some((c, wide)) = column.filter(|(_, wide)| wide + 2 <= room) {
                room -= wide + 2;
                kept.push(*c);
            }
        }
        columns.retain(|(c, _)| !is_optional(*c) || kept.contains(c));
    }

    /// True if some cell of the column is not empty, `-` or `0`. A narrow table drops the other columns.
    fn has_content(&self, column: usize) -> bool {
        self.rows.iter().filter_map(|row| row.get(column)).any(|cell| !matches!(cell.as_str(), "" | "-" | "0"))
    }
}

/// Formats a row as one line of at most `max` characters, followed by the remaining cells on wrapped lines. Those cells
/// hold the details, so they are never truncated.
fn fold(row: &[String], widths: &[usize], max: usize) -> Vec<String> {
    let mut start = 0;
    let fitting = row.iter().zip(widths).take_while(|(cell, width)| {
        let end = start + cell.chars().count();
        start += **width + 2;
        end <= max
    });
    // The first cell identifies the row and always stays on its line.
    let fitting = fitting.count().max(1);
    let cells = row.iter().zip(widths).take(fitting).map(|(cell, w)| format!("{cell:<w$}"));
    let line = cells.collect::<Vec<_>>().join("  ").trim_end().to_owned();
    let rest = row.get(fitting..).unwrap_or_default();
    let filled = rest.iter().rposition(|cell| !matches!(cell.as_str(), "" | "-")).map_or(0, |last| last + 1);
    let details = rest[..filled].join("  ");
    if details.is_empty() {
        return vec![line];
    }
    // A long word stays whole, so that it can be copied.
    let options = WrapOptions::new(max).initial_indent(INDENT).subsequent_indent(INDENT).break_words(false);
    std::iter::once(line).chain(wrap(details.trim_start(), options).into_iter().map(String::from)).collect()
}

/// The terminal's width. `None` if it is too narrow or standard output is not a terminal; each row is then one line.
fn terminal_width() -> Option<usize> {
    if !std::io::stdout().is_terminal() {
        return None;
    }
    let from_env = std::env::var("COLUMNS").ok().and_then(|c| c.parse().ok());
    let width = from_env.or_else(|| terminal::size().map(|size| usize::from(size.columns)));
    width.filter(|width| *width > 20)
}

/// Formats text as a cell, with `-` for empty text.
pub(crate) fn cell(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

/// The text of an optional field; empty if there is none.
pub(crate) fn or_empty(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or_default()
}

/// The first eight characters of an id or a revision, as a cell.
pub(crate) fn short_id(id: &str) -> String {
    cell(id).chars().take(8).collect()
}

/// A size as a cell: `1.5GiB`. It has no space, so that a script can split the row into words.
pub(crate) fn size(bytes: u64) -> String {
    dunlin_core::text::bytes(bytes).replace(' ', "")
}

/// A flag as a cell.
pub(crate) fn yes_no(flag: bool) -> String {
    if flag { "yes" } else { "no" }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_cells_become_spaces() {
        let mut table = Table::new(&["RUNS"]);
        table.row(vec!["sh -c a\nb\t\x1b[2Jc".to_owned()]);
        assert_eq!(table.lines(None), ["RUNS", "sh -c a b  [2Jc"]);
    }

    #[test]
    fn columns_align_and_overflow_wraps_below_row() {
        let mut table = Table::new(&["REPLICA", "ENDPOINT", "DETAIL"]);
        table.row(["web.1", "192.0.2.7:80", "-"].map(str::to_owned).to_vec());
        table.row(["web.2", "-", "no room on 3 nodes"].map(str::to_owned).to_vec());
        let whole =
            ["REPLICA  ENDPOINT      DETAIL", "web.1    192.0.2.7:80  -", "web.2    -             no room on 3 nodes"];
        assert_eq!(table.lines(None), whole);
        assert_eq!(table.lines(Some(41)), whole);
        let folded =
            ["REPLICA  ENDPOINT", "    DETAIL", "web.1    192.0.2.7:80", "web.2    -", "    no room on 3", "    nodes"];
        assert_eq!(table.lines(Some(21)), folded);
        assert_eq!(table.lines(Some(20))[2..4], ["web.1", "    192.0.2.7:80"]);
    }

    #[test]
    fn narrow_table_drops_empty_columns() {
        let mut table = Table::new(&["REPLICA", "RESTARTS", "ENDPOINT", "DETAIL"]);
        table.row(["web.1", "0", "192.0.2.7:80", "-"].map(str::to_owned).to_vec());
        assert_eq!(table.lines(Some(39)), table.lines(None), "all fit");
        assert_eq!(table.lines(Some(38)), ["REPLICA  ENDPOINT", "web.1    192.0.2.7:80"]);
        table.row(["web.2", "3", "-", "-"].map(str::to_owned).to_vec());
        assert_eq!(table.lines(Some(38))[0], "REPLICA  RESTARTS  ENDPOINT");
    }

    #[test]
    fn narrow_table_keeps_optional_columns_that_fit() {
        let mut table =
            Table::new(&["NAME", "ADDRESS", "ZONE", "ID", "DETAIL"]).optional_columns(&["ZONE", "ADDRESS", "ID"]);
        table.row(["n1", "192.0.2.7", "cellar", "0a1b", "it is about to leave"].map(str::to_owned).to_vec());
        assert_eq!(table.lines(Some(51)), table.lines(None), "all fit");
        let below = table.lines(Some(50));
        assert_eq!(below[1..], ["n1    192.0.2.7  cellar  0a1b", "    it is about to leave"]);
        assert_eq!(table.lines(Some(23))[2], "n1    192.0.2.7  cellar");
        assert_eq!(table.lines(Some(22))[2..], ["n1    cellar  0a1b", "    it is about to", "    leave"]);
        assert_eq!(table.lines(Some(17))[2], "n1    cellar");
    }
}
