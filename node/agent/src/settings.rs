//! The complete and validated settings of an agent. The CLI builds them from flags and the configuration file.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use dunlin_dns::Upstream;
use dunlin_drivers::PublishOn;
use dunlin_gossip::model::{ExtraCapacity, NodeName, Resources};
use dunlin_host::gpus::Gpu;
use ipnet::IpNet;

use crate::network::NetworkSettings;

/// The agent's default port, UDP.
pub const PORT: u16 = 7400;

/// The default listen address of the DNS server.
pub const DNS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7453);

/// Who may replace this agent's binary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpgradePolicy {
    /// Clients of any member's API.
    Cluster,
    /// Clients of this agent's API.
    Local,
    /// Nobody.
    Off,
}

impl FromStr for UpgradePolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "cluster" => Ok(Self::Cluster),
            "local" => Ok(Self::Local),
            "off" => Ok(Self::Off),
            _ => Err(format!("upgrades {text}: expected cluster, local or off")),
        }
    }
}

/// Where containers reach this node's DNS server. Processes reach it on loopback, if at all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WorkloadDns {
    /// Nowhere: containers use their engine's resolver, and processes use the host's.
    Off,
    /// On the host's address in the engine's default network, if port 53 is free there.
    #[default]
    Auto,
    /// On this address.
    At(IpAddr),
}

/// All settings of an agent.
#[derive(Clone)]
pub struct Settings {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The seeds to join through, if the data directory belongs to no cluster yet.
    pub join: Vec<String>,
    /// The join token's text; a secret.
    pub token: Option<String>,
    /// The configured token file. If this is set and `token` is not, the file is missing.
    pub token_file: Option<PathBuf>,
    /// The node's name. Defaults to its existing name, or to the host name for a new node.
    pub name: Option<NodeName>,
    /// The listen address for other nodes.
    pub bind: SocketAddr,
    /// The listen address of the API over TLS.
    pub api_bind: IpAddr,
    /// The address at which other nodes reach this one, if it differs from `bind`.
    pub advertise: Option<SocketAddr>,
    /// The DNS listen addresses. If empty: [`DNS`], plus port 53 of the node's address if that is available.
    pub dns: Vec<SocketAddr>,
    /// Networks that may query DNS, in addition to private networks, this host and the cluster's nodes.
    pub dns_allow: Vec<IpNet>,
    /// Queries per second that a client may send to one thread of the DNS server; none for no limit.
    pub dns_rate: Option<u32>,
    /// Upstream resolvers for other zones. If there are none, such queries are refused.
    pub dns_forward: Vec<Upstream>,
    /// Where containers find this node's DNS.
    pub workload_dns: WorkloadDns,
    /// The cluster's DNS zone.
    pub domain: String,
    /// The node's labels, including `zone`.
    pub labels: BTreeMap<String, String>,
    /// The total CPU and memory that workloads may reserve.
    pub allocatable: Resources,
    /// The other resources that the node offers: processes, disk, devices.
    pub supply: ExtraCapacity,
    /// An address of the other IP family at which the workloads' ports are also reachable.
    pub second_address: Option<IpAddr>,
    /// The detected GPUs, by number; empty if GPUs are declared instead.
    pub gpus: Vec<Gpu>,
    /// The lifetime of this node's certificates. They are renewed in its last third.
    pub certificate_lifetime: Duration,
    /// Replicas per minute that the node takes from fuller nodes after it joins, until it has its share; 0 for none.
    pub rebalance: u32,
    /// True if the node shares images from registries with its peers.
    pub image_cache: bool,
    /// The node fetches the images of replicas that it may take over while they take fewer bytes than this.
    pub spare_images: u64,
    /// The range for dynamic ports.
    pub ports: RangeInclusive<u16>,
    /// Where containers publish ports that name no address.
    pub publish_on: PublishOn,
    /// The service network.
    pub network: NetworkSettings,
    /// Who may replace this program through `dunlin upgrade`.
    pub upgrades: UpgradePolicy,
    /// The path of this program, which provides the `keep`, `tunnel` and `proxy` commands.
    pub keeper: PathBuf,
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings").field("data_dir", &self.data_dir).field("name", &self.name).finish_non_exhaustive()
    }
}

impl Settings {
    /// The address at which other nodes reach this one: `advertise`, else the bound address, else the source address of
    /// the route to `seed` or to the internet.
    #[must_use]
    pub fn reachable_at(&self, bound: SocketAddr, seed: Option<SocketAddr>) -> SocketAddr {
        if let Some(advertised) = self.advertise {
            return advertised;
        }
        if !bound.ip().is_unspecified() {
            return SocketAddr::new(bound.ip(), bound.port());
        }
        let ip = if seed.is_some() { dunlin_host::own_address(seed) } else { dunlin_host::default_address() };
        SocketAddr::new(ip, bound.port())
    }

    /// The public address of the agent's port in the IP family that `at` is not of. A node has one only if it listens
    /// on both families, and its operator has not chosen its address.
    #[must_use]
    pub fn find_other_family(&self, at: SocketAddr) -> Option<SocketAddr> {
        if self.advertise.is_some() || !self.bind.is_ipv6() || !self.bind.ip().is_unspecified() {
            return None;
        }
        dunlin_host::public_address_in_other_family(at.ip()).map(|ip| SocketAddr::new(ip, at.port()))
    }
}

#[cfg(test)]
impl Settings {
    /// Minimal settings for tests.
    pub(crate) fn of_test(data: &std::path::Path) -> Self {
        Self {
            data_dir: data.to_owned(),
            join: Vec::new(),
            token: None,
            token_file: None,
            name: NodeName::new("test").ok(),
            bind: SocketAddr::new(DNS.ip(), 0),
            api_bind: DNS.ip(),
            advertise: None,
            dns: Vec::new(),
            dns_allow: Vec::new(),
            dns_rate: None,
            dns_forward: Vec::new(),
            workload_dns: WorkloadDns::default(),
            domain: "dunlin.internal".into(),
            labels: BTreeMap::new(),
            allocatable: Resources::default(),
            supply: ExtraCapacity::default(),
            second_address: None,
            gpus: Vec::new(),
            certificate_lifetime: dunlin_transport::CERTIFICATE_LIFETIME,
            ports: 20_000..=20_100,
            publish_on: PublishOn::Auto,
            network: NetworkSettings { mode: crate::network::NetworkMode::Off, port: crate::network::TUNNEL_PORT },
            rebalance: 0,
            image_cache: true,
            spare_images: 0,
            upgrades: UpgradePolicy::Off,
            keeper: "dunlin".into(),
        }
    }
}
