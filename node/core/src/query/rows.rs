//! The rows that queries return. Their field names are stable, because external programs read them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FirstStartFailureRow, ImageCheckRow, PullRow};

use crate::counts::Counts;

/// Stands for a part of a specification in JSON schemas. The API does not promise the fields of these types.
pub type ModelObject = serde_json::Map<String, serde_json::Value>;

/// A node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeRow {
    /// Its id.
    pub id: String,
    /// Its name; empty while its header has not arrived.
    pub name: String,
    /// `alive`, `suspect`, `down` or `left`; none if unknown.
    pub state: Option<String>,
    /// The first address of its gossip port.
    pub address: String,
    /// The label `zone`, empty if it has none.
    pub zone: String,
    /// True if it accepts no new replicas.
    pub cordoned: bool,
    /// True if its replicas move to other nodes.
    pub drained: bool,
    /// The drain's deadline, when remaining replicas stop (milliseconds since 1970); none if there is no deadline.
    pub drained_until_ms: Option<u64>,
    /// Its taints, as `KEY=VALUE:EFFECT`.
    pub taints: Vec<String>,
    /// All labels, including those that operators set.
    pub labels: BTreeMap<String, String>,
    /// Allocatable CPU, in thousandths.
    pub cpu_milli: u64,
    /// Allocatable memory, in bytes.
    pub memory_bytes: u64,
    /// Reserved CPU, in thousandths.
    pub cpu_reserved_milli: u64,
    /// Reserved memory, in bytes.
    pub memory_reserved_bytes: u64,
    /// The number of its allocations.
    pub allocations: usize,
    /// The number of its replicas that run or are about to, in all stacks.
    #[serde(default)]
    pub replicas: usize,
    /// Its devices, as `4 gpu T4`.
    pub devices: Vec<String>,
    /// Its available drivers: `exec`, `docker`.
    pub drivers: Vec<String>,
    /// The faults of its host: `engine-down`, `disk-full`, `disk-hung`, `engine-disk-full`.
    pub faults: Vec<String>,
    /// The agent's version.
    pub version: String,
    /// True for the node that answers.
    pub me: bool,
    /// True if it votes on the leases of `partition: majority` services.
    pub voter: bool,
    /// The public address under which other sites see it, or empty.
    #[serde(default)]
    pub outside_address: String,
    /// True if the internet reaches it at that address.
    #[serde(default)]
    pub entry: bool,
    /// The lowest outside address of its site, or empty.
    #[serde(default)]
    pub site: String,
}

/// A service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServiceRow {
    /// `stack/service`.
    pub service: String,
    /// `service`, `global`, `job`, `global-job` or `cron`.
    pub kind: String,
    /// Its revision.
    pub revision: String,
    /// The desired number of replicas. For a global service, the number of suitable nodes. For a cron service, the
    /// slots of its open runs.
    pub replicas_wanted: usize,
    /// The number of live allocations on nodes that are not down.
    pub running: usize,
    /// The number of ready replicas.
    pub ready: usize,
    /// The succeeded slots of a job, or of a cron service's kept runs.
    pub succeeded: usize,
    /// The slots of a job that have failed permanently.
    pub failed: usize,
    /// The number of live allocations at the revision in force.
    pub updated: usize,
    /// Its ports, as `name:published->target/protocol`.
    pub ports: Vec<String>,
    /// The command or the image.
    pub workload: String,
    /// The digest of the image that every node runs; none for a process, and for an image that is used by its tag.
    pub digest: Option<String>,
    /// For a service: `ready`, `starting`, `waiting` (replicas without an owner) or `updating`. For a job: `running`,
    /// `waiting`, `complete` or `failed`. For a cron service: `scheduled`, `running`, `waiting` or `suspended` (no
    /// replicas). `stopped` for each kind.
    pub state: String,
    /// Why replicas wait: each reason and on how many nodes.
    pub waiting: Vec<String>,
    /// A cron service's schedule: the expression and the time zone.
    pub schedule: Option<String>,
    /// When its next run is due (milliseconds since 1970).
    pub next_run_ms: Option<u64>,
    /// Its active runs and the last ended ones, newest first.
    pub runs: Vec<RunRow>,
    /// If an operator has stopped it, the number of replicas that a start restores; 1 for a global service.
    #[serde(default)]
    pub stopped_replicas: Option<u32>,
    /// The services of its stack that start before it, without the stack's name.
    #[serde(default)]
    pub depends_on: Vec<String>,
    /// For a job of `dunlin compose run`, the service that it runs, without the stack's name.
    #[serde(default)]
    pub run_of: Option<String>,
    /// True if it has a health check.
    #[serde(default)]
    pub health_checked: bool,
    /// Its `container_name`.
    #[serde(default)]
    pub container_name: Option<String>,
    /// Its range, if it has `x-dunlin.autoscale`.
    #[serde(default)]
    pub autoscale: Option<AutoscaleRow>,
    /// A volume or folder to which all its replicas write.
    #[serde(default)]
    pub writes_to: Option<String>,
}

