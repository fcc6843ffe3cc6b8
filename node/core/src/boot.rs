//! The beginning: what the disk says was claimed, what the driver found running, and until when to hold back.
//!
//! A boot's first publication is one batch: the header, and every allocation that it takes over from the boot before. Until
//! peers hold all of it, the old claims stand, so nothing is ever unclaimed because an agent restarted.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::{Base as GossipBase, MemberState};
use dunlin_gossip::engine::{Gossip, GossipConfig};
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{AllocId, Allocation, NodeHeader, Phase, Refusal, ReplicaKey, Slot, UpdateOrder};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId, codec};
use dunlin_names::NameChange;

use crate::allocation::{Claimed, Own};
use crate::claims::rebalance;
use crate::contract::{Adopted, ClaimEvent, DriverCommand, NodeConfig, NodeEvent, Output, Outputs};
use crate::dns_names::Names;
use crate::engine::Node;
use crate::rollout::failure;
use crate::snapshot::snapshot;
use crate::storage::homes::VolumeHomes;
use crate::view::View;

/// For so long after a boot an owner that nobody has heard of is not taken for down.
const GRACE: Duration = Duration::from_secs(10);

/// How far the start has come.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    at: Instant,
    /// What the disk says that we refused; taken by the adoption.
    refused: Vec<Refusal>,
    /// What the disk says that we claim, where all else of it was dropped. Whoever made that necessary may have made these
    /// claims void as well by now; taken by the adoption.
    claimed: BTreeMap<AllocId, Allocation>,
    adopted: bool,
    synced: Option<Instant>,
    grace_over: bool,
}

/// What a state says that a node claims.
fn claims(state: &State, node: NodeId) -> BTreeMap<AllocId, Allocation> {
    let own = state.of_writer(node, Kind::ALLOCATION).filter(|_| !planted(Bug::BootForgetsClaims));
    own.filter_map(|(id, record)| Some((id.alloc_id()?, record.read_as()?))).collect()
}

impl Start {
    pub(crate) fn new(gossip: &Gossip, me: NodeId, now: Instant) -> Self {
        let state = gossip.state();
        let claimed = if gossip.owes_copy() { claims(state, me) } else { BTreeMap::new() };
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

    /// True once replicas may be taken over.
    pub(crate) fn may_claim(&self, now: Instant) -> bool {
        self.adopted && now >= self.free_since()
    }

    /// When the hold of the boot ended: gossip says when all there is was copied, or nobody has it. Before that a
    /// replica may have an owner whose claim is still on its way here. The steps of ladders count from there: nodes
    /// that booted together would otherwise have waited them all out by then, and claim everything at once. A copy that
    /// comes late counts anew.
    pub(crate) fn free_since(&self) -> Instant {
        self.synced.unwrap_or(Instant::MAX)
    }

    pub(crate) fn next(&self) -> Option<Instant> {
        (!self.grace_over).then_some(self.at + GRACE)
    }
}

impl Node {
    /// True once this boot knows what there is: it has synced with a peer, or all members booted together and hold the same, or
    /// there was none for long enough; and it has found what it runs itself.
    #[must_use]
    pub fn has_come_up(&self) -> bool {
        self.start.adopted && self.gossip.is_synced()
    }
}

/// What the gossip engine needs to know of a node's configuration.
pub(crate) fn gossip_config(config: &NodeConfig) -> GossipConfig {
    GossipConfig { me: config.me, cluster: config.cluster, wire: config.wire, timing: config.timing, seeds: Vec::new() }
}

impl View {
    /// Who belongs, and whom gossip holds alive.
    pub(crate) fn see_members(&mut self, gossip: &Gossip) {
        for (node, state) in gossip.members() {
            self.set_member(node, state);
        }
    }
}

/// The state from which many nodes boot alike, put together once: see [`gossip::Base`](dunlin_gossip::contract::Base).
#[derive(Clone, Debug)]
pub struct Base {
    pub(crate) gossip: GossipBase,
    pub(crate) view: View,
    pub(crate) names: Names,
    told: Arc<[NameChange]>,
    /// Its members live: who boots from it takes over, and others know what it tells. Else each begins for itself.
    pub(crate) runs: bool,
    /// Replicas that nobody takes care of.
    pub(crate) untaken: Vec<ReplicaKey>,
}

impl Base {
    /// From a state in anybody's hands, and the members that all hold alive; without any it is what lies on many disks,
    /// and each boot from it is like one by [`Node::new`].
    #[must_use]
    pub fn new(state: State, alive: &[(NodeId, Generation)], wall: Wall) -> Self {
        // Nobody's view: no node is left out of it.
        let mut view = View::empty(NodeId([0; 16]));
        for (node, _) in alive {
            view.set_member(*node, MemberState::Alive);
        }
        view.load(&state, Instant::ZERO, wall);
        let (names, told) = Names::of(&view);
        // A global service's slots are each node's own business.
        let untaken = view.untaken().into_iter().filter(|replica| !matches!(replica.slot, Slot::Node(_))).collect();
        Self { gossip: GossipBase::new(state, alive), view, names, told: told.into(), runs: !alive.is_empty(), untaken }
    }

