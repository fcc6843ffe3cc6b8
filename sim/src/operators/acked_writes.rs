//! Acknowledged writes, and the disks that really hold them. This module reads the disks and does not trust replies.

use std::collections::BTreeSet;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, NodeId};
use dunlin_gossip::model::ServiceKey;
use dunlin_gossip::wire::{Record, RecordId, WireVersion, codec};

use crate::check::node_view;
use crate::check::p2_unknown_kinds;
use crate::check::subjects::Subjects;
use crate::operators::stack;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// A disk that was replaced within this time need not hold a write that its node confirmed before the replacement.
const MAX_REPLY_DELAY: Nanos = 10 * SECOND;

/// The subjects of a write.
#[derive(Clone, Debug)]
pub(crate) struct WriteScope {
    pub(crate) services: Vec<ServiceKey>,
    /// Services for which only the rollout record is written.
    pub(crate) rollouts: Vec<ServiceKey>,
    /// The node that an order is about, if the write is an order.
    pub(crate) orders: Option<NodeId>,
    /// True if the writing node would drop fields that it does not know.
    pub(crate) drops: bool,
    /// The versions that a deploy replaces at the node that accepts it.
    pub(crate) replaces: Vec<(ServiceKey, u64)>,
}

impl WriteScope {
    pub(crate) const fn services(services: Vec<ServiceKey>) -> Self {
        Self { services, rollouts: Vec::new(), orders: None, drops: false, replaces: Vec::new() }
    }

    pub(crate) fn rollout(service: ServiceKey) -> Self {
        Self { rollouts: vec![service], ..Self::services(Vec::new()) }
    }
}

/// A write that a node has acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct AckedWrite {
    pub(crate) hlc: u64,
    pub(crate) by: HostNo,
    /// The node and generation that wrote it.
    author: Actor,
    /// The services that it wrote; none for a removal.
    pub(crate) services: Vec<ServiceKey>,
    /// The versions that it replaced, if it is a deploy.
    pub(crate) replaces: Vec<(ServiceKey, u64)>,
    /// The registers that it wrote.
    pub(crate) registers: Vec<RecordId>,
    /// The hosts whose disks are known to hold it. Others may hold it too.
    pub(crate) holders: BTreeSet<HostNo>,
}

impl AckedWrite {
    /// Creates an entry that covers the registers of all subjects of the write.
    pub(crate) fn new(by: HostNo, author: Actor, hlc: u64, about: WriteScope) -> Self {
        let WriteScope { services, rollouts, orders, replaces, .. } = about;
        let is_of_stack = rollouts.is_empty() && orders.is_none();
        let whole = is_of_stack.then(|| RecordId::stack(&stack()));
        let rollouts = rollouts.iter().map(RecordId::rollout);
        let orders = orders.map(RecordId::node_orders);
        let named = services.iter().map(RecordId::service);
        let registers = whole.into_iter().chain(named).chain(rollouts).chain(orders).collect();
        Self { hlc, by, author, services, replaces, registers, holders: BTreeSet::new() }
    }

    /// True if these records include the write, or a later one whose author had seen it.
    pub(crate) fn is_among(&self, siblings: &[Record]) -> bool {
        siblings.iter().filter_map(Record::context).any(|context| {
            let is_named = context.seen.iter().any(|(by, hlc)| *by == self.author && *hlc >= self.hlc);
            is_named || Hlc(self.hlc).hour() < context.below
        })
    }

    /// True if the record belongs to this write.
    pub(crate) fn wrote_it(&self, record: &Record) -> bool {
        record.author() == Some(self.author) && record.hlc().0 == self.hlc
    }

    fn is_on(&self, host: &mut Host) -> bool {
        self.registers.iter().all(|register| self.is_among(&host.disk.image.siblings(&codec::encode(register))))
    }
}

impl World {
    /// Records a write that a node has acknowledged.
    pub(crate) fn record_ack(&mut self, by: HostNo, hlc: u64, about: WriteScope, durable_on: &[NodeId]) {
        let Some(node) = self.hosts[by as usize].node.as_ref() else { return };
        let is_of_next = node.gossip().declared_by(self.hosts[by as usize].id) >= WireVersion::NEXT;
        let mut write = AckedWrite::new(by, node_view::author(node), hlc, about);
        let is_staged =
            node_view::siblings(node, &RecordId::wave(&stack())).iter().any(|record| write.wrote_it(record));
        if is_staged {
            let staged = write.services.iter().map(RecordId::staged);
            write.registers = core::iter::once(RecordId::wave(&stack())).chain(staged).collect();
            self.faults.count_effect("waves");
        }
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
        let distinct: BTreeSet<&NodeId> = durable_on.iter().collect();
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
            write.holders = hosts.iter_mut().filter_map(|host| write.is_on(host).then_some(host.no)).collect();
        }
    }
}
