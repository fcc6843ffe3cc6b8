//! Replicas and their allocations: where they run, what they use, their output, and commands inside them.

use dunlin_core::contract::RequestRejection;
pub use dunlin_core::query::ask::{CandidateRow, Explained, Taken};
pub use dunlin_core::query::{AllocationRow, ExitRow, FirstStartFailureRow, ImageCheckRow, PastAllocationRow, PullRow};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::content::{describe_bytes, raw_content};
use crate::route::routes;
use crate::session::ExecBody;

routes! {
    /// Allocations, and replicas that wait for one
    GET "/v1/allocations" ListAllocations {
        /// Only those of this `stack/service`.
        service: Option<String>,
        /// Without `service`: only the services that one of these names means, separated by commas. A name is a
        /// `stack`, a `service`, a `stack/service`, or one of the last two with a `.slot`.
        matching: Option<String>,
    } -> Vec<AllocationRow>, Read, ReadersByRow;

    /// Ended allocations that this node has seen, newest first
    GET "/v1/allocations/past" ListPastAllocations -> Vec<PastAllocationRow>, Read, ReadersByRow, open_to_ui();

    /// Why a replica is where it is, and why not elsewhere
    GET "/v1/explain" ExplainReplica {
        /// `stack/service.slot`.
        replica: String = RequestRejection::MissingReplica { route: "explain" },
    } -> Explained, Read, Readers, open_to_ui();

    /// The measured CPU and memory usage of the allocations on some nodes
    GET "/v1/usage" ListUsage {
        /// The ids of the nodes, separated by commas.
        nodes: Option<String>,
    } -> Vec<UsageRow>, Read, Readers, open_to_ui();

    /// The measured use of processor, memory and disk by some nodes, or by one service's replicas on them
    GET "/v1/usage/history" ListUsageHistory {
        /// The ids of the nodes, separated by commas.
        nodes: Option<String>,
        /// The replicas of this service, in place of the nodes.
        service: Option<String>,
        /// Add the means of the last day.
        day: bool,
    } -> Vec<UsageSeries>, Read, Readers, open_to_ui();

    /// Output of a replica wherever it runs, or of a current or past allocation
    GET "/v1/logs" ReadLogs {
        /// `stack/service.slot`.
        replica: Option<String>,
        /// The id of an allocation. It takes precedence over `replica`.
        allocation: Option<String>,
        /// Keep sending new output.
        follow: bool,
        /// Start this many lines before the end.
        tail: Option<u64>,
    } -> LogOutput, Read, Readers;

    /// The output of `/v1/logs` in frames that have its times and mark its restarts
    GET "/v1/timed-logs" ReadTimedLogs {
        /// `stack/service.slot`.
        replica: Option<String>,
        /// The id of an allocation. It takes precedence over `replica`.
        allocation: Option<String>,
        /// Keep sending new output.
        follow: bool,
        /// Start this many lines before the end.
        tail: Option<u64>,
        /// Leave out what is older than this time (nanoseconds since 1970).
        since_ns: Option<u64>,
        /// End at this time (nanoseconds since 1970).
        until_ns: Option<u64>,
    } -> LogFrames, Read, Readers;

    /// Run a command inside an allocation; after the body's first line, both sides send frames
    POST "/v1/exec" ExecCommand(ExecBody) -> ExecFrames, Transient, Deployers, audited(true);
}

impl ListAllocations {
    /// Asks for the services that these names of stacks, services or replicas mean, or for all if there is no name. The
    /// caller still selects its rows, because an agent of 0.5.0 sends them all.
    #[must_use]
    pub fn matching(names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        /// Longer lists ask for all rows, so that the request's head stays small.
        const MAX_BYTES: usize = 1_024;

        let names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
        let list = names.join(",");
        Self { service: None, matching: (1..=MAX_BYTES).contains(&list.len()).then_some(list) }
    }
}

raw_content! {
    /// The output of a replica.
    LogOutput = describe_bytes("The replica's output and errors, unchanged")
}

raw_content! {
    /// The frames of a log, as [`log_frames`](crate::log_frames) reads them.
    LogFrames = describe_bytes("Frames: one byte for the kind, eight for the time, four for the length, then the content")
}

raw_content! {
    /// The frames of a [`session`](crate::session).
    ExecFrames = describe_bytes("Frames: one byte for the kind, four for the length (big endian), then the content")
}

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

/// The use of a node's host, or of one replica there, since the agent started.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UsageSeries {
    /// The id of the node.
    pub node_id: String,
    /// The replica. All runs of a scheduled service count as one, with the service's name.
    pub replica: Option<String>,
    /// The last measurement.
    pub last: UsagePoint,
    /// The size of the host. Its disk is counted without the reserve of root.
    pub total: Option<UsagePoint>,
    /// The host's load average of the last minute, in thousandths.
    pub load_milli: Option<u64>,
    /// The mean of every five minutes, oldest first.
    pub day: Vec<UsagePoint>,
}

/// One measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UsagePoint {
    /// Its time, in milliseconds since 1970.
    pub at_ms: u64,
    /// Processors, in thousandths.
    pub cpu_milli: u64,
    /// Memory, without caches.
    pub memory_bytes: u64,
    /// For a host, the disk of its engine. For a container, the files that it has written outside of its mounts.
    pub disk_bytes: Option<u64>,
}
