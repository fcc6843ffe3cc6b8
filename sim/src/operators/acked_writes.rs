//! Acknowledged writes, and the disks that really hold them. This module reads the disks and does not trust replies.

use std::collections::BTreeSet;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::wire::{RecordId, WireVersion};

use crate::check::node_view;
use crate::check::p2_unknown_kinds;
use crate::check::subjects::Subjects;
use crate::operators::stack;
use crate::operators::state::{AckedWrite, WriteScope};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// A disk that was replaced within this time need not hold a write that its node confirmed before the replacement.
const MAX_REPLY_DELAY: Nanos = 10 * SECOND;

impl World {
    /// Records a write that a node has acknowledged.
    pub(crate) fn record_ack(&mut self, by: HostNo, hlc: u64, about: WriteScope, durable_on: &[NodeId]) {
        let Some(node) = self.hosts[by as usize].node.get() else { return };
        let is_of_next = node.gossip().declared_by(self.hosts[by as usize].id) >= WireVersion::NEXT;
        let mut write = AckedWrite::new(by, node_view::author(node), hlc, about);
        let is_staged =
            node_view::siblings(node, &RecordId::wave(&stack())).iter().any(|record| write.wrote_it(record));
        if is_staged {
            let staged = write.services.iter().map(RecordId::staged);
            write.registers = core::iter::once(RecordId::wave(&stack())).chain(staged).collect();
            self.faults.count_effect("waves");
        }
        let is_deleted = |register: &&RecordId| {
            node_view::siblings(node, register).iter().any(|it| write.wrote_it(it) && it.payload().is_none())
        };
        write.deleted = write.registers.iter().filter(is_deleted).cloned().collect();
        if is_of_next && !write.services.is_empty() {
            write.registers.push(p2_unknown_kinds::register());
            self.faults.count_effect("unknown-kinds");
        }
        self.check_acked_write(write, durable_on);
    }

    /// Checks that an acknowledged write is on the disks that the reply names, and keeps it for the final check.
    pub(crate) fn check_acked_write(&mut self, mut write: AckedWrite, durable_on: &[NodeId]) {
        let by = write.by;
        let hlc = write.hlc;
        if durable_on.first() != Some(&self.hosts[by as usize].id) {
            let detail = format!("host {by} acknowledges a write that is not on its own disk: {durable_on:?}");
            self.violation("p2-durability", Subjects::of_hosts([by]), detail);
        }
        let distinct: BTreeSet<&NodeId> = durable_on.iter().collect_set();
        if distinct.len() != durable_on.len() {
            let detail = format!("host {by} lists a node twice among the disks of a write: {durable_on:?}");
            self.violation("p2-durability", Subjects::of_hosts([by]), detail);
        }
        for id in durable_on {
            let Some(no) = self.by_id.get(id).copied() else { continue };
            let host = &mut self.hosts[no as usize];
            if write.is_on(host) {
                write.holders.insert(no);
            } else if host.disk_replaced + MAX_REPLY_DELAY < self.now || host.disk_replaced == 0 {
                let detail =
                    format!("host {by} acknowledges {hlc} as durable on host {no}, whose disk does not hold it");
                self.violation("p2-durability", Subjects::of_hosts([by, no]), detail);
            }
        }
        self.operator.acked_writes.push(write);
    }

    /// Records that a disk was replaced, and recounts which disks hold each acknowledged write.
    pub(crate) fn disk_replaced(&mut self, no: HostNo) {
        self.hosts[no as usize].disk_replaced = self.now;
        self.count_holders();
    }

    /// Reads all disks to find the holders of each acknowledged write.
    pub(crate) fn count_holders(&mut self) {
        let Self { hosts, operator, .. } = self;
        for write in &mut operator.acked_writes {
            write.holders = hosts.iter_mut().filter_map(|host| write.is_on(host).then_some(host.no)).collect_set();
        }
    }
}
