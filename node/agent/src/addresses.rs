//! Chooses the address at which other nodes reach this one, and watches the host's addresses for changes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{CheckRow, Verdict};
use dunlin_core::contract::AddressReport;
use dunlin_drivers::{Drivers, Publisher, listen_address};
use dunlin_gossip::model::{HostAddresses, is_public};
use dunlin_host::changes::NetworkChanges;
use dunlin_transport::Net;
use tokio::time::sleep;

use crate::error::AgentError;
use crate::identity::setup;
use crate::settings::Settings;
use crate::status::doctor;

/// How often the host's addresses are checked for changes.
const POLL: Duration = Duration::from_secs(2);
/// Containers are checked once in this many polls even if no address changed, because one may have been starting.
const POLLS_PER_CHECK: u32 = 15;

/// Returns the address at which other nodes reach this one. `before` is the node's previous address. Fails if the
/// second address is of the same IP family.
pub(crate) async fn reached_at(
    settings: &Settings,
    net: &Net,
    before: Option<IpAddr>,
) -> Result<SocketAddr, AgentError> {
    // Ignore loopback, which a previous boot used if the host had no network.
    let before = before.filter(|ip| !ip.is_loopback());
    let at = setup::still_reached_at(settings, net.local_addr(), setup::resolve(&settings.join), before).await;
    match settings.second_address {
        Some(second) if second.is_ipv4() == at.is_ipv4() => Err(AgentError::SameFamily { second, first: at.ip() }),
        Some(_) | None => Ok(at),
    }
}

fn publisher<'a>(settings: &Settings, at: IpAddr, host: &'a BTreeSet<IpAddr>) -> Publisher<'a> {
    let own = [Some(at), settings.second_address].into_iter().flatten();
    let own = own.map(|ip| listen_address(ip, settings.bind.ip())).collect();
    Publisher { setting: settings.publish_on, own, host }
}

/// The addresses of the agent's port for the header of a node at `at`. A public host adds its other IP family, for the
/// peers that have only that one.
pub(crate) fn list_own(settings: &Settings, at: SocketAddr) -> Vec<SocketAddr> {
    let mut own = vec![at];
    if is_public(at.ip()) {
        own.extend(settings.find_other_family(at));
    }
    own
}

/// The host's addresses for the first header of a node at `at`.
pub(crate) fn for_header(settings: &Settings, at: IpAddr) -> HostAddresses {
    publisher(settings, at, &dunlin_host::addresses()).host_addresses()
}

/// The line of `dunlin doctor` about the node's address. `now` is the address that a new agent would choose.
pub(crate) fn check_address(settings: &Settings, at: IpAddr, now: IpAddr) -> CheckRow {
    let row = doctor::address(at, now);
    if at.is_ipv6() && settings.bind.is_ipv4() {
        let seen = format!("this node advertises {at}, but listens on IPv4 only");
        let remedy = format!("restart the agent without --bind, or with --bind '[::]:{}'", settings.bind.port());
        return CheckRow { verdict: Verdict::Fail, seen, remedy, ..row };
    }
    if at != now || dunlin_host::has_address(at) || listen_address(at, settings.bind.ip()) != at {
        return row;
    }
    let remedy = "bring the address back, or correct --advertise and restart the agent".to_owned();
    CheckRow {
        verdict: Verdict::Fail,
        seen: format!("DNS names point to {at}, but no interface has that address"),
        remedy,
        ..row
    }
}

/// The line of `dunlin doctor` about where ports are published.
pub(crate) fn check_publishing(settings: &Settings, at: IpAddr) -> CheckRow {
    let closed = publisher(settings, at, &dunlin_host::addresses()).host_addresses().closed;
    let closed = closed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let (verdict, seen, remedy) = if closed.is_empty() {
        (Verdict::Ok, format!("ports are published according to --publish-on {}", settings.publish_on), "")
    } else {
        (
            Verdict::Warn,
            format!("published ports stay closed on the public addresses {closed}"),
            "start the agent with --publish-on all to open them, or --publish-on private to keep them closed",
        )
    };
    CheckRow { check: "publishing".to_owned(), verdict, seen, remedy: remedy.to_owned() }
}

