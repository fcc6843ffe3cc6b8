//! The node passes inputs to the subsystems and carries out their decisions. It has no rules of its own.
//!
//! Each call routes the input to its subsystem, applies the gossip engine's events to the view, and does a bounded
//! slice of the resulting work (see `due`). Remaining work gets an immediate deadline. A packet that changes nothing
//! costs only the gossip processing. A health check costs only a pass over this node's allocations.

mod allocations;
mod autoscale;
mod backup;
mod changes;
mod claims;
mod copies;
mod cron;
mod docker;
mod due;
mod failover;
mod floating;
mod jobs;
mod journal;
mod leases;
mod moves;
mod network;
pub(crate) mod nodes;
mod notices;
mod notify;
mod originals;
mod rollouts;
mod starts;
mod updates;
mod volumes;

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::contract::{
    Boot, GossipEvent, GossipInput, GossipOutput, GossipOutputs, MemberReason, MemberState, PeerChange, PersistSeq,
};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Flaps;
use dunlin_gossip::rng::Seed;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::RecordId;
use nodes::leave::Leaving;
pub use originals::WantedFiles;

use crate::allocation::past::Past;
use crate::allocation::{OwnAllocations, earliest};
use crate::autoscale::Autoscaler;
use crate::boot::{Base, Startup, gossip_config};
use crate::claims::rebalance::Rebalancer;
use crate::claims::{Scheduler, holddown};
use crate::contract::{CopyReport, DriverEvent, Input, NodeConfig, NodeEvent, Output, Outputs};
use crate::counts::Counts;
use crate::data::failover::Failover;
use crate::data::homes::VolumeHomes;
use crate::data::moves::Mover;
use crate::data::standby::Protector;
use crate::data::updates::UpdateGate;
use crate::dns_names::Names;
use crate::event_log::Log;
use crate::jobs::Jobs;
use crate::jobs::cron::Crons;
use crate::journal::Journal;
use crate::lease::{Leases, message};
use crate::network::Network;
use crate::nodes::health::HostHealth;
use crate::nodes::tokens::Tokens;
use crate::notify::Notifier;
use crate::requests::ack::Acks;
use crate::requests::merge::Merges;
use crate::rollout::RolloutEditor;
use crate::rollout::wave::{Waves, own_waves};
use crate::snapshot::{Snapshot, snapshot};
use crate::view::View;

/// The largest capacity of the gossip output buffer that is kept between calls.
const KEPT_OUTPUTS: usize = 32;

/// One node. After each call, carry out the outputs in order, then sleep until [`Node::next_deadline`]. Time must not
/// go backwards. A late or repeated deadline is harmless.
#[derive(Debug)]
pub struct Node {
    pub(crate) config: NodeConfig,
    pub(crate) me: NodeId,
    pub(crate) gossip: Gossip,
    pub(crate) view: View,
    pub(crate) scheduler: Scheduler,
    /// How many times peers declared this boot down, counting only the times already added to the header.
    pub(crate) flaps: u64,
    pub(crate) owned: OwnAllocations,
    pub(crate) startup: Startup,
    pub(crate) acks: Acks,
    pub(crate) names: Names,
    pub(crate) log: Log,
    pub(crate) past: Past,
    pub(crate) journal: Journal,
    counts: Counts,
    pub(crate) gossip_out: GossipOutputs,
    /// The newest persist request that is on disk.
    pub(crate) durable: Option<PersistSeq>,
    /// True once the disk has failed or is stale. The node then accepts no requests and claims nothing.
    pub(crate) failed: bool,
    /// Set while the node stops its workloads in order to leave the cluster.
    pub(crate) leaving: Option<Leaving>,
    pub(crate) left: bool,
    /// When to delete the orders of nodes that have left the cluster.
    pub(crate) cleanup_at: Option<Instant>,
    pub(crate) rebalancer: Rebalancer,
    pub(crate) homes: VolumeHomes,
    pub(crate) mover: Mover,
    pub(crate) protector: Protector,
    pub(crate) update_gate: UpdateGate,
    pub(crate) failover: Failover,
    pub(crate) jobs: Jobs,
    pub(crate) crons: Crons,
    pub(crate) tokens: Tokens,
    pub(crate) waves: Waves,
    pub(crate) leases: Leases,
    pub(crate) merges: Merges,
    pub(crate) network: Network,
    pub(crate) health: HostHealth,
    pub(crate) notifier: Notifier,
    autoscaler: Autoscaler,
    /// The next deadline, not counting gossip and own allocations.
    pub(crate) wake: Option<Instant>,
    /// The next deadline of an own allocation.
    pub(crate) own_wake: Option<Instant>,
}

