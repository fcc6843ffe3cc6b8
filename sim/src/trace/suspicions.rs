//! Who doubted whom when, for whoever asks later why a lost host was given up so late.
//!
//! In a large flock that is a large table: a third of 10,000 hosts is given up by each of the others. What is over is dropped, so
//! that it has a row for each host that is doubted now; its size is bounded, and it counts what it had no room for.

use std::collections::BTreeMap;

use dunlin_gossip::contract::MemberState;

use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// So many places at most, of 16 bytes each: enough for the loss of a third of 10,000 hosts.
const MAX_PLACES: usize = 40_000_000;

/// When a host began to doubt another, and to hold it down; 0 if it does not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Doubt {
    suspected: Nanos,
    down: Nanos,
}

impl Doubt {
    pub(crate) fn suspected(self) -> Option<Nanos> {
        Some(self.suspected).filter(|at| *at > 0)
    }

    pub(crate) fn down(self) -> Option<Nanos> {
        Some(self.down).filter(|at| *at > 0)
    }
}

/// What all others think of a host.
#[derive(Clone, Debug, Default)]
struct Row {
    by: Vec<Doubt>,
    /// So many of them doubt it.
    doubting: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Doubts {
    about: BTreeMap<HostNo, Row>,
    hosts: usize,
    most: usize,
    /// How often there was no room.
    pub(crate) left_out: u64,
}

impl Default for Doubts {
    fn default() -> Self {
        Self::new(1)
    }
}

impl Doubts {
    /// Among so many hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        let hosts = hosts.max(1);
        Self { about: BTreeMap::new(), hosts, most: MAX_PLACES / hosts, left_out: 0 }
    }

    /// Somebody thinks otherwise of a member.
    pub(crate) fn member(&mut self, at: Nanos, by: HostNo, about: HostNo, state: MemberState) {
        match state {
            MemberState::Suspect => {
                self.place(by, about).into_iter().for_each(|doubt| *doubt = Doubt { suspected: at, down: 0 });
            }
            MemberState::Down => self.place(by, about).into_iter().for_each(|doubt| doubt.down = at),
            MemberState::Alive => self.is_over(by, about),
            MemberState::Left => {}
        }
    }

    /// The place for what is doubted now, if there is room.
    fn place(&mut self, by: HostNo, about: HostNo) -> Option<&mut Doubt> {
        if !self.about.contains_key(&about) && self.about.len() >= self.most {
            self.left_out += 1;
            return None;
        }
        let (row, place) = (self.about.entry(about).or_default(), by as usize);
        if row.by.len() <= place {
            row.by.resize(self.hosts.max(place + 1), Doubt::default());
        }
        let doubt = row.by.get_mut(place)?;
        row.doubting += usize::from(*doubt == Doubt::default());
        Some(doubt)
    }

    fn is_over(&mut self, by: HostNo, about: HostNo) {
        let Some(row) = self.about.get_mut(&about) else { return };
        let Some(doubt) = row.by.get_mut(by as usize) else { return };
        row.doubting -= usize::from(std::mem::take(doubt) != Doubt::default());
        if row.doubting == 0 {
            self.about.remove(&about);
        }
    }

    /// What was known of a host is about an earlier life of it.
    pub(crate) fn forget(&mut self, about: HostNo) {
        self.about.remove(&about);
    }

    /// Nobody asks any more: what remains is how often there was no room.
    pub(crate) fn close(&mut self) {
        self.about.clear();
    }

    /// Since when one host doubts another.
    pub(crate) fn of(&self, by: HostNo, about: HostNo) -> Doubt {
        self.about.get(&about).and_then(|row| row.by.get(by as usize)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_doubt_lasts_until_its_host_is_alive_again_and_takes_no_room_then() {
        let mut doubts = Doubts { most: 1, ..Doubts::new(4) };
        doubts.member(5, 1, 3, MemberState::Suspect);
        doubts.member(8, 1, 3, MemberState::Down);
        doubts.member(8, 2, 3, MemberState::Down);
        assert_eq!((doubts.of(1, 3).suspected(), doubts.of(1, 3).down()), (Some(5), Some(8)));
        assert_eq!((doubts.of(2, 3).suspected(), doubts.of(0, 3).down()), (None, None));
        doubts.member(9, 1, 2, MemberState::Down);
        assert_eq!((doubts.of(1, 2).down(), doubts.left_out), (None, 1), "there is room for one row");
        doubts.member(10, 1, 3, MemberState::Alive);
        doubts.member(10, 0, 3, MemberState::Alive);
        assert_eq!((doubts.of(1, 3).down(), doubts.of(2, 3).down()), (None, Some(8)));
        doubts.member(10, 2, 3, MemberState::Alive);
        doubts.member(11, 1, 2, MemberState::Down);
        assert_eq!((doubts.of(1, 2).down(), doubts.left_out), (Some(11), 1));
    }
}
