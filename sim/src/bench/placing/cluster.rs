//! The cluster of the placement benchmark: each node's free capacity and each task's node. The real placement code
//! makes all decisions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_gossip::model::{DeviceHold, ReplicaKey, Resources, ServiceKey, ServiceName, ServiceSpec, Slot, StackName};
use dunlin_gossip::rng::Rng;
use dunlin_placement::{Candidate, PlanInput, PlanLedger, Room, WaitingReplica, WorkloadMix, device, order_key};

use super::list::Host;
use super::ranking::Ranking;

/// The number of retries for a task that a node refused.
const RETRIES: u32 = 6;

/// A task to be placed.
#[derive(Debug)]
pub(super) struct Task<'a> {
    replica: ReplicaKey,
    spec: &'a ServiceSpec,
}

/// The free capacity of a node.
#[derive(Clone, Debug)]
struct FreeCapacity {
    room: Room,
    units: Vec<u32>,
}

/// The nodes, the tasks and the current placement.
#[derive(Debug)]
pub(super) struct Cluster<'a> {
    hosts: &'a [Host],
    left: Vec<FreeCapacity>,
    mix: &'a WorkloadMix,
    ranking: Ranking,
    tasks: &'a [Task<'a>],
    /// The node and the devices of each task, if it is placed.
    at: Vec<Option<(usize, Vec<DeviceHold>)>>,
    pub(super) refusals: u64,
    pub(super) decisions: u64,
    pub(super) moves: u64,
    pub(super) displaced: u64,
    /// The tasks that lost their node and are still waiting.
    displaced_now: BTreeSet<usize>,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(hosts: &'a [Host], mix: &'a WorkloadMix, ranking: Ranking, tasks: &'a [Task<'a>]) -> Self {
        Self {
            hosts,
            left: hosts.iter().map(FreeCapacity::all).collect(),
            mix,
            ranking,
            tasks,
            at: tasks.iter().map(|_| None).collect(),
            refusals: 0,
            decisions: 0,
            moves: 0,
            displaced: 0,
            displaced_now: BTreeSet::new(),
        }
    }

    /// Places all tasks in order. Each batch of `in_flight` decisions uses the same view, so a node may refuse a task,
    /// which is then retried.
    pub(super) fn offer_all(&mut self, in_flight: usize) {
        let left = self.left.clone();
        let candidates: Vec<Candidate<'_>> = (0..self.hosts.len()).map(|at| candidate(self.hosts, &left, at)).collect();
        let mut ledger = PlanLedger::new(PlanInput { nodes: &candidates, mix: self.mix }).with_k(self.ranking.k);
        let mut open: VecDeque<(usize, u32)> = (0..self.tasks.len()).map(|task| (task, 0)).collect();
        while !open.is_empty() {
            let batch: Vec<(usize, u32)> = open.drain(..in_flight.min(open.len())).collect();
            let head = |(task, _): &(usize, u32)| {
                let prepared = ledger.prepare(&self.tasks.get(*task)?.waiting());
                Some((self.ranking.head(&mut ledger, &prepared)?, prepared))
            };
            let heads: Vec<_> = batch.iter().map(head).collect();
            self.decisions += batch.len() as u64;
            let mut again = Vec::new();
            for ((at, tries), head) in batch.into_iter().zip(heads) {
                let Some((head, prepared)) = head else { continue };
                if ledger.can_place(&prepared, head) {
                    let holds = ledger.assign_prepared(head, &prepared);
                    self.take(head, at, holds);
                } else {
                    self.refusals += 1;
                    again.extend((tries < RETRIES).then_some((at, tries + 1)));
                }
            }
            again.into_iter().rev().for_each(|entry| open.push_front(entry));
        }
    }

    /// Removes a random node and places its tasks and all waiting tasks on the others. The node then returns empty.
    pub(super) fn depart(&mut self, rng: &mut Rng) {
        let gone = usize::try_from(rng.below(self.hosts.len() as u64)).unwrap_or(0);
        let mut displaced = BTreeSet::new();
        for (task, at) in self.at.iter_mut().enumerate() {
            if at.as_ref().is_some_and(|(host, _)| *host == gone) {
                *at = None;
                displaced.insert(task);
            }
        }
        self.displaced += displaced.len() as u64;
        if let Some(left) = self.left.get_mut(gone)
            && let Some(host) = self.hosts.get(gone)
        {
            *left = FreeCapacity::all(host);
        }
        self.displaced_now.append(&mut displaced);
        self.place_waiting(Some(gone));
        self.place_waiting(None);
    }

    /// Places the waiting tasks in the order that real nodes use.
    fn place_waiting(&mut self, without: Option<usize>) {
        let here: Vec<usize> = (0..self.hosts.len()).filter(|at| Some(*at) != without).collect();
        let left = self.left.clone();
        let candidates: Vec<Candidate<'_>> = here.iter().map(|at| candidate(self.hosts, &left, *at)).collect();
        let mut ledger = PlanLedger::new(PlanInput { nodes: &candidates, mix: self.mix }).with_k(self.ranking.k);
        let mut waiting: Vec<usize> = (0..self.tasks.len()).filter(|at| self.at.get(*at) == Some(&None)).collect();
        waiting.sort_by_cached_key(|at| self.tasks.get(*at).map(|task| order_key(&task.waiting())));
        for at in waiting {
            let Some(task) = self.tasks.get(at) else { continue };
            self.decisions += 1;
            let prepared = ledger.prepare(&task.waiting());
            let Some(head) = self.ranking.head(&mut ledger, &prepared) else { continue };
            let holds = ledger.assign_prepared(head, &prepared);
            if here.get(head).is_some_and(|host| self.take(*host, at, holds)) && self.displaced_now.remove(&at) {
                self.moves += 1;
            }
        }
    }

    fn take(&mut self, host: usize, task: usize, holds: Vec<DeviceHold>) -> bool {
        let (Some(left), Some(at), Some(Task { spec, .. })) =
            (self.left.get_mut(host), self.at.get_mut(task), self.tasks.get(task))
        else {
            return false;
        };
        left.room = left.room.minus(&Room::needed(spec));
        device::take(&mut left.units, &holds);
        *at = Some((host, holds));
        true
    }

    /// Returns the total and the allocated amount of CPU, memory and devices, summed over the cluster.
    pub(super) fn allocation_totals(&self) -> [(u128, u128); 3] {
        let mut sums = [(0, 0); 3];
        for (host, left) in self.hosts.iter().zip(&self.left) {
            let all = FreeCapacity::all(host);
            let devices = |units: &[u32]| units.iter().copied().map(u64::from).sum();
            let pairs = [
                (all.room.base.cpu_milli, left.room.base.cpu_milli),
                (all.room.base.memory_bytes, left.room.base.memory_bytes),
                (devices(&all.units), devices(&left.units)),
            ];
            for (sum, (all, left)) in sums.iter_mut().zip(pairs) {
                *sum = (sum.0 + u128::from(all), sum.1 + u128::from(all - left));
            }
        }
        sums
    }

    pub(super) fn placed(&self) -> usize {
        self.at.iter().flatten().count()
    }

    /// Counts the overcommitted nodes. It sums the tasks' reservations, independently of the ledger that placed them.
    pub(super) fn overcommits(&self) -> usize {
        let mut held: BTreeMap<usize, (Room, Vec<u32>)> = BTreeMap::new();
        for (task, at) in self.tasks.iter().zip(&self.at) {
            let Some((at, holds)) = at else { continue };
            let units = self.hosts.get(*at).map_or(0, |host| host.units.len());
            let (room, parts) = held.entry(*at).or_insert_with(|| (Room::default(), vec![0; units]));
            *room = room.plus(&Room::needed(task.spec));
            for hold in holds {
                if let Some(part) = parts.get_mut(hold.unit as usize) {
                    *part += hold.milli;
                }
            }
        }
        let over = |(at, (room, parts)): &(&usize, &(Room, Vec<u32>))| {
            let all = self.hosts.get(**at).map(FreeCapacity::all);
            all.is_none_or(|all| !all.room.holds(room) || parts.iter().zip(&all.units).any(|(part, all)| part > all))
        };
        held.iter().filter(over).count()
    }
}