impl Node {
    /// Boots from the records on disk. The node starts and claims nothing until the driver has reported what is
    /// running.
    #[must_use]
    pub fn new(config: NodeConfig, boot: Boot, seed: Seed, now: Instant, wall: Wall, out: &mut Outputs) -> Self {
        let mut gossip_out = GossipOutputs::default();
        let gossip = Gossip::new(gossip_config(&config), boot, seed, now, wall, &mut gossip_out);
        let mut view = View::new(config.me).with_config(&config);
        // The new header is not on disk yet, but this node must appear in its own view.
        view.set_header(config.me, Some(Arc::new(config.header.clone())));
        let unreadable = view.load(gossip.state(), now, wall);
        view.copy_members(&gossip);
        let mut node = Self::assemble(config, gossip, view, gossip_out, now);
        node.mark_all();
        node.finish_boot(&unreadable, now, wall, out);
        node
    }

    /// Like [`Node::new`], but boots from a [`Base`] that many nodes share, plus the records on this node's disk.
    #[must_use]
    pub fn from_base(
        base: &Base,
        config: NodeConfig,
        boot: Boot,
        seed: Seed,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) -> Self {
        let mut view = base.view.clone_for(config.me).with_config(&config);
        let ids: Vec<RecordId> = boot.records.iter().map(|record| record.id().clone()).collect();
        let boot = Boot { base: Some(base.gossip.clone()), ..boot };
        let mut gossip_out = GossipOutputs::default();
        let gossip = Gossip::new(gossip_config(&config), boot, seed, now, wall, &mut gossip_out);
        let is_more = !ids.is_empty() || !base.runs;
        let unreadable = view.load_some(gossip.state(), ids, now, wall);
        if is_more {
            view.copy_members(&gossip);
        }
        let mut node = Self::assemble(config, gossip, view, gossip_out, now);
        if is_more {
            node.mark_all();
        } else {
            node.inherit_from_base(base);
        }
        node.finish_boot(&unreadable, now, wall, out);
        node
    }

    fn assemble(
        mut config: NodeConfig,
        gossip: Gossip,
        mut view: View,
        gossip_out: GossipOutputs,
        now: Instant,
    ) -> Self {
        let me = config.me;
        let rebalancer = Rebalancer::new(config.rebalance, &gossip, me, now);
        config.header.rebalancing_since = rebalancer.resumed_epoch();
        config.header.flaps = holddown::at_boot(&gossip, me, config.crashed);
        let network = Network::load(gossip.state(), me, &mut config.header);
        view.set_header(me, Some(Arc::new(config.header.clone())));
        view.restart_network_versions();
        let startup = Startup::new(&gossip, me, now);
        let leases = Leases::new(&gossip, me, config.horizon, now);
        let merges = Merges::load(gossip.state(), me);
        let health = HostHealth::new(&gossip, me);
        let protector = Protector::new(&view, now);
        let update_gate = UpdateGate::new(&view, now);
        let failover = Failover::new(&view, now);
        let notifier = Notifier::new(gossip.state(), now);
        Self {
            config,
            me,
            gossip,
            view,
            scheduler: Scheduler::default(),
            flaps: 0,
            owned: OwnAllocations::default(),
            startup,
            acks: Acks::new(me),
            names: Names::default(),
            log: Log::default(),
            past: Past::default(),
            journal: Journal::default(),
            counts: Counts::default(),
            gossip_out,
            durable: None,
            failed: false,
            leaving: None,
            left: false,
            cleanup_at: Some(now),
            rebalancer,
            homes: VolumeHomes::default(),
            mover: Mover::default(),
            protector,
            update_gate,
            failover,
            jobs: Jobs::new(now),
            crons: Crons::default(),
            tokens: Tokens::new(now),
            waves: Waves::default(),
            leases,
            merges,
            network,
            health,
            notifier,
            autoscaler: Autoscaler::default(),
            wake: Some(now),
            own_wake: None,
        }
    }

    /// Marks all names, and all replicas that need an owner, after a start from the disk.
    fn mark_all(&mut self) {
        for replica in self.view.untaken() {
            self.scheduler.mark(replica);
        }
        self.view.services().keys().for_each(|service| self.names.mark_service(service));
        for (node, known) in self.view.nodes() {
            if known.header.is_some() {
                self.names.mark_node(*node);
            }
        }
    }

