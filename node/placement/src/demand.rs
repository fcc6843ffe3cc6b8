//! Caches, for one plan, the nodes that may still have room for each distinct demand.
//!
//! Many specifications request the same resources from the same eligible nodes. Free room normally only shrinks during
//! a plan, so a node that is too full for a demand need not be checked again. Once most nodes are full, the demand gets
//! a smaller index of the remaining ones. The [ledger](super::ledger) tracks the free room itself.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::model::{DeviceRequest, ServiceSpec};

use super::eligible::RankIndex;
use super::room::Room;

/// The most demands that have their own index at a time. Each index can hold all nodes.
const MAX_FILTERED: usize = 64;

/// The resources and devices that specifications request from one set of eligible nodes.
#[derive(Debug)]
struct Demand<'a> {
    eligible: usize,
    devices: &'a [DeviceRequest],
    /// The eligible nodes that may still have room. It is set once most nodes are too full.
    with_room: Option<RankIndex>,
}

/// The distinct demands of a plan.
#[derive(Debug, Default)]
pub(super) struct Demands<'a> {
    all: Vec<Demand<'a>>,
    /// Indexes into `all`, by eligible set and requested resources.
    known: BTreeMap<(usize, [u64; 4]), Vec<usize>>,
    /// How many demands have their own index.
    indexed: usize,
}

impl<'a> Demands<'a> {
    /// Returns the id of a specification's demand, and registers the demand if it is new.
    pub(super) fn register(&mut self, eligible: usize, spec: &'a ServiceSpec) -> usize {
        let Room { base, further } = Room::needed(spec);
        let devices = spec.placing.devices.as_slice();
        let key = (eligible, [base.cpu_milli, base.memory_bytes, further.pids, further.disk_bytes]);
        let alike = self.known.entry(key).or_default();
        let is_same = |number: &usize| self.all.get(*number).is_some_and(|demand| demand.devices == devices);
        if let Some(number) = alike.iter().copied().find(is_same) {
            return number;
        }
        alike.push(self.all.len());
        self.all.push(Demand { eligible, devices, with_room: None });
        self.all.len() - 1
    }

    /// The eligible set of a demand, and its index of nodes with room if it has one.
    pub(super) fn get(&self, number: usize) -> Option<(usize, Option<&RankIndex>)> {
        self.all.get(number).map(|demand| (demand.eligible, demand.with_room.as_ref()))
    }

    /// Records that only these nodes may still have room for a demand.
    pub(super) fn set_index(&mut self, number: usize, with_room: RankIndex) {
        if self.indexed >= MAX_FILTERED {
            self.clear_indexes();
        }
        if let Some(demand) = self.all.get_mut(number) {
            self.indexed += usize::from(demand.with_room.replace(with_room).is_none());
        }
    }

    /// Drops all indexes. The ledger calls this when room becomes free.
    pub(super) fn clear_indexes(&mut self) {
        if self.indexed > 0 {
            for demand in &mut self.all {
                demand.with_room = None;
            }
            self.indexed = 0;
        }
    }
}
