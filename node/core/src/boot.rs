//! Boots a node: reconciles the claims on disk with the workloads that the driver finds, and delays new claims.
//!
//! A boot first publishes one batch with its header and every allocation that it adopts from the previous boot. The old
//! claims stay valid until peers hold the whole batch, so an agent restart never leaves a replica unclaimed.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::{Base as GossipBase, MemberState};
use dunlin_gossip::engine::{Gossip, GossipConfig, is_too_old};
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{AllocId, Allocation, NodeHeader, Phase, Refusal, ReplicaKey, Slot};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId, codec};
use dunlin_names::NameChange;

use crate::allocation::{OwnAllocation, OwnAllocations, RunEnd};
use crate::contract::{Adopted, ClaimEvent, DriverCommand, Exit, NodeConfig, NodeEvent, Output, Outputs};
use crate::data::homes::VolumeHomes;
use crate::dns_names::Names;
use crate::engine::Node;
use crate::rollout::failure;
use crate::snapshot::snapshot;
use crate::view::View;

/// For this long after a boot, a node that has not been heard from does not count as down.
const GRACE: Duration = Duration::from_secs(10);

/// The progress of a boot.
#[derive(Clone, Debug)]
pub(crate) struct Startup {
    at: Instant,
    /// This node's refusals on disk. Adoption consumes them.
    refused: Vec<Refusal>,
    /// This node's claims on disk, saved here if the rest of the replicated state was dropped. The newer boot that
    /// forced the drop may void these claims in the meantime. Adoption consumes them.
    claimed: BTreeMap<AllocId, Allocation>,
    adopted: bool,
    synced: Option<Instant>,
    grace_over: bool,
}

/// The claims of a node in a state.
fn claims(state: &State, node: NodeId) -> BTreeMap<AllocId, Allocation> {
    let own = state.of_writer(node, Kind::ALLOCATION).filter(|_| !planted(Bug::BootForgetsClaims));
    own.filter_map(|(id, record)| Some((id.alloc_id()?, record.read_as()?))).collect_map()
}

impl Startup {
    pub(crate) fn new(gossip: &Gossip, me: NodeId, now: Instant) -> Self {
        let state = gossip.state();
        let claimed = if gossip.needs_copy() { claims(state, me) } else { BTreeMap::new() };
        let own = state.of_writer(me, Kind::REFUSAL);
        let refused = own.filter_map(|(_, record)| record.read_as());
        let refused = refused.collect();
        Self { at: now, refused, claimed, adopted: false, synced: None, grace_over: false }
    }

    pub(crate) fn synced(&mut self, now: Instant) {
        self.synced = Some(now);
    }

    pub(crate) const fn is_adopted(&self) -> bool {
        self.adopted
    }

    /// True once this node may claim replicas.
    pub(crate) fn may_claim(&self, now: Instant) -> bool {
        self.adopted && now >= self.free_since()
    }

    /// When the boot stopped delaying claims, because gossip reported that the state is copied or that no peer has it.
    /// Before then, a replica may have an owner whose claim has not arrived yet.
    ///
    /// Ladder delays count from this moment. Otherwise nodes that boot together would all be past their delays and
    /// claim everything at once. A late copy restarts the count.
    pub(crate) fn free_since(&self) -> Instant {
        self.synced.unwrap_or(Instant::MAX)
    }

    pub(crate) fn next(&self) -> Option<Instant> {
        (!self.grace_over).then_some(self.at + GRACE)
    }
}

impl Node {
    /// True once this boot has adopted its workloads and is synced. It is synced if it has synced with a peer, if all
    /// members booted together and hold the same records, or if it found no peer for long enough.
    #[must_use]
    pub fn has_come_up(&self) -> bool {
        self.startup.adopted && self.gossip.is_synced()
    }

    /// The view, once the node has come up. Until then its records may be as old as its last run.
    #[must_use]
    pub fn current_view(&self) -> Option<&View> {
        self.has_come_up().then_some(&self.view)
    }
}

