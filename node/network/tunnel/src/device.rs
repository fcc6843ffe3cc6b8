//! Creates, adopts and removes the WireGuard device. The kernel device and the user-space device share one API.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, io};

use crate::client::{Client, stop_process};
use crate::control::{self, Request};
use crate::kernel::KernelDevice;
use crate::peer::{PeerState, PeerUpdate};
use crate::process::tun::Tun;
use crate::routes::{Link, Routing};
use crate::{Config, Error, PublicKey, relay_port};

/// How long a process that is exiting may still hold the UDP port or the TUN device.
const RELEASE_TIME: Duration = Duration::from_secs(1);

/// The kind of device that encrypts the packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The kernel's WireGuard.
    Kernel,
    /// Dunlin's tunnel process, attached to a TUN device.
    UserSpace(UserSpaceReason),
}

/// Why the kernel's WireGuard is not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserSpaceReason {
    /// [`Config::force_user_space`] is set.
    Forced,
    /// The kernel has no WireGuard support.
    NoKernelSupport,
    /// The kernel supports WireGuard, but a process was already serving the device. Replacing the process would drop
    /// packets.
    AlreadyRunning,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kernel => "kernel",
            Self::UserSpace(UserSpaceReason::Forced) => "user space (as configured)",
            Self::UserSpace(UserSpaceReason::NoKernelSupport) => "user space (the kernel has no WireGuard)",
            Self::UserSpace(UserSpaceReason::AlreadyRunning) => "user space (its process was running already)",
        })
    }
}

/// Removes the device with its addresses and routes, the process, and the process's files. It is not an error if any of
/// them is missing.
///
/// # Errors
/// The caller lacks permission, or `device` is not a tunnel.
pub fn remove(device: &str, directory: &Path) -> Result<(), Error> {
    let mut routing = Routing::open().map_err(Error::during("open a netlink socket"))?;
    let link = find_tunnel_link(&mut routing, device)?;
    stop_process(directory)?;
    if let Some(link) = link {
        routing.delete_link(link.index).map_err(Error::during("delete the tunnel's device"))?;
    }
    dunlin_daemon::delete_files(directory).map_err(|source| Error::Io { action: "delete the tunnel's files", source })
}

/// A device that is up and has its key and port.
#[derive(Debug)]
pub(crate) struct Device {
    pub(crate) index: u32,
    backend: Backend,
}

#[derive(Debug)]
enum Backend {
    /// The kernel's device. The tunnel's process runs beside it only while this host is a relay.
    Kernel {
        device: KernelDevice,
        relay: Option<Client>,
    },
    UserSpace {
        process: Client,
        reason: UserSpaceReason,
    },
}

impl Device {
    /// Adopts the device if it works, and creates it otherwise. On failure, a newly created device is removed again.
    pub(crate) fn open(config: &Config, routing: &mut Routing) -> Result<Self, Error> {
        let existing = find_tunnel_link(routing, &config.device)?;
        let opened = Self::adopt_or_create(config, routing, existing.as_ref());
        if opened.is_err() && existing.is_none() {
            let _ = remove(&config.device, &config.directory);
        }
        opened
    }

