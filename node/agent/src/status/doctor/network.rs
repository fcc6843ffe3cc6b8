//! Checks the service network: whether the node takes part, other firewalls, the host's routes, the paths to peers.

use std::fmt::Display;

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::query::ProblemRow;
use dunlin_firewall::{Finding, Traffic};

use super::check;
use super::port::describe_route;
use crate::network::{Checkup, Diversion, MTU, NeededMachine, Network, Observations, PathState, PeerPath};

const NETWORK: &str = "network";
const FIREWALL: &str = "firewall";
const ROUTES: &str = "routes";
const TUNNEL: &str = "tunnel";
const PATHS: &str = "paths";
const PATH_MTU: &str = "mtu";
const CHANGE_POOL: &str = "choose another range with `dunlin network pool`";
/// The most bytes that the tunnel adds to a packet: the headers of IPv6, UDP and WireGuard.
const TUNNEL_OVERHEAD: u16 = 80;

/// Checks whether the node takes part in the service network.
pub(super) fn check_participation(network: &Network) -> CheckRow {
    let snapshot = network.snapshot();
    let seen = format!("{}: {}", snapshot.kind, snapshot.reason);
    match snapshot.failure {
        Some(failure) => check(NETWORK, Verdict::Fail, failure, "the agent keeps trying; remove the cause"),
        None if network.is_prevented() => {
            check(NETWORK, Verdict::Warn, seen, "remove the cause and restart the agent, or give --network off")
        }
        None => check(NETWORK, Verdict::Ok, seen, ""),
    }
}

/// The line about an engine whose rules are gone.
pub(super) fn check_engine_rules(network: &Network) -> Option<CheckRow> {
    let seen = "Docker's firewall rules are gone, so published ports may not work and new networks fail";
    let remedy = "restart Docker; `flush ruleset`, as in /etc/nftables.conf, deletes its rules at every reload";
    network.lacks_engine_rules().then(|| check(FIREWALL, Verdict::Fail, seen, remedy))
}

/// Repeats the problems that any node reports about the paths between hosts, or about its own host's network.
pub(super) fn check_hosts(problems: &[ProblemRow], own_name: &str) -> CheckRow {
    if problems.is_empty() {
        return check(PATHS, Verdict::Ok, "no host reports a broken path or missing rules", "");
    }
    let texts: Vec<String> = problems.iter().map(|problem| format!("{} {}", problem.subject, problem.text)).collect();
    check(PATHS, Verdict::Warn, texts.join("; "), &super::hosts::suggest_hosts(problems, own_name))
}

/// Checks the firewall, the routes and the tunnel. It waits for programs and pings, so it runs outside the loop.
pub(super) async fn check_service_network(checkup: Option<Checkup>) -> Vec<CheckRow> {
    let Some(checkup) = checkup else { return Vec::new() };
    let Observations { findings, overlaps, has_subnet, needed_machines, diversion, paths } =
        match tokio::task::spawn_blocking(move || checkup.observe()).await {
            Ok(observations) => observations,
            Err(error) => return vec![unchecked(FIREWALL, error)],
        };
    let mut rows = match findings {
        Ok(findings) if findings.is_empty() => {
            vec![check(FIREWALL, Verdict::Ok, "no other rule blocks the service network", "")]
        }
        Ok(findings) => findings.iter().map(judge_finding).collect(),
        Err(error) => vec![unchecked(FIREWALL, error)],
    };
    if let Ok(Some(diversion)) = &diversion {
        // Pings take the same wrong way, so they say nothing about the tunnel.
        rows.push(judge_diversion(diversion));
        return rows;
    }
    rows.push(match (diversion.and(overlaps), needed_machines) {
        (Ok(overlaps), Ok(machines)) => {
            let routes = overlaps.iter().map(|(route, pool)| {
                let device = route.device.as_ref().map(|device| format!(" on {device}")).unwrap_or_default();
                format!("the route {}{device} overlaps the pool {pool}", route.destination)
            });
            let in_pools = machines.iter().map(|NeededMachine { role, address, pool, .. }| {
                format!("the {role} {address} is in the pool {pool}, so containers cannot reach its network")
            });
            let texts: Vec<String> = routes.chain(in_pools).collect();
            machines.iter().find_map(judge_hidden).unwrap_or_else(|| judge_routes(&texts, has_subnet))
        }
        (Err(error), _) | (_, Err(error)) => unchecked(ROUTES, error),
    });
    match paths {
        Ok(paths) => rows.extend([judge_tunnel(&paths), judge_mtu(&paths)]),
        Err(error) => rows.push(unchecked(TUNNEL, error)),
    }
    rows
}

fn unchecked(name: &str, error: impl Display) -> CheckRow {
    check(name, Verdict::Warn, format!("not checked: {error}"), "remove the cause, and run `dunlin doctor` again")
}

