//! An event as the API serves it.

use dunlin_core::contract::{Event, EventKind};
use dunlin_gossip::contract::{MemberReason, MemberState, NoticeLevel};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/events`, and one `data:` line of its stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventRow {
    /// When, by the node's wall clock (milliseconds since 1970).
    pub at: u64,
    /// `info`, `warn` or `error`.
    pub level: String,
    /// `member`, `desired`, `claim`, `allocation`, `refusal`, `trust` or `node`.
    pub kind: String,
    /// The name of the node it is about, or its id while its name is unknown.
    pub node: Option<String>,
    /// `stack/service`.
    pub service: Option<String>,
    /// `stack/service.slot`.
    pub replica: Option<String>,
    /// Of a member's change, what it is now: `alive`, `suspect`, `down` or `left`.
    #[schemars(with = "Option<String>")]
    pub state: Option<MemberState>,
    /// And why: `joined`, `refuted`, `silence`, `refusal`, `gossip`, `left`, `removed` or `forgotten`.
    #[schemars(with = "Option<String>")]
    pub reason: Option<MemberReason>,
    /// In words.
    pub text: String,
}

impl EventRow {
    /// The row of an event about a node of this name.
    #[must_use]
    pub fn new(event: &Event, node: Option<String>) -> Self {
        let level = match event.level {
            NoticeLevel::Info => "info",
            NoticeLevel::Warn => "warn",
            NoticeLevel::Error => "error",
        };
        let kind = match event.kind {
            EventKind::Member => "member",
            EventKind::Desired => "desired",
            EventKind::Claim => "claim",
            EventKind::Allocation => "allocation",
            EventKind::Refusal => "refusal",
            EventKind::Trust => "trust",
            EventKind::Node => "node",
        };
        Self {
            at: event.at.0,
            level: level.into(),
            kind: kind.into(),
            node: node.or_else(|| event.node.map(|n| n.to_string())),
            service: event.service.as_ref().map(ToString::to_string),
            replica: event.replica.as_ref().map(ToString::to_string),
            state: event.member.map(|(state, _)| state),
            reason: event.member.map(|(_, reason)| reason),
            text: event.text.clone(),
        }
    }
}
