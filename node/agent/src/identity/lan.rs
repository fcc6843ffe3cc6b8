//! Finds lost members on this host's LAN, even if all hosts have new addresses and none has a seed.
//!
//! While a member is lost, a node broadcasts a beacon on the link of its own address. A member that hears it dials the
//! sender, as it would dial a seed.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use dunlin_gossip::engine::Gossip;
use dunlin_transport::Net;
use ipnet::IpNet;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::SockaddrStorage;
use tokio::time::sleep;

use super::seeds::seed_search;
use crate::run::call::LoopHandle;

/// The interval between two checks for lost members, and the first pause between two beacons.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause doubles up to this.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The multicast address of all IPv6 nodes on a link.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// An address of this host on a link that has broadcasts.
struct Lan {
    device: String,
    /// The host's address, with the link's prefix length.
    subnet: IpNet,
}

fn list_lans() -> impl Iterator<Item = Lan> {
    let to_ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    };
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    interfaces.filter(|interface| interface.flags.contains(InterfaceFlags::IFF_BROADCAST)).filter_map(move |it| {
        let subnet = IpNet::with_netmask(to_ip(it.address?)?, to_ip(it.netmask?)?).ok()?;
        Some(Lan { device: it.interface_name, subnet })
    })
}

/// The rounds since a member was lost. The live members take turns, so each round has about one beacon.
#[derive(Default)]
struct Rounds {
    count: usize,
    /// The pause before the next round, and the part of it that has passed.
    pause: Duration,
    waited: Duration,
}

impl Rounds {
    /// Lets [`CHECK_INTERVAL`] pass. Returns true if a round begins in which the member of this rank sends.
    fn advance(&mut self, rank: usize, alive: usize) -> bool {
        self.waited += CHECK_INTERVAL;
        if self.waited < self.pause {
            return false;
        }
        let is_own_turn = self.count.checked_rem(alive).is_none_or(|turn| turn == rank);
        self.count += 1;
        self.pause = (self.pause * 2).clamp(CHECK_INTERVAL, LONGEST_PAUSE);
        self.waited = Duration::ZERO;
        is_own_turn
    }
}

/// Sends beacons from the node's address `own` while a member is lost, until the agent stops.
pub(crate) async fn announce(own: IpAddr, handle: LoopHandle, net: Net) {
    let mut rounds = Rounds::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Ok(search) = handle.seed_search(Vec::new()).await else { return };
        let Some(search) = search else {
            rounds = Rounds::default();
            continue;
        };
        if rounds.advance(search.rank, search.alive)
            && let Err(error) = broadcast(&net.beacon(), own, net.local_addr().port())
        {
            tracing::debug!(%error, "cannot send a beacon");
        }
    }
}

/// Sends a datagram to a port of all hosts on the link of the address `own`, if that link has broadcasts.
fn broadcast(datagram: &[u8], own: IpAddr, port: u16) -> io::Result<()> {
    let Some(lan) = list_lans().find(|lan| lan.subnet.addr() == own) else { return Ok(()) };
    let everybody = match lan.subnet {
        IpNet::V4(subnet) if subnet.prefix_len() > 30 => return Ok(()),
        IpNet::V4(subnet) => SocketAddr::from((subnet.broadcast(), port)),
        IpNet::V6(_) => SocketAddrV6::new(ALL_NODES, port, 0, if_nametoindex(lan.device.as_str())?).into(),
    };
    let socket = UdpSocket::bind((own, 0))?;
    socket.set_nonblocking(true)?;
    socket.set_broadcast(true)?;
    socket.send_to(datagram, everybody).map(drop)
}

/// Dials the sender of a beacon, if a member is lost and no live member is known there. Anybody can forge a beacon's
/// source, so an address beyond this host's own links is never dialled.
pub(crate) fn follow_beacon(at: SocketAddr, gossip: &Gossip, net: &Net) {
    let is_lead = seed_search(gossip, vec![at]).is_some_and(|search| !search.leads.is_empty());
    if is_lead && list_lans().any(|lan| lan.subnet.contains(&at.ip())) {
        let net = net.clone();
        tokio::spawn(async move { net.locate_peer(at).await });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which any of the live members sends a beacon, in the first two minutes.
    fn list_beacons(alive: usize) -> Vec<u32> {
        let mut seconds = Vec::new();
        for rank in 0..alive {
            let mut rounds = Rounds::default();
            seconds.extend((0..120).filter(|_| rounds.advance(rank, alive)));
        }
        seconds.sort_unstable();
        seconds
    }

    #[test]
    fn group_of_any_size_sends_beacons_as_often_as_one_node() {
        for alive in [1, 5, 1_000] {
            assert_eq!(list_beacons(alive), [0, 1, 3, 7, 15, 31, 61, 91], "{alive} members");
        }
    }
}
