//! The released types of routes whose responses have more fields today. The agent serves the extended ones.

#![allow(dead_code, reason = "the agent does not serve this module's routes")]

use crate::route::routes;
use crate::{AllocationRow, NodeRow, RiskRow};

routes! {
    /// Allocations, and replicas that wait for one
    GET "/v1/allocations" ListAllocations {
        /// Only those of this `stack/service`.
        service: Option<String>,
    } -> Vec<AllocationRow>, Read, ReadersByRow;

    /// The stacks that would not survive the loss of some node; nothing changes
    GET "/v1/whatif/risks" ListRisks -> Vec<RiskRow>, Read, ReadersByRow, open_to_ui();

    /// Nodes, with their state and free resources
    GET "/v1/nodes" ListNodes -> Vec<NodeRow>, Read, Readers;
}