    /// What the shell knows of names before such a boot. The node itself does not answer for what it claims, until its
    /// driver has found it running.
    #[must_use]
    pub fn told(&self) -> &[NameChange] {
        &self.told
    }

    /// All that it holds.
    #[must_use]
    pub fn state(&self) -> &State {
        self.gossip.state()
    }

    /// The world as it says.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }
}

impl Node {
    /// What the boots of others do not tell: names and replicas as the base has them, but for what is ours.
    pub(crate) fn begin_upon(&mut self, base: &Base) {
        self.names = base.names.clone();
        base.untaken.iter().for_each(|replica| self.scheduler.mark(replica.clone()));
        let own = base.view.nodes().get(&self.me).into_iter().flat_map(|known| known.allocations.values());
        for alloc in own {
            self.names.place(&alloc.replica, self.me);
            self.scheduler.mark(alloc.replica.clone());
        }
        let global = self.view.services().iter().filter(|(_, force)| force.service.mode.is_global());
        let own = global.map(|(service, _)| ReplicaKey { service: service.clone(), slot: Slot::Node(self.me) });
        own.for_each(|replica| self.scheduler.mark(replica));
    }

    /// When the grace of the boot is over, owners that nobody has heard of count as down.
    pub(crate) fn start_timers(&mut self, now: Instant) {
        if self.start.grace_over || now < self.start.at + GRACE {
            return;
        }
        self.start.grace_over = true;
        self.view.grace = false;
        let unheard = self.view.nodes().values().filter(|n| n.state.is_none());
        let replicas: Vec<_> = unheard.flat_map(|n| n.allocations.values().map(|a| a.replica.clone())).collect();
        replicas.into_iter().for_each(|replica| self.scheduler.mark(replica));
        self.release_followers(None);
        // A run of theirs that held up the next one does so no longer.
        self.look_at_calendar();
    }

    /// The driver has told what earlier agents of this node left behind.
    pub(crate) fn on_adopted(&mut self, found: Vec<Adopted>, now: Instant, wall: Wall, out: &mut Outputs) {
        if self.start.adopted {
            return;
        }
        self.start.adopted = true;
        self.scheduler.on_adopted();
        let mut found: BTreeMap<AllocId, Adopted> = found.into_iter().map(|a| (a.alloc, a)).collect();
        // Peers may know better by now what the boot before said last, if the disk is a little older than they are.
        let mut claims = claims(self.gossip.state(), self.me);
        for (id, claim) in core::mem::take(&mut self.start.claimed) {
            if found.get(&id).is_some_and(|found| found.exit.is_none()) {
                claims.entry(id).or_insert(claim);
            }
        }
        self.adopt_addresses(&mut claims, &found, now, wall);
        self.homes = VolumeHomes::restore(self.snapshot(), &claims, &found);
        // The driver keeps the output of what ended last, and learns that order from here.
        let mut claims: Vec<(AllocId, Allocation)> = claims.into_iter().collect();
        claims.sort_by_cached_key(|(_, record)| self.ended_at(record));
        for (id, record) in claims {
            self.take_back(id, record, found.remove(&id), now, wall, out);
        }
        self.wait_for_the_replaced();
        for id in found.into_keys().filter(|_| !planted(Bug::StrayLeftRunning)) {
            // Found and not claimed: the claim was never on disk, or was withdrawn. Its end is answered by `Forget`.
            self.log.node(self.me, NodeEvent::StrayStopped { allocation: id });
            self.stop_stray(id, now, out);
        }
        for refusal in core::mem::take(&mut self.start.refused) {
            self.take_back_refusal(refusal, now, wall);
        }
        // The host, or its agent's options, may give less than they did.
        self.shed(now, out);
        self.config.header.adopted = self.owned.map.keys().copied().collect();
        self.stage_header();
        self.scheduler.mark_all_own(&self.owned);
        self.rebalancer.on_adopted(snapshot!(self));
        self.view.services().keys().for_each(|service| self.scheduler.watch_rollout(&self.view, service, now));
        self.resume_leases(now);
        self.jobs.look(now);
        self.names.node(self.me);
        self.scheduler.sweep(now);
    }

