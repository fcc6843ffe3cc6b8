//! Refuses peers of releases before [`OLDEST_PEER`].
//!
//! A boot of a peer is *too old* if the peer's stored header states such a version, and is not from an earlier boot. So
//! a member that was upgraded while it was down is accepted at once, and a boot of an old release is accepted until its
//! header arrives.
//!
//! No packets pass between this node and a boot that is too old, so each counts the other as down and grants it no
//! lease. Their links last for one sync. Without that sync, the home of some data would never learn that another node
//! has taken it over meanwhile, and would start a second writer.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::upkeep::SYNC_TIMEOUT;
use super::{CatchUp, Gossip};
use crate::canary::{Bug, planted};
use crate::contract::{GossipEvent, GossipOutputs, LinkId, MemberState};
use crate::id::{Generation, NodeId};
use crate::spread::links::Link;
use crate::wire::{Kind, Record, RecordId};

/// The oldest release that may run beside this one.
pub const OLDEST_PEER: &str = "0.5.0";
/// What an operator does about a node that is too old.
pub const TOO_OLD_REMEDY: &str = "upgrade through 0.5.0, or replace the binaries with all agents stopped";

/// True if a version is before [`OLDEST_PEER`]. False for a text that is no version.
#[must_use]
pub fn is_too_old(version: &str) -> bool {
    let parse = |text: &str| -> Option<(u32, u32)> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        Some((numbers.next()??, numbers.next()??))
    };
    parse(version).is_some_and(|release| Some(release) < parse(OLDEST_PEER))
}

/// A node whose version is too old. It displays as a message with the remedy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OldNode {
    /// The node's name.
    pub name: String,
    /// Its agent's version.
    pub version: String,
}

impl fmt::Display for OldNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} runs dunlin {}, which is too old for this version; {TOO_OLD_REMEDY}", self.name, self.version)
    }
}

/// The members whose stored header is too old, each with the boot that wrote it.
pub(super) type OldPeers = BTreeMap<NodeId, OldBoot>;

/// The boot that wrote a header with a version that is too old.
#[derive(Debug)]
pub(super) struct OldBoot {
    generation: Generation,
    node: OldNode,
    /// True once this node has heard from that boot, or that it is alive.
    has_run: bool,
}

impl Gossip {
    /// True if the newest known boot of a member is too old. The shell refuses that member's requests.
    #[must_use]
    pub fn refuses(&self, node: NodeId) -> bool {
        self.old_peers.get(&node).is_some_and(|old| self.membership.generation_of(node) <= Some(old.generation))
    }

    /// True if a member gets no packets. One whose old boot has not been seen to run may have been upgraded since.
    pub(super) fn is_silenced(&self, node: NodeId) -> bool {
        self.old_peers.get(&node).is_some_and(|old| old.has_run) && self.refuses(node)
    }

    /// Reads the version from a changed register, if that is another member's header.
    pub(super) fn follow_version(&mut self, id: &RecordId, out: &mut GossipOutputs) {
        if id.kind != Kind::HEADER || !self.config.refuses_old_peers || planted(Bug::OldPeerAccepted) {
            return;
        }
        let Some(node) = id.writer().filter(|node| *node != self.config.me) else { return };
        let record = self.state.value(id);
        let header = record.and_then(Record::header).filter(|header| is_too_old(&header.version));
        let Some((header, author)) = header.zip(record.and_then(Record::author)) else {
            self.old_peers.remove(&node);
            return;
        };
        if self.old_peers.get(&node).is_some_and(|old| old.generation == author.generation) {
            return;
        }

        let old = OldNode { name: header.name.as_str().into(), version: header.version.clone() };
        self.old_peers.insert(node, OldBoot { generation: author.generation, node: old, has_run: false });
        self.check_live_member(node, out);
    }

    /// Reports a member that is alive in a boot that is too old. A peer that accepts the member may have said so.
    pub(super) fn check_live_member(&mut self, node: NodeId, out: &mut GossipOutputs) {
        if self.refuses(node)
            && self.membership.state(node) == Some(MemberState::Alive)
            && let Some(boot) = self.membership.generation_of(node)
        {
            self.check_boot(node, boot, out);
        }
    }

    /// Handles a sign of life from a member's boot. Returns true if that boot is too old, and reports it once.
    pub(super) fn check_boot(&mut self, node: NodeId, boot: Generation, out: &mut GossipOutputs) -> bool {
        let is_newest = self.refuses(node);
        let Some(old) = self.old_peers.get_mut(&node) else { return false };
        if boot > old.generation {
            self.old_peers.remove(&node);
            return false;
        }
        if is_newest && !core::mem::replace(&mut old.has_run, true) {
            out.event(GossipEvent::TooOld { node, old: old.node.clone() });
        }
        if planted(Bug::OldPeerCutOff) {
            self.links.drop_peer(node, TOO_OLD_REMEDY, out);
        }
        true
    }

    /// True if a packet comes from a boot that is too old. `boot` is `None` for a direct message, which names none.
    pub(super) fn refuses_packet(&mut self, from: NodeId, boot: Option<Generation>, out: &mut GossipOutputs) -> bool {
        let Some(boot) = boot else { return self.refuses(from) };
        let is_refused = self.check_boot(from, boot, out);
        // The sender may have just booted, or have been cut off. It needs its sync before it starts anything.
        if is_refused && !self.leaving && !self.links.is_linked_or_waiting(self.now, from) {
            self.links.start_dial(self.now, from, out);
        }
        is_refused
    }

    /// True if a link leads to a boot that is too old.
    pub(super) fn is_old_link(&self, link: &Link) -> bool {
        self.old_peers.get(&link.peer).is_some_and(|old| link.generation <= Some(old.generation))
    }

    /// Closes the links to boots that are too old, once the sync or the full copy that their hellos began has ended.
    pub(super) fn close_old_links(&mut self, out: &mut GossipOutputs) {
        if self.old_peers.is_empty() {
            return;
        }
        let done = self.links.greeted().filter(|(id, link)| self.is_old_link(link) && self.has_synced(*id, link));
        let done: Vec<(LinkId, NodeId)> = done.map(|(id, link)| (id, link.peer)).collect();
        for (link, peer) in done {
            self.links.hang_up(link, TOO_OLD_REMEDY, out);
            self.links.reset_backoff(self.now + self.config.timing.dial_backoff_max, peer);
        }
        self.trim_tree();
    }

    /// True if neither end has more to sync over a link, or the peer has stopped to answer.
    fn has_synced(&self, id: LinkId, link: &Link) -> bool {
        let is_copying = link.empty || matches!(self.catch_up, CatchUp::Copy { from: Some((from, _)) } if from == id);
        let is_walking = link.progress.subtrees > 0 || self.walk.is_some_and(|walk| walk.link == id);
        let is_busy = is_copying || is_walking || link.has_queued_frames();
        let pause = if is_busy { SYNC_TIMEOUT } else { self.config.timing.settle };
        link.sync_frame_at + pause <= self.now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_before_the_oldest_peer_is_too_old() {
        for version in ["0.1.0", "0.4.0", "0.4.17-dev"] {
            assert!(is_too_old(version), "{version}");
        }
        for version in [OLDEST_PEER, "0.10.0", "1.0.0", "", "0", "test"] {
            assert!(!is_too_old(version), "{version}");
        }
    }

    #[test]
    fn remedy_names_the_oldest_peer() {
        assert!(TOO_OLD_REMEDY.contains(OLDEST_PEER));
    }
}
