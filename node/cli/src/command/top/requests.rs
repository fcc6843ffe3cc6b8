//! The requests that `top` sends beside the stream of changes, and their replies.

use std::time::Duration;

use dunlin_api::{RolloutBody, RolloutWord, WhatIfBody, WrittenBody};
use dunlin_core::contract::Ack;
use dunlin_core::query::ask::Change;
use serde_json::Value;

use crate::client::{Client, percent_encode};
use crate::failure::Failure;
use crate::rows::{Explanation, FromJson, PastAllocationRow, PeerRow, UsageRow, WhatIfResult};

/// How long the agent may take for a forecast or a write, in milliseconds.
const TIMEOUT_MS: u64 = 30_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// The use of CPU and memory on the nodes with these ids.
    Usage(Vec<String>),
    Peers,
    PastAllocations,
    /// The placement of this replica.
    Explain(String),
    /// The loss of the nodes that this selector names, such as `zone=a`.
    WhatIf(String),
    Rollout {
        service: String,
        order: RolloutWord,
    },
}

/// Measurements and placements are extras: after a failure, their reply is empty.
pub(super) enum Reply {
    Usage(Vec<UsageRow>),
    Peers(Vec<PeerRow>),
    PastAllocations(Result<Vec<PastAllocationRow>, Failure>),
    Explain(Explanation),
    WhatIf { selector: String, result: Result<WhatIfResult, Failure> },
    Rollout { service: String, order: RolloutWord, result: Result<WrittenBody, Failure> },
}

/// Sends a request and waits for the reply.
pub(super) fn send(client: &Client, request: Request) -> Reply {
    let timeout = Duration::from_millis(TIMEOUT_MS);
    match request {
        Request::Usage(nodes) => {
            Reply::Usage(client.get(&format!("usage?nodes={}", nodes.join(","))).unwrap_or_default())
        }
        Request::Peers => {
            Reply::Peers(FromJson::from_json(&client.get::<Value>("status").unwrap_or_default()["peers"]))
        }
        Request::PastAllocations => Reply::PastAllocations(client.get("allocations/past")),
        Request::Explain(replica) => {
            Reply::Explain(client.get(&format!("explain?replica={}", percent_encode(&replica))).unwrap_or_default())
        }
        Request::WhatIf(selector) => {
            let body = WhatIfBody { changes: vec![Change::Lose(selector.clone())] };
            Reply::WhatIf { selector, result: client.post("whatif", &body, timeout) }
        }
        Request::Rollout { service, order } => {
            let body = RolloutBody {
                service: service.clone(),
                order: order.clone(),
                ack: Ack::Default,
                timeout_ms: TIMEOUT_MS,
            };
            Reply::Rollout { service, order, result: client.post("rollouts", &body, timeout) }
        }
    }
}