/// The part of a node's configuration that the gossip engine needs.
pub(crate) fn gossip_config(config: &NodeConfig) -> GossipConfig {
    GossipConfig {
        me: config.me,
        cluster: config.cluster,
        wire: config.wire,
        refuses_old_peers: !is_too_old(&config.header.version),
        timing: config.timing,
        seeds: Vec::new(),
    }
}

impl View {
    /// Copies the state of every member from gossip.
    pub(crate) fn copy_members(&mut self, gossip: &Gossip) {
        for (node, state) in gossip.members() {
            self.set_member(node, state);
        }
    }
}

/// A state from which many nodes boot, built only once: see [`gossip::Base`](dunlin_gossip::contract::Base).
#[derive(Clone, Debug)]
pub struct Base {
    pub(crate) gossip: GossipBase,
    pub(crate) view: View,
    pub(crate) names: Names,
    name_changes: Arc<[NameChange]>,
    /// True if the base's members are running, so a node that boots from it joins a cluster that holds this state.
    /// Otherwise each node boots as if it had read the state from its own disk.
    pub(crate) runs: bool,
    /// Replicas that have no owner.
    pub(crate) untaken: Vec<ReplicaKey>,
}

impl Base {
    /// Builds a base from any node's state and the members that all nodes consider alive. If `alive` is empty, booting
    /// from the base equals calling [`Node::new`] with this state on the disk.
    #[must_use]
    pub fn new(state: State, alive: &[(NodeId, Generation)], wall: Wall) -> Self {
        // The view belongs to no member, so it includes the records of every node.
        let mut view = View::empty(NodeId([0; 16]));
        for (node, _) in alive {
            view.set_member(*node, MemberState::Alive);
        }
        view.load(&state, Instant::ZERO, wall);
        let (names, name_changes) = Names::of(&view);
        // Each node marks its own slots of global services.
        let untaken = view.untaken().into_iter().filter(|replica| !matches!(replica.slot, Slot::Node(_))).collect();
        Self {
            gossip: GossipBase::new(state, alive),
            view,
            names,
            name_changes: name_changes.into(),
            runs: !alive.is_empty(),
            untaken,
        }
    }

    /// The name changes that the shell must apply before a node boots from this base. The node does not resolve names
    /// to its own claims until its driver has found them running.
    #[must_use]
    pub fn name_changes(&self) -> &[NameChange] {
        &self.name_changes
    }

    /// The replicated state.
    #[must_use]
    pub fn state(&self) -> &State {
        self.gossip.state()
    }

    /// The decoded state.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }
}

impl Node {
    /// Takes the names and unowned replicas from the base, and marks this node's own replicas for another check.
    pub(crate) fn inherit_from_base(&mut self, base: &Base) {
        self.names = base.names.clone();
        for replica in &base.untaken {
            self.scheduler.mark(replica.clone());
        }
        let own = base.view.nodes().get(&self.me).into_iter().flat_map(|known| known.allocations.values());
        for alloc in own {
            self.names.mark_place(&alloc.replica, self.me);
            self.scheduler.mark(alloc.replica.clone());
        }
        let global = self.view.services().iter().filter(|(_, current)| current.service.mode.is_global());
        let own = global.map(|(service, _)| ReplicaKey { service: service.clone(), slot: Slot::Node(self.me) });
        own.for_each(|replica| self.scheduler.mark(replica));
    }

    /// Ends the boot's grace period when it is due. Nodes that have not been heard from then count as down.
    pub(crate) fn end_grace_if_due(&mut self, now: Instant) {
        if self.startup.grace_over || now < self.startup.at + GRACE {
            return;
        }
        self.startup.grace_over = true;
        self.view.grace = false;
        self.journal.touch_everything();
        let unheard = self.view.nodes().values().filter(|n| n.state.is_none());
        let replicas: Vec<_> = unheard.flat_map(|n| n.allocations.values().map(|a| a.replica.clone())).collect();
        for replica in replicas {
            self.scheduler.mark(replica);
        }
        self.release_dependents(None);
        // A cron run on such a node no longer blocks the next run.
        self.mark_all_crons();
    }

