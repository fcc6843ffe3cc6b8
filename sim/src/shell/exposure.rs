//! Tells each node how other sites see it. A real agent learns that from its peers.

use dunlin_core::contract::Input;
use dunlin_gossip::model::Exposure;

use crate::scenario::SiteKind;
use crate::world::World;
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos};

/// The time from the first packet of a peer at another site until the agent knows its exposure.
const LEARNING_TIME: Nanos = 500 * MS;

impl World {
    /// The exposure that a host's agent would learn. A host that advertises a public address has none.
    fn find_exposure(&self, no: HostNo) -> Exposure {
        let Some(internet) = &self.net.internet else { return Exposure::default() };
        let location = internet.locate(no);
        if location.kind == SiteKind::Public {
            return Exposure::default();
        }
        let neighbour = self.hosts.iter().find(|host| host.no != no && !internet.are_apart(no, host.no));
        Exposure {
            outside: Some(location.outside.into()),
            is_reached: location.is_entry(),
            neighbour: neighbour.map(|host| host.id),
        }
    }

    /// Gives each host the exposure that it has learnt before time 0, in a cluster that has run for long.
    pub(super) fn recall_exposures(&mut self) {
        if (0..self.host_count()).any(|no| self.net.are_apart(0, no)) {
            for no in 0..self.host_count() {
                self.hosts[no as usize].exposure = self.find_exposure(no);
            }
        }
    }

    /// Lets an agent learn its exposure soon, if the peer that it has just heard is its first at another site.
    pub(super) fn hear_peer(&mut self, no: HostNo, peer: HostNo) {
        if !self.net.are_apart(no, peer) {
            return;
        }
        let host = &mut self.hosts[no as usize];
        if host.exposed_boot != host.boot {
            host.exposed_boot = host.boot;
            self.queue.push(self.now + LEARNING_TIME, Event::Exposed { host: no, boot: host.boot });
        }
    }

    /// Tells an agent its exposure. Later agents of the host start with it.
    pub(super) fn report_exposure(&mut self, no: HostNo, boot: u32) {
        let exposure = self.find_exposure(no);
        let host = &mut self.hosts[no as usize];
        if host.boot == boot && host.exposure != exposure {
            host.exposure = exposure;
            self.feed(no, Input::Exposure(exposure));
        }
    }
}
