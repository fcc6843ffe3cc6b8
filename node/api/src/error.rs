//! The errors that an agent returns, and those of the client.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_core::contract::RejectionKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Effect;

/// Why a request failed. If the response to a write is lost, the write may have been applied: see its `effect`.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The agent's socket cannot be opened.
    #[error("no agent answers at {}: {source}", .socket.display())]
    Connect {
        /// The socket's path.
        socket: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The response is missing or incomplete.
    #[error("{}", .loss.describe(.agent))]
    Lost {
        /// The agent's address.
        agent: String,
        /// The cause.
        loss: Loss,
        /// The effect of the request.
        effect: Effect,
    },
    /// The agent answered with an error.
    #[error("{}", .0.error)]
    Refused(ErrorBody),
    /// The response is not of the route's type.
    #[error("cannot parse the agent's response to {request}: {source}; is the agent another version?")]
    Unreadable {
        /// The request's method and path.
        request: String,
        /// The parser's error.
        source: serde_json::Error,
    },
    /// The request's body cannot be serialized or read.
    #[error(transparent)]
    Body(io::Error),
}

/// Why a response is missing or incomplete.
#[derive(Debug)]
pub enum Loss {
    /// The agent was silent for this long.
    TimedOut(Duration),
    /// The agent closed the connection.
    Disconnected,
    /// The connection failed in another way.
    Io(io::Error),
}

impl Loss {
    pub(crate) fn new(error: io::Error, timeout: Option<Duration>) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
        match (error.kind(), timeout) {
            (WouldBlock | TimedOut, Some(timeout)) => Self::TimedOut(timeout),
            (UnexpectedEof | ConnectionReset | BrokenPipe, _) => Self::Disconnected,
            _ => Self::Io(error),
        }
    }

    fn describe(&self, agent: &str) -> String {
        match self {
            Self::TimedOut(timeout) => format!("the agent at {agent} did not answer within {} s", timeout.as_secs()),
            Self::Disconnected => format!("the agent at {agent} disconnected before it answered"),
            Self::Io(error) => format!("cannot talk to the agent at {agent}: {error}"),
        }
    }
}

/// The body of every error response.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Error")]
pub struct ErrorBody {
    /// What was wrong.
    pub error: String,
    /// One of `bad-request`, `not-found`, `method-not-allowed`, `denied`, `too-many`, `unavailable`, `timed-out`.
    pub kind: String,
    /// The stable code of the problem, such as `no-such-service`.
    pub reason: Option<String>,
    /// What to do about it; empty if there is nothing to add.
    #[serde(default)]
    pub remedy: String,
}

/// The HTTP status for a kind of rejection.
#[must_use]
pub const fn status_of(kind: RejectionKind) -> u16 {
    match kind {
        RejectionKind::BadRequest => 400,
        RejectionKind::NotFound => 404,
        RejectionKind::MethodNotAllowed => 405,
        RejectionKind::Unauthenticated => 401,
        RejectionKind::Denied => 403,
        RejectionKind::TooMany => 429,
        RejectionKind::Unavailable => 503,
        RejectionKind::TimedOut => 504,
    }
}
