//! The deploy of a project that Docker Compose has run on the agent's host.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::route::routes;
use crate::{DeployBody, Planned, WrittenBody};

routes! {
    /// Deploy a project with the data that Docker Compose has on this host; its containers must have stopped
    POST "/v1/move-in" MoveIn(MoveInBody) -> WrittenBody, Write("dunlin services"), Admins;

    /// What moving a project in would do once its containers have stopped; nothing changes
    POST "/v1/move-in/plan" PlanMoveIn(MoveInBody) -> Planned, Read, Admins;
}

/// `POST /v1/move-in` and `POST /v1/move-in/plan`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MoveInBody {
    /// The project, with its folder in `options`.
    pub project: DeployBody,
    /// The named volumes that its containers mount. The agent's engine must have them.
    #[serde(default)]
    pub named: BTreeSet<String>,
    /// Its anonymous volumes by name, each with the mount that keeps it.
    #[serde(default)]
    pub anonymous: BTreeMap<String, AnonymousMount>,
    /// The services that have run to their end under Compose. They are deployed as stopped.
    #[serde(default)]
    pub finished: BTreeSet<String>,
}

/// The place at which a container has an anonymous volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AnonymousMount {
    /// The service's name within the project.
    pub service: String,
    /// The number of the replica, from 1.
    pub slot: u32,
    /// The path in the container.
    pub target: String,
}
