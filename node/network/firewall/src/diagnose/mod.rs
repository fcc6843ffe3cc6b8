//! Finds what obstructs the service network on this host, for `dunlin doctor`. This module changes nothing.
//!
//! `walk` simulates packets passing through the chains of other programs.

mod walk;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use dunlin_netlink::Socket;
use dunlin_network::{HostPlan, gateway};

use self::walk::Packet;
use crate::bans::{BanCopy, Ipsets, Scope};
use crate::firewall::open_socket;
use crate::foreign::{ForeignTable, Hook, Listing, read_tables};
use crate::kernel::nftables::Family;
use crate::kernel::route::{self, Link};
use crate::marks::CLUSTER_PORT;
use crate::rules::{PERMITTED_MARK, is_local};
use crate::sysctl::{self, Sysctl};
use crate::table::Table;
use crate::{Config, Error, LocalFacts};

/// TCP sends its first keepalive after two hours. An idle connection must be tracked for longer than that.
const MIN_IDLE_SECONDS: u32 = 7_500;

/// A problem that obstructs the service network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// Dunlin's nftables table is not loaded.
    TableMissing,
    /// The kernel does not filter bridge ports, so a container can forge a neighbour's address.
    PortsUnguarded,
    /// A kernel setting has the wrong value.
    WrongSysctl(Sysctl),
    /// The kernel stops tracking an idle TCP connection before the first keepalive is sent.
    ShortIdleTimeout {
        /// The value of `nf_conntrack_tcp_timeout_established`.
        seconds: u32,
    },
    /// The connection tracking table is at least 90% full. The kernel drops new connections when the table is full.
    TrackingNearlyFull {
        /// The value of `nf_conntrack_max`.
        limit: u32,
    },
    /// The frames of all bridges pass the firewall, whose policy drops those of this bridge of another program.
    GuestsCutOff {
        /// The bridge's name.
        bridge: String,
    },
    /// A ban has a condition that dunlin cannot copy, so it may not hold at routes and published ports.
    BanSkipped(Culprit),
    /// The program of another firewall fails to print the table with this name.
    TableUnreadable(String),
    /// Another program's rule drops traffic of the service network.
    Blocked {
        /// The traffic that is dropped.
        traffic: Traffic,
        /// The rule that drops it.
        by: Culprit,
    },
}

/// A kind of traffic that the network needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Traffic {
    /// Encrypted packets from a peer to this UDP port.
    TunnelPort(u16),
    /// DNS queries of this host's containers.
    DnsFromContainers,
    /// DNS queries of other hosts' containers.
    DnsFromTunnel,
    /// Connections from containers on other hosts to containers on this host.
    FromTunnel,
    /// Connections from containers on this host to containers on other hosts.
    ToTunnel,
    /// Connections between this host's containers.
    BetweenContainers,
    /// Connections of other machines to cluster ports.
    ToClusterPorts,
}

/// A rule or a policy of another program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Culprit {
    /// The rule's table, prefixed with the program that lists it: `nft inet filter`, `iptables-legacy raw`.
    pub table: String,
    /// Its chain.
    pub chain: String,
    /// The rule as that program prints it; none for the chain's policy.
    pub rule: Option<String>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TableMissing => f.write_str("the network's nftables table is missing"),
            Self::PortsUnguarded => f.write_str("containers can forge addresses: no nftables rules on bridge ports"),
            Self::WrongSysctl(sysctl) => write!(f, "{sysctl} is not set"),
            Self::ShortIdleTimeout { seconds } => write!(f, "the kernel forgets idle connections after {seconds} s"),
            Self::TrackingNearlyFull { limit } => {
                write!(f, "the kernel tracks nearly its limit of {limit} connections")
            }
            Self::GuestsCutOff { bridge } => {
                write!(f, "the guests on {bridge} are cut off, because net.bridge.bridge-nf-call-iptables is 1")
            }
            Self::BanSkipped(ban) => write!(f, "{ban} may not hold at routes and published ports"),
            Self::TableUnreadable(table) => write!(f, "cannot read the rules of {table}, so its bans may not hold"),
            Self::Blocked { traffic, by } => write!(f, "{by} drops {traffic}"),
        }
    }
}

impl fmt::Display for Traffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TunnelPort(port) => write!(f, "packets to the tunnel's port {port}/udp"),
            Self::DnsFromContainers => f.write_str("DNS queries of this host's containers"),
            Self::DnsFromTunnel => f.write_str("DNS queries of other hosts' containers"),
            Self::FromTunnel => f.write_str("connections from other hosts' containers"),
            Self::ToTunnel => f.write_str("connections to other hosts' containers"),
            Self::ToClusterPorts => f.write_str("clients of published ports"),
            Self::BetweenContainers => f.write_str("connections between this host's containers"),
        }
    }
}

