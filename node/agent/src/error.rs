//! Why an agent does not start, or ends against its operator's wish.

use std::net::{IpAddr, SocketAddr};

use dunlin_dns::DnsError;
use dunlin_net::NetError;

use crate::api::ApiError;
use crate::disk::DiskError;
use crate::identity::lock::LockError;
use crate::identity::setup::SetupError;
use crate::network::NetworkError;

/// Why the agent does not run (any more). What it started runs on, unless the node was removed or runs elsewhere.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The data directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// Who we are.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The state.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The port.
    #[error(transparent)]
    Net(#[from] NetError),
    /// DNS.
    #[error(transparent)]
    Dns(#[from] DnsError),
    /// The service network.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The API's socket.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// Two addresses where one of each family is meant.
    #[error(
        "--second-address {second} is of the same family as {first}, where this node is reached: give one of IPv4 and one of IPv6"
    )]
    SameFamily {
        /// As given.
        second: IpAddr,
        /// The other one.
        first: IpAddr,
    },
    /// The system refuses something elementary.
    #[error("the system refuses {what}: {source}")]
    System {
        /// What.
        what: &'static str,
        /// Why.
        source: std::io::Error,
    },
    /// Two agents run on copies of one data directory.
    #[error("an agent with the keys of this node runs at {at}, so that {} is a copy of its data directory; stop that agent for good, or join this host as a node of its own with an empty --data-dir", .data.display())]
    Clone {
        /// Where the other one answers.
        at: SocketAddr,
        /// The data directory here.
        data: std::path::PathBuf,
    },
    /// The same, told by what peers say alone.
    #[error("peers heard of newer boots of this node again and again while this agent ran, so that {} is a copy of a data directory with which another agent runs, which cannot be reached from here; stop that agent for good, or join this host as a node of its own with an empty --data-dir", .data.display())]
    Overtaken {
        /// The data directory here.
        data: std::path::PathBuf,
    },
    /// The core panics, whatever is left out.
    #[error(
        "the agent's core panics ({why}), also without the records at which it did; this is a fault in dunlin: report it with the log, and try another version"
    )]
    Panicked {
        /// What the panic said.
        why: String,
    },
    /// The core says that this agent must not go on.
    #[error("the agent stops: {0}")]
    Fatal(String),
}
