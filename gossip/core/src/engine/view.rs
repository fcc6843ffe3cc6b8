//! What the engine tells those who build on it: state, roster, members, links. Reading only: nothing here changes anything.

use super::{Catching, Gossip};
use crate::contract::{LinkId, MemberState};
use crate::id::{Generation, NodeId};
use crate::limits::MAX_CLOCK_AHEAD;
use crate::state::State;
use crate::time::{Duration, Instant, Wall};
use crate::trust::Roster;

impl Gossip {
    /// The replicated state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Who may be talked to.
    #[must_use]
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// A rostered node's state as we see it; we are alive. None for anybody else.
    #[must_use]
    pub fn member_state(&self, node: NodeId) -> Option<MemberState> {
        self.membership.state(node)
    }

    /// The newest boot of another node of which membership knows, whatever became of it.
    #[must_use]
    pub fn member_generation(&self, node: NodeId) -> Option<Generation> {
        self.membership.generation_of(node)
    }

    /// Rostered nodes that were not removed, ourselves included.
    #[must_use]
    pub fn roster_size(&self) -> usize {
        self.membership.size()
    }

    /// When the last authentic word of anybody came; at first, when this boot began.
    #[must_use]
    pub const fn last_heard(&self) -> Instant {
        self.heard
    }

    /// How often this node probes a member.
    #[must_use]
    pub const fn probe_period(&self) -> Duration {
        self.config.timing.probe_period
    }

    /// Every rostered node that was not removed, ourselves included, in order. A node of which this boot has heard nothing
    /// yet is suspect.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, MemberState)> {
        let me = self.config.me;
        let lower = self.membership.others().take_while(move |(node, _)| *node < me);
        let higher = self.membership.others().skip_while(move |(node, _)| *node < me);
        lower.chain(core::iter::once((me, MemberState::Alive))).chain(higher)
    }

    /// True once a packet or frame of the node came in this boot.
    #[must_use]
    pub fn is_heard(&self, node: NodeId) -> bool {
        node == self.config.me || self.membership.is_heard(node)
    }

    /// True once the full copy or first sync of this boot is done, or there is nothing to be had: all others booted with us and
    /// hold the same, or there was nobody for long enough.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.catching == Catching::Done
    }

    /// True while this node has yet to copy what the flock holds: what is not here may be there all the same.
    #[must_use]
    pub const fn owes_copy(&self) -> bool {
        self.owes_copy
    }

    /// This boot's generation.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// A peer's wall clock minus ours, in milliseconds, as of its last packet (transit included).
    #[must_use]
    pub fn peer_clock_offset(&self, node: NodeId) -> Option<i64> {
        self.membership.offset_of(node)
    }

    /// What the median of all wall clocks shows while ours shows this; the same while nobody was heard.
    #[must_use]
    pub fn median_wall(&self, wall: Wall) -> Wall {
        Wall(wall.0.saturating_add_signed(self.membership.median_offset().unwrap_or(0)))
    }

    /// True if our wall clock shows about the same as most members' clocks, ours among them. Who was not heard in this
    /// boot confirms nothing.
    #[must_use]
    pub fn is_clock_confirmed(&self) -> bool {
        let is_near = |offset: i64| Duration::from_millis(offset.unsigned_abs()) <= MAX_CLOCK_AHEAD;
        let confirms = |node: NodeId| node == self.config.me || self.membership.offset_of(node).is_some_and(is_near);
        2 * self.members().filter(|(node, _)| confirms(*node)).count() > self.roster_size()
    }

    /// The links that stand and whose peers greeted.
    pub fn links(&self) -> impl Iterator<Item = (LinkId, NodeId)> {
        self.links.greeted().map(|(id, link)| (id, link.peer))
    }

    /// How often others held this boot for dead that it had not lost itself.
    #[must_use]
    pub fn flaps(&self) -> u64 {
        self.membership.flaps
    }

    /// How often this boot had to renew its identity because others held it for dead.
    #[must_use]
    pub fn renewals(&self) -> u64 {
        self.membership.renewals
    }

    /// How many syncs this boot has begun.
    #[must_use]
    pub const fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Packets, frames and records that could not be read.
    #[must_use]
    pub fn unreadable(&self) -> u64 {
        self.strange.unreadable
    }
}