impl fmt::Display for Culprit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { table, chain, rule } = self;
        match rule {
            Some(rule) => write!(f, "the rule `{rule}` of chain {chain} ({table})"),
            None => write!(f, "the policy of chain {chain} ({table})"),
        }
    }
}

/// Finds the problems on this host that obstruct a plan.
///
/// A rule is reported only if it is certain to drop traffic. A rule with an unrecognised condition counts as harmless.
///
/// # Errors
/// If the rules or the devices cannot be read.
pub fn diagnose(config: &Config, plan: &HostPlan) -> Result<Vec<Finding>, Error> {
    config.validate()?;
    let mut findings = Vec::new();
    let mut socket = open_socket()?;
    if Table::new(Family::Inet, &config.table).handle(&mut socket)?.is_none() {
        findings.push(Finding::TableMissing);
    } else if Table::new(Family::Bridge, &config.table).handle(&mut socket)?.is_none() {
        findings.push(Finding::PortsUnguarded);
    }
    let mut routes = route::open().map_err(Error::io("open a routing socket"))?;
    let links = list_links(&mut routes)?;
    if links.iter().any(|link| config.is_bridge(&link.name) && !link.calls_netfilter) {
        findings.push(Finding::WrongSysctl(Sysctl::BridgeNetfilter));
    }
    let bridges: Vec<String> = links.iter().map(|link| link.name.clone()).filter(|n| config.is_bridge(n)).collect();
    findings.extend(sysctl::find_corrections(config, &bridges).iter().map(|wrong| Finding::WrongSysctl(wrong.sysctl)));
    findings.dedup();
    if let Some(seconds) = sysctl::idle_timeout().filter(|seconds| *seconds < MIN_IDLE_SECONDS) {
        findings.push(Finding::ShortIdleTimeout { seconds });
    }
    if let Some((_, limit)) =
        sysctl::tracked_connections().filter(|(count, limit)| *limit > 0 && *count >= limit / 10 * 9)
    {
        findings.push(Finding::TrackingNearlyFull { limit });
    }
    let tables = read_tables(Some(&config.table))?;
    findings.extend(find_cut_off_guests(config, &links, &tables));
    let unreadable = tables.iter().filter(|table| table.listing == Listing::Failed);
    findings.extend(unreadable.map(|table| Finding::TableUnreadable(table.name.clone())));
    let scope = Scope::new(plan, &LocalFacts::default());
    if !scope.is_empty() {
        let copy = BanCopy::build(config, &scope, &tables, &mut Ipsets::default(), &mut socket)?;
        findings.extend(copy.skipped.into_iter().map(Finding::BanSkipped));
    }
    let peers = plan.peers.iter().filter_map(|peer| Some(peer.endpoints.first()?.ip()));
    let from_peers = packets_from(peers, config.tunnel_port, &mut routes, &links);
    let lan = from_peers.first().map(|packet| packet.input.as_str()).filter(|_| !plan.ingress.ports.is_empty());
    let clients = lan.map(|lan| client_probes(config, lan, bridges.first())).unwrap_or_default();
    let mut probes: Vec<_> = from_peers.into_iter().map(|it| (Traffic::TunnelPort(config.tunnel_port), it)).collect();
    probes.extend(clients.into_iter().map(|packet| (Traffic::ToClusterPorts, packet)));
    probes.extend(bridges.first().map(|bridge| container_probes(config, plan, bridge)).unwrap_or_default());
    for (traffic, packet) in probes {
        for by in tables.iter().filter_map(|table| table.find_culprit(&packet)) {
            let finding = Finding::Blocked { traffic, by };
            if !findings.contains(&finding) {
                findings.push(finding);
            }
        }
    }
    Ok(findings)
}

/// Finds a rule of another program that is certain to drop IPv4 packets to a UDP port of this host. The packets come
/// from `peers`, or if there are none, from any address behind `device`. `own_table` is not read.
///
/// # Errors
/// If the rules or the devices cannot be read.
pub fn diagnose_port(
    port: u16,
    peers: &[IpAddr],
    device: Option<&str>,
    own_table: Option<&str>,
) -> Result<Option<Culprit>, Error> {
    let mut routes = route::open().map_err(Error::io("open a routing socket"))?;
    let links = list_links(&mut routes)?;
    let mut packets = packets_from(peers.iter().copied(), port, &mut routes, &links);
    packets.extend(device.filter(|_| peers.is_empty()).map(|device| Packet::to_port(device, port)));
    let tables = read_tables(own_table)?;
    Ok(packets.iter().find_map(|packet| tables.iter().find_map(|table| table.find_culprit(packet))))
}

