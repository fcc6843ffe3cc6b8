//! Asks the kernel why peers are silent: the IP family, the route, the neighbours on the LAN, or a firewall.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use dunlin_api::{CheckRow, Verdict};
use dunlin_gossip::contract::MemberState;
use dunlin_tunnel::ChosenRoute;

use super::{PORT, check};
use crate::run::Agent;
use crate::run::read;

/// The most silent peers that are examined.
const MAX_EXAMINED: usize = 8;
/// How long a neighbour gets to answer ARP. The kernel asks once a second.
const NEIGHBOUR_WAIT: Duration = Duration::from_millis(1_200);
/// The port of the discard service. A datagram to it makes the kernel ask for a neighbour, and disturbs no program.
const DISCARD_PORT: u16 = 9;

/// Another member, at the address to which this node sends.
#[derive(Debug)]
pub(super) struct Member {
    name: String,
    address: IpAddr,
    is_alive: bool,
}

impl Agent {
    /// The other members that have an address and have not left.
    pub(super) fn list_members(&self) -> Vec<Member> {
        let gossip = self.node.gossip();
        let others = gossip.roster().nodes().filter(|node| *node != self.me);
        let members = others.filter_map(|node| {
            let state = gossip.member_state(node);
            let address = self.net.address_of(node).filter(|_| state != Some(MemberState::Left))?.ip();
            Some(Member { name: read::name(&self.node, node), address, is_alive: state == Some(MemberState::Alive) })
        });
        members.collect()
    }
}

/// Why this host's packets do not reach an address.
#[derive(PartialEq, Eq, Debug)]
enum Cause {
    /// The address is IPv6, and the agent's socket is not.
    Family,
    NoRoute,
    /// The packets leave through another device than the one with the node's address, or another table routes them.
    Diverted(ChosenRoute),
    /// The address is on this host's LAN, and no host there has it.
    Vacant,
}

/// The check of the agent's port, as far as the loop can do it.
#[derive(Debug)]
pub(super) struct PortCheck {
    /// The verdict from the packets that have arrived.
    pub(super) row: CheckRow,
    pub(super) members: Vec<Member>,
    /// The node's address.
    pub(super) own: IpAddr,
    /// The address of the agent's socket.
    pub(super) bound: SocketAddr,
    /// The name of dunlin's nftables table, if the node has one.
    pub(super) own_table: Option<String>,
}

impl PortCheck {
    /// Returns the line with the cause of its verdict, if the kernel tells one. It runs programs and waits for ARP.
    pub(super) async fn finish(self) -> CheckRow {
        let Self { row, members, own, bound, own_table } = self;
        if own.is_loopback() {
            return row;
        }
        let verdict = row.verdict.clone();
        let examine = move || {
            let device = dunlin_host::device_of(own);
            let silence =
                (verdict != Verdict::Ok).then(|| explain_silence(&members, device.as_deref(), bound, verdict));
            silence
                .flatten()
                .or_else(|| find_blocking_rule(&members, device.as_deref(), bound.port(), own_table.as_deref()))
        };
        tokio::task::spawn_blocking(examine).await.ok().flatten().unwrap_or(row)
    }
}

/// Names the rule that drops the agent's port. An agent without the right to read the rules finds none.
fn find_blocking_rule(
    members: &[Member],
    device: Option<&str>,
    port: u16,
    own_table: Option<&str>,
) -> Option<CheckRow> {
    let peers: Vec<IpAddr> = members.iter().map(|member| member.address).collect();
    let culprit = dunlin_firewall::diagnose_port(port, &peers, device, own_table).ok()??;
    let verdict = if members.is_empty() { Verdict::Warn } else { Verdict::Fail };
    let remedy = format!("accept UDP to that port from the other hosts, with ufw by `ufw allow {port}/udp`");
    Some(check(PORT, verdict, format!("{culprit} drops packets to the agent's port {port}/udp"), &remedy))
}

/// Explains the silence of the first member for which the kernel tells a cause.
fn explain_silence(members: &[Member], device: Option<&str>, bound: SocketAddr, verdict: Verdict) -> Option<CheckRow> {
    let silent = members.iter().filter(|member| !member.is_alive).take(MAX_EXAMINED);
    let mut neighbours = Vec::new();
    for member in silent {
        let route = dunlin_tunnel::look_up_route(member.address).ok()?;
        if let Some(cause) = judge_route(member.address, route.as_ref(), device, bound) {
            return Some(describe(&cause, &[member], bound.port(), verdict));
        }
        neighbours.extend(route.filter(|route| !route.has_gateway).map(|_| member));
    }
    let vacant = select_vacant(neighbours);
    (!vacant.is_empty()).then(|| describe(&Cause::Vacant, &vacant, bound.port(), verdict))
}

