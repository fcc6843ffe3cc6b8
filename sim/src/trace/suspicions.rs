//! Records when each host suspected another and marked it down, to explain slow failure detection.
//!
//! The table can be large: if a third of 10,000 hosts fails, every other host marks each of them down. It therefore has
//! rows only for the hosts that are currently suspected. Its size is bounded, and it counts the entries that did not
//! fit.

use std::collections::BTreeMap;

use dunlin_gossip::contract::MemberState;

use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The maximum number of cells, of 16 bytes each. It is enough for the loss of a third of 10,000 hosts.
const MAX_CELLS: usize = 40_000_000;

/// When a host suspected another, and when it marked it down. 0 means that it has not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Suspicion {
    suspected: Nanos,
    down: Nanos,
}

impl Suspicion {
    pub(crate) fn suspected(self) -> Option<Nanos> {
        Some(self.suspected).filter(|at| *at > 0)
    }

    pub(crate) fn down(self) -> Option<Nanos> {
        Some(self.down).filter(|at| *at > 0)
    }
}

/// The suspicions of all other hosts about one host.
#[derive(Clone, Debug, Default)]
struct Row {
    by: Vec<Suspicion>,
    /// The number of hosts that suspect this host or have marked it down.
    suspecting: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct SuspicionTable {
    about: BTreeMap<HostNo, Row>,
    hosts: usize,
    most: usize,
    /// The number of updates that did not fit.
    pub(crate) left_out: u64,
}

impl Default for SuspicionTable {
    fn default() -> Self {
        Self::new(1)
    }
}

impl SuspicionTable {
    /// Creates an empty table for a world of `hosts` hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        let hosts = hosts.max(1);
        Self { about: BTreeMap::new(), hosts, most: MAX_CELLS / hosts, left_out: 0 }
    }

    /// Records that host `by` changed its membership state for host `about`.
    pub(crate) fn record_member_state(&mut self, at: Nanos, by: HostNo, about: HostNo, state: MemberState) {
        match state {
            MemberState::Suspect => {
                if let Some(suspicion) = self.cell_mut(by, about) {
                    *suspicion = Suspicion { suspected: at, down: 0 };
                }
            }
            MemberState::Down => {
                if let Some(suspicion) = self.cell_mut(by, about) {
                    suspicion.down = at;
                }
            }
            MemberState::Alive => self.clear(by, about),
            MemberState::Left => {}
        }
    }

    /// Returns the cell for a new or updated suspicion, or `None` if the table is full.
    fn cell_mut(&mut self, by: HostNo, about: HostNo) -> Option<&mut Suspicion> {
        if !self.about.contains_key(&about) && self.about.len() >= self.most {
            self.left_out += 1;
            return None;
        }
        let row = self.about.entry(about).or_default();
        let place = by as usize;
        if row.by.len() <= place {
            row.by.resize(self.hosts.max(place + 1), Suspicion::default());
        }
        let suspicion = row.by.get_mut(place)?;
        row.suspecting += usize::from(*suspicion == Suspicion::default());
        Some(suspicion)
    }

    fn clear(&mut self, by: HostNo, about: HostNo) {
        let Some(row) = self.about.get_mut(&about) else { return };
        let Some(suspicion) = row.by.get_mut(by as usize) else { return };
        row.suspecting -= usize::from(std::mem::take(suspicion) != Suspicion::default());
        if row.suspecting == 0 {
            self.about.remove(&about);
        }
    }

    /// Drops all suspicions about a host, because they predate its latest crash.
    pub(crate) fn forget(&mut self, about: HostNo) {
        self.about.remove(&about);
    }

    /// Frees the table at the end of the run. Only `left_out` remains.
    pub(crate) fn close(&mut self) {
        self.about.clear();
    }

    /// Returns when host `by` suspected host `about` and marked it down.
    pub(crate) fn of(&self, by: HostNo, about: HostNo) -> Suspicion {
        self.about.get(&about).and_then(|row| row.by.get(by as usize)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_is_dropped_and_frees_its_row_when_host_is_alive_again() {
        let mut suspicions = SuspicionTable { most: 1, ..SuspicionTable::new(4) };
        suspicions.record_member_state(5, 1, 3, MemberState::Suspect);
        suspicions.record_member_state(8, 1, 3, MemberState::Down);
        suspicions.record_member_state(8, 2, 3, MemberState::Down);
        assert_eq!((suspicions.of(1, 3).suspected(), suspicions.of(1, 3).down()), (Some(5), Some(8)));
        assert_eq!((suspicions.of(2, 3).suspected(), suspicions.of(0, 3).down()), (None, None));
        suspicions.record_member_state(9, 1, 2, MemberState::Down);
        assert_eq!((suspicions.of(1, 2).down(), suspicions.left_out), (None, 1), "there is room for one row");
        suspicions.record_member_state(10, 1, 3, MemberState::Alive);
        suspicions.record_member_state(10, 0, 3, MemberState::Alive);
        assert_eq!((suspicions.of(1, 3).down(), suspicions.of(2, 3).down()), (None, Some(8)));
        suspicions.record_member_state(10, 2, 3, MemberState::Alive);
        suspicions.record_member_state(11, 1, 2, MemberState::Down);
        assert_eq!((suspicions.of(1, 2).down(), suspicions.left_out), (Some(11), 1));
    }
}