impl FreeCapacity {
    fn all(host: &Host) -> Self {
        let room = Room { base: host.header.allocatable, further: host.header.supply.further };
        Self { room, units: host.units.clone() }
    }
}

impl<'a> Task<'a> {
    /// Each task is a service of one replica.
    pub(super) fn new(stack: &StackName, at: usize, spec: &'a ServiceSpec) -> Self {
        let Ok(service) = ServiceName::new(&format!("task-{at}")) else {
            unreachable!("letters and digits are a name")
        };
        let service = ServiceKey { stack: stack.clone(), service };
        Self { replica: ReplicaKey { service, slot: Slot::Number(1) }, spec }
    }

    const fn waiting(&'a self) -> WaitingReplica<'a> {
        WaitingReplica { replica: &self.replica, spec: self.spec, refused_by: &[] }
    }
}

fn candidate<'t>(hosts: &'t [Host], left: &'t [FreeCapacity], at: usize) -> Candidate<'t> {
    let host = &hosts[at];
    let left = &left[at];
    Candidate {
        node: host.node,
        header: &host.header,
        room: left.room,
        units: &left.units,
        after_stops: (left.room, &left.units),
        learnt: Resources::default(),
        taken: dunlin_placement::HeldPorts::none(),
        services: &[],
        orders: dunlin_gossip::model::NodeOrders::none(),
        hash: host.hash,
        weight: host.weight,
    }
}

/// The stack of all tasks.
pub(super) fn stack() -> StackName {
    let Ok(stack) = StackName::new("trace") else { unreachable!("letters are a name") };
    stack
}

#[cfg(test)]
impl Cluster<'_> {
    /// Returns the node of each task.
    pub(super) fn hosts(&self) -> Vec<Option<usize>> {
        self.at.iter().map(|at| at.as_ref().map(|(host, _)| *host)).collect()
    }
}