fn judge_route(to: IpAddr, route: Option<&ChosenRoute>, device: Option<&str>, bound: SocketAddr) -> Option<Cause> {
    if to.is_ipv6() && bound.is_ipv4() {
        return Some(Cause::Family);
    }
    let Some(route) = route else { return Some(Cause::NoRoute) };
    // Behind NAT, no device has the node's address.
    let is_diverted = device.map_or_else(|| route.table.is_some(), |device| route.device != device);
    // A DHCP server may have given this host the peer's former address.
    let cause = if route.device == "lo" { Cause::Vacant } else { Cause::Diverted(route.clone()) };
    is_diverted.then_some(cause)
}

/// Keeps the members at whose address no neighbour answers.
fn select_vacant(mut members: Vec<&Member>) -> Vec<&Member> {
    if members.is_empty() {
        return members;
    }
    for address in members.iter().map(|member| member.address) {
        let socket = UdpSocket::bind((dunlin_host::wildcard_of(address), 0));
        // If nothing is sent, the kernel's earlier questions count.
        let _not_sent = socket.and_then(|socket| socket.send_to(&[], (address, DISCARD_PORT)));
    }
    std::thread::sleep(NEIGHBOUR_WAIT);
    let unanswered = dunlin_tunnel::list_unanswered_neighbours().unwrap_or_default();
    members.retain(|member| unanswered.contains(&member.address));
    members
}

fn describe(cause: &Cause, members: &[&Member], port: u16, verdict: Verdict) -> CheckRow {
    let names: Vec<String> = members.iter().map(|member| format!("{} ({})", member.name, member.address)).collect();
    let names = names.join(", ");
    let (seen, remedy) = match cause {
        Cause::Family => (
            format!("this agent listens on IPv4 only, so it cannot reach {names}"),
            format!("restart the agent with --bind '[::]:{port}'"),
        ),
        Cause::NoRoute => {
            (format!("this host has no route to {names}"), "check this host's link, addresses and routes".to_owned())
        }
        Cause::Diverted(route) => (
            format!("packets for {names} {}", describe_route(route)),
            "exempt the other hosts from that VPN or route, or --advertise this host's address there".to_owned(),
        ),
        Cause::Vacant => (
            format!("no other host on this LAN has the address of {names}"),
            "switch those hosts on; if they have new addresses, restart this agent with --join and one of them"
                .to_owned(),
        ),
    };
    check(PORT, verdict, seen, &remedy)
}

/// Completes a sentence about packets: `leave through vpn0, by routing table 52`.
pub(super) fn describe_route(route: &ChosenRoute) -> String {
    let table = route.table.map(|table| format!(", by routing table {table}")).unwrap_or_default();
    format!("leave through {}{table}", route.device)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(device: &str, table: Option<u32>) -> ChosenRoute {
        ChosenRoute { device: device.to_owned(), table, has_gateway: true }
    }

    fn judge(to: &str, route: Option<&ChosenRoute>, device: Option<&str>) -> Option<Cause> {
        judge_route(to.parse().unwrap(), route, device, "0.0.0.0:7400".parse().unwrap())
    }

    #[test]
    fn route_through_the_device_of_the_nodes_address_is_no_cause() {
        assert_eq!(judge("100.64.0.2", Some(&route("tailscale0", Some(52))), Some("tailscale0")), None);
        assert_eq!(judge("192.0.2.2", Some(&route("eth0", None)), None), None);
    }

    #[test]
    fn route_of_a_vpn_is_the_cause_with_and_without_nat() {
        let vpn = route("vpn0", Some(52));
        for device in [Some("eth0"), None] {
            assert_eq!(judge("192.0.2.2", Some(&vpn), device), Some(Cause::Diverted(vpn.clone())));
        }
    }

    #[test]
    fn family_missing_route_and_own_address_are_told_apart() {
        assert_eq!(judge("fd79::2", Some(&route("eth0", None)), Some("eth0")), Some(Cause::Family));
        assert_eq!(judge("192.0.2.2", None, Some("eth0")), Some(Cause::NoRoute));
        assert_eq!(judge("192.0.2.2", Some(&route("lo", None)), Some("eth0")), Some(Cause::Vacant));
    }
}
