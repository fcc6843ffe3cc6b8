//! The decisions of the service network: pools, this node's subnets, and the addresses of containers and services.
//!
//! [`Network`] reads the view and the node's own containers, and returns [`Effect`]s. `wiring` carries the effects out
//! on the node. A node takes part if its agent has put a tunnel into the node's header. A node that does not take part
//! writes network records only on request.

pub mod cluster_ports;
pub(crate) mod container_names;
pub(crate) mod first_hosts;
pub(crate) mod floating;
pub(crate) mod ingress;
pub(crate) mod map;
mod moves;
mod namespace;
pub(crate) mod nat;
pub(crate) mod open_ports;
pub(crate) mod openings;
pub(crate) mod registers;
mod subnets;
pub(crate) mod warnings;
mod wiring;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::net::Ipv4Addr;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Phase, SubnetClaim};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_network::{AddressBook, Pools, subnet_of};
use ipnet::Ipv4Net;
use moves::Moves;
pub(crate) use namespace::Namespace;
use subnets::Subnets;

use crate::allocation::earliest;
use crate::contract::{NetworkEvent, RouteReport};
use crate::snapshot::Batch;
use crate::view::View;

/// The longest that a container waits for its node's subnet. It then starts outside the network and is attached later.
const START_PATIENCE: Duration = Duration::from_secs(10);
/// Register maintenance waits this long after a change, so that the other records of the same deploy can arrive.
const CHORES_DELAY: Duration = Duration::from_secs(1);
/// The longest pause between two rounds of register maintenance. The limit is needed because the wall clock can jump.
const CHORES_PERIOD: Duration = Duration::from_secs(3_600);
/// How often a node checks whether a freed address can be reused, or whether it may claim a subnet yet.
const RETRY: Duration = Duration::from_secs(5);

/// The read-only input of [`Network`].
pub(crate) struct Context<'a> {
    pub(crate) view: &'a View,
    pub(crate) state: &'a State,
    pub(crate) now: Instant,
    /// The cluster's time, as far as this node can tell.
    pub(crate) wall: Wall,
    /// True once this node has its peers' records, or has waited in vain. Until then a missing one proves nothing.
    pub(crate) knows_cluster: bool,
    /// The time within which a competing claim on the same subnet would arrive.
    pub(crate) settle_time: Duration,
}

/// An allocation of this node that has not ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Container {
    pub(crate) attempt: u32,
    pub(crate) phase: Phase,
    /// The address in the allocation's record.
    pub(crate) address: Option<Ipv4Addr>,
    /// True if the container runs in its own network namespace and is not being stopped.
    pub(crate) is_movable: bool,
}

/// An action that the node carries out for the network.
#[derive(Clone, Debug)]
pub(crate) enum Effect {
    /// Put this address into an allocation's record.
    SetAddress { alloc: AllocId, address: Option<Ipv4Addr> },
    /// Ask the driver to give a running container this address.
    Attach { alloc: AllocId, attempt: u32, address: Ipv4Addr },
    /// Write these registers.
    Write(Batch),
    /// Log an event about this node.
    Report(NetworkEvent),
    /// Log an event about an allocation.
    ReportOf(AllocId, NetworkEvent),
}

/// Where a container starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    /// The container starts at this address.
    At(Ipv4Addr),
    /// The container starts outside the network.
    Outside,
    /// The container waits, because its node is about to get a subnet.
    Later,
}

/// This node's state in the service network.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    subnets: Subnets,
    address_book: AddressBook,
    moves: Moves,
    /// The agent's last report of the host's routes. `None` before the first report.
    routes: Option<RouteReport>,
    /// Since when containers have been waiting for an address.
    waiting_since: Option<Instant>,
    /// When to retry claiming a subnet, or finding addresses for containers that lack one.
    retry_at: Option<Instant>,
    chores_at: Option<Instant>,
    /// The view's `claims_version` at the last update.
    seen_claims: u64,
    /// The version of the map that was last announced to the agent.
    pub(crate) announced: Option<(u64, bool)>,
    /// The view's versions when the first hosts of this node's services were last recorded.
    pub(crate) recorded: (u64, u64),
    /// The down nodes whose hosts still answer this host's probes.
    pub(crate) without_agent: BTreeSet<NodeId>,
    /// The ongoing problems that were already reported. A problem is reported again only if it clears and then recurs.
    problems: Problems,
}

