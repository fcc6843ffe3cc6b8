//! Handles the start and the exit of an agent on its host.

use dunlin_core::contract::{DriverEvent, Input};

use crate::world::World;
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
        (host.armed, host.due) = (None, None);
        host.disk.crash(&mut host.rng);
        self.answers.clear(no);
        self.truth.stops_answering(no);
        self.withdrawals.stops_answering(no);
        self.operator.forget(no);
        self.close_join_queue(no);
        self.membership_changed();
        self.drop_links(no);
    }
}
