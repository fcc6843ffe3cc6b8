//! One suspicion: which members failed to reach the suspect, and how long it has to refute.
//!
//! Following Lifeguard (Dadgar et al., 2018), the timeout is long with a single accuser and shrinks with each
//! independent confirmation. Each witness counts once.

use alloc::vec::Vec;

use crate::canary::{Bug, planted};
use crate::time::{Duration, Instant};

/// The longest timeout, as a multiple of the shortest.
const LONGEST: u32 = 6;

/// log2 of 1, 2, ... in thousandths.
const LOG2: [u32; 10] = [0, 1_000, 1_585, 2_000, 2_322, 2_585, 2_807, 3_000, 3_170, 3_322];

/// Interpolates logarithmically between the longest timeout (no confirmations) and the shortest (`enough`
/// confirmations), so the first confirmation counts more than the last.
pub(super) fn timeout(shortest: Duration, confirmations: usize, enough: usize) -> Duration {
    let log = |count: usize| LOG2.get(count).or(LOG2.last()).copied().unwrap_or(0);
    let reached = log(confirmations.min(enough));
    let whole = log(enough);
    if whole == 0 {
        return shortest;
    }
    let longest = shortest.saturating_mul(LONGEST);
    longest - longest.saturating_sub(shortest).saturating_mul(reached) / whole
}

/// A member that failed to reach the suspect.
#[derive(Clone, Copy, Debug)]
struct Witness {
    short: u64,
    /// True if the witness gossips the suspicion itself. Otherwise it is a relay that sent a nack.
    accuses: bool,
}

/// The suspicion of one member.
#[derive(Clone, Debug)]
pub(super) struct Suspicion {
    witnesses: Vec<Witness>,
    /// The number of witnesses that are not accusers.
    silent: usize,
    /// The number of confirmations that gives the shortest timeout.
    enough: usize,
    /// When the suspicion started, shifted by any stall of this node.
    pub(super) since: Instant,
    /// When the suspicion expires, unless the member shows a sign of life.
    pub(super) due: Instant,
    /// When this node last heard the member directly during the suspicion.
    pub(super) heard: Option<Instant>,
    /// When a relay last reported an ack from the member.
    pub(super) vouched: Option<Instant>,
    /// When this node started pinging the member. It continues until the suspicion ends.
    pub(super) pinged_since: Option<Instant>,
    /// Another member has reported the suspect as down.
    pub(super) reported_down: bool,
}

impl Suspicion {
    pub(super) fn new(now: Instant, accuser: u64, enough: usize) -> Self {
        let mut witnesses = Vec::with_capacity(enough + 1);
        witnesses.push(Witness { short: accuser, accuses: true });
        Self {
            witnesses,
            silent: 0,
            enough,
            since: now,
            due: now,
            heard: None,
            vouched: None,
            pinged_since: None,
            reported_down: false,
        }
    }

    /// Adds a witness. Returns true if it is new and was still needed.
    pub(super) fn confirm(&mut self, short: u64, accuses: bool) -> bool {
        if planted(Bug::ConfirmationsIgnored) {
            return false;
        }
        let is_wanted = self.witnesses.len() <= self.enough;
        if !is_wanted && self.silent == 0 {
            // In a burst, most confirmations arrive after the limit is reached, so skip the search.
            return false;
        }
        let known = self.witnesses.iter_mut().find(|witness| witness.short == short);
        if let Some(witness) = known {
            self.silent -= usize::from(accuses && !witness.accuses);
            witness.accuses |= accuses;
            return false;
        }
        if is_wanted {
            self.witnesses.push(Witness { short, accuses });
            self.silent += usize::from(!accuses);
        }
        is_wanted
    }

    /// Picks an accuser, round robin by `turn`.
    pub(super) fn accuser(&self, turn: usize) -> Option<u64> {
        let accusers = self.witnesses.len() - self.silent;
        let mut aloud = self.witnesses.iter().filter(|witness| witness.accuses);
        aloud.nth(turn % accusers.max(1)).map(|witness| witness.short)
    }

    /// The timeout, measured from the start of the suspicion.
    pub(super) fn timeout(&self, shortest: Duration) -> Duration {
        // A down report counts as full confirmation, because its sender has already waited for the suspect.
        let confirmations = if self.reported_down { self.enough } else { self.witnesses.len() - 1 };
        timeout(shortest, confirmations, self.enough)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_shrinks_logarithmically_with_confirmations() {
        let shortest = Duration::from_millis(1_000);
        let times: Vec<u128> = (0..=7).map(|count| timeout(shortest, count, 5).as_millis()).collect();
        assert_eq!(times, [6_000, 4_065, 2_934, 2_131, 1_508, 1_000, 1_000, 1_000]);
        assert_eq!(timeout(shortest, 0, 0), shortest, "no member could confirm");
        assert_eq!((timeout(shortest, 0, 1), timeout(shortest, 1, 1)), (shortest * 6, shortest));
    }

    #[test]
    fn each_witness_counts_once_up_to_the_limit() {
        let mut suspicion = Suspicion::new(Instant::ZERO, 1, 2);
        assert!(!suspicion.confirm(1, true));
        assert!(suspicion.confirm(2, false));
        assert!(!suspicion.confirm(2, true));
        assert!(suspicion.confirm(3, false));
        assert!(!suspicion.confirm(4, true), "the limit is reached");
        assert_eq!([0, 1, 2].map(|turn| suspicion.accuser(turn)), [Some(1), Some(2), Some(1)]);
        assert!(!suspicion.confirm(3, true) && !suspicion.confirm(4, true), "known witness, limit still reached");
        assert_eq!([0, 1, 2].map(|turn| suspicion.accuser(turn)), [Some(1), Some(2), Some(3)]);
        assert_eq!(suspicion.timeout(Duration::from_secs(1)), Duration::from_secs(1));
    }
}