    /// Handles the driver's report of the workloads that earlier agents of this node left behind.
    pub(crate) fn on_adopted(&mut self, found: Vec<Adopted>, now: Instant, wall: Wall, out: &mut Outputs) {
        if self.startup.adopted {
            return;
        }
        self.startup.adopted = true;
        self.scheduler.on_adopted();
        let mut found: BTreeMap<AllocId, Adopted> = found.into_iter().map(|a| (a.alloc, a)).collect_map();
        // Read the claims now: peers may have sent newer records of the previous boot than the disk had.
        let mut claims = claims(self.gossip.state(), self.me);
        for (id, claim) in core::mem::take(&mut self.startup.claimed) {
            if found.get(&id).is_some_and(|found| found.exit.is_none()) {
                claims.entry(id).or_insert(claim);
            }
        }
        self.adopt_addresses(&mut claims, &found, now, wall);
        self.homes = VolumeHomes::restore(self.snapshot(), &claims, &found);
        // The driver keeps the logs of the allocations that ended last, and learns their order from this loop.
        let mut claims: Vec<(AllocId, Allocation)> = claims.into_iter().collect();
        claims.sort_by_cached_key(|(_, record)| self.ended_at(record));
        for (id, record) in claims {
            self.restore_allocation(id, record, found.remove(&id), now, wall, out);
        }
        self.owned.restore_start_order(&self.view);
        self.owned.drop_claimed_from_stopped();
        found.retain(|id, found| found.exit.is_none() || !self.owned.is_kept(*id));
        for id in found.into_keys().filter(|_| !planted(Bug::StrayLeftRunning)) {
            // A workload without a claim: the claim never reached the disk, or was withdrawn.
            self.log.node(self.me, NodeEvent::StrayStopped { allocation: id });
            self.call_owned(now, out, |owned, call| owned.stop_stray(call, id));
        }
        for refusal in core::mem::take(&mut self.startup.refused) {
            self.call_owned(now, out, |owned, call| owned.restore_refusal(call, refusal, wall));
        }
        // The host, or the agent's options, may offer fewer resources than before.
        self.shed(now, out);
        self.config.header.adopted = self.owned.keys().copied().collect();
        self.stage_header();
        self.scheduler.mark_all_own(&self.owned);
        self.rebalancer.on_adopted(snapshot!(self));
        self.view.services().keys().for_each(|service| self.scheduler.watch_rollout(&self.view, service, now));
        self.leases.resume(&self.owned, now);
        self.jobs.schedule_check(now);
        self.names.mark_node(self.me);
        self.scheduler.sweep(now);
    }

    /// Handles the first sync. All services are known then, so adopted allocations can look up a missing service.
    pub(crate) fn on_synced(&mut self, now: Instant, out: &mut Outputs) {
        self.startup.synced(now);
        self.leases.schedule_check(now);
        self.failover.mark_changed(&self.view, now);
        for change in &self.view.recheck_failures() {
            self.on_service(change, now);
        }
        self.release_dependents(None);
        self.call_owned(now, out, OwnAllocations::look_up_services);
        self.leases.resume(&self.owned, now);
    }

    /// When a claim of the previous boot ended. Only jobs record that time, so others use the time of the claim. A
    /// claim that has not ended sorts last.
    fn ended_at(&self, record: &Allocation) -> Wall {
        if record.holds_resources() {
            return Wall(u64::MAX);
        }
        let end = self.view.finish(&record.replica).filter(|end| end.epoch == record.epoch);
        end.map_or(record.since, |end| end.at)
    }

