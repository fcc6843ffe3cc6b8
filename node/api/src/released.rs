//! The released types of routes whose responses have more fields today. The agent serves the extended ones.

#![allow(dead_code, reason = "the agent does not serve this module's routes")]

use crate::AllocationRow;
use crate::route::routes;

routes! {
    /// Allocations, and replicas that wait for one
    GET "/v1/allocations" ListAllocations {
        /// Only those of this `stack/service`.
        service: Option<String>,
    } -> Vec<AllocationRow>, Read, ReadersByRow;
}