    fn adopt_or_create(config: &Config, routing: &mut Routing, existing: Option<&Link>) -> Result<Self, Error> {
        let reason = match config.force_user_space {
            true => UserSpaceReason::Forced,
            false if Path::new("/sys/module/wireguard").exists() => UserSpaceReason::AlreadyRunning,
            false => UserSpaceReason::NoKernelSupport,
        };
        if let Some(link) = existing {
            if link.kind == "wireguard" && !config.force_user_space {
                return Self::start_kernel(config, routing);
            }
            if let Some(process) = connect_if_serving(config).filter(|_| link.kind == "tun") {
                return Self::bring_up(config, routing, Backend::UserSpace { process, reason });
            }
            stop_process(&config.directory)?;
            // Reuse a TUN device whose process died. Its routes stay, so the kernel drops packets instead of routing
            // them elsewhere.
            if link.kind == "tun" && reason != UserSpaceReason::AlreadyRunning && Tun::create(&config.device).is_ok() {
                return Self::start_user_space(config, routing, reason);
            }
            routing.delete_link(link.index).map_err(Error::during("replace the tunnel's device"))?;
        }
        if config.force_user_space {
            return Self::start_user_space(config, routing, reason);
        }
        match routing.create_wireguard_link(&config.device) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                Self::start_user_space(config, routing, UserSpaceReason::NoKernelSupport)
            }
            created => {
                created.map_err(Error::during("create the tunnel's device"))?;
                Self::start_kernel(config, routing)
            }
        }
    }

    fn start_kernel(config: &Config, routing: &mut Routing) -> Result<Self, Error> {
        let index = find_index(routing, &config.device)?;
        let mut device = KernelDevice::open(index).map_err(Error::during("reach the kernel's WireGuard"))?;
        retry_while_held(|| {
            device.set_identity(&config.key, config.port)?;
            routing.bring_up(index, config.mtu)
        })
        .map_err(Error::binding(config.port))?;
        Ok(Self { index, backend: Backend::Kernel { device, relay: Client::connect(&config.directory).ok() } })
    }

    fn start_user_space(config: &Config, routing: &mut Routing, reason: UserSpaceReason) -> Result<Self, Error> {
        retry_while_held(|| Tun::create(&config.device)).map_err(|error| match error.raw_os_error() {
            Some(libc::ENOENT | libc::ENODEV | libc::ENXIO) => Error::NoTun,
            Some(libc::EACCES) => Error::NoRights,
            _ => Error::during("create a TUN device")(error),
        })?;
        let mut process = Client::spawn(&config.command, &config.directory)?;
        let start = Request::Start { device: config.device.clone(), key: config.key.clone(), port: config.port };
        retry_while_held(|| process.request(&start)).map_err(Error::binding(config.port))?;
        Self::bring_up(config, routing, Backend::UserSpace { process, reason })
    }

    fn bring_up(config: &Config, routing: &mut Routing, backend: Backend) -> Result<Self, Error> {
        let index = find_index(routing, &config.device)?;
        routing.bring_up(index, config.mtu).map_err(Error::during("bring the tunnel's device up"))?;
        Ok(Self { index, backend })
    }

    pub(crate) fn kind(&self) -> Kind {
        match self.backend {
            Backend::Kernel { .. } => Kind::Kernel,
            Backend::UserSpace { reason, .. } => Kind::UserSpace(reason),
        }
    }

    /// True if a process of 0.4.0 serves the device or the relay.
    pub(crate) fn ignores_knocks(&self) -> bool {
        match &self.backend {
            Backend::Kernel { relay, .. } => relay.as_ref().is_some_and(Client::ignores_knocks),
            Backend::UserSpace { process, .. } => process.ignores_knocks(),
        }
    }

    /// Returns a count that changes when any peer's counters change, or `None` if the tunnel's process should run but
    /// does not answer.
    pub(crate) fn count_packets(&mut self, link: &Link) -> Option<u64> {
        match &mut self.backend {
            Backend::Kernel { relay, .. } => {
                relay.as_mut().is_none_or(|process| process.describe().is_ok()).then_some(link.packets)
            }
            Backend::UserSpace { process, .. } => Some(process.describe().ok()??.packets),
        }
    }

    pub(crate) fn read_peers(&mut self) -> Result<BTreeMap<PublicKey, PeerState>, Error> {
        let read = match &mut self.backend {
            Backend::Kernel { device, .. } => device.read_peers(),
            Backend::UserSpace { process, .. } => {
                process.request(&Request::ReadPeers).and_then(|reply| control::parse_peers(&reply))
            }
        };
        let mut peers = read.map_err(Error::during("read the tunnel's peers"))?;
        peers.values_mut().for_each(|peer| peer.subnets.sort());
        Ok(peers)
    }

    pub(crate) fn update_peers(&mut self, updates: Vec<PeerUpdate>) -> Result<(), Error> {
        let updated = match &mut self.backend {
            Backend::Kernel { device, .. } => device.update_peers(&updates),
            Backend::UserSpace { process, .. } => process.request(&Request::UpdatePeers(updates)).map(drop),
        };
        updated.map_err(Error::during("change the tunnel's peers"))
    }

    /// Relays between `members`, or stops relaying if there are none.
    pub(crate) fn set_relay(&mut self, config: &Config, members: Vec<PublicKey>) -> Result<(), Error> {
        let port = relay_port(config.port).filter(|_| !members.is_empty());
        let request =
            port.map_or(Request::StopRelay, |port| Request::Relay { host: config.key.public_key(), port, members });
        let process = match &mut self.backend {
            Backend::UserSpace { process, .. } => process,
            Backend::Kernel { relay, .. } if port.is_none() => {
                *relay = None;
                return stop_process(&config.directory);
            }
            Backend::Kernel { relay: Some(process), .. } => process,
            Backend::Kernel { relay, .. } => relay.insert(Client::spawn(&config.command, &config.directory)?),
        };
        process.request(&request).map(drop).map_err(Error::binding(port.unwrap_or_default()))
    }
}

/// Connects to the process if it serves the device with the configured key and port.
fn connect_if_serving(config: &Config) -> Option<Client> {
    let mut process = Client::connect(&config.directory).ok()?;
    let summary = process.describe().ok()??;
    (summary.device == config.device && summary.key == config.key.public_key() && summary.port == config.port)
        .then_some(process)
}

fn find_tunnel_link(routing: &mut Routing, name: &str) -> Result<Option<Link>, Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..libc::IFNAMSIZ).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(Error::BadDeviceName(name.to_owned()));
    }
    match routing.find_link(name).map_err(Error::during("look for the tunnel's device"))? {
        Some(link) if !["wireguard", "tun"].contains(&link.kind.as_str()) => {
            Err(Error::DeviceNameTaken(name.to_owned()))
        }
        link => Ok(link),
    }
}

fn find_index(routing: &mut Routing, name: &str) -> Result<u32, Error> {
    let missing = || Error::Io { action: "find the tunnel's device", source: io::ErrorKind::NotFound.into() };
    find_tunnel_link(routing, name)?.map(|link| link.index).ok_or_else(missing)
}

/// Retries `attempt` for up to [`RELEASE_TIME`] while it fails because a port or device is busy.
fn retry_while_held<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + RELEASE_TIME;
    loop {
        match attempt() {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EADDRINUSE | libc::EBUSY))
                    && Instant::now() < deadline =>
            {
                std::thread::sleep(dunlin_daemon::RELEASE_POLL);
            }
            result => return result,
        }
    }
}
