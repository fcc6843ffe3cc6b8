//! Moves the relay between NAT sites when a fault hits its host, or a fault ends.

use std::cmp::Reverse;

use crate::world::World;
use crate::world::event::Event;
use crate::world::internet::RELAY_GAP;
use crate::world::net::HostNo;

impl World {
    /// Chooses the running entry that reaches the most hosts behind NATs. The present relay wins a tie.
    fn choose_relay(&self) -> Option<HostNo> {
        let internet = self.net.internet.as_ref()?;
        let count_clients = |entry: HostNo| {
            let behind_nat = (0..self.host_count()).filter(|no| !internet.locate(*no).is_entry());
            behind_nat.filter(|no| !self.net.is_partitioned(entry, *no)).count()
        };
        let running = internet.entries().filter(|no| self.hosts[*no as usize].is_on);
        let ranks = running.map(|no| (count_clients(no), internet.relay == Some(no), Reverse(no)));
        let (clients, _, Reverse(best)) = ranks.max()?;
        (clients > 0).then_some(best)
    }

    /// Changes the relay if another host suits better. Returns true if it has changed.
    pub(super) fn update_relay(&mut self) -> bool {
        let chosen = self.choose_relay();
        let Some(internet) = self.net.internet.as_mut().filter(|internet| internet.relay != chosen) else {
            return false;
        };
        internet.relay = chosen;
        internet.gap_until = Some(self.now + RELAY_GAP);
        self.queue.push(self.now + RELAY_GAP, Event::RelayGapEnds);
        self.net.forget_connectivity();
        true
    }

    /// Updates the relay and the links through it after a host has gone on or off.
    pub(super) fn follow_power_change(&mut self) {
        if self.update_relay() {
            self.cuts_changed();
        }
    }

    /// Lets packets pass through the new relay, unless the relay has changed again.
    pub(crate) fn end_relay_gap(&mut self) {
        let now = self.now;
        let Some(internet) = self.net.internet.as_mut().filter(|internet| internet.gap_until == Some(now)) else {
            return;
        };
        internet.gap_until = None;
        self.net.forget_connectivity();
        self.cuts_changed();
    }
}
