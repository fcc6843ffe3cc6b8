//! What happens by the clock alone: dialling, syncing, giving up waiting, publishing hours and collecting.

use alloc::vec::Vec;

use super::{Catching, FULL_MESH, Gossip};
use crate::contract::{GossipEvent, GossipOutputs, LinkId, MemberState};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::spread::links::Link;
use crate::time::{Duration, Instant, Wall};

/// Links that a node keeps by dialling, in a cluster too large for a full mesh: one to its successor on the ring of
/// ids, so that the graph is connected, the others random, so that its diameter is small.
pub(super) const OUTGOING: usize = 4;
/// How long a booted node without a link tries others before its seeds.
const SEED_PATIENCE: Duration = Duration::from_secs(1);
/// Upkeep comes at least this often.
const UPKEEP_PERIOD: Duration = Duration::from_secs(2);
/// A push that nobody acknowledged for so long says nothing about the way.
const UNANSWERED: Duration = Duration::from_secs(10);
/// Between two looks for somebody to catch up with.
pub(super) const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);
/// Between two dials of members that are down and never spoke to this boot, where few live or many are lost.
const UNHEARD_PAUSE: Duration = Duration::from_secs(10);
/// In one of so many rounds, members that are down are dialled even though they spoke to this boot.
const HEARD_ROUND: u32 = 6;
/// Dials at once for writers, and the pause before the next ones.
pub(super) const SOUGHT_AT_ONCE: usize = 32;
pub(super) const SOUGHT_PAUSE: Duration = Duration::from_millis(50);
/// How long a link to somebody who held nothing is kept by one who looks for a full copy.
const EMPTY_PATIENCE: Duration = Duration::from_secs(1);
/// So long after its first copy a newcomer publishes its hours, or up to twice as long: until then none is settled, and
/// who joined together shall not publish all at once. By then it has met others than the one that it copied from.
pub(super) const FIRST_HOURS: Duration = Duration::from_secs(30);
/// A walk that takes so long is given up, and a copy that brings too little in that time (`owed`).
pub(super) const GIVE_UP: Duration = Duration::from_secs(15);
/// The only member closes hours once nobody has set its clock for so long. A guess: who finds it wrong sets it sooner.
const STEADY: Duration = Duration::from_secs(3_600);

/// What was done about members that never spoke to this boot.
#[derive(Debug)]
pub(super) struct Unheard {
    /// When the last round was. How long the next one waits depends on who lives by then.
    round_at: Option<Instant>,
    /// The last one that was dialled.
    last: NodeId,
    round: u32,
    /// When a peer may be asked for its book of members.
    ask_at: Instant,
}

impl Unheard {
    pub(super) fn new(now: Instant, first_contact: Duration) -> Self {
        Self { round_at: None, last: NodeId([0; 16]), round: 0, ask_at: now + first_contact / 2 }
    }
}

/// What writers wait for.
#[derive(Debug, Default)]
pub(super) struct Sought {
    /// So many links: peers acknowledge over links alone.
    links: usize,
    /// The oldest own batch that is to be acknowledged.
    pub(super) oldest: Option<Hlc>,
    /// When the next peers may be dialled for them.
    dial_at: Instant,
}

impl Gossip {
    pub(super) fn upkeep(&mut self, wall: Wall, out: &mut GossipOutputs) {
        self.upkeep_at = self.now + UPKEEP_PERIOD;
        self.links.expire(self.now);
        self.paces.expire(self.now);
        self.fresh.expire(self.now);
        self.trim_tree();
        self.pushed.retain(|_, at| *at + UNANSWERED > self.now);
        if core::mem::take(&mut self.membership.spent) {
            let text = "this node was held for dead 65,536 times since its agent started, and has no identity left \
                        that others would hear; start the agent again, and look at the network of this host";
            out.event(GossipEvent::Fatal(text.into()));
        }
        if !self.leaving {
            self.dial(out);
            self.dial_unheard(out);
        }
        self.wait_no_longer(out);
        self.ask_for_the_unheard();
        self.sync();
        self.tell_overtaken(out);
        self.rehearse();
        if self.first_hours_at <= self.now {
            self.first_hours_at = Instant::MAX;
            self.hours(wall, out);
        }
        if self.hours_at <= self.now {
            self.hours_at = self.now + self.config.timing.hours_period;
            self.exchanging = self.catching == Catching::Done;
            self.hours(wall, out);
        }
    }

