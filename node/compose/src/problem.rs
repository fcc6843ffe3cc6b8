//! What is said to the author of a file: what is wrong, where, and what to do.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

/// A place in a file. Line and column count from 1, columns in characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Mark {
    /// Which file, by the number that its [`Log`] gave it; 0 is the one that was asked for.
    pub(crate) file: u32,
    pub(crate) line: u32,
    pub(crate) column: u32,
}

impl Mark {
    /// Where a file begins.
    pub(crate) const fn start(file: u32) -> Self {
        Self { file, line: 1, column: 1 }
    }
}

/// One thing that is wrong with a file, or (in [`Project::warnings`](crate::Project::warnings)) worth knowing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The file, as the caller named it.
    pub file: String,
    /// Line, from 1.
    pub line: u32,
    /// Column in characters, from 1.
    pub column: u32,
    /// Where in the document, `services.web.ports[0]`; `(document)` at its top.
    pub key: String,
    /// What is wrong.
    pub what: String,
    /// What to do about it.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, column, key, what, remedy } = self;
        write!(f, "{file}:{line}:{column}: {key}: {what}; {remedy}")
    }
}

impl core::error::Error for Problem {}

/// A file of which something may be said.
struct Known<'a> {
    name: Cow<'a, str>,
    last_line: u32,
}

/// Collects problems while a file is read, and what it names, so that reading goes on after the first.
pub(crate) struct Log<'a> {
    files: Vec<Known<'a>>,
    errors: Vec<(Mark, Problem)>,
    warnings: Vec<(Mark, Problem)>,
    /// Warnings that a file gets once however often it gives cause, by their text.
    notes: BTreeMap<String, (Mark, Problem)>,
    /// Values that could not be had at all: whatever else is said of them would only follow from that.
    broken: BTreeSet<Mark>,
}

impl<'a> Log<'a> {
    pub(crate) fn new(file: &'a str) -> Self {
        let files = vec![Known { name: Cow::Borrowed(file), last_line: u32::MAX }];
        Self { files, errors: Vec::new(), warnings: Vec::new(), notes: BTreeMap::new(), broken: BTreeSet::new() }
    }

    /// The number of a further file. One that is read twice keeps its number, so that what is wrong with it is said once.
    pub(crate) fn file(&mut self, name: &str) -> u32 {
        let known = self.files.iter().position(|file| file.name == name).unwrap_or(self.files.len());
        if known == self.files.len() {
            self.files.push(Known { name: Cow::Owned(name.to_string()), last_line: u32::MAX });
        }
        u32::try_from(known).unwrap_or(u32::MAX)
    }

    fn known(&self, mark: Mark) -> Option<&Known<'a>> {
        self.files.get(usize::try_from(mark.file).ok()?)
    }

    /// Says how long a file is. At an unexpected end the scanner stands a line behind it, where nobody can look.
    pub(crate) fn ends_at(&mut self, file: u32, line: u32) {
        if let Some(known) = usize::try_from(file).ok().and_then(|file| self.files.get_mut(file)) {
            known.last_line = line;
        }
    }

    /// A second place for a message, with its file where there is more than one.
    pub(crate) fn place(&self, mark: Mark) -> String {
        let Mark { line, column, .. } = mark;
        match self.known(mark) {
            Some(Known { name, .. }) if self.files.len() > 1 => format!("{name}:{line}:{column}"),
            Some(_) | None => format!("{line}:{column}"),
        }
    }

    fn problem(&self, mark: Mark, key: &str, what: String, remedy: String) -> (Mark, Problem) {
        let key = if key.is_empty() { "(document)" } else { key };
        let (file, last_line) = self.known(mark).map_or(("", u32::MAX), |known| (&*known.name, known.last_line));
        let mark = Mark { line: mark.line.min(last_line), ..mark };
        let Mark { line, column, .. } = mark;
        (mark, Problem { file: file.into(), line, column, key: key.into(), what, remedy })
    }

    /// Records an error: the file will be refused.
    pub(crate) fn error(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        if !self.broken.contains(&mark) {
            let problem = self.problem(mark, key, what.into(), remedy.into());
            self.errors.push(problem);
        }
    }

    /// Records an error that leaves no value to say more of.
    pub(crate) fn broken(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        self.error(mark, key, what, remedy);
        self.broken.insert(mark);
    }

    /// Records something that the author should know of a file that is accepted.
    pub(crate) fn warn(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        let problem = self.problem(mark, key, what.into(), remedy.into());
        self.warnings.push(problem);
    }

    /// Records a warning once: of all with the same text, only the one at the first place is kept.
    pub(crate) fn warn_once(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        let what = what.into();
        if self.notes.get(&what).is_none_or(|(first, _)| mark < *first) {
            let problem = self.problem(mark, key, what.clone(), remedy.into());
            self.notes.insert(what, problem);
        }
    }

    /// True if something was warned about there, such as a variable that is not set.
    pub(crate) fn has_warned(&self, mark: Mark) -> bool {
        self.warnings.iter().any(|(at, _)| *at == mark)
    }

    /// How many errors there are so far.
    pub(crate) const fn error_count(&self) -> usize {
        self.errors.len()
    }

    /// Turns all errors after the first `count` into warnings, each of which ends with `outcome`.
    pub(crate) fn soften_errors(&mut self, count: usize, outcome: &str) {
        for (mark, problem) in self.errors.drain(count..) {
            self.warnings.push((mark, Problem { what: format!("{}, {outcome}", problem.what), ..problem }));
        }
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.errors.is_empty()
    }

    /// Errors and warnings, each sorted by place. An anchor's content is read once per use: it is reported once.
    pub(crate) fn finish(mut self) -> (Vec<Problem>, Vec<Problem>) {
        // A variable that is not set is the usual cause of a value that is wrong: a refused file must say so too. Of
        // several warnings at a place the first one counts, from which others may follow.
        let warnings = self.warnings.iter().rev();
        let causes: BTreeMap<Mark, &str> = warnings.map(|(mark, w)| (*mark, w.what.as_str())).collect();
        for (mark, error) in &mut self.errors {
            if let Some(cause) = causes.get(&*mark) {
                error.what = format!("{} ({cause})", error.what);
            }
        }
        self.warnings.extend(self.notes.into_values());
        (sorted(self.errors), sorted(self.warnings))
    }
}

fn sorted(mut problems: Vec<(Mark, Problem)>) -> Vec<Problem> {
    problems.sort_by(|(a, x), (b, y)| (a, &x.what, &x.key).cmp(&(b, &y.what, &y.key)));
    problems.dedup_by(|(b, y), (a, x)| (*a, &x.what) == (*b, &y.what));
    problems.into_iter().map(|(_, problem)| problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_first_warning_at_its_place_as_its_cause() {
        let (mut log, mark) = (Log::new("f"), Mark::start(0));
        log.warn(mark, "k", "V is not set", "set it");
        log.warn(mark, "k", "another matter", "leave it");
        log.error(mark, "k", "wrong", "right it");
        assert_eq!(log.finish().0[0].what, "wrong (V is not set)");
    }
}
