//! The agent's side of the tunnel: keeps the device, its routes and its peers in the requested state.

use std::ffi::OsString;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use dunlin_netlink::Socket;
use ipnet::IpNet;

use crate::client::stop_process;
use crate::device::Device;
use crate::paths::Paths;
use crate::routes::{self, Layout, Link, Routing};
use crate::{Error, Kind, Peer, PeerStatus, PrivateKey, PublicKey};

/// The default MTU, which is IPv6's minimum. With WireGuard's 80 bytes of overhead, packets still fit through PPPoE and
/// most VPNs.
pub const DEFAULT_MTU: u16 = 1280;

/// Peers are read at least this often, even if no packet passes: somebody may have changed them with `wg`.
const AUDIT_PERIOD: Duration = Duration::from_secs(30);
/// How long a trial sends a relayed peer's packets to its direct endpoint. These packets are lost if the direct path
/// does not work.
const TRIAL_TIME: Duration = Duration::from_millis(20);

/// The settings for [`Tunnel::open`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The device's name, at most 15 bytes.
    pub device: String,
    /// This host's key.
    pub key: PrivateKey,
    /// The UDP port. A host that relays also uses [`relay_port`](crate::relay_port).
    pub port: u16,
    /// The device's MTU.
    pub mtu: u16,
    /// The directory for the control socket, lock and log of the tunnel's process. It is created if it is missing.
    pub directory: PathBuf,
    /// The command that starts the tunnel's process. The command gets `directory` as one more argument, and passes it
    /// to [`run`](crate::run).
    pub command: Vec<OsString>,
    /// True to use the user-space process even if the kernel has WireGuard.
    pub force_user_space: bool,
}

/// Something that [`Tunnel::tick`] found broken and restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// The process had died or hung.
    Process,
    /// The process was too old to answer knocks.
    OldProcess,
    /// The device was deleted, down, or had another MTU.
    Device,
    /// An address or a route was missing or changed.
    Routes,
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Process => "restarted the tunnel's process",
            Self::OldProcess => "replaced the tunnel's process of an older dunlin",
            Self::Device => "restored the tunnel's device",
            Self::Routes => "restored the tunnel's addresses and routes",
        })
    }
}

/// Controls this host's WireGuard device. The device keeps working when this value is dropped;
/// [`remove`](crate::remove) deletes the device.
#[derive(Debug)]
pub struct Tunnel {
    config: Config,
    routing: Routing,
    notifications: Socket,
    device: Device,
    /// The desired addresses and routes. `None` until the caller sets them; an adopted device keeps its existing ones
    /// until then.
    routes: Option<Layout>,
    are_routes_checked: bool,
    paths: Paths,
    /// The desired peers. `None` until the caller sets them; an adopted device keeps its existing peers until then.
    peers: Option<Vec<Peer>>,
    /// The member list that was last sent to the relay.
    relay_members: Option<Vec<PublicKey>>,
    /// The device's packet count when its peers were last read. `None` makes the next tick read the peers.
    packets: Option<u64>,
    next_audit: Instant,
    /// True if the next tick replaces a process that ignores knocks.
    expects_knock: bool,
}

impl Tunnel {
    /// Creates the device, or adopts the existing one with its sessions, routes and peers.
    ///
    /// # Errors
    /// The host does not support a tunnel, or the device name or port is not available.
    pub fn open(config: Config) -> Result<Self, Error> {
        let mut routing = Routing::open().map_err(Error::during("open a netlink socket"))?;
        let notifications = routes::subscribe().map_err(Error::during("watch the host's routes"))?;
        let device = Device::open(&config, &mut routing)?;
        let mut tunnel = Self {
            paths: Paths::new(config.key.public_key()),
            config,
            routing,
            notifications,
            device,
            routes: None,
            are_routes_checked: false,
            peers: None,
            relay_members: None,
            packets: None,
            next_audit: Instant::now() + AUDIT_PERIOD,
            expects_knock: false,
        };
        tunnel.check_routes()?;
        Ok(tunnel)
    }

    /// Which kind of device is in use, and why.
    pub fn kind(&self) -> Kind {
        self.device.kind()
    }

    /// Gives the device exactly these addresses, and routes exactly these subnets through it.
    ///
    /// Each address is added as a /32 or /128, so a bridge may have the same address. The first address of each family
    /// is the source of packets that the host itself sends. If the host has a route of its own to a part of the
    /// `pools`, the subnets inside that part get no route.
    ///
    /// # Errors
    /// If the kernel refuses. [`tick`](Self::tick) tries again.
    pub fn set_routes(&mut self, addresses: &[IpAddr], routes: &[IpNet], pools: &[IpNet]) -> Result<(), Error> {
        self.routes = Some(Layout { addresses: addresses.to_vec(), subnets: routes.to_vec(), pools: pools.to_vec() });
        self.check_routes().map(drop)
    }

    /// Tells whether any two hosts of the cluster do not reach each other directly. This host then offers and uses
    /// relays, also in a cluster on one subnet. It takes effect with the next [`tick`](Self::tick).
    pub fn set_broken_path(&mut self, has_broken_path: bool) {
        self.paths.set_broken_path(Instant::now(), has_broken_path);
    }

