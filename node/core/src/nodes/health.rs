//! Finds the faults of this node's host, and makes its replicas leave if a fault lasts.
//!
//! The node publishes its faults in its header, which keeps new replicas away at once. After [`MOVE_AFTER`] it sets
//! `must_move` on each affected allocation that can safely run elsewhere. These then move as in a drain: each stops
//! only once it has a successor. A replica that writes data is never marked, so it never gets a second writer.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::DiskStall;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, DriverKind, HostFault, HostFaults, NodeHeader, RestartCondition};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId};

use crate::allocation::host_faults::MOVE_AFTER;
use crate::allocation::{OwnAllocation, OwnAllocations};
use crate::contract::HostReport;
use crate::view::View;

/// Tracks the faults of this node's host.
#[derive(Debug, Default)]
pub(crate) struct HostHealth {
    report: HostReport,
    /// True if this boot or an earlier one had a container engine.
    had_engine: bool,
    /// For each current fault, when replicas start to leave. `None` once that time has come.
    moves_at: BTreeMap<HostFault, Option<Instant>>,
    /// The faults of the previous boot, until the first update.
    inherited: HostFaults,
}

impl HostHealth {
    /// Continues from the header of the previous boot.
    pub(crate) fn new(gossip: &Gossip, me: NodeId) -> Self {
        let Some(before) = gossip.state().value(&RecordId::header(me)).and_then(Record::header) else {
            return Self::default();
        };
        let had_engine =
            before.drivers.contains(&DriverKind::Docker) || before.faults.contains_key(&HostFault::EngineDown);
        Self { had_engine, inherited: before.faults.clone(), ..Self::default() }
    }

    pub(crate) const fn set_report(&mut self, report: HostReport) {
        self.report = report;
    }

    /// When replicas must start to leave.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.moves_at.values().flatten().copied().min()
    }

    /// Returns the faults that the header should have now.
    pub(crate) fn update(
        &mut self,
        header: &NodeHeader,
        stall: Option<DiskStall>,
        now: Instant,
        wall: Wall,
    ) -> HostFaults {
        let has_engine = header.drivers.contains(&DriverKind::Docker);
        self.had_engine = has_engine || (self.had_engine && !self.report.is_engine_disabled);
        let is_disk_full = self.report.is_disk_full || stall == Some(DiskStall::Full);
        let findings = [
            (HostFault::EngineDown, self.had_engine && !has_engine),
            (HostFault::DiskFull, is_disk_full),
            (HostFault::DiskHung, stall == Some(DiskStall::Hung)),
            (HostFault::EngineDiskFull, self.report.is_engine_disk_full && !is_disk_full),
        ];
        let inherited = core::mem::take(&mut self.inherited);
        let mut faults = HostFaults::new();
        for (fault, _) in findings.into_iter().filter(|(_, is_found)| *is_found) {
            faults.insert(fault, *header.faults.get(&fault).or_else(|| inherited.get(&fault)).unwrap_or(&wall));
            self.moves_at.entry(fault).or_insert(Some(now + MOVE_AFTER)).take_if(|at| *at <= now);
        }
        self.moves_at.retain(|fault, _| faults.contains_key(fault));
        faults
    }

    /// Selects the allocations that have to leave.
    pub(crate) fn select_leaving(&self, view: &View, owned: &OwnAllocations) -> BTreeSet<AllocId> {
        if self.moves_at.is_empty() || planted(Bug::FaultedHostKeeps) {
            return BTreeSet::new();
        }
        let live = owned.iter().filter(|(_, own)| own.record.phase.is_live());
        let (movable, staying): (Vec<_>, Vec<_>) = live.partition(|(_, own)| may_leave(view, own));
        // A replica stops with its peer, so the peers of those that stay must stay too.
        let needed = owned.find_peers(staying.into_iter().map(|(_, own)| own).collect());
        movable.into_iter().filter(|(id, own)| self.is_due(own) && !needed.contains(id)).map(|(id, _)| *id).collect()
    }

    /// True if a fault has affected an allocation for long enough. One that an earlier boot marked does not wait again.
    fn is_due(&self, own: &OwnAllocation) -> bool {
        let Some(spec) = own.spec() else { return false };
        let mut affecting = self.moves_at.iter().filter(|(fault, _)| fault.affects(&spec.workload));
        affecting.any(|(_, at)| at.is_none() || own.record.must_move)
    }
}

/// True if a successor may start beside an allocation: it has no data here, and its policy allows a second run.
fn may_leave(view: &View, own: &OwnAllocation) -> bool {
    let may_restart = own.spec().is_some_and(|spec| spec.restart.condition != RestartCondition::None);
    may_restart && own.is_movable() && own.written_volumes(view).is_empty()
}
