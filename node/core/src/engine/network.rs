//! Connects the [`Network`] to its node: supplies its input and carries out its effects. It makes no decisions.
//!
//! [`Network`]: crate::network::Network

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, PortOpening};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_network::{NetworkMap, Pools};
use ipnet::Ipv4Net;

use super::Node;
use crate::allocation::OwnAllocation;
use crate::contract::{Adopted, DriverCommand, NetworkRejection, Output, Outputs, PathReport, Reply};
use crate::network::{Attachment, Context, Effect, Namespace, Placement, first_hosts, map, openings, registers};
use crate::snapshot::Batch;
use crate::view::network::subnet_claims;

/// The longest that a node waits for competing claims before it uses a new subnet.
const LONGEST_SETTLE: Duration = Duration::from_secs(2);
/// The retry interval for starting a container that waits for its node's subnet.
const START_RETRY: Duration = Duration::from_millis(100);

impl Node {
    /// Everything that this node knows about the service network. The cost is linear in hosts and replicas.
    ///
    /// None while the cluster has no pools, and until the driver has reported which containers run here.
    #[must_use]
    pub fn network_map(&self) -> Option<NetworkMap> {
        self.startup.is_adopted().then(|| map::build(&self.view)).flatten()
    }

    /// True if a live node reports a broken path to another. All hosts then offer relays.
    #[must_use]
    pub fn has_broken_path(&self) -> bool {
        let live = self.view.nodes().values().filter(|known| self.view.is_up_state(known.state));
        let mut faults = live.filter_map(|known| Some(&known.stated()?.network_faults));
        faults.any(|faults| !faults.unreachable.is_empty() || !faults.relayed.is_empty())
    }

    /// True if a node is down although its host answers this host: its agent has stopped or stalls.
    pub(crate) fn lacks_agent(&self, node: NodeId) -> bool {
        self.network.without_agent.contains(&node) && !self.view.is_up(node)
    }

    /// Publishes the faults that the agent has found.
    pub(crate) fn on_paths(&mut self, report: PathReport) {
        for node in self.network.without_agent.symmetric_difference(&report.without_agent) {
            self.journal.touch_node(*node);
        }
        self.network.without_agent = report.without_agent;
        let header = &mut self.config.header;
        let ingress = report.ingress.or_else(|| header.ingress.clone());
        let filtered_ports = report.filtered_ports.unwrap_or_else(|| header.filtered_ports.clone());
        if header.network_faults != report.faults
            || header.ingress != ingress
            || header.taken_ports != report.taken_ports
            || header.filtered_ports != filtered_ports
            || header.failing_routes != report.failing_routes
        {
            header.network_faults = report.faults;
            header.ingress = ingress;
            header.taken_ports = report.taken_ports;
            header.filtered_ports = filtered_ports;
            header.failing_routes = report.failing_routes;
            self.republish_header();
        }
    }

    /// If the map has changed, inserts [`Output::NetworkChanged`] into the outputs at position `first`.
    pub(crate) fn announce_map(&mut self, first: usize, out: &mut Outputs) {
        let addressing = self.view.addressing();
        // The map also changes when the grace period after boot ends. From then on, nodes that were never heard from
        // count as down.
        let version = addressing.pools.map(|_| (addressing.map_version, self.view.grace));
        if self.startup.is_adopted() && core::mem::replace(&mut self.network.announced, version) != version {
            out.list.insert(first.min(out.list.len()), Output::NetworkChanged);
        }
    }

    /// The view's versions, if the first hosts of this node's services have to be checked for them.
    fn find_unrecorded_version(&self) -> Option<(u64, u64)> {
        let addressing = self.view.addressing();
        let version = (addressing.map_version, addressing.deploys);
        let may_write = !self.failed && self.startup.is_adopted() && self.gossip.is_synced();
        (may_write && addressing.pools.is_some() && version != self.network.recorded).then_some(version)
    }