fn judge_finding(finding: &Finding) -> CheckRow {
    let (verdict, remedy) = match finding {
        Finding::TableMissing | Finding::WrongSysctl(_) => {
            (Verdict::Fail, "the agent restores it every second; find the program that keeps undoing it")
        }
        Finding::Blocked { traffic: Traffic::TunnelPort(_), .. } => {
            (Verdict::Fail, "accept UDP to that port and to the next one from the other hosts")
        }
        Finding::Blocked { traffic: Traffic::ToClusterPorts, .. } => {
            (Verdict::Fail, "add the rule `meta mark & 0xfe000000 == 0xd0000000 accept` there")
        }
        Finding::Blocked { .. } => {
            (Verdict::Fail, "accept traffic from dunlin's tunnel and bridges there; dunlin filters it itself")
        }
        Finding::GuestsCutOff { .. } => {
            (Verdict::Warn, "dunlin does not need it; unless another program does, set it to 0 with `sysctl`")
        }
        Finding::BanSkipped(_) => (Verdict::Warn, "ban by address, set, device, protocol, port and state only"),
        Finding::TableUnreadable(_) => (Verdict::Warn, "see why `nft --json list ruleset` or `iptables-save` fails"),
        Finding::PortsUnguarded => (Verdict::Warn, "use a kernel that has the nftables family `bridge`"),
        Finding::ShortIdleTimeout { .. } => (Verdict::Warn, "raise net.netfilter.nf_conntrack_tcp_timeout_established"),
        Finding::TrackingNearlyFull { .. } => (Verdict::Warn, "raise net.netfilter.nf_conntrack_max"),
    };
    check(FIREWALL, verdict, finding.to_string(), remedy)
}

fn judge_diversion(Diversion { address, route, range }: &Diversion) -> CheckRow {
    let way = route.as_ref().map_or_else(|| "have no route".to_owned(), describe_route);
    let remedy = if route.as_ref().is_some_and(|route| route.table.is_some()) {
        format!("exempt the range from that VPN or rule: ip rule add to {range} lookup main")
    } else {
        "remove that route, or choose another range with `dunlin network pool`".to_owned()
    };
    check(ROUTES, Verdict::Fail, format!("packets for {address} in the service network {way}"), &remedy)
}

fn judge_hidden(machine: &NeededMachine) -> Option<CheckRow> {
    let seen = format!("the cluster uses {}, which hides the {} {}", machine.hidden_by?, machine.role, machine.address);
    Some(check(ROUTES, Verdict::Fail, seen, CHANGE_POOL))
}

fn judge_routes(overlaps: &[String], has_subnet: bool) -> CheckRow {
    match (overlaps.is_empty(), has_subnet) {
        (true, true) => check(ROUTES, Verdict::Ok, "none overlaps the pools", ""),
        (true, false) => check(ROUTES, Verdict::Warn, "this host has no subnet yet", "`dunlin events` says why"),
        (false, true) => check(ROUTES, Verdict::Warn, overlaps.join("; "), CHANGE_POOL),
        (false, false) => check(ROUTES, Verdict::Fail, overlaps.join("; ") + "; this host has no subnet", CHANGE_POOL),
    }
}

/// The peers in this state, each with the port of its tunnel; none if there is no such peer.
fn list_peers(paths: &[PeerPath], state: PathState) -> Option<String> {
    let peers = paths.iter().filter(|path| path.state == state);
    let names: Vec<String> = peers.map(|path| format!("{} ({}/udp)", path.node, path.port)).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

fn judge_tunnel(paths: &[PeerPath]) -> CheckRow {
    if let Some(peers) = list_peers(paths, PathState::NoHandshake) {
        let remedy = "allow UDP to the tunnel's port on both hosts and in the network between them";
        check(TUNNEL, Verdict::Fail, format!("no handshake with {peers}, although the node is alive"), remedy)
    } else if let Some(peers) = list_peers(paths, PathState::NoEcho) {
        let seen = format!("no answer to a ping through the tunnel from {peers}");
        check(TUNNEL, Verdict::Fail, seen, "run `dunlin doctor` there; the port may be closed in one direction")
    } else if let Some(peers) = list_peers(paths, PathState::Relayed) {
        let remedy = "allow UDP between the two hosts; they try the direct path again within 5 minutes";
        check(TUNNEL, Verdict::Warn, format!("{peers} on this LAN answers only through another host"), remedy)
    } else {
        check(TUNNEL, Verdict::Ok, format!("{0} of {0} pinged peers answer", paths.len()), "")
    }
}

fn judge_mtu(paths: &[PeerPath]) -> CheckRow {
    let Some(peers) = list_peers(paths, PathState::LosesLargePackets) else {
        return check(PATH_MTU, Verdict::Ok, format!("packets of {MTU} bytes reach every peer that answers"), "");
    };
    let remedy = format!("let the path carry UDP packets of {} bytes, or their fragments", MTU + TUNNEL_OVERHEAD);
    check(PATH_MTU, Verdict::Fail, format!("small packets reach {peers}, and packets of {MTU} bytes do not"), &remedy)
}
