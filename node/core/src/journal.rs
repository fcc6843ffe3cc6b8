//! Keeps data for viewers of the cluster: recent crashes, since when nodes are absent, and which records changed.
//!
//! No decision reads the journal, and it is in memory only. A node keeps none unless its shell asks for it, so that
//! thousands of simulated nodes do not pay for it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, ServiceKey, StackName};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{ActualKind, Class, DesiredKind, RecordId};

use crate::allocation::ending::is_lease_stop;
use crate::view::{Change, service_key};

/// A crash that follows the previous one within this time continues its series. The number is a guess, well
/// above the longest delay between two runs.
const SERIES_GAP: Duration = Duration::from_secs(300);
/// The most allocations whose crashes are remembered (a guess).
const MAX_CRASHED: usize = 4_096;
/// Beyond this many changed allocations or services, everything counts as changed (a guess).
const MAX_TOUCHED: usize = 16_384;

/// A series of crashes of one allocation.
#[derive(Clone, Debug)]
pub(crate) struct Crashes {
    pub(crate) first: Wall,
    pub(crate) last: Wall,
    pub(crate) count: u32,
    /// How the last run ended. The allocation's record loses this text as soon as the next run is ready.
    pub(crate) detail: String,
}

/// The parts of the cluster that changed since the last [`Node::take_touched`].
///
/// [`Node::take_touched`]: crate::Node::take_touched
#[derive(Clone, Debug, Default)]
pub struct Touched {
    pub(crate) everything: bool,
    pub(crate) allocations: BTreeSet<(NodeId, AllocId)>,
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Services whose replicas' progress changed.
    pub(crate) services: BTreeSet<ServiceKey>,
    /// Services whose desired state changed, which may show in each of their allocations.
    pub(crate) redefined: BTreeSet<ServiceKey>,
    pub(crate) stacks: BTreeSet<StackName>,
    /// True if a register changed that can hold a conflict, or that describes data.
    pub(crate) registers: bool,
}

impl Touched {
    pub(crate) fn is_empty(&self) -> bool {
        !(self.everything || self.registers)
            && self.allocations.is_empty()
            && self.nodes.is_empty()
            && self.services.is_empty()
            && self.redefined.is_empty()
            && self.stacks.is_empty()
    }

    fn add_record(&mut self, id: &RecordId) {
        match id.class {
            Class::ManyWriters => self.add_desired(id),
            Class::OneWriter => self.add_actual(id),
            Class::GrowOnly => {}
        }
    }

    fn add_desired(&mut self, id: &RecordId) {
        use DesiredKind::*;
        match DesiredKind::of(id) {
            Some(Finish | Failure | Incident | Secret | Provenance | User | Audit | HostName | Update) => return,
            Some(OriginalContent | LastImage | FirstHosts) => return,
            Some(Voters | FloatingAddress | PublicZone) => {
                self.everything = true;
                return;
            }
            Some(NodeOrders) => self.nodes.extend(id.orders_node()),
            Some(Service | Stopped | Sizing) => self.redefined.extend(service_key(&id.key)),
            Some(Stack | Wave) => {
                self.stacks.extend(core::str::from_utf8(&id.key).ok().and_then(|key| StackName::new(key).ok()));
            }
            Some(Token | Staged | Rollout | Revision | Volume | DataMove | Origin | RegistryLogin) => {}
            Some(DataGroup | Protection | OldData | Succession | NotifyTarget | NotifyStatus) => {}
            Some(RouteSettings | Credential | SiteCertificate | CertificateOrder | BackupTarget | BackupStatus) => {}
            Some(NetworkPools | VirtualAddress | RestingSubnet | Access) | None => {}
        }
        self.registers = true;
    }

    fn add_actual(&mut self, id: &RecordId) {
        use ActualKind::*;
        match ActualKind::of(id) {
            Some(Allocation) => self.allocations.extend(id.writer().zip(id.alloc_id())),
            Some(Header) => self.nodes.extend(id.writer()),
            Some(Refusal) => self.redefined.extend(refused_service(id)),
            Some(Hours | Away | Declared | Verdict | Missed | Accepted | Promised | EpochLimit) | None => {}
        }
    }
}

/// The service of a refusal record, whose key is the node's id followed by `stack/service.slot`.
fn refused_service(id: &RecordId) -> Option<ServiceKey> {
    let replica = core::str::from_utf8(id.key.get(size_of::<NodeId>()..)?).ok()?;
    service_key(replica.rsplit_once('.')?.0.as_bytes())
}