    /// Records the first hosts of this node's services with ports.
    pub(super) fn record_first_hosts(&mut self, now: Instant, wall: Wall) {
        let Some(version) = self.find_unrecorded_version() else { return };
        let batch = first_hosts::plan_records(self.snapshot());
        if batch.is_empty() || self.gossip.write_internal(now, wall, batch, &mut self.gossip_out).is_ok() {
            self.network.recorded = version;
        }
    }

    /// When the network has something to do.
    pub(crate) fn network_deadline(&self, now: Instant) -> Option<Instant> {
        self.is_network_active().then(|| self.network.next(&self.view, now)).flatten()
    }

    /// True if the network has no pending work, apart from scheduled deadlines.
    pub(crate) fn is_network_idle(&self) -> bool {
        self.find_unrecorded_version().is_none() && (!self.is_network_active() || self.network.is_idle(&self.view))
    }

    fn is_network_active(&self) -> bool {
        self.config.header.network.is_some() && self.startup.is_adopted() && !self.failed && self.leaving.is_none()
    }

    /// Runs the network's due work and applies its effects.
    pub(crate) fn update_network(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.is_network_active() {
            return;
        }
        let owned = self.owned.iter().filter(|(_, own)| own.record.holds_resources());
        let containers = owned.map(|(id, own)| (*id, own.container())).collect_map();
        let is_alone = self.gossip.roster_size() <= 1;
        let awaits_copy =
            if self.view.services().is_empty() { self.gossip.needs_copy() } else { self.gossip.expects_copy() };
        let context = Context {
            view: &self.view,
            state: self.gossip.state(),
            now,
            wall: self.gossip.median_wall(wall),
            knows_cluster: self.gossip.is_synced() && !awaits_copy,
            settle_time: if is_alone { Duration::ZERO } else { (self.gossip.spread_time() * 2).min(LONGEST_SETTLE) },
        };
        let effects = self.network.update(&context, &containers);
        self.apply_network_effects(effects, now, wall, out);
        self.follow_network_peers(now, out);
        self.republish_subnets();
    }

    /// The port openings that this node has yet to publish, if they have changed.
    pub(super) fn revise_port_openings(&self) -> Option<Vec<PortOpening>> {
        if !self.startup.is_adopted() || self.failed || self.leaving.is_some() {
            return None;
        }
        openings::revise(&self.view, &self.config.header)
    }

    /// Publishes which services have had ports open at this node's public address.
    pub(super) fn update_port_openings(&mut self) {
        if let Some(revised) = self.revise_port_openings() {
            self.config.header.port_openings = revised;
            self.republish_header();
        }
    }

    fn republish_subnets(&mut self) {
        if subnet_claims(Some(&self.config.header)) != self.network.claims() {
            self.network.complete(&mut self.config.header);
            self.republish_header();
        }
    }

    /// Handles the driver's reply to [`DriverCommand::Attach`].
    pub(crate) fn on_attached(
        &mut self,
        attachment: Attachment,
        outcome: Result<(), String>,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        let effects = self.network.on_attached(attachment, outcome, now);
        self.apply_network_effects(effects, now, wall, out);
    }

    fn apply_network_effects(&mut self, effects: Vec<Effect>, now: Instant, wall: Wall, out: &mut Outputs) {
        for effect in effects {
            match effect {
                Effect::SetAddress { alloc, address } => {
                    self.call_owned(now, out, |owned, call| owned.set_address(call, alloc, address))
                }
                Effect::Attach { alloc, attempt, address } => {
                    out.push(Output::Driver(DriverCommand::Attach { alloc, attempt, address }));
                }
                // The network repeats a write that was refused.
                Effect::Write(batch) => {
                    let _refused = self.gossip.write_internal(now, wall, batch, &mut self.gossip_out);
                }
                Effect::Report(event) => self.log.node(self.me, event),
                Effect::ReportOf(alloc, event) => {
                    let Some(own) = self.owned.get(&alloc) else { continue };
                    self.log.replica(self.me, &own.record.replica, event);
                }
            }
        }
    }

