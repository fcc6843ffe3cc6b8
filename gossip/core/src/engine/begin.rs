//! How a boot begins: what the disk holds, and the first words to the others. Never: anything that comes later in a boot.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::behind::take_missed;
use super::owed::take_mark;
use super::{FULL_MESH, Gossip, GossipConfig};
use crate::contract::{Base, Boot, GossipEvent, GossipOutputs, PersistOp};
use crate::id::{Actor, NodeId};
use crate::member::Membership;
use crate::rng::Seed;
use crate::state::{Away, State};
use crate::time::Instant;
use crate::trust::Roster;
use crate::wire::{Class, Record};

impl Gossip {
    /// State and roster as the disk has them, what is to go from there, whether it says that a full copy is owed, and
    /// for how long this node has been missing others; tells the shell whom it may talk to.
    pub(super) fn restore(
        me: NodeId,
        boot: &mut Boot,
        out: &mut GossipOutputs,
    ) -> (State, Roster, Vec<PersistOp>, bool, Away) {
        let actor = Actor { node: me, generation: boot.generation };
        let mut records = core::mem::take(&mut boot.records);
        let owes_copy = take_mark(me, &mut records);
        let missed = take_missed(me, &mut records);
        let fresh = || (State::new(actor), Roster::default());
        let (mut state, mut roster) = boot.base.as_ref().map_or_else(fresh, |base| base.held_by(actor));
        records.iter().for_each(|record| state.restore(record.clone()));
        state.end_restore();
        let tell = |change| out.event(GossipEvent::Peer(Box::new(change)));
        if boot.base.is_some() {
            records.iter().filter_map(|record| roster.follow(&state, record.id())).for_each(tell);
        } else {
            roster.load(&state, tell);
        }
        // A write is on disk before what it takes the place of goes from there. What a crash in between left there must not
        // outlive a deletion, or a later boot would bring it back.
        let left = records.iter().filter(|record| state.has_overtaken(record));
        let ops = left.map(|record| PersistOp::Delete { slot: record.slot() }).collect();
        // Earlier builds told all that they counted.
        let missed = missed.unwrap_or_else(|| state.away(me));
        (state, roster, ops, owes_copy, missed)
    }

    /// True if nothing is held but who belongs and what this node wrote itself: a first boot, or a disk whose replicated state
    /// was dropped.
    pub(super) fn holds_nothing(&self) -> bool {
        let all = self.state.snapshot();
        let is_own = |record: &Record| record.author().is_some_and(|author| author.node == self.config.me);
        !all.records().any(|record| record.id().class != Class::GrowOnly && !is_own(record))
    }

    /// The members at the beginning, and whether they are those with which all nodes of a base begin. The roster may hold more
    /// than the base.
    pub(super) fn first_members(
        config: &GossipConfig,
        boot: &Boot,
        (roster, is_more): (&Roster, bool),
        seed: Seed,
        now: Instant,
    ) -> (Membership, bool) {
        let mut members = Membership::new(config.me, boot.generation, config.timing, seed, now);
        let all = boot.base.as_ref().and_then(Base::members);
        let is_shared = all.is_some_and(|all| members.begin_with(now, all));
        if !is_shared || is_more {
            members.begin(now, roster.nodes(), &boot.alive);
        }
        (members, is_shared)
    }

    /// The first words of this boot; none if it takes over from an earlier process, as all nodes of a base do.
    pub(super) fn begin(&mut self, is_new: bool, is_shared: bool, out: &mut GossipOutputs) {
        if is_shared {
            self.look_at_all();
        }
        if is_new && !is_shared { self.introduce(out) } else { self.caught_up(None, out) }
    }

    /// What the word that a member lives does for each of them, where everybody shall be linked.
    fn look_at_all(&mut self) {
        if self.membership.size() <= FULL_MESH {
            let nodes: Vec<NodeId> = self.membership.others().map(|(node, _)| node).collect();
            nodes.into_iter().for_each(|node| self.worth_a_dial(node));
        }
    }

    /// Announces us to some members (all, where they are few).
    pub(super) fn introduce(&mut self, out: &mut GossipOutputs) {
        if self.membership.size() == 1 {
            self.caught_up(None, out);
            return;
        }
        let mut nodes: Vec<NodeId> = self.membership.others().map(|(node, _)| node).collect();
        self.rng.shuffle(&mut nodes);
        let known = |node: &NodeId| self.membership.is_member(*node) && *node != self.config.me;
        let seeds: Vec<NodeId> = self.config.seeds.iter().copied().filter(known).collect();
        nodes.truncate(FULL_MESH);
        for node in seeds.into_iter().chain(nodes) {
            self.membership.announce(node);
        }
    }
}
