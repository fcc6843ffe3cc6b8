//! The network between sites: their uplinks, and the relay that carries the packets between two NATs.
//!
//! Differences from reality: all pairs of hosts use one relay, and a NAT keeps its mappings for ever.

use std::collections::BTreeSet;

use crate::scenario::{Location, SiteLayout};
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// The time that hosts take to notice that their relay has changed, and to meet at the new one.
pub(crate) const RELAY_GAP: Nanos = 2 * SECOND;

/// The state of the network between sites.
#[derive(Debug)]
pub(crate) struct Internet {
    /// One-way latencies between two sites.
    pub(crate) latency: Vec<Nanos>,
    locations: Vec<Location>,
    /// The sites whose uplink is cut.
    offline: BTreeSet<u32>,
    /// The host that relays, or will once the gap is over.
    pub(crate) relay: Option<HostNo>,
    /// When the gap after a change of the relay ends. `None` once it has ended.
    pub(crate) gap_until: Option<Nanos>,
}

impl Internet {
    pub(crate) fn new(layout: &SiteLayout, hosts: u32) -> Self {
        let locations: Vec<Location> = (0..hosts).map(|no| layout.locate(no)).collect();
        let relay = (0..hosts).find(|no| locations[*no as usize].is_entry());
        Self { latency: layout.latency.clone(), locations, offline: BTreeSet::new(), relay, gap_until: None }
    }

    pub(crate) fn locate(&self, host: HostNo) -> Location {
        self.locations[host as usize]
    }

    /// The hosts that the internet reaches while their uplink works.
    pub(crate) fn entries(&self) -> impl Iterator<Item = HostNo> {
        (0..).zip(&self.locations).filter(|(_, location)| location.is_entry()).map(|(no, _)| no)
    }

    /// True if two hosts are at different sites.
    pub(crate) fn are_apart(&self, a: HostNo, b: HostNo) -> bool {
        self.locate(a).site != self.locate(b).site
    }

    /// True if two hosts are behind different NATs, so that neither can reach the other directly.
    pub(crate) fn needs_relay(&self, a: HostNo, b: HostNo) -> bool {
        self.are_apart(a, b) && !self.locate(a).is_entry() && !self.locate(b).is_entry()
    }

    /// True if the uplink of a host's site works.
    pub(crate) fn is_online(&self, host: HostNo) -> bool {
        !self.offline.contains(&self.locate(host).site)
    }

    /// True if a cut uplink separates two hosts.
    pub(crate) fn lacks_uplink(&self, a: HostNo, b: HostNo) -> bool {
        self.are_apart(a, b) && !(self.is_online(a) && self.is_online(b))
    }

    /// The relay, if there is one and it carries packets.
    pub(crate) const fn working_relay(&self) -> Option<HostNo> {
        if self.gap_until.is_some() { None } else { self.relay }
    }

    /// Cuts the uplinks of the sites of these hosts.
    pub(crate) fn cut_uplinks(&mut self, hosts: &[HostNo]) {
        for host in hosts {
            let site = self.locate(*host).site;
            self.offline.insert(site);
        }
    }

    /// Mends the uplinks of the sites of these hosts.
    pub(crate) fn mend_uplinks(&mut self, hosts: &[HostNo]) {
        for host in hosts {
            let site = self.locate(*host).site;
            self.offline.remove(&site);
        }
    }

    pub(crate) fn mend_all_uplinks(&mut self) {
        self.offline.clear();
    }
}
