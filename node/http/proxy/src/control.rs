//! The messages on the control socket: one line of JSON for each request, and one for its reply.
//!
//! An agent configures only a process of its own build. It sends [`Request::Ports`] and [`Request::Retire`] to
//! others too, so only these must never change.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_routes::{HostName, Table};
use serde::{Deserialize, Serialize};

/// The upper bounds of the histogram of durations, in milliseconds.
pub const DURATION_BUCKETS: [u32; 7] = [5, 25, 100, 250, 1_000, 5_000, 30_000];

/// A certificate with its key.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The names for which the proxy presents it.
    pub names: Vec<HostName>,
    /// The certificate and its issuers, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: String,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("names", &self.names).finish_non_exhaustive()
    }
}

/// The certificates of a node, and its answer to the CA's challenges.
#[derive(PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Keys {
    /// The certificates.
    pub identities: Vec<Arc<Identity>>,
    /// The thumbprint of the cluster's ACME account.
    pub thumbprint: Option<String>,
    /// A public hash of the cluster's id, by which its proxies recognize each other's questions to login servers.
    pub cluster: String,
    /// The certificate of the private CA, in PEM.
    pub private_ca: Option<String>,
    /// The text by which other nodes recognize this node's proxy at a public address.
    pub token: Option<String>,
}

/// The ports on which the process listens. The firewall redirects 80 and 443 to them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ports {
    /// For plain HTTP.
    pub http: u16,
    /// For TLS.
    pub https: u16,
}

/// The counts of one route since the process started.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// The responses with a status of 1xx to 5xx.
    pub by_class: [u64; 5],
    /// The responses that ended within each of the [`DURATION_BUCKETS`].
    pub within: [u64; DURATION_BUCKETS.len()],
    /// The sum of all durations.
    pub duration: Duration,
    /// The bytes of all response bodies.
    pub bytes: u64,
    /// The attempts at a replica that failed.
    pub failed_attempts: u64,
    /// The requests and WebSockets that are open now.
    pub open: u64,
}

/// The counts of one process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Statistics {
    /// Each route's name, its service, and its counts.
    pub routes: Vec<(String, String, Counters)>,
    /// The open connections of clients.
    pub connections: usize,
    /// The connections and requests that a limit has refused.
    pub refused: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Opens the listeners on other ports than the `avoided` ones, unless they are open. The reply is [`Ports`].
    ///
    /// With a `mark`, sockets to replicas carry it, and only clients that the firewall has redirected are served.
    Listen {
        mark: Option<u32>,
        avoided: BTreeSet<u16>,
    },
    SetTable(Arc<Table>),
    SetKeys(Arc<Keys>),
    /// The reply is [`Statistics`].
    Count,
    /// The reply is [`FailingRoutes`](dunlin_gossip::model::FailingRoutes).
    ListFailing,
    /// Starts checks of the replicas that are in doubt. The reply is the [`Doubts`](crate::reach::Doubts) so far.
    CheckReplicas,
    /// Ends the connections to addresses that are about to move to another host. The reply follows when they are over.
    Quiesce(Vec<IpAddr>),
    /// The reply is the [`Ports`] of a process that has a table and has not retired, and `null` otherwise.
    Ports,
    /// Finishes the open requests, and exits.
    Retire,
}