/// The move of one run of an allocation to another address.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attachment {
    pub(crate) alloc: AllocId,
    pub(crate) attempt: u32,
    pub(crate) address: Ipv4Addr,
}

#[derive(Clone, Copy, Debug, Default)]
struct Problems {
    overlap: Option<Ipv4Net>,
    lacks_pools: bool,
    lacks_virtual_addresses: bool,
}

/// True if this node takes part in the network.
pub(crate) fn takes_part(view: &View) -> bool {
    view.nodes().get(&view.me()).and_then(|known| known.stated()).is_some_and(|header| header.network.is_some())
}

fn is_in_own_subnet(view: &View, address: Ipv4Addr) -> bool {
    view.addressing().owns(view.me(), subnet_of(address))
}

/// True if this node's engine can give a container this address.
fn is_usable(view: &View, address: Ipv4Addr) -> bool {
    is_in_own_subnet(view, address) && !subnets::is_blocked(view, subnet_of(address))
}

impl Network {
    /// Starts with the subnets that the previous boot claimed.
    pub(crate) fn new(claims: Vec<SubnetClaim>) -> Self {
        Self { subnets: Subnets::new(claims), ..Self::default() }
    }

    /// The subnets for this node's header.
    pub(crate) fn claims(&self) -> &[SubnetClaim] {
        self.subnets.claims()
    }

    /// The host's routes, as far as the agent has reported them.
    pub(crate) fn routes(&self) -> &[Ipv4Net] {
        self.routes.as_ref().map_or(&[], |report| &report.routes)
    }

    pub(crate) fn set_routes(&mut self, report: RouteReport) {
        self.routes = Some(report);
    }

    /// Forgets this node's subnets and pending address changes, because the node no longer takes part.
    pub(crate) fn leave(&mut self) {
        *self = Self { routes: self.routes.take(), announced: self.announced, ..Self::default() };
    }

    /// When [`update`](Self::update) has something to do, if nothing else happens.
    pub(crate) fn next(&self, view: &View, now: Instant) -> Option<Instant> {
        let changed = (self.seen_claims != view.addressing().claims_version).then_some(now);
        [changed, self.subnets.next(), self.moves.next(), self.retry_at, self.chores_at]
            .into_iter()
            .fold(None, earliest)
    }

    /// True if [`update`](Self::update) has no work until a record or an allocation changes, or a deadline passes.
    pub(crate) fn is_idle(&self, view: &View) -> bool {
        let is_waiting = self.retry_at.is_some() || self.moves.next().is_some() || self.subnets.is_full();
        !is_waiting && self.subnets.usable(view).next().is_some()
    }

    /// Restores the address state after an agent restart. `held` lists the addresses of the existing allocations,
    /// newest last. The addresses in `others` were in use recently, so their quarantine begins now.
    pub(crate) fn adopt(&mut self, held: &[Ipv4Addr], others: &[Ipv4Addr], now: Instant, wall: Wall) {
        let [.., random] = hash64(&wall.0.to_be_bytes()).to_be_bytes();
        if self.claims().iter().any(|claim| claim.was_used) {
            // If no address is known, start allocating at a pseudo-random address, not where the earlier agent started.
            self.address_book.continue_after(Ipv4Addr::new(0, 0, 0, random));
        }
        others.iter().chain(held).for_each(|address| self.address_book.continue_after(*address));
        if !held.is_empty() || !others.is_empty() {
            self.address_book.skip_ahead(random);
        }
        self.address_book.set_used(others.iter().chain(held).copied().collect(), now);
        for address in held {
            self.subnets.mark_used(subnet_of(*address), wall);
        }
    }

    /// Makes the driver attach an adopted container at its recorded address, because the driver reported no address for
    /// it.
    pub(crate) fn confirm(&mut self, alloc: AllocId, attempt: u32, address: Ipv4Addr, now: Instant) {
        self.moves.begin(alloc, attempt, address, now);
    }

