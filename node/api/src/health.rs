//! The health of a node and of the cluster: status, problems, checks and metrics.

use std::collections::BTreeMap;

use dunlin_core::query::ModelObject;
pub use dunlin_core::query::{NodeLoss, ProblemRow};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::content::{describe_text, raw_content};
use crate::route::routes;
use crate::status::StatusSnapshot;

routes! {
    /// The status of this node, and its view of the cluster
    GET "/v1/status" GetStatus -> StatusSnapshot, Read, Readers, open_to_ui(), strict();

    /// What is wrong now, worst first
    GET "/v1/problems" ListProblems -> Vec<ProblemRow>, Read, ReadersByRow;

    /// Checks of this node, with verdicts and remedies
    GET "/v1/doctor" RunChecks -> Vec<CheckRow>, Read, ReadersOfAll;

    /// Metrics in the Prometheus text format
    GET "/metrics" GetMetrics -> MetricsText, Transient, ReadersOfAll;

    /// Round-trip times from every agent to its linked peers
    GET "/v1/round-trips" ListRoundTrips -> Vec<RoundTripsRow>, Transient, Readers;

    /// This document
    GET "/v1/openapi.json" GetOpenApi -> ModelObject, Transient, Readers;
}

raw_content! {
    /// Metrics in the Prometheus text format.
    MetricsText = describe_text("text/plain")
}

/// The outcome of a check of `GET /v1/doctor`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase", from = "String", into = "String")]
#[schemars(!from, !into)]
pub enum Verdict {
    /// Nothing is wrong.
    Ok,
    /// An operator should take a look.
    Warn,
    /// Something does not work.
    Fail,
    /// A verdict of a newer agent.
    #[schemars(skip)]
    Other(String),
}

impl Verdict {
    /// The verdict as the API writes it.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
            Self::Other(text) => text,
        }
    }
}

impl From<Verdict> for String {
    fn from(verdict: Verdict) -> Self {
        verdict.as_str().to_owned()
    }
}

impl From<String> for Verdict {
    fn from(text: String) -> Self {
        [Self::Ok, Self::Warn, Self::Fail].into_iter().find(|known| known.as_str() == text).unwrap_or(Self::Other(text))
    }
}

/// One row of `GET /v1/doctor`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckRow {
    /// The name of the check.
    pub check: String,
    /// The outcome.
    pub verdict: Verdict,
    /// What the check found.
    pub seen: String,
    /// What to do; empty if all is well.
    pub remedy: String,
}

/// A row of `GET /v1/round-trips`: the round-trip times that one agent has measured.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RoundTripsRow {
    /// The agent's node.
    pub node: String,
    /// The round-trip time to each linked node, in microseconds.
    pub rtt_us: BTreeMap<String, u64>,
    /// Why the agent did not report; null if it did.
    pub error: Option<String>,
}