/// The journal of one node.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) is_kept: bool,
    crashes: BTreeMap<AllocId, Crashes>,
    absent_since: BTreeMap<NodeId, Wall>,
    /// None while no viewer follows the changes.
    pub(crate) touched: Option<Box<Touched>>,
}

impl Journal {
    /// The latest series of crashes of an allocation, if this node saw one.
    pub(crate) fn crashes(&self, id: AllocId) -> Option<&Crashes> {
        self.crashes.get(&id)
    }

    /// Since when a node has been suspect or down, if this node saw it happen.
    pub(crate) fn absent_since(&self, node: NodeId) -> Option<Wall> {
        self.absent_since.get(&node).copied()
    }

    /// Records that an allocation was restarted `times` more times.
    pub(crate) fn record_crash(&mut self, id: AllocId, alloc: &Allocation, times: u32, wall: Wall) {
        if !self.is_kept || times == 0 || is_lease_stop(&alloc.detail) {
            return;
        }
        let is_recent = |crashes: &Crashes| wall <= crashes.last.plus(SERIES_GAP);
        let before = self.crashes.remove(&id).filter(is_recent);
        if self.crashes.len() >= MAX_CRASHED {
            self.crashes.retain(|_, crashes| is_recent(crashes));
        }
        if self.crashes.len() < MAX_CRASHED {
            let (first, count, detail) = before.map_or((wall, 0, String::new()), |b| (b.first, b.count, b.detail));
            let detail = if alloc.detail.is_empty() { detail } else { alloc.detail.clone() };
            self.crashes.insert(id, Crashes { first, last: wall, count: count.saturating_add(times), detail });
        }
    }

    /// Records a member's new state.
    pub(crate) fn record_member(&mut self, node: NodeId, state: MemberState, wall: Wall) {
        if !self.is_kept {
            return;
        }
        match state {
            MemberState::Suspect | MemberState::Down => {
                self.absent_since.entry(node).or_insert(wall);
            }
            MemberState::Alive | MemberState::Left => {
                self.absent_since.remove(&node);
            }
        }
    }

    /// Records the effect of another node's record, or of a register, on the view.
    pub(crate) fn record_change(&mut self, id: &RecordId, change: &Change, wall: Wall) {
        if !self.is_kept {
            return;
        }
        self.touch_record(id);
        match change {
            Change::Allocation { before: Some(before), after: Some(after), .. } => {
                let times = after.restarts.saturating_sub(before.restarts);
                if let Some(id) = id.alloc_id() {
                    self.record_crash(id, after, times, wall);
                }
            }
            Change::Rollout { service, .. } => self.touch(|touched| touched.services.extend([service.clone()])),
            Change::Finish(replica) => self.touch_service(&replica.service),
            Change::Wave(stack, _) => self.touch(|touched| touched.stacks.extend([stack.clone()])),
            Change::Nothing
            | Change::Services(_)
            | Change::Allocation { .. }
            | Change::Header(_)
            | Change::Refusal(_)
            | Change::Token(_)
            | Change::Orders(_)
            | Change::Move
            | Change::Update
            | Change::Group { .. }
            | Change::Protection
            | Change::OldData { .. }
            | Change::Stop(_)
            | Change::Sizing { .. }
            | Change::Succession { .. }
            | Change::Volume { .. }
            | Change::VirtualAddress { .. }
            | Change::Unreadable
            | Change::LeftOut => {}
        }
    }

    /// Marks the subject of a record as changed.
    pub(crate) fn touch_record(&mut self, id: &RecordId) {
        self.touch(|touched| touched.add_record(id));
    }

    /// Marks an allocation as changed.
    pub(crate) fn touch_allocation(&mut self, node: NodeId, id: AllocId) {
        self.touch(|touched| touched.allocations.extend([(node, id)]));
    }

    /// Marks a node as changed.
    pub(crate) fn touch_node(&mut self, node: NodeId) {
        self.touch(|touched| touched.nodes.extend([node]));
    }

    /// Marks a service and all its allocations as changed.
    pub(crate) fn touch_service(&mut self, service: &ServiceKey) {
        self.touch(|touched| touched.redefined.extend([service.clone()]));
    }

    /// Marks the whole cluster as changed.
    pub(crate) fn touch_everything(&mut self) {
        self.touch(|touched| touched.everything = true);
    }

    fn touch(&mut self, mark: impl FnOnce(&mut Touched)) {
        let Some(touched) = self.touched.as_deref_mut().filter(|touched| !touched.everything) else { return };
        mark(touched);
        if touched.allocations.len() + touched.services.len() + touched.redefined.len() > MAX_TOUCHED {
            *touched = Touched { everything: true, ..Touched::default() };
        }
    }
}
