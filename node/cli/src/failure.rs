//! How a command fails: what was wrong, what to do, and the exit code that its kind decides.

use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::process::ExitCode;

use dunlin_agent::api::types::ErrorBody;

/// Kinds of failures, one an exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Something did not work.
    Failed,
    /// What was typed, or a file that was named, is wrong.
    Usage,
    /// Waited in vain.
    TimedOut,
    /// Whoever read the output has seen enough, as `head` does: nobody is told.
    Unread,
}

/// A failure for people.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    what: String,
    remedy: String,
}

impl Failure {
    pub(crate) fn new(kind: Kind, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { kind, what: what.into(), remedy: remedy.into() }
    }

    pub(crate) fn failed(what: impl Into<String>) -> Self {
        Self::new(Kind::Failed, what, "")
    }

    pub(crate) fn usage(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Kind::Usage, what, remedy)
    }

    /// From a write to standard output.
    pub(crate) fn output(error: &std::io::Error) -> Self {
        let kind = if error.kind() == ErrorKind::BrokenPipe { Kind::Unread } else { Kind::Failed };
        Self::new(kind, format!("cannot write to standard output: {error}"), "")
    }

    /// From an error document of the API.
    pub(crate) fn from_api(body: ErrorBody) -> Self {
        let kind = match body.kind.as_str() {
            "bad-request" | "not-found" | "method-not-allowed" => Kind::Usage,
            "timed-out" => Kind::TimedOut,
            _ => Kind::Failed,
        };
        Self::new(kind, body.error, body.remedy)
    }

    /// What was wrong, for whoever goes on without it.
    pub(crate) fn what(&self) -> &str {
        &self.what
    }

    /// Tells it on standard error; where that is closed, nobody.
    pub(crate) fn print(&self) {
        if self.kind == Kind::Unread {
            return;
        }
        let mut out = std::io::stderr();
        let (on, off) = if out.is_terminal() { ("\x1b[31m", "\x1b[0m") } else { ("", "") };
        let remedy = if self.remedy.is_empty() { String::new() } else { format!("  try: {}\n", self.remedy) };
        let _unheard = write!(out, "{on}error:{off} {}\n{remedy}", self.what);
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(match self.kind {
            Kind::Failed | Kind::Unread => 1,
            Kind::Usage => 2,
            Kind::TimedOut => 3,
        })
    }
}