fn list_links(routes: &mut Socket) -> Result<Vec<Link>, Error> {
    let links = (0..5).find_map(|_| route::links(routes).transpose()).transpose();
    Ok(links.map_err(Error::io("list the network devices"))?.unwrap_or_default())
}

/// Finds other programs' bridges whose frames a drop policy hits. A rule that drops them does so on purpose.
fn find_cut_off_guests(config: &Config, links: &[Link], tables: &[ForeignTable]) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !sysctl::filters_all_bridges() {
        return findings;
    }
    for bridge in links.iter().filter(|link| link.is_bridge && !config.is_bridge(&link.name)) {
        let has_guests = links.iter().filter(|link| link.bridge == Some(bridge.index)).count() > 1;
        let output = bridge.name.clone();
        let packet = Packet { hook: Hook::Forward, output, protocol: "tcp", ..Packet::to_port(&bridge.name, 22) };
        if has_guests && tables.iter().filter_map(|table| table.find_culprit(&packet)).any(|by| by.rule.is_none()) {
            findings.push(Finding::GuestsCutOff { bridge: bridge.name.clone() });
        }
    }
    findings
}

/// Builds one simulated UDP packet from each of the peers that has an IPv4 address.
fn packets_from(peers: impl Iterator<Item = IpAddr>, port: u16, routes: &mut Socket, links: &[Link]) -> Vec<Packet> {
    let packets = peers.filter_map(|peer| {
        let IpAddr::V4(source) = peer else { return None };
        let (index, destination) = route::route_to(routes, source)?;
        let device = &links.iter().find(|link| link.index == index)?.name;
        Some(Packet { source: Some(source), destination: Some(destination), ..Packet::to_port(device, port) })
    });
    packets.collect()
}

/// Builds the first packets of clients that enter here or at another host, for a replica here or on another host.
fn client_probes(config: &Config, lan: &str, bridge: Option<&String>) -> Vec<Packet> {
    let vxlan = config.vxlan_device();
    let vxlan = vxlan.as_str();
    let to_bridge = bridge.into_iter().flat_map(|bridge| [(lan, bridge.as_str()), (vxlan, bridge.as_str())]);
    let packets = to_bridge.chain([(lan, vxlan)]).map(|(input, output)| Packet {
        hook: Hook::Forward,
        output: output.to_owned(),
        protocol: "tcp",
        mark: CLUSTER_PORT,
        is_translated: input == lan,
        // No service uses port 0, so no rule that closes a port on purpose matches.
        ..Packet::to_port(input, 0)
    });
    packets.collect()
}

/// One side of a simulated connection.
#[derive(Clone, Copy)]
struct Side<'a> {
    /// Empty for the host itself.
    device: &'a str,
    address: Ipv4Addr,
}

/// Builds a DNS query if the packet is for the host, and otherwise the start of a TCP connection.
fn first_packet(from: Side<'_>, to: Side<'_>, bridge: &str) -> Packet {
    let (hook, protocol, port) =
        if to.device.is_empty() { (Hook::Input, "udp", 53) } else { (Hook::Forward, "tcp", 5432) };
    Packet {
        hook,
        input: from.device.to_owned(),
        output: to.device.to_owned(),
        source: Some(from.address),
        destination: Some(to.address),
        protocol,
        port,
        mark: if hook == Hook::Input && from.device == bridge { PERMITTED_MARK } else { 0 },
        is_translated: false,
    }
}

/// Builds the simulated first packets of connections from and to a container on `bridge`.
fn container_probes(config: &Config, plan: &HostPlan, bridge: &str) -> Vec<(Traffic, Packet)> {
    let Some(host) = plan.address else { return Vec::new() };
    let next = |address: Ipv4Addr| Ipv4Addr::from_bits(address.to_bits().saturating_add(1));
    // Docker 28 has a rule for each container's address, so prefer the address of a real container.
    let local = plan.live.iter().copied().find(|address| is_local(plan, *address)).unwrap_or_else(|| next(host));
    let on_bridge = |address| Side { device: bridge, address };
    let host = Side { device: "", address: host };
    let packet = |from, to| first_packet(from, to, bridge);
    let mut probes = vec![
        (Traffic::DnsFromContainers, packet(on_bridge(local), host)),
        (Traffic::BetweenContainers, packet(on_bridge(next(local)), on_bridge(local))),
    ];
    if let Some(subnet) = plan.peers.iter().find_map(|peer| peer.subnets.first()) {
        let remote = Side { device: &config.tunnel_device, address: next(gateway(*subnet)) };
        probes.push((Traffic::DnsFromTunnel, packet(remote, host)));
        probes.push((Traffic::FromTunnel, packet(remote, on_bridge(local))));
        probes.push((Traffic::ToTunnel, packet(on_bridge(local), remote)));
    }
    probes
}
