//! A node's header: the record in which a node describes itself.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{
    AgentFault, AllocId, Epoch, Exposure, ExtraCapacity, FailingRoutes, FloatingStatus, HostAddresses, HostFault,
    HostFaults, NetworkFaults, NodeIngress, NodeName, NodeNetwork, PortOpening, ReplicaKey, Resources, TakenPort,
    Workload,
};
use crate::small_map::SmallMap;
use crate::time::Wall;

/// The driver that runs an allocation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum DriverKind {
    /// Processes of the host.
    Exec,
    /// Docker Engine API, also Podman's.
    Docker,
}

/// Operating system and CPU architecture, with the names that Go and Docker use (`linux`, `amd64`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Platform {
    /// Operating system.
    pub os: String,
    /// CPU architecture.
    pub arch: String,
}

/// The state of a node's certificate. Other nodes use it to follow the progress of a CA rotation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CertificateInfo {
    /// The serial number of the newest CA that the node has.
    pub holds: u64,
    /// The serial number of the CA that signed the certificate that the node presents.
    pub shows: u64,
    /// When that certificate expires.
    pub until: Wall,
}

/// A node's recent outages while the rest of the cluster kept running: stalls, partitions, agent or host crashes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Flaps {
    /// The number of outages.
    pub count: u32,
    /// When the node last came back, by its own clock.
    pub last: Wall,
}

/// The payload of a node's header record. Written only by that node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeHeader {
    /// The node's name.
    pub name: NodeName,
    /// The current addresses of its gossip port.
    pub addresses: Vec<SocketAddr>,
    /// The address at which its workloads' ports are reachable.
    pub service_address: IpAddr,
    /// Labels, including `zone`.
    pub labels: SmallMap<String, String>,
    /// The total CPU and memory that its allocations may reserve.
    pub allocatable: Resources,
    /// The drivers that are available.
    pub drivers: Vec<DriverKind>,
    /// The host's operating system and architecture.
    pub platform: Platform,
    /// The agent's version.
    pub version: String,
    /// The state of its certificate.
    pub certificate: CertificateInfo,
    /// The allocations that this boot adopted. Once a peer has the header and all these allocations at this generation,
    /// the records of older generations are void.
    pub adopted: Vec<AllocId>,
    /// The pids, disk space and devices that its allocations may reserve.
    pub supply: ExtraCapacity,
    /// The epoch at which the node joined. It is set while the node still takes over replicas to rebalance the cluster.
    /// A restarted agent continues from it.
    pub rebalancing_since: Option<Epoch>,
    /// A second address for its workloads' ports: IPv6 if `service_address` is IPv4, and vice versa.
    pub second_address: Option<IpAddr>,
    /// Its recent outages. Placement avoids a node that fails repeatedly.
    pub flaps: Flaps,
    /// The addresses of its host.
    pub host_addresses: HostAddresses,
    /// Its tunnel and subnets. `None` if it is not in the service network.
    pub network: Option<NodeNetwork>,
    /// The faults of its host's network.
    pub network_faults: NetworkFaults,
    /// The faults of its host's engine or disks.
    pub faults: HostFaults,
    /// The addresses at which it can open cluster ports. `None` if it is not in the service network.
    pub ingress: Option<NodeIngress>,
    /// The cluster ports that other programs have on its host, at most [`TakenPort::MAX`].
    pub taken_ports: Vec<TakenPort>,
    /// The cluster ports that its host's `DOCKER-USER` restricts, [`Self::MAX_FILTERED`] at most.
    pub filtered_ports: Vec<super::Port>,
    /// The floating addresses that it owns, or fails to own.
    pub floating: BTreeMap<IpAddr, FloatingStatus>,
    /// Set for nodes of 0.5.0, which otherwise let the node neither notify nor back up. See [`Self::of_agent`].
    pub can_notify: bool,
    /// The routes whose requests keep failing at its HTTP proxy.
    pub failing_routes: FailingRoutes,
    /// Set for nodes of 0.5.0, which otherwise arm no data with a cache folder if the node is its standby.
    pub can_leave_caches: bool,
    /// Set for nodes of 0.5.0, which otherwise make no points before updates.
    pub can_forward_ports: bool,
    /// The services whose ports are or were open at its public address, sorted.
    pub port_openings: Vec<PortOpening>,
    /// Set for nodes of 0.5.0, which otherwise let the node serve no public zone.
    pub knows_sites: bool,
    /// The lasting faults that its agent has found.
    pub agent_faults: Vec<AgentFault>,
    /// How other sites see it.
    pub exposure: Exposure,
    /// The public addresses of its host, and whether its peers reach its proxy there.
    pub public_addresses: super::PublicAddresses,
    /// The replicas of stopped services whose containers wait on its host, each with the epoch of its last claim. At
    /// most [`Self::MAX_STOPPED`].
    pub stopped: BTreeMap<ReplicaKey, Epoch>,
}

impl NodeHeader {
    /// The most entries of [`Self::filtered_ports`].
    pub const MAX_FILTERED: usize = 1_024;
    /// The most replicas in [`Self::stopped`]. With the longest names they fill a third of a record.
    pub const MAX_STOPPED: usize = 256;

    /// A header with this name and every other field empty, as the base of a struct literal.
    #[must_use]
    pub fn named(name: NodeName) -> Self {
        Self {
            name,
            addresses: Vec::new(),
            service_address: Ipv4Addr::UNSPECIFIED.into(),
            labels: SmallMap::default(),
            allocatable: Resources::default(),
            drivers: Vec::new(),
            platform: Platform { os: String::new(), arch: String::new() },
            version: String::new(),
            certificate: CertificateInfo::default(),
            adopted: Vec::new(),
            supply: ExtraCapacity::default(),
            rebalancing_since: None,
            second_address: None,
            flaps: Flaps::default(),
            host_addresses: HostAddresses::default(),
            network: None,
            network_faults: NetworkFaults::default(),
            faults: HostFaults::new(),
            ingress: None,
            taken_ports: Vec::new(),
            filtered_ports: Vec::new(),
            floating: BTreeMap::new(),
            can_notify: false,
            failing_routes: FailingRoutes::new(),
            can_leave_caches: false,
            can_forward_ports: false,
            port_openings: Vec::new(),
            knows_sites: false,
            agent_faults: Vec::new(),
            exposure: Exposure::default(),
            public_addresses: super::PublicAddresses::default(),
            stopped: BTreeMap::new(),
        }
    }

    /// The base of an agent's header: a name, and the flags that tell nodes of 0.5.0 that the agent is no older than
    /// they are. This version reads none of them.
    #[must_use]
    pub fn of_agent(name: NodeName) -> Self {
        Self {
            can_notify: true,
            can_leave_caches: true,
            can_forward_ports: true,
            knows_sites: true,
            ..Self::named(name)
        }
    }

    /// The fault that keeps the host from starting a workload.
    #[must_use]
    pub fn fault_for(&self, workload: &Workload) -> Option<HostFault> {
        self.faults.keys().copied().find(|fault| fault.affects(workload))
    }
}
