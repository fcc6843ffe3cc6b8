//! This node's part in the records of floating addresses.

use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::FloatingStatus;
use dunlin_network::floating::Change;

use super::Node;
use crate::contract::{FloatingReport, NetworkEvent};
use crate::network::floating::held_by;
use crate::text::mac_text;

impl Node {
    /// Logs the addresses that another node holds, and did not hold `before`.
    pub(crate) fn log_new_owner(&mut self, node: NodeId, before: &[IpAddr]) {
        for address in held_by(&self.view, node).into_iter().filter(|address| !before.contains(address)) {
            self.log.node(node, NetworkEvent::AddressMoved { address });
        }
    }

    /// Logs what the elections have decided, and publishes their state.
    pub(crate) fn on_floating(&mut self, report: FloatingReport) {
        for (address, change) in report.changes {
            let event = match change {
                Change::Taken(why) => NetworkEvent::AddressTaken { address, why },
                Change::Released(why) => NetworkEvent::AddressReleased { address, why },
            };
            self.log.node(self.me, event);
        }
        let before = core::mem::replace(&mut self.config.header.floating, report.statuses);
        for (&address, status) in self.config.header.floating.iter().filter(|(at, it)| before.get(at) != Some(it)) {
            let event = match status {
                FloatingStatus::Owner | FloatingStatus::HookRunning => continue,
                FloatingStatus::HookFailed(error) => NetworkEvent::HookFailed { address, error: error.clone() },
                FloatingStatus::InUse(mac) => NetworkEvent::AddressInUse { address, mac: mac_text(*mac) },
                FloatingStatus::Failed(error) => NetworkEvent::AddressNotTaken { address, error: error.clone() },
            };
            self.log.node(self.me, event);
        }
        if before != self.config.header.floating {
            self.republish_header();
        }
    }
}
