//! Host addresses: the addresses of a node, the addresses that a service's ports request, and the holder of a port.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Constraint, ConstraintOp, NodeHeader};

/// The addresses of a node's host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostAddresses {
    /// All addresses except loopback and link-local ones, in order, at most [`Self::MAX`].
    pub all: Vec<IpAddr>,
    /// Public addresses on which ports are not published by default. Empty if the operator set `--publish-on`.
    pub closed: Vec<IpAddr>,
}

impl HostAddresses {
    /// Most addresses in one list of a header. A guess: a home server with a few Docker networks has ten.
    pub const MAX: usize = 64;
}

impl NodeHeader {
    /// True if the node's host has this address.
    #[must_use]
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.service_address == address || self.host_addresses.all.contains(&address)
    }
}

/// The `host_ip` of a service's ports.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostIps {
    /// Addresses by the name of the port. A port that names none, or only 127.0.0.1, has no entry.
    pub by_port: BTreeMap<String, Vec<IpAddr>>,
}

impl HostIps {
    /// The addresses that a port names; empty if it leaves the choice to its node.
    #[must_use]
    pub fn of(&self, port: &str) -> &[IpAddr] {
        self.by_port.get(port).map_or(&[], Vec::as_slice)
    }

    /// True if a port may listen at this address of its node. A wildcard covers its own IP family only.
    #[must_use]
    pub fn covers(&self, port: &str, address: IpAddr) -> bool {
        let is_covering = |ip: &IpAddr| *ip == address || ip.is_unspecified() && ip.is_ipv4() == address.is_ipv4();
        self.of(port).is_empty() || self.of(port).iter().any(is_covering)
    }

    /// The addresses of a port that listens only on specific addresses. `None` if it names none or names a wildcard.
    #[must_use]
    pub fn exclusive(&self, port: &str) -> Option<&[IpAddr]> {
        Some(self.of(port)).filter(|ips| !ips.is_empty() && !ips.iter().any(IpAddr::is_unspecified))
    }
}

impl Constraint {
    /// The attribute of a constraint on a host's addresses. Unlike other attributes it has several values on one node.
    pub const ADDRESS: &'static str = "node.address";

    /// The constraint that a node's host has this address.
    #[must_use]
    pub fn on_address(address: IpAddr) -> Self {
        Self { attribute: Self::ADDRESS.into(), op: ConstraintOp::Equal, value: alloc::format!("{address}") }
    }

    /// The address that a node's host must have, if this constraint asks for one.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        (self.attribute == Self::ADDRESS && self.op == ConstraintOp::Equal).then(|| self.value.parse().ok()).flatten()
    }
}

/// The holder of a port that a replica needs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PortHolder {
    /// The DNS server of the node's own agent.
    OwnDns,
    /// An earlier container of the same replica, by name.
    PreviousContainer(String),
    /// A container of another replica, perhaps of another cluster: `stack/service.slot`.
    Replica(String),
    /// A container that dunlin did not start, by name.
    Container(String),
    /// A process of the host.
    Process {
        /// The name of its program.
        name: String,
        /// Its process id.
        pid: u32,
    },
}

impl fmt::Display for PortHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OwnDns => f.write_str("dunlin's own DNS (start that agent with --dns 127.0.0.1:7453 to free it)"),
            Self::PreviousContainer(name) => write!(f, "this replica's previous container {name}"),
            Self::Replica(replica) => write!(f, "replica {replica}"),
            Self::Container(name) => write!(f, "container {name}"),
            Self::Process { name, pid } => write!(f, "process {name} (pid {pid})"),
        }
    }
}
