//! Errors and warnings for the author of a file: what is wrong, where, and what to do.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

/// A position in a file. Line and column count from 1, columns in characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Mark {
    /// The number that the [`Log`] assigned to the file. 0 is the main file.
    pub(crate) file: u32,
    pub(crate) line: u32,
    pub(crate) column: u32,
}

impl Mark {
    /// The start of a file.
    pub(crate) const fn start(file: u32) -> Self {
        Self { file, line: 1, column: 1 }
    }
}

/// An error in a file, or a warning if it is in [`Project::warnings`](crate::Project::warnings).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// The file, as the caller named it.
    pub file: String,
    /// Line, from 1.
    pub line: u32,
    /// Column in characters, from 1.
    pub column: u32,
    /// The path of the key, such as `services.web.ports[0]`, or `(document)` for the top level.
    pub key: String,
    /// The description of the problem.
    pub what: String,
    /// How to fix the problem.
    pub remedy: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, column, key, what, remedy } = self;
        write!(f, "{file}:{line}:{column}: {key}: {what}; {remedy}")
    }
}

impl core::error::Error for Diagnostic {}

/// A file that problems can refer to.
struct FileInfo<'a> {
    name: Cow<'a, str>,
    last_line: u32,
}

/// Collects the problems of a file and of the files that it references, so that parsing continues after an error.
pub(crate) struct Log<'a> {
    files: Vec<FileInfo<'a>>,
    errors: Vec<(Mark, Diagnostic)>,
    warnings: Vec<(Mark, Diagnostic)>,
    /// Warnings that are reported only once however often they occur, keyed by their text.
    once_warnings: BTreeMap<String, (Mark, Diagnostic)>,
    /// Positions of values that could not be read at all. Further errors there are only consequences, and are dropped.
    broken: BTreeSet<Mark>,
}

impl<'a> Log<'a> {
    pub(crate) fn new(file: &'a str) -> Self {
        let files = vec![FileInfo { name: Cow::Borrowed(file), last_line: u32::MAX }];
        Self {
            files,
            errors: Vec::new(),
            warnings: Vec::new(),
            once_warnings: BTreeMap::new(),
            broken: BTreeSet::new(),
        }
    }

    /// Registers a file and returns its number. A file that is read twice keeps its number, so that its problems are
    /// reported once.
    pub(crate) fn register_file(&mut self, name: &str) -> u32 {
        let known = self.files.iter().position(|file| file.name == name).unwrap_or(self.files.len());
        if known == self.files.len() {
            self.files.push(FileInfo { name: Cow::Owned(name.to_string()), last_line: u32::MAX });
        }
        u32::try_from(known).unwrap_or(u32::MAX)
    }

    fn file_info(&self, mark: Mark) -> Option<&FileInfo<'a>> {
        self.files.get(usize::try_from(mark.file).ok()?)
    }

    /// Records the last line of a file. The scanner reports an unexpected end one line past it, so positions are
    /// clamped to this line.
    pub(crate) fn set_last_line(&mut self, file: u32, line: u32) {
        if let Some(known) = usize::try_from(file).ok().and_then(|file| self.files.get_mut(file)) {
            known.last_line = line;
        }
    }

    /// Formats a position for use inside a message. It includes the file name if there are several files.
    pub(crate) fn format_mark(&self, mark: Mark) -> String {
        let Mark { line, column, .. } = mark;
        match self.file_info(mark) {
            Some(FileInfo { name, .. }) if self.files.len() > 1 => format!("{name}:{line}:{column}"),
            Some(_) | None => format!("{line}:{column}"),
        }
    }

    pub(crate) fn diagnostic(&self, mark: Mark, key: &str, what: String, remedy: String) -> (Mark, Diagnostic) {
        let key = if key.is_empty() { "(document)" } else { key };
        let (file, last_line) = self.file_info(mark).map_or(("", u32::MAX), |known| (&*known.name, known.last_line));
        let mark = Mark { line: mark.line.min(last_line), ..mark };
        let Mark { line, column, .. } = mark;
        (mark, Diagnostic { file: file.into(), line, column, key: key.into(), what, remedy })
    }

    /// Records an error: the file will be refused.
    pub(crate) fn error(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        if !self.broken.contains(&mark) {
            let diagnostic = self.diagnostic(mark, key, what.into(), remedy.into());
            self.errors.push(diagnostic);
        }
    }

    /// Records an error for an unreadable value, and suppresses later errors at the same position.
    pub(crate) fn error_and_mute(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        self.error(mark, key, what, remedy);
        self.broken.insert(mark);
    }

    /// Records a warning, which does not cause the file to be refused.
    pub(crate) fn warn(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        let diagnostic = self.diagnostic(mark, key, what.into(), remedy.into());
        self.warnings.push(diagnostic);
    }

    /// Records a warning once: if the same text occurs several times, only the earliest position is kept.
    pub(crate) fn warn_once(&mut self, mark: Mark, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        let what = what.into();
        if self.once_warnings.get(&what).is_none_or(|(first, _)| mark < *first) {
            let diagnostic = self.diagnostic(mark, key, what.clone(), remedy.into());
            self.once_warnings.insert(what, diagnostic);
        }
    }

    /// True if this position has a warning, for example about an unset variable.
    pub(crate) fn has_warned(&self, mark: Mark) -> bool {
        self.warnings.iter().any(|(at, _)| *at == mark)
    }

    /// The number of errors so far.
    pub(crate) const fn error_count(&self) -> usize {
        self.errors.len()
    }

    /// Turns all errors after the first `count` into warnings, each of which ends with `outcome`.
    pub(crate) fn soften_errors(&mut self, count: usize, outcome: &str) {
        for (mark, diagnostic) in self.errors.drain(count..) {
            self.warnings.push((mark, Diagnostic { what: format!("{}, {outcome}", diagnostic.what), ..diagnostic }));
        }
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.errors.is_empty()
    }

    /// Returns the errors and the warnings, each sorted by position. A problem inside an anchor is reported once,
    /// although the anchor is read once per use.
    pub(crate) fn finish(mut self) -> (Vec<Diagnostic>, Vec<Diagnostic>) {
        // An unset variable is the usual cause of an invalid value, so an error quotes the warning at its position. If
        // there are several, it quotes the first, which may have caused the others.
        let warnings = self.warnings.iter().rev();
        let causes: BTreeMap<Mark, &str> = warnings.map(|(mark, w)| (*mark, w.what.as_str())).collect();
        for (mark, error) in &mut self.errors {
            if let Some(cause) = causes.get(&*mark) {
                error.what = format!("{} ({cause})", error.what);
            }
        }
        self.warnings.extend(self.once_warnings.into_values());
        (sorted(self.errors), sorted(self.warnings))
    }
}

fn sorted(mut diagnostics: Vec<(Mark, Diagnostic)>) -> Vec<Diagnostic> {
    diagnostics.sort_by(|(a, x), (b, y)| (a, &x.what, &x.key).cmp(&(b, &y.what, &y.key)));
    diagnostics.dedup_by(|(b, y), (a, x)| (*a, &x.what) == (*b, &y.what));
    diagnostics.into_iter().map(|(_, diagnostic)| diagnostic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_quotes_first_warning_at_same_position() {
        let mut log = Log::new("f");
        let mark = Mark::start(0);
        log.warn(mark, "k", "V is not set", "set it");
        log.warn(mark, "k", "another matter", "leave it");
        log.error(mark, "k", "wrong", "right it");
        assert_eq!(log.finish().0[0].what, "wrong (V is not set)");
    }
}
