//! Read-only access to the engine's state, roster, members and links.

use super::{CatchUp, Gossip};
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

    /// The admitted nodes.
    #[must_use]
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// A member's state as seen by this node, which itself is always alive. `None` if the node is not in the roster.
    #[must_use]
    pub fn member_state(&self, node: NodeId) -> Option<MemberState> {
        self.membership.state(node)
    }

    /// The newest generation of another node known to membership, whatever that node's state.
    #[must_use]
    pub fn member_generation(&self, node: NodeId) -> Option<Generation> {
        self.membership.generation_of(node)
    }

    /// The number of members that were heard of and are now suspect.
    #[must_use]
    pub fn count_suspects(&self) -> usize {
        self.membership.count_suspects()
    }

    /// The number of nodes in the roster that were not removed, including this one.
    #[must_use]
    pub fn roster_size(&self) -> usize {
        self.membership.size()
    }

    /// When the last authenticated packet or frame arrived; initially the boot time.
    #[must_use]
    pub const fn last_heard(&self) -> Instant {
        self.last_heard
    }

    /// About how long a probe of a member takes to fail. This node's lag lengthens both phases of the probe. A far
    /// member adds its round trip to the direct phase, and up to two to the indirect phase.
    #[must_use]
    pub fn probe_timeout(&self, node: NodeId, now: Instant) -> Duration {
        self.config.timing.probe_period + self.input_lag(now) * 2 + self.membership.extra_wait(node) * 3
    }

    /// Every node in the roster that was not removed, including this one, ordered by id. A node that this boot has not
    /// heard of yet is suspect.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, MemberState)> {
        let me = self.config.me;
        let lower = self.membership.others().take_while(move |(node, _)| *node < me);
        let higher = self.membership.others().skip_while(move |(node, _)| *node < me);
        lower.chain(core::iter::once((me, MemberState::Alive))).chain(higher)
    }

    /// True once a packet or frame from the node has arrived in this boot.
    #[must_use]
    pub fn is_heard(&self, node: NodeId) -> bool {
        node == self.config.me || self.membership.is_heard(node)
    }

    /// True once this boot's full copy or first sync is done. Also true if there is nothing to fetch: all members
    /// booted together and have the same state, or the wait for a peer timed out.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.catch_up == CatchUp::Done
    }

    /// True while this node still needs a full copy. A record that is missing here may then exist in the cluster.
    #[must_use]
    pub const fn needs_copy(&self) -> bool {
        self.needs_copy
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

    /// The median of all wall clocks at the moment when ours shows `wall`. Equals `wall` until a peer was heard.
    #[must_use]
    pub fn median_wall(&self, wall: Wall) -> Wall {
        Wall(wall.0.saturating_add_signed(self.membership.median_offset().unwrap_or(0)))
    }

    /// True if a majority of members, including this node, have about the same wall clock as ours. Members not heard in
    /// this boot do not count towards that majority.
    #[must_use]
    pub fn is_clock_confirmed(&self) -> bool {
        let is_near = |offset: i64| Duration::from_millis(offset.unsigned_abs()) <= MAX_CLOCK_AHEAD;
        let confirms = |node: NodeId| node == self.config.me || self.membership.offset_of(node).is_some_and(is_near);
        2 * self.members().filter(|(node, _)| confirms(*node)).count() > self.roster_size()
    }

    /// The established links whose peers have sent a hello.
    pub fn links(&self) -> impl Iterator<Item = (LinkId, NodeId)> {
        self.links.greeted().map(|(id, link)| (id, link.peer))
    }

    /// How often this boot was declared down by a member that this node considered alive.
    #[must_use]
    pub fn flaps(&self) -> u64 {
        self.membership.flaps
    }

    /// How often this boot had to renew its identity because it was declared down.
    #[must_use]
    pub fn renewals(&self) -> u64 {
        self.membership.renewals
    }

    /// How many syncs this boot has started.
    #[must_use]
    pub const fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Packets, frames and records that could not be read.
    #[must_use]
    pub fn unreadable(&self) -> u64 {
        self.wire_stats.unreadable
    }
}
