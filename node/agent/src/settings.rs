//! What an agent is told at its start, validated and complete: the command line's part of it is done.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_dns::{Network, Upstream};
use dunlin_gossip::model::{NodeName, Resources, Supply};

use crate::dns::resolvers::WorkloadDns;
use crate::driver::PublishOn;
use crate::host::gpus::Gpu;
use crate::network::NetworkSettings;

/// The agent's port, UDP.
pub const PORT: u16 = 7400;

/// Where an agent answers DNS that is not told where.
pub const DNS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7453);

/// Everything that an agent is told.
#[derive(Clone)]
pub struct Settings {
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Hosts to join by, when this data directory belongs to no cluster yet.
    pub join: Vec<String>,
    /// The join token's text; a secret.
    pub token: Option<String>,
    /// The file in which the configuration says that the token is; gone if there is no token.
    pub token_file: Option<PathBuf>,
    /// Its name; none: the one that it has, or the host's for a new node.
    pub name: Option<NodeName>,
    /// Where to listen for other nodes.
    pub bind: SocketAddr,
    /// Where other nodes reach it, if not where it listens.
    pub advertise: Option<SocketAddr>,
    /// Where to answer DNS; empty: at [`DNS`], and where other nodes' workloads look for it if that can be had.
    pub dns: Vec<SocketAddr>,
    /// Networks that may ask, besides private ones, this host and the flock's nodes.
    pub dns_allow: Vec<Network>,
    /// Datagrams a second that a client may send to one of the server's threads; none: no limit.
    pub dns_rate: Option<u32>,
    /// Whom to ask for names of other zones; nobody: they are refused.
    pub dns_forward: Vec<Upstream>,
    /// Where containers find this node's DNS.
    pub workload_dns: WorkloadDns,
    /// The zone of names.
    pub domain: String,
    /// Labels, `zone` among them.
    pub labels: BTreeMap<String, String>,
    /// What its workloads may reserve in sum.
    pub allocatable: Resources,
    /// What to give besides: processes, disk, devices.
    pub supply: Supply,
    /// An address of the other family at which its workloads' ports can be reached too.
    pub second_address: Option<IpAddr>,
    /// The GPUs that were found, by number; none where they are declared instead.
    pub gpus: Vec<Gpu>,
    /// How long this node's certificates are good; they are renewed in their last third.
    pub certificate_lifetime: Duration,
    /// Replicas a minute that it takes from fuller nodes after it came, until it has its share; 0: none.
    pub rebalance: u32,
    /// Dynamic ports are taken from here.
    pub ports: RangeInclusive<u16>,
    /// Where containers publish ports that name no address.
    pub publish_on: PublishOn,
    /// The service network.
    pub network: NetworkSettings,
    /// The program that has the `keep` and `tunnel` commands (this one).
    pub keeper: PathBuf,
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings").field("data_dir", &self.data_dir).field("name", &self.name).finish_non_exhaustive()
    }
}

impl Settings {
    /// Where other nodes reach this one: as told, else where it listens, else its address towards `seed` or the world.
    #[must_use]
    pub fn reachable_at(&self, bound: SocketAddr, seed: Option<SocketAddr>) -> SocketAddr {
        if let Some(told) = self.advertise {
            return told;
        }
        let ip: IpAddr = if bound.ip().is_unspecified() { crate::host::own_address(seed) } else { bound.ip() };
        SocketAddr::new(ip, bound.port())
    }
}

#[cfg(test)]
impl Settings {
    /// Of an agent that is told little, for tests.
    pub(crate) fn of_test(data: &std::path::Path) -> Self {
        Self {
            data_dir: data.to_owned(),
            join: Vec::new(),
            token: None,
            token_file: None,
            name: NodeName::new("test").ok(),
            bind: SocketAddr::new(DNS.ip(), 0),
            advertise: None,
            dns: Vec::new(),
            dns_allow: Vec::new(),
            dns_rate: None,
            dns_forward: Vec::new(),
            workload_dns: WorkloadDns::default(),
            domain: "dunlin.internal".into(),
            labels: BTreeMap::new(),
            allocatable: Resources::default(),
            supply: Supply::default(),
            second_address: None,
            gpus: Vec::new(),
            certificate_lifetime: dunlin_net::CERTIFICATE_LIFETIME,
            ports: 20_000..=20_100,
            publish_on: PublishOn::Auto,
            network: NetworkSettings { mode: crate::network::NetworkMode::Off, port: crate::network::TUNNEL_PORT },
            rebalance: 0,
            keeper: "dunlin".into(),
        }
    }
}
