//! The node: it passes inputs to the subsystems and carries out what they decide. It has no rule of its own.
//!
//! One call is: the input goes where it belongs, events of the gossip engine change the world, and a bounded slice of what
//! that made necessary is done, in `due`. What is left is done at an immediate deadline. A packet that changed nothing
//! costs nothing beyond gossip, and a health check a look at our own allocations.

mod changes;
mod claims;
mod due;
mod notices;
mod rollouts;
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

use crate::allocation::past::Past;
use crate::allocation::{Owned, earliest};
use crate::boot::{Base, Start, gossip_config};
use crate::claims::rebalance::Rebalancer;
use crate::claims::{Scheduler, holddown};
use crate::contract::{DriverEvent, Input, NodeConfig, NodeEvent, Output, Outputs};
use crate::counts::Counts;
use crate::dns_names::Names;
use crate::event_log::Log;
use crate::jobs::Jobs;
use crate::jobs::cron::Crons;
use crate::lease::Majority;
use crate::network::Network;
use crate::nodes::leave::Leaving;
use crate::nodes::tokens::Tokens;
use crate::requests::ack::Acks;
use crate::requests::merge::Merges;
use crate::rollout::RolloutEditor;
use crate::rollout::wave::{Waves, own_waves};
use crate::snapshot::{Snapshot, snapshot};
use crate::storage::homes::VolumeHomes;
use crate::view::View;

/// Outputs for which a buffer is kept between calls.
const KEPT_OUTPUTS: usize = 32;

/// One node. After each call drain the outputs in order, then sleep until [`Node::next_deadline`]. Time never goes back; a
/// late or repeated deadline is harmless.
#[derive(Debug)]
pub struct Node {
    pub(crate) config: NodeConfig,
    pub(crate) me: NodeId,
    pub(crate) gossip: Gossip,
    pub(crate) view: View,
    pub(crate) scheduler: Scheduler,
    /// How often others told this boot that they held it for dead, as far as its header says it.
    pub(crate) flaps: u64,
    pub(crate) owned: Owned,
    pub(crate) start: Start,
    pub(crate) acks: Acks,
    pub(crate) names: Names,
    pub(crate) log: Log,
    pub(crate) past: Past,
    counts: Counts,
    pub(crate) gouts: GossipOutputs,
    /// The newest persist request that is on disk.
    pub(crate) durable: Option<PersistSeq>,
    /// True once the disk failed or is old: nothing is accepted or claimed any more.
    pub(crate) failed: bool,
    /// We go, and stop what runs first.
    pub(crate) leaving: Option<Leaving>,
    pub(crate) left: bool,
    /// When to look whether our own records are still true.
    pub(crate) own_at: Option<Instant>,
    /// When to look for orders of nodes that are gone.
    pub(crate) orders_at: Option<Instant>,
    pub(crate) rebalancer: Rebalancer,
    pub(crate) homes: VolumeHomes,
    pub(crate) jobs: Jobs,
    pub(crate) crons: Crons,
    pub(crate) tokens: Tokens,
    pub(crate) waves: Waves,
    pub(crate) majority: Majority,
    pub(crate) merges: Merges,
    pub(crate) network: Network,
    /// When something is due, gossip and own allocations left out.
    pub(crate) wake: Option<Instant>,
    /// When one of our allocations is to be looked after.
    pub(crate) own_wake: Option<Instant>,
}

impl Node {
    /// Starts from what the disk holds. Nothing is started and nothing claimed until the driver has told what it found.
    #[must_use]
    pub fn new(config: NodeConfig, boot: Boot, seed: Seed, now: Instant, wall: Wall, out: &mut Outputs) -> Self {
        let mut gouts = GossipOutputs::default();
        let gossip = Gossip::new(gossip_config(&config), boot, seed, now, wall, &mut gouts);
        let mut view = View::new(config.me).guarded(&config);
        // What it says of itself is not read from the disk, and it counts among the nodes all the same.
        view.set_header(config.me, Some(Arc::new(config.header.clone())));
        let unreadable = view.load(gossip.state(), now, wall);
        view.see_members(&gossip);
        let mut node = Self::put_together(config, gossip, view, gouts, now);
        node.look_at_all();
        node.begin(&unreadable, now, wall, out);
        node
    }

