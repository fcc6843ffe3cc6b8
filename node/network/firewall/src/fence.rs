//! Cuts a container off from all but the fenced containers of its group, as a pulled cable would.
//!
//! The fence stands at the host's end of the container's devices, in a table of the `bridge` family. There it sees each
//! frame, whatever its protocol and whatever the container may do in its own namespace. A frame between two ports
//! passes it after the translation of a virtual address, so the rules name ports and no addresses. The ports of a group
//! share a device group, so no fence has to know the others.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;

use dunlin_gossip::model::GroupId;
use dunlin_netlink::Socket;
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};

use crate::kernel::owned_table::{Field, Hook, OwnedTable, Rule};
use crate::kernel::route::{self, Link};

const IN_PORT: Field = Field::Meta(libc::NFT_META_IIF);
const OUT_PORT: Field = Field::Meta(libc::NFT_META_OIF);
const IN_GROUP: Field = Field::Meta(libc::NFT_META_IIFGROUP);
const OUT_GROUP: Field = Field::Meta(libc::NFT_META_OIFGROUP);
const ETHER_TYPE: Field = Field::Meta(libc::NFT_META_PROTOCOL);
const PROTOCOL: Field = Field::Meta(libc::NFT_META_L4PROTO);
const SOURCE: Field = Field::Network(12);
const DESTINATION: Field = Field::Network(16);
const SOURCE_PORT: Field = Field::Transport(0);
const DESTINATION_PORT: Field = Field::Transport(2);
const DNS: u16 = 53;

/// Why a container cannot be fenced.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    /// The container has this device, whose frames pass no bridge of the host.
    #[error("its network device {0} is on no bridge of this host")]
    Unbridged(String),
    /// A request to the kernel has failed.
    #[error("the kernel refused its fence, which needs Linux 5.13: {0}")]
    Kernel(#[from] io::Error),
}

/// The host's end of a container's network device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BridgePort(u32);

/// Lists the ports through which a network namespace reaches the outside. Fails if it has any other way out.
pub fn find_bridge_ports(namespace: &File) -> Result<Vec<BridgePort>, FenceError> {
    let open_inside = || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        route::open()
    };
    let opened = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, open_inside)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    let devices = route::links(&mut opened?)?.ok_or_else(|| io::Error::from(Errno::EINTR))?;

    let mut host = route::open()?;
    let mut ports = Vec::new();
    for device in devices.into_iter().filter(|device| device.leads_outside) {
        ports.push(find_port(&mut host, &device).ok_or(FenceError::Unbridged(device.name))?);
    }
    Ok(ports)
}

fn find_port(host: &mut Socket, device: &Link) -> Option<BridgePort> {
    let port = route::link(host, device.peer?.index).ok()?;
    let is_pair = device.is_veth && port.is_veth && port.peer?.index == device.index;
    (is_pair && route::link(host, port.bridge?).ok()?.is_bridge).then_some(BridgePort(port.index))
}

/// Drops the frames of some ports until it is dropped, or its process exits.
#[derive(Debug)]
pub struct Fence {
    ports: Vec<BridgePort>,
    requests: Socket,
    _table: OwnedTable,
}

impl Fence {
    /// Fences the ports of one container. `name` must differ from that of each other fence on the host.
    pub fn raise(name: &str, ports: Vec<BridgePort>, group: GroupId) -> Result<Self, FenceError> {
        // The high bit keeps clear of the small numbers that people give their groups of devices.
        let device_group = (group.0 % (1 << 30)) as u32 | (1 << 30);
        let mut requests = route::open()?;
        let chains = list_rules(&ports, device_group, &route::addresses(&mut requests)?);
        let table = OwnedTable::load(&format!("dunlin-fence-{name}"), &chains)?;

        let mut fence = Self { ports, requests, _table: table };
        for port in &fence.ports {
            route::set_group(&mut fence.requests, port.0, device_group)?;
        }
        Ok(fence)
    }

    /// The fenced ports.
    #[must_use]
    pub fn ports(&self) -> &[BridgePort] {
        &self.ports
    }

    /// Takes the ports down for good. The sockets of a killed container still send what they have queued.
    pub fn disconnect(mut self) {
        for port in &self.ports {
            let _is_gone = route::set_down(&mut self.requests, port.0);
        }
    }
}

impl Drop for Fence {
    fn drop(&mut self) {
        for port in &self.ports {
            let _is_gone = route::set_group(&mut self.requests, port.0, 0);
        }
    }
}

fn list_rules(ports: &[BridgePort], device_group: u32, host: &[Ipv4Addr]) -> [(Hook, Vec<Rule>); 3] {
    // Without ARP, programs would get errors where a pulled cable gives silence.
    let arp = || Rule::default().when(ETHER_TYPE, &(libc::ETH_P_ARP as u16).to_be_bytes()).accept();
    let mut input = vec![arp()];
    let mut forward = vec![arp()];
    let mut output = vec![arp()];

    // The containers of a group ask their host for each other's names.
    let udp = || {
        Rule::default()
            .when(ETHER_TYPE, &(libc::ETH_P_IP as u16).to_be_bytes())
            .when(PROTOCOL, &[libc::IPPROTO_UDP as u8])
    };
    for address in host {
        input.push(udp().when(DESTINATION_PORT, &DNS.to_be_bytes()).when(DESTINATION, &address.octets()).accept());
        output.push(udp().when(SOURCE_PORT, &DNS.to_be_bytes()).when(SOURCE, &address.octets()).accept());
    }

    let group = device_group.to_ne_bytes();
    for port in ports {
        let port = port.0.to_ne_bytes();
        input.push(Rule::default().when(IN_PORT, &port).discard());
        output.push(Rule::default().when(OUT_PORT, &port).discard());
        forward.push(Rule::default().when(IN_PORT, &port).unless(OUT_GROUP, &group).discard());
        forward.push(Rule::default().when(OUT_PORT, &port).unless(IN_GROUP, &group).discard());
    }
    [(Hook::Input, input), (Hook::Forward, forward), (Hook::Output, output)]
}
