//! Whole books: from a peer over a link, and from an earlier process of this boot.
//!
//! Never: spread any further; whoever wants to know asks as we did.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::identity::{Boot, SwimId};
use super::message::{Claim, Line};
use super::{LEFT, Membership, Peer};
use crate::canary::{Bug, planted};
use crate::contract::MemberState;
use crate::id::{Generation, NodeId};
use crate::time::Instant;

/// One line of a membership list, as it goes over a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MemberLine {
    short: u64,
    generation: Generation,
    renewals: u16,
    incarnation: u16,
    state: u8,
}

#[cfg(test)]
impl MemberLine {
    /// One of which every field has another value.
    pub(crate) fn example() -> Self {
        Self { short: 0x0102_0304_0506_0708, generation: Generation(300), renewals: 2, incarnation: 3, state: DOWN }
    }
}

const ALIVE: u8 = 0;
const SUSPECT: u8 = 1;
const DOWN: u8 = 2;

/// So many deaths can pass a member by, or an eighth of the flock if that is more. Who calls more of those dead that
/// live here was on the other side of a partition.
const MOST_MISSED: usize = 32;

impl Membership {
    /// The whole book, for a peer that knows less.
    pub(crate) fn lines(&self) -> Vec<MemberLine> {
        let line = |short, boot: Boot, incarnation, state| MemberLine {
            short,
            generation: boot.generation(),
            renewals: boot.renewals(),
            incarnation,
            state,
        };
        let others = self.book.iter().filter(|peer| !peer.alone).filter_map(|peer| {
            let (incarnation, state) = match peer.state {
                MemberState::Alive => (peer.incarnation, ALIVE),
                MemberState::Suspect => (peer.incarnation, SUSPECT),
                MemberState::Down => (peer.incarnation, DOWN),
                MemberState::Left => (LEFT, DOWN),
            };
            Some(line(peer.node.short(), peer.boot?, incarnation, state))
        });
        core::iter::once(line(self.me.short(), self.boot, self.incarnation, ALIVE)).chain(others).collect()
    }

    /// A peer's book, or a part of it.
    pub(crate) fn learn(&mut self, now: Instant, from: NodeId, lines: &[MemberLine]) {
        let from = from.short();
        let buried = lines.iter().filter(|line| self.buries(line)).count();
        let is_of_other_side = buried > MOST_MISSED.max(self.alive / 8);
        for line in lines {
            if is_of_other_side && self.buries(line) {
                // To ask all of them at once would be a storm, for nothing.
                continue;
            }
            let claim = match line.state {
                ALIVE => Claim::Alive,
                SUSPECT => Claim::Suspect { by: from },
                DOWN => Claim::Down,
                _ => continue,
            };
            let id = SwimId { short: line.short, boot: Boot::new(line.generation, line.renewals) };
            let is_us = id.short == self.me.short() && id.boot == self.boot;
            if is_us && claim == Claim::Down && !planted(Bug::RefutationDropped) {
                // It holds us down for good, or it would not write it into its book.
                self.held_for_down(now, from);
                continue;
            }
            self.told(now, from, Line { id, incarnation: line.incarnation, claim }, false);
        }
    }

    /// True if a line calls one down that we hold for alive. A farewell is its own word.
    fn buries(&self, line: &MemberLine) -> bool {
        let boot = Boot::new(line.generation, line.renewals);
        let lives = |peer: Peer| peer.state == MemberState::Alive && peer.boot == Some(boot);
        line.state == DOWN && line.incarnation != LEFT && self.book.get(line.short).is_some_and(lives)
    }
}
