//! A node's header: what it says of itself.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{AllocId, Epoch, HostAddresses, NodeName, NodeNetwork, Resources, Supply};
use crate::few::Few;
use crate::time::Wall;

/// What runs an allocation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum DriverKind {
    /// Processes of the host.
    Exec,
    /// Docker Engine API, also Podman's.
    Docker,
}

/// Operating system and processor, in Go's words, as Docker users write them (`linux`, `amd64`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Platform {
    /// Operating system.
    pub os: String,
    /// Processor architecture.
    pub arch: String,
}

/// What a node says of its certificate, so that others know how far a change of authority has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CertificateInfo {
    /// The newest authority that it holds, by its serial number.
    pub holds: u64,
    /// The authority by which the certificate is that it shows.
    pub shows: u64,
    /// Until when that one is good.
    pub until: Wall,
}

/// How often a node was lost of late while its flock was not: it stood still, was cut off, or its agent or host crashed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Flaps {
    /// How often.
    pub count: u32,
    /// When it was back the last time, by its own clock.
    pub last: Wall,
}

/// The payload of a node's header record. Written only by that node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeHeader {
    /// What people call it.
    pub name: NodeName,
    /// Where its port can be reached now.
    pub addresses: Vec<SocketAddr>,
    /// Where its workloads' ports can be reached.
    pub service_address: IpAddr,
    /// Labels, `zone` among them.
    pub labels: Few<String, String>,
    /// What its allocations may reserve in sum.
    pub allocatable: Resources,
    /// Drivers that answer.
    pub drivers: Vec<DriverKind>,
    /// Where it runs.
    pub platform: Platform,
    /// The agent's version.
    pub version: String,
    /// Its certificate.
    pub certificate: CertificateInfo,
    /// The allocations that this boot adopted. Once a peer holds the header and all of these at this generation, the
    /// records of older generations are void.
    pub adopted: Vec<AllocId>,
    /// What its allocations may reserve besides.
    pub supply: Supply,
    /// The epoch at which the node joined, while it still takes its share of the replicas that ran before. A restarted agent
    /// continues from it.
    pub rebalancing_since: Option<Epoch>,
    /// An address of the other family than `service_address`, at which its workloads' ports can be reached too.
    pub second_address: Option<IpAddr>,
    /// How often it was lost recently. Placement avoids a node that is lost again and again.
    pub flaps: Flaps,
    /// The addresses of its host. An agent of an earlier version reports none.
    pub host_addresses: HostAddresses,
    /// Its part in the service network; none if it takes no part.
    pub network: Option<NodeNetwork>,
}

impl NodeHeader {
    /// A header with this name and every other field empty, as the base of a struct literal.
    #[must_use]
    pub fn named(name: NodeName) -> Self {
        Self {
            name,
            addresses: Vec::new(),
            service_address: Ipv4Addr::UNSPECIFIED.into(),
            labels: Few::default(),
            allocatable: Resources::default(),
            drivers: Vec::new(),
            platform: Platform { os: String::new(), arch: String::new() },
            version: String::new(),
            certificate: CertificateInfo::default(),
            adopted: Vec::new(),
            supply: Supply::default(),
            rebalancing_since: None,
            second_address: None,
            flaps: Flaps::default(),
            host_addresses: HostAddresses::default(),
            network: None,
        }
    }
}
