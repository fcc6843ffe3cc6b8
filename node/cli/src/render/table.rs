//! Tables that fit the terminal: columns as wide as their content, and what would stand beyond its edge in full below.

use std::io::IsTerminal as _;

use super::terminal;
use crate::failure::Failure;

/// What the lines below a row begin with.
const INDENT: &str = "    ";

/// A table.
pub(crate) struct Table {
    head: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    spare: &'static [&'static str],
}

impl Table {
    pub(crate) fn new(head: &[&'static str]) -> Self {
        Self { head: head.to_vec(), rows: Vec::new(), spare: &[] }
    }

    /// Of these columns a narrow terminal has only those for which there is room, the first of them first.
    pub(crate) fn spare(mut self, columns: &'static [&'static str]) -> Self {
        self.spare = columns;
        self
    }

    /// A row of one line, whatever is in its cells: a command may have several.
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells.into_iter().map(|cell| cell.replace(char::is_control, " ")).collect());
    }

    /// Prints it; an empty one says so in the given words, on standard error.
    ///
    /// # Errors
    /// If standard output is closed.
    pub(crate) fn print(&self, when_empty: &str) -> Result<(), Failure> {
        if self.rows.is_empty() {
            eprintln!("{when_empty}");
            return Ok(());
        }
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
            columns.retain(|(c, _)| *c == 0 || self.says(*c));
            self.make_room(&mut columns, max);
        }
        let widths: Vec<usize> = columns.iter().map(|(_, wide)| *wide).collect();
        let shown = |row: &Vec<String>| -> Vec<String> {
            columns.iter().map(|(c, _)| row.get(*c).cloned().unwrap_or_default()).collect()
        };
        all.into_iter().flat_map(|row| fold(&shown(row), &widths, max)).collect()
    }

    /// Leaves out what can be spared and has no room. The last column explains the others, and may as well stand below.
    fn make_room(&self, columns: &mut Vec<(usize, usize)>, max: usize) {
        let name = |c: usize| self.head.get(c).copied().unwrap_or_default();
        let is_spare = |c: usize| self.spare.contains(&name(c));
        let needed = columns.iter().filter(|(c, _)| !is_spare(*c) && *c + 1 < self.head.len());
        let needed = needed.map(|(_, wide)| wide + 2).sum::<usize>();
        let (mut room, mut kept) = (max.saturating_add(2).saturating_sub(needed), Vec::new());
        for spare in self.spare {
            let column = columns.iter().find(|(c, _)| name(*c) == *spare);
            if let Some((c, wide)) = column.filter(|(_, wide)| wide + 2 <= room) {
                room -= wide + 2;
                kept.push(*c);
            }
        }
        columns.retain(|(c, _)| !is_spare(*c) || kept.contains(c));
    }

    /// False for a column in which no row says anything: where room is short it is left out.
    fn says(&self, column: usize) -> bool {
        self.rows.iter().filter_map(|row| row.get(column)).any(|cell| !matches!(cell.as_str(), "" | "-" | "0"))
    }
}

/// A row's line, and below it the cells that would not end within so many characters: the last ones, which explain the
/// others, so nothing of them is left out.
fn fold(row: &[String], widths: &[usize], max: usize) -> Vec<String> {
    let mut start = 0;
    let fitting = row.iter().zip(widths).take_while(|(cell, width)| {
        let end = start + cell.chars().count();
        start += **width + 2;
        end <= max
    });
    // The first is what the row is about.
    let fitting = fitting.count().max(1);
    let cells = row.iter().zip(widths).take(fitting).map(|(cell, w)| format!("{cell:<w$}"));
    let line = cells.collect::<Vec<_>>().join("  ").trim_end().to_owned();
    let rest = row.get(fitting..).unwrap_or_default();
    let said = rest.iter().rposition(|cell| !matches!(cell.as_str(), "" | "-")).map_or(0, |last| last + 1);
    let below = wrap(&rest[..said].join("  "), max.saturating_sub(INDENT.len()));
    std::iter::once(line).chain(below.iter().map(|line| format!("{INDENT}{}", line.trim_end()))).collect()
}

/// Lines of at most so many characters, broken between words. A longer word stays whole, to be copied.
fn wrap(text: &str, max: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < max => line.extend([" ", word]),
            _ if word.is_empty() => {}
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// The terminal's width; none when it is too narrow, or standard output is no terminal: there each row is one line.
fn terminal_width() -> Option<usize> {
    if !std::io::stdout().is_terminal() {
        return None;
    }
    let asked = std::env::var("COLUMNS").ok().and_then(|c| c.parse().ok());
    let width = asked.or_else(|| terminal::size().map(|size| usize::from(size.columns)));
    width.filter(|width| *width > 20)
}

/// A text as a cell: `-` if it is empty.
pub(crate) fn cell(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

/// The first eight characters of an id or a revision, as a cell.
pub(crate) fn short_id(id: &str) -> String {
    cell(id).chars().take(8).collect()
}

/// A flag as a cell.
pub(crate) fn yes_no(flag: bool) -> String {
    if flag { "yes" } else { "no" }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_a_line() {
        let mut table = Table::new(&["RUNS"]);
        table.row(vec!["sh -c a\nb\t\x1b[2Jc".to_owned()]);
        assert_eq!(table.lines(None), ["RUNS", "sh -c a b  [2Jc"]);
    }

    #[test]
    fn columns_align_and_what_does_not_fit_follows_in_full() {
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
    fn columns_that_say_nothing_make_room_for_those_that_do() {
        let mut table = Table::new(&["REPLICA", "RESTARTS", "ENDPOINT", "DETAIL"]);
        table.row(["web.1", "0", "192.0.2.7:80", "-"].map(str::to_owned).to_vec());
        assert_eq!(table.lines(Some(39)), table.lines(None), "all fit");
        assert_eq!(table.lines(Some(38)), ["REPLICA  ENDPOINT", "web.1    192.0.2.7:80"]);
        table.row(["web.2", "3", "-", "-"].map(str::to_owned).to_vec());
        assert_eq!(table.lines(Some(38))[0], "REPLICA  RESTARTS  ENDPOINT");
    }

    #[test]
    fn columns_that_can_be_spared_are_there_where_they_have_room() {
        let mut table = Table::new(&["NAME", "ADDRESS", "ZONE", "ID", "DETAIL"]).spare(&["ZONE", "ADDRESS", "ID"]);
        table.row(["n1", "192.0.2.7", "cellar", "0a1b", "it is about to leave"].map(str::to_owned).to_vec());
        assert_eq!(table.lines(Some(51)), table.lines(None), "all fit");
        let below = table.lines(Some(50));
        assert_eq!(below[1..], ["n1    192.0.2.7  cellar  0a1b", "    it is about to leave"]);
        assert_eq!(table.lines(Some(23))[2], "n1    192.0.2.7  cellar");
        assert_eq!(table.lines(Some(22))[2..], ["n1    cellar  0a1b", "    it is about to", "    leave"]);
        assert_eq!(table.lines(Some(17))[2], "n1    cellar");
    }
}
