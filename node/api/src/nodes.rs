//! Nodes: their listing, an operator's orders, and predictions about changes to them.

pub use dunlin_core::query::ask::{Change, DataChange, Risk, Supposed, Survival};
pub use dunlin_core::query::{ClusterExport, ExportedNode, ExportedService, NodeRow};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::route::routes;
use crate::{Ack, WrittenBody, default_timeout_ms};

routes! {
    /// Nodes, with their state and free resources
    GET "/v1/nodes" ListNodes -> Vec<NodeRow>, Read, Readers;

    /// Drain or cordon a node, set its labels or taints, or undo one of these
    POST "/v1/nodes/order" OrderNode(OrderNodeBody) -> OrderedNode, Write("dunlin nodes"), Admins, open_to_ui();

    /// Appoint new voters after a majority of the old ones is permanently lost
    POST "/v1/nodes/voters" AppointVoters {
        /// The operator confirms that the lost voters are switched off.
        lost_are_off: bool,
    } -> WrittenBody, Write("dunlin nodes"), Admins;

    /// What would move if nodes left, joined or were relabelled; nothing changes
    POST "/v1/whatif" WhatIf(WhatIfBody) -> Supposed, Read, ReadersOfAll, open_to_ui();

    /// The stacks that would not survive the loss of some node or uplink; nothing changes
    GET "/v1/whatif/risks" ListRisks -> Vec<RiskRow>, Read, ReadersByRow, open_to_ui();

    /// Nodes and services as input for the simulator, without programs and environments
    GET "/v1/flock" ExportCluster -> ClusterExport, Read, Admins, strict();
}

/// An operator's order for a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OrderWord {
    /// Place no new replicas on the node.
    Cordon,
    /// Allow new replicas again.
    Uncordon,
    /// Move the node's replicas elsewhere.
    Drain,
    /// Stop the drain: replicas may stay, and new ones may be placed.
    Undrain,
    /// Set or remove labels. They override the agent's own labels.
    Label,
    /// Set or remove taints, which keep replicas off the node.
    Taint,
}

/// `POST /v1/nodes/order`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderNodeBody {
    /// The node's name, id or id prefix.
    pub node: String,
    /// The order.
    pub order: OrderWord,
    /// For a drain: the time in milliseconds after which the remaining replicas are stopped anyway.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
    /// Labels (`LABEL=VALUE`) or taints (`KEY[=VALUE][:EFFECT]`) to set.
    #[serde(default)]
    pub set: Vec<String>,
    /// Labels or taints (`KEY[:EFFECT]`) to remove.
    #[serde(default)]
    pub remove: Vec<String>,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// The answer to `POST /v1/nodes/order`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderedNode {
    /// The node's id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The result of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

/// `POST /v1/whatif`: predicts the effect of changes to the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WhatIfBody {
    /// The changes, applied together.
    pub changes: Vec<Change>,
}

/// A stack that would not survive the loss of a node or an uplink.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RiskRow {
    /// The stack.
    pub stack: String,
    /// The names of nodes whose loss it would not survive, each alone. There may be more with the same remedy.
    pub nodes: Vec<String>,
    /// The effect of the loss of the first of them, as a sentence for people.
    pub why: String,
    /// A command or a step that prevents it.
    pub remedy: String,
    /// The addresses of the sites without whose uplink it would not survive, each alone.
    #[serde(default)]
    pub uplinks: Vec<String>,
}