    /// Chooses the address of a container that is about to start. It keeps its `previous` one if it can.
    pub(crate) fn place(&mut self, view: &View, previous: Option<Ipv4Addr>, now: Instant) -> Placement {
        if !takes_part(view) {
            return Placement::Outside;
        }
        let kept = previous.filter(|address| is_usable(view, *address));
        if let Some(address) = kept.or_else(|| self.take(view, now)) {
            return Placement::At(address);
        }
        // The next update may have to claim another subnet.
        self.retry_at = Some(now);
        let is_hopeless = self.subnets.is_exhausted() || self.problems.lacks_pools;
        let has_waited = now >= *self.waiting_since.get_or_insert(now) + START_PATIENCE;
        if is_hopeless || has_waited { Placement::Outside } else { Placement::Later }
    }

    fn take(&mut self, view: &View, now: Instant) -> Option<Ipv4Addr> {
        let address = self.address_book.take(self.subnets.usable(view), now);
        self.subnets.set_full(address.is_none() && self.subnets.usable(view).next().is_some());
        self.waiting_since = self.waiting_since.filter(|_| address.is_none());
        address
    }

    /// Handles the driver's reply to an [`Effect::Attach`].
    pub(crate) fn on_attached(
        &mut self,
        attachment: Attachment,
        outcome: Result<(), String>,
        now: Instant,
    ) -> Vec<Effect> {
        let Attachment { alloc, attempt, address } = attachment;
        if !self.moves.is_awaited(alloc, attempt, address) {
            return Vec::new();
        }
        if let Err(error) = outcome {
            let retry_in = self.moves.retry(alloc, now);
            return Vec::from([Effect::ReportOf(alloc, NetworkEvent::MoveFailed { address, error, retry_in })]);
        }
        self.moves.finish(alloc);
        let moved = Effect::ReportOf(alloc, NetworkEvent::Moved { address });
        Vec::from([Effect::SetAddress { alloc, address: Some(address) }, moved])
    }

    /// Does the due work of a node that takes part. Afterwards [`claims`](Self::claims) may have changed.
    pub(crate) fn update(&mut self, context: &Context<'_>, containers: &BTreeMap<AllocId, Container>) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.update_containers(context, containers, &mut effects);
        self.subnets.review(context, &self.address_book, &mut effects);
        self.move_containers(context, containers, &mut effects);
        // Mark a subnet as used as soon as a container has an address in it.
        let addresses = containers.values().filter_map(|container| container.address).chain(self.moves.addresses());
        for subnet in addresses.map(subnet_of).filter(|subnet| self.address_book.uses(*subnet)) {
            self.subnets.mark_used(subnet, context.wall);
        }
        if let Some((pools, report)) = context.view.addressing().pools.zip(self.routes.as_ref()) {
            let overlap = pools.overlapping_route(&report.routes);
            if core::mem::replace(&mut self.problems.overlap, overlap) != overlap {
                effects.extend(overlap.map(|route| Effect::Report(NetworkEvent::RouteOverlaps { route })));
            }
            self.problems.lacks_pools = false;
            if context.knows_cluster {
                self.subnets.claim(context, pools, &report.routes, &mut effects);
            } else {
                self.retry_at = self.retry_at.or(Some(context.now + RETRY));
            }
        }
        self.do_chores(context, &mut effects);
        effects
    }

    /// Frees the addresses of ended containers. A pending container gives up an address that is in a lost subnet.
    fn update_containers(
        &mut self,
        context: &Context<'_>,
        containers: &BTreeMap<AllocId, Container>,
        effects: &mut Vec<Effect>,
    ) {
        let view = context.view;
        let now = context.now;
        let runs = |alloc, attempt| containers.get(&alloc).is_some_and(|it| it.is_movable && it.attempt == attempt);
        self.moves.prune(runs, |address| is_usable(view, address), now);
        let mut used: BTreeSet<Ipv4Addr> = self.moves.addresses().collect();
        for (alloc, container) in containers {
            let Some(address) = container.address else { continue };
            if container.phase == Phase::Pending && !is_in_own_subnet(view, address) {
                effects.push(Effect::SetAddress { alloc: *alloc, address: None });
            } else {
                used.insert(address);
            }
        }
        self.address_book.set_used(used, now);
    }

