//! Complete member lists, which peers exchange over links.
//!
//! Entries from such a list are not gossiped further. A node that needs them requests its own list.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::identity::{Boot, SwimId};
use super::message::{Status, Update};
use super::{LEFT, Membership, Peer};
use crate::canary::{Bug, planted};
use crate::contract::MemberState;
use crate::id::{Generation, NodeId};
use crate::time::Instant;

/// One entry of a member list, as sent over a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MemberEntry {
    short: u64,
    generation: Generation,
    renewals: u16,
    incarnation: u16,
    state: u8,
}

#[cfg(test)]
impl MemberEntry {
    /// An entry whose fields all have different values.
    pub(crate) fn example() -> Self {
        Self { short: 0x0102_0304_0506_0708, generation: Generation(300), renewals: 2, incarnation: 3, state: DOWN }
    }
}

const ALIVE: u8 = 0;
const SUSPECT: u8 = 1;
const DOWN: u8 = 2;

/// The most down reports that a node can plausibly miss; the limit is an eighth of the live members if that is more. A
/// list that declares more of our live members down comes from the other side of a partition.
const MAX_MISSED_DEATHS: usize = 32;

impl Membership {
    /// The complete member list, for a peer that knows fewer members.
    pub(crate) fn entries(&self) -> Vec<MemberEntry> {
        let entry = |short, boot: Boot, incarnation, state| MemberEntry {
            short,
            generation: boot.generation(),
            renewals: boot.renewals(),
            incarnation,
            state,
        };
        let others = self.table.iter().filter(|peer| !peer.local_only).filter_map(|peer| {
            let (incarnation, state) = match peer.state {
                MemberState::Alive => (peer.incarnation, ALIVE),
                MemberState::Suspect => (peer.incarnation, SUSPECT),
                MemberState::Down => (peer.incarnation, DOWN),
                MemberState::Left => (LEFT, DOWN),
            };
            Some(entry(peer.node.short(), peer.boot?, incarnation, state))
        });
        core::iter::once(entry(self.me.short(), self.boot, self.incarnation, ALIVE)).chain(others).collect()
    }

    /// Merges a peer's member list, or a part of it.
    pub(crate) fn merge_entries(&mut self, now: Instant, from: NodeId, entries: &[MemberEntry]) {
        let from = from.short();
        let declared_down = entries.iter().filter(|entry| self.declares_down(entry)).count();
        let is_of_other_side = declared_down > MAX_MISSED_DEATHS.max(self.alive / 8);
        for entry in entries {
            if is_of_other_side && self.declares_down(entry) {
                // Verifying all of these members at once would cause a useless burst of probes.
                continue;
            }
            let status = match entry.state {
                ALIVE => Status::Alive,
                SUSPECT => Status::Suspect { by: from },
                DOWN => Status::Down,
                _ => continue,
            };
            let id = SwimId { short: entry.short, boot: Boot::new(entry.generation, entry.renewals) };
            let is_us = id.short == self.me.short() && id.boot == self.boot;
            if is_us && status == Status::Down && !planted(Bug::RefutationDropped) {
                // A down entry in the peer's list is final for this identity.
                self.on_declared_down(now, from);
                continue;
            }
            self.on_update(now, from, Update { id, incarnation: entry.incarnation, status }, false);
        }
    }

    /// True if the entry reports a member as down that is alive here. A member that left voluntarily does not count.
    fn declares_down(&self, entry: &MemberEntry) -> bool {
        let boot = Boot::new(entry.generation, entry.renewals);
        let lives = |peer: Peer| peer.state == MemberState::Alive && peer.boot == Some(boot);
        entry.state == DOWN && entry.incarnation != LEFT && self.table.get(entry.short).is_some_and(lives)
    }
}
