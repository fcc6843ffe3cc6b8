//! The streams of events and of changed rows.

use dunlin_core::contract::{AllocationEvent, Event, EventReason};
pub use dunlin_core::query::feed::Topic;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::content::{Content, JSON, describe_text, raw_content};
use crate::route::routes;

routes! {
    /// This node's recent events; follow=true streams them as server-sent events
    GET "/v1/events" ListEvents {
        /// Keep sending new events.
        follow: bool,
    } -> Events, Read, Readers;

    /// The rows of listings and then their changes, as server-sent events
    GET "/v1/changes" FollowChanges {
        /// The [`Topic`]s, separated by commas; by default all.
        topics: Option<String>,
        /// The id of the last `synced` event that the client has.
        since: Option<String>,
    } -> ChangeStream, Read, Readers, open_to_ui();
}

raw_content! {
    /// The server-sent events `reset`, `rows` and `synced`.
    ChangeStream = describe_text("text/event-stream")
}

/// A JSON array of events. With `follow`, the response is a stream of server-sent events instead.
#[derive(Clone, Debug, Deserialize)]
pub struct Events(pub Vec<EventRow>);

impl Content for Events {
    fn describe(schemas: &mut SchemaGenerator) -> Option<Value> {
        let event = schemas.subschema_for::<EventRow>();
        let data = json!({"type": "string", "contentMediaType": JSON, "contentSchema": event});
        let item = json!({"type": "object", "properties": {"data": data}, "required": ["data"]});
        Some(json!({
            JSON: {"schema": {"type": "array", "items": event}},
            "text/event-stream": {"schema": {"type": "array", "items": item}},
        }))
    }
}

/// One row of `GET /v1/events`, and one `data:` line of its stream.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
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
    pub state: Option<String>,
    /// The new phase of an allocation, if `reason` is `phase-changed`.
    pub phase: Option<String>,
    /// The stable code of what happened, such as `claimed`.
    pub reason: Option<String>,
    /// The event as text for people.
    pub text: String,
}

impl EventRow {
    /// Builds the row of an event. `node` is the name of the node that the event is about.
    #[must_use]
    pub fn new(event: &Event, node: Option<String>) -> Self {
        let phase = match event.reason {
            EventReason::Allocation(AllocationEvent::PhaseChanged { phase }) => Some(phase.as_str().into()),
            _ => None,
        };
        Self {
            at: event.at.0,
            level: event.reason.level().to_string(),
            kind: event.reason.kind().into(),
            node: node.or_else(|| event.node.map(|n| n.to_string())),
            service: event.service.as_ref().map(ToString::to_string),
            replica: event.replica.as_ref().map(ToString::to_string),
            state: event.member().map(|change| change.state.to_string()),
            phase,
            reason: Some(event.reason.code().into()),
            text: event.reason.to_string(),
        }
    }
}