    /// Like [`Node::new`], from what others began with as well and what lies on the own disk besides.
    #[must_use]
    pub fn upon(
        base: &Base,
        config: NodeConfig,
        boot: Boot,
        seed: Seed,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) -> Self {
        let mut view = base.view.seen_by(config.me).guarded(&config);
        let ids: Vec<RecordId> = boot.records.iter().map(|record| record.id().clone()).collect();
        let boot = Boot { base: Some(base.gossip.clone()), ..boot };
        let mut gouts = GossipOutputs::default();
        let gossip = Gossip::new(gossip_config(&config), boot, seed, now, wall, &mut gouts);
        let is_more = !ids.is_empty() || !base.runs;
        let unreadable = view.load_some(gossip.state(), ids, now, wall);
        if is_more {
            view.see_members(&gossip);
        }
        let mut node = Self::put_together(config, gossip, view, gouts, now);
        if is_more {
            node.look_at_all();
        } else {
            node.begin_upon(base);
        }
        node.begin(&unreadable, now, wall, out);
        node
    }

    fn put_together(
        mut config: NodeConfig,
        gossip: Gossip,
        mut view: View,
        gouts: GossipOutputs,
        now: Instant,
    ) -> Self {
        let me = config.me;
        let rebalancer = Rebalancer::new(config.rebalance, &gossip, me, now);
        config.header.rebalancing_since = rebalancer.resumed_epoch();
        config.header.flaps = holddown::at_boot(&gossip, me, config.crashed);
        let network = Network::load(gossip.state(), me, &mut config.header);
        view.set_header(me, Some(Arc::new(config.header.clone())));
        view.restart_network_versions();
        let start = Start::new(&gossip, me, now);
        let majority = Majority::new(gossip.state(), me, now);
        let merges = Merges::load(gossip.state(), me);
        Self {
            config,
            me,
            gossip,
            view,
            scheduler: Scheduler::default(),
            flaps: 0,
            owned: Owned::default(),
            start,
            acks: Acks::new(me),
            names: Names::default(),
            log: Log::default(),
            past: Past::default(),
            counts: Counts::default(),
            gouts,
            durable: None,
            failed: false,
            leaving: None,
            left: false,
            own_at: None,
            orders_at: Some(now),
            rebalancer,
            homes: VolumeHomes::default(),
            jobs: Jobs::new(now),
            crons: Crons::default(),
            tokens: Tokens::new(now),
            waves: Waves::default(),
            majority,
            merges,
            network,
            wake: Some(now),
            own_wake: None,
        }
    }

    /// Marks all names, and all replicas that need an owner, after a start from the disk.
    fn look_at_all(&mut self) {
        self.view.untaken().into_iter().for_each(|replica| self.scheduler.mark(replica));
        self.view.services().keys().for_each(|service| self.names.service(service));
        for (node, known) in self.view.nodes() {
            if known.header.is_some() {
                self.names.node(*node);
            }
        }
    }

    fn begin(&mut self, unreadable: &[RecordId], now: Instant, wall: Wall, out: &mut Outputs) {
        let before = out.list.len();
        unreadable.iter().for_each(|id| self.unreadable(id));
        let left_out: Vec<RecordId> = self.view.left_out().cloned().collect();
        left_out.iter().for_each(|id| self.left_out(id));
        for (stack, wave) in own_waves(self.snapshot()) {
            let verdict = self.waves.judge_at_boot(&self.view, &stack, &wave);
            self.publish_verdict(&stack, verdict);
        }
        self.tell_flaps(self.me, Flaps::default(), wall);
        self.look_at_calendar();
        if self.gossip.roster().is_removed(self.me) {
            self.on_removed(self.me, now, out);
        }
        self.drain(now, wall, out);
        self.finish(now, wall, out);
        self.counts.tally(out.list.get(before..).unwrap_or_default());
        self.config.at_hand.done();
    }

    /// Takes one input; what is to be done about it is appended to `out`.
    pub fn handle(&mut self, now: Instant, wall: Wall, input: Input, out: &mut Outputs) {
        let before = out.list.len();
        let (mut busy, mut is_probed) = (true, false);
        match input {
            Input::Gossip(input) => {
                if let GossipInput::PersistFailed(why) = &input {
                    self.fail(NodeEvent::DiskFailed { error: why.clone() }, out);
                }
                self.gossip.handle(now, wall, input, &mut self.gouts);
                busy = false;
            }
            Input::Deadline => {
                if self.gossip.next_deadline().is_some_and(|at| at <= now) {
                    self.gossip.handle(now, wall, GossipInput::Deadline, &mut self.gouts);
                }
                busy = false;
            }
            Input::Request(id, asker, request) => self.on_request(id, &asker, *request, now, wall, out),
            Input::Driver(event) => {
                is_probed = matches!(event, DriverEvent::Probed { .. });
                busy = !is_probed;
                self.on_driver(event, now, wall, out);
            }
            Input::Host(header) => {
                self.on_host(*header, now);
                self.shed(now, out);
            }
            Input::Routes(report) => self.network.set_routes(*report),
        }
        busy |= self.drain(now, wall, out) || self.gossip.flaps() > self.flaps;
        busy |= self.wake.is_some_and(|at| at <= now);
        self.follow_cluster_clock(busy, now, wall);
        busy |= self.crons.is_due(wall);
        if busy || is_probed || self.own_wake.is_some_and(|at| at <= now) {
            self.work(busy, now, wall, out);
            self.finish(now, wall, out);
            self.announce_map(before, out);
            self.config.at_hand.done();
        }
        self.counts.tally(out.list.get(before..).unwrap_or_default());
    }