/// Reports the host's addresses to the core. Returns a new address when the node must move to it, because a new agent
/// would choose it in two polls in a row. A node moves only within its interface, or away from loopback.
pub(crate) async fn watch(settings: &Settings, drivers: Arc<Drivers>, bound: SocketAddr, at: IpAddr) -> IpAddr {
    let mut interface = None;
    let mut successor = None;
    let mut reported = None;
    let mut polls = 0_u32;
    let mut changes = NetworkChanges::subscribe();
    let mut interfaces = Vec::new();
    loop {
        if changes.needs_read() {
            interfaces = dunlin_host::interfaces();
        }
        let addresses: BTreeSet<IpAddr> = interfaces.iter().map(|(_, ip)| *ip).collect();
        interface = interfaces.iter().find(|(_, ip)| *ip == at).map(|(name, _)| name.clone()).or(interface);
        let listens_at = listen_address(at, settings.bind.ip());
        // An address that this host never had is not missing: it may belong to a NAT router in front of the host.
        let is_missing = !dunlin_host::has_address(at) && (interface.is_some() || listens_at == at);
        let before = successor.take();
        if is_missing {
            let beside = interfaces.iter().filter(|(name, _)| Some(name) == interface.as_ref()).map(|(_, ip)| *ip);
            successor = find_successor(settings, bound, at, beside.collect()).await;
        } else if at.is_loopback() {
            successor = find_network_address(settings, bound).await;
        }
        if let Some(next) = successor.filter(|next| before == Some(*next)) {
            tracing::warn!(from = %at, to = %next, "the host's address has changed; the node moves to the new one");
            return next;
        }
        let publisher = publisher(settings, at, &addresses);
        let report = AddressReport {
            addresses: publisher.host_addresses(),
            is_missing,
            listens_at,
            // The successor may be public. It is about to become the node's address, so it is no reason to close ports.
            allows_wildcard: publisher.allows_wildcard() || successor.is_some(),
            bindings: Default::default(),
        };
        if reported.as_ref() != Some(&report) || polls.is_multiple_of(POLLS_PER_CHECK) {
            drivers.report_addresses(report.clone()).await;
            reported = Some(report);
        }
        polls = polls.wrapping_add(1);
        sleep(POLL).await;
    }
}

/// Returns the address in `beside`, the interface's current addresses, that a new agent would choose.
async fn find_successor(settings: &Settings, bound: SocketAddr, at: IpAddr, beside: Vec<IpAddr>) -> Option<IpAddr> {
    // A host gives itself a link-local address while it waits for DHCP.
    let is_alike = |ip: &IpAddr| ip.is_ipv4() == at.is_ipv4() && !dunlin_host::is_link_local(*ip);
    let first = beside.iter().copied().find(is_alike)?;
    let chosen = setup::still_reached_at(settings, bound, setup::resolve(&settings.join), Some(first)).await.ip();
    Some(chosen).filter(|chosen| is_alike(chosen) && beside.contains(chosen))
}

/// Returns the address that a new agent would choose, once the host has a network. After a power cut, a host often
/// boots before its DHCP server.
async fn find_network_address(settings: &Settings, bound: SocketAddr) -> Option<IpAddr> {
    let mut seed = None;
    let resolve = async {
        seed = setup::resolve(&settings.join).await;
        seed
    };
    let chosen = setup::still_reached_at(settings, bound, resolve, None).await.ip();

    // A router announces IPv6 sooner than DHCP answers, and the node would stay in the family that it moves to.
    let is_of_seeds_family = chosen.is_ipv4() == seed.is_none_or(|seed| seed.is_ipv4());
    (is_of_seeds_family && !chosen.is_loopback() && !dunlin_host::is_link_local(chosen)).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn doctor_fails_for_an_advertised_address_that_the_host_lacks_unless_bind_names_another() {
        let verdict = |bind: &str, at: &str| {
            let settings = Settings { bind: bind.parse().unwrap(), ..Settings::of_test(Path::new("none")) };
            check_address(&settings, at.parse().unwrap(), at.parse().unwrap()).verdict
        };
        assert_eq!(verdict("0.0.0.0:7400", "100.127.254.253"), Verdict::Fail);
        assert_eq!(verdict("127.0.0.1:7400", "100.127.254.253"), Verdict::Ok);
        assert_eq!(verdict("0.0.0.0:7400", "127.0.0.1"), Verdict::Ok);
    }

    #[test]
    fn doctor_fails_for_an_ipv6_address_of_an_agent_that_listens_on_ipv4() {
        let at = "::1".parse().unwrap();
        let row = check_address(&Settings::of_test(Path::new("none")), at, at);
        assert_eq!(row.verdict, Verdict::Fail);
        assert_eq!(row.seen, "this node advertises ::1, but listens on IPv4 only");
    }
}
