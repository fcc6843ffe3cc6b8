//! The error type of all commands: a message, a suggested fix, and a kind that sets the exit code.

use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::process::ExitCode;

use dunlin_api::ErrorBody;
use dunlin_core::contract::RejectionKind;

/// The kind of a failure, which sets the exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// The operation failed.
    Failed,
    /// An argument or an input file is invalid.
    Usage,
    /// The command timed out.
    TimedOut,
    /// The agent's node was removed from its cluster, so systemd need not start it again.
    Removed,
    /// The reader closed standard output, as `head` does. No message is printed.
    OutputClosed,
}

/// The causes of a failed request that a command may handle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// No agent listens on this machine's socket.
    NoAgent,
    /// The cluster has another value under the name of a secret.
    SecretExists,
    /// The token is not valid.
    NotLoggedIn,
    /// The user's role does not allow the request.
    Denied,
    /// The agent does not know the request, as one of an earlier version may not.
    NoSuchRoute,
    Other,
}

/// An error to show to the user.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: Kind,
    pub(crate) cause: Cause,
    /// True if the agent refused a stream because it has too many open.
    pub(crate) is_at_stream_limit: bool,
    message: String,
    remedy: String,
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { kind, cause: Cause::Other, is_at_stream_limit: false, message: message.into(), remedy: remedy.into() }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(Kind::Failed, message, "")
    }

    pub(crate) fn usage(message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Kind::Usage, message, remedy)
    }

    /// Converts an error from writing to standard output.
    pub(crate) fn output(error: &std::io::Error) -> Self {
        let kind = if error.kind() == ErrorKind::BrokenPipe { Kind::OutputClosed } else { Kind::Failed };
        Self::new(kind, format!("cannot write to standard output: {error}"), "")
    }

    /// Converts an error response of the API.
    pub(crate) fn from_api(body: ErrorBody) -> Self {
        let kind = match body.kind() {
            Some(RejectionKind::BadRequest | RejectionKind::NotFound | RejectionKind::MethodNotAllowed) => Kind::Usage,
            Some(RejectionKind::TimedOut) => Kind::TimedOut,
            _ => Kind::Failed,
        };
        let is_at_stream_limit = body.reason.as_deref() == Some("too-many-streams");
        let cause = match body.reason.as_deref() {
            Some("secret-exists") => Cause::SecretExists,
            Some("not-logged-in") => Cause::NotLoggedIn,
            Some("no-such-route") => Cause::NoSuchRoute,
            _ if body.kind() == Some(RejectionKind::Denied) => Cause::Denied,
            _ => Cause::Other,
        };
        Self { kind, cause, is_at_stream_limit, message: body.error, remedy: body.remedy }
    }

    pub(crate) const fn with_cause(mut self, cause: Cause) -> Self {
        self.cause = cause;
        self
    }

    /// The message without the suggested fix, for callers that report the failure and continue.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Prints the failure on standard error, ignoring write errors.
    pub(crate) fn print(&self) {
        if self.kind == Kind::OutputClosed {
            return;
        }
        let mut out = std::io::stderr();
        let (on, off) = if out.is_terminal() { ("\x1b[31m", "\x1b[0m") } else { ("", "") };
        let remedy = if self.remedy.is_empty() { String::new() } else { format!("  try: {}\n", self.remedy) };
        let _ignored = write!(out, "{on}error:{off} {}\n{remedy}", self.message);
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(match self.kind {
            Kind::Failed | Kind::OutputClosed => 1,
            Kind::Usage => 2,
            Kind::TimedOut => 3,
            Kind::Removed => 4,
        })
    }
}