    fn finish_boot(&mut self, unreadable: &[RecordId], now: Instant, wall: Wall, out: &mut Outputs) {
        let before = out.list.len();
        for id in unreadable {
            self.log_unreadable(id);
        }
        let left_out: Vec<RecordId> = self.view.left_out().cloned().collect();
        for id in &left_out {
            self.log_poisoned(id);
        }
        for (stack, wave) in own_waves(self.snapshot()) {
            let verdict = self.waves.judge_at_boot(&self.view, &stack, &wave);
            self.publish_verdict(&stack, verdict);
        }
        self.log_flaps(self.me, Flaps::default(), wall);
        self.mark_all_crons();
        if self.gossip.roster().is_removed(self.me) {
            self.on_removed(self.me, now, out);
        }
        self.process_gossip(now, wall, out);
        self.finish_call(now, wall, out);
        self.counts.tally(out.list.get(before..).unwrap_or_default());
        self.config.at_hand.done();
    }

    /// Handles one input and appends the resulting outputs to `out`.
    pub fn handle(&mut self, now: Instant, wall: Wall, input: Input, out: &mut Outputs) {
        let before = out.list.len();
        let mut busy = true;
        let mut is_routine = false;
        match input {
            Input::Gossip(input) => {
                if let GossipInput::PersistFailed(why) = &input {
                    self.fail(NodeEvent::DiskFailed { error: why.clone() }, out);
                }
                self.gossip.handle(now, wall, input, &mut self.gossip_out);
                busy = false;
            }
            Input::Deadline => {
                if self.gossip.next_deadline().is_some_and(|at| at <= now) {
                    self.gossip.handle(now, wall, GossipInput::Deadline, &mut self.gossip_out);
                }
                busy = false;
            }
            Input::Request(id, asker, request) => self.on_request(id, &asker, *request, now, wall, out),
            Input::Driver(event) => {
                is_routine = matches!(event, DriverEvent::Probed { .. } | DriverEvent::Used { .. });
                busy = !is_routine;
                self.on_driver(event, now, wall, out);
            }
            Input::Host(header) => {
                self.on_host(*header, now, out);
                self.shed(now, out);
            }
            Input::RoutePorts(id, ports) => {
                self.call_owned(now, out, |owned, call| owned.set_route_ports(call, id, ports))
            }
            Input::Chains(verdicts) => self.view.set_chain_verdicts(verdicts),
            Input::Routes(report) => self.network.set_routes(*report),
            Input::Paths(report) => self.on_paths(*report),
            Input::Faults(faults) => self.on_agent_faults(faults),
            Input::Exposure(exposure) => self.on_exposure(exposure),
            Input::PublicAddresses(addresses) => self.on_public_addresses(*addresses),
            Input::Floating(report) => self.on_floating(*report),
            Input::Move(report) => self.on_move_report(*report, now),
            Input::Copy(report) => match *report {
                CopyReport::Inspected(group, copy) => self.failover.on_copy(group, copy, now),
                CopyReport::SavingBefore(id, group, is_kept) => self.update_gate.on_report(id, group, is_kept, now),
                CopyReport::SavedBefore(id, group, result) => self.update_gate.on_saved(id, group, result, now),
                report => self.protector.on_report(&self.view, report, now),
            },
            Input::Notify(report) => self.on_notify_report(*report, now, wall, out),
            Input::Load(sample) => self.on_load(&sample, now, wall),
            Input::Stopping { is_shutdown } => self.depart(is_shutdown, now),
        }
        busy |= self.process_gossip(now, wall, out) || self.gossip.flaps() > self.flaps;
        busy |= self.wake.is_some_and(|at| at <= now);
        self.follow_cluster_clock(busy, now, wall);
        busy |= self.crons.is_due(wall);
        if busy || is_routine || self.own_wake.is_some_and(|at| at <= now) {
            self.run_due_work(busy, now, wall, out);
            self.finish_call(now, wall, out);
            self.announce_map(before, out);
            self.config.at_hand.done();
        }
        self.counts.tally(out.list.get(before..).unwrap_or_default());
    }

    /// Tells the node whether packets or frames wait for it, which shows overload. Call it before each input.
    pub fn note_backlog(&mut self, now: Instant, is_waiting: bool) {
        self.gossip.note_backlog(now, is_waiting);
    }

