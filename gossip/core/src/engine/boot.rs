//! Boot: restores the state from disk and announces this node to other members.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::absence::take_downtime;
use super::full_copy::take_marker;
use super::{FULL_MESH, Gossip, GossipConfig};
use crate::contract::{Base, Boot, GossipEvent, GossipOutputs, PersistOp};
use crate::id::{Actor, NodeId};
use crate::member::Membership;
use crate::rng::Seed;
use crate::state::{AwayReport, State};
use crate::time::Instant;
use crate::trust::Roster;
use crate::wire::{Class, Record};

impl Gossip {
    /// Restores the disk's records and reports the admitted peers to the shell. Returns the state, the roster, the
    /// stale slots to delete, whether a full copy is needed, and the downtime counted for other nodes.
    pub(super) fn restore(
        me: NodeId,
        boot: &mut Boot,
        out: &mut GossipOutputs,
    ) -> (State, Roster, Vec<PersistOp>, bool, AwayReport) {
        let actor = Actor { node: me, generation: boot.generation };
        let mut records = core::mem::take(&mut boot.records);
        let needs_copy = take_marker(me, &mut records);
        let downtime = take_downtime(me, &mut records);
        let fresh = || (State::new(actor), Roster::default());
        let (mut state, mut roster) = boot.base.as_ref().map_or_else(fresh, |base| base.for_actor(actor));
        for record in &records {
            state.restore(record.clone());
        }
        state.end_restore();
        let report = |change| out.event(GossipEvent::Peer(Box::new(change)));
        if boot.base.is_some() {
            records.iter().filter_map(|record| roster.follow(&state, record.id())).for_each(report);
        } else {
            roster.load(&state, report);
        }
        // A write reaches the disk before the record that it replaces is deleted. If a crash left that record behind,
        // delete it here: otherwise it could outlive a tombstone and reappear in a later boot.
        let superseded = records.iter().filter(|record| state.has_superseded(record));
        let ops = superseded.map(|record| PersistOp::Delete { slot: record.slot() }).collect();
        // A disk from an older build has no local downtime counts, so use the counts that it published.
        let downtime = downtime.unwrap_or_else(|| state.away(me));
        (state, roster, ops, needs_copy, downtime)
    }

    /// True if the state has only grow-only facts (such as the roster) and this node's own records, as on a first boot
    /// or after a wipe.
    pub(super) fn has_no_state(&self) -> bool {
        let all = self.state.snapshot();
        let is_own = |record: &Record| record.author().is_some_and(|author| author.node == self.config.me);
        !all.records().any(|record| record.id().class != Class::GrowOnly && !is_own(record))
    }

    /// Builds the initial membership. Also returns whether it uses the base's shared member table. The roster may have
    /// more nodes than the base.
    pub(super) fn initial_membership(
        config: &GossipConfig,
        boot: &Boot,
        roster: &Roster,
        has_records: bool,
        seed: Seed,
        now: Instant,
    ) -> (Membership, bool) {
        let mut members = Membership::new(config.me, boot.generation, config.timing, seed, now);
        let all = boot.base.as_ref().and_then(Base::members);
        let is_shared = all.is_some_and(|all| members.adopt_table(now, all));
        if !is_shared || has_records {
            members.add_initial(now, roster.nodes(), &boot.alive);
        }
        (members, is_shared)
    }

    /// Announces this boot, unless it takes over from an earlier process or starts from a shared `Base`.
    pub(super) fn start(&mut self, is_new: bool, is_shared: bool, out: &mut GossipOutputs) {
        if is_shared {
            self.consider_dialling_all();
        }
        if is_new && !is_shared { self.announce_self(out) } else { self.finish_catch_up(None, out) }
    }

    /// In a full mesh, schedules a dial to every member, as if each had just been reported alive.
    fn consider_dialling_all(&mut self) {
        if self.membership.size() <= FULL_MESH {
            let nodes: Vec<NodeId> = self.membership.others().map(|(node, _)| node).collect();
            for node in nodes {
                self.consider_dial(node);
            }
        }
    }

    /// Announces this node to its seeds and to up to `FULL_MESH` random members.
    pub(super) fn announce_self(&mut self, out: &mut GossipOutputs) {
        if self.membership.size() == 1 {
            self.finish_catch_up(None, out);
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
