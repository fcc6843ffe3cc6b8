//! An event as the API serves it.

use dunlin_core::contract::{AllocationEvent, Event, EventReason};
use dunlin_gossip::contract::{MemberState, NoticeLevel};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/events`, and one `data:` line of its stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EventRow {
    /// The time of the event by the node's wall clock, in milliseconds since 1970.
    pub at: u64,
    /// `info`, `warn` or `error`.
    pub level: String,
    /// `member`, `desired`, `claim`, `allocation`, `refusal`, `trust` or `node`.
    pub kind: String,
    /// The node that the event is about: its name, or its id while the name is unknown.
    pub node: Option<String>,
    /// `stack/service`.
    pub service: Option<String>,
    /// `stack/service.slot`.
    pub replica: Option<String>,
    /// The member's new state, for a membership event: `alive`, `suspect`, `down` or `left`.
    #[schemars(with = "Option<String>")]
    pub state: Option<MemberState>,
    /// The new phase of an allocation, if `reason` is `phase-changed`.
    pub phase: Option<String>,
    /// The stable code of what happened, such as `claimed`. Older agents send one only for kind `member`.
    pub reason: Option<String>,
    /// The event as text for people.
    pub text: String,
}

impl EventRow {
    /// Builds the row of an event. `node` is the name of the node that the event is about.
    #[must_use]
    pub fn new(event: &Event, node: Option<String>) -> Self {
        let level = match event.reason.level() {
            NoticeLevel::Info => "info",
            NoticeLevel::Warn => "warn",
            NoticeLevel::Error => "error",
        };
        let phase = match event.reason {
            EventReason::Allocation(AllocationEvent::PhaseChanged { phase }) => Some(phase.as_str().into()),
            _ => None,
        };
        Self {
            at: event.at.0,
            level: level.into(),
            kind: event.reason.kind().into(),
            node: node.or_else(|| event.node.map(|n| n.to_string())),
            service: event.service.as_ref().map(ToString::to_string),
            replica: event.replica.as_ref().map(ToString::to_string),
            state: event.member().map(|change| change.state),
            phase,
            reason: Some(event.reason.code().into()),
            text: event.reason.to_string(),
        }
    }
}