    /// Lets the next [`tick`](Self::tick) replace a process that cannot answer a [`knock`](crate::knock()). That drops
    /// the packets in its sessions, so an upgrade keeps the process otherwise.
    pub const fn expect_knock(&mut self) {
        self.expects_knock = true;
    }

    /// Replaces the set of peers. Only the differences are applied, and a peer that has roamed to a working endpoint
    /// keeps that endpoint.
    ///
    /// # Errors
    /// If the device is gone or refuses. [`tick`](Self::tick) tries again.
    pub fn set_peers(&mut self, peers: &[Peer]) -> Result<(), Error> {
        if self.peers.as_deref() == Some(peers) {
            return Ok(());
        }
        self.peers = Some(peers.to_vec());
        self.paths.set_peers(Instant::now(), peers);
        self.reconcile_peers()?;
        self.update_relay()
    }

    /// Repairs what is broken, and tries other paths to peers that do not answer. Call it about once a second.
    ///
    /// # Errors
    /// If a repair fails. The next call tries again.
    pub fn tick(&mut self) -> Result<Vec<Repair>, Error> {
        let mut repairs = Vec::new();
        let packets = self.check_device(&mut repairs)?;
        if self.notifications.discard_notifications() || !self.are_routes_checked {
            repairs.extend(self.check_routes()?.then_some(Repair::Routes));
        }
        if self.peers.is_none() {
            return Ok(repairs);
        }
        let now = Instant::now();
        let is_audit_due = now >= self.next_audit;
        if is_audit_due {
            self.next_audit = now + AUDIT_PERIOD;
            self.relay_members = None;
        }
        if is_audit_due || packets.is_none() || packets != self.packets || self.paths.has_work(now) {
            self.reconcile_peers()?;
            self.try_direct_path()?;
            self.packets = packets;
        }
        self.update_relay()?;
        Ok(repairs)
    }

    /// Returns the state of each peer that was passed to [`set_peers`](Self::set_peers), sorted by key.
    ///
    /// # Errors
    /// If the device is gone.
    pub fn status(&mut self) -> Result<Vec<PeerStatus>, Error> {
        Ok(self.paths.status(&self.device.read_peers()?))
    }

    /// Repairs the device and its process if needed. Returns the device's packet count, or `None` after a repair.
    fn check_device(&mut self, repairs: &mut Vec<Repair>) -> Result<Option<u64>, Error> {
        let link =
            self.routing.find_link(&self.config.device).map_err(Error::during("look for the tunnel's device"))?;
        let is_intact =
            |link: &Link| link.index == self.device.index && link.is_up && link.mtu == u32::from(self.config.mtu);
        let is_too_old = std::mem::take(&mut self.expects_knock) && self.device.ignores_knocks();
        let repair = match link.filter(is_intact).map(|link| self.device.count_packets(&link)) {
            _ if is_too_old => {
                stop_process(&self.config.directory)?;
                Repair::OldProcess
            }
            Some(Some(packets)) => return Ok(Some(packets)),
            Some(None) => {
                // Do not wait a second time for a process that hangs.
                stop_process(&self.config.directory)?;
                Repair::Process
            }
            None => Repair::Device,
        };
        self.device = Device::open(&self.config, &mut self.routing)?;
        self.relay_members = None;
        self.packets = None;
        repairs.push(repair);
        self.check_routes()?;
        Ok(None)
    }

    /// Applies the wanted addresses and routes. True if anything had to change.
    fn check_routes(&mut self) -> Result<bool, Error> {
        self.are_routes_checked = false;
        let failed = Error::during("set the tunnel's addresses and routes");
        let is_changed = match &self.routes {
            Some(layout) => self.routing.configure(self.device.index, layout).map_err(&failed)?,
            None => false,
        };
        self.paths.set_local_subnets(self.routing.list_local_subnets().map_err(&failed)?);
        self.are_routes_checked = true;
        Ok(is_changed)
    }

    fn reconcile_peers(&mut self) -> Result<(), Error> {
        self.packets = None;
        let held = self.device.read_peers()?;
        let updates = self.paths.reconcile(Instant::now(), SystemTime::now(), &held);
        if updates.is_empty() { Ok(()) } else { self.device.update_peers(updates) }
    }

    /// Briefly sends one relayed peer's packets to its direct endpoint, and keeps the direct path if the peer replies.
    fn try_direct_path(&mut self) -> Result<(), Error> {
        let Some(trial) = self.paths.start_trial(Instant::now()) else { return Ok(()) };
        let key = trial.public_key;
        self.device.update_peers(vec![trial])?;
        let before = self.device.read_peers()?.remove(&key).unwrap_or_default();
        std::thread::sleep(TRIAL_TIME);
        let after = self.device.read_peers()?.remove(&key).unwrap_or_default();
        match self.paths.finish_trial(key, after.received_bytes > before.received_bytes) {
            Some(back) => self.device.update_peers(vec![back]),
            None => Ok(()),
        }
    }

    fn update_relay(&mut self) -> Result<(), Error> {
        let members = self.paths.relay_members();
        if self.relay_members.as_deref() == Some(members) {
            return Ok(());
        }
        self.relay_members = Some(members.to_vec());
        match self.device.set_relay(&self.config, members.to_vec()) {
            // The tunnel works without this relay, and peers use another. The next audit tries again.
            Err(Error::PortTaken(_)) => Ok(()),
            result => result,
        }
    }
}