/// The range in which the size of a service follows its load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AutoscaleRow {
    /// The least number of replicas.
    pub min: u32,
    /// The greatest number of replicas.
    pub max: u32,
    /// True if an operator's scale holds the size until the next deploy.
    pub pinned: bool,
}

/// A run of a cron service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RunRow {
    /// When it was due (milliseconds since 1970). Its slots are named by this time in seconds: `SECONDS-1` and so on.
    pub due_ms: u64,
    /// `succeeded`, `failed`, `running`, or `waiting` for a node.
    pub state: String,
    /// The number of its slots that succeeded.
    pub succeeded: usize,
    /// The number of its slots that failed permanently.
    pub failed: usize,
    /// When the first of its slots was claimed (milliseconds since 1970).
    pub began_ms: Option<u64>,
    /// When the last of its slots ended, if the run has ended.
    pub ended_ms: Option<u64>,
}

/// An allocation, or a replica that waits for one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AllocationRow {
    /// Its id; empty while the replica waits.
    pub id: String,
    /// `stack/service.slot`.
    pub replica: String,
    /// `stack/service`.
    pub service: String,
    /// Its node's name.
    pub node: String,
    /// Its node's id.
    pub node_id: String,
    /// Its phase, or `waiting`; `lost` if its node is down.
    pub phase: String,
    /// True if it is ready to receive traffic.
    pub ready: bool,
    /// Its revision.
    pub revision: String,
    /// The image of that revision, as the Compose file names it. None for a process, and if the revision is not kept.
    pub image: Option<String>,
    /// Its claim's epoch.
    pub epoch: u64,
    /// Where it is reached, as `address:port/protocol`.
    pub endpoint: Vec<String>,
    /// Its address in the service network.
    pub network_address: Option<String>,
    /// Public addresses of its host on which its fixed ports stay closed.
    pub closed_addresses: Vec<String>,
    /// Reserved CPU, in thousandths.
    pub cpu_reserved_milli: u64,
    /// Reserved memory, in bytes.
    pub memory_reserved_bytes: u64,
    /// True if part of the reservation was learnt from usage, because the service specifies none.
    pub learnt: bool,
    /// Restarts on this node.
    pub restarts: u32,
    /// Its latest exit that was a failure or led to a restart.
    pub last_exit: Option<ExitRow>,
    /// True if it must leave its node, and no other node can take it until an operator changes something.
    pub cannot_move: bool,
    /// True if it keeps an old revision because its node cannot start the new one.
    #[serde(default)]
    pub update_refused: bool,
    /// When it was claimed (milliseconds since 1970).
    pub since_ms: u64,
    /// When a finished slot of a job ended (milliseconds since 1970).
    pub ended_ms: Option<u64>,
    /// The exit code of a finished slot, if it has one.
    pub exit_code: Option<i32>,
    /// Why a waiting replica has no node, as a stable code such as `no-node-fits`. None in every other phase.
    pub reason: Option<String>,
    /// Details for people. For a waiting replica, why no node takes it.
    pub detail: String,
    /// The pull for which it, or its next revision, waits.
    #[serde(default)]
    pub pull: Option<PullRow>,
    /// Its image's own health check, unless the service has one.
    #[serde(default)]
    pub image_check: Option<ImageCheckRow>,
    /// True while its first start on empty data runs.
    #[serde(default)]
    pub first_start: bool,
    /// Set if its first start has failed or was interrupted, so that its data may be half made.
    #[serde(default)]
    pub first_start_failure: Option<FirstStartFailureRow>,
}