    fn remind(&mut self, at: Instant) {
        self.upkeep_at = self.upkeep_at.min(at.max(self.now));
    }

    /// Dials whom we want to be linked with and are not.
    fn dial(&mut self, out: &mut GossipOutputs) {
        let now = self.now;
        if self.membership.size() <= FULL_MESH {
            let open = |(node, state): (NodeId, MemberState)| {
                (self.is_worth_a_dial(state) && !self.links.is_settled(now, node)).then_some(node)
            };
            let wanted: Vec<NodeId> = self.membership.others().filter_map(open).collect();
            wanted.into_iter().for_each(|node| self.links.start_dial(now, node, out));
        } else {
            self.close_the_ring(out);
            // The link that takes the place of another is there before that one goes.
            for _ in self.links.outgoing(now)..OUTGOING + usize::from(self.exchanging) {
                let Some(node) = self.next_neighbour() else { break };
                self.links.start_dial(now, node, out);
            }
            self.dial_sought(out);
        }
        let wanted = |node| self.membership.state(node).is_some_and(|state| self.is_worth_a_dial(state));
        if let Some(at) = self.links.next_dial(now, wanted) {
            self.remind(at);
        }
    }

    /// Wants links to so many peers, alive ones, until it is told otherwise: writers wait for the acknowledgements of as many,
    /// and these come over links alone. What was written of late, and what is awaited since this stamp, goes down a link as it
    /// comes up.
    pub fn await_copies(&mut self, now: Instant, count: usize, oldest: Option<Hlc>) {
        self.sought.oldest = oldest;
        if count == self.sought.links {
            return;
        }
        if count < self.sought.links {
            // What is too many then goes with the next look at the ring.
            self.ring_changed = true;
        }
        self.sought.links = count;
        self.upkeep_at = self.upkeep_at.min(now.max(self.now));
    }

    /// Dials for writers, in turns. Every greeting leads here: if each began a turn, or each dial went through all
    /// members anew, thousands of links would hold up all else.
    fn dial_sought(&mut self, out: &mut GossipOutputs) {
        let now = self.now;
        let lacking = self.sought.links.saturating_sub(self.links.reaching(now));
        if lacking == 0 {
            return;
        }
        if self.sought.dial_at <= now {
            self.sought.dial_at = now + SOUGHT_PAUSE;
            let linked = self.links.peers();
            let is_open = |(node, state): &(NodeId, MemberState)| {
                self.is_worth_a_dial(*state) && !linked.contains(node) && !self.links.is_resting(now, *node)
            };
            let mut open: Vec<NodeId> = self.membership.others().filter(is_open).map(|(node, _)| node).collect();
            if open.is_empty() {
                return;
            }
            self.rng.shuffle(&mut open);
            for node in open.into_iter().take(lacking.min(SOUGHT_AT_ONCE)) {
                self.links.start_dial(now, node, out);
            }
        }
        self.remind(self.sought.dial_at);
    }

    /// True if a link that we dialled is one more than the flock wants of us, and there for writers alone.
    pub(super) fn is_for_writers(&self, peer: NodeId) -> bool {
        let is_one_more = self.links.dialled() > OUTGOING + usize::from(self.exchanging);
        self.has_tree() && self.sought.links > OUTGOING && is_one_more && self.successor() != Some(peer)
    }

    /// Dials a member that is down and never spoke to this boot, one after the other; several at once if we are alone. It may
    /// not know that we belong: who admitted us may be gone, and the record of it with him. Then it takes no packet of ours,
    /// and only a dial tells it. Now and then those that did speak are dialled too: they may have forgotten us meanwhile.
    fn dial_unheard(&mut self, out: &mut GossipOutputs) {
        let shared = UNHEARD_PAUSE * self.membership.patience();
        let (pause, most) = if self.membership.alive() == 1 { (UPKEEP_PERIOD, OUTGOING) } else { (shared, 1) };
        if self.unheard.round_at.is_some_and(|at| at + pause > self.now) || self.catching != Catching::Done {
            return;
        }
        self.unheard.round_at = Some(self.now);
        self.unheard.round = self.unheard.round.wrapping_add(1);
        let all = self.unheard.round.is_multiple_of(HEARD_ROUND);
        let is_open = |(node, state): &(NodeId, MemberState)| {
            let is_silent = *state == MemberState::Down && (all || !self.membership.is_heard(*node));
            is_silent && !self.links.is_settled(self.now, *node)
        };
        // Those behind the last one, then from the first on: no more of them are looked at than it takes.
        let behind = self.membership.lost().filter(|(node, _)| *node > self.unheard.last);
        let before = self.membership.lost().filter(|(node, _)| *node <= self.unheard.last);
        let open: Vec<(NodeId, MemberState)> = behind.chain(before).filter(is_open).take(most).collect();
        for (node, _) in open {
            self.unheard.last = node;
            self.links.start_dial(self.now, node, out);
        }
    }

