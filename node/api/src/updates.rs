//! The updates of a stack, and its return to before one of them.

use std::collections::BTreeMap;

use dunlin_core::contract::Ack;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::route::routes;
use crate::{ChangedService, WrittenBody, default_timeout_ms};

routes! {
    /// The last updates of a stack, oldest first
    GET "/v1/updates" ListUpdates {
        /// The stack's name.
        stack: String,
    } -> Vec<UpdateRow>, Read, Readers, open_to_ui();

    /// The effects that a rollback of a stack would have
    GET "/v1/rollbacks" PreviewRollback {
        /// The stack's name.
        stack: String,
        /// The update's id, or the start of it. Without it, the last update.
        update: Option<String>,
        /// Also return the data.
        with_data: bool,
    } -> RollbackPreview, Read, Deployers, open_to_ui();

    /// Return a stack to before an update; /v1/updates shows the progress with its data
    POST "/v1/rollbacks" StartRollback(RollbackBody) -> WrittenBody, Write("dunlin ps"), Deployers, open_to_ui();
}

/// A deploy that has changed a stack, or a rollback with data.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UpdateRow {
    /// Its id.
    pub id: String,
    /// When it was ordered (milliseconds since 1970).
    pub at_ms: u64,
    /// A summary of the change, for people.
    pub summary: String,
    /// The points from before it: `awaited`, `saving`, `kept`, `missed`, or `none` if it needs none.
    pub points: String,
    /// Why a point is `missed`.
    pub point_error: Option<String>,
    /// For a rollback: `running`, `failed` or `done`.
    pub rollback: Option<String>,
    /// Why a rollback has failed.
    pub error: Option<String>,
    /// The first of the earlier updates whose services did not work when this one was ordered.
    pub failing_since: Option<String>,
}

/// The answer to `GET /v1/rollbacks`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RollbackPreview {
    /// The update that is undone, with all later ones.
    pub update: UpdateRow,
    /// The services that get another version or start again, each with its image.
    pub images: BTreeMap<String, String>,
    /// The services whose definitions change.
    #[serde(default)]
    pub changed: Vec<ChangedService>,
    /// The external secrets that keep their present values, as text for people.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The services that are stopped afterwards.
    pub stopped: Vec<String>,
    /// The volumes and folders that go back, each with the time of its point (milliseconds since 1970).
    pub data: BTreeMap<String, u64>,
    /// The other stacks that use this data. They restart with it, and keep their versions.
    pub other_stacks: Vec<String>,
    /// The services and the data that do not go back, and doubts about the points.
    pub warnings: Vec<String>,
}

/// `POST /v1/rollbacks`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RollbackBody {
    /// The stack's name.
    pub stack: String,
    /// The id of the update, as `GET /v1/rollbacks` has shown it.
    pub update: String,
    /// Also return the data. The present data becomes a point.
    #[serde(default)]
    pub with_data: bool,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}