/// The end of one run of an allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExitRow {
    /// When it ended, by its node's clock (milliseconds since 1970).
    pub at_ms: u64,
    /// Its exit code, if it has one.
    pub code: Option<i32>,
    /// True if this run and the one before it exited with code 0.
    pub repeated_success: bool,
    /// The cause, for people.
    pub detail: String,
}

/// The number of members in each state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemberCounts {
    /// Members that respond, including this node.
    pub alive: usize,
    /// Members that currently do not respond.
    pub suspect: usize,
    /// Members that were declared down.
    pub down: usize,
    /// Members that left in an orderly way.
    pub left: usize,
}

/// The status of this node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct StatusRow {
    /// The cluster's id.
    pub cluster: String,
    /// This node's id.
    pub node: String,
    /// This node's name.
    pub name: String,
    /// The counter of this node's boots.
    pub generation: u64,
    /// The hash of the replicated state: equal on all nodes once writes have stopped.
    pub state_hash: String,
    /// Registers held, tombstones included.
    pub records: usize,
    /// Members by state.
    pub members: MemberCounts,
    /// The number of open links.
    pub links: usize,
    /// True once this boot has synced with a peer, or if there is no peer.
    pub synced: bool,
    /// True once the drivers have reported the running workloads.
    pub adopted: bool,
    /// Replicas that wait for an owner.
    pub waiting: usize,
    /// The newest stamp seen.
    pub clock: u64,
    /// This node's wall clock (milliseconds since 1970).
    pub wall_ms: u64,
    /// True once the disk has failed. The node then accepts no requests.
    pub failed: bool,
    /// The records that this node skips because a handler panicked on them, such as `service shop/web`.
    pub left_out: Vec<String>,
    /// The status of each deploy that is in its first wave.
    pub waves: Vec<String>,
    /// The names of the voters.
    pub voters: Vec<String>,
    /// Grows with each change of the voters: 1 for the first; 0 while there are none.
    pub voters_version: u64,
    /// Why `partition: majority` services cannot run now, if too few voters are available.
    pub voters_trouble: Option<String>,
    /// The leases that this node holds or requests: the replica, the remaining time and the number of voters.
    pub leases: Vec<String>,
    /// Counters since this boot.
    pub counts: Counts,
}

/// A join token; its secret is not kept anywhere.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TokenRow {
    /// Its public id.
    pub id: String,
    /// A label that describes its purpose.
    pub label: String,
    /// The name of the node that issued it.
    pub issuer: String,
    /// When it was created (milliseconds since 1970).
    pub created_ms: u64,
    /// When it expires (milliseconds since 1970).
    pub expires_ms: u64,
    /// How many nodes it has admitted, as far as the answering node knows; removed ones included.
    pub used: usize,
    /// How many nodes it may admit; none means no limit.
    pub uses: Option<u32>,
}

/// A stack.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct StackRow {
    /// Its name.
    pub stack: String,
    /// Its services.
    pub services: Vec<String>,
    /// The stamp of its last deploy.
    pub deployed: u64,
    /// False while part of that deploy has not arrived here.
    pub in_force: bool,
    /// Replicas that should run.
    pub replicas_wanted: usize,
    /// Replicas that are ready.
    pub ready: usize,
    /// A newer deploy that is still in its first wave.
    pub wave: Option<WaveRow>,
}

/// A deploy that is in its first wave.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WaveRow {
    /// The stamp of the deploy.
    pub deployed: u64,
    /// How long the wave's nodes must stay healthy (milliseconds).
    pub wait_ms: u64,
    /// The nodes of the wave.
    pub nodes: Vec<WaveNodeRow>,
    /// True if the wave has stopped and will not continue by itself.
    pub stays: bool,
    /// The status as one sentence.
    pub text: String,
}

/// A node of a first wave.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WaveNodeRow {
    /// Its name.
    pub node: String,
    /// `acting`, `well`, `restarted`, `left-out`, `refused`, or its member state if it is not alive.
    pub state: String,
}