    /// Starts an address change for each running container that has no address, or has an address in a lost subnet.
    fn move_containers(
        &mut self,
        context: &Context<'_>,
        containers: &BTreeMap<AllocId, Container>,
        effects: &mut Vec<Effect>,
    ) {
        let view = context.view;
        let now = context.now;
        let retry_at = self.retry_at.take().filter(|at| *at > now);
        for (alloc, container) in containers.iter().filter(|(_, container)| container.is_movable) {
            if container.address.is_some_and(|address| is_in_own_subnet(view, address)) || self.moves.contains(*alloc) {
                continue;
            }
            let Some(address) = self.take(view, now) else {
                self.retry_at = retry_at.or(Some(now + RETRY));
                break;
            };
            self.moves.begin(*alloc, container.attempt, address, now);
        }
        self.moves.send_due(now, effects);
    }

    fn do_chores(&mut self, context: &Context<'_>, effects: &mut Vec<Effect>) {
        let view = context.view;
        let now = context.now;
        let version = view.addressing().claims_version;
        if core::mem::replace(&mut self.seen_claims, version) != version {
            self.chores_at = earliest(self.chores_at, Some(now + CHORES_DELAY));
        }
        let is_due = self.chores_at.take_if(|at| *at <= now).is_some();
        if is_due {
            self.address_book.set_absent(&find_absent(view), now);
        }
        let pools = view.addressing().pools;
        if (!is_due && pools.is_some()) || !registers::does_chores(view) {
            return;
        }
        if !context.knows_cluster {
            self.chores_at = self.chores_at.or(Some(now + CHORES_DELAY));
            return;
        }
        let batch = match pools {
            Some(pools) => self.maintain_registers(context, pools, effects),
            None => self.choose_pools(context, effects),
        };
        if !batch.is_empty() {
            // The next round retries a write that was refused or truncated.
            self.chores_at = Some(now + CHORES_DELAY);
            effects.push(Effect::Write(batch));
        }
    }

    fn maintain_registers(&mut self, context: &Context<'_>, pools: Pools, effects: &mut Vec<Effect>) -> Batch {
        let chores = registers::chores(context.view, context.state, pools, context.wall);
        if !core::mem::replace(&mut self.problems.lacks_virtual_addresses, chores.is_exhausted) && chores.is_exhausted {
            effects.push(Effect::Report(NetworkEvent::NoFreeVirtualAddress { pool: pools.services }));
        }
        self.chores_at = chores.next.map(|end| context.now + end.distance(context.wall).min(CHORES_PERIOD));
        chores.batch
    }

    /// Chooses the pools of a cluster that has none: the operator's range, or the first default that is not in use.
    fn choose_pools(&mut self, context: &Context<'_>, effects: &mut Vec<Effect>) -> Batch {
        let id = RecordId::network_pools();
        let Some(report) = self.routes.as_ref().filter(|_| context.state.upcoming_value(&id).is_none()) else {
            return Batch::new();
        };
        let wished = report.wished_pool.and_then(|range| Pools::within(range).ok());
        let pools = wished.or_else(|| Pools::avoiding(&with_member_addresses(&report.routes, context.view)));
        if !core::mem::replace(&mut self.problems.lacks_pools, pools.is_none()) && pools.is_none() {
            effects.push(Effect::Report(NetworkEvent::NoFreePool));
        }
        pools.map(|pools| (id, Some(codec::encode(&pools.to_choice(context.wall, false))))).into_iter().collect()
    }
}

/// The other nodes in the network that are not known to be alive. Their hosts may follow an old map.
fn find_absent(view: &View) -> BTreeSet<NodeId> {
    let absent = view.nodes().iter().filter(|(node, known)| {
        let takes_part = known.stated().is_some_and(|header| header.network.is_some());
        takes_part && **node != view.me() && known.state != Some(MemberState::Alive)
    });
    absent.map(|(node, _)| *node).collect()
}

/// Returns this host's routes plus every member's address. A pool must avoid member addresses, or gossip would be
/// routed into the tunnel.
pub(crate) fn with_member_addresses(routes: &[Ipv4Net], view: &View) -> Vec<Ipv4Net> {
    let headers = view.nodes().values().filter_map(|known| known.stated());
    let addresses =
        headers.flat_map(|header| header.addresses.iter().map(|at| at.ip()).chain([header.service_address]));
    let members = addresses.filter_map(|address| match address {
        IpAddr::V4(address) => Some(Ipv4Net::from(address)),
        IpAddr::V6(_) => None,
    });
    routes.iter().copied().chain(members).collect()
}