    /// All that was deployed is known now: what was adopted without knowing its service is judged by that.
    pub(crate) fn on_synced(&mut self, now: Instant) {
        self.start.synced(now);
        self.majority.look(now);
        self.view.weigh_failures().iter().for_each(|change| self.on_service(change, now));
        self.release_followers(None);
        let is_unknown = |own: &Own| own.service.is_none() && own.record.phase != Phase::Stopping;
        let unknown: Vec<AllocId> =
            self.owned.map.iter().filter(|(_, own)| is_unknown(own)).map(|(id, _)| *id).collect();
        for id in unknown {
            self.look_up_service(id, now);
        }
        self.resume_leases(now);
    }

    /// Resumes the checks of an adopted allocation whose revision has become known since the sync, as that of a halted
    /// wave does when it is deployed for all. Without them it would never become ready.
    pub(crate) fn resume_unknown(&mut self, id: AllocId, now: Instant) {
        let is_known_now = |own: &Own| {
            own.service.is_none()
                && own.record.phase.is_live()
                && self.view.at_revision(&own.record.replica.service, own.record.revision).is_some()
        };
        if self.gossip.is_synced() && self.owned.map.get(&id).is_some_and(is_known_now) {
            self.look_up_service(id, now);
            self.resume_leases(now);
        }
    }

