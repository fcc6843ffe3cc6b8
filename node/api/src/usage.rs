//! The measured usage of an allocation as the API serves it. Agents send each other the same rows.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/usage`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UsageRow {
    /// The allocation's id.
    pub allocation: String,
    /// Its mean CPU usage since the previous sample, in thousandths of a CPU.
    pub cpu_milli: u64,
    /// Its memory that the kernel cannot reclaim at once, in bytes.
    pub memory_bytes: u64,
    /// When it was measured, by its node's clock (milliseconds since 1970).
    pub at_ms: u64,
}