    /// When to call `handle` with [`Input::Deadline`], unless another input arrives first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        earliest(self.gossip.next_deadline(), earliest(self.wake, self.own_wake))
    }

    /// The decoded cluster state.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// The gossip engine.
    #[must_use]
    pub const fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// The state that subsystems may read. Use `snapshot!` where one of them is borrowed mutably.
    pub(crate) const fn snapshot(&self) -> Snapshot<'_> {
        snapshot!(self)
    }

    pub(crate) const fn rollout_editor(&self) -> RolloutEditor<'_> {
        RolloutEditor::new(self.snapshot())
    }

    /// Counters of this boot's outputs.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts { syncs: self.gossip.syncs(), ..self.counts }
    }

    /// Forwards the gossip engine's outputs and handles its events. Returns true if there was an event.
    pub(crate) fn process_gossip(&mut self, now: Instant, wall: Wall, out: &mut Outputs) -> bool {
        out.cost += core::mem::take(&mut self.gossip_out.cost);
        let heard = !self.gossip_out.list.is_empty() && self.forward_gossip_outputs(now, wall, out);
        self.log_conflicts(out);
        heard
    }

    /// Empties the gossip output buffer. Returns true if it held an event.
    fn forward_gossip_outputs(&mut self, now: Instant, wall: Wall, out: &mut Outputs) -> bool {
        let mut heard = false;
        let mut list = core::mem::take(&mut self.gossip_out.list);
        for output in list.drain(..) {
            if let GossipOutput::Event(event) = output {
                heard = true;
                self.on_event(event, now, wall, out);
            } else {
                out.push(Output::Gossip(output));
            }
        }
        // Outputs caused by the events wait for the next call. Reuse the buffer unless a boot or a burst made it large.
        if self.gossip_out.list.is_empty() && list.capacity() <= KEPT_OUTPUTS {
            self.gossip_out.list = list;
        }
        heard
    }

    fn on_event(&mut self, event: GossipEvent, now: Instant, wall: Wall, out: &mut Outputs) {
        match event {
            GossipEvent::Changed(id) => self.on_changed(&id, now, wall, out),
            GossipEvent::Member { node, state, reason } => {
                self.journal.record_member(node, state, wall);
                self.on_member(node, state, reason, now, out);
            }
            GossipEvent::Durable { seq, .. } => {
                self.durable = self.durable.max(Some(seq));
                self.acks.durable(seq);
                self.tokens.durable(seq);
                self.call_leases(now, wall, out, |leases, call| leases.on_durable(call, seq));
                self.failover.on_durable(seq, now);
                let durable = self.owned.record_durable(seq);
                self.start_arrivals(now, out);
                for id in durable {
                    self.call_owned(now, out, |owned, call| owned.on_durable(call, id));
                }
            }
            GossipEvent::Stored { hlc, by } => self.acks.stored(by, hlc),
            GossipEvent::DiskStall(stall) => {
                for (id, reply) in stall.map(|stall| self.acks.give_up_stalled(stall)).unwrap_or_default() {
                    out.push(Output::Reply(id, reply));
                }
            }
            GossipEvent::Direct { from, bytes } => {
                self.autoscaler.on_packet(from, &bytes, now);
                for message in message::decode_packet(&bytes) {
                    out.cost += 1;
                    self.call_leases(now, wall, out, |leases, call| leases.handle(call, from, message));
                }
            }
            GossipEvent::Synced { .. } => self.on_synced(now, out),
            GossipEvent::Peer(change) => {
                match &*change {
                    PeerChange::Removed { node } => self.on_removed(*node, now, out),
                    PeerChange::Forgotten { node } => self.on_gone(*node, MemberReason::Forgotten, now, out),
                    PeerChange::Admitted { .. } => {}
                }
                self.schedule_order_cleanup(now);
                self.leases.schedule_check(now);
                out.push(Output::Gossip(GossipOutput::Event(GossipEvent::Peer(change))));
            }
            GossipEvent::TooOld { node, old } => {
                self.log.node(node, NodeEvent::TooOld { old: old.clone() });
                out.push(Output::Gossip(GossipOutput::Event(GossipEvent::TooOld { node, old })));
            }
            GossipEvent::Notice(notice) => self.log.node(self.me, NodeEvent::GossipNotice { notice }),
            GossipEvent::DiskIsStale { newest } => {
                self.fail(NodeEvent::StateOutdated, out);
                out.push(Output::Gossip(GossipOutput::Event(GossipEvent::DiskIsStale { newest })));
            }
            GossipEvent::Fatal(text) => {
                self.fail(NodeEvent::Fatal { error: text.clone() }, out);
                out.push(Output::Gossip(GossipOutput::Event(GossipEvent::Fatal(text))));
            }
        }
    }

    /// True if this node has the lowest id of all live members. That node does the chores that only one has to do.
    pub(crate) fn is_lowest_live_member(&self) -> bool {
        let is_before = |(node, state): (NodeId, MemberState)| state == MemberState::Alive && node < self.me;
        !self.gossip.members().any(is_before)
    }

    /// Stops accepting requests and claiming replicas, and fails all pending requests.
    pub(crate) fn fail(&mut self, cause: NodeEvent, out: &mut Outputs) {
        if self.failed {
            return;
        }
        self.failed = true;
        for (id, reply) in self.acks.give_up(&cause.to_string()) {
            out.push(Output::Reply(id, reply));
        }
        self.log.node(self.me, cause);
    }
}
