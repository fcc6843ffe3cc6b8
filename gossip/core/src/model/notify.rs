//! Notifications: where they go, which problems each target knows of, and how the last delivery went.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::Sealed;
use crate::id::NodeId;
use crate::time::{Duration, Wall};

/// The kind of request that a target expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NotifyFormat {
    /// dunlin's own JSON document.
    Webhook,
    /// A topic of an ntfy server.
    Ntfy,
    /// An incoming webhook of Slack.
    Slack,
    /// A webhook of a Discord channel.
    Discord,
    /// A periodic request without content. The receiver raises an alarm when the requests stop.
    Heartbeat,
}

impl NotifyFormat {
    /// The name, as JSON shows it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Ntfy => "ntfy",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Heartbeat => "heartbeat",
        }
    }
}

/// A receiver of notifications. The key of its register is its name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NotifyTarget {
    /// The kind of request that it expects.
    pub format: NotifyFormat,
    /// How long a problem or its absence must last, and the least time between two messages or heartbeats.
    pub interval: Duration,
    /// True if the target gets no warnings.
    pub is_errors_only: bool,
    /// When an operator added it.
    pub since: Wall,
    /// The part of the URL that may be shown.
    pub shown_url: String,
    /// The URL, bound to the target's name.
    pub url: Sealed,
}

/// A problem as a notification describes it. The fields are those of `dunlin problems`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProblemSummary {
    /// The stable code.
    pub reason: String,
    /// False for a warning.
    pub is_error: bool,
    /// The kind of the subject.
    pub kind: String,
    /// The name of the subject.
    pub subject: String,
    /// The description of the problem, for people.
    pub text: String,
    /// A command that tells more; may be empty.
    pub remedy: String,
}

/// A problem that has lasted long enough for one target. The record is deleted once the target knows of its end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Incident {
    /// The problem at the time when it was recorded.
    pub problem: ProblemSummary,
    /// When it began.
    pub began: Wall,
    /// When it ended.
    pub ended: Option<Wall>,
    /// True once the target has accepted a message about its beginning.
    pub is_announced: bool,
    /// True if the node that recorded it reached no majority, and may itself have been the one that was cut off.
    pub is_doubtful: bool,
}

/// The deliveries to one target.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NotifyStatus {
    /// The node that makes the next delivery, for as long as it is able to.
    pub sender: NodeId,
    /// When the target last accepted a message. Heartbeats are not recorded.
    pub delivered: Option<Wall>,
    /// Set while deliveries fail.
    pub failure: Option<NotifyFailure>,
}

/// A series of failed deliveries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NotifyFailure {
    /// When the first one failed.
    pub since: Wall,
    /// How many have failed.
    pub attempts: u32,
    /// The node that made the last attempt.
    pub node: NodeId,
    /// Why the last attempt failed. It contains no part of the URL.
    pub error: String,
    /// How long the next sender waits.
    pub pause: Duration,
}