    /// When `handle` wants to be called with a deadline, if nothing else comes before.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        earliest(self.gossip.next_deadline(), earliest(self.wake, self.own_wake))
    }

    /// The typed world; read-only.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// The gossip engine underneath; read-only.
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

    /// What this boot has put out.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts { syncs: self.gossip.syncs(), ..self.counts }
    }

    /// Gives gossip's outputs on and takes its events; true if there was one.
    pub(crate) fn drain(&mut self, now: Instant, wall: Wall, out: &mut Outputs) -> bool {
        out.cost += core::mem::take(&mut self.gouts.cost);
        let heard = !self.gouts.list.is_empty() && self.give_on(now, wall, out);
        self.tell_conflicts(out);
        heard
    }

    /// The same where there are any.
    fn give_on(&mut self, now: Instant, wall: Wall, out: &mut Outputs) -> bool {
        let mut heard = false;
        let mut list = core::mem::take(&mut self.gouts.list);
        for output in list.drain(..) {
            if let GossipOutput::Event(event) = output {
                heard = true;
                self.on_event(event, now, wall, out);
            } else {
                out.push(Output::Gossip(output));
            }
        }
        // What the events caused comes in the next call; the buffer is kept for it, unless a start or a storm made it large.
        if self.gouts.list.is_empty() && list.capacity() <= KEPT_OUTPUTS {
            self.gouts.list = list;
        }
        heard
    }

    fn on_event(&mut self, event: GossipEvent, now: Instant, wall: Wall, out: &mut Outputs) {
        match event {
            GossipEvent::Changed(id) => self.on_changed(&id, now, wall, out),
            GossipEvent::Member { node, state, reason } => self.on_member(node, state, reason, now, out),
            GossipEvent::Durable { seq, .. } => {
                self.durable = self.durable.max(Some(seq));
                self.acks.durable(seq);
                self.tokens.durable(seq);
                self.majority_durable(seq, now);
                self.claims_durable(seq, now, out);
            }
            GossipEvent::Stored { hlc, by } => self.acks.stored(by, hlc),
            GossipEvent::Word { from, bytes } => self.on_word(from, &bytes, now, wall, out),
            GossipEvent::Synced { .. } => self.on_synced(now),
            GossipEvent::Peer(change) => {
                match &*change {
                    PeerChange::Removed { node } => self.on_removed(*node, now, out),
                    PeerChange::Forgotten { node } => self.on_gone(*node, MemberReason::Forgotten, now, out),
                    PeerChange::Admitted { .. } => {}
                }
                self.look_at_orders(now);
                self.majority.look(now);
                out.push(Output::Gossip(GossipOutput::Event(GossipEvent::Peer(change))));
            }
            GossipEvent::Notice(notice) => self.log.node(self.me, NodeEvent::GossipNotice { notice }),
            GossipEvent::DiskIsOld { newest } => {
                self.fail(NodeEvent::StateOutdated, out);
                out.push(Output::Gossip(GossipOutput::Event(GossipEvent::DiskIsOld { newest })));
            }
            GossipEvent::Fatal(text) => {
                self.fail(NodeEvent::Fatal { error: text.clone() }, out);
                out.push(Output::Gossip(GossipOutput::Event(GossipEvent::Fatal(text))));
            }
        }
    }

    /// True if it is this node that does what one is enough for: the first of the members that are alive.
    pub(crate) fn is_first_alive(&self) -> bool {
        let is_before = |(node, state): (NodeId, MemberState)| state == MemberState::Alive && node < self.me;
        !self.gossip.members().any(is_before)
    }

    /// Accepts and claims nothing more, and says so to everybody who waits.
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
