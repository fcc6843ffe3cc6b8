//! The requests that operators wait for, and the writes that nodes have acknowledged to them.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{Rejection, RequestId};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, NodeId};
use dunlin_gossip::model::{AllocId, ServiceKey, VolumeName};
use dunlin_gossip::wire::{Record, RecordId, codec};

use crate::operators::stack;
use crate::world::host::Host;
use crate::world::join_queue::JoinQueue;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

#[derive(Debug)]
pub(super) enum Pending {
    Write {
        host: HostNo,
        word: &'static str,
        about: WriteScope,
        asked: Nanos,
    },
    Admit {
        seed: HostNo,
        newcomer: HostNo,
    },
    Removal {
        host: HostNo,
        about: HostNo,
    },
    /// An order about data. It may give a volume a new home.
    Data {
        host: HostNo,
        word: &'static str,
        new_home: Option<(VolumeName, NodeId)>,
    },
    /// A write whose reply does not matter: a write loop or a poison record.
    Loop {
        host: HostNo,
    },
}

/// The shared state of all operators.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    pub(super) requests: u64,
    pub(crate) versions: u64,
    pub(super) pending: BTreeMap<u64, Pending>,
    /// The join queue of each seed.
    pub(crate) join_queues: BTreeMap<HostNo, JoinQueue>,
    /// The hosts that have ever had a node order.
    pub(crate) ordered: BTreeSet<HostNo>,
    /// The allocations that have to move because of an operator's order.
    pub(super) displaced: BTreeSet<AllocId>,
    /// Acknowledged writes, in order of acknowledgement.
    pub(crate) acked_writes: Vec<AckedWrite>,
    /// Writes that were refused or timed out.
    pub(crate) refused: Vec<Rejection>,
}

impl Operator {
    /// Drops the pending requests of a host whose agent has exited.
    pub(crate) fn forget(&mut self, host: HostNo) {
        self.pending.retain(|_, pending| match pending {
            Pending::Write { host: asked, .. }
            | Pending::Admit { seed: asked, .. }
            | Pending::Removal { host: asked, .. }
            | Pending::Data { host: asked, .. }
            | Pending::Loop { host: asked } => *asked != host,
        });
    }

    /// Allocates the next version of the stack.
    pub(crate) const fn next_version(&mut self) -> u64 {
        self.versions += 1;
        self.versions
    }

    /// True once the stack has been deployed.
    pub(crate) const fn has_deployed(&self) -> bool {
        self.versions > 0
    }

    pub(super) fn ask(&mut self, pending: Pending) -> RequestId {
        self.requests += 1;
        self.pending.insert(self.requests, pending);
        RequestId(self.requests)
    }
}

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
    /// Those of them that it deleted.
    pub(crate) deleted: Vec<RecordId>,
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
        Self { hlc, by, author, services, replaces, registers, deleted: Vec::new(), holders: BTreeSet::new() }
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

    pub(super) fn is_on(&self, host: &mut Host) -> bool {
        self.registers.iter().all(|register| self.is_among(&host.disk.image.siblings(&codec::encode(register))))
    }
}
