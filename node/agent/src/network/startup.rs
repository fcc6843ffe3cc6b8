//! Decides whether this node takes part in the service network, and opens the tunnel if it does.

use std::io;
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_core::contract::{NodeEvent, PathReport};
use dunlin_drivers::resolv_conf;
use dunlin_drivers::{AppliedMap, Drivers, EngineObstacle, NameTag, NetworkLink};
use dunlin_firewall::Firewall;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{NodeNetwork, TunnelInfo, TunnelKind};
use dunlin_host::clock;
use dunlin_network::Reachability;
use dunlin_tunnel::{Kind, PrivateKey, Tunnel};
use tokio::sync::{mpsc, watch};

use super::cluster_ports::ClusterPorts;
use super::footprint::{self, Footprint, MTU};
use super::settings::{NetworkMode, load_pool};
use super::worker::{Report, Worker};
use super::{Active, Network, removal};
use crate::http::sealing::OpenedKeys;
use crate::settings::{Settings, WorkloadDns};

/// The capacity of the queue of reports from the worker to the main loop.
const REPORT_QUEUE: usize = 64;

/// Why a node is not in the service network.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    /// The operator turned it off.
    #[error("the agent runs with --network off")]
    TurnedOff,
    /// The node has a loopback address. Such nodes share a machine, and do not change its network.
    #[error("the node's address is a loopback address")]
    Loopback,
    /// Workload DNS is off, so containers could not resolve each other's names.
    #[error("the agent runs with --workload-dns off")]
    NoDns,
    /// The container engine cannot create dunlin's networks.
    #[error(transparent)]
    Engine(#[from] EngineObstacle),
    /// Another agent on this host is in the network. Only one can be, because a host has only one route to each pool.
    #[error("another agent on this host has the service network")]
    OtherAgent,
    /// The host still has the tunnel device of an agent with another data directory.
    #[error("device {0} is another agent's; run `dunlin node remove-network` with that agent's --data-dir")]
    OtherDevice(String),
    /// Permissions, `nft` or a kernel module are missing.
    #[error(transparent)]
    Firewall(#[from] dunlin_firewall::Error),
    /// The tunnel's device cannot be created, or its port is not available.
    #[error(transparent)]
    Tunnel(#[from] dunlin_tunnel::Error),
    /// A file or a socket cannot be opened.
    #[error("cannot {action}: {source}")]
    System {
        /// The action that failed.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

/// Why an agent refuses to start when the service network is not available.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The operator required the network.
    #[error("cannot start the service network: {0}")]
    Required(Obstacle),
    /// The node was in the network before. Without the network, its replicas would count as healthy but be unreachable.
    #[error("this node had the service network and cannot start it: {0}; to go on without it, give --network off")]
    Lost(Obstacle),
}

/// A lock that lets only one agent per network namespace run the service network. The kernel releases the lock when the
/// process exits.
pub(super) struct HostLock {
    _socket: UnixDatagram,
}

impl HostLock {
    fn take() -> Result<Self, Obstacle> {
        match SocketAddr::from_abstract_name("dunlin-network").and_then(|name| UnixDatagram::bind_addr(&name)) {
            Ok(_socket) => Ok(Self { _socket }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(Obstacle::OtherAgent),
            Err(source) => Err(Obstacle::System { action: "lock the host's network", source }),
        }
    }
}

/// The devices and the lock of a node that takes part.
struct Opened {
    lock: HostLock,
    tunnel: Tunnel,
    firewall: Firewall,
    info: TunnelInfo,
}

impl Network {
    /// Starts the network of the node at address `own`, or records why that is not possible. Also returns the queue of
    /// the worker's reports. If the node takes part, the queue already holds a report of the host's routes.
    pub(crate) async fn start(
        settings: &Settings,
        me: NodeId,
        cluster: ClusterId,
        own: IpAddr,
        drivers: &Drivers,
    ) -> Result<(Self, mpsc::Receiver<Report>), NetworkError> {
        let data = &settings.data_dir;
        let mode = settings.network.mode;
        let port = settings.network.port;
        let (reports, queue) = mpsc::channel(REPORT_QUEUE);
        let (publisher, applied) = watch::channel(None);
        let saved = Footprint::load(data);
        let footprint = saved.unwrap_or_else(|| Footprint::derive(data, port)).with_ports(port, settings.bind.port());
        let follows_0_2_0 = saved.is_some_and(|saved| saved.agent_port.is_none()) && has_device(footprint);
        let Opened { lock, tunnel, firewall, info } =
            match open(settings, footprint, saved, cluster, own, drivers).await {
                Ok(opened) => opened,
                Err(obstacle) => {
                    match (mode, saved) {
                        (NetworkMode::On | NetworkMode::UserSpace, _) => return Err(NetworkError::Required(obstacle)),
                        (NetworkMode::Auto, Some(_)) => return Err(NetworkError::Lost(obstacle)),
                        // Remove the network in the background. Moving containers takes seconds, and peers would declare a
                        // silent node down.
                        (NetworkMode::Off, Some(saved)) => {
                            tokio::spawn(turn_off(saved, data.clone(), reports));
                        }
                        (NetworkMode::Auto | NetworkMode::Off, None) => {}
                    }
                    tracing::info!("no service network: {obstacle}");
                    return Ok((Self::new(Err(obstacle), applied, data), queue));
                }
            };
        tracing::info!(
            device = footprint.tag.device(),
            port,
            "the service network's tunnel is open: {}",
            tunnel.kind()
        );
        drivers.join_network(NetworkLink { tag: footprint.tag, mtu: MTU, node: me, applied: applied.clone() });
        let ports = ClusterPorts::new(settings, me, own, footprint.tag, drivers.faults().clone());
        let worker = Worker::new(me, footprint, tunnel, firewall, ports, load_pool(data), reports.clone());
        let (wanted, maps) = watch::channel(None);
        let active = Active {
            header: NodeNetwork { tunnel: info, subnets: Vec::new() },
            footprint,
            wanted,
            status: worker.status(),
            worker: tokio::spawn(worker.run(maps)),
            publisher,
            reachability: Reachability::default(),
            keys: OpenedKeys::new(cluster),
            public_dns: Vec::new(),
            elections: super::floating::start(me, reports.clone(), footprint::http_folder(data))?,
            reports,
            is_stale: true,
            publish_at: clock::now(),
            check_peers_at: clock::now(),
            follows_0_2_0,
            _lock: lock,
        };
        Ok((Self::new(Ok(active), applied, data), queue))
    }

    fn new(active: Result<Active, Obstacle>, applied: AppliedMap, data: &Path) -> Self {
        Self {
            active,
            applied,
            reported: PathReport::default(),
            report_at: clock::now(),
            locations: Default::default(),
            lacks_engine_rules: Arc::default(),
            http_folder: footprint::http_folder(data),
        }
    }
}

async fn turn_off(footprint: Footprint, data: PathBuf, reports: mpsc::Sender<Report>) {
    let event = match removal::remove(footprint, &data).await {
        Ok(()) => NodeEvent::NetworkRemoved,
        Err(error) => NodeEvent::NetworkNotRemoved { error: error.to_string() },
    };
    let _agent_ends = reports.send(Report::Event(event)).await;
}

/// Checks everything that can be checked without a change to the host, and then opens the tunnel.
async fn open(
    settings: &Settings,
    footprint: Footprint,
    saved: Option<Footprint>,
    cluster: ClusterId,
    own: IpAddr,
    drivers: &Drivers,
) -> Result<Opened, Obstacle> {
    match settings.network.mode {
        NetworkMode::Off => return Err(Obstacle::TurnedOff),
        // A node that had the network may be on loopback because its host booted before its link came up.
        NetworkMode::Auto if own.is_loopback() && saved.is_none() => return Err(Obstacle::Loopback),
        _ if settings.workload_dns == WorkloadDns::Off => return Err(Obstacle::NoDns),
        _ => {}
    }
    // Skip the slow engine check on a restart. The driver checks again whenever it creates a network.
    if saved.is_none() {
        drivers.check_engine_for_network().await?;
    }
    let settings = settings.clone();
    let opening = tokio::task::spawn_blocking(move || open_devices(&settings, footprint, saved, cluster));
    opening.await.map_err(|error| Obstacle::System { action: "open the tunnel", source: io::Error::other(error) })?
}

/// Fails if another program holds port 53 on all addresses. That program would receive the DNS queries of other hosts'
/// containers.
fn check_dns_port(settings: &Settings) -> Result<(), Obstacle> {
    let is_own_listener = settings.dns.iter().any(|at| at.ip().is_unspecified() && at.port() == resolv_conf::PORT);
    // No program binds this specific address, so a conflict means that one has bound the wildcard address.
    match std::net::UdpSocket::bind(("127.0.255.254", resolv_conf::PORT)) {
        Err(source) if source.kind() == io::ErrorKind::AddrInUse && !is_own_listener => {
            Err(Obstacle::System { action: "listen on port 53, which another program holds on all addresses", source })
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// True if an agent has opened the tunnel since the host booted.
fn has_device(footprint: Footprint) -> bool {
    nix::net::if_::if_nametoindex(footprint.tag.device().as_str()).is_ok()
}

fn open_devices(
    settings: &Settings,
    footprint: Footprint,
    saved: Option<Footprint>,
    cluster: ClusterId,
) -> Result<Opened, Obstacle> {
    let data = &settings.data_dir;
    let is_new = saved.is_none_or(|saved| saved.port != footprint.port);
    // The check runs `nft`, which is slow, and peers wait only a second for a restart. If the device exists, the check
    // has passed before, so skip it.
    if is_new || !has_device(footprint) {
        dunlin_firewall::check_prerequisites()?;
    }
    let lock = HostLock::take()?;
    if is_new {
        check_dns_port(settings)?;
    }
    let mut interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten().map(|interface| interface.interface_name);
    if let Some(device) = interfaces.find(|name| NameTag::is_tunnel(name) && !footprint.tag.owns(name)) {
        return Err(Obstacle::OtherDevice(device));
    }
    let [a, b, c, d, ..] = cluster.0;
    let agent_address = match settings.bind.ip() {
        IpAddr::V4(address) if !address.is_unspecified() => Some(address),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    };
    let config = dunlin_firewall::Config { agent_address, ..footprint.firewall() };
    let firewall = Firewall::new(config, u32::from_be_bytes([a, b, c, d]))?;
    let key = PrivateKey::load_or_create(&footprint::key_file(data))
        .map_err(|source| Obstacle::System { action: "read or create the key in keys/tunnel", source })?;
    let public_key = key.public_key().0;
    let tunnel = Tunnel::open(dunlin_tunnel::Config {
        device: footprint.tag.device(),
        key,
        port: footprint.port,
        mtu: MTU,
        directory: footprint::tunnel_folder(data),
        command: vec![settings.keeper.clone().into(), "tunnel".into()],
        force_user_space: settings.network.mode == NetworkMode::UserSpace,
    })?;
    // A running network is not given up because a full disk cannot record the agent's port.
    if saved != Some(footprint)
        && let Err(source) = footprint.save(data)
        && is_new
    {
        dunlin_tunnel::remove(&footprint.tag.device(), &footprint::tunnel_folder(data))?;
        return Err(Obstacle::System { action: "write network/footprint.json", source });
    }
    let kind = match tunnel.kind() {
        Kind::Kernel => TunnelKind::Kernel,
        Kind::UserSpace(_) => TunnelKind::UserSpace,
    };
    Ok(Opened { lock, tunnel, firewall, info: TunnelInfo { public_key, port: footprint.port, kind } })
}