    /// Where hundreds boot at once, the word of one of them may pass another by. Before members of which this boot never heard count
    /// as down, peers are asked for their books.
    fn ask_for_the_unheard(&mut self) {
        let is_time = self.unheard.ask_at <= self.now && self.now < self.booted + self.config.timing.first_contact;
        if !is_time || !self.membership.awaits_first_word() {
            return;
        }
        self.unheard.ask_at = self.now + UPKEEP_PERIOD;
        let links: Vec<(LinkId, NodeId)> = self.links.greeted().map(|(id, link)| (id, link.peer)).collect();
        if let Some((link, peer)) = self.rng.pick(&links).copied() {
            self.greet(link, peer, 0);
        }
    }

    pub(super) fn has_all_links(&self) -> bool {
        self.links.greeted().count() + 1 >= self.membership.alive()
    }

    /// Sees to the link to our successor, which may be another one since members came or went: two halves of a flock that
    /// was cut in two each have all the links that they want, and only the ring says that they are one.
    fn close_the_ring(&mut self, out: &mut GossipOutputs) {
        if !self.ring_changed {
            return;
        }
        let Some(successor) = self.successor() else { return };
        if self.links.has(successor) {
            self.ring_changed = false;
            let copying = if let Catching::Copy { from: Some((link, _)) } = self.catching { Some(link) } else { None };
            let busy = [self.walk.map(|walk| walk.link), copying];
            self.links.trim(successor, OUTGOING.max(self.sought.links), busy, |link| self.tree.is_lazy(link), out);
            self.trim_tree();
        } else if !self.links.is_settled(self.now, successor) {
            self.links.start_dial(self.now, successor, out);
        }
    }

    /// The next one alive on the ring.
    fn successor(&self) -> Option<NodeId> {
        self.membership.successor(|state| self.is_worth_a_dial(state))
    }

    fn is_worth_a_dial(&self, state: MemberState) -> bool {
        is_worth_a_dial(state, self.catching == Catching::Done)
    }

    fn next_neighbour(&mut self) -> Option<NodeId> {
        let now = self.now;
        let successor = self.successor()?;
        if !self.links.is_settled(now, successor) {
            return Some(successor);
        }
        let is_caught_up = self.catching == Catching::Done;
        let Self { membership, links, config, .. } = self;
        let is_open = |node, state| is_worth_a_dial(state, is_caught_up) && !links.is_settled(now, node);
        // Seeds would drown if everybody began with them; they are for when nobody else answers.
        if links.is_empty() && self.booted + SEED_PATIENCE <= now {
            let is_open = |seed: &NodeId| membership.state(*seed).is_some_and(|state| is_open(*seed, state));
            let seeds: Vec<NodeId> =
                config.seeds.iter().copied().filter(|seed| *seed != config.me).filter(is_open).collect();
            if let Some(seed) = self.rng.pick(&seeds) {
                return Some(*seed);
            }
        }
        membership.any_other(is_open)
    }

