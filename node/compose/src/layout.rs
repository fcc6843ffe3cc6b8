//! Re-indents lines inside brackets and quotes that start further left than YAML allows.
//!
//! The scanner requires such a line to be indented more than its key. Docker Compose accepts any indentation, such as a
//! closing bracket below its key, or pasted JSON in quotes. Leading blanks have no meaning there, so the line can be
//! moved right. This runs only after a normal parse has failed, so a mistake in matching brackets and quotes cannot
//! break a valid file.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::iter;

use crate::tree::MAX_TEXT;

/// The number of columns by which each line was moved right, by line number from 1.
pub(crate) type LineShifts = BTreeMap<usize, usize>;

/// Indents each line that starts inside brackets or quotes at least as far as the opening bracket or quote. Returns
/// `None` if no line has to move, or if a bracket or quote is never closed.
pub(crate) fn reindent(text: &str) -> Option<(String, LineShifts)> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut scan = Scan::default();
    let mut deeper = String::new();
    let mut moved = LineShifts::new();
    for (line, number) in text.split_inclusive('\n').zip(1..) {
        let missing = scan.min_indentation().saturating_sub(indentation(line));
        if missing > 0 {
            moved.insert(number, missing);
            deeper.extend(iter::repeat_n(' ', missing));
        }
        deeper.push_str(line);
        // Many lines far to the left of one bracket could make the text huge.
        if deeper.len() > 2 * MAX_TEXT {
            return None;
        }
        scan.scan_line(line)?;
    }
    (!moved.is_empty() && !scan.is_open()).then_some((deeper, moved))
}

/// The state of the scan before a character.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum ScanState {
    /// A key or value may start here.
    #[default]
    Begin,
    /// Inside a plain scalar, where quotes are ordinary characters.
    Plain,
    /// Inside a scalar that this quote opened.
    Quoted(char),
    /// After a closing quote or bracket.
    End,
    /// After `|` or `>`: every line that is indented more than the key is text.
    Block,
}

#[derive(Default)]
struct Scan {
    at: ScanState,
    /// The number of open brackets.
    depth: usize,
    /// The column of the last key or value outside brackets.
    start: usize,
    /// The column of the key or dash before a value. The continuation lines of the value are indented more.
    parent: usize,
}

impl Scan {
    fn is_open(&self) -> bool {
        self.depth > 0 || matches!(self.at, ScanState::Quoted(_))
    }

    /// The minimum indentation of the next line.
    fn min_indentation(&self) -> usize {
        if self.is_open() { self.start } else { 0 }
    }

    fn begin(&mut self, at: ScanState, column: usize) {
        if self.depth == 0 {
            self.start = column;
        }
        self.at = at;
    }

    /// Scans one line. Returns `None` if it is invalid YAML, for example after a missing quote.
    fn scan_line(&mut self, line: &str) -> Option<()> {
        if !self.is_open() {
            match self.at {
                _ if line.trim().is_empty() => return Some(()),
                ScanState::Block if indentation(line) > self.parent => return Some(()),
                ScanState::Plain if indentation(line) > self.parent => {}
                _ => self.at = ScanState::Begin,
            }
        }
        let mut chars = line.chars().zip(0..).peekable();
        let mut last = ' ';
        while let Some((c, column)) = chars.next() {
            let next = chars.peek().map_or(' ', |(next, _)| *next);
            match (self.at, c) {
                (ScanState::Quoted(quote), _) => {
                    let is_escape = if quote == '"' { c == '\\' } else { c == quote && next == quote };
                    if is_escape {
                        chars.next();
                    } else if c == quote {
                        self.at = ScanState::End;
                    }
                }
                (_, '#') if is_blank(last) => return Some(()),
                (_, ' ' | '\t' | '\n') => {}
                (at, '[' | '{') if at == ScanState::Begin || (at == ScanState::Plain && self.depth > 0) => {
                    self.begin(ScanState::Begin, column);
                    self.depth += 1;
                }
                (_, ']' | '}') if self.depth > 0 => {
                    self.depth -= 1;
                    self.at = ScanState::End;
                }
                (_, ',') if self.depth > 0 => self.at = ScanState::Begin,
                (at, ':') if at == ScanState::End || is_blank(next) || (self.depth > 0 && is_flow(next)) => {
                    self.parent = self.start;
                    self.at = ScanState::Begin;
                }
                (ScanState::End, _) => return None,
                (ScanState::Begin, '"' | '\'') => self.begin(ScanState::Quoted(c), column),
                (ScanState::Begin, '-' | '?') if is_blank(next) => self.parent = column,
                (ScanState::Begin, '|' | '>') if self.depth == 0 => {
                    self.at = ScanState::Block;
                    return Some(());
                }
                // An anchor or a tag: the value follows.
                (ScanState::Begin, '&' | '!') => {
                    while chars.next_if(|(c, _)| !is_blank(*c) && !is_flow(*c)).is_some() {}
                }
                (ScanState::Begin, _) => self.begin(ScanState::Plain, column),
                (ScanState::Plain | ScanState::Block, _) => {}
            }
            last = c;
        }
        Some(())
    }
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n')
}

fn is_flow(c: char) -> bool {
    matches!(c, ',' | '[' | ']' | '{' | '}')
}