    /// Restores one claim of the previous boot. `found` is the driver's report on its workload.
    fn restore_allocation(
        &mut self,
        id: AllocId,
        record: Allocation,
        found: Option<Adopted>,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        let stopping = record.phase == Phase::Stopping;
        let ended = matches!(record.phase, Phase::Exited | Phase::Failed);
        let runs = found.as_ref().is_some_and(|found| found.exit.is_none());
        if stopping && !runs {
            // The workload exited while no agent ran. The boot's first batch omits its record, which voids it.
            let own = OwnAllocation::restore(&self.view, record, found.as_ref(), false, now);
            return self.call_owned(now, out, |owned, call| owned.dispose_of(call, id, &own));
        }

        // A migration whose container is gone has had its try.
        let has_started = matches!(record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
        let found = found.or_else(|| {
            let attempt = record.restarts + 1;
            let lost = Adopted { alloc: id, attempt, instance: None, exit: Some(Exit::Lost), network_address: None };
            (has_started && self.view.has_one_try(&record.replica.service)).then_some(lost)
        });

        let was_ready = record.ready_once || failure::was_ready_at(self.snapshot(), &record.replica, record.revision);
        let mut own = OwnAllocation::restore(&self.view, record, found.as_ref(), was_ready, now);
        match &found {
            _ if ended || stopping => {}
            Some(found) if runs => own.adopt_run(found, &self.config.header, now, wall),
            found => own.adopt_without_run(found.is_some()),
        }
        if self.config.rebalance > 0 {
            own.begin_relief(now);
        }

        self.view.set_allocation(self.me, id, Some(Arc::new(own.record.clone())));
        self.journal.touch_allocation(self.me, id);
        let event = if runs { ClaimEvent::Adopted } else { ClaimEvent::Restored };
        self.log.replica(self.me, &own.record.replica, event);
        self.names.mark_place(&own.record.replica, self.me);
        let is_published = self.has_published(&RecordId::allocation(self.me, id), |record| {
            record.allocation().is_some_and(|a| **a == own.record)
        });
        let lends_volumes = own.record.lends_volumes;
        self.owned.insert(id, own);
        if !is_published {
            self.owned.stage_allocation(self.me, id);
        }
        match found {
            Some(_) if lends_volumes => {}
            // Clear the run even if the driver does not know its exit status yet: no later step would clear it.
            Some(_) if ended => {
                let is_job = self.owned.get(&id).is_some_and(|own| own.job().is_some());
                out.push(Output::Driver(DriverCommand::Clear { alloc: id, is_job }));
            }
            Some(Adopted { attempt, exit: Some(exit), .. }) => {
                self.on_exited(id, RunEnd { attempt, exit, at: wall }, now, out);
            }
            Some(_) if stopping => self.call_owned(now, out, |owned, call| owned.resume_stop(call, id)),
            Some(_) => self.call_owned(now, out, |owned, call| owned.watch_server(call, id)),
            None => {}
        }
    }

    /// Applies a changed header to the view at once, and publishes it if adoption has finished.
    pub(crate) fn republish_header(&mut self) {
        self.journal.touch_node(self.me);
        let taken = self.taken_ports(self.me);
        let has_changed = self.view.set_header(self.me, Some(Arc::new(self.config.header.clone())));
        self.log_taken_ports(self.me, &taken);
        self.release_dependents(None);
        // The published header is no guide here: a different one may still be on its way to the disk.
        if has_changed && self.startup.is_adopted() {
            self.owned.stage(RecordId::header(self.me), Some(codec::encode(&self.config.header)));
        }
    }

    /// Stages the header for the next batch, unless this boot has already published the same content.
    pub(crate) fn stage_header(&mut self) {
        let id = RecordId::header(self.me);
        let header: &NodeHeader = &self.config.header;
        if !self.has_published(&id, |published| published.header().is_some_and(|published| **published == *header)) {
            self.owned.stage(id, Some(codec::encode(header)));
        }
        for (id, payload) in self.gossip.declaration() {
            if !self.has_published(&id, |published| published.payload() == Some(&payload)) {
                self.owned.stage(id, Some(payload));
            }
        }
    }

    /// True if this boot has published the record and it satisfies `is_same`.
    fn has_published(&self, id: &RecordId, is_same: impl Fn(&Record) -> bool) -> bool {
        let is_ours = |record: &&Record| record.author().is_some_and(|a| a.generation == self.gossip.generation());
        self.gossip.state().value(id).filter(is_ours).is_some_and(is_same)
    }
}