    fn look_up_service(&mut self, id: AllocId, now: Instant) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        own.service = self.view.at_revision(&own.record.replica.service, own.record.revision);
        if matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy) {
            own.begin_checks(now);
        }
        self.touched(id, now, true);
    }

    /// When a claim of the boot before ended for good; of what is no job only the claim's own time is known. What has not
    /// ended comes after all that has.
    fn ended_at(&self, record: &Allocation) -> Wall {
        if record.holds_room() {
            return Wall(u64::MAX);
        }
        let end = self.view.finish(&record.replica).filter(|end| end.epoch == record.epoch);
        end.map_or(record.since, |end| end.at)
    }

    /// What a claim was to wait for is written nowhere. Of a replica whose old revision has to end first, it is what runs here.
    fn wait_for_the_replaced(&mut self) {
        if planted(Bug::ReplacedForgotten) {
            return;
        }
        let pending = self.owned.map.iter().filter(|(_, own)| own.record.phase == Phase::Pending);
        let pending: Vec<(AllocId, ReplicaKey)> = pending.map(|(id, own)| (*id, own.record.replica.clone())).collect();
        for (id, replica) in pending {
            if self.view.update_policy(&replica.service).order == UpdateOrder::StartFirst {
                continue;
            }
            let mut before = self.snapshot().own_of(&replica);
            before.retain(|other| *other != id && self.owned.map.get(other).is_some_and(Own::may_run));
            self.owned.map.get_mut(&id).into_iter().for_each(|own| own.after.extend(&before));
        }
    }

    /// One claim of the boot before, with what became of it.
    fn take_back(
        &mut self,
        id: AllocId,
        record: Allocation,
        found: Option<Adopted>,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        let service = self.view.at_revision(&record.replica.service, record.revision);
        let stopping = record.phase == Phase::Stopping;
        let ended = matches!(record.phase, Phase::Exited | Phase::Failed);
        let was_ready = record.ready;
        let claimed = if ended { Claimed::Durable } else { Claimed::Staged };
        let mut own = Own::new(record, service, claimed, now);
        own.was_ready =
            own.record.ready_once || failure::was_ready_at(self.snapshot(), &own.record.replica, own.record.revision);
        own.attempt = found.as_ref().map_or(own.record.restarts + 1, |f| f.attempt);
        let runs = found.as_ref().is_some_and(|f| f.exit.is_none());
        if stopping && !runs {
            // It ended while nobody watched; the batch leaves it out, and that voids its record.
            out.push(Output::Driver(DriverCommand::Forget { alloc: id }));
            return;
        }
        if !ended && !stopping && runs {
            own.well = was_ready;
            own.time_job(now, Duration::from_millis(wall.0.saturating_sub(own.record.since.0)));
            own.begin_checks(now);
            if !matches!(own.record.phase, Phase::Running | Phase::Healthy) {
                own.record.phase = Phase::Running;
            }
            own.unhealthy_since = None;
            own.note_address_change(&self.config.header);
            own.runs_at(found.as_ref().and_then(|f| f.instance), &self.config.header, now);
        } else if !ended && !stopping {
            own.record.ready = false;
            // What its driver still knows is counted by its end, below.
            let is_gone =
                matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy) && found.is_none();
            own.record.restarts = own.record.restarts.saturating_add(u32::from(is_gone));
            own.record.phase = if found.is_some() { Phase::Running } else { Phase::Pending };
            own.well = was_ready;
        }
        if self.config.rebalance > 0 {
            rebalance::begin_relief(&mut own, now);
        }
        self.view.set_allocation(self.me, id, Some(Arc::new(own.record.clone())));
        let event = if runs { ClaimEvent::Adopted } else { ClaimEvent::Restored };
        self.log.replica(self.me, &own.record.replica, event);
        self.names.place(&own.record.replica, self.me);
        let is_said = self
            .has_said(&RecordId::allocation(self.me, id), |said| said.allocation().is_some_and(|a| **a == own.record));
        self.owned.map.insert(id, own);
        if !is_said {
            self.stage_own(id);
        }
        match found {
            // Also if its driver cannot tell yet how it ended: nobody asks again.
            Some(_) if ended => out.push(Output::Driver(DriverCommand::Clear { alloc: id })),
            Some(Adopted { attempt, exit: Some(exit), .. }) => self.on_exited(id, attempt, exit, now, wall, out),
            Some(_) if stopping => self.stop_anew(id, now, out),
            Some(_) | None => {}
        }
    }

    /// Our header says something else: here at once, to others once this boot has spoken.
    pub(crate) fn restate_header(&mut self) {
        self.view.set_header(self.me, Some(Arc::new(self.config.header.clone())));
        self.release_followers(None);
        if self.start.is_adopted() {
            self.stage_header();
        }
    }

    /// Puts our header into the next batch, unless this boot has said all that before.
    pub(crate) fn stage_header(&mut self) {
        let id = RecordId::header(self.me);
        let header: &NodeHeader = &self.config.header;
        if !self.has_said(&id, |said| said.header().is_some_and(|said| **said == *header)) {
            self.owned.staged.insert(id, Some(codec::encode(header)));
        }
        for (id, payload) in self.gossip.declaration() {
            if !self.has_said(&id, |said| said.payload() == Some(&payload)) {
                self.owned.staged.insert(id, Some(payload));
            }
        }
    }

    /// True if this boot has published a record, and that says what `is_same` looks for.
    fn has_said(&self, id: &RecordId, is_same: impl Fn(&Record) -> bool) -> bool {
        let is_ours = |said: &&Record| said.author().is_some_and(|a| a.generation == self.gossip.generation());
        self.gossip.state().value(id).filter(is_ours).is_some_and(is_same)
    }
}