    /// Gives up waiting for a peer that was up before us, for walks that fell silent, and for copies that hardly come.
    fn wait_no_longer(&mut self, out: &mut GossipOutputs) {
        self.give_up_walk(GIVE_UP);
        if let Catching::Copy { from: Some((link, since)) } = self.catching
            && (since + self.copied.patience() <= self.now || self.links.get(link).is_none())
        {
            self.copy_broke_off();
            self.links.hang_up(link, "the full copy brought too little for too long", out);
        }
        let patience = self.catching_since + self.config.timing.first_contact;
        match self.catching {
            Catching::Done => return,
            Catching::Copy { from: Some(_) } => {}
            Catching::Copy { from: None } => {
                let full = self.links.greeted().find(|(_, link)| !link.empty).map(|(id, _)| id);
                match full {
                    Some(link) => self.request_copy(link),
                    None if patience <= self.now => return self.caught_up(None, out),
                    None => self.look_elsewhere(out),
                }
            }
            Catching::Sync if patience <= self.now && !self.is_taught() => return self.caught_up(None, out),
            Catching::Sync => {
                // The lower of the two has had its time to begin, and whatever it began has ended.
                let is_quiet = |link: &Link| link.up + CATCH_UP_PAUSE <= self.now && link.walked.said == 0;
                let ready = |link: &Link| link.synced && is_quiet(link);
                let ready = self.links.greeted().find(|(_, link)| ready(link)).map(|(id, _)| id);
                if let Some(link) = ready.filter(|_| self.walk.is_none()) {
                    self.start_walk(link);
                }
                self.ask_all();
            }
        }
        self.remind(self.now + CATCH_UP_PAUSE);
    }

    /// Gives up a link to a peer that held nothing itself when it greeted, in favour of one that is dialled anew: in a flock that
    /// starts as a whole all our neighbours can have been as empty as we were, and would never be asked again.
    fn look_elsewhere(&mut self, out: &mut GossipOutputs) {
        let was_empty = |link: &Link| link.empty && link.up + EMPTY_PATIENCE <= self.now;
        let stale = self.links.greeted().find(|(_, link)| was_empty(link)).map(|(id, _)| id);
        if let Some(id) = stale {
            self.give_up_empty(id, out);
        }
    }

    /// Starts a sync if roots have differed for long enough.
    fn sync(&mut self) {
        let Some(seen) = self.differs else { return };
        if self.walk.is_some() || matches!(self.catching, Catching::Copy { .. }) {
            return;
        }
        let timing = &self.config.timing;
        // While records keep arriving, a difference proves nothing; but not for ever.
        let quiet = self.changed_at + timing.settle;
        let due = self.next_sync(seen).max(quiet.min(seen + timing.sync_period * 2));
        if due > self.now {
            self.remind(due);
            return;
        }
        // What differed for a moment only has come on its way since.
        if self.differed_at < seen + timing.settle / 2 {
            self.differs = None;
            return;
        }
        // Not where a walk is under way, by which the peer may be catching up, unless there is no other link.
        let is_quiet = |link: &Link| link.walked.said == 0;
        let mut links: Vec<(LinkId, bool)> = self.links.greeted().map(|(id, link)| (id, is_quiet(link))).collect();
        if links.iter().any(|(_, quiet)| *quiet) {
            links.retain(|(_, quiet)| *quiet);
        }
        if let Some((link, _)) = self.rng.pick(&links).copied() {
            self.differs = None;
            self.start_sync(link);
        }
    }

    /// Settles hours on which all agree, publishes our digests of those that are over, and drops old tombstones.
    fn hours(&mut self, wall: Wall, out: &mut GossipOutputs) {
        if self.catching != Catching::Done || self.failed || self.leaving {
            return;
        }
        if self.owes_copy && self.agrees_with_all() {
            self.has_copied();
        }
        // Before the next publication: until that is on disk the last one counts, which may be out of date.
        if let Some(record) = self.state.settle() {
            self.persist_own(Vec::from([record]), None, out);
        }
        // A clock that is ahead would close hours that have not begun, and no stamp of ours could ever lie in these. So
        // who knows of no other clock closes none: without the others no hour is settled anyway. The only member has no
        // others to ask.
        let wall = self.time_to_stamp(wall);
        let is_steady = self.membership.size() == 1 && self.wall_clock.steady_since + STEADY <= self.now;
        let is_dated = is_steady || self.membership.median_offset().is_some();
        if is_dated && let Some(record) = self.state.publish_hours(wall) {
            self.persist_own(Vec::from([record]), None, out);
        }
        self.miss(wall, out);
        let collected = self.state.collect(self.now);
        self.let_go(collected, out);
    }
}

/// Suspects are tried while we know of nobody better; the down announce themselves when they are back.
const fn is_worth_a_dial(state: MemberState, is_caught_up: bool) -> bool {
    match state {
        MemberState::Alive => true,
        MemberState::Suspect => !is_caught_up,
        MemberState::Down | MemberState::Left => false,
    }
}