    /// Gives each running container in a peer's network namespace the address of that peer.
    fn follow_network_peers(&mut self, now: Instant, out: &mut Outputs) {
        let differs = |(id, own): (&AllocId, &OwnAllocation)| {
            let Some(Namespace::OfPeer(peer)) = own.namespace().filter(|_| own.may_run()) else { return None };
            let address = self.owned.namespace_owner(own, peer)?.record.address;
            (address != own.record.address).then_some((*id, address))
        };
        let changes: Vec<(AllocId, Option<Ipv4Addr>)> = self.owned.iter().filter_map(differs).collect();
        for (id, address) in changes {
            self.call_owned(now, out, |owned, call| owned.set_address(call, id, address));
        }
    }

    /// Assigns an address to an allocation that is about to start. Returns false if the allocation must wait for an
    /// address.
    pub(crate) fn assign_address(&mut self, id: AllocId, now: Instant, out: &mut Outputs) -> bool {
        let Some(own) = self.owned.get(&id) else { return false };
        let placement = match own.namespace() {
            Some(Namespace::Own) => self.network.place(&self.view, own.record.address, now),
            Some(Namespace::OfPeer(peer)) => {
                let owner = self.owned.namespace_owner(own, peer);
                owner.and_then(|owner| owner.record.address).map_or(Placement::Outside, Placement::At)
            }
            Some(Namespace::Host | Namespace::Unreachable) | None => Placement::Outside,
        };
        let address = match placement {
            Placement::At(address) => Some(address),
            Placement::Outside => None,
            Placement::Later => {
                self.owned.postpone_start(id, now + START_RETRY);
                return false;
            }
        };
        self.call_owned(now, out, |owned, call| owned.set_address(call, id, address));
        true
    }

    /// Corrects the addresses in the previous boot's claims to match the containers that the driver has found.
    pub(crate) fn adopt_addresses(
        &mut self,
        claims: &mut BTreeMap<AllocId, Allocation>,
        found: &BTreeMap<AllocId, Adopted>,
        now: Instant,
        wall: Wall,
    ) {
        if self.config.header.network.is_none() {
            return claims.values_mut().for_each(|claim| claim.address = None);
        }
        let mut others: Vec<Ipv4Addr> = found.values().filter_map(|found| found.network_address).collect();
        let mut held = Vec::new();
        for (id, claim) in claims {
            others.extend(claim.address);
            if let Some(running) = found.get(id).filter(|found| found.exit.is_none()) {
                match (running.network_address, claim.address) {
                    (Some(address), _) => claim.address = Some(address),
                    (None, Some(address)) => self.network.confirm(*id, running.attempt, address, now),
                    (None, None) => {}
                }
            }
            held.extend(claim.address.filter(|_| claim.holds_resources()).map(|address| (claim.since, address)));
        }
        held.sort_unstable();
        let held: Vec<Ipv4Addr> = held.into_iter().map(|(_, address)| address).collect();
        self.network.adopt(&held, &others, now, wall);
        self.republish_subnets();
    }

    /// Removes the addresses from this node's records if it no longer takes part in the network.
    pub(crate) fn drop_addresses_if_outside(&mut self, now: Instant, out: &mut Outputs) {
        if self.config.header.network.is_none() {
            let all: Vec<AllocId> = self.owned.keys().copied().collect();
            for id in all {
                self.call_owned(now, out, |owned, call| owned.set_address(call, id, None));
            }
        }
    }

    /// A deploy's batch, with the virtual addresses of its services.
    pub(crate) fn with_virtual_addresses(&self, batch: Batch, wall: Wall) -> Batch {
        registers::with_virtual_addresses(&self.view, self.gossip.state(), batch, wall)
    }

    /// Builds the batch that moves the network to another address range.
    pub(crate) fn pool_change(&self, range: Ipv4Net, wall: Wall) -> Result<Batch, Reply> {
        let pools = Pools::within(range).map_err(|error| NetworkRejection::InvalidPool { error })?;
        if let Some(route) =
            pools.overlapping_route(&crate::network::with_member_addresses(self.network.routes(), &self.view))
        {
            return Err(NetworkRejection::PoolOverlapsRoute { range, route }.into());
        }
        Ok(Vec::from([(RecordId::network_pools(), Some(codec::encode(&pools.to_choice(wall, true))))]))
    }
}
