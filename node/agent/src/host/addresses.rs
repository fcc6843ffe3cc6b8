//! The address at which other nodes reach this one, and the watch over the host's addresses while the agent runs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::AddressReport;
use dunlin_gossip::model::HostAddresses;
use dunlin_net::Net;
use tokio::time::sleep;

use crate::api::types::{CheckRow, Verdict};
use crate::driver::{Drivers, Publisher, listened_at};
use crate::error::AgentError;
use crate::host;
use crate::identity::setup;
use crate::settings::Settings;
use crate::status::doctor;

/// How often the host's addresses are read.
const LOOK: Duration = Duration::from_secs(2);
/// Containers are checked at every so manieth look although no address changed: one may have been starting meanwhile.
const LOOKS_PER_CHECK: u32 = 15;

/// Where other nodes reach this one; the second address, if it has one, is of the other family. `before` is where the
/// node was last.
pub(crate) async fn reached_at(
    settings: &Settings,
    net: &Net,
    before: Option<IpAddr>,
) -> Result<SocketAddr, AgentError> {
    // Loopback is where a boot without any network was.
    let before = before.filter(|ip| !ip.is_loopback());
    let at = setup::still_reached_at(settings, net.local_addr(), setup::resolve(&settings.join), before).await;
    match settings.second_address {
        Some(second) if second.is_ipv4() == at.is_ipv4() => Err(AgentError::SameFamily { second, first: at.ip() }),
        Some(_) | None => Ok(at),
    }
}

fn publisher<'a>(settings: &Settings, at: IpAddr, host: &'a BTreeSet<IpAddr>) -> Publisher<'a> {
    let own = [Some(at), settings.second_address].into_iter().flatten();
    let own = own.map(|ip| listened_at(ip, settings.bind.ip())).collect();
    Publisher { setting: settings.publish_on, own, host }
}

/// The host's addresses for the first header of a node at this address.
pub(crate) fn for_header(settings: &Settings, at: IpAddr) -> HostAddresses {
    publisher(settings, at, &host::addresses()).host_addresses()
}

/// The line of `dunlin doctor` about the node's address. `now` is the address that a new agent would choose.
pub(crate) fn check_address(settings: &Settings, at: IpAddr, now: IpAddr) -> CheckRow {
    let row = doctor::address(at, now);
    if at != now || host::has_address(at) || listened_at(at, settings.bind.ip()) != at {
        return row;
    }
    let remedy = "bring the address back, or correct --advertise and restart the agent".to_owned();
    CheckRow { verdict: Verdict::Fail, seen: format!("names lead to {at}, which no interface has"), remedy, ..row }
}

/// The line of `dunlin doctor` about where ports are published.
pub(crate) fn check_publishing(settings: &Settings, at: IpAddr) -> CheckRow {
    let closed = publisher(settings, at, &host::addresses()).host_addresses().closed;
    let closed = closed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let (verdict, seen, remedy) = match closed.is_empty() {
        true => (Verdict::Ok, format!("ports are published as --publish-on {} says", settings.publish_on), ""),
        false => (
            Verdict::Warn,
            format!("published ports stay closed on the public addresses {closed}"),
            "start the agent with --publish-on all to open them, or --publish-on private to keep it so",
        ),
    };
    CheckRow { check: "publishing".to_owned(), verdict, seen, remedy: remedy.to_owned() }
}

/// Reports the host's addresses to the core. Returns the new address once the node has to move to it: the interface that
/// had the node's address has another one instead, for two looks in a row, and a new agent would choose that one.
pub(crate) async fn watch(settings: &Settings, drivers: Arc<Drivers>, bound: SocketAddr, at: IpAddr) -> IpAddr {
    let (mut interface, mut successor, mut reported) = (None, None, None);
    let mut looks = 0_u32;
    loop {
        let interfaces = host::interfaces();
        let addresses: BTreeSet<IpAddr> = interfaces.iter().map(|(_, ip)| *ip).collect();
        interface = interfaces.iter().find(|(_, ip)| *ip == at).map(|(name, _)| name.clone()).or(interface);
        let listens_at = listened_at(at, settings.bind.ip());
        // An address that this host never had may be that of a router in front of it.
        let is_missing = !host::has_address(at) && (interface.is_some() || listens_at == at);
        let before = successor.take();
        if is_missing {
            let beside = interfaces.iter().filter(|(name, _)| Some(name) == interface.as_ref()).map(|(_, ip)| *ip);
            successor = find_successor(settings, bound, at, beside.collect()).await;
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
            // The successor may be public. It is about to be the node's own, and no reason to close anything.
            allows_wildcard: publisher.allows_wildcard() || successor.is_some(),
            bindings: Default::default(),
        };
        if reported.as_ref() != Some(&report) || looks.is_multiple_of(LOOKS_PER_CHECK) {
            drivers.report_addresses(report.clone()).await;
            reported = Some(report);
        }
        looks = looks.wrapping_add(1);
        sleep(LOOK).await;
    }
}

/// Of the addresses that the node's interface has now, the one that a new agent would choose.
async fn find_successor(settings: &Settings, bound: SocketAddr, at: IpAddr, beside: Vec<IpAddr>) -> Option<IpAddr> {
    // A host gives itself a link-local address while it waits for DHCP.
    let is_alike = |ip: &IpAddr| ip.is_ipv4() == at.is_ipv4() && !host::is_link_local(*ip);
    let first = beside.iter().copied().find(is_alike)?;
    let chosen = setup::still_reached_at(settings, bound, setup::resolve(&settings.join), Some(first)).await.ip();
    Some(chosen).filter(|chosen| is_alike(chosen) && beside.contains(chosen))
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
}
