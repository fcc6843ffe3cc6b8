//! The steps that replace the binaries of agents.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::content::{describe_bytes, raw_content};
use crate::route::routes;

routes! {
    /// The binary that each node runs, or the node with the given id
    GET "/v1/upgrade" ListBinaries {
        /// The id of the only node to ask.
        node: Option<String>,
    } -> Vec<NodeBinary>, Read, Admins, strict();

    /// Take or renew the lock for a run of an upgrade; returns the run that holds it
    POST "/v1/upgrade/runs/{id}" LockUpgrade {
        /// The run's id, which the client chooses.
        id: String,
    } -> RunHolder, Write("dunlin nodes"), Admins, audited(false);

    /// Upload the binary of a run; returns its digest
    PUT "/v1/upgrade/runs/{id}" UploadBinary {
        /// The run's id.
        id: String,
    } (BinaryFile) -> String, Write("dunlin nodes"), Admins;

    /// Free the lock of a run, and delete its upload
    DELETE "/v1/upgrade/runs/{id}" FinishUpgrade {
        /// The run's id.
        id: String,
    } -> (), Write("dunlin nodes"), Admins, audited(false);

    /// Have a node check the uploaded binary, switch to it, or go back
    POST "/v1/upgrade/steps" RunUpgradeStep(StepBody) -> (), Write("dunlin nodes"), Admins;
}

raw_content! {
    /// An executable file.
    BinaryFile = describe_bytes("A dunlin binary")
}

/// A run loses its lock if it does not renew it for this long.
pub const RUN_LEASE: Duration = Duration::from_secs(10);

/// A node and the binary that its agent runs.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeBinary {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub id: String,
    /// True for the node that answers.
    pub me: bool,
    /// True if the node that answers sees this one alive.
    pub alive: bool,
    /// The node's answer; null if it gave none.
    pub binary: Option<BinaryStatus>,
    /// True if the node last ran a version that is too old to be a peer.
    pub too_old: bool,
    /// Why the node gave no answer.
    pub error: Option<String>,
}

/// What an agent reports about its binary.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BinaryStatus {
    /// The digest of the running binary: `sha256:HEX`.
    pub digest: String,
    /// The path from which the agent was started.
    pub path: String,
    /// Why the agent refuses upgrades through the node that asks; null if it accepts them.
    pub refusal: Option<String>,
    /// True during a step, and while the agent runs on trial.
    pub busy: bool,
    /// True once the agent has adopted its workloads and has synced with the cluster.
    pub up: bool,
    /// True if the agent sees another member alive.
    pub has_peers: bool,
    /// Why the node's last trial failed; null if it passed.
    pub last_failure: Option<String>,
    /// The run that this node coordinates.
    pub run: Option<RunHolder>,
}

/// The run of `dunlin upgrade` that holds a node's lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunHolder {
    /// The id that the client chose.
    pub id: String,
    /// The user who started it.
    pub by: String,
    /// When it last renewed the lock (milliseconds since 1970).
    pub renewed_ms: u64,
}

/// A step of an upgrade on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "UpgradeStep")]
pub enum Step {
    /// Fetch and check the uploaded file.
    Prepare,
    /// Run the uploaded file on trial, and install it if it passes.
    Switch,
    /// Run the previous binary on trial, and install it if it passes.
    Revert,
    /// Delete the prepared file.
    Discard,
}

/// The body of `POST /v1/upgrade/steps`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StepBody {
    /// The id of the run. No other run may hold the lock.
    pub run: String,
    /// The id of the node that carries out the step.
    pub node: String,
    /// The step.
    pub step: Step,
    /// The digest that the binary must have.
    pub digest: String,
    /// How long an agent on trial may take to become well.
    pub timeout_ms: u64,
}
