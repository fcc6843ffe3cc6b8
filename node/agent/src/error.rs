//! The errors that keep an agent from starting or make it exit.

use std::net::{IpAddr, SocketAddr};

use dunlin_dns::DnsError;
use dunlin_transport::NetError;

use crate::api::ApiError;
use crate::disk::DiskError;
use crate::identity::lock::LockError;
use crate::identity::setup::SetupError;
use crate::network::NetworkError;

/// The choices of the operator of a duplicate node.
const REMEDY: &str = "it stays out until you run `dunlin node separate` here to make it a node of its own, or stop the other agent and run `dunlin node resume` here";

/// Why the agent did not start or has exited. Its workloads keep running, unless the node was removed or is a
/// duplicate.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The data directory cannot be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The node's identity cannot be loaded or created.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The state file cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The gossip port cannot be opened.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The DNS server cannot start.
    #[error(transparent)]
    Dns(#[from] DnsError),
    /// The service network cannot start.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The API socket cannot be opened.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// Both of the node's addresses are of the same IP family.
    #[error(
        "--second-address {second} has the same IP family as this node's address {first}; one must be IPv4, the other IPv6"
    )]
    SameFamily {
        /// The value of `--second-address`.
        second: IpAddr,
        /// The node's main address.
        first: IpAddr,
    },
    /// The operating system denied a basic resource.
    #[error("cannot get {what} from the system: {source}")]
    System {
        /// The resource.
        what: &'static str,
        /// The system's error.
        source: std::io::Error,
    },
    /// Duplicate node: another agent runs on a copy of this data directory, or on its original.
    #[error("duplicate node: an agent with this node's keys runs at {at}, so {} is a copy of its data directory; {REMEDY}", .data.display())]
    Clone {
        /// The address of the other agent.
        at: SocketAddr,
        /// This agent's data directory.
        data: std::path::PathBuf,
    },
    /// Duplicate node that cannot be reached: peers keep reporting newer generations of this node.
    #[error("duplicate node: peers keep reporting newer boots of this node, so {} is a copy of a data directory that an unreachable agent uses; {REMEDY}", .data.display())]
    Overtaken {
        /// This agent's data directory.
        data: std::path::PathBuf,
    },
    /// The core keeps panicking, although the offending records are skipped.
    #[error(
        "the agent's core keeps panicking ({why}) although it skips the offending records; this is a bug in dunlin: report it with the log, and try another version"
    )]
    Panicked {
        /// The panic message.
        why: String,
    },
    /// The core reported a fatal error.
    #[error("the agent stops: {0}")]
    Fatal(String),
    /// The node was removed from its cluster.
    #[error("the agent stops: {0}")]
    Removed(String),
}
