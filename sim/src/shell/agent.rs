//! Handles the start and the exit of an agent, and what its host's disk and engine tell it.

use dunlin_core::contract::{DriverEvent, HostReport, Input};
use dunlin_gossip::contract::GossipInput;

use crate::world::World;
use crate::world::disk::FULL_RETRY;
use crate::world::event::Event;
use crate::world::net::HostNo;

impl World {
    /// Reports the host's routes and processes to an agent that has just started.
    pub(crate) fn adopt(&mut self, no: HostNo, boot: u32) {
        let host = &mut self.hosts[no as usize];
        if host.boot != boot {
            return;
        }
        host.adopted = boot;
        let found = host.processes.adoptable();
        if let Some(report) = host.network.report.clone() {
            self.feed(no, Input::Routes(Box::new(report)));
        }
        self.feed(no, Input::Driver(DriverEvent::Adopted(found)));
        if self.hosts[no as usize].is_half_dead() {
            self.report_health(no);
        }
    }

    /// Makes a host's drivers tell its agent whether the engine runs and the disk has room.
    pub(crate) fn report_health(&mut self, no: HostNo) {
        let host = &self.hosts[no as usize];
        let report = HostReport { is_disk_full: host.disk.full, ..HostReport::default() };
        for event in [DriverEvent::Drivers(host.drivers()), DriverEvent::Host(report)] {
            self.queue.push(self.now, Event::Report { host: no, boot: host.boot, event });
        }
    }

    /// Completes an fsync of an agent.
    pub(crate) fn synced(&mut self, no: HostNo, sync: u64) {
        let host = &mut self.hosts[no as usize];
        if host.disk.sync != sync || !host.is_up() {
            return;
        }
        if host.disk.full {
            self.faults.count_effect("fill-disks");
            self.queue.push(self.now + FULL_RETRY, Event::Synced { host: no, sync });
            self.feed(no, Input::Gossip(GossipInput::DiskFull));
            return;
        }
        if std::mem::take(&mut host.disk.fails) {
            host.disk.fail(&mut host.rng);
            self.faults.count_effect("fail-syncs");
            let event = GossipInput::PersistFailed("input/output error".to_owned());
            self.feed(no, Input::Gossip(event));
            return;
        }
        let (last, more) = host.disk.finish();
        if more {
            let (sync, after) = host.disk.start(&mut host.rng);
            self.queue.push(self.now + after, Event::Synced { host: no, sync });
        }
        if let Some(seq) = last {
            self.feed(no, Input::Gossip(GossipInput::Persisted(seq)));
        }
    }

    /// Stops an agent but not its host. Unsynced commits are lost, links are reset, and the port refuses traffic.
    pub(crate) fn stop_agent(&mut self, no: HostNo) {
        self.save_last_wanted(no);
        let host = &mut self.hosts[no as usize];
        let Some(node) = host.node.take() else { return };
        host.network.rules(Some(&node), host.power);
        host.past = host.past.plus(&node.counts());
        host.ended = Some(self.now);
        host.boot += 1;
        host.armed = None;
        host.due = None;
        host.disk.crash(&mut host.rng);
        self.answers.clear(no);
        self.data.stalls.insert(no, self.now);
        self.truth.stops_answering(no);
        self.withdrawals.stops_answering(no);
        self.operator.forget(no);
        self.close_join_queue(no);
        self.membership_changed();
        self.drop_links(no);
    }
}
